//! Forks of long streams. The store copies their chunks, so a fork shares nothing with its source.

use std::assert_matches;
use std::time::Duration;

use leat::engine;
use leat::service::DurableError as Error;
use leat::service::durable::Precondition;
use leat::service::durable::{Creation, ReadFrom, StreamSnapshot};
use leat::storage::format::manifest_limits::ManifestLimits;
use leat::store::{Counts, Operation};
use leat::types::durable::{Closing, ContentType};
use leat::types::stream::Provision;

use crate::helpers::cluster::{Cluster, Process, impatient};
use crate::helpers::durable_streams::{at, fork_of, is_gone, new, post, text};
use crate::helpers::fake_store::Fault;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
/// A size at which the store copies a chunk.
const LARGE: usize = 300_000;

/// Creates a stream with this many large messages, each of one repeated letter. Returns its text.
async fn long(process: &Process, stream: &str, messages: u8) -> String {
    process.create(stream, &new("")).await.expect("created");
    let mut all = String::new();
    for letter in (b'a'..).take(messages.into()) {
        let body = vec![letter; LARGE];
        process
            .service
            .durable()
            .append(&at(stream), post(&body))
            .await
            .expect("appended");
        all.push_str(std::str::from_utf8(&body).expect("text"));
    }
    all
}

/// Sweeps over some days, and returns the number of merged chunks.
async fn sweep(cluster: &Cluster, process: &Process) -> u64 {
    let mut merged = 0;
    for _ in 0..3 {
        cluster.clock.advance_ms(2 * DAY_MS);
        merged += process.sweep().await.expect("swept").chunks_merged;
    }
    merged
}

#[tokio::test]
async fn the_store_copies_the_chunks_of_a_long_source() {
    let cluster = Cluster::new();
    let process = cluster.process();
    let all = long(&process, "source", 8).await;
    process
        .service
        .durable()
        .append(&at("source"), post(b"tail"))
        .await
        .expect("appended");
    let other = cluster.process();
    let before = other.meter.counts();
    other
        .create(
            "fork",
            &Creation {
                closing: Closing::Close,
                ..fork_of("source", None)
            },
        )
        .await
        .expect("forked");
    let asked = other.meter.counts() - before;
    // The writes are the fork reference in the source, the creation, one commit for the copies, and one for the tail.
    let expected = Counts {
        get: 6,
        put: 1,
        create: 2,
        replace: 3,
        copy: 8,
        ..Counts::default()
    };
    assert_eq!(asked, expected);
    assert_eq!(
        process.text("fork").await.expect("there"),
        format!("{all}tail")
    );
    let part = fork_of("source", Some(3));
    other.create("part", &part).await.expect("forked");
    assert_eq!(other.text("part").await.expect("there"), all[..3 * LARGE]);
    // A short source is read, and written in the creating commit.
    process
        .create("short", &fork_of("source", Some(0)))
        .await
        .expect("forked");
    let before = process.meter.counts();
    process
        .create("of-short", &fork_of("short", None))
        .await
        .expect("forked");
    let asked = process.meter.counts() - before;
    assert_eq!(
        (asked.copy, asked.replace, asked.create),
        (0, 1, 2),
        "{asked:?}"
    );
}

