//! Damaged and missing chunks, index pages and side objects.

use std::sync::Arc;

use leat::service::durable::Precondition;
use leat::service::durable::{Append, Creation, ReadFrom, StreamSnapshot};
use leat::service::s2::StreamRef;
use leat::storage::format::index::Ref;
use leat::types::config::BasinConfig;
use leat::types::durable::ContentType;
use leat::types::encryption::{Cipher, EncryptionKey};

use crate::helpers::cluster::ReadOnce;
use crate::helpers::cluster::{Cluster, basin, batch, from_seq, record, target};
use crate::helpers::durable_streams::{at, new, post, text};
use crate::helpers::objects::manifest;
use crate::helpers::repair::{
    HARMS, Harm, assert_loss, assert_stream, body, copy, copy_keys, drill, edit, harm, history,
    keys, repair, repairer, small, with_chunks,
};

/// The oldest ref of a level in the manifest of `s`, and its key.
async fn oldest(cluster: &Cluster, level: usize) -> (Ref, String) {
    let manifest = manifest(cluster).await;
    let r = manifest.levels[level][0];
    (r, r.key(&manifest.hash, manifest.header.incarnation))
}

async fn chunk_of(cluster: &Cluster, seq_num: u64) -> String {
    for key in keys(cluster, "data/").await {
        let bytes = cluster
            .store
            .get(&key)
            .await
            .expect("read")
            .expect("there")
            .bytes;
        if String::from_utf8_lossy(&bytes).contains(&body(seq_num)) {
            return key;
        }
    }
    panic!("no chunk has record {seq_num}");
}

#[apply(simulated_test!)]
async fn only_the_records_of_a_lost_chunk_become_placeholders() {
    for how in HARMS {
        let cluster = with_chunks(6).await;
        let key = chunk_of(&cluster, 1).await;
        harm(&cluster, &key, how).await;
        let lost = if how == Harm::FlippedBit { 0..0 } else { 1..2 };
        let shown = drill(&cluster, async |process| {
            assert_stream(process, "s", 6, lost.clone()).await;
            let set_aside = process.service_list(&format!("meta/damaged/{key}")).await;
            assert_eq!(set_aside.len(), usize::from(how != Harm::Removed));
        });
        assert_loss(
            &shown.await,
            (how != Harm::FlippedBit).then_some("record 1:"),
        );
    }
}

#[apply(simulated_test!)]
async fn the_intact_blocks_of_a_chunk_are_saved_with_their_timestamps() {
    // Two records are in each block.
    let block: fn(&mut Vec<u8>) = |bytes| bytes[100_000..100_002].fill(0);
    for (change, lost) in [
        (block, 2..4),
        (|bytes| bytes.truncate(200_000), 4..6),
        (|bytes| bytes.truncate(bytes.len() - 20), 0..0),
    ] {
        let cluster = Cluster::timed();
        let mut records: Vec<_> = (0..6)
            .map(|n| record(format!("{n:<40000}").as_bytes()))
            .collect();
        records
            .iter_mut()
            .zip(100..)
            .for_each(|(record, at)| record.timestamp = Some(at));
        cluster
            .process_with_basin()
            .await
            .append_input("s", batch(records))
            .await
            .expect("appended");
        edit(&cluster, &keys(&cluster, "data/").await[0], change).await;
        repair(&cluster).await;
        let read = cluster.process().read_all("s", 0).await.expect("readable");
        assert!(
            read.iter()
                .all(|of| lost.contains(&of.seq_num) || of.timestamp == 100 + of.seq_num)
        );
        assert_stream(&cluster.process(), "s", 6, lost).await;
    }
}

