//! Lists, decodes, verifies and removes the objects in a store.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use leat::cli::inspect::Inspector;
use leat::runtime::progress::Progress;
use leat::storage::cas::document::load;
use leat::storage::cas::header::State;
use leat::storage::format::basin::BasinRecord;
use leat::storage::format::bucket::BucketRecord;
use leat::storage::format::identity::Identity;
use leat::storage::format::index::{Page, Ref, Target};
use leat::storage::format::manifest::Manifest;
use leat::storage::format::store_record::StoreRecord;
use leat::storage::key::{self, StreamKind};
use leat::storage::placement::Placement;
use leat::store::{ListQuery, Store};
use leat::types::id::Incarnation;
use leat::types::name::{BasinName, BucketName};
use leat::types::time::Clock;

use crate::helpers::cluster::{Cluster, Process, basin, name};

/// All keys with this prefix.
pub(crate) async fn keys(cluster: &Cluster, prefix: &str) -> BTreeSet<String> {
    let query = ListQuery {
        prefix: prefix.to_owned(),
        start_after: None,
        limit: 100_000,
    };
    cluster
        .store
        .list(query)
        .await
        .expect("listed")
        .into_iter()
        .map(|listed| listed.key)
        .collect()
}

pub(crate) async fn count(cluster: &Cluster, prefix: &str) -> usize {
    keys(cluster, prefix).await.len()
}

/// Checks that the store has exactly the chunks, pages, due markers and catalog entries of the existing streams.
pub(crate) async fn assert_tidy(cluster: &Cluster) {
    let named = named(cluster).await;
    let mut there = BTreeSet::new();
    for prefix in ["data/", "index/", "due/"] {
        there.append(&mut keys(cluster, prefix).await);
    }
    // These belong to no stream, and stay until their week is over.
    there.retain(|key| {
        key != "due/any-feed"
            && (!key.starts_with("due/catalog/")
                || key::visit_time_ms(key) <= Some(cluster.clock.now_ms()))
    });
    // The notes for repairs stay for as long as their stream.
    for manifest in manifests(cluster).await {
        let prefix = key::pages(&manifest.hash, manifest.header.incarnation);
        for note in ["history", "deleted"] {
            there.remove(&format!("{prefix}{note}"));
        }
    }
    let left: Vec<_> = there.difference(&named).collect();
    let missing: Vec<_> = named.difference(&there).collect();
    assert!(
        left.is_empty() && missing.is_empty(),
        "left {left:#?}, missing {missing:#?}"
    );
    assert_eq!(
        count(cluster, "express/manifest/").await,
        0,
        "unused streams are in the main store"
    );
    assert_eq!(
        count(cluster, "catalog/").await,
        manifests(cluster).await.len(),
        "catalog entries of deleted streams"
    );
}

/// The chunks, pages and due markers that the existing streams refer to.
pub(crate) async fn named(cluster: &Cluster) -> BTreeSet<String> {
    let mut named = BTreeSet::new();
    for manifest in manifests(cluster).await {
        assert!(
            !manifest.has_marker() || named.insert(manifest.due_marker.clone()),
            "two streams have the same due marker"
        );
        for refs in &manifest.levels {
            reach(cluster, &manifest, refs, &mut named).await;
        }
        let objects: Vec<_> = manifest
            .log
            .durable
            .iter()
            .flat_map(|durable| durable.objects())
            .collect();
        reach(cluster, &manifest, &objects, &mut named).await;
    }
    named
}

/// The incarnations of all basins and buckets.
async fn containers(cluster: &Cluster) -> Vec<(StreamKind, Incarnation)> {
    let mut containers = Vec::new();
    for key in keys(cluster, key::BASINS).await {
        let name = BasinName::try_from(&key[key::BASINS.len()..]).expect("valid");
        let basin = load::<BasinRecord>(&*cluster.store, &name)
            .await
            .expect("readable")
            .expect("there");
        containers.push((StreamKind::S2, basin.doc.header.incarnation));
    }
    for key in keys(cluster, key::BUCKETS).await {
        let name = BucketName::try_from(&key[key::BUCKETS.len()..]).expect("valid");
        let bucket = load::<BucketRecord>(&*cluster.store, &name)
            .await
            .expect("readable")
            .expect("there");
        if bucket.doc.header.state != State::Tombstone {
            containers.push((StreamKind::Durable, bucket.doc.header.incarnation));
        }
    }
    containers
}