#[tokio::test]
async fn a_fork_of_a_fork_survives_the_deletion_of_both_sources() {
    let cluster = Cluster::timed();
    let process = cluster.process();
    let all = long(&process, "source", 6).await;
    process
        .create("a", &fork_of("source", None))
        .await
        .expect("forked");
    process
        .create("b", &fork_of("a", Some(4)))
        .await
        .expect("forked");
    process
        .service
        .durable()
        .append(&at("b"), post(b"own"))
        .await
        .expect("appended");
    process
        .create("c", &fork_of("b", None))
        .await
        .expect("forked");
    for stream in ["source", "a"] {
        process
            .service
            .durable()
            .deletion()
            .delete_durable(&at(stream), Precondition::NONE)
            .await
            .expect("deleted");
    }
    let expected = format!("{}own", &all[..4 * LARGE]);
    sweep(&cluster, &process).await;
    for stream in ["b", "c"] {
        assert_eq!(
            cluster.process().text(stream).await.expect("there"),
            expected,
            "{stream}"
        );
    }
    process
        .service
        .durable()
        .deletion()
        .delete_durable(&at("b"), Precondition::NONE)
        .await
        .expect("deleted");
    sweep(&cluster, &process).await;
    assert_matches!(process.text("b").await, Err(Error::DeletedWithForks(_)));
    assert_eq!(cluster.process().text("c").await.expect("there"), expected);
    // The sweeper merges small adjacent chunks.
    for n in 0..40 {
        let body = vec![b'0' + n % 10; 20_000];
        process
            .service
            .durable()
            .append(&at("c"), post(&body))
            .await
            .expect("appended");
    }
    let grown = process.text("c").await.expect("there");
    assert!(sweep(&cluster, &process).await > 40);
    assert_eq!(cluster.process().text("c").await.expect("there"), grown);
    process
        .service
        .durable()
        .deletion()
        .delete_durable(&at("c"), Precondition::NONE)
        .await
        .expect("deleted");
    assert!(is_gone(&process.text("source").await) && is_gone(&process.text("b").await));
    sweep(&cluster, &process).await;
    assert_eq!(process.service_list("data/").await.len(), 0);
}

#[tokio::test]
async fn a_fork_can_end_within_a_chunk() {
    let cluster = Cluster::timed();
    let process = cluster.process();
    process.create("source", &new("")).await.expect("created");
    let body = |n: u64| vec![b'a' + (n % 26) as u8; 50_000];
    for n in 0..150 {
        process
            .service
            .durable()
            .append(&at("source"), post(&body(n)))
            .await
            .expect("appended");
    }
    // One chunk with all messages, which is larger than an append can be.
    sweep(&cluster, &process).await;
    for end in [1, 3, 60, 120, 150] {
        let fork = format!("fork-{end}");
        process
            .create(&fork, &fork_of("source", Some(end)))
            .await
            .expect("forked");
        let read = cluster.process().text(&fork).await.expect("there");
        let expected: Vec<u8> = (0..end).flat_map(body).collect();
        assert!(read.as_bytes() == expected, "{end}: {} bytes", read.len());
    }
}

#[tokio::test]
async fn a_fork_of_many_chunks_has_index_pages() {
    let manifest_limits = ManifestLimits {
        refs_max: 4,
        page_refs_max: 4,
        ..ManifestLimits::default()
    };
    let cluster = Cluster {
        options: engine::Options {
            manifest_limits,
            ..engine::Options::default()
        },
        ..Cluster::new()
    };
    let process = cluster.process();
    let all = long(&process, "source", 25).await;
    process
        .create("fork", &fork_of("source", None))
        .await
        .expect("forked");
    assert_eq!(process.faults.count(Operation::Copy, "data/"), 25);
    assert_eq!(cluster.process().text("fork").await.expect("there"), all);
    process
        .create("part", &fork_of("fork", Some(17)))
        .await
        .expect("forked");
    assert_eq!(
        cluster.process().text("part").await.expect("there"),
        all[..17 * LARGE]
    );
}

#[tokio::test]
async fn a_fork_that_ends_within_the_first_index_page_has_every_message_once() {
    let manifest_limits = ManifestLimits {
        refs_max: 4,
        ..ManifestLimits::default()
    };
    let cluster = Cluster {
        options: engine::Options {
            manifest_limits,
            ..engine::Options::default()
        },
        ..Cluster::new()
    };
    let process = cluster.process();
    let all = long(&process, "source", 12).await;
    for end in [1, 2, 5, 7] {
        let fork = format!("fork-{end}");
        process
            .create(&fork, &fork_of("source", Some(end)))
            .await
            .expect("forked");
        let status = process
            .service
            .durable()
            .durable_properties(&at(&fork))
            .await
            .expect("there");
        assert_eq!(status.tail, end);
        let end = usize::try_from(end).expect("small");
        assert!(
            cluster.process().text(&fork).await.expect("there") == all[..end * LARGE],
            "{end}"
        );
    }
}

