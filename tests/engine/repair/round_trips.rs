//! A repair from a backup needs few round trips in a row, and a busy writer does not make it start over.

use std::sync::Arc;

use leat::service::s2::StreamRef;
use leat::store::Operation::{Get, GetRange, Put};
use leat::types::name::BasinName;
use leat::types::time::monotonic;

use crate::helpers::backups::for_good;
use crate::helpers::cluster::{Cluster, ROUND_TRIP, batch, distant, name, record};
use crate::helpers::fake_store::Faulty;
use crate::helpers::journals::streams;
use crate::helpers::objects::lose;
use crate::helpers::repair::{
    assert_loss, assert_stream, body, healer, repair, repair_with, with_chunks,
};

/// A record that says its number, and needs a chunk of its own under the usual limits.
fn large(seq_num: u64) -> String {
    format!("{seq_num:<33000}")
}

/// A store and its backup with these streams, each of which has so many chunks.
async fn saved(streams: &[String], chunks: u64) -> Cluster {
    saved_in(Cluster::timed(), streams, chunks).await
}

async fn saved_in(cluster: Cluster, streams: &[String], chunks: u64) -> Cluster {
    let process = cluster.process_with_basin().await;
    for seq_num in 0..chunks {
        cluster.clock.advance_ms(10);
        for stream in streams {
            let appended = process.append(stream, &[&large(seq_num)]).await;
            appended.expect("appended");
        }
    }
    process.service.wait_until_idle().await;
    process.save().await;
    cluster
}

/// Repairs a distant store within this number of round trips. Returns its requests.
async fn heal_within(cluster: &Cluster, round_trips: u32) -> Faulty {
    let store = distant(cluster).faults.clone();
    let began = monotonic();
    let shown = repair_with(&healer(cluster, Arc::new(store.clone()))).await;
    let took = monotonic().saturating_duration_since(began);
    assert!(
        took <= ROUND_TRIP * round_trips,
        "{took:?} instead of {round_trips} round trips of {ROUND_TRIP:?}: {shown}"
    );
    store
}

#[apply(simulated_test!)]
async fn the_chunks_of_one_stream_are_not_taken_one_by_one() {
    for lost in [
        &["data/"][..],
        &["data/", "index/"],
        &["data/", "manifest/"],
    ] {
        let cluster = saved(&streams(1), 200).await;
        for prefix in lost {
            lose(&cluster, prefix).await;
        }
        heal_within(&cluster, 180).await;
        assert_stream(&cluster.process(), "s0", 200, 0..0).await;
    }
}

#[apply(simulated_test!)]
async fn the_records_of_a_lost_express_store_are_not_taken_one_by_one() {
    let cluster = saved_in(Cluster::timed().with_express(), &streams(1), 200).await;
    lose(&cluster, "express/").await;
    heal_within(&cluster, 180).await;
    assert_stream(&cluster.process(), "s0", 200, 0..0).await;
}

#[apply(simulated_test!)]
async fn placeholders_are_not_replaced_one_by_one() {
    let cluster = saved(&streams(1), 200).await;
    lose(&cluster, "data/").await;
    repair(&cluster).await;
    heal_within(&cluster, 180).await;
    assert_stream(&cluster.process(), "s0", 200, 0..0).await;
}

#[apply(simulated_test!)]
async fn streams_are_not_taken_one_by_one() {
    for prefix in ["data/", "manifest/"] {
        let cluster = saved(&streams(100), 1).await;
        lose(&cluster, prefix).await;
        heal_within(&cluster, 160).await;
        for stream in streams(100) {
            assert_stream(&cluster.process(), &stream, 1, 0..0).await;
        }
    }
}

#[apply(simulated_test!)]
async fn basins_are_neither_taken_one_by_one_nor_read_for_the_streams_of_others() {
    let cluster = Cluster::timed();
    let process = cluster.process();
    for number in 0..60 {
        let tenant = BasinName::try_from(&*format!("tenant-{number:04}")).expect("valid");
        let created = process
            .service
            .basins()
            .ensure_basin(&tenant, for_good(None))
            .await;
        created.expect("created");
        let stream = StreamRef::new(tenant, name("s"));
        let input = batch(vec![record(large(0).as_bytes())]);
        process
            .service
            .records()
            .append(&stream, input)
            .await
            .expect("appended");
    }
    process.save().await;
    lose(&cluster, "manifest/").await;
    let store = heal_within(&cluster, 160).await;
    assert!(store.count(Get, "basins/") <= 8 * 60);
    assert!(store.count(Get, "generations/") <= 4);
}

#[apply(simulated_test!)]
async fn a_writer_that_keeps_replacing_index_pages_does_not_make_a_repair_start_over() {
    const LOST: u64 = 30;
    let cluster = with_chunks(LOST).await;
    cluster.process().save().await;
    lose(&cluster, "data/").await;
    let store = Faulty::over(cluster.store.clone());
    let repairer = healer(&cluster, Arc::new(store.clone()));
    let plan = repairer.plan(None, None).await.expect("planned");
    assert_loss(&plan.to_string(), None);
    let downloads = store.count(GetRange, "objects/");

    store.hold(Put, "data/");
    let write = async {
        store.seen(1, Put, "data/").await;
        let writer = cluster.process();
        for seq_num in LOST..2 * LOST {
            let appended = writer.append("s", &[&body(seq_num)]).await;
            appended.expect("appended");
        }
        writer.service.wait_until_idle().await;
        store.release();
    };
    let (failures, ()) = tokio::join!(repairer.apply(&plan), write);
    assert_eq!(failures, []);
    assert_eq!(store.count(Put, "data/") as u64, LOST);
    assert_eq!(store.count(GetRange, "objects/"), 2 * downloads);
    assert_stream(&cluster.process(), "s", 2 * LOST, 0..0).await;
}
