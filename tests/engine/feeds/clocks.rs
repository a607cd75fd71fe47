//! The order of a feed and the times of records, with wrong clocks, clocks that are set, and late responses.

use std::assert_matches;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use leat::service::ServiceError as Error;
use leat::service::durable::Creation;
use leat::storage::key;
use leat::storage::startup::{self, OpenMode};
use leat::store::{LocalStore, Operation, Store, memory};
use leat::types::durable::Lifetime;
use leat::types::feed::FeedConfig;
use leat::types::machine::{Machine, simulate};
use leat::types::stream::Provision;
use leat::types::time::Clock;
use tokio::time::{Instant, sleep};

use crate::helpers::cluster::{Cluster, Process};
use crate::helpers::durable_streams::{new, post};
use crate::helpers::fake_store::{Fault, Faulty};
use crate::helpers::feed_races::{SECOND, collect, ticking};
use crate::helpers::feeds::{container, weekly_feed};

const START_MS: u64 = 1_790_000_000_000;
/// Errors of a clock that are ignored, corrected in part and corrected in full.
const ERRORS_MS: [i64; 9] = [
    0, 1_700, -1_700, 2_300, -2_300, 3_600, -3_600, 45_500, -45_500,
];

/// A machine in simulated time whose wall clock can be set. All processes of a test run on it.
#[derive(Debug)]
struct Host {
    started: Instant,
    error_ms: AtomicI64,
    /// Error of the dates in the responses of the store.
    date_error_ms: AtomicI64,
}

impl Machine for Host {
    fn wall_ms(&self) -> u64 {
        self.true_ms()
            .saturating_add_signed(self.error_ms.load(Ordering::SeqCst))
    }

    fn fill(&self, bytes: &mut [u8]) {
        fastrand::fill(bytes);
    }
}

impl Host {
    fn run(error_ms: i64, test: impl AsyncFnOnce(Arc<Self>)) {
        fastrand::seed(1);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build();
        let runtime = runtime.expect("a runtime");
        let started = runtime.block_on(async { Instant::now() });
        let host = Arc::new(Self {
            started,
            error_ms: error_ms.into(),
            date_error_ms: 0.into(),
        });
        simulate(host.clone(), || runtime.block_on(Box::pin(test(host))));
    }

    fn true_ms(&self) -> u64 {
        START_MS + self.started.elapsed().as_millis() as u64
    }

    fn date_ms(&self) -> u64 {
        self.true_ms()
            .saturating_add_signed(self.date_error_ms.load(Ordering::SeqCst))
    }

    fn step(&self, by_ms: i64) {
        self.error_ms.fetch_add(by_ms, Ordering::SeqCst);
    }

    /// A process with a clock of its own, on a store whose responses have the true time.
    async fn process(self: &Arc<Self>, store: &Faulty) -> Process {
        self.cluster(store).await.process_with_basin().await
    }

    async fn cluster(self: &Arc<Self>, store: &Faulty) -> Cluster {
        let clock = Clock::system();
        let host = self.clone();
        let store = store.clone().with_dates(&clock, move || host.date_ms());
        let store = store.into_store();
        store.get(key::STORE).await.expect("answered");
        Cluster {
            store,
            clock,
            ..Cluster::new()
        }
    }
}

async fn enable(process: &Process) {
    let config = FeedConfig {
        history: Some(true),
        ..weekly_feed()
    };
    process
        .service
        .feeds()
        .setup()
        .enable_feed(&container(), &config)
        .await
        .expect("enabled");
}

/// Appends these numbers one after the other, each to another stream and in another process than the last. Returns their
/// timestamps.
async fn append_all(processes: &[Process], numbers: Range<usize>) -> Vec<u64> {
    let mut timestamps = Vec::new();
    for n in numbers {
        let process = &processes[n % processes.len()];
        let stream = format!("s{}", n % 5);
        timestamps.push(
            process
                .append(&stream, &[&n.to_string()])
                .await
                .expect("appended")
                .start
                .timestamp,
        );
    }
    timestamps
}

async fn assert_in_order(process: &Process, count: usize, case: &str) {
    let bodies = process.bodies("$all").await;
    let numbers: Vec<usize> = bodies.iter().filter_map(|body| body.parse().ok()).collect();
    assert_eq!(numbers, Vec::from_iter(0..count), "{case}");
}

