//! Runs an operation without a fault, and compares a run with one fault (a trial) with that reference.

use std::fmt::Debug;
use std::time::Duration;

use tokio::time::sleep;

use crate::process::ProcessKind;
use crate::store::{Fault, SimulatedBucket, StoreRequest};
use crate::tests::recovery::server::SERVER;
use crate::tests::recovery::table::client::{Client, Variables, require_success};
use crate::tests::recovery::table::{commands, reply::Reply, rows::Row};
use crate::tests::simulated_time;
use crate::types::time::{monotonic, wall_ms};

const OPERATION_TIME_MAX: Duration = Duration::from_secs(10);
/// A command waits 30 s for a write that it must not send twice.
const COMMAND_TIME_MAX: Duration = Duration::from_secs(40);
/// Store requests within this time after the response still belong to the operation.
const FOLLOW_UP_TIME: Duration = Duration::from_millis(300);
/// The seeds differ, because a trial would otherwise draw the ids of the given objects again.
const GIVEN_SEED: u64 = 1;
const TRIAL_SEED: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Caches {
    Cold,
    Warm,
}

/// The state from which all runs of a row begin.
pub(super) struct Fixture {
    row: &'static Row,
    process: ProcessKind,
    bucket: SimulatedBucket,
    variables: Variables,
    wall_ms: u64,
}

/// The results of a run without a fault.
#[derive(Debug)]
pub(super) struct Reference {
    pub(super) requests: Vec<StoreRequest>,
    before: Observation,
    reply: Reply,
    equivalent_reply: Option<Reply>,
    after: Observation,
    next_reply: Reply,
    at_end: Observation,
}

/// The responses that another process gives to the reads of a row.
#[derive(Debug, Default, PartialEq)]
struct Observation {
    effect: Vec<Reply>,
    after_success: Vec<Reply>,
}

/// The result of a trial.
#[derive(Default)]
pub(super) struct Verdict {
    /// Whether the operation did not send the request this time.
    pub(super) has_missed: bool,
    pub(super) error: Option<Reply>,
    pub(super) violations: Vec<String>,
}

impl Verdict {
    fn compare<T: Debug + PartialEq>(&mut self, what: &str, found: &T, expected: &T) {
        if found != expected {
            self.violations
                .push(format!("{what} is {found:?} instead of {expected:?}"));
        }
    }
}

impl Fixture {
    pub(super) fn new(row: &'static Row) -> Result<Self, String> {
        let process = if row.has_servers {
            SERVER
        } else {
            ProcessKind::Function
        };
        let set_up = Box::pin(async {
            let bucket = SimulatedBucket::default();
            commands::open(&bucket, process.open_mode()).await.unwrap();
            let mut client = Client::start(&bucket, process, Variables::new());
            client.run(&row.given).await?;
            sleep(FOLLOW_UP_TIME).await;
            Ok(Self {
                row,
                process,
                bucket,
                variables: client.variables,
                wall_ms: wall_ms(),
            })
        });
        simulated_time::run_with_seed(GIVEN_SEED, set_up)
    }

    pub(super) fn reference(&self, caches: Caches) -> Result<Reference, String> {
        let run = Box::pin(async { self.start(caches).await?.without_fault().await });
        simulated_time::run_from(self.wall_ms, TRIAL_SEED, run)
    }

    pub(super) fn trial(
        &self,
        caches: Caches,
        reference: &Reference,
        request: &StoreRequest,
        fault: Fault,
    ) -> Result<Verdict, String> {
        let run = Box::pin(async {
            self.start(caches)
                .await?
                .with_fault(reference, request, fault)
                .await
        });
        simulated_time::run_from(self.wall_ms, TRIAL_SEED, run)
    }

    async fn start(&self, caches: Caches) -> Result<Run<'_>, String> {
        let bucket = self.bucket.copy();
        let mut client = Client::start(&bucket, self.process, self.variables.clone());
        client.run(&self.row.warm_up).await?;
        if caches == Caches::Warm && self.row.warm_up.is_empty() {
            client.send_all(&self.row.own_reads()).await;
        }
        self.run_elsewhere(&bucket, &self.row.meanwhile).await?;
        Ok(Run {
            fixture: self,
            bucket,
            client,
            verdict: Verdict::default(),
        })
    }

    /// Runs steps in another process, whose requests get no fault.
    async fn run_elsewhere(
        &self,
        bucket: &SimulatedBucket,
        steps: &[String],
    ) -> Result<(), String> {
        if steps.is_empty() {
            return Ok(());
        }
        let bucket = bucket.over_another_network();
        Client::start(&bucket, self.process, self.variables.clone())
            .run(steps)
            .await
    }
}

/// The tested process with its bucket.
struct Run<'a> {
    fixture: &'a Fixture,
    bucket: SimulatedBucket,
    client: Client,
    verdict: Verdict,
}

