//! Work that is slower than a commit of the inbox, beside functions that append at random times.
//!
//! `cargo test --test engine measure_starvation -- --ignored --nocapture` prints the tables.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use leat::service::subscriptions::{Answer, Call, CallError, Webhooks};
use leat::store::Operation;
use leat::types::config::{Patch, RetentionPolicy, StreamConfigPatch};
use leat::types::secret::SigningKey;
use leat::types::time::Deadline;
use leat::{Erase, Query, Record};
use tokio::time::{Instant, sleep, sleep_until};

use crate::helpers::cluster::{Process, at_distance, basin, batch, name};
use crate::helpers::durable_streams::post;
use crate::helpers::erasure::erase;
use crate::helpers::fake_store::Fault;
use crate::helpers::fake_store::latencies::{Class, EXPRESS, EXPRESS_OF_COSTS, OF_COSTS, STANDARD};
use crate::helpers::feeds::{container, weekly_feed};
use crate::helpers::fleet::{Fleet, LOAD, Load, Measured, Work, measure_beside};
use crate::helpers::requests::call;
use crate::helpers::simulated_loads::FiveSeeds;
use crate::helpers::sweeps::SECOND;

const MB: usize = 1_000_000;
/// The bandwidth of a connection, in MiB a second.
const BANDWIDTH: u32 = 40;
/// Extra time of each request from an operator's machine.
const DISTANCE: Duration = Duration::from_millis(120);

/// Twelve seconds of appends at this rate.
fn load(class: Class, per_sec: u32, seed: u64) -> Load {
    Load {
        class,
        per_sec: per_sec.into(),
        appends: per_sec as usize * 12,
        seed,
        ..LOAD
    }
}

/// What became of the slow work during a load.
#[derive(Debug, Default)]
struct SlowWork {
    runs: usize,
    failures: Vec<String>,
    longest: Duration,
    /// Bytes that were sent or received for it.
    bytes: u64,
    /// The price of its requests.
    dollars: f64,
}

impl SlowWork {
    /// Starts the work every two seconds while the load goes on.
    async fn repeat(fleet: &Fleet, work: impl AsyncFn(usize) -> Result<(), String>) -> Self {
        let mut all = Self::default();
        while fleet.is_loaded() {
            let began = Instant::now();
            all.failures.extend(work(all.runs).await.err());
            all.runs += 1;
            all.longest = all.longest.max(began.elapsed());
            sleep_until(began + 2 * SECOND).await;
        }
        all
    }
}

fn assert_nobody_starves((appends, slow): &(Measured, SlowWork)) {
    assert!(slow.failures.is_empty() && slow.runs >= 3, "{slow:?}");
    assert_eq!(appends.failures, 0, "{appends:?}");
}

fn beside_large_appends(load: Load, bytes: usize) -> (Measured, SlowWork) {
    let load = Load {
        class: load.class.with_bandwidth(BANDWIDTH),
        work: Work::Post,
        ..load
    };
    measure_beside(load, async |fleet| {
        let process = fleet.cluster.process();
        let append = async |number: usize| {
            let line = format!("{number}{}\n", "x".repeat(bytes));
            let message = post(line.as_bytes());
            let appended = process.post("s", message).await;
            appended.map(drop).map_err(|error| error.to_string())
        };
        let slow = SlowWork::repeat(fleet, append).await;
        SlowWork {
            bytes: process.faults.transferred_bytes(),
            dollars: load.class.dollars(process.meter.counts()),
            ..slow
        }
    })
}

#[test]
fn large_appends_are_stored_beside_small_ones() {
    for (class, bytes) in [(STANDARD, 4 * MB), (EXPRESS, MB), (EXPRESS, 4 * MB)] {
        let outcome = beside_large_appends(load(class, 50, 1), bytes);
        assert_nobody_starves(&outcome);
        let (_, large) = outcome;
        let copies = large.bytes / (large.runs * bytes) as u64;
        assert!(copies <= 4, "{copies} copies of {bytes} bytes");
    }
}

/// A change of a stream that needs a commit of its own.
#[derive(Clone, Copy, Debug)]
enum Change {
    Retention,
    Erasure,
    Sweep,
}

impl Change {
    /// Makes the change in the process `far`, after a function has given it something to do.
    async fn make(self, fleet: &Rc<Fleet>, far: &Process, number: usize) -> Result<(), String> {
        match self {
            Self::Retention => keep(far, number).await,
            Self::Erasure => {
                let tag = format!("person-{number}");
                let record = Record::new(tag.clone()).with_header("tag", tag.clone());
                let append =
                    async |near: &Process| near.append_input("s", batch(vec![record])).await;
                fleet.call(append).await.0.expect("appended");
                let erased = erase(far, &Erase::matching(Query::tag(tag))).await;
                erased.map(drop).map_err(|error| error.to_string())
            }
            Self::Sweep => {
                // Another retention makes the stream due at once.
                let change = async |near: &Process| keep(near, number).await;
                fleet.call(change).await.0.expect("changed");
                let report = far.sweep().await.map_err(|error| error.to_string())?;
                if report.is_successful() && report.streams_visited > 0 {
                    Ok(())
                } else {
                    Err(report.to_string())
                }
            }
        }
    }
}

/// Sets a retention that differs for each number.
async fn keep(process: &Process, number: usize) -> Result<(), String> {
    let patch = StreamConfigPatch {
        retention_policy: Patch::Set(RetentionPolicy::Age(86_400 + number as u64)),
        ..StreamConfigPatch::default()
    };
    let changed = process
        .service
        .streams()
        .reconfigure_stream(&basin(), &name("s"), patch)
        .await;
    changed.map(drop).map_err(|error| error.to_string())
}

