//! Erasures by a query in a stream that is deleted, whose copies remain in the feed and in backups.

use std::assert_matches;
use std::time::Duration;

use futures::FutureExt;
use leat::service::ServiceError as Error;
use leat::{Erase, Erased};

use crate::helpers::cluster::{Cluster, Process, basin, name};
use crate::helpers::erasure::{
    append_later, clean_up, delete, erase, note, odd, secrets, with_feed, with_interrupted_erasure,
};
use crate::helpers::fake_store::Fault;

/// The deleted stream had the secrets 0 to 3, and the feed has not collected its last record, the secret 5.
async fn with_deleted_stream() -> (Cluster, Process) {
    let (cluster, process) = with_feed().await;
    append_later(&process, note(5, 20)).await;
    delete(&process).await;
    process.clock.advance_ms(10);
    (cluster, process)
}

fn counts(erased: &Erased) -> (u64, u64) {
    assert!(erased.is_complete);
    (erased.records, erased.copies)
}

#[apply(simulated_test!)]
async fn a_query_and_its_dry_run_reach_the_matching_copies_before_and_after_the_tombstone() {
    for is_swept in [false, true] {
        let (cluster, process) = with_deleted_stream().await;
        if is_swept {
            clean_up(&cluster).await;
        }
        for (request, copies) in [(odd().dry_run(), 3), (odd(), 3), (odd(), 0)] {
            let erased = erase(&process, &request).await.expect("erased");
            assert_eq!(counts(&erased), (0, copies), "swept: {is_swept}");
        }
        clean_up(&cluster).await;
        assert_eq!(secrets(&process).await, [0, 2]);
    }
}

#[apply(simulated_test!)]
async fn a_later_stream_of_the_name_keeps_its_records_wherever_the_erasure_stops() {
    for requests in 0.. {
        let (cluster, process) = with_deleted_stream().await;
        let dying = cluster.process();
        dying.faults.die_after(requests, Fault::DropAfterApply);
        let outcome = tokio::time::timeout(Duration::from_secs(60), erase(&dying, &odd())).await;
        append_later(&process, note(7, 20)).await;
        clean_up(&cluster).await;
        let left = secrets(&process).await;
        let is_missing = matches!(outcome, Ok(Err(Error::StreamNotFound(_))));
        assert!(!is_missing, "after {requests} requests");
        if matches!(outcome, Ok(Ok(_))) {
            return assert_eq!(left, [0, 2, 7]);
        }
        let is_all_or_nothing = left == [0, 2, 7] || left == [0, 1, 2, 3, 5, 7];
        assert!(is_all_or_nothing, "after {requests} requests: {left:?}");
    }
}

#[apply(simulated_test!)]
async fn the_retry_of_an_erasure_whose_stream_was_deleted_meanwhile_covers_newer_copies() {
    let (cluster, process, _) = with_interrupted_erasure().await;
    append_later(&process, note(5, 20)).await;
    delete(&process).await;
    assert!(erase(&process, &odd()).await.expect("erased").is_complete);
    clean_up(&cluster).await;
    assert_eq!(secrets(&process).await, [0, 2]);
}

#[apply(simulated_test!)]
async fn a_restore_from_before_the_deletion_lacks_the_erased_records() {
    let (_, process) = with_feed().await;
    let before = process.save().await;
    delete(&process).await;
    process.clock.advance_ms(10);
    erase(&process, &odd()).await.expect("erased");
    process.save().await;
    let (copy, _) = process.copy(Some(&before)).await;
    assert_eq!(copy.tail("s").await.expect("restored"), 4);
    assert_eq!(secrets(&copy).await, [0, 2]);
}

#[apply(simulated_test!)]
async fn positions_a_removed_feed_and_an_unknown_name_are_not_found() {
    let (_, process) = with_deleted_stream().await;
    let container = (&basin()).into();
    let removed = process
        .service
        .feeds()
        .setup()
        .remove_feed(&container)
        .boxed()
        .await;
    removed.expect("removed");
    for (stream, request) in [
        ("s", Erase::positions([1])),
        ("$all", odd()),
        ("typo", odd()),
    ] {
        let erasures = process.service.erasures();
        let stream = name(stream);
        let erased = erasures
            .erase_records(&container, &stream, &request)
            .boxed()
            .await;
        assert_matches!(erased, Err(Error::StreamNotFound(_)));
    }
}