#[tokio::test]
async fn the_initial_content_of_a_fork_can_have_the_maximum_size() {
    let cluster = Cluster::new();
    let process = cluster.process();
    let json = |body: String| Creation {
        content_type: Some(ContentType::new("application/json").expect("valid")),
        body: body.into(),
        ..Creation::default()
    };
    process
        .create("source", &json("[1,2,3]".to_owned()))
        .await
        .expect("created");
    let own = format!("[{}]", vec!["4"; 100_000].join(","));
    let fork = Creation {
        fork: fork_of("source", Some(2)).fork,
        ..json(own)
    };
    process.create("fork", &fork).await.expect("forked");
    assert_eq!(
        process
            .service
            .durable()
            .durable_properties(&at("fork"))
            .await
            .expect("there")
            .tail,
        100_002
    );
}

#[tokio::test]
async fn a_source_that_is_trimmed_during_a_fork_is_copied_from_its_new_start() {
    // A part that is read, and a part that the store copies.
    for bytes in [20_000, LARGE] {
        let cluster = Cluster::timed();
        let process = cluster.process();
        let other = cluster.process();
        other.create("source", &new("")).await.expect("created");
        for n in 0..20 {
            other
                .service
                .durable()
                .append(&at("source"), post(&vec![b'a' + n; bytes]))
                .await
                .expect("appended");
        }
        process.faults.hold(Operation::Create, "catalog/");
        let trimmed = async {
            process.faults.seen(1, Operation::Create, "catalog/").await;
            let snapshot = StreamSnapshot {
                at: 18,
                content_type: text(),
                bytes: "s".into(),
            };
            other
                .service
                .durable()
                .snapshots()
                .put_snapshot(&at("source"), &snapshot, Precondition::NONE)
                .await
                .expect("stored");
            other
                .service
                .durable()
                .append(&at("source"), post(b"late"))
                .await
                .expect("appended");
            sweep(&cluster, &other).await;
            process.faults.release();
        };
        let creation = fork_of("source", Some(19));
        let (made, ()) = tokio::join!(process.create("fork", &creation), trimmed);
        assert_eq!(made.expect("forked"), Provision::Created);
        let read = cluster
            .process()
            .text_from("fork", ReadFrom::At(18))
            .await
            .expect("there");
        assert!(
            read.len() == bytes && read.bytes().all(|byte| byte == b's'),
            "{bytes}: {}",
            read.len()
        );
    }
}

#[tokio::test]
async fn a_fork_starts_after_the_snapshot_of_its_source() {
    let cluster = Cluster::timed();
    let process = cluster.process();
    let mut all = long(&process, "source", 2).await;
    for n in 0..40 {
        let body = vec![b'0' + n % 10; 20_000];
        process
            .service
            .durable()
            .append(&at("source"), post(&body))
            .await
            .expect("appended");
        all.push_str(std::str::from_utf8(&body).expect("text"));
    }
    // A chunk with many messages, some of which are trimmed.
    sweep(&cluster, &process).await;
    let snapshot = StreamSnapshot {
        at: 20,
        content_type: text(),
        bytes: bytes::Bytes::from_static(b"s"),
    };
    process
        .service
        .durable()
        .snapshots()
        .put_snapshot(&at("source"), &snapshot, Precondition::NONE)
        .await
        .expect("stored");
    process
        .create("fork", &fork_of("source", None))
        .await
        .expect("forked");
    assert!(process.faults.count(Operation::Copy, "data/") > 0);
    process
        .service
        .durable()
        .deletion()
        .delete_durable(&at("source"), Precondition::NONE)
        .await
        .expect("deleted");
    sweep(&cluster, &process).await;
    let expected = &all[2 * LARGE + 18 * 20_000..];
    let read = cluster.process().text_from("fork", ReadFrom::At(20)).await;
    assert_eq!(read.expect("there"), expected);
    // A read from the beginning starts at the first remaining message.
    assert_matches!(
        process.text("fork").await,
        Err(Error::Trimmed { start: 20 })
    );
    let (snapshot, reader) = process
        .service
        .durable()
        .snapshots()
        .snapshot(&at("fork"))
        .await
        .expect("readable");
    assert_eq!((snapshot, reader.next()), (None, 20));
}