/// The manifests of all existing streams.
pub(crate) async fn manifests(cluster: &Cluster) -> Vec<Manifest> {
    let mut manifests = Vec::new();
    for (kind, incarnation) in containers(cluster).await {
        for key in keys(cluster, &key::catalog(incarnation)).await {
            let entry = key::parse_catalog_entry(incarnation, &key).expect("an entry");
            let identity = Identity {
                kind,
                container: incarnation,
                name: entry.name,
            };
            let store = Placement::new(cluster.store.clone());
            let found = load::<Manifest>(&store, &identity).await.expect("readable");
            let Some(found) = found else {
                panic!("{} is listed and not there", identity.name)
            };
            assert_eq!(
                found.doc.header.incarnation, entry.incarnation,
                "an entry of another incarnation"
            );
            manifests.push(found.doc);
        }
    }
    manifests
}

fn reach<'a>(
    cluster: &'a Cluster,
    manifest: &'a Manifest,
    refs: &'a [Ref],
    named: &'a mut BTreeSet<String>,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let incarnation = manifest.header.incarnation;
        for r in refs {
            match r.target {
                Target::Chunk { class, .. } => {
                    named.insert(key::chunk(class, &manifest.hash, incarnation, r.id));
                }
                Target::Page { .. } => {
                    let key = key::page(&manifest.hash, incarnation, r.id);
                    let object = cluster.store.get(&key).await.expect("readable");
                    let page = Page::decode(&object.expect("the page exists").bytes, incarnation);
                    reach(cluster, manifest, &page.expect("whole").refs, named).await;
                    named.insert(key);
                }
            }
        }
    })
}

pub(crate) async fn manifest(cluster: &Cluster) -> Manifest {
    let record = load::<BasinRecord>(&*cluster.store, &basin())
        .await
        .expect("read")
        .expect("there");
    let identity = Identity {
        kind: StreamKind::S2,
        container: record.doc.header.incarnation,
        name: name("s"),
    };
    load::<Manifest>(&*cluster.store, &identity)
        .await
        .expect("readable")
        .expect("there")
        .doc
}

pub(crate) async fn manifest_key(process: &Process, stream: &str) -> String {
    for listed in process.service_list("manifest/").await {
        let bytes = process
            .faults
            .get(&listed.key)
            .await
            .expect("read")
            .expect("listed")
            .bytes;
        if Manifest::decode_any(&bytes)
            .expect("whole")
            .identity
            .is_some_and(|of| of.name == name(stream))
        {
            return listed.key;
        }
    }
    panic!("{stream} has no manifest")
}

/// Removes all objects with a prefix.
pub(crate) async fn lose(cluster: &Cluster, prefix: &str) {
    let listed = cluster.process().service_list(prefix).await;
    assert!(!listed.is_empty(), "nothing has the prefix {prefix}");
    for listed in listed {
        cluster.store.delete(&listed.key).await.expect("deleted");
    }
}

/// Messages of `leat inspect --verify`.
pub(crate) async fn problems(cluster: &Cluster) -> Vec<String> {
    let record = StoreRecord::new(Incarnation::fresh(), 0, None);
    let verification = Inspector::new(cluster.store.clone(), record, Clock::system())
        .verify(None, None, Progress::default())
        .await;
    verification
        .expect("readable")
        .problems
        .iter()
        .map(ToString::to_string)
        .collect()
}

pub(crate) fn inspector(process: &Process) -> Inspector {
    let record = StoreRecord::new(Incarnation::fresh(), 0, None);
    Inspector::new(Arc::new(process.faults.clone()), record, Clock::system())
}
