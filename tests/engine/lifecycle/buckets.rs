//! Deletion of buckets, with concurrent stream creations and interruptions.

use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;
use leat::service::DurableError as Error;
use leat::service::durable::Precondition;
use leat::service::durable::{Creation, DurableRef, ForkOf, MissingBucket, ReadFrom};
use leat::storage::cas::document::load;
use leat::storage::cas::header::State;
use leat::storage::format::bucket::BucketRecord;
use leat::store::Operation;
use leat::types::durable::{ContentType, Lifetime};
use leat::types::name::BucketName;

use crate::helpers::cluster::{Cluster, Process, impatient, name};
use crate::helpers::fake_store::Fault;

fn bucket() -> BucketName {
    BucketName::try_from("bucket").expect("valid")
}

fn at(stream: &str) -> DurableRef {
    DurableRef {
        bucket: bucket(),
        name: name(stream),
        missing_bucket: MissingBucket::Refuse,
    }
}

async fn create(process: &Process) -> Result<(), Error> {
    let content_type = Some(ContentType::new("text/plain").expect("valid"));
    let creation = Creation {
        content_type,
        body: Bytes::from_static(b"x"),
        ..Creation::default()
    };
    process
        .service
        .durable()
        .creator()
        .create_durable(&at("s"), &creation)
        .await
        .map(|_| ())
}

/// Whether the stream exists and is complete.
async fn is_there(cluster: &Cluster) -> bool {
    match cluster
        .process()
        .service
        .durable()
        .read(&at("s"), ReadFrom::Start, Precondition::NONE)
        .await
    {
        Ok(mut reader) => {
            assert_eq!(
                reader.read_messages(1_000).await.expect("readable").len(),
                1
            );
            true
        }
        Err(Error::StreamNotFound(_) | Error::BucketNotFound(_)) => false,
        Err(error) => panic!("{error}"),
    }
}

