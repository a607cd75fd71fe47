//! Journals with missing entries, and processes that have not looked at a journal for long.

use std::time::Duration;

use leat::engine::{Engine, Options};
use leat::service::ServiceError as Error;
use leat::store::Operation;
use leat::types::error::describe;

use crate::helpers::cluster::Cluster;
use crate::helpers::fake_store::Fault;
use crate::helpers::journals::{append_to_all, cluster, function, streams, with_journal};
use crate::helpers::objects::problems;

/// Lets another process end all journals and remove their records.
async fn sweep_for_a_weekend(cluster: &Cluster) {
    for hours in [3, 26, 26] {
        cluster.clock.advance_ms(hours * 3_600_000);
        let report = function(cluster).sweep().await.expect("swept");
        assert_eq!(report.failures, 0, "{report}");
    }
}

#[apply(simulated_test!)]
async fn a_server_that_was_idle_while_its_journal_was_removed_loses_nothing() {
    for reads_first in [false, true] {
        let cluster = cluster();
        let streams = streams(4);
        let owner = with_journal(&cluster, &streams).await;
        append_to_all(&owner, &streams, "a").await;
        for stream in ["s0", "s1"] {
            function(&cluster)
                .append(stream, &["taken"])
                .await
                .expect("appended");
        }
        sweep_for_a_weekend(&cluster).await;
        function(&cluster)
            .append("s2", &["sunday"])
            .await
            .expect("appended");
        if reads_first {
            assert_eq!(owner.tail("s2").await.expect("known"), 5);
        }
        owner.append("s3", &["monday"]).await.expect("appended");
        assert_eq!(
            function(&cluster).bodies("s3").await,
            ["0", "1", "2", "a", "monday"]
        );
    }
}

#[apply(simulated_test!)]
async fn a_server_recognizes_its_last_entry_after_the_journal_was_removed() {
    let cluster = cluster();
    let owner = with_journal(&cluster, &streams(1)).await;
    owner
        .faults
        .inject(Operation::Create, "journal/", 1, Fault::DropAfterApply);
    owner.faults.hold(Operation::Get, "journal/");
    let reads = owner.faults.count(Operation::Get, "journal/");
    let (ack, ()) = tokio::join!(owner.append("s0", &["a"]), async {
        owner
            .faults
            .seen(reads + 1, Operation::Get, "journal/")
            .await;
        sweep_for_a_weekend(&cluster).await;
        owner.faults.release();
    });
    assert_eq!(ack.expect("appended").start.seq_num, 3);
    owner.append("s0", &["b"]).await.expect("appended");
    assert_eq!(
        function(&cluster).bodies("s0").await,
        ["0", "1", "2", "a", "b"]
    );
}

#[apply(simulated_test!)]
async fn entries_that_the_sweeper_has_removed_are_no_damage() {
    let cluster = cluster();
    let owner = with_journal(&cluster, &streams(2)).await;
    let reader = function(&cluster);
    let writer = function(&cluster);
    for process in [&reader, &writer] {
        process.tail("s0").await.expect("known");
    }
    for _ in 0..5 {
        owner.append("s0", &["a"]).await.expect("appended");
    }
    sweep_for_a_weekend(&cluster).await;
    let left = reader.service_list("journal/").await;
    assert_eq!(reader.tail("s0").await.expect("known"), 8);
    assert_eq!(
        writer
            .append("s0", &["b"])
            .await
            .expect("appended")
            .start
            .seq_num,
        8
    );
    assert_eq!(
        writer
            .append("s1", &["b"])
            .await
            .expect("appended")
            .start
            .seq_num,
        3
    );
    assert_eq!(reader.service_list("journal/").await, left);
    assert_eq!(problems(&cluster).await, [""; 0]);
}

#[apply(simulated_test!)]
async fn a_missing_entry_is_reported_and_no_sequence_number_is_used_again() {
    for (cluster, prefix) in [
        (cluster(), "journal/"),
        (cluster().with_express(), "express/journal/"),
    ] {
        let owner = with_journal(&cluster, &streams(1)).await;
        let warm = function(&cluster);
        for _ in 0..20 {
            owner.append("s0", &["a"]).await.expect("appended");
            // It finds nothing beyond the end when the journal pauses just before the first entry that is lost.
            if owner.service_list(prefix).await.len() == 5 {
                cluster.clock.advance_ms(20_000);
                warm.tail("s0").await.expect("known");
            }
        }
        let mut lost = Vec::new();
        for listed in &owner.service_list(prefix).await[4..19] {
            lost.push((
                listed.key.clone(),
                cluster.store.get(&listed.key).await.unwrap().unwrap().bytes,
            ));
            cluster.store.delete(&listed.key).await.unwrap();
        }
        let left = owner.service_list(prefix).await;
        let assert_damage = |error: Error| {
            assert!(
                matches!(error, Error::Storage { .. }) && describe(&error).contains(&lost[0].0),
                "{error:?}"
            );
        };
        assert!(
            problems(&cluster)
                .await
                .iter()
                .any(|problem| problem.starts_with("store") && problem.contains(&lost[0].0))
        );
        let other = function(&cluster);
        assert_damage(other.append("s0", &["again"]).await.expect_err("damaged"));
        cluster.clock.advance_ms(3 * 3_600_000);
        assert_damage(function(&cluster).tail("s0").await.expect_err("damaged"));
        assert_damage(warm.tail("s0").await.expect_err("damaged"));
        assert!(function(&cluster).sweep().await.expect("swept").failures > 0);
        assert_eq!(owner.service_list(prefix).await, left);
        for (key, bytes) in lost {
            cluster.store.put(&key, bytes).await.unwrap();
        }
        assert_eq!(
            other
                .append("s0", &["b"])
                .await
                .expect("appended")
                .start
                .seq_num,
            23
        );
    }
}

#[apply(simulated_test!)]
async fn a_process_that_is_far_behind_reads_little_more_than_a_new_one() {
    let cluster = cluster();
    let streams = streams(10);
    let owner = with_journal(&cluster, &streams).await;
    let warm = function(&cluster);
    warm.tail("s0").await.expect("known");
    for stream in streams.iter().cycle().take(500) {
        owner.append(stream, &["a"]).await.expect("appended");
    }
    let mut reads = Vec::new();
    for process in [warm, function(&cluster)] {
        let before = process.meter.counts();
        assert_eq!(process.tail("s0").await.expect("known"), 53);
        reads.push((process.meter.counts() - before).get);
    }
    assert!(reads[0] <= reads[1] + 8, "{reads:?}");
}

#[apply(simulated_test!)]
async fn a_journal_that_is_being_opened_during_a_shutdown_is_ended() {
    let cluster = cluster();
    let server = cluster.process_with_basin().await;
    server.faults.inject(
        Operation::Create,
        "journal/",
        1,
        Fault::Delay(Duration::from_millis(100)),
    );
    server.append("s", &["0"]).await.expect("appended");
    server.service.close_journal().await;
    server.service.wait_until_idle().await;
    let engine = Engine::new(cluster.store, cluster.clock, Options::default());
    let journals = engine.list_journals().await.expect("listed");
    assert!(journals.len() == 1 && journals[0].has_ended, "{journals:?}");
}
