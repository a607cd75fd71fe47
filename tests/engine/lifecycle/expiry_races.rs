//! Races between the expiry, deletion, forking and recreation of Durable Streams.

use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;
use leat::service::DurableError as Error;
use leat::service::durable::Precondition;
use leat::service::durable::{
    Append, Appended, Creation, DurableRef, ForkOf, MissingBucket, ReadFrom,
};
use leat::store::Operation;
use leat::types::durable::{ContentType, Lifetime};
use leat::types::name::BucketName;
use leat::types::stream::Provision;

use crate::helpers::cluster::{Cluster, Process, name};
use crate::helpers::fake_store::Fault;

const SECOND: u64 = 1_000;

fn at(stream: &str) -> DurableRef {
    let bucket = BucketName::try_from("bucket").expect("valid");
    DurableRef {
        bucket,
        name: name(stream),
        missing_bucket: MissingBucket::Create,
    }
}

fn text() -> Option<ContentType> {
    Some(ContentType::new("text/plain").expect("valid"))
}

fn lasting(secs: u64, bytes: usize) -> Creation {
    let lifetime = Some(Lifetime::IdleSecs(secs));
    Creation {
        content_type: text(),
        lifetime,
        body: vec![b'x'; bytes].into(),
        ..Creation::default()
    }
}

async fn append(process: &Process) -> Result<Appended, Error> {
    let body = Bytes::from_static(b"y");
    process
        .service
        .durable()
        .append(
            &at("s"),
            Append {
                content_type: text(),
                body,
                ..Append::default()
            },
        )
        .await
}

/// Total length of the messages in a stream.
async fn length(process: &Process, stream: &str) -> Result<usize, Error> {
    let mut reader = process
        .service
        .durable()
        .read(&at(stream), ReadFrom::Start, Precondition::NONE)
        .await?;
    let read = reader.read_messages(4 * 1024 * 1024).await?;
    Ok(read.iter().map(|message| message.body.len()).sum())
}

/// Lets a manifest write of `late` complete after `other` has checked the stream, and before `other` ends it.
async fn lands_in_between<T, U>(
    (late, other): (&Process, &Process),
    landing: impl Future<Output = T>,
    ending: impl Future<Output = U>,
) -> (T, U) {
    let sent = late.faults.count(Operation::Replace, "manifest/");
    late.faults.hold(Operation::Replace, "manifest/");
    other.faults.hold(Operation::Put, "due/");
    let ending = async {
        late.faults
            .seen(sent + 1, Operation::Replace, "manifest/")
            .await;
        ending.await
    };
    let between = async {
        other.faults.seen(1, Operation::Put, "due/").await;
        late.faults.release();
        tokio::time::sleep(Duration::from_millis(20)).await;
        other.faults.release();
    };
    let (landed, ended, ()) = tokio::join!(landing, ending, between);
    (landed, ended)
}

#[tokio::test]
async fn an_append_during_the_expiry_check_keeps_the_stream() {
    let cluster = Cluster::timed();
    let writer = cluster.process();
    let other = cluster.process();
    writer
        .service
        .durable()
        .creator()
        .create_durable(&at("s"), &lasting(100, 1))
        .await
        .expect("created");
    // The creation has renewed the lifetime by a quarter.
    cluster.clock.advance_ms(124 * SECOND);
    let creation = async {
        cluster.clock.advance_ms(SECOND);
        other
            .service
            .durable()
            .creator()
            .create_durable(&at("s"), &lasting(100, 1))
            .await
    };
    let (appended, found) = Box::pin(lands_in_between(
        (&writer, &other),
        append(&writer),
        creation,
    ))
    .await;
    assert_eq!(appended.expect("appended").tag.tail, 2);
    assert_eq!(found.expect("the stream exists").1, Provision::Noop);
    assert_eq!(length(&other, "s").await.expect("readable"), 2);
}

#[tokio::test]
async fn a_deletion_deletes_a_stream_that_was_used_during_its_expiry_check() {
    let cluster = Cluster::timed();
    let writer = cluster.process();
    let other = cluster.process();
    writer
        .service
        .durable()
        .creator()
        .create_durable(&at("s"), &lasting(100, 1))
        .await
        .expect("created");
    // The creation has renewed the lifetime by a quarter.
    cluster.clock.advance_ms(124 * SECOND);
    let target = at("s");
    let deletion = async {
        cluster.clock.advance_ms(SECOND);
        other
            .service
            .durable()
            .deletion()
            .delete_durable(&target, Precondition::NONE)
            .await
    };
    let (appended, deleted) = Box::pin(lands_in_between(
        (&writer, &other),
        append(&writer),
        deletion,
    ))
    .await;
    appended.expect("appended");
    deleted.expect("there was something to delete");
    assert_matches!(length(&writer, "s").await, Err(Error::StreamNotFound(_)));
}

