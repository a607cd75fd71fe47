//! Processes whose requests take longer than the entries of a busy journal.

use std::time::Duration;

use futures::future::join_all;
use leat::engine::Options;
use leat::service::s2::ReadEvent;
use leat::store::Operation::{self, Create, Get, List, Put, Replace};
use leat::types::record::{ReadLimits, ReadRequest};
use leat::types::time::monotonic;
use tokio::time::{interval, sleep, timeout};

use crate::helpers::cluster::{Cluster, Process, from_seq, target};
use crate::helpers::fake_store::Fault;
use crate::helpers::fake_store::latencies::STANDARD;
use crate::helpers::journals::{append_to_all, cluster, streams, with_journal};
use crate::helpers::simulated_loads::{busy_server, duration_ms, median, simulate};
use crate::helpers::sweeps::SECOND;

/// Streams of the journal that only the test appends to.
const WATCHED: usize = 4;

/// Runs a test with the owner of a journal that gets an entry every 55 ms, and a reader whose GETs take `get_ms`.
fn with_slow_reader<T>(get_ms: u64, test: impl AsyncFnOnce(&Process, &Process) -> T) -> T {
    simulate(STANDARD.without_jitter(), async |cluster: Cluster| {
        let streams = streams(WATCHED + 40);
        let owner = busy_server(&cluster, &streams).await;
        append_to_all(&owner, &streams, "attached").await;
        let writer = owner.clone();
        tokio::spawn(async move {
            let mut ticks = interval(SECOND / 50);
            for stream in streams.into_iter().skip(WATCHED).cycle() {
                ticks.tick().await;
                let writer = writer.clone();
                tokio::spawn(async move { writer.append(&stream, &["x"]).await });
            }
        });
        let reader = cluster.process();
        // The store itself takes 15 ms.
        let delay = Fault::Delay(Duration::from_millis(get_ms - 15));
        reader.faults.inject(Operation::Get, "", usize::MAX, delay);
        for stream in self::streams(WATCHED) {
            reader.tail(&stream).await.expect("known");
        }
        test(&owner, &reader).await
    })
}

#[test]
fn a_slow_reader_catches_up_with_a_busy_journal_in_eight_round_trips() {
    for get_ms in [125, 325] {
        let round_trips = with_slow_reader(get_ms, async |owner, reader| {
            let mut round_trips = Vec::new();
            for _ in 0..8 {
                owner.append("s0", &["new"]).await.expect("appended");
                sleep(SECOND).await;
                round_trips.push(duration_ms(reader.tail("s0")).await / get_ms);
            }
            round_trips
        });
        assert!(
            round_trips.iter().all(|count| *count <= 8),
            "{get_ms} ms: {round_trips:?}"
        );
    }
}

/// Appends to a stream several times, and returns the milliseconds until its follower has each record.
async fn delays_ms(owner: &Process, reader: &Process, stream: &str) -> Vec<u64> {
    let request = ReadRequest {
        limits: ReadLimits::default(),
        wait_secs: Some(600),
        ..from_seq(0)
    };
    let session = reader
        .service
        .records()
        .read_session(&target(stream), request)
        .await;
    let mut session = session.expect("open");
    let mut next_batch = async || loop {
        if let ReadEvent::Batch(_) = session.next_event().await.expect("open").expect("readable") {
            break;
        }
    };
    next_batch().await;
    let mut delays = Vec::new();
    for _ in 0..6 {
        owner.append(stream, &["new"]).await.expect("appended");
        let acknowledged = monotonic();
        timeout(14 * SECOND, next_batch()).await.expect("arrived");
        delays.push((monotonic() - acknowledged).as_millis() as u64);
    }
    delays
}

#[test]
fn slow_followers_keep_up_with_a_busy_journal() {
    for get_ms in [125, 325] {
        let delays = with_slow_reader(get_ms, async |owner, reader| {
            let streams = streams(WATCHED);
            let follow = |stream| delays_ms(owner, reader, stream);
            join_all(streams.iter().map(String::as_str).map(follow))
                .await
                .concat()
        });
        // A delay has the poller's pause, and up to three reads of the journal with eight round trips each.
        assert!(
            median(delays.clone()) <= 2_000 + 3 * 8 * get_ms,
            "{get_ms} ms: {delays:?}"
        );
    }
}

#[test]
fn a_distant_process_takes_streams_from_an_owner_that_writes_without_a_pause() {
    for (entry_ms, distance_ms) in [(12, 60), (4, 60)] {
        crate::simulated_time::run_with_seed(1, async {
            let cluster = cluster();
            let streams = streams(WATCHED + 1);
            let owner = with_journal(&cluster, &streams).await;
            let put = Fault::Delay(Duration::from_millis(entry_ms));
            let faults = &owner.faults;
            faults.inject(Operation::Create, "journal/", usize::MAX, put);
            let lone_writer = async {
                loop {
                    owner.append("s0", &["x"]).await.expect("appended");
                    cluster.clock.advance_ms(entry_ms);
                }
            };

            let without_journal = Cluster {
                store: cluster.store.clone(),
                clock: cluster.clock.clone(),
                options: Options::default(),
            };
            let distant = without_journal.process();
            for operation in [Get, List, Put, Create, Replace] {
                let delay = Fault::Delay(Duration::from_millis(distance_ms));
                distant.faults.inject(operation, "", usize::MAX, delay);
            }
            let takeovers = async {
                sleep(SECOND).await;
                for stream in &streams[1..] {
                    let appended = distant.append(stream, &["taken"]).await;
                    let case = format!("entries of {entry_ms} ms, {distance_ms} ms away");
                    assert!(appended.is_ok(), "{case}: {appended:?}");
                }
            };
            tokio::select! {
                () = lone_writer => {}
                () = takeovers => {}
            }
        });
    }
}
