//! Chooses what clients do next, from what they have seen.

use futures::FutureExt;
use leat::types::config::StorageClass;

use super::client::Client;
use super::events::EventJob;
use super::feed::FeedJob;
use super::history::{Batch, COMMAND, Clause, Fork, History, Refusal, Request, Response, Status};
use super::ledger::{Ledger, Terms, Wanted};
use super::plan::{Action, Kind, Plan, RETENTIONS, millis};
use super::subscriptions::SubscriptionJob;
use super::{SECOND, durable, erasure, one_in, pick, s2};

/// Producer ids of each stream.
pub(super) const PRODUCERS: usize = 3;

/// What one client does with one stream.
pub(super) enum Job {
    Call(Request),
    Session(Vec<Batch>),
    /// Deletes the basin or bucket, and creates it again.
    ReplaceContainer,
    EnsureContainer,
    /// Calls for the feed of the container, one after the other.
    Feed(Vec<FeedJob>),
    Protect,
    /// An append, then its records again with a condition that fails, beside another append.
    Resend(Batch, Batch),
    Erase(Wanted),
    /// With the tail that a scan has found.
    Events(EventJob, u64),
    /// With a batch that it may append.
    Subscriptions(SubscriptionJob, Batch),
}

impl Job {
    pub(super) async fn run(self, client: &Client, stream: usize) {
        let is_durable = client.plan.streams[stream].is_durable();
        match self {
            Self::Call(request) => drop(call(client, stream, request).await),
            Self::Session(batches) => s2::session(client, stream, batches).await,
            Self::ReplaceContainer => {
                if is_durable {
                    // A bucket with a feed is not empty.
                    FeedJob::Remove.run(client, stream).await;
                }
                match is_durable {
                    true => durable::delete_bucket(client).await,
                    false => s2::delete_basin(client).await,
                }
                tokio::time::sleep(millis(fastrand::u64(..SECOND))).await;
                Box::pin(Self::EnsureContainer.run(client, stream)).await;
                if client.plan.feed.is_some() && one_in(2) {
                    FeedJob::Enable.run(client, stream).await;
                }
            }
            Self::Feed(jobs) => {
                for job in jobs {
                    job.run(client, stream).await;
                }
            }
            Self::Protect => {
                s2::protect(client, &client.plan.streams[stream].container())
                    .boxed()
                    .await;
            }
            Self::Resend(first, other) => {
                let again = Batch {
                    clauses: vec![Clause::NEVER],
                    ..first.clone()
                };
                if let Response::Done(_) = call(client, stream, Request::Append(first)).await {
                    let refused = call(client, stream, Request::Append(again));
                    tokio::join!(refused, call(client, stream, Request::Append(other)));
                }
            }
            Self::Erase(wanted) => erasure::erase(client, stream, wanted).boxed().await,
            Self::Events(job, tail) => job.run(client, tail).boxed().await,
            Self::Subscriptions(job, batch) => job.run(client, batch).boxed().await,
            Self::EnsureContainer if is_durable => durable::create_bucket(client).await,
            Self::EnsureContainer => drop(s2::ensure_basin(client).await),
        }
    }
}

pub(super) async fn call(client: &Client, stream: usize, request: Request) -> Response {
    match client.plan.streams[stream] {
        Kind::S2(_) => Box::pin(s2::call(client, stream, request)).await,
        Kind::Durable { .. } => Box::pin(durable::call(client, stream, request)).await,
    }
}

/// Makes the jobs for one stream.
pub(super) struct Workload<'a> {
    pub(super) plan: &'a Plan,
    pub(super) history: &'a History,
    pub(super) ledger: &'a mut Ledger,
    pub(super) stream: usize,
    pub(super) now_ms: u64,
    /// Number of the records of this stream that the observer has scanned, if it observes the stream.
    pub(super) scanned: Option<u64>,
}

pub(super) fn any_tag(plan: &Plan) -> String {
    format!("tag{}", fastrand::u8(..plan.tags))
}

pub(super) fn any_type() -> String {
    format!("type{}", fastrand::u8(..3))
}

pub(super) fn any_terms(plan: &Plan) -> Terms {
    Terms {
        event_type: any_type(),
        tags: (0..pick(&[0, 1, 1, 1, 2])).map(|_| any_tag(plan)).collect(),
    }
}