#[tokio::test]
async fn a_creation_that_completes_while_it_is_judged_abandoned_succeeds() {
    let cluster = Cluster::timed();
    let maker = cluster.process();
    let other = cluster.process();
    let first = lasting(1_000, 100_000);
    let second = lasting(1_000, 100_000);
    let target = at("s");
    let same = at("s");
    let creation = async {
        cluster.clock.advance_ms(30 * SECOND);
        other
            .service
            .durable()
            .creator()
            .create_durable(&same, &second)
            .await
    };
    let making = maker
        .service
        .durable()
        .creator()
        .create_durable(&target, &first);
    let (made, found) = Box::pin(lands_in_between((&maker, &other), making, creation)).await;
    assert_eq!(made.expect("created").1, Provision::Created);
    assert_eq!(found.expect("the stream exists").1, Provision::Noop);
    assert_eq!(length(&other, "s").await.expect("readable"), 100_000);
}

#[apply(simulated_test!)]
async fn a_pending_fork_cannot_complete_after_its_source_is_deleted() {
    let cluster = Cluster::timed();
    let deleting = cluster.process();
    let forking = cluster.process();
    deleting
        .service
        .durable()
        .creator()
        .create_durable(&at("s"), &lasting(1_000, 1))
        .await
        .expect("created");
    // Without an earlier fork, and with the remains of one.
    for _ in 0..2 {
        let target = at("fork");
        let creation = || Creation {
            fork: Some(ForkOf {
                source: at("s"),
                at: None,
                beyond: 0,
            }),
            ..Creation::default()
        };
        let sent = forking.faults.log().len();
        let made = creation();
        forking.faults.hold(Operation::Create, "manifest/");
        forking.faults.inject_after(
            (1, usize::MAX),
            Operation::Replace,
            "manifest/",
            Fault::Held,
        );
        let deletion = async {
            loop {
                let log = forking.faults.log().split_off(sent);
                let mut manifests = log.iter().filter(|(_, key)| key.starts_with("manifest/"));
                // The first one replaces the manifest of the source, to add the fork reference.
                if manifests
                    .clone()
                    .filter(|(op, _)| *op == Operation::Replace)
                    .count()
                    > 1
                    || manifests.any(|(op, _)| *op == Operation::Create)
                {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            let deleted = deleting
                .service
                .durable()
                .deletion()
                .delete_durable(&at("s"), Precondition::NONE)
                .await;
            forking.faults.release();
            deleted
        };
        let (forked, deleted) = tokio::join!(
            forking
                .service
                .durable()
                .creator()
                .create_durable(&target, &made),
            deletion
        );
        deleted.expect("deleted");
        assert!(forked.is_err(), "{forked:?}");
        for stream in ["s", "fork"] {
            let there = length(&deleting, stream).await;
            assert!(
                matches!(there, Err(Error::StreamNotFound(_))),
                "{stream}: {there:?}"
            );
        }
        // The names are free, and the bucket is empty after a sweep.
        deleting
            .service
            .durable()
            .creator()
            .create_durable(&at("s"), &lasting(1_000, 1))
            .await
            .expect("created again");
    }
    deleting
        .service
        .durable()
        .deletion()
        .delete_durable(&at("s"), Precondition::NONE)
        .await
        .expect("deleted");
    cluster.clock.advance_ms(26 * 60 * 60 * SECOND);
    deleting.sweep().await.expect("swept");
    deleting
        .service
        .durable()
        .buckets()
        .delete_bucket(&at("s").bucket)
        .await
        .expect("empty");
}

#[tokio::test]
async fn a_stream_that_is_forked_during_its_deletion_is_retained() {
    let cluster = Cluster::timed();
    let deleting = cluster.process();
    let forking = cluster.process();
    forking
        .service
        .durable()
        .creator()
        .create_durable(&at("s"), &lasting(1_000, 1))
        .await
        .expect("created");
    deleting.faults.hold(Operation::Put, "due/");
    let fork = async {
        deleting.faults.seen(1, Operation::Put, "due/").await;
        let fork = Some(ForkOf {
            source: at("s"),
            at: None,
            beyond: 0,
        });
        let made = forking
            .service
            .durable()
            .creator()
            .create_durable(
                &at("fork"),
                &Creation {
                    fork,
                    ..Creation::default()
                },
            )
            .await;
        deleting.faults.release();
        made.expect("forked");
    };
    let target = at("s");
    let (deleted, ()) = tokio::join!(
        deleting
            .service
            .durable()
            .deletion()
            .delete_durable(&target, Precondition::NONE),
        fork
    );
    deleted.expect("deleted");
    assert_matches!(length(&forking, "s").await, Err(Error::DeletedWithForks(_)));
    assert_eq!(length(&forking, "fork").await.expect("there"), 1);
    forking
        .service
        .durable()
        .deletion()
        .delete_durable(&at("fork"), Precondition::NONE)
        .await
        .expect("deleted");
    assert_matches!(length(&forking, "s").await, Err(Error::StreamNotFound(_)));
}

#[tokio::test]
async fn a_reader_does_not_continue_in_a_recreated_stream() {
    let cluster = Cluster::timed();
    let reading = cluster.process();
    let other = cluster.process();
    other
        .service
        .durable()
        .creator()
        .create_durable(&at("s"), &lasting(60, 1))
        .await
        .expect("created");
    cluster.clock.advance_ms(16 * SECOND);
    // Storing the last use finds another incarnation.
    reading
        .faults
        .inject_after((1, usize::MAX), Operation::Get, "manifest/", Fault::Held);
    let remade = async {
        reading.faults.seen(2, Operation::Get, "manifest/").await;
        other
            .service
            .durable()
            .deletion()
            .delete_durable(&at("s"), Precondition::NONE)
            .await
            .expect("deleted");
        other
            .service
            .durable()
            .creator()
            .create_durable(&at("s"), &lasting(60, 1))
            .await
            .expect("created");
        append(&other).await.expect("appended");
        reading.faults.release();
    };
    let target = at("s");
    let (opened, ()) = tokio::join!(
        reading
            .service
            .durable()
            .read(&target, ReadFrom::At(1), Precondition::NONE),
        remade
    );
    let mut reader = opened.expect("the stream existed");
    assert_eq!(
        reader
            .read_messages(1_000)
            .await
            .expect("nothing new")
            .len(),
        0
    );
    let waited = reader.wait_for_messages(Duration::from_secs(5)).await;
    assert_matches!(waited, Err(Error::StreamNotFound(_)));
}

fn fork(lifetime: Option<Lifetime>) -> Creation {
    Creation {
        fork: Some(ForkOf {
            source: at("s"),
            at: None,
            beyond: 0,
        }),
        lifetime,
        ..Creation::default()
    }
}

#[tokio::test]
async fn a_source_is_not_retained_for_expired_forks() {
    let cluster = Cluster::timed();
    let process = cluster.process();
    let create = async |stream: &str, creation| {
        process
            .service
            .durable()
            .creator()
            .create_durable(&at(stream), &creation)
            .await
    };
    let endless = || Creation {
        lifetime: None,
        ..lasting(1, 1)
    };
    create("s", endless()).await.expect("created");
    create("f", fork(Some(Lifetime::IdleSecs(1))))
        .await
        .expect("forked");
    cluster.clock.advance_ms(2 * SECOND);
    process
        .service
        .durable()
        .deletion()
        .delete_durable(&at("s"), Precondition::NONE)
        .await
        .expect("deleted");
    assert_matches!(length(&process, "s").await, Err(Error::StreamNotFound(_)));
    assert_eq!(
        create("s", endless()).await.expect("its name is free").1,
        Provision::Created
    );
    assert_eq!(process.service_list("catalog/").await.len(), 1);
}

#[tokio::test]
async fn the_name_of_a_deleted_source_is_free_after_its_last_fork_ends() {
    let cluster = Cluster::timed();
    let process = cluster.process();
    let dying = cluster.process();
    let endless = || Creation {
        lifetime: None,
        ..lasting(1, 1)
    };
    process
        .service
        .durable()
        .creator()
        .create_durable(&at("s"), &endless())
        .await
        .expect("created");
    process
        .service
        .durable()
        .creator()
        .create_durable(&at("f"), &fork(None))
        .await
        .expect("forked");
    process
        .service
        .durable()
        .deletion()
        .delete_durable(&at("s"), Precondition::NONE)
        .await
        .expect("deleted");
    let taken = process
        .service
        .durable()
        .creator()
        .create_durable(&at("s"), &endless())
        .await;
    assert_matches!(taken, Err(Error::Taken { .. }));
    // The tombstone of the fork is written, but its source is not updated yet.
    dying.faults.inject_after(
        (1, usize::MAX),
        Operation::Replace,
        "manifest/",
        Fault::Held,
    );
    let target = at("f");
    tokio::select! {
        ended = dying.service.durable().deletion().delete_durable(&target, Precondition::NONE) => panic!("{ended:?}"),
        () = dying.faults.seen(2, Operation::Replace, "manifest/") => {}
    }
    let made = process
        .service
        .durable()
        .creator()
        .create_durable(&at("s"), &endless())
        .await
        .expect("its name is free");
    assert_eq!(made.1, Provision::Created);
}
