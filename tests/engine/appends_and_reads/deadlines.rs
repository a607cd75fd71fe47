//! Appends that have used up much of their time before they can be committed.

use std::time::Duration;

use leat::store::Operation;
use leat::types::time::monotonic;
use tokio::time::sleep;

use crate::helpers::cluster::Cluster;
use crate::helpers::durable_streams::{new, post};
use crate::helpers::fake_store::Fault;
use crate::helpers::journals::{cluster, streams, with_journal};

#[apply(simulated_test!)]
async fn the_load_of_a_bucket_counts_against_the_deadline_of_an_append() {
    let cluster = Cluster::timed();
    cluster
        .process()
        .create("s", &new("a"))
        .await
        .expect("created");
    let process = cluster.process();
    process.faults.inject(
        Operation::Get,
        "buckets/",
        9,
        Fault::Delay(Duration::from_secs(3)),
    );
    process.faults.inject(
        Operation::Replace,
        "manifest/",
        9,
        Fault::Delay(Duration::from_secs(60)),
    );
    let sent = monotonic();
    process.post("s", post(b"b")).await.expect_err("too slow");
    assert!(
        monotonic() - sent < Duration::from_secs(5),
        "{:?}",
        monotonic() - sent
    );
}

#[apply(simulated_test!)]
async fn an_append_without_time_for_an_entry_is_refused_and_the_journal_goes_on() {
    let cluster = cluster();
    let process = with_journal(&cluster, &streams(2)).await;
    // A GET confirms the first entry, shortly before the deadline.
    process.faults.inject(
        Operation::Create,
        "journal/",
        9,
        Fault::AnswerLate(Duration::from_secs(60)),
    );
    process.faults.inject(
        Operation::Get,
        "journal/",
        9,
        Fault::Delay(Duration::from_millis(4_100)),
    );
    let queued = async {
        sleep(Duration::from_millis(10)).await;
        process.append("s0", &["late"]).await
    };
    let (first, late) = tokio::join!(process.append("s0", &["3"]), queued);
    first.expect("appended");
    assert!(!late.expect_err("too late").is_indefinite());

    process.faults.heal();
    let before = process.faults.count(Operation::Replace, "manifest/");
    for stream in streams(2) {
        process.append(&stream, &["4"]).await.expect("appended");
    }
    assert_eq!(
        process.faults.count(Operation::Replace, "manifest/"),
        before
    );
    assert_eq!(cluster.process().bodies("s0").await.join(""), "01234");
}