#[apply(simulated_test!)]
async fn references_of_failed_forks_are_removed_from_their_source() {
    let cluster = Cluster {
        options: impatient(),
        ..Cluster::new()
    };
    let process = cluster.process();
    process.create("source", &new("x")).await.expect("created");
    process
        .create("existing", &fork_of("source", None))
        .await
        .expect("forked");
    for n in 0..20 {
        let dying = cluster.process();
        dying.faults.hold(Operation::Create, "catalog/");
        let fork = format!("{}{n}", "x".repeat(500));
        let creation = fork_of("source", None);
        tokio::select! {
            made = dying.create(&fork, &creation) => panic!("{made:?}"),
            () = dying.faults.seen(1, Operation::Create, "catalog/") => {}
        }
    }
    assert_eq!(
        process
            .create("fork", &fork_of("source", None))
            .await
            .expect("forked"),
        Provision::Created
    );
    // References of existing forks stay.
    process
        .service
        .durable()
        .deletion()
        .delete_durable(&at("fork"), Precondition::NONE)
        .await
        .expect("deleted");
    process
        .service
        .durable()
        .deletion()
        .delete_durable(&at("source"), Precondition::NONE)
        .await
        .expect("deleted");
    assert_matches!(
        process.text("source").await,
        Err(Error::DeletedWithForks(_))
    );
    process
        .service
        .durable()
        .deletion()
        .delete_durable(&at("existing"), Precondition::NONE)
        .await
        .expect("deleted");
    assert!(is_gone(&process.text("source").await));
}

#[tokio::test]
async fn compaction_of_the_source_does_not_disturb_a_fork() {
    let cluster = Cluster::timed();
    let process = cluster.process();
    let other = cluster.process();
    process.create("source", &new("")).await.expect("created");
    let mut all = String::new();
    for n in 0..40 {
        let body = vec![b'0' + n % 10; if n % 8 == 7 { LARGE } else { 20_000 }];
        process
            .service
            .durable()
            .append(&at("source"), post(&body))
            .await
            .expect("appended");
        all.push_str(std::str::from_utf8(&body).expect("text"));
    }
    process.faults.hold(Operation::Copy, "data/");
    let rewritten = async {
        process.faults.seen(1, Operation::Copy, "data/").await;
        cluster.clock.advance_ms(2 * DAY_MS);
        let report = other.sweep().await.expect("swept");
        assert!(report.chunks_merged > 0, "{report:?}");
        process.faults.release();
    };
    let creation = fork_of("source", None);
    let (made, ()) = tokio::join!(process.create("fork", &creation), rewritten);
    assert_eq!(made.expect("forked"), Provision::Created);
    assert_eq!(cluster.process().text("fork").await.expect("there"), all);
}

#[tokio::test]
async fn a_fork_succeeds_although_a_sweep_removed_its_copies() {
    let cluster = Cluster::timed();
    let process = cluster.process();
    let other = cluster.process();
    let all = long(&process, "source", 3).await;
    // Days pass between the copies and their commit, so a sweeper removes the copies as orphans.
    process.faults.inject_after(
        (1, usize::MAX),
        Operation::Replace,
        "manifest/",
        Fault::Held,
    );
    let swept = async {
        process
            .faults
            .seen(2, Operation::Replace, "manifest/")
            .await;
        cluster.clock.advance_ms(2 * DAY_MS);
        other.sweep().await.expect("swept");
        process.faults.release();
    };
    let creation = fork_of("source", None);
    let (first, ()) = tokio::join!(process.create("fork", &creation), swept);
    let made = match first {
        Ok(made) => made,
        Err(_) => process.create("fork", &creation).await.expect("forked"),
    };
    assert_eq!(made, Provision::Created);
    assert_eq!(cluster.process().text("fork").await.expect("there"), all);
}

#[tokio::test]
async fn a_source_that_is_deleted_during_a_fork_leaves_no_fork() {
    let cluster = Cluster::timed();
    let process = cluster.process();
    let other = cluster.process();
    long(&process, "source", 3).await;
    process.faults.hold(Operation::Create, "catalog/");
    let deleted = async {
        // The source has the fork reference, but the fork is not visible yet.
        process.faults.seen(2, Operation::Create, "catalog/").await;
        other
            .service
            .durable()
            .deletion()
            .delete_durable(&at("source"), Precondition::NONE)
            .await
            .expect("deleted");
        sweep(&cluster, &other).await;
        process.faults.release();
    };
    let creation = fork_of("source", None);
    let (made, ()) = tokio::join!(process.create("fork", &creation), deleted);
    assert_matches!(&made, Err(Error::StreamNotFound(name)) if name == "source");
    // The name of the fork is free at once.
    assert_eq!(
        process.create("fork", &new("x")).await.expect("created"),
        Provision::Created
    );
    process
        .service
        .durable()
        .deletion()
        .delete_durable(&at("fork"), Precondition::NONE)
        .await
        .expect("deleted");
    sweep(&cluster, &process).await;
    assert_eq!(
        process.service_list("data/").await.len() + process.service_list("catalog/").await.len(),
        0
    );
}