#[test]
fn a_late_response_does_not_reorder_the_changes_of_one_process() {
    for (error_ms, late_ms) in ERRORS_MS
        .into_iter()
        .flat_map(|ms| [(ms, 1_500), (ms, 20_000)])
    {
        Host::run(error_ms, async |host| {
            let store = Faulty::over(memory());
            let process = [host.process(&store).await];
            enable(&process[0]).await;
            append_all(&process, 0..5).await;
            sleep(Duration::from_millis(1_650 - host.true_ms() % 1_000)).await;
            store.inject(
                Operation::List,
                "late/",
                1,
                Fault::AnswerLate(Duration::from_millis(late_ms)),
            );
            let before = async {
                sleep(Duration::from_millis(late_ms - 100)).await;
                append_all(&process, 5..6).await
            };
            let (_, mut timestamps) = tokio::join!(process[0].service_list("late/"), before);
            assert!(
                error_ms != 0 || process[0].clock.offset_ms() == 0,
                "a right clock was changed"
            );
            timestamps.extend(append_all(&process, 6..8).await);
            assert!(timestamps.is_sorted(), "{timestamps:?}");
            assert_in_order(&process[0], 8, &format!("{error_ms} ms, {late_ms} ms late")).await;
        });
    }
}

/// The processes start in different parts of a second, so the same dates tell each of them something else.
#[test]
fn processes_whose_clocks_agree_keep_the_order_whatever_the_time_of_the_store() {
    for error_ms in ERRORS_MS {
        Host::run(error_ms, async |host| {
            let store = Faulty::over(memory());
            let mut processes = Vec::new();
            for _ in 0..3 {
                processes.push(host.process(&store).await);
                sleep(Duration::from_millis(410)).await;
            }
            append_all(&processes, 0..15).await;
            enable(&processes[0]).await;
            processes.push(host.process(&store).await);
            append_all(&processes, 15..30).await;
            assert_in_order(&processes[1], 30, &format!("{error_ms} ms")).await;
        });
    }
}

#[test]
fn appends_with_a_right_clock_wait_for_nothing_but_the_store() {
    Host::run(0, async |host| {
        let process = host.process(&Faulty::over(memory())).await;
        process.append("s", &["first"]).await.expect("created");
        for _ in 0..10 {
            let sent_ms = host.true_ms();
            let ack = process.append("s", &["next"]).await.expect("appended");
            assert_eq!(
                (ack.start.timestamp, host.true_ms()),
                (sent_ms, sent_ms + 3)
            );
        }
    });
}

/// Such dates come from a cache, or from one of several servers of a store.
#[test]
fn occasional_wrong_dates_neither_delay_appends_nor_change_their_times() {
    for (error_ms, date_error_ms) in [
        (0, 3_600_000),
        (0, -9_000),
        (0, 9_000),
        (45_500, -1_000),
        (45_500, -3_600_000),
    ] {
        Host::run(error_ms, async |host| {
            let process = [host.process(&Faulty::over(memory())).await];
            // More than a second of responses narrows the bounds.
            for _ in 0..400 {
                process[0].service_list("any/").await;
            }
            for n in 0..40 {
                host.date_error_ms.store(date_error_ms, Ordering::SeqCst);
                for _ in 0..3 {
                    process[0].service_list("any/").await;
                }
                host.date_error_ms.store(0, Ordering::SeqCst);
                let sent_ms = host.true_ms();
                let timestamp = append_all(&process, n..n + 1).await[0];
                assert!(
                    host.true_ms() - sent_ms < 100 && timestamp.abs_diff(sent_ms) < 100,
                    "{error_ms} {date_error_ms} {n}"
                );
                sleep(Duration::from_millis(1_370)).await;
            }
        });
    }
}

#[test]
fn a_wall_clock_that_was_ahead_for_a_moment_does_not_end_streams_with_a_lifetime() {
    Host::run(0, async |host| {
        let process = Cluster::new().process_with_basin().await;
        process
            .create(
                "s",
                &Creation {
                    lifetime: Some(Lifetime::IdleSecs(600)),
                    ..new("")
                },
            )
            .await
            .expect("created");
        host.step(3_600_000);
        process.append("other", &["x"]).await.expect("appended");
        host.step(-3_600_000);
        for body in [b"a", b"b"] {
            process.post("s", post(body)).await.expect("appended");
        }
        assert_eq!(process.text("s").await.expect("readable"), "ab");
        sleep(Duration::from_secs(1_000)).await;
        assert!(process.text("s").await.is_err());
    });
}

#[apply(simulated_test!)]
async fn the_history_keeps_its_order_on_a_store_that_answers_within_a_millisecond() {
    let process = [ticking().process_with_basin().await];
    append_all(&process, 0..30).await;
    enable(&process[0]).await;
    assert_in_order(&process[0], 30, "in memory").await;
}

#[tokio::test]
async fn a_folder_does_not_confirm_a_commit_in_the_millisecond_in_which_it_began() {
    // Syncs take no time there.
    let folder = tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .expect("a folder");
    let store = LocalStore::new(folder.path());
    let clock = Clock::system();
    let mut etag = store.put("k", Bytes::new()).await.expect("written");
    for n in 0..50 {
        let began_ms = clock.local_ms();
        etag = store
            .replace("k", Bytes::new(), &etag)
            .await
            .expect("replaced");
        let replaced_ms = clock.local_ms();
        store
            .create(&format!("new{n}"), Bytes::new())
            .await
            .expect("created");
        assert!(began_ms != replaced_ms && replaced_ms != clock.local_ms());
    }
}

