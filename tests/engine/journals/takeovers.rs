//! Several servers with journals: how they take streams from each other, and what that costs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use leat::engine::{self, JournalOptions};
use leat::storage::cas::header::Document;
use leat::storage::format::journal::{Content, Entry, EntryId};
use leat::storage::key;
use leat::store::{Listed, Store};
use leat::types::time::monotonic;

use crate::helpers::cluster::{Cluster, Process};
use crate::helpers::fake_store::latencies::STANDARD;
use crate::helpers::journals::{append_to_all, eager, with_journal};
use crate::helpers::simulated_loads::simulate;

/// What two sessions on one stream get.
#[derive(Debug)]
struct Sessions {
    appends: usize,
    median_ms: u128,
    slowest_ms: u128,
    dollars_per_million: f64,
    /// How often the stream was taken from a journal.
    releases: usize,
}

/// Appends to one stream for some minutes, through two servers that do not forward to each other. Both are busy with other
/// streams. A session waits this long between two appends.
fn two_sessions(journal: Option<JournalOptions>, pause: Duration, secs: u64) -> Sessions {
    simulate(STANDARD, async |cluster| {
        let cluster = Cluster {
            options: engine::Options {
                journal,
                ..cluster.options.clone()
            },
            ..cluster
        };
        let servers = [
            Arc::new(cluster.process_with_basin().await),
            Arc::new(cluster.process()),
        ];
        servers[0].append("s", &["first"]).await.expect("created");
        let end = monotonic() + Duration::from_secs(secs);
        let others = servers.iter().enumerate().flat_map(|(server, process)| {
            (0..20).map(move |n| {
                (
                    process.clone(),
                    format!("other-{server}-{n}"),
                    Duration::from_millis(500),
                )
            })
        });
        let others: Vec<_> = others
            .map(|(p, s, pause)| tokio::spawn(session(p, s, pause, end)))
            .collect();
        tokio::time::sleep(Duration::from_secs(3)).await;
        let sessions = servers
            .iter()
            .map(|p| tokio::spawn(session(p.clone(), "s".to_owned(), pause, end)));
        let sessions = join_all(sessions.collect::<Vec<_>>()).await;
        let mut latencies: Vec<_> = sessions
            .into_iter()
            .flat_map(|latencies| latencies.expect("no panic"))
            .collect();
        let others = join_all(others)
            .await
            .into_iter()
            .map(|latencies| latencies.expect("no panic").len());
        latencies.sort_unstable();
        let counts = servers.iter().map(|server| server.meter.counts());
        let dollars: f64 = counts.map(|counts| STANDARD.dollars(counts)).sum();
        Sessions {
            appends: latencies.len(),
            median_ms: latencies[latencies.len() / 2],
            slowest_ms: latencies[latencies.len() - 1],
            dollars_per_million: dollars * 1e6 / (latencies.len() + others.sum::<usize>()) as f64,
            releases: releases(&servers[0]).await,
        }
    })
}

/// Appends until `end`. Yields the latencies.
async fn session(
    process: Arc<Process>,
    stream: String,
    pause: Duration,
    end: Instant,
) -> Vec<u128> {
    let mut latencies = Vec::new();
    while monotonic() < end {
        let sent = monotonic();
        process
            .append(&stream, &[&"x".repeat(200)])
            .await
            .expect("appended");
        latencies.push((monotonic() - sent).as_millis());
        tokio::time::sleep(pause).await;
    }
    latencies
}

/// Number of entries that release streams.
async fn releases(process: &Process) -> usize {
    let mut releases = 0;
    for Listed { key, .. } in process.service_list("journal/").await {
        let (Some(journal), Some(number)) = (key::journal_id(&key), key.rsplit('/').next()) else {
            continue;
        };
        let Ok(number) = u64::from_str_radix(number, 16) else {
            continue;
        };
        let found = process
            .faults
            .get(&key)
            .await
            .expect("readable")
            .expect("listed");
        let entry = Entry::decode(&found.bytes, &EntryId { journal, number }).expect("intact");
        releases += usize::from(matches!(entry.content, Content::Release(_)));
    }
    releases
}