#[apply(simulated_test!)]
async fn an_index_page_is_rebuilt_in_another_history_unless_its_numbers_are_stored() {
    const GUESS: &str = "the sequence numbers of records 0 to";
    for how in HARMS {
        let cluster = with_chunks(6).await;
        let before = history(&cluster, 5).await;
        // The writer has uploaded its next page in advance, and that has the numbers, too.
        for key in keys(&cluster, "index/").await {
            harm(&cluster, &key, how).await;
        }
        let is_guess = how != Harm::FlippedBit;
        // After an interruption, the page of the first attempt must not pass for stored numbers.
        let shown = drill(&cluster, async |process| {
            assert_stream(process, "s", 6, 0..0).await;
            let repaired = Cluster {
                store: Arc::new(process.faults.clone()),
                clock: process.clock.clone(),
                ..small()
            };
            assert_eq!(history(&repaired, 5).await != before, is_guess);
        });
        assert_loss(&shown.await, is_guess.then_some(GUESS));
    }
    let cluster = with_chunks(40).await;
    for (lost, loss) in [
        (vec![oldest(&cluster, 2).await.1], None),
        (keys(&cluster, "index/").await, Some(GUESS)),
    ] {
        let cluster = copy(&cluster).await;
        for key in lost {
            harm(&cluster, &key, Harm::Removed).await;
        }
        assert_loss(&repair(&cluster).await, loss);
        assert_stream(&cluster.process(), "s", 40, 0..0).await;
    }
}

#[apply(simulated_test!)]
async fn sequence_numbers_that_are_only_estimated_are_named() {
    let cluster = with_chunks(6).await;
    let (page, _) = oldest(&cluster, 1).await;
    for key in [
        keys(&cluster, "index/").await,
        vec![chunk_of(&cluster, page.count - 1).await],
    ]
    .concat()
    {
        harm(&cluster, &key, Harm::Removed).await;
    }
    assert_loss(
        &repair(&cluster).await,
        Some("the sequence numbers of records 0 to"),
    );
    assert_stream(&cluster.process(), "s", 6, page.count - 1..page.count).await;
}

#[apply(simulated_test!)]
async fn records_are_taken_from_the_chunks_before_or_after_a_merge() {
    let before = Cluster::timed();
    let process = before.process_with_basin().await;
    for n in 0..33 {
        before.clock.advance_ms(10);
        process
            .append("s", &[&format!("{n:<33000}")])
            .await
            .expect("appended");
    }
    let after = copy(&before).await;
    after.clock.advance_ms(2 * 86_400_000);
    assert!(after.process().sweep().await.expect("swept").chunks_merged > 0);
    for (chunks, manifest) in [(&before, &after), (&after, &before)] {
        let mixed = copy(chunks).await;
        copy_keys(manifest, &mixed, &keys(manifest, "manifest/").await).await;
        let shown = repair(&mixed).await;
        assert!(shown.contains("keep 33 of 33 records"), "{shown}");
        assert_loss(&shown, None);
        assert_stream(&mixed.process(), "s", 33, 0..0).await;
    }
}

#[apply(simulated_test!)]
async fn a_repair_keeps_later_appends_and_loses_no_more_than_its_plan_says() {
    let cluster = with_chunks(2).await;
    let key = chunk_of(&cluster, 0).await;
    let repairer = repairer(&cluster, cluster.store.clone());
    let server = cluster.process();
    harm(&cluster, &key, Harm::FlippedBit).await;
    let plan = repairer.plan(None, None).await.expect("planned");
    harm(&cluster, &key, Harm::Overwritten).await;
    assert_eq!(repairer.apply(&plan).await.len(), 1);
    let plan = repairer.plan(None, None).await.expect("planned");
    server.append("s", &["2"]).await.expect("appended");
    assert!(plan.has_losses() && repairer.apply(&plan).await.is_empty());
    assert_stream(&server, "s", 3, 0..1).await;
}

