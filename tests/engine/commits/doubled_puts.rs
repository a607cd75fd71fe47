//! A proxy sends the PUT of a commit twice, and the commit leaves the ring before its writer loads the document.
//!
//! The writer then sees a conflict although it has committed. Whatever that commit names must stay.

use std::assert_matches;
use std::time::Duration;

use futures::FutureExt;
use leat::reactions::Subscription;
use leat::service::durable::Precondition;
use leat::service::durable::StreamSnapshot;
use leat::storage::{format::manifest::Manifest, key};
use leat::store::{Operation, Store};
use leat::types::config::{BasinConfig, RetentionPolicy, StreamConfigLayer};
use leat::types::limits::RING_COMMITS_MAX;
use leat::{Erase, Leat, Record};

use crate::helpers::backups::{DAY, keeping, small};
use crate::helpers::cluster::{Cluster, Process, basin, batch, name};
use crate::helpers::durable_streams::{at, new, post, text};
use crate::helpers::erasure::{secret, secrets_in};
use crate::helpers::fake_store::Fault;
use crate::helpers::journals;
use crate::helpers::objects::manifest_key;
use crate::helpers::shop::shop_in;

/// The PUT that the proxy sends twice.
#[derive(Clone, Copy)]
struct DoubledPut {
    operation: Operation,
    prefix: &'static str,
}

const NEXT_COMMIT: DoubledPut = DoubledPut {
    operation: Operation::Replace,
    prefix: "manifest/",
};

impl DoubledPut {
    fn creation(prefix: &'static str) -> Self {
        Self {
            operation: Operation::Create,
            prefix,
        }
    }

    /// Runs `call` of the `writer`, and runs `others` between the doubled PUT and the writer's next load.
    async fn during<T>(
        self,
        writer: &Process,
        call: impl Future<Output = T>,
        others: impl Future<Output = ()>,
    ) -> T {
        let Self { operation, prefix } = self;
        let faults = &writer.faults;
        let puts = faults.count(operation, prefix) + 1;
        faults.inject(operation, prefix, 1, Fault::SentTwiceBeforeHeldGet);
        let overtake = async {
            let sent = faults.seen(puts, operation, prefix);
            let sent = tokio::time::timeout(Duration::from_secs(10), sent).await;
            sent.expect("the call sends this PUT");
            others.await;
            faults.release();
        };
        let (outcome, ()) = tokio::join!(Box::pin(call), Box::pin(overtake));
        writer.service.wait_until_idle().await;
        outcome
    }
}

/// Lets another process commit to the stream `s` until its ring has no earlier commit.
async fn fill_ring(cluster: &Cluster) {
    let other = cluster.process();
    for _ in 0..RING_COMMITS_MAX {
        other.append("s", &["other"]).await.expect("appended");
    }
    other.service.wait_until_idle().await;
}

async fn sweep_after(cluster: &Cluster, time_ms: u64) {
    cluster.clock.advance_ms(time_ms);
    let report = cluster.process().sweep_as(Default::default()).await;
    assert_eq!(report.expect("swept").failures, 0);
}

async fn search_markers(process: &Process) -> usize {
    let mut markers = process.service_list(key::DUE).await;
    markers.retain(|marker| marker.key.contains("/search-"));
    markers.len()
}

async fn assert_has_its_marker(process: &Process) {
    let key = manifest_key(process, "s").await;
    let stored = process.faults.get(&key).await.expect("read");
    let manifest = Manifest::decode_any(&stored.expect("exists").bytes).expect("whole");
    assert_eq!(process.service_list(&manifest.due_marker).await.len(), 1);
}

/// A body that needs a chunk of its own, also with the default limits.
fn large(number: usize) -> String {
    format!("{:40000}", secret(number))
}

#[apply(simulated_test!)]
async fn the_chunks_and_pages_of_an_append_stay() {
    // The small records move from the inline tail into chunks, and the refs to the large ones into pages.
    for size in [300, 1_100] {
        for earlier in 1..6 {
            let cluster = small();
            let writer = keeping(&cluster).await;
            let bodies: Vec<_> = (0..=earlier).map(|at| format!("{at:size$}")).collect();
            for body in &bodies[..earlier] {
                writer.append("s", &[body]).await.expect("appended");
                writer.service.wait_until_idle().await;
            }
            let last = [bodies[earlier].as_str()];
            NEXT_COMMIT
                .during(&writer, writer.append("s", &last), fill_ring(&cluster))
                .await
                .expect("appended");
            sweep_after(&cluster, DAY / 6).await;
            assert_eq!(cluster.process().bodies("s").await[..=earlier], bodies);
        }
    }
}

