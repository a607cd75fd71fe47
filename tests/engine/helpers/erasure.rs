//! Writes records with secrets, erases them, and searches the store for what remains.

use std::collections::BTreeMap;

use futures::FutureExt;
use leat::service::ServiceError as Error;
use leat::store::{Operation, Store, list_all};
use leat::types::feed::FeedConfig;
use leat::{Erase, Erased, Query, Record};

use crate::helpers::backups::{DAY, keeping, small};
use crate::helpers::cluster::{Cluster, Process, basin, batch, name};
use crate::helpers::fake_store::Fault;
use crate::helpers::objects::manifest_key;

/// Content that [`secrets_in`] finds.
pub(crate) fn secret(number: usize) -> String {
    format!("<secret {number}>")
}

/// The numbers of all secrets in a store and its backup, each with the key of an object that has it.
pub(crate) async fn secrets_in(store: &dyn Store) -> BTreeMap<usize, String> {
    let mut found = BTreeMap::new();
    for listed in list_all(store, String::new()).await.expect("listed") {
        let Some(mut object) = store.get(&listed.key).await.expect("read") else {
            continue;
        };
        if object.bytes.starts_with(b"LEATBAK") {
            object.bytes = zstd::stream::decode_all(&object.bytes[12..])
                .expect("a pack")
                .into();
        }
        for rest in String::from_utf8_lossy(&object.bytes)
            .split("<secret ")
            .skip(1)
        {
            found.extend(
                rest.split_once('>').and_then(|(number, _)| {
                    Some((number.parse::<usize>().ok()?, listed.key.clone()))
                }),
            );
        }
    }
    found
}

pub(crate) async fn secrets(process: &Process) -> Vec<usize> {
    secrets_in(&process.faults).await.into_keys().collect()
}

/// A record with the tag `even` or `odd`. From 1,100 bytes on, it gets a chunk of its own.
pub(crate) fn note(number: usize, size: usize) -> Record {
    Record::new(format!("{:size$}", secret(number))).with_header("tag", ["even", "odd"][number % 2])
}

pub(crate) async fn fill(process: &Process, sizes: &[usize]) {
    for (number, size) in sizes.iter().enumerate() {
        process.clock.advance_ms(10);
        process
            .append_input("s", batch(vec![note(number, *size)]))
            .await
            .expect("appended");
    }
    process.clock.advance_ms(10);
}

/// The stream `s` and the feed have two records in chunks, and two small ones.
pub(crate) async fn with_feed() -> (Cluster, Process) {
    let cluster = small();
    let process = keeping(&cluster).await;
    process
        .service
        .feeds()
        .setup()
        .enable_feed(&(&basin()).into(), &FeedConfig::default())
        .await
        .expect("enabled");
    fill(&process, &[1_100, 1_100, 20, 20]).await;
    assert_eq!(process.tail("$all").await.expect("collected"), 5);
    process.service.wait_until_idle().await;
    (cluster, process)
}

pub(crate) fn odd() -> Erase {
    Erase::matching(Query::tag("odd"))
}

pub(crate) async fn erase(process: &Process, request: &Erase) -> Result<Erased, Error> {
    process
        .service
        .erasures()
        .erase_records(&(&basin()).into(), &name("s"), request)
        .boxed()
        .await
}

pub(crate) async fn delete(process: &Process) {
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .boxed()
        .await
        .expect("deleted");
}

pub(crate) async fn delete_and_erase(process: &Process) -> Result<Erased, Error> {
    process.clock.advance_ms(10);
    process
        .service
        .erasures()
        .erase_stream(&basin(), &name("s"))
        .boxed()
        .await
}

pub(crate) async fn append_later(process: &Process, record: Record) {
    process.clock.advance_ms(10);
    process
        .append_input("s", batch(vec![record]))
        .await
        .expect("appended");
    process.clock.advance_ms(10);
}

pub(crate) async fn lose_manifest(cluster: &Cluster, stream: &str) {
    let key = manifest_key(&cluster.process(), stream).await;
    cluster.store.delete(&key).await.expect("deleted");
}

pub(crate) async fn clean_up(cluster: &Cluster) {
    for _ in 0..4 {
        cluster.clock.advance_ms(DAY + DAY / 8);
        let report = cluster
            .process()
            .sweep_as(Default::default())
            .await
            .expect("swept");
        assert_eq!(report.failures, 0);
    }
}

/// An erasure that has changed nothing yet, and the key of its due marker.
pub(crate) async fn with_interrupted_erasure() -> (Cluster, Process, String) {
    let (cluster, process) = with_feed().await;
    process
        .faults
        .inject(Operation::Put, "data/", 1, Fault::Refused);
    assert!(
        erase(&process, &odd())
            .await
            .expect_err("interrupted")
            .is_indefinite()
    );
    let marker = process
        .service_list("due/")
        .await
        .into_iter()
        .find(|of| of.key.contains("/erasure-"));
    (cluster, process, marker.expect("scheduled").key)
}