#[apply(simulated_test!)]
async fn a_failed_copy_fails_the_fork_and_nothing_else() {
    let cluster = Cluster {
        options: impatient(),
        ..Cluster::new()
    };
    let process = cluster.process();
    let all = long(&process, "source", 3).await;
    for fault in [Fault::Unavailable, Fault::Hang] {
        process.faults.inject(Operation::Copy, "data/", 2, fault);
        let refused = process.create("fork", &fork_of("source", None)).await;
        assert_matches!(refused, Err(Error::Other(_)));
        process.faults.heal();
        let begun = leat::types::time::monotonic();
        process
            .create("fork", &fork_of("source", None))
            .await
            .expect("forked");
        assert_eq!(
            leat::types::time::monotonic(),
            begun,
            "the name was free at once"
        );
        assert_eq!(process.text("fork").await.expect("there"), all);
        process
            .service
            .durable()
            .deletion()
            .delete_durable(&at("fork"), Precondition::NONE)
            .await
            .expect("deleted");
    }
}

#[tokio::test]
async fn the_deletion_of_a_fork_succeeds_although_its_source_cannot_be_loaded() {
    let process = Cluster::new().process();
    process.create("source", &new("a")).await.expect("created");
    let source = process.service_list("manifest/").await.remove(0).key;
    process
        .create("fork", &fork_of("source", None))
        .await
        .expect("forked");
    process
        .faults
        .inject(Operation::Get, &source, usize::MAX, Fault::Unavailable);
    process
        .service
        .durable()
        .deletion()
        .delete_durable(&at("fork"), Precondition::NONE)
        .await
        .expect("the fork is deleted");
    process.faults.heal();
    process
        .service
        .durable()
        .deletion()
        .delete_durable(&at("source"), Precondition::NONE)
        .await
        .expect("deleted");
    assert_matches!(process.text("source").await, Err(Error::StreamNotFound(_)));
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_fork_leaves_no_catalog_entry_after_the_deletion_of_its_source() {
    let cluster = Cluster::timed();
    let process = cluster.process();
    let dying = cluster.process();
    process.create("source", &new("a")).await.expect("created");
    dying.faults.hold(Operation::Create, "manifest/");
    let fork = fork_of("source", None);
    tokio::time::timeout(Duration::from_secs(1), dying.create("fork", &fork))
        .await
        .expect_err("held");
    cluster.clock.advance_ms(1_000);
    process
        .service
        .durable()
        .deletion()
        .delete_durable(&at("source"), Precondition::NONE)
        .await
        .expect("deleted");
    sweep(&cluster, &process).await;
    assert_eq!(process.service_list("catalog/").await, []);
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_of_a_source_that_is_deleted_meanwhile_is_refused_like_later_ones() {
    let cluster = Cluster::timed();
    let process = cluster.process();
    let slow = cluster.process();
    let source = at("source");
    process.create("source", &new("a")).await.expect("created");
    process
        .create("fork", &fork_of("source", None))
        .await
        .expect("forked");
    slow.faults.hold(Operation::Put, "data/");
    let snapshot = StreamSnapshot {
        at: 1,
        content_type: text(),
        bytes: "a".into(),
    };
    let (put, ()) = tokio::join!(
        slow.service
            .durable()
            .snapshots()
            .put_snapshot(&source, &snapshot, Precondition::NONE),
        async {
            slow.faults.seen(1, Operation::Put, "data/").await;
            process
                .service
                .durable()
                .deletion()
                .delete_durable(&source, Precondition::NONE)
                .await
                .expect("deleted");
            slow.faults.release();
        }
    );
    assert_matches!(put, Err(Error::DeletedWithForks(_)));
}