async fn state(cluster: &Cluster) -> State {
    load::<BucketRecord>(&*cluster.store, &bucket())
        .await
        .expect("readable")
        .expect("there")
        .doc
        .header
        .state
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Closing {
    Creation,
    RacingCreation,
    Deletion,
}

#[apply(simulated_test!)]
async fn an_interrupted_bucket_deletion_blocks_no_other_request() {
    let mut cut_off = 0;
    for fault in [Fault::Hang, Fault::DropAfterApply, Fault::Unavailable] {
        for closing in [
            Closing::Creation,
            Closing::RacingCreation,
            Closing::Deletion,
        ] {
            // The requests are GET, LIST, GET, PUT, LIST, GET, PUT.
            for skip in 0..8 {
                let cluster = Cluster {
                    options: impatient(),
                    ..Cluster::timed()
                };
                let dying = cluster.process();
                let other = cluster.process();
                other
                    .service
                    .durable()
                    .buckets()
                    .create_bucket(&bucket())
                    .await
                    .expect("created");
                dying.faults.die_after(skip, fault);
                let bucket = bucket();
                let deletion = dying.service.durable().buckets().delete_bucket(&bucket);
                let deletion = tokio::time::timeout(Duration::from_millis(20), deletion);
                let (deleted, created) = match closing {
                    Closing::RacingCreation => {
                        let (deleted, created) = tokio::join!(deletion, create(&other));
                        (deleted, Some(created))
                    }
                    _ => (deletion.await, None),
                };
                cut_off += usize::from(deleted.is_err());
                let case = format!("{fault:?} after {skip}, {closing:?}: {deleted:?}, {created:?}");
                other.sweep().await.expect("swept");
                if closing == Closing::Deletion {
                    let again = other
                        .service
                        .durable()
                        .buckets()
                        .delete_bucket(&bucket)
                        .await;
                    assert!(
                        matches!(again, Ok(()) | Err(Error::BucketNotFound(_))),
                        "{case}: {again:?}"
                    );
                    assert_eq!(state(&cluster).await, State::Tombstone, "{case}");
                    other
                        .service
                        .durable()
                        .buckets()
                        .create_bucket(&bucket)
                        .await
                        .expect(&case);
                    continue;
                }
                let created = match created {
                    Some(created) => created,
                    None => create(&other).await,
                };
                let ended = matches!(created, Err(Error::BucketNotFound(_)));
                assert!(ended || created.is_ok(), "{case}: {created:?}");
                assert_eq!(is_there(&cluster).await, !ended, "{case}");
                assert_eq!(state(&cluster).await == State::Tombstone, ended, "{case}");
                if closing == Closing::Creation && ended {
                    // The last PUT was executed before the interruption.
                    assert!(
                        skip > 6 || skip == 6 && fault == Fault::DropAfterApply,
                        "{case}"
                    );
                }
                if let Ok(Ok(())) = deleted {
                    assert!(ended, "{case}");
                }
            }
        }
    }
    assert!(cut_off >= 3 * 7, "only {cut_off} attempts were interrupted");
}

#[tokio::test]
async fn a_bucket_deletion_spares_a_bucket_that_was_recreated_meanwhile() {
    let cluster = Cluster::timed();
    let deleting = cluster.process();
    let creating = cluster.process();
    creating
        .service
        .durable()
        .buckets()
        .create_bucket(&bucket())
        .await
        .expect("created");
    // The deletion found no streams, and its tombstone is held.
    deleting
        .faults
        .inject_after((1, 1), Operation::Replace, "buckets/", Fault::Held);
    let creation = async {
        deleting
            .faults
            .seen(2, Operation::Replace, "buckets/")
            .await;
        assert_eq!(state(&cluster).await, State::Deleting);
        create(&creating)
            .await
            .expect("the creation does not wait for the deletion");
        assert_eq!(state(&cluster).await, State::Live);
        deleting.faults.release();
    };
    let name = bucket();
    let (deleted, ()) = tokio::join!(
        deleting.service.durable().buckets().delete_bucket(&name),
        creation
    );
    assert_matches!(deleted, Err(Error::BucketNotEmpty(_)));
    assert!(is_there(&cluster).await);
    assert_eq!(state(&cluster).await, State::Live);
}

#[apply(simulated_test!)]
async fn a_bucket_recreated_for_a_failed_stream_creation_can_be_deleted() {
    let cluster = Cluster::timed();
    let deleting = cluster.process();
    let creating = cluster.process();
    creating
        .service
        .durable()
        .buckets()
        .create_bucket(&bucket())
        .await
        .expect("created");
    deleting
        .faults
        .inject_after((1, 1), Operation::Replace, "buckets/", Fault::Held);
    creating
        .faults
        .inject(Operation::Create, "manifest/", usize::MAX, Fault::Conflict);
    let creation = async {
        deleting
            .faults
            .seen(2, Operation::Replace, "buckets/")
            .await;
        // The creation recreates the bucket but loses every race for the stream.
        let lost = tokio::time::timeout(Duration::from_millis(50), create(&creating)).await;
        assert!(lost.is_err(), "{lost:?}");
        deleting.faults.release();
    };
    let name = bucket();
    let (deleted, ()) = tokio::join!(
        deleting.service.durable().buckets().delete_bucket(&name),
        creation
    );
    match deleted {
        Ok(()) => {}
        // The last attempt leaves a catalog entry, which the sweeper removes.
        Err(Error::BucketNotEmpty(_)) => {
            cluster.clock.advance_ms(26 * 60 * 60 * 1_000);
            deleting.sweep().await.expect("swept");
            deleting
                .service
                .durable()
                .buckets()
                .delete_bucket(&name)
                .await
                .expect("empty by now");
        }
        Err(error) => panic!("{error}"),
    }
    assert_eq!(state(&cluster).await, State::Tombstone);
    assert!(!is_there(&cluster).await);
}

#[tokio::test]
async fn deleted_and_expired_streams_do_not_block_the_deletion_of_their_bucket() {
    let cluster = Cluster::timed();
    let process = cluster.process();
    let service = &process.service;
    service
        .durable()
        .buckets()
        .create_bucket(&bucket())
        .await
        .expect("created");
    let create = async |stream: &str, creation: Creation| {
        service
            .durable()
            .creator()
            .create_durable(&at(stream), &creation)
            .await
            .expect("created");
    };
    create(
        "expires",
        Creation {
            lifetime: Some(Lifetime::IdleSecs(1)),
            ..Creation::default()
        },
    )
    .await;
    create("stays", Creation::default()).await;
    // A deletion that dies before it removes the name from the catalog.
    create("half-deleted", Creation::default()).await;
    process
        .faults
        .inject(Operation::Delete, "catalog/", 1, Fault::Unavailable);
    service
        .durable()
        .deletion()
        .delete_durable(&at("half-deleted"), Precondition::NONE)
        .await
        .expect_err("cut off");
    // A source that is retained for an expired fork.
    create("source", Creation::default()).await;
    let fork = ForkOf {
        source: at("source"),
        at: None,
        beyond: 0,
    };
    create(
        "fork",
        Creation {
            fork: Some(fork),
            lifetime: Some(Lifetime::IdleSecs(1)),
            ..Creation::default()
        },
    )
    .await;
    service
        .durable()
        .deletion()
        .delete_durable(&at("source"), Precondition::NONE)
        .await
        .expect("deleted");
    cluster.clock.advance_ms(2_000);

    let refused = service.durable().buckets().delete_bucket(&bucket()).await;
    assert_matches!(refused, Err(Error::BucketNotEmpty(_)));
    assert_eq!(
        service
            .durable()
            .durable_properties(&at("stays"))
            .await
            .expect("untouched")
            .tail,
        0
    );
    service
        .durable()
        .deletion()
        .delete_durable(&at("stays"), Precondition::NONE)
        .await
        .expect("deleted");
    service
        .durable()
        .buckets()
        .delete_bucket(&bucket())
        .await
        .expect("nothing is in it");
    assert_eq!(process.service_list("catalog/").await.len(), 0);
}

#[tokio::test]
async fn an_interrupted_stream_creation_does_not_block_the_deletion_of_its_bucket() {
    let cluster = Cluster::timed();
    let frozen = cluster.process();
    let process = cluster.process();
    process
        .service
        .durable()
        .buckets()
        .create_bucket(&bucket())
        .await
        .expect("created");
    frozen.faults.hold(Operation::Create, "manifest/");
    let deleted = async {
        frozen.faults.seen(1, Operation::Create, "manifest/").await;
        // The request may still be running.
        let refused = process
            .service
            .durable()
            .buckets()
            .delete_bucket(&bucket())
            .await;
        assert_matches!(refused, Err(Error::BucketNotEmpty(_)));
        cluster.clock.advance_ms(10_000);
        process
            .service
            .durable()
            .buckets()
            .delete_bucket(&bucket())
            .await
            .expect("nothing is in it");
        frozen.faults.release();
    };
    let (created, ()) = tokio::join!(create(&frozen), deleted);
    assert_matches!(created, Err(Error::BucketNotFound(_)));
    assert!(!is_there(&cluster).await);
    assert_eq!(process.service_list("catalog/").await.len(), 0);
}
