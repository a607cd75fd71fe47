//! Tests of a store in a folder whose disk is full.
//!
//! Deleting data needs writes of its own, so a full disk could lock a store for good. These tests check that it still
//! opens and reads, and that a deletion and a sweep make room again.

use crate::storage::key;
use crate::store::{LocalStore, SmallDisk, Store, list_all};
use crate::sweeper::{Options, Report, Sweeper};
use crate::types::config::{BasinConfig, StreamConfigLayer};
use crate::types::name::BasinName;
use crate::types::record::Record;
use crate::{Leat, Stream};

const BASIN: &str = "full-disk";

async fn open(disk: &SmallDisk) -> Leat {
    Leat::builder(disk.path().to_str().unwrap())
        .without_sweeps()
        .open()
        .await
        .unwrap()
}

fn stream(leat: &Leat, name: &str) -> Stream {
    leat.basin(BASIN).unwrap().stream(name).unwrap()
}

fn record(bytes: usize) -> [Record; 1] {
    [Record::new(vec![b'x'; bytes])]
}

/// A store with the streams `large`, which has chunks, and `small`.
async fn with_streams(disk: &SmallDisk) -> Leat {
    let leat = open(disk).await;
    leat.basin(BASIN)
        .unwrap()
        .ensure(BasinConfig::default())
        .await
        .unwrap();
    for (name, bytes) in [("large", 500_000), ("small", 10)] {
        stream(&leat, name)
            .ensure(StreamConfigLayer::default())
            .await
            .unwrap();
        stream(&leat, name).append(record(bytes)).await.unwrap();
    }
    leat.wait_until_idle().await;
    leat
}

async fn sweep(leat: &Leat) -> Report {
    let report = Sweeper::new(leat.service().clone(), Options::default())
        .sweep(None)
        .await
        .unwrap();
    assert_eq!(report.failures, 0);
    report
}

#[tokio::test]
async fn a_full_disk_is_read_and_a_deletion_makes_room_for_appends() {
    let disk = SmallDisk::new();
    with_streams(&disk).await;
    disk.fill();
    let leat = open(&disk).await;
    let small = stream(&leat, "small");
    assert_eq!(
        small.read(0).await.unwrap().collect().await.unwrap().len(),
        1
    );
    assert!(small.append(record(10)).await.is_err());
    assert!(leat.service().readiness().check_store().await.is_err());
    stream(&leat, "large").delete().await.unwrap();
    disk.fill();
    assert_eq!(sweep(&leat).await.streams_purged, 1);
    assert_eq!(small.append(record(10)).await.unwrap().start.seq_num, 1);
}

#[tokio::test]
async fn a_basin_is_deleted_on_a_full_disk() {
    let disk = SmallDisk::new();
    let leat = with_streams(&disk).await;
    disk.fill();
    leat.service()
        .basin_deletion()
        .delete_basin(&BasinName::try_from(BASIN).unwrap())
        .await
        .unwrap();
    leat.wait_until_idle().await;
    let store = LocalStore::new(disk.path());
    assert_eq!(
        list_all(&store, key::BASIN_ENTRIES.to_owned())
            .await
            .unwrap(),
        []
    );
    assert!(sweep(&leat).await.bytes_removed >= 500_000);
}

#[tokio::test]
async fn a_store_opens_on_a_full_disk_without_a_reserve_or_at_another_path() {
    for is_moved in [false, true] {
        let disk = SmallDisk::new();
        let first = disk.path().join("first");
        let second = disk.path().join("second");
        Leat::open(first.to_str().unwrap()).await.unwrap();
        if is_moved {
            std::fs::rename(&first, &second).unwrap();
        } else {
            std::fs::remove_dir_all(first.join(".leat/reserve")).unwrap();
        }
        disk.fill();
        let folder = if is_moved { second } else { first };
        Leat::open(folder.to_str().unwrap()).await.unwrap();
        assert!(
            LocalStore::new(&folder)
                .get(key::STORE)
                .await
                .unwrap()
                .is_some()
        );
    }
}
