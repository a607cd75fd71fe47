//! How many journals a server writes as its load rises and falls.

use std::collections::HashSet;
use std::time::Duration;

use leat::engine::{self, JournalOptions};
use leat::store::Operation;

use crate::helpers::cluster::{Cluster, Process};
use crate::helpers::journals::{append_to_all, eager, streams};
use crate::helpers::objects::assert_tidy;

const STREAMS: usize = 40;
const MINUTE_MS: u64 = 60_000;

/// A server that is crowded above 300 appends a second, and the bodies that each of its streams has got.
struct Server {
    cluster: Cluster,
    process: Process,
    bodies: Vec<String>,
}

impl Server {
    async fn new(interval: Duration) -> Self {
        let journal = Some(JournalOptions {
            interval,
            appends_min: 1,
            streams_min: 1,
            ..eager()
        });
        let cluster = Cluster {
            options: engine::Options {
                journal,
                ..Default::default()
            },
            ..Cluster::timed()
        };
        Self {
            process: cluster.process_with_basin().await,
            cluster,
            bodies: Vec::new(),
        }
    }

    /// Appends at this rate for a second. Yields the number of journals that have got entries, and of replaced manifests.
    async fn second(&mut self, appends: usize) -> (usize, usize) {
        let before = self.process.faults.log().len();
        let rounds = appends / STREAMS;
        for _ in 0..rounds {
            let body = self.bodies.len().to_string();
            append_to_all(&self.process, &streams(STREAMS), &body).await;
            self.bodies.push(body);
            self.cluster.clock.advance_ms(1_000 / rounds as u64);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let log = self.process.faults.log().split_off(before);
        let keys = |wanted, prefix| {
            log.iter()
                .filter(move |(operation, key)| *operation == wanted && key.starts_with(prefix))
        };
        let journals: HashSet<_> = keys(Operation::Create, "journal/")
            .filter_map(|(_, key)| Some(key.rsplit_once('/')?.0))
            .collect();
        (
            journals.len(),
            keys(Operation::Replace, "manifest/").count(),
        )
    }

    /// Some seconds at this rate, after which the server has adapted to it. Yields the number of replaced manifests.
    async fn adapt(&mut self, appends: usize) -> usize {
        let mut manifests = 0;
        for _ in 0..4 {
            manifests += self.second(appends).await.1;
        }
        manifests
    }

    async fn assert_whole(&self) {
        let reader = self.cluster.process();
        for stream in streams(STREAMS) {
            assert_eq!(reader.bodies(&stream).await, self.bodies, "{stream}");
        }
    }
}

#[apply(simulated_test!)]
async fn a_crowded_server_moves_some_streams_to_a_second_journal_and_back_after_a_minute() {
    let mut server = Server::new(Duration::from_millis(10)).await;
    server.adapt(200).await;
    for appends in [200, 400, 400, 200, 400, 400, 200] {
        assert_eq!(
            server.second(appends).await,
            (1, 0),
            "short peaks change nothing"
        );
    }

    let moved = server.adapt(400).await;
    assert!((1..STREAMS).contains(&moved), "{moved}");
    assert_eq!(server.second(400).await, (2, 0));
    server.assert_whole().await;

    server.adapt(200).await;
    server.cluster.clock.advance_ms(MINUTE_MS / 2);
    server.adapt(200).await;
    assert_eq!(server.second(200).await, (2, 0));

    server.cluster.clock.advance_ms(MINUTE_MS / 2);
    server.adapt(200).await;
    assert_eq!(server.second(200).await, (1, 0));
    server.assert_whole().await;
}

#[apply(simulated_test!)]
async fn a_server_without_an_interval_keeps_to_one_journal() {
    let mut server = Server::new(Duration::ZERO).await;
    server.adapt(400).await;
    assert_eq!(server.second(400).await, (1, 0));
}

#[apply(simulated_test!)]
async fn streams_of_both_journals_can_be_taken_and_are_settled_however_the_server_ends() {
    for is_orderly in [true, false] {
        let mut server = Server::new(Duration::from_millis(10)).await;
        server.adapt(400).await;
        assert_eq!(server.second(400).await.0, 2);
        append_to_all(&server.cluster.process(), &streams(STREAMS), "taken").await;
        server.bodies.push("taken".to_owned());
        server.adapt(400).await;
        assert_eq!(server.second(400).await.0, 2);
        if is_orderly {
            server.process.service.close_journal().await;
            let store = server.cluster.store.clone();
            let clock = server.cluster.clock.clone();
            let function = Cluster {
                options: Default::default(),
                store,
                clock,
            }
            .process();
            append_to_all(&function, &streams(STREAMS), "next").await;
            server.bodies.push("next".to_owned());
            assert_eq!(
                function.faults.count(Operation::Create, "journal/"),
                0,
                "no release is needed"
            );
        }
        for hours in [3, 25, 25] {
            server.cluster.clock.advance_ms(hours * 60 * MINUTE_MS);
            assert_eq!(
                server
                    .cluster
                    .process()
                    .sweep()
                    .await
                    .expect("swept")
                    .failures,
                0
            );
        }
        server.assert_whole().await;
        assert_tidy(&server.cluster).await;
    }
}

#[apply(simulated_test!)]
async fn a_burst_after_a_pause_goes_into_the_journal_within_its_first_second() {
    let journal = Some(JournalOptions {
        pause: Duration::ZERO,
        ..JournalOptions::default()
    });
    let cluster = Cluster {
        options: engine::Options {
            journal,
            ..Default::default()
        },
        ..Cluster::timed()
    };
    let process = cluster.process_with_basin().await;
    let streams = streams(20);
    for _ in 0..3 {
        let before = process.meter.counts();
        for _ in 0..50 {
            append_to_all(&process, &streams, "x").await;
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let manifests = (process.meter.counts() - before).replace;
        assert!(manifests <= 160, "{manifests} of 1,000 appends");
        cluster.clock.advance_ms(5 * MINUTE_MS);
    }
}