#[test]
fn arrival_times_do_not_go_back_with_the_wall_clock() {
    for (has_dates, step_ms) in [true, false]
        .into_iter()
        .flat_map(|it| [(it, -700), (it, -3_600_000)])
    {
        Host::run(0, async |host| {
            let process = [match has_dates {
                true => host.process(&Faulty::over(memory())).await,
                false => Cluster::new().process_with_basin().await,
            }];
            let mut timestamps = append_all(&process, 0..7).await;
            host.step(step_ms);
            timestamps.extend(append_all(&process, 7..14).await);
            enable(&process[0]).await;
            timestamps.extend(append_all(&process, 14..21).await);
            assert!(timestamps.is_sorted(), "{timestamps:?}");
            assert_in_order(
                &process[0],
                21,
                &format!("{step_ms} ms, dates: {has_dates}"),
            )
            .await;
        });
    }
}

/// The collection must take the append that it has seen, but not those that follow its LIST.
#[test]
fn a_collection_keeps_the_order_while_the_wall_clock_is_behind_the_arrival_times() {
    Host::run(0, async |host| {
        let process = Cluster::new().process_with_basin().await;
        enable(&process).await;
        host.step(-3_600_000);
        process.append("a", &["0"]).await.expect("appended");
        process.faults.inject(
            Operation::List,
            "feed-markers/",
            2,
            Fault::AnswerLate(SECOND),
        );
        tokio::join!(collect(&process), async {
            sleep(SECOND * 3 / 2).await;
            process.append("b", &["1"]).await.expect("appended");
            process.append("a", &["2"]).await.expect("appended");
        });
        assert_in_order(&process, 3, "set back").await;
    });
}

#[test]
fn the_time_of_the_store_is_measured_before_a_change_that_follows_a_month_of_silence_or_a_jump() {
    for (idle_secs, step_ms) in [(30 * 86_400, 0), (30 * 86_400, 900), (0, 172_800_000)] {
        Host::run(0, async |host| {
            let store = Faulty::over(memory());
            let process = host.process(&store).await;
            process.append("s", &["first"]).await.expect("created");
            sleep(Duration::from_secs(idle_secs)).await;
            host.step(step_ms);
            store.inject(Operation::Get, key::STORE, 1, Fault::Unavailable);
            let refused = process.append("s", &["refused"]).await;
            assert_matches!(refused, Err(Error::Unavailable { .. }));
            let ack = process.append("s", &["next"]).await.expect("appended");
            assert_eq!(ack.start.seq_num, 1);
            assert!(
                ack.start.timestamp.abs_diff(host.true_ms()) < 1_100,
                "{ack:?}"
            );
        });
    }
}

#[test]
fn a_stepped_clock_neither_ends_an_express_stream_nor_changes_its_times() {
    Host::run(0, async |host| {
        let mut cluster = host.cluster(&Faulty::over(memory())).await;
        cluster.options.has_express_store = true;
        let process = cluster.process();
        let creation = Creation {
            lifetime: Some(Lifetime::IdleSecs(3_600)),
            ..new("")
        };
        process.create("s", &creation).await.expect("created");
        process.post("s", post(b"kept")).await.expect("appended");
        assert!(!process.service_list("express/manifest/").await.is_empty());
        host.step(172_800_000);
        assert_eq!(process.text("s").await.expect("readable"), "kept");
        host.step(172_800_000);
        assert_eq!(
            process.create("s", &creation).await.expect("there"),
            Provision::Noop
        );
        let process = cluster.process_with_basin().await;
        append_all(std::slice::from_ref(&process), 0..10).await;
        host.step(172_800_000);
        let ack = process.append("s0", &["next"]).await.expect("appended");
        assert!(
            ack.start.timestamp.abs_diff(host.true_ms()) < 1_100,
            "{ack:?}"
        );
    });
}

#[apply(simulated_test!)]
async fn late_responses_at_the_start_and_in_a_sweep_do_not_set_the_clock() {
    let process = ticking().process();
    let late = Fault::AnswerLate(70 * SECOND);
    startup::open(&process.faults, "here", OpenMode::Probe, &process.clock)
        .await
        .expect("opened");
    process.faults.inject(Operation::Get, key::STORE, 1, late);
    startup::open(&process.faults, "here", OpenMode::Existing, &process.clock)
        .await
        .expect("opened");
    assert_eq!(process.clock.offset_ms(), 0);
    process.faults.inject(Operation::Put, key::CLOCK, 1, late);
    process.sweep().await.expect("the clocks agree");
    assert_eq!(process.clock.offset_ms(), 0);
}