#[apply(simulated_test!)]
async fn an_encrypted_stream_and_its_basin_are_repaired_without_the_key() {
    let cluster = small();
    let service = cluster.process().service;
    let stream_cipher = Some(Cipher::Aegis256);
    let config = BasinConfig {
        stream_cipher,
        create_stream_on_append: true,
        ..BasinConfig::default()
    };
    service
        .basins()
        .ensure_basin(&basin(), config)
        .await
        .expect("created");
    let key = EncryptionKey::new("AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=").expect("valid");
    let stream = StreamRef {
        key: Some(key),
        ..target("s")
    };
    for n in 0..2 {
        service
            .records()
            .append(&stream, batch(vec![record(body(n).as_bytes())]))
            .await
            .expect("appended");
    }
    harm(&cluster, &oldest(&cluster, 0).await.1, Harm::Removed).await;
    harm(&cluster, "basins/test-basin", Harm::Overwritten).await;
    repair(&cluster).await;
    let read = service
        .read_once(&stream, from_seq(0))
        .await
        .expect("readable")
        .records;
    assert!(read[0].headers[0].value == "trim" && read[1].body == body(1));
    assert_eq!(
        service
            .basins()
            .basin_config(&basin())
            .await
            .expect("found")
            .stream_cipher,
        stream_cipher
    );
}

#[apply(simulated_test!)]
async fn a_lost_message_of_a_durable_stream_keeps_its_offset() {
    for (content_type, expected) in [
        ("application/json", r#"{"leat-lost":true}1"#),
        ("text/plain", "1"),
    ] {
        let cluster = small();
        let content_type = ContentType::new(content_type).ok();
        cluster
            .process()
            .create(
                "s",
                &Creation {
                    content_type: content_type.clone(),
                    ..new("")
                },
            )
            .await
            .expect("created");
        for text in [format!("{:?}", body(0)), "1".to_owned()] {
            let append = Append {
                content_type: content_type.clone(),
                ..post(text.as_bytes())
            };
            cluster.process().post("s", append).await.expect("appended");
        }
        harm(&cluster, &chunk_of(&cluster, 0).await, Harm::Removed).await;
        repair(&cluster).await;
        assert_eq!(
            cluster.process().text("s").await.expect("readable"),
            expected
        );
        assert_eq!(
            cluster
                .process()
                .text_from("s", ReadFrom::At(1))
                .await
                .expect("readable"),
            "1"
        );
    }
}

#[apply(simulated_test!)]
async fn a_snapshot_is_corrected_or_given_up() {
    for how in HARMS {
        let cluster = Cluster::timed();
        let process = cluster.process();
        process.create("s", &new("a")).await.expect("created");
        let snapshot = StreamSnapshot {
            at: 1,
            content_type: text(),
            bytes: body(0).into(),
        };
        process
            .service
            .durable()
            .snapshots()
            .put_snapshot(&at("s"), &snapshot, Precondition::NONE)
            .await
            .expect("stored");
        harm(&cluster, &chunk_of(&cluster, 0).await, how).await;
        let shown = drill(&cluster, async |process| {
            process.post("s", post(b"b")).await.expect("appended");
            assert_eq!(
                process
                    .text_from("s", ReadFrom::At(1))
                    .await
                    .expect("readable"),
                "b"
            );
        });
        assert_loss(
            &shown.await,
            (how != Harm::FlippedBit).then_some("the snapshot"),
        );
    }
}

#[apply(simulated_test!)]
async fn producers_can_append_again_after_their_page_was_lost() {
    let cluster = small();
    let process = cluster.process();
    process.create("s", &new("")).await.expect("created");
    crate::helpers::producers::begin(&process, 0..4).await;
    for key in keys(&cluster, "data/").await {
        harm(&cluster, &key, Harm::Overwritten).await;
    }
    assert_loss(
        &repair(&cluster).await,
        Some("the state of older producers"),
    );
    crate::helpers::producers::begin(&cluster.process(), 4..5).await;
    assert_eq!(
        cluster.process().text("s").await.expect("readable"),
        "....."
    );
}
