//! Objects with consecutive numbers in a local folder, which are written to files that were created in advance.

use std::assert_matches;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use leat::store::{Error, LocalStore, Store};
use leat::types::time::Deadline;

use crate::support::client::eventually;
use crate::{content, pages};

fn key(number: u64) -> String {
    format!("log/x/{number:016x}")
}

/// Whether the link of an object may not be on disk yet.
fn is_in_batch(folder: &Path, number: u64) -> bool {
    std::fs::metadata(folder.join(key(number))).unwrap().nlink() == 2
}

/// Creates objects until three in a row are in a batch. Returns the number of the last one.
async fn create_until_batch(store: &LocalStore, folder: &Path) -> u64 {
    let deadline = Deadline::after(Duration::from_secs(60));
    let mut number = 0;
    loop {
        store
            .create(&key(number), key(number).into())
            .await
            .unwrap();
        // The batch is replaced after every 128 objects from the second one on.
        if (10..100).contains(&(number % 128))
            && (number - 2..=number).all(|of| is_in_batch(folder, of))
        {
            return number;
        }
        assert!(!deadline.has_passed(), "no batch is used");
        number += 1;
    }
}

#[tokio::test]
async fn links_that_a_power_failure_has_undone_are_back_for_the_first_operation() {
    for first in ["get", "list", "create", "put"] {
        let folder = tempfile::tempdir().unwrap();
        let before = LocalStore::new(folder.path());
        let last = create_until_batch(&before, folder.path()).await;
        let object = content(&before, &key(last)).await;
        for lost in [last - 2, last] {
            std::fs::remove_file(folder.path().join(key(lost))).unwrap();
        }
        let store = LocalStore::new(folder.path());
        let all: Vec<_> = (0..=last).map(key).collect();
        match first {
            "get" => assert!(store.get(&key(last)).await.unwrap().is_some()),
            "list" => assert_eq!(pages(&store, "", 50).await, all),
            "create" => {
                assert_matches!(
                    store.create(&key(last), "x".into()).await,
                    Err(Error::Conflict { .. })
                );
            }
            _ => drop(store.put("other", "x".into()).await.unwrap()),
        }
        assert_eq!(pages(&store, "log/", 50).await, all, "{first}");
        let found = content(&store, &key(last)).await;
        assert_eq!(
            (found.bytes, found.etag),
            (object.bytes, object.etag),
            "{first}"
        );
    }
}

#[tokio::test]
async fn objects_that_were_deleted_or_replaced_do_not_come_back() {
    let folder = tempfile::tempdir().unwrap();
    let store = LocalStore::new(folder.path());
    let last = create_until_batch(&store, folder.path()).await;
    store.put(&key(last), "replaced".into()).await.unwrap();
    assert_eq!(
        content(&LocalStore::new(folder.path()), &key(last))
            .await
            .bytes,
        "replaced"
    );
    store.delete(&key(last - 1)).await.unwrap();
    assert!(
        LocalStore::new(folder.path())
            .get(&key(last - 1))
            .await
            .unwrap()
            .is_none()
    );
    store.create(&key(last + 1), "next".into()).await.unwrap();
    assert_eq!(content(&store, &key(last + 1)).await.bytes, "next");
}

#[tokio::test]
async fn a_batch_is_removed_when_its_process_ends_or_one_of_its_objects_is_deleted() {
    for ends in [true, false] {
        let folder = tempfile::tempdir().unwrap();
        let writer = LocalStore::new(folder.path());
        let other = LocalStore::new(folder.path());
        let last = create_until_batch(&writer, folder.path()).await;
        other.put("other", "x".into()).await.unwrap();
        assert!(is_in_batch(folder.path(), last));
        if ends {
            drop(writer);
        } else {
            other.delete(&key(0)).await.unwrap();
        }
        eventually("it is removed", async || !is_in_batch(folder.path(), last)).await;
        assert_eq!(content(&other, &key(last)).await.bytes, key(last));
    }
}

/// The content of all files below a folder.
fn files(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    match path.is_dir() {
        true => path
            .read_dir()
            .unwrap()
            .flat_map(|entry| files(&entry.unwrap().path()))
            .collect(),
        false => [(path.to_owned(), std::fs::read(path).unwrap())].into(),
    }
}

/// Copies a folder as `cp -al` does.
fn copy_with_hard_links(from: &Path, to: &Path) {
    for path in files(from).keys() {
        let copy = to.join(path.strip_prefix(from).unwrap());
        std::fs::create_dir_all(copy.parent().unwrap()).unwrap();
        std::fs::hard_link(path, copy).unwrap();
    }
}

#[tokio::test]
async fn a_folder_and_its_copy_with_hard_links_do_not_change_each_other() {
    for changes_copy in [false, true] {
        let original = tempfile::tempdir().unwrap();
        let copy = tempfile::tempdir().unwrap();
        let store = LocalStore::new(original.path());
        let last = create_until_batch(&store, original.path()).await;
        copy_with_hard_links(original.path(), copy.path());
        let (changed, other) = if changes_copy {
            (LocalStore::new(copy.path()), &original)
        } else {
            (store.clone(), &copy)
        };
        let before = files(other.path());
        for number in last + 1..last + 10 {
            changed.create(&key(number), "later".into()).await.unwrap();
            assert_eq!(content(&changed, &key(number)).await.bytes, "later");
        }
        changed.put(&key(last), "replaced".into()).await.unwrap();
        changed.delete(&key(last - 1)).await.unwrap();
        assert!(
            files(other.path()) == before,
            "changes the copy: {changes_copy}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_number_has_one_winner_while_other_processes_start() {
    const NUMBERS: u64 = 600;
    let folder = tempfile::tempdir().unwrap();
    let create = async |store: &LocalStore, number, writer: &'static str| match store
        .create(&key(number), writer.into())
        .await
    {
        Ok(etag) => Some((number, writer, etag)),
        Err(Error::Conflict { .. }) => None,
        Err(error) => panic!("{error}"),
    };
    let owner = LocalStore::new(folder.path());
    let other = LocalStore::new(folder.path());
    let mut won = Vec::new();
    for number in 0..NUMBERS {
        let started = LocalStore::new(folder.path());
        let rival = (number % 5 == 0).then_some(if number % 200 == 50 { &started } else { &other });
        let writers = [(&owner, "owner")]
            .into_iter()
            .chain(rival.map(|rival| (rival, "rival")));
        let creations = join_all(writers.map(|(store, writer)| create(store, number, writer)));
        let (created, read) = tokio::join!(creations, started.get("other"));
        assert!(read.unwrap().is_none());
        won.extend(created.into_iter().flatten());
    }
    assert!(won.iter().map(|(number, ..)| *number).eq(0..NUMBERS));
    let store = LocalStore::new(folder.path());
    for (number, writer, etag) in won {
        let found = content(&store, &key(number)).await;
        assert_eq!((found.bytes, found.etag), (writer.into(), etag), "{number}");
    }
}
