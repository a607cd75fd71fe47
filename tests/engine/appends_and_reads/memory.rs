//! What a process keeps in memory of the streams that it has used.

use std::sync::{Arc, Weak};

use leat::engine::{Engine, Options};
use leat::storage::format::identity::Identity;
use leat::storage::format::manifest::Manifest;
use leat::store::{Object, list_all};

use crate::helpers::cluster::Cluster;
use crate::helpers::journals::{append_to_all, cluster, streams, with_journal};

async fn objects(cluster: &Cluster, prefix: &str) -> Vec<Object> {
    let mut objects = Vec::new();
    for listed in list_all(&*cluster.store, prefix.to_owned())
        .await
        .expect("stored")
    {
        objects.extend(cluster.store.get(&listed.key).await.expect("stored"));
    }
    objects
}

fn identity(manifest: &Object) -> Identity {
    Manifest::decode_any(&manifest.bytes)
        .expect("stored")
        .identity
        .expect("stored")
}

#[apply(simulated_test!)]
async fn streams_that_were_read_once_stay_within_the_limit() {
    let cluster = Cluster::timed();
    let writer = cluster.process_with_basin().await;
    for stream in streams(100) {
        writer
            .append(&stream, &[&"x".repeat(30_000)])
            .await
            .unwrap();
    }
    let options = Options {
        streams_bytes_max: 1_000_000,
        ..Options::default()
    };
    let engine = Engine::new(cluster.store.clone(), cluster.clock.clone(), options);
    let mut versions = Vec::new();
    for manifest in objects(&cluster, "manifest/").await {
        versions.push(Arc::downgrade(
            &engine
                .stream(&identity(&manifest))
                .refresh_live()
                .await
                .unwrap(),
        ));
    }
    let kept: usize = versions
        .iter()
        .filter_map(Weak::upgrade)
        .map(|version| version.doc.tail.bytes())
        .sum();
    assert!((300_000..=1_000_000).contains(&kept), "{kept} bytes");
}

#[apply(simulated_test!)]
async fn a_stream_does_not_keep_the_objects_in_memory_that_it_was_loaded_from() {
    let cluster = cluster();
    let streams = streams(20);
    append_to_all(&with_journal(&cluster, &streams).await, &streams, "a").await;
    let engine = Engine::new(
        cluster.store.clone(),
        cluster.clock.clone(),
        Options::default(),
    );
    let version = engine
        .load_stream(&identity(&objects(&cluster, "manifest/").await[0]))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(version.doc.tail.0.len(), 4);
    // The store still has the manifest, and the cache has the entries.
    assert!(
        version
            .doc
            .tail
            .0
            .iter()
            .all(|commit| commit.run.is_unique())
    );
}