impl Workload<'_> {
    /// The jobs for an action, in the order in which they start.
    pub(super) fn jobs(&mut self, action: Action) -> Vec<Job> {
        if action == Action::Pipeline && self.needed_action(action) == Some(action) {
            self.pipeline()
        } else {
            vec![self.job(action)]
        }
    }

    /// The action, or one that the stream needs first. It is `None` if the basin or bucket must be created.
    fn needed_action(&self, action: Action) -> Option<Action> {
        let last = self
            .history
            .calls_of(self.stream)
            .rfind(|call| !call.is_unknown());
        // A stream that takes no appends is soon replaced.
        Some(
            match last
                .filter(|_| !one_in(3))
                .map(|call| (&call.request, &call.response))
            {
                Some((Request::Create(..), Response::Failed(_))) => return None,
                Some((_, Response::Absent) | (Request::Delete, Response::Done(_))) => {
                    Action::Create
                }
                Some((_, Response::Refused(Refusal::Closed, _))) => Action::Delete,
                _ => action,
            },
        )
    }

    /// The job for an action, or one that the stream needs first.
    pub(super) fn job(&mut self, action: Action) -> Job {
        let Some(action) = self.needed_action(action) else {
            return Job::EnsureContainer;
        };
        let is_durable = self.plan.streams[self.stream].is_durable();
        Job::Call(match action {
            Action::Create if !is_durable && self.plan.creates_on_use && one_in(2) => {
                Request::Append(self.batch(pick(&[vec![], vec![Clause::AtTail(0)]])))
            }
            Action::DeleteContainer if one_in(3) => return Job::ReplaceContainer,
            Action::SessionOrProducer if !is_durable => return Job::Session(self.session()),
            Action::LongSession => return Job::Session(self.long_session()),
            Action::EnableFeed => return Job::Feed(vec![FeedJob::Enable]),
            Action::ReplaceFeed => {
                let jobs = [
                    FeedJob::Read { follow_ms: 0 },
                    FeedJob::Remove,
                    FeedJob::Enable,
                ];
                return Job::Feed(jobs.into_iter().filter(|_| !one_in(3)).collect());
            }
            Action::ReadFeed => return Job::Feed(vec![FeedJob::Read { follow_ms: 0 }]),
            Action::FollowFeed => {
                return Job::Feed(vec![FeedJob::Read {
                    follow_ms: fastrand::u64(1..3 * SECOND),
                }]);
            }
            Action::Protect => return Job::Protect,
            Action::Resend if !is_durable => {
                return Job::Resend(self.batch(Vec::new()), self.batch(Vec::new()));
            }
            Action::EraseTag if !is_durable => return Job::Erase(Wanted::Tag(any_tag(self.plan))),
            Action::ErasePositions if !is_durable => return Job::Erase(self.some_positions()),
            Action::DeleteAndErase if !is_durable => return Job::Erase(Wanted::Everything),
            Action::Events(job) => {
                let known = self.last_status(self.stream).tail;
                return Job::Events(job, self.scanned.or(known).unwrap_or(0));
            }
            Action::Subscriptions(job) => return Job::Subscriptions(job, self.batch(Vec::new())),
            Action::CheckTail => Request::CheckTail,
            Action::Read => Request::Read {
                from: pick(&[0, self.near_tail(self.stream)]),
                follow_ms: 0,
            },
            Action::Follow => Request::Read {
                from: self.near_tail(self.stream),
                follow_ms: fastrand::u64(1..SECOND),
            },
            Action::FollowLong => Request::Read {
                from: self.near_tail(self.stream),
                follow_ms: fastrand::u64(2 * SECOND..8 * SECOND),
            },
            Action::Delete => Request::Delete,
            _ if is_durable => self.durable_request(action),
            _ => self.s2_request(action),
        })
    }

    fn s2_request(&mut self, action: Action) -> Request {
        let clauses = match action {
            Action::Create => return Request::Create(Batch::default(), None),
            Action::ConfigureOrFork => {
                let class = pick(&[
                    StorageClass::Standard,
                    StorageClass::Standard,
                    StorageClass::Express,
                ]);
                return Request::Configure(class, pick(&RETENTIONS));
            }
            Action::AppendAtTail => vec![self.at_tail()],
            Action::FenceOrWriterSeq if one_in(3) => vec![Clause::Fence(fastrand::usize(..3))],
            Action::FenceOrWriterSeq => vec![Clause::Token(fastrand::usize(..3))],
            Action::TrimOrSnapshot => match self.scanned {
                // The observer must see each record before it is gone.
                Some(tail) => vec![Clause::Trim(fastrand::u64(..=tail))],
                None => vec![Clause::Trim(
                    self.near_tail(self.stream) + pick(&[0, 0, 10]),
                )],
            },
            _ => Vec::new(),
        };
        Request::Append(self.batch(clauses))
    }

    fn durable_request(&mut self, action: Action) -> Request {
        let clauses = match (action, self.last_status(self.stream).incarnation) {
            (Action::Create | Action::ConfigureOrFork, _) => return self.durable_creation(),
            (Action::TrimOrSnapshot, _) => return Request::Snapshot(self.near_tail(self.stream)),
            (Action::AppendAtTail, Some(known)) => {
                vec![Clause::InIncarnation(known), self.at_tail()]
            }
            (Action::SessionOrProducer, _) => vec![self.producer()],
            (Action::FenceOrWriterSeq, _) => {
                vec![Clause::WriterSeq(self.ledger.sent.len() as u32 / 8)]
            }
            (Action::Close, _) if one_in(2) => vec![self.producer(), Clause::Close],
            (Action::Close, _) => vec![Clause::Close],
            _ => Vec::new(),
        };
        let is_empty = action == Action::Close && one_in(2);
        Request::Append(if is_empty {
            Batch {
                records: Vec::new(),
                clauses,
            }
        } else {
            self.batch(clauses)
        })
    }

    fn durable_creation(&mut self) -> Request {
        let source = fastrand::usize(..self.plan.streams.len());
        let may_fork =
            source != self.stream && self.plan.actions.contains(&Action::ConfigureOrFork);
        let fork = match self.plan.streams[source] {
            Kind::Durable { is_json, .. } if may_fork => {
                let at = one_in(2).then(|| self.near_tail(source));
                Some(Fork {
                    source,
                    at,
                    beyond: u64::from(is_json && at.is_some() && one_in(3)),
                })
            }
            _ => None,
        };
        let producer = Clause::Producer {
            id: 0,
            epoch: 0,
            seq: 0,
        };
        let clauses = [
            producer,
            Clause::WriterSeq(self.ledger.sent.len() as u32 / 8),
            Clause::Close,
        ];
        let clauses = clauses.into_iter().filter(|_| one_in(8)).collect();
        Request::Create(
            if one_in(3) {
                Batch::default()
            } else {
                self.batch(clauses)
            },
            fork,
        )
    }

    pub(super) fn batch(&mut self, clauses: Vec<Clause>) -> Batch {
        let is_text = matches!(
            self.plan.streams[self.stream],
            Kind::Durable { is_json: false, .. }
        );
        let mut records = Vec::new();
        for _ in 0..if is_text { 1 } else { pick(&[1, 1, 2, 3]) } {
            let size = pick(self.plan.record_sizes);
            records.push(
                self.ledger
                    .add(self.stream, any_terms(self.plan), size, self.now_ms),
            );
        }
        records
            .extend(matches!(clauses[..], [Clause::Fence(_) | Clause::Trim(_)]).then_some(COMMAND));
        Batch { records, clauses }
    }

    /// The newest position that was acknowledged, and perhaps others.
    fn some_positions(&self) -> Wanted {
        let mut positions = self
            .ledger
            .acknowledged(self.stream)
            .rev()
            .map(|(_, ack)| ack.position);
        let newest = positions.next().unwrap_or(0);
        Wanted::Positions(
            [newest]
                .into_iter()
                .chain(positions.filter(|_| one_in(12)))
                .collect(),
        )
    }

    fn session(&mut self) -> Vec<Batch> {
        let mut batches: Vec<Batch> = Vec::new();
        for _ in 0..fastrand::u32(2..5) {
            let after = batches.last().map(|last| Clause::After(last.records[0]));
            let clauses = after
                .into_iter()
                .chain(one_in(8).then(|| self.at_tail()))
                .collect();
            batches.push(self.batch(clauses));
        }
        batches
    }

    /// Batches for several write windows. In half of the sessions, one of them is rejected.
    fn long_session(&mut self) -> Vec<Batch> {
        let count = fastrand::u32(30..60);
        let rejected = one_in(2).then(|| fastrand::u32(count / 2..count));
        let mut batches: Vec<Batch> = Vec::new();
        for number in 0..count {
            let after = batches.last().map(|last| Clause::After(last.records[0]));
            let condition = (rejected == Some(number)).then_some(Clause::NEVER);
            batches.push(self.batch(after.into_iter().chain(condition).collect()));
        }
        batches
    }

    /// The next appends of a producer, shuffled. One may be sent twice or not at all, and the last may close the stream.
    fn pipeline(&mut self) -> Vec<Job> {
        let id = fastrand::usize(..PRODUCERS);
        let (epoch, first) = match self.last_stored(id) {
            None => (0, 0),
            Some((epoch, _)) if one_in(5) => (epoch + 1, 0),
            Some((epoch, seq)) => (epoch, seq + 1),
        };
        let end = first + pick(&[2, 3, 5, 8, 8]);
        let mut seqs: Vec<_> = (first..end).filter(|_| !one_in(20)).collect();
        seqs.extend(one_in(4).then(|| fastrand::u64(first..end)));
        let producer = |seq| Clause::Producer { id, epoch, seq };
        let mut batches = Vec::new();
        for seq in seqs {
            batches.push(self.batch(vec![producer(seq)]));
        }
        if self.plan.actions.contains(&Action::Close) && one_in(5) {
            batches.push(Batch {
                records: Vec::new(),
                clauses: vec![producer(end), Clause::Close],
            });
        }
        fastrand::shuffle(&mut batches);
        let requests = batches.into_iter().map(Request::Append);
        requests.map(Job::Call).collect()
    }

    /// The highest epoch and sequence number of a producer that a response has shown to be in the newest incarnation.
    fn last_stored(&self, producer: usize) -> Option<(u64, u64)> {
        let incarnation = self.last_status(self.stream).incarnation;
        self.history
            .calls_of(self.stream)
            .filter(|call| call.response.status().incarnation == incarnation)
            .filter_map(
                |call| match (call.batch()?.clauses.first()?, &call.response) {
                    (Clause::Producer { id, epoch, seq }, Response::Done(_))
                    | (
                        Clause::Producer { id, .. },
                        Response::Refused(Refusal::Duplicate { epoch, seq }, _),
                    ) => (*id == producer).then_some((*epoch, *seq)),
                    _ => None,
                },
            )
            .max()
    }

    /// The next append of a producer, a repetition, a new epoch, or an append of an old instance.
    fn producer(&self) -> Clause {
        let id = fastrand::usize(..PRODUCERS);
        let last = self.history.calls_of(self.stream).rev().find_map(|call| {
            match call.batch()?.clauses[..] {
                [
                    Clause::Producer {
                        id: own,
                        epoch,
                        seq,
                    },
                    ..,
                ] if own == id => Some((epoch, seq, &call.response)),
                _ => None,
            }
        });
        let (epoch, seq) = match last {
            None => (0, 0),
            Some((epoch, _, Response::Refused(Refusal::ProducerGap { expected }, _))) => {
                (epoch, *expected)
            }
            Some((_, _, Response::Refused(Refusal::StaleEpoch(epoch), _))) => (epoch + 1, 0),
            Some((epoch, seq, _)) if one_in(4) => {
                pick(&[(epoch + 1, 0), (epoch.saturating_sub(1), seq)])
            }
            Some((epoch, seq, _)) => (epoch, seq + fastrand::u64(..2)),
        };
        Clause::Producer { id, epoch, seq }
    }

    fn last_status(&self, stream: usize) -> Status {
        let mut seen = self
            .history
            .calls_of(stream)
            .map(|call| call.response.status());
        seen.rfind(|status| status.incarnation.is_some())
            .unwrap_or_default()
    }

    fn at_tail(&self) -> Clause {
        Clause::AtTail(self.last_status(self.stream).tail.unwrap_or(0) + pick(&[0, 0, 1]))
    }

    fn near_tail(&self, stream: usize) -> u64 {
        self.last_status(stream)
            .tail
            .unwrap_or(0)
            .saturating_sub(fastrand::u64(..5))
    }
}
