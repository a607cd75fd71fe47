//! Which releases may open a folder.

use std::path::Path;

use futures::future::join_all;
use leat::storage::format::store_record::StoreRecord;
use leat::storage::key;
use leat::store::LocalStore;

use crate::content;
use crate::support::client::{Client, eventually};
use crate::support::server::ServerOptions;

/// Highest format that release `87075dc` reads.
const FORMAT_OF_87075DC: u8 = 4;
/// Highest format and writer version of release `67c712e`, which restores the files in `.leat/next`.
const FORMAT_OF_67C712E: u8 = 6;
const WRITER_OF_67C712E: u8 = 5;

/// The store record and its format.
async fn record(folder: &Path) -> (StoreRecord, u8) {
    let stored = content(&LocalStore::new(folder), key::STORE).await.bytes;
    (StoreRecord::decode(&stored).unwrap(), stored[5])
}

#[tokio::test]
async fn a_folder_with_a_journal_is_refused_only_by_releases_that_would_miss_its_entries() {
    let parent = tempfile::tempdir().unwrap();
    let folder = parent.path().join("store");
    let moved = parent.path().join("moved");
    let mut server = ServerOptions::on_folder(&folder).start();
    let client = Client::with_basin_on(&server, "busy-basin").await;
    let names: Vec<_> = (0..32).map(|number| format!("s{number}")).collect();
    for name in &names {
        client.stream(name).await;
    }
    let (before, format) = record(&folder).await;
    assert!(format <= FORMAT_OF_87075DC);

    eventually("a journal has a batch", async || {
        join_all(names.iter().map(|name| client.append_bodies(name, &["x"]))).await;
        folder.join(".leat/next").exists()
    })
    .await;
    server.kill_9();
    let (after, format) = record(&folder).await;
    assert!(
        FORMAT_OF_87075DC < format && format <= FORMAT_OF_67C712E,
        "{format}"
    );
    assert!(after == before && after.min_writer <= WRITER_OF_67C712E);

    // A new probe and an express store each change the record.
    std::fs::rename(&folder, &moved).unwrap();
    let express = format!("file://{}", parent.path().join("express").display());
    let _server = ServerOptions::on_folder(&moved)
        .flag("--express-store", &express)
        .start();
    let (changed, kept) = record(&moved).await;
    assert!(changed.probe != before.probe && changed.express.is_some());
    assert_eq!(kept, format);
}