#[apply(simulated_test!)]
async fn one_search_removes_the_uploads_of_writers_that_have_really_lost() {
    let cluster = Cluster::timed();
    let first = keeping(&cluster).await;
    first.append("s", &[&large(0)]).await.expect("created");
    let [second, third] = [cluster.process(), cluster.process()];
    second.tail("s").await.expect("cached");
    third.tail("s").await.expect("cached");
    fill_ring(&cluster).await;
    third.append("s", &["small"]).await.expect("appended");
    third.service.wait_until_idle().await;
    assert_eq!(search_markers(&third).await, 0, "it has uploaded nothing");

    for writer in [&first, &second] {
        writer.append("s", &[&large(1)]).await.expect("appended");
        writer.service.wait_until_idle().await;
    }
    assert_eq!(search_markers(&first).await, 1);
    sweep_after(&cluster, DAY / 8).await;
    let chunks = first.service_list("data/").await;
    assert_eq!(chunks.len(), 4, "three large records, and the small ones");
    let bodies = cluster.process().bodies("s").await;
    assert_eq!(bodies.len(), RING_COMMITS_MAX + 4);
}

#[apply(simulated_test!)]
async fn the_due_marker_of_a_trim_stays() {
    let cluster = Cluster::timed();
    let writer = keeping(&cluster).await;
    writer.append("s", &[&large(0)]).await.expect("created");
    sweep_after(&cluster, 2 * DAY).await;
    writer.tail("s").await.expect("cached");
    let trim = Record::new(1u64.to_be_bytes().to_vec()).with_header("", "trim");
    let trim = writer.append_input("s", batch(vec![trim]));
    NEXT_COMMIT
        .during(&writer, trim, fill_ring(&cluster))
        .await
        .expect("trimmed");
    assert_has_its_marker(&writer).await;
}

#[apply(simulated_test!)]
async fn a_new_retention_does_not_name_a_marker_that_was_removed_meanwhile() {
    let cluster = Cluster::timed();
    let writer = keeping(&cluster).await;
    writer.append("s", &["first"]).await.expect("created");
    let keep_for = async |process: &Process, days: u64| {
        let config = StreamConfigLayer {
            retention_policy: Some(RetentionPolicy::Age(days * 86_400)),
            ..StreamConfigLayer::default()
        };
        let service = &process.service;
        let changed = service
            .streams()
            .ensure_config(&basin(), &name("s"), config)
            .await;
        changed.expect("changed");
    };
    let others = async {
        keep_for(&cluster.process(), 20).await;
        fill_ring(&cluster).await;
    };
    NEXT_COMMIT
        .during(&writer, keep_for(&writer, 10), others)
        .await;
    assert_has_its_marker(&writer).await;
}

#[apply(simulated_test!)]
async fn a_snapshot_does_not_name_an_object_that_was_removed_meanwhile() {
    let cluster = Cluster::timed();
    let [writer, other] = [cluster.process(), cluster.process()];
    writer.create("s", &new("a")).await.expect("created");
    let snapshot = |content: &'static str| StreamSnapshot {
        at: 1,
        content_type: text(),
        bytes: content.into(),
    };
    let save = async |process: &Process, content| {
        let service = &process.service;
        let saved = service
            .durable()
            .snapshots()
            .put_snapshot(&at("s"), &snapshot(content), Precondition::NONE)
            .await;
        saved.expect("saved");
    };
    let others = async {
        save(&other, "theirs").await;
        for _ in 0..RING_COMMITS_MAX {
            other.post("s", post(b"b")).await.expect("appended");
        }
        other.service.wait_until_idle().await;
    };
    NEXT_COMMIT
        .during(&writer, save(&writer, "mine"), others)
        .await;
    let found = cluster
        .process()
        .service
        .durable()
        .snapshots()
        .snapshot(&at("s"))
        .await;
    assert_eq!(found.expect("readable").0, Some(snapshot("mine")));
}

#[apply(simulated_test!)]
async fn the_new_chunks_of_an_erasure_stay_and_the_old_ones_go() {
    let cluster = Cluster::timed();
    let writer = keeping(&cluster).await;
    let appended = writer.append("s", &[&large(0), &large(1)]).await;
    appended.expect("created");
    cluster.clock.advance_ms(10);
    let erase = async {
        let erasures = writer.service.erasures();
        erasures
            .erase_records(&(&basin()).into(), &name("s"), &Erase::positions([0]))
            .boxed()
            .await
    };
    let erased = NEXT_COMMIT
        .during(&writer, erase, fill_ring(&cluster))
        .await;
    erased.expect("erased");
    sweep_after(&cluster, DAY / 8).await;
    assert_eq!(cluster.process().bodies("s").await[1], large(1));
    assert!(!secrets_in(&*cluster.store).await.contains_key(&0));
}

