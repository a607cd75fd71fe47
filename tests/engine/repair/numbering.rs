//! The sequence numbers that a repair gives, if chunks have too few or too many records, or sources disagree.

use leat::Erase;
use leat::storage::format::index::Page;
use leat::storage::key;
use leat::types::feed::FeedConfig;
use leat::types::id::ObjectId;

use crate::helpers::backups::{keeping, small};
use crate::helpers::cluster::{Cluster, Process, SMALL, basin};
use crate::helpers::erasure::{erase, fill, lose_manifest};
use crate::helpers::journals::{cluster_with_interval, function, streams, with_journal};
use crate::helpers::repair::{
    Harm, assert_loss, assert_stream, body, copy, copy_keys, edit, harm, keys, manifest_of, repair,
    with_chunks,
};

/// More placeholders than a repair puts into one chunk in the place of a lost index page.
const LOST: u64 = 400_001;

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
    assert_loss(&shown, Some("records 0 to 400000:"));
    for chunk in damaged.process().service_list("data/").await {
        let object = damaged
            .store
            .get(&chunk.key)
            .await
            .expect("read")
            .expect("listed");
        assert!(
            object.bytes.len() < 2_000_000,
            "placeholders are built in bounded pieces"
        );
    }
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
    let pages = manifest_of(&cluster, "long").await.levels[1..].concat();
    assert!(
        pages
            .iter()
            .any(|page| page.base_seq < LOST && page.end_seq() > LOST),
        "a page of the gap also has later records"
    );
    remove_all(&cluster, "index/").await;
    assert_repaired(&cluster, end).await;
}

#[apply(simulated_test!)]
async fn the_chunk_of_a_failed_append_displaces_no_record_of_a_journal() {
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
    let shown = repair(&damaged).await;
    let records = damaged
        .process()
        .read_all("long", 2)
        .await
        .expect("readable");
    assert!(
        records.iter().map(|record| &record.body).eq([&body(2)]),
        "{shown}"
    );
    assert!(shown.contains("of unknown position in"), "{shown}");
}

#[apply(simulated_test!)]
async fn a_damaged_chunk_and_its_replacement_count_once() {
    let cluster = with_chunks(2).await;
    let stream = manifest_of(&cluster, "s").await;
    let first = stream.levels[0][0].key(&stream.hash, stream.header.incarnation);
    edit(&cluster, &first, |bytes| bytes[100..200].fill(0)).await;
    repair(&cluster).await;
    lose_manifest(&cluster, "s").await;
    repair(&cluster).await;
    assert_stream(&cluster.process(), "s", 2, 0..1).await;
}

#[apply(simulated_test!)]
async fn the_numbers_on_which_two_pages_disagree_are_a_guess() {
    let cluster = with_chunks(6).await;
    let stream = manifest_of(&cluster, "s").await;
    let incarnation = stream.header.incarnation;
    let stored = cluster
        .store
        .get(&stream.levels[1][0].key(&stream.hash, incarnation))
        .await;
    let mut page =
        Page::decode(&stored.expect("read").expect("there").bytes, incarnation).expect("intact");
    page.refs = vec![page.refs[1]];
    page.refs[0].base_seq = 0;
    let key = key::page(&stream.hash, incarnation, ObjectId::fresh());
    cluster.clock.advance_ms(2_000);
    cluster
        .store
        .put(&key, page.encode())
        .await
        .expect("written");
    lose_manifest(&cluster, "s").await;
    let shown = repair(&cluster).await;
    assert_loss(
        &shown,
        Some("the sequence numbers of record 0: they are a guess"),
    );
    assert!(
        shown.contains("keep 1 record of unknown position in"),
        "{shown}"
    );
}

#[apply(simulated_test!)]
async fn a_guess_prefers_the_erased_copy_and_names_the_erasure_by_position() {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[1_100, 1_100]).await;
    let before = copy(&cluster).await;
    erase(&process, &Erase::positions([1]))
        .await
        .expect("erased");
    copy_keys(&before, &cluster, &keys(&before, "data/").await).await;
    let stream = manifest_of(&cluster, "s").await;
    remove_all(
        &cluster,
        &stream.levels[0][0].key(&stream.hash, stream.header.incarnation),
    )
    .await;
    lose_manifest(&cluster, "s").await;
    assert_loss(
        &repair(&cluster).await,
        Some("the erasure of the positions [1]"),
    );
    assert_eq!(cluster.process().bodies("s").await, [""]);
}

#[apply(simulated_test!)]
async fn the_positions_of_a_feed_are_never_guessed() {
    let cluster = small();
    let process = keeping(&cluster).await;
    process
        .service
        .feeds()
        .setup()
        .enable_feed(&(&basin()).into(), &FeedConfig::default())
        .await
        .expect("enabled");
    for seq_num in 0..8 {
        append_number(&cluster, &process, seq_num).await;
        process.tail("$all").await.expect("collected");
    }
    process.service.wait_until_idle().await;
    let feed = manifest_of(&cluster, "$all").await;
    remove_all(&cluster, &key::pages(&feed.hash, feed.header.incarnation)).await;
    let shown = repair(&cluster).await;
    assert_loss(&shown, Some("records 0 to"));
    assert!(
        !shown.contains("guess") && shown.contains("of unknown position"),
        "{shown}"
    );
}