impl Run<'_> {
    async fn without_fault(mut self) -> Result<Reference, String> {
        let row = self.fixture.row;
        let bucket_before = self.bucket.copy();
        self.bucket.start_recording(None);
        let (reply, bucket_after) = self.operate().await?;
        let requests = self.bucket.end_recording();
        require_success(&row.request, &reply)?;
        let after = self.observe(&bucket_after).await;
        let next = row.next.as_ref().unwrap_or(&row.request);
        let next_reply = self.send("the next operation", next).await;
        require_success(next, &next_reply)?;
        let at_end = self.observe(&self.bucket.copy()).await;
        let before = self.observe(&bucket_before).await;
        if !row.effect.is_empty() && before.effect == after.effect {
            return Err(format!("the reads show no effect: {after:?}"));
        }
        let equivalent_reply = self.client.send_all(row.equivalent.as_slice()).await.pop();
        Ok(Reference {
            requests,
            before,
            reply,
            equivalent_reply,
            after,
            next_reply,
            at_end,
        })
    }

    async fn with_fault(
        mut self,
        reference: &Reference,
        request: &StoreRequest,
        fault: Fault,
    ) -> Result<Verdict, String> {
        let row = self.fixture.row;
        self.bucket.start_recording(Some((request.clone(), fault)));
        let (reply, bucket_after) = self.operate().await?;
        self.verdict.has_missed = !self.bucket.end_recording().contains(request);
        // The status 202 is no error, but it can ask the client to repeat an operation that is incomplete.
        let is_incomplete = reply.status == 202 && reference.reply.status != 202;
        let is_unfinished = reply.is_error() || is_incomplete;
        if is_unfinished {
            self.recover(reference, &reply, &bucket_after).await;
            self.verdict.error = reply.is_error().then_some(reply);
        } else {
            if reference.equivalent_reply.as_ref() != Some(&reply) {
                self.verdict
                    .compare("the response", &reply, &reference.reply);
            }
            let after = self.observe(&bucket_after).await;
            self.verdict
                .compare("the stored state", &after, &reference.after);
        }

        let next = row.next.as_ref().unwrap_or(&row.request);
        let next_reply = self.send("the next operation", next).await;
        self.verdict
            .compare("the next response", &next_reply, &reference.next_reply);
        self.bucket.execute_late_request();
        let at_end = self.observe(&self.bucket.copy()).await;
        if is_unfinished {
            self.verdict
                .compare("the final state", &at_end.effect, &reference.at_end.effect);
        } else {
            self.verdict
                .compare("the final state", &at_end, &reference.at_end);
        }
        Ok(self.verdict)
    }

    /// Checks that an error is true, and retries the operation unless it has taken effect.
    async fn recover(
        &mut self,
        reference: &Reference,
        reply: &Reply,
        bucket_after: &SimulatedBucket,
    ) {
        let row = self.fixture.row;
        let is_definite = reply.is_definite_error();
        if is_definite {
            bucket_after.execute_late_request();
        }
        let effect = self.observe(bucket_after).await.effect;
        let is_stored = !effect.is_empty() && effect == reference.after.effect;
        if is_definite || !is_stored {
            self.verdict.compare(
                "the state after the error",
                &effect,
                &reference.before.effect,
            );
        }
        sleep(Duration::from_secs(row.blocked_secs)).await;
        if is_stored {
            return;
        }
        let retry = self.send("the retry", &row.request).await;
        // A deletion of several steps may have passed the one that hides its object.
        let is_gone = row.request.starts_with("DELETE") && retry.status == 404;
        if !is_gone && let Err(failure) = require_success(&row.request, &retry) {
            self.verdict.violations.push(format!("the retry {failure}"));
        } else {
            let after = self.observe(&self.bucket.copy()).await;
            self.verdict
                .compare("the state after the retry", &after, &reference.after);
        }
    }

    /// Sends the operation. Returns its response, and a copy of the bucket from the time when the effect is due.
    async fn operate(&mut self) -> Result<(Reply, SimulatedBucket), String> {
        let (fixture, bucket) = (self.fixture, self.bucket.clone());
        let (reply, others) = tokio::join!(
            self.send("the operation", &fixture.row.request),
            fixture.run_elsewhere(&bucket, &fixture.row.concurrently),
        );
        others?;
        let bucket_after = bucket.copy();
        sleep(FOLLOW_UP_TIME).await;
        Ok((reply, bucket_after))
    }

    async fn send(&mut self, what: &str, step: &str) -> Reply {
        let sent = monotonic();
        let reply = self.client.send(step).await;
        let time = monotonic() - sent;
        let time_max = if commands::is_command(step) {
            COMMAND_TIME_MAX
        } else {
            OPERATION_TIME_MAX
        };
        if time > time_max {
            self.verdict
                .violations
                .push(format!("{what} took {time:.1?}"));
        }
        if let secs @ 1.. = self.fixture.row.background_secs {
            sleep(Duration::from_secs(secs)).await;
        }
        reply
    }

    /// Reads through a new process. That needs a copy of the bucket, because a read can repair what the fault has left.
    async fn observe(&self, copy: &SimulatedBucket) -> Observation {
        let row = self.fixture.row;
        if row.effect.is_empty() && row.after_success.is_empty() {
            return Observation::default();
        }
        let mut observer =
            Client::start(copy, ProcessKind::Function, self.client.variables.clone());
        Observation {
            effect: observer.send_all(&row.effect).await,
            after_success: observer.send_all(&row.after_success).await,
        }
    }
}
