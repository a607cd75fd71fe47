//! Verifications and copies of a store that is in use.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use leat::cli::inspect::Inspector;
use leat::engine::Options;
use leat::runtime::progress::Progress;
use leat::storage::format::store_record::StoreRecord;
use leat::types::id::{Incarnation, random_below};
use leat::types::time::{Clock, monotonic};

use crate::helpers::cluster::{Cluster, Process, basin, name};
use crate::helpers::fake_store::Faulty;
use crate::helpers::fake_store::latencies::STANDARD;
use crate::helpers::journals::{append_to_all, eager, streams};
use crate::helpers::repair::{body, copy_keys, empty_like, keys, repair, repairer, small};

fn with_journals() -> Cluster {
    Cluster {
        options: Options {
            journal: Some(eager()),
            ..small().options
        },
        ..Cluster::timed()
    }
}

/// Appends a record that says its number to each stream.
async fn append_round(server: &Process, streams: &[String], seq_num: u64) {
    server.clock.advance_ms(10);
    let append = async |stream: &String| {
        let body = if random_below(6) == 0 {
            body(seq_num)
        } else {
            format!("{seq_num:<60}")
        };
        server.append(stream, &[&body]).await.expect("appended");
    };
    join_all(streams.iter().map(append)).await;
}

#[apply(simulated_test!)]
async fn a_store_that_was_copied_key_by_key_during_writes_becomes_readable() {
    for run in 0..4 {
        let source = with_journals();
        let streams = streams(4);
        let server = source.process_with_basin().await;
        let target = empty_like(&source);
        let mut count = 0;
        while count < 30 {
            append_round(&server, &streams, count).await;
            count += 1;
        }
        let mut listed = keys(&source, "").await;
        if run % 2 == 1 {
            listed.sort_by_cached_key(|_| random_below(1_000));
        }
        for keys in listed.chunks(2 + run * 2) {
            copy_keys(&source, &target, keys).await;
            for body in ["0", "1", "2"] {
                server
                    .append(&format!("new-{count}"), &[body])
                    .await
                    .expect("appended");
            }
            append_round(&server, &streams, count).await;
            count += 1;
        }
        target.clock.advance_ms(60_000);
        let shown = repair(&target).await;
        assert!(shown.contains("LOST"), "{shown}");
        for _ in 0..2 {
            target.clock.advance_ms(26 * 3_600_000);
            assert_eq!(target.process().sweep().await.expect("swept").failures, 0);
        }
        for stream in &streams {
            let bodies = target.process().bodies(stream).await;
            for (n, body) in bodies.iter().enumerate() {
                assert!(
                    body.is_empty() || body.trim_end() == n.to_string(),
                    "{stream} {n}: {body}\n{shown}"
                );
                // Only what was in the manifest alone when the keys were listed can be lost.
                assert!(n >= 15 || !body.is_empty(), "{stream} {n}\n{shown}");
            }
            let next = target
                .process()
                .append(stream, &["next"])
                .await
                .expect("appended")
                .start
                .seq_num;
            assert!(next >= 30 && next == bodies.len() as u64);
        }
    }
}

#[apply(simulated_test!)]
async fn a_verification_beside_writers_and_sweepers_finds_nothing() {
    let cluster = with_journals();
    let streams = streams(3);
    let far = |ms| {
        Faulty::over(cluster.store.clone())
            .with_latencies(STANDARD, Duration::from_millis(ms))
            .into_store()
    };
    let server = cluster.process_with_basin().await;
    let slow = Cluster {
        store: far(0),
        clock: cluster.clock.clone(),
        options: small().options,
    }
    .process();
    let write = async {
        let mut removed = 0;
        for seq_num in 0..120 {
            append_round(&server, &streams, seq_num).await;
            slow.append("short-lived", &[&body(0)])
                .await
                .expect("created");
            slow.service
                .streams()
                .delete_stream(&basin(), &name("short-lived"))
                .await
                .expect("deleted");
            cluster.clock.advance_ms(12 * 3_600_000);
            removed += server.sweep().await.expect("swept").objects_removed;
        }
        assert!(removed > 120, "{removed}");
    };
    let verify = async |distance_ms| loop {
        let plan = repairer(&cluster, far(distance_ms))
            .plan(None, None)
            .await
            .expect("verified");
        assert!(plan.is_empty(), "{plan}");
    };
    tokio::select! {
        () = write => {}
        _ = join_all([0, 30, 100, 200].map(&verify)) => {}
    }
}

#[apply(simulated_test!)]
async fn a_small_stream_is_verified_with_one_request_and_within_a_millisecond_on_s3() {
    let cluster = Cluster::timed();
    append_to_all(&cluster.process_with_basin().await, &streams(1_100), "x").await;
    let store = Faulty::over(
        Faulty::over(cluster.store.clone())
            .with_latencies(STANDARD, Duration::ZERO)
            .into_store(),
    );
    let inspector = Inspector::new(
        Arc::new(store.clone()),
        StoreRecord::new(Incarnation::fresh(), 0, None),
        Clock::system(),
    );
    let began = monotonic();
    let verified =
        tokio::spawn(async move { inspector.verify(None, None, Progress::default()).await })
            .await
            .expect("no panic")
            .expect("verified");
    assert_eq!(
        (verified.streams, verified.records, verified.problems),
        (1_100, 1_100, Vec::new())
    );
    assert!(
        monotonic() - began < Duration::from_millis(1_100),
        "{:?}",
        monotonic() - began
    );
    assert!(store.log().len() < 1_130, "{}", store.log().len());
}