#[apply(simulated_test!)]
async fn a_merged_chunk_stays_if_the_sweeper_cannot_load_the_stream_afterwards() {
    let mut cluster = Cluster::timed();
    let sweeper = keeping(&cluster).await;
    let bodies: Vec<_> = (0..40).map(large).collect();
    for body in &bodies {
        sweeper.append("s", &[body]).await.expect("appended");
    }
    cluster.clock.advance_ms(2 * DAY);
    let faults = &sweeper.faults;
    let others = async {
        fill_ring(&cluster).await;
        // The manifest of a stream in a journal is incomplete, so a conflict is followed by another load.
        cluster.options.journal = Some(journals::eager());
        journals::with_journal(&cluster, &["s".to_owned()]).await;
        faults.release();
        faults.inject(Operation::Get, "manifest/", usize::MAX, Fault::Refused);
        tokio::time::sleep(Duration::from_secs(60)).await;
    };
    let report = NEXT_COMMIT.during(&sweeper, sweeper.sweep(), others).await;
    assert_eq!(report.expect("swept").failures, 1);
    assert!(cluster.process().bodies("s").await.starts_with(&bodies));
}

#[apply(simulated_test!)]
async fn the_chunks_of_a_deleted_stream_go_although_its_name_is_in_use_again() {
    let cluster = Cluster::timed();
    let writer = keeping(&cluster).await;
    writer.append("s", &[&large(0)]).await.expect("created");
    sweep_after(&cluster, 2 * DAY).await;
    writer.tail("s").await.expect("cached");
    let delete = async {
        writer
            .service
            .streams()
            .delete_stream(&basin(), &name("s"))
            .await
    };
    NEXT_COMMIT
        .during(&writer, delete, fill_ring(&cluster))
        .await
        .expect_err("another process seems to have deleted it");
    sweep_after(&cluster, DAY / 8).await;
    assert!(secrets_in(&*cluster.store).await.is_empty());
}

#[apply(simulated_test!)]
async fn a_new_stream_stays_listed() {
    let cluster = Cluster::timed();
    let writer = keeping(&cluster).await;
    let created = DoubledPut::creation("manifest/")
        .during(&writer, writer.append("s", &["first"]), fill_ring(&cluster))
        .await;
    assert_eq!(writer.service_list("catalog/").await.len(), 1);
    assert_matches!(created, Err(leat::service::ServiceError::Indefinite { .. }));
    assert_eq!(writer.bodies("s").await.len(), 1 + RING_COMMITS_MAX);
}

#[apply(simulated_test!)]
async fn a_new_basin_stays_listed() {
    let cluster = Cluster::timed();
    let [writer, other] = [cluster.process(), cluster.process()];
    let basin = basin();
    let config = BasinConfig::default();
    let create = writer.service.basins().create_basin(&basin, config, None);
    let others = async {
        for round in 0..RING_COMMITS_MAX {
            let config = BasinConfig {
                create_stream_on_read: round % 2 == 0,
                ..BasinConfig::default()
            };
            let changed = other.service.basins().ensure_basin(&basin, config).await;
            changed.expect("changed");
        }
    };
    let created = DoubledPut::creation(key::BASINS)
        .during(&writer, create, others)
        .await;
    assert_eq!(writer.service_list(key::BASIN_ENTRIES).await.len(), 1);
    assert_matches!(created, Err(leat::service::ServiceError::Indefinite { .. }));
}

#[apply(simulated_test!)]
async fn a_new_subscription_stays_listed() {
    let cluster = Cluster::timed();
    let writer = cluster.process();
    let shop = shop_in(&Leat::over(writer.service.clone())).await;
    let other = shop_in(&Leat::over(cluster.process().service)).await;
    let others = async {
        for failures in (1..3).cycle().take(RING_COMMITS_MAX) {
            let changed = Subscription::to_handler().park_after(failures);
            other.subscribe("mails", changed).await.expect("changed");
        }
    };
    let subscribe = shop.subscribe("mails", Subscription::to_handler());
    let created = DoubledPut::creation("subscriptions/documents/")
        .during(&writer, subscribe, others)
        .await;
    assert_eq!(writer.service_list("subscriptions/entries/").await.len(), 1);
    created.expect_err("the outcome is indefinite");
}
