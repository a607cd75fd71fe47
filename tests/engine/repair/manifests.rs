//! Damaged and missing manifests.

use std::sync::Arc;

use leat::service::durable::Precondition;
use leat::storage::format::usage::UsageStream;
use leat::storage::{cas::header::Document, frame, key};

use crate::helpers::cluster::{Cluster, basin, name};
use crate::helpers::durable_streams::{at, new, post};
use crate::helpers::objects::{assert_tidy, manifest};
use crate::helpers::repair::{
    HARMS, Harm, assert_loss, assert_stream, body, drill, edit, harm, is_write, keys, repair,
    repairer, small, with_chunks,
};

async fn harm_manifest(cluster: &Cluster, how: Harm) {
    harm(cluster, &keys(cluster, "manifest/").await[0], how).await;
}

#[apply(simulated_test!)]
async fn a_flipped_bit_is_corrected_wherever_it_is() {
    let cluster = with_chunks(1).await;
    let key = keys(&cluster, "manifest/").await.remove(0);
    let stored = async || {
        cluster
            .store
            .get(&key)
            .await
            .expect("read")
            .expect("there")
            .bytes
    };
    let original = stored().await;
    for bit in (0..96).chain((96..original.len() * 8).rev().step_by(37)) {
        edit(&cluster, &key, |bytes| bytes[bit / 8] ^= 1 << (bit % 8)).await;
        assert_loss(&repair(&cluster).await, None);
        assert_eq!(stored().await, original, "bit {bit}");
    }
}

#[apply(simulated_test!)]
async fn a_manifest_is_rebuilt_from_chunks_and_index_pages() {
    for how in HARMS {
        let cluster = with_chunks(6).await;
        harm_manifest(&cluster, how).await;
        let shown = drill(&cluster, async |process| {
            assert_stream(process, "s", 6, 0..0).await;
        })
        .await;
        assert_loss(
            &shown,
            (how != Harm::FlippedBit)
                .then_some("records from 6 on, if there were any: new records get"),
        );
    }
}

#[apply(simulated_test!)]
async fn a_rebuilt_manifest_names_no_chunk_that_a_server_may_remove_as_its_unused_upload() {
    let cluster = with_chunks(2).await;
    let uploads = keys(&cluster, "data/").await;
    harm_manifest(&cluster, Harm::Removed).await;
    repair(&cluster).await;
    for key in uploads {
        harm(&cluster, &key, Harm::Removed).await;
    }
    assert_stream(&cluster.process(), "s", 2, 0..0).await;
}

#[apply(simulated_test!)]
async fn rebuilt_streams_outlive_the_lifecycle_rule_of_their_former_retention() {
    let cluster = with_chunks(30).await;
    harm_manifest(&cluster, Harm::Removed).await;
    repair(&cluster).await;
    // After the grace period, the sweep also removes the chunks that the repair has copied.
    cluster.clock.advance_ms(2 * 3_600_000);
    cluster.process().sweep().await.expect("swept");
    assert_eq!(
        keys(&cluster, "data/").await,
        keys(&cluster, "data/inf/").await
    );
    assert_stream(&cluster.process(), "s", 30, 0..0).await;
}

#[apply(simulated_test!)]
async fn a_durable_stream_is_rebuilt() {
    let cluster = small();
    cluster
        .process()
        .create("s", &new(&"a".repeat(2_000)))
        .await
        .expect("created");
    harm_manifest(&cluster, Harm::Overwritten).await;
    repair(&cluster).await;
    cluster
        .process()
        .post("s", post(b"b"))
        .await
        .expect("appended");
    assert_eq!(
        cluster.process().text("s").await.expect("readable"),
        "a".repeat(2_000) + "b"
    );
}

#[apply(simulated_test!)]
async fn a_rebuilt_stream_is_not_called_json_if_its_messages_are_not_utf_8() {
    let cluster = small();
    cluster
        .process()
        .create("s", &new(""))
        .await
        .expect("created");
    cluster
        .process()
        .post("s", post(&[&b"\""[..], &[0xe9; 2_000], b"\""].concat()))
        .await
        .expect("appended");
    harm_manifest(&cluster, Harm::Overwritten).await;
    assert!(
        repair(&cluster)
            .await
            .contains("its content type is now \"application/octet-stream\"")
    );
}

#[apply(simulated_test!)]
async fn the_name_of_a_stream_of_which_nothing_is_left_becomes_free() {
    for (how, is_deleted) in [
        (Harm::Overwritten, false),
        (Harm::Removed, false),
        (Harm::Overwritten, true),
    ] {
        let cluster = Cluster::timed();
        cluster
            .process_with_basin()
            .await
            .append("s", &["short"])
            .await
            .expect("appended");
        if is_deleted {
            cluster
                .process()
                .service
                .streams()
                .delete_stream(&basin(), &name("s"))
                .await
                .expect("deleted");
        }
        harm_manifest(&cluster, how).await;
        let shown = drill(&cluster, async |process| {
            assert_stream(process, "s", 0, 0..0).await;
        })
        .await;
        assert_loss(
            &shown,
            Some(if is_deleted {
                "the stream, unless"
            } else {
                "its records"
            }),
        );
    }
}