/// Append sessions that were opened before the servers knew each other stay where they are.
#[test]
fn two_sessions_on_one_stream_are_as_fast_as_without_journals() {
    compare_two_sessions(45);
}

#[test]
#[ignore = "a larger repeat, which `.ci/nightly` runs"]
fn at_full_size_two_sessions_on_one_stream_are_as_fast_as_without_journals() {
    compare_two_sessions(150);
}

fn compare_two_sessions(secs: u64) {
    let pause = Duration::from_secs(1);
    let address = Some("http://server".to_owned());
    let with = two_sessions(
        Some(JournalOptions {
            address,
            ..JournalOptions::default()
        }),
        pause,
        secs,
    );
    let without = two_sessions(None, pause, secs);
    assert!(
        with.appends * 20 >= without.appends * 19,
        "{with:?} {without:?}"
    );
    assert!(
        with.median_ms <= without.median_ms + 10 && with.slowest_ms <= 2_000,
        "{with:?} {without:?}"
    );
    assert!(
        with.releases <= 10 && with.dollars_per_million < without.dollars_per_million,
        "{with:?}"
    );
}

/// A server is replaced by another one, while each stream gets appends.
#[test]
fn no_append_fails_when_a_server_with_a_thousand_streams_is_replaced() {
    const STREAMS: usize = 1_000;
    simulate(STANDARD, async |cluster| {
        let options = engine::Options {
            journal: Some(JournalOptions::default()),
            ..cluster.options.clone()
        };
        let cluster = Cluster { options, ..cluster };
        let [last, next] = [
            Arc::new(cluster.process_with_basin().await),
            Arc::new(cluster.process()),
        ];
        let streams: Vec<_> = (0..STREAMS).map(|n| format!("s{n}")).collect();
        for body in ["0", "1", "2", "3"] {
            for some in streams.chunks(100) {
                append_to_all(&last, some, body).await;
            }
        }
        // The old server ends its journal while the first appends arrive at the new one.
        tokio::join!(last.service.close_journal(), async {
            for some in streams.chunks(100) {
                append_to_all(&next, some, "4").await;
            }
        });
        let counts = next.meter.counts();
        assert!(
            counts.get <= 2 * STREAMS as u64 && counts.writes() <= STREAMS as u64 + 20,
            "{counts:?}"
        );
        append_to_all(&next, &streams, "5").await;
        for stream in streams.iter().step_by(100) {
            assert_eq!(
                next.bodies(stream).await,
                ["0", "1", "2", "3", "4", "5"],
                "{stream}"
            );
        }
    });
}

#[tokio::test]
async fn a_server_finds_the_others_that_write_a_journal() {
    let shared = Cluster::timed();
    let at = |address: &str| {
        let journal = Some(JournalOptions {
            address: Some(address.to_owned()),
            ..eager()
        });
        let options = engine::Options {
            journal,
            ..engine::Options::default()
        };
        Cluster {
            options,
            store: shared.store.clone(),
            clock: shared.clock.clone(),
        }
    };
    let streams = ["s".to_owned()];
    let first = with_journal(&at("http://a"), &streams).await;
    assert!(
        first
            .service
            .owners()
            .discover_servers()
            .await
            .expect("listed")
            .is_empty()
    );
    let second = at("http://b").process();
    append_to_all(&second, &streams, "b").await;
    assert_eq!(
        second
            .service
            .owners()
            .discover_servers()
            .await
            .expect("listed"),
        ["http://a"]
    );
    let counts = second.meter.counts();
    assert!(counts.list <= 15, "{counts:?}");
    // Journals that have ended, or that nobody writes, do not count.
    first.service.close_journal().await;
    shared.clock.advance_ms(120_000);
    let third = at("http://c").process();
    append_to_all(&third, &streams, "c").await;
    assert!(
        third
            .service
            .owners()
            .discover_servers()
            .await
            .expect("listed")
            .is_empty()
    );
}
