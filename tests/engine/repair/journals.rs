//! Damaged and missing entries and indexes of journals.

use std::time::Duration;

use leat::storage::format::manifest::Manifest;
use leat::store::Operation;

use crate::helpers::cluster::{Cluster, Process, basin, name};
use crate::helpers::fake_store::Faulty;
use crate::helpers::journals::{cluster_with_interval, function, streams, with_journal};
use crate::helpers::repair::{
    Harm, assert_loss, assert_stream, copy, drill, harm, keys, repair, repair_through,
};

/// A server with two streams of five records in its journal. Returns the keys of the entries with record 3 of `s0` and of `s1`,
/// with record 4 of each, and of the index. Only record 3 of `s1` is repeated in a later entry.
async fn journal() -> (Cluster, Process, Vec<String>) {
    let cluster = cluster_with_interval(1);
    let owner = with_journal(&cluster, &streams(2)).await;
    for (stream, body) in [
        ("s0", "3          "),
        ("s1", "3"),
        ("s0", "4"),
        ("s1", &format!("{:<100}", 4)),
    ] {
        owner.append(stream, &[body]).await.expect("appended");
    }
    let mut keys = keys(&cluster, "journal/").await;
    let last = keys.split_off(keys.len() - 5);
    (cluster, owner, last)
}

async fn assert_whole(process: &Process) {
    assert_stream(process, "s0", 5, 0..0).await;
    assert_stream(process, "s1", 5, 0..0).await;
}

async fn sweep_for_days(cluster: &Cluster) {
    for _ in 0..3 {
        cluster.clock.advance_ms(26 * 3_600_000);
        assert_eq!(function(cluster).sweep().await.expect("swept").failures, 0);
    }
}

#[apply(simulated_test!)]
async fn an_index_or_a_flipped_bit_needs_no_operator() {
    for (object, how) in [
        (4, Harm::FlippedBit),
        (4, Harm::Overwritten),
        (4, Harm::Removed),
        (3, Harm::FlippedBit),
    ] {
        let (cluster, _, keys) = journal().await;
        harm(&cluster, &keys[object], how).await;
        assert_whole(&copy(&cluster).await.process()).await;
        assert_loss(&drill(&cluster, assert_whole).await, None);
        sweep_for_days(&cluster).await;
        assert_eq!(repair(&cluster).await, "");
        assert_whole(&function(&cluster)).await;
    }
}

#[apply(simulated_test!)]
async fn a_journal_whose_entries_were_removed_is_read_without_its_index() {
    let (cluster, owner, keys) = journal().await;
    // It stays attached, because the journal has nothing of it.
    owner.append("idle", &["0"]).await.expect("appended");
    sweep_for_days(&cluster).await;
    harm(&cluster, &keys[4], Harm::Overwritten).await;
    let reader = copy(&cluster).await.process();
    assert_stream(&reader, "idle", 1, 0..0).await;
    assert!(reader.faults.count(Operation::Get, &keys[4]) > 0);
    assert_loss(&repair(&cluster).await, None);
}

#[apply(simulated_test!)]
async fn the_records_after_a_lost_entry_are_saved() {
    for (how, has_ended) in [
        (Harm::Overwritten, false),
        (Harm::Removed, false),
        (Harm::Removed, true),
    ] {
        let (cluster, owner, keys) = journal().await;
        if has_ended {
            owner.service.close_journal().await;
        }
        harm(&cluster, &keys[0], how).await;
        harm(&cluster, &keys[1], how).await;
        let shown = drill(&cluster, async |process| {
            assert_stream(process, "s0", 5, 3..4).await;
            assert_stream(process, "s1", 5, 0..0).await;
        })
        .await;
        assert_loss(&shown, Some("record 3:"));
        assert!(!shown.contains("new records get"), "{shown}");
    }
}

#[apply(simulated_test!)]
async fn sequence_numbers_that_are_used_again_are_named() {
    for (how, has_ended) in [(Harm::Overwritten, false), (Harm::Removed, true)] {
        let (cluster, owner, keys) = journal().await;
        if has_ended {
            owner.service.close_journal().await;
        }
        harm(&cluster, &keys[3], how).await;
        let shown = drill(&cluster, async |process| {
            assert_stream(process, "s0", 5, 0..0).await;
            assert_stream(process, "s1", 4, 0..0).await;
        });
        assert_loss(
            &shown.await,
            Some("records from 4 on, if there were any: new records get these sequence numbers"),
        );
    }
}

#[apply(simulated_test!)]
async fn a_server_loses_no_append_while_its_journal_is_repaired() {
    let (cluster, owner, keys) = journal().await;
    harm(&cluster, &keys[1], Harm::Overwritten).await;
    let slow = Faulty::over(cluster.store.clone())
        .with_latencies(
            crate::helpers::fake_store::latencies::STANDARD,
            Duration::ZERO,
        )
        .into_store();
    tokio::join!(repair_through(&cluster, slow), async {
        for n in 5..300 {
            assert_eq!(
                owner
                    .append("s1", &[&n.to_string()])
                    .await
                    .expect("appended")
                    .start
                    .seq_num,
                n
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    assert_stream(&function(&cluster), "s1", 300, 0..0).await;
}

async fn harm_manifest_of_s0(cluster: &Cluster) -> Manifest {
    let all = crate::helpers::objects::manifests(cluster).await;
    harm(
        cluster,
        &leat::storage::key::manifest(&all[0].hash),
        Harm::Overwritten,
    )
    .await;
    all[0].clone()
}

#[apply(simulated_test!)]
async fn a_journal_knows_the_end_of_a_stream_without_a_manifest() {
    let (cluster, owner, _) = journal().await;
    let lost = 0..harm_manifest_of_s0(&cluster).await.log.next_seq_num;
    drill(&cluster, async |process| {
        assert_stream(process, "s0", 5, lost.clone()).await;
    })
    .await;
    repair(&cluster).await;
    owner.append("s0", &["5"]).await.expect("appended");
    assert_stream(&function(&cluster), "s0", 6, lost).await;
}

#[apply(simulated_test!)]
async fn a_server_appends_nothing_to_a_damaged_stream_that_was_deleted() {
    for is_manifest in [true, false] {
        let (cluster, owner, keys) = journal().await;
        match is_manifest {
            true => drop(harm_manifest_of_s0(&cluster).await),
            false => harm(&cluster, &keys[0], Harm::Overwritten).await,
        }
        function(&cluster)
            .service
            .streams()
            .delete_stream(&basin(), &name("s0"))
            .await
            .expect("deleted");
        assert_eq!(
            owner
                .append("s0", &["0"])
                .await
                .expect("created again")
                .start
                .seq_num,
            0
        );
        repair(&cluster).await;
        assert_stream(&function(&cluster), "s0", 1, 0..0).await;
        assert_stream(&function(&cluster), "s1", 5, 0..0).await;
    }
}

#[apply(simulated_test!)]
async fn a_stream_that_only_a_journal_names_is_given_up() {
    let (cluster, _, _) = journal().await;
    let manifest = leat::storage::key::manifest(&harm_manifest_of_s0(&cluster).await.hash);
    for key in [&manifest, &keys(&cluster, "catalog/").await[0]] {
        harm(&cluster, key, Harm::Removed).await;
    }
    let shown = drill(&cluster, async |process| {
        assert_stream(process, "s0", 0, 0..0).await;
    })
    .await;
    assert_loss(&shown, Some("the stream, unless"));
}