#[apply(simulated_test!)]
async fn a_lost_stream_whose_name_is_in_use_gets_another_one() {
    let cluster = with_chunks(2).await;
    let id = manifest(&cluster).await.header.incarnation;
    harm_manifest(&cluster, Harm::Removed).await;
    cluster
        .process()
        .append("s", &["0"])
        .await
        .expect("created");
    drill(&cluster, async |process| {
        assert_stream(process, "s", 1, 0..0).await;
        assert_stream(process, &format!("lost-{id}"), 2, 0..0).await;
    })
    .await;
}

#[apply(simulated_test!)]
async fn an_express_stream_continues_from_its_pointer_or_from_its_version() {
    for how in HARMS {
        for prefix in ["manifest/", "express/manifest/"] {
            let cluster = Cluster::timed().with_express();
            cluster
                .process_with_basin()
                .await
                .append("s", &["0", "1"])
                .await
                .expect("appended");
            cluster
                .process()
                .append("s", &["2"])
                .await
                .expect("appended");
            let pointer = cluster
                .store
                .get(&keys(&cluster, "manifest/").await[0])
                .await
                .expect("read")
                .expect("there");
            let copy = leat::storage::placement::Pointer::decode(&pointer.bytes)
                .expect("intact")
                .expect("a pointer")
                .copy;
            let copied = leat::storage::format::manifest::Manifest::decode_any(&copy)
                .expect("intact")
                .log
                .next_seq_num;
            harm(&cluster, &keys(&cluster, prefix).await[0], how).await;
            cluster
                .process()
                .service
                .streams()
                .stream_config(&basin(), &name("s"))
                .await
                .expect_err("damaged");
            let count = if how == Harm::FlippedBit || prefix == "manifest/" {
                3
            } else {
                copied
            };
            let shown = drill(&cluster, async |process| {
                assert_stream(process, "s", count, 0..0).await;
            })
            .await;
            assert_loss(
                &shown,
                (how != Harm::FlippedBit).then_some(&format!("records from {count} on")),
            );
        }
    }
}

#[apply(simulated_test!)]
async fn an_express_stream_that_nothing_lists_returns_to_its_copy() {
    for prefix in ["catalog/", "basins/"] {
        let cluster = Cluster::timed().with_express();
        cluster
            .process_with_basin()
            .await
            .append("s", &["0"])
            .await
            .expect("appended");
        for prefix in [prefix, "express/manifest/"] {
            harm(&cluster, &keys(&cluster, prefix).await[0], Harm::Removed).await;
        }
        assert_loss(&repair(&cluster).await, Some("records from 1 on"));
        assert_stream(&cluster.process(), "s", 1, 0..0).await;
    }
}

#[apply(simulated_test!)]
async fn flipped_bits_in_a_pointer_and_in_its_version_get_different_plans() {
    let cluster = Cluster::timed().with_express();
    cluster
        .process_with_basin()
        .await
        .append("s", &["0"])
        .await
        .expect("appended");
    for prefix in ["manifest/", "express/manifest/"] {
        harm(&cluster, &keys(&cluster, prefix).await[0], Harm::FlippedBit).await;
    }
    let repairer = repairer(&cluster, cluster.store.clone());
    let first = repairer.plan(None, None).await.expect("planned");
    repairer.apply(&first).await;
    let second = repairer.plan(None, None).await.expect("planned");
    assert_ne!(
        first.to_string(),
        second.to_string(),
        "the command would give up"
    );
    assert_loss(&repair(&cluster).await, None);
    assert_stream(&cluster.process(), "s", 1, 0..0).await;
}

#[apply(simulated_test!)]
async fn usage_is_summed_up_after_a_repair_of_its_stream() {
    for is_manifest in [true, false] {
        let cluster = small();
        let process = cluster.process_with_basin().await;
        while keys(&cluster, "data/").await.len() < 2 {
            process
                .service
                .streams()
                .delete_stream(&basin(), &name("s"))
                .await
                .ok();
            process.append("s", &["0"]).await.expect("appended");
            cluster.clock.advance_ms(60_000);
            process.service.metering().writer().write_usage().await;
            assert_eq!(keys(&cluster, "manifest/").await.len(), 2);
        }
        let manifest = vec![key::manifest(&UsageStream::Minutes.identity().hash())];
        for key in if is_manifest {
            manifest
        } else {
            keys(&cluster, "data/").await
        } {
            harm(&cluster, &key, Harm::Overwritten).await;
        }
        assert!(repair(&cluster).await.contains("store, stream minutes"));
        cluster.clock.advance_ms(2 * 3_600_000);
        cluster
            .process()
            .service
            .metering()
            .sum_up()
            .await
            .expect("summed up");
    }
}

