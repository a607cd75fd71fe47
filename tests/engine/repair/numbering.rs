//! The sequence numbers of a journal's records, if the chunks before them have too few or too many records.

use leat::storage::key;

use crate::helpers::cluster::{Cluster, Process, SMALL};
use crate::helpers::journals::{cluster_with_interval, function, streams, with_journal};
use crate::helpers::repair::{
    Harm, assert_loss, body, copy, copy_keys, harm, keys, manifest_of, repair,
};

/// More placeholders than a repair puts into one chunk in the place of a lost index page.
const LOST: u64 = 100_001;

/// A store whose stream `long` has lost all records before the one in its journal, and was repaired.
async fn with_long_gap() -> Cluster {
    let cluster = cluster_with_interval(1);
    let owner = with_journal(&cluster, &streams(2)).await;
    let writer = function(&cluster);
    for _ in 0..LOST / 1_000 {
        writer.append("long", &[""; 1_000]).await.expect("appended");
    }
    // The first append attaches the stream, and the second goes into the journal.
    for seq_num in [LOST - 1, LOST] {
        append_number(&cluster, &owner, seq_num).await;
    }

    let mut damaged = copy(&cluster).await;
    damaged.options.manifest_limits = SMALL;
    for prefix in ["data/", "index/"] {
        remove_all(&damaged, prefix).await;
    }
    overwrite_manifest(&damaged).await;
    let shown = repair(&damaged).await;
    assert_loss(&shown, Some("records 0 to 100000:"));
    assert!(!shown.contains("in a journal:"), "{shown}");
    damaged
}

async fn append_number(cluster: &Cluster, process: &Process, seq_num: u64) {
    cluster.clock.advance_ms(10);
    let ack = process.append("long", &[&body(seq_num)]).await;
    assert_eq!(ack.expect("appended").start.seq_num, seq_num);
}

async fn remove_all(cluster: &Cluster, prefix: &str) {
    for key in keys(cluster, prefix).await {
        harm(cluster, &key, Harm::Removed).await;
    }
}

async fn overwrite_manifest(cluster: &Cluster) {
    let key = key::manifest(&manifest_of(cluster, "long").await.hash);
    harm(cluster, &key, Harm::Overwritten).await;
}

/// Repairs the store, and checks that the records from the gap up to `end` have their former numbers.
async fn assert_repaired(cluster: &Cluster, end: u64) {
    let shown = repair(cluster).await;
    assert_ne!(shown, "");
    let records = cluster.process().read_all("long", LOST).await;
    let found = records.expect("readable").into_iter();
    let bodies = found.map(|record| record.body);
    assert!(bodies.eq((LOST..end).map(body)), "{shown}");
}

#[apply(simulated_test!)]
async fn later_records_keep_their_numbers_if_the_manifest_is_lost_again() {
    let mut cluster = with_long_gap().await;
    // Under small limits, the next append would write an index page that has the numbers.
    cluster.options.manifest_limits.refs_max = 64;
    append_number(&cluster, &cluster.process(), LOST + 1).await;
    overwrite_manifest(&cluster).await;
    assert_repaired(&cluster, LOST + 2).await;
}

#[apply(simulated_test!)]
async fn later_records_keep_their_numbers_if_the_index_page_of_the_gap_is_lost() {
    let cluster = with_long_gap().await;
    let process = cluster.process();
    let end = LOST + 8;
    for seq_num in LOST + 1..end {
        append_number(&cluster, &process, seq_num).await;
    }
    process.service.wait_until_idle().await;
    let page = manifest_of(&cluster, "long").await.levels[1][0];
    assert!(page.count > LOST, "the page also has later records");
    remove_all(&cluster, "index/").await;
    assert_repaired(&cluster, end).await;
}

#[apply(simulated_test!)]
async fn the_plan_names_a_record_whose_number_goes_to_the_chunk_of_a_failed_append() {
    let cluster = cluster_with_interval(1);
    let owner = with_journal(&cluster, &streams(2)).await;
    function(&cluster)
        .append("long", &["0"])
        .await
        .expect("appended");
    let uncommitted = copy(&cluster).await;
    let large = "x".repeat(40_000);
    let writer = uncommitted.process();
    writer
        .append("long", &[&large, &large])
        .await
        .expect("appended");
    for seq_num in [1, 2] {
        append_number(&cluster, &owner, seq_num).await;
    }

    let damaged = copy(&cluster).await;
    copy_keys(&uncommitted, &damaged, &keys(&uncommitted, "data/").await).await;
    overwrite_manifest(&damaged).await;
    assert_loss(&repair(&damaged).await, Some("1 record in a journal:"));
}