/// Each change is made by a new process, as by a command.
fn beside_distant_changes(load: Load, change: Change) -> (Measured, SlowWork) {
    measure_beside(load, async |fleet| {
        let make = async |number| {
            let far = at_distance(&fleet.cluster, DISTANCE);
            change.make(fleet, &far, number).await
        };
        SlowWork::repeat(fleet, make).await
    })
}

#[test]
fn a_distant_change_of_the_retention_gets_its_commit() {
    for class in [STANDARD, EXPRESS] {
        assert_nobody_starves(&beside_distant_changes(
            load(class, 50, 1),
            Change::Retention,
        ));
    }
}

#[test]
fn a_distant_erasure_and_a_distant_sweep_get_their_commits() {
    for change in [Change::Erasure, Change::Sweep] {
        let (appends, slow) = beside_distant_changes(load(STANDARD, 50, 1), change);
        assert!(slow.failures.is_empty() && slow.runs > 0, "{slow:?}");
        assert_eq!(appends.failures, 0, "{appends:?}");
    }
}

/// The change asks for one pause after the other, because its commits arrive too late for each.
#[test]
fn pauses_push_no_append_past_its_deadline() {
    let (appends, slow) = measure_beside(load(STANDARD, 20, 1), async |fleet| {
        let far = fleet.cluster.process();
        let late = Fault::Delay(Duration::from_millis(1_200));
        far.faults
            .inject(Operation::Replace, "manifest/", usize::MAX, late);
        let make = async |number| Change::Retention.make(fleet, &far, number).await;
        let slow = SlowWork::repeat(fleet, make).await;
        assert!(far.faults.count(Operation::Put, "inbox/") >= 2);
        slow
    });
    assert_eq!(appends.failures, 0, "{appends:?} beside {slow:?}");
}

#[derive(Debug)]
struct AcceptingReceiver;

#[async_trait]
impl Webhooks for AcceptingReceiver {
    async fn root_keys(&self) -> Vec<SigningKey> {
        Vec::new()
    }

    async fn check(&self, _url: &str) -> Result<(), String> {
        Ok(())
    }

    async fn call(&self, _call: Call<'_>) -> Result<Answer, CallError> {
        Ok(Answer::new(200, Bytes::new()))
    }
}

/// A function delivers the feed to a subscription once a second. Its cleanups commit to the stream, too.
fn beside_subscription(load: Load) -> Measured {
    let deliver = async |fleet: &Rc<Fleet>| {
        let function = fleet.cluster.process();
        let service = &function.service;
        service
            .subscriptions()
            .set_webhooks(Arc::new(AcceptingReceiver));
        let enabled = service
            .feeds()
            .setup()
            .enable_feed(&container(), &weekly_feed())
            .await;
        enabled.expect("enabled");
        let path = "/v1/basins/test-basin/subscriptions/all";
        call(&function, "PUT", path, r#"{"url":"receiver"}"#).await;
        while fleet.is_loaded() {
            let delivered = service
                .subscriptions()
                .deliver(&container(), Deadline::after(SECOND))
                .await;
            delivered.expect("delivered");
            sleep(SECOND).await;
        }
    };
    measure_beside(load, deliver).0
}

/// Prints the sums of failures and the medians of five seeds.
#[allow(clippy::print_stdout, reason = "prints a table")]
fn print_row(title: &str, with_seed: impl Fn(u64) -> (Measured, SlowWork)) {
    let runs = FiveSeeds::measure(with_seed);
    let sum = |of: fn(&(Measured, SlowWork)) -> usize| runs.0.iter().map(of).sum::<usize>();
    println!(
        "{title}: {} of {} failed, slowest {:?}, {} MB each, ${:.0} a million; small appends: {} failed, p50 / p99 {} / {} ms, ${:.1} a million",
        sum(|(_, slow)| slow.failures.len()),
        sum(|(_, slow)| slow.runs),
        runs.median(|(_, slow)| slow.longest),
        runs.median(|(_, slow)| slow.bytes / (slow.runs.max(1) * MB) as u64),
        runs.median(|(_, slow)| slow.dollars / slow.runs.max(1) as f64 * 1e6),
        sum(|(appends, _)| appends.failures),
        runs.median(|(appends, _)| appends.p50_ms),
        runs.median(|(appends, _)| appends.p99_ms),
        runs.median(|(appends, _)| appends.dollars_per_million),
    );
}

const CLASSES: [(&str, Class); 2] = [("standard", OF_COSTS), ("express", EXPRESS_OF_COSTS)];

#[test]
#[ignore = "prints a table"]
fn measure_starvation_of_large_appends() {
    for (class_name, class) in CLASSES {
        for bytes in [MB, 4 * MB] {
            let title = format!("{class_name}, {bytes} bytes");
            print_row(&title, |seed| {
                beside_large_appends(load(class, 50, seed), bytes)
            });
        }
    }
}

#[test]
#[ignore = "prints a table"]
fn measure_starvation_of_distant_changes() {
    for (class_name, class) in CLASSES {
        for change in [Change::Retention, Change::Erasure, Change::Sweep] {
            let title = format!("{class_name}, {change:?}");
            print_row(&title, |seed| {
                beside_distant_changes(load(class, 50, seed), change)
            });
        }
    }
}

#[test]
#[ignore = "prints a table"]
fn measure_starvation_beside_a_subscription() {
    print_row("20 a second", |seed| {
        (
            beside_subscription(Load {
                class: OF_COSTS,
                seed,
                ..LOAD
            }),
            SlowWork::default(),
        )
    });
}