#[apply(simulated_test!)]
async fn a_stream_with_a_damaged_manifest_can_be_deleted_and_so_can_its_basin() {
    for what in ["stream", "basin", "durable"] {
        let cluster = with_chunks(if what == "durable" { 0 } else { 6 }).await;
        let service = cluster.process().service;
        if what == "durable" {
            cluster
                .process()
                .create("s", &new(&body(0)))
                .await
                .expect("created");
        }
        harm_manifest(&cluster, Harm::Overwritten).await;
        match what {
            "stream" => service
                .streams()
                .delete_stream(&basin(), &name("s"))
                .await
                .expect("deleted"),
            "basin" => service
                .basin_deletion()
                .delete_basin(&basin())
                .await
                .expect("accepted"),
            _ => service
                .durable()
                .deletion()
                .delete_durable(&at("s"), Precondition::NONE)
                .await
                .expect("deleted"),
        }
        service.finish().await;
        assert_eq!(repair(&cluster).await, "");
        for _ in 0..3 {
            cluster.clock.advance_ms(400 * 86_400_000);
            assert_eq!(cluster.process().sweep().await.expect("swept").failures, 0);
        }
        assert_eq!(keys(&cluster, "data/").await, [""; 0]);
        assert_tidy(&cluster).await;
        assert_stream(&cluster.process_with_basin().await, "s", 0, 0..0).await;
    }
}

#[apply(simulated_test!)]
async fn documents_of_a_newer_format_are_neither_repaired_nor_deleted() {
    for (prefix, kind) in [
        ("manifest/", frame::Kind::Manifest),
        ("basins/", frame::Kind::Basin),
        ("journal/", frame::Kind::JournalEntry),
        ("journal/", frame::Kind::JournalIndex),
    ] {
        let cluster = crate::helpers::journals::cluster();
        crate::helpers::journals::with_journal(&cluster, &["s".to_owned()])
            .await
            .append("s", &["3"])
            .await
            .expect("appended");
        let all = keys(&cluster, prefix).await;
        let key = if kind == frame::Kind::JournalIndex {
            &all[all.len() - 1]
        } else {
            &all[0]
        };
        cluster
            .store
            .put(
                key,
                frame::build((kind, frame::FORMAT_MAX + 1, frame::Place::Main), 0, |_| ()),
            )
            .await
            .expect("written");
        let process = cluster.process();
        let repairer = repairer(&cluster, Arc::new(process.faults.clone()));
        let plan = repairer.plan(None, None).await.expect("planned");
        assert!(
            plan.to_string().contains("update Leat") && !plan.to_string().contains("repair:"),
            "{plan}"
        );
        repairer.apply(&plan).await;
        process
            .service
            .streams()
            .delete_stream(&basin(), &name("s"))
            .await
            .expect_err("refused");
        assert!(!process.faults.log().iter().any(is_write), "{key}");
    }
}

#[apply(simulated_test!)]
async fn a_stream_that_was_written_with_contradictions_can_be_deleted() {
    let cluster = with_chunks(0).await;
    cluster
        .process()
        .append("s", &["0"])
        .await
        .expect("appended");
    let mut wrong = manifest(&cluster).await;
    wrong.tail.0[0].run.truncate(3);
    cluster
        .store
        .put(&key::manifest(&wrong.hash), wrong.encode())
        .await
        .expect("written");
    let plan = repairer(&cluster, cluster.store.clone())
        .plan(None, None)
        .await
        .expect("planned");
    assert!(plan.to_string().contains("delete the stream"), "{plan}");
    cluster
        .process()
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await
        .expect("deleted");
    assert_eq!(repair(&cluster).await, "");
}

#[apply(simulated_test!)]
async fn the_due_marker_leads_to_the_chunks_of_a_damaged_manifest_that_nothing_lists() {
    for prefix in ["catalog/", "basins/"] {
        let cluster = with_chunks(2).await;
        harm_manifest(&cluster, Harm::Overwritten).await;
        harm(&cluster, &keys(&cluster, prefix).await[0], Harm::Removed).await;
        repair(&cluster).await;
        assert_stream(&cluster.process(), "s", 2, 0..0).await;
    }
}

#[apply(simulated_test!)]
async fn a_chunk_that_a_rebuilt_manifest_lacks_is_named() {
    let cluster = with_chunks(2).await;
    harm_manifest(&cluster, Harm::Removed).await;
    harm(
        &cluster,
        &keys(&cluster, "data/").await[0],
        Harm::Overwritten,
    )
    .await;
    assert_loss(
        &repair(&cluster).await,
        Some("the content of 1 unusable chunk"),
    );
}
