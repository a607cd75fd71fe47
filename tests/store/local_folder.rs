//! The local folder backend: several handles, several processes, and `kill -9`.

use std::process::{Child, Command, Stdio};
use std::{path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use leat::store::{Error, LocalStore, Object, Store};
use leat::types::time::{Clock, Deadline};
use leat::{service::Service, sweeper::Sweeper};

use crate::{bytes, content, is_refused, list, pages};

/// Tells a child process its folder.
const CHILD_FOLDER: &str = "LEAT_TEST_CHILD_FOLDER";

/// Runs one test of this binary in another process, on the same folder.
fn child(test: &str, folder: &Path) -> Child {
    Command::new(std::env::current_exe().unwrap())
        .args([
            &format!("local_folder::{test}"),
            "--exact",
            "--test-threads=1",
        ])
        .env(CHILD_FOLDER, folder)
        .stdout(Stdio::null())
        .spawn()
        .unwrap()
}

fn child_folder() -> Option<LocalStore> {
    let folder = std::env::var_os(CHILD_FOLDER)?;
    Some(LocalStore::new(Path::new(&folder)))
}

/// Increments the number at `key` this many times, and returns the number of conflicts.
async fn count_up(store: &dyn Store, key: &str, times: usize) -> usize {
    let mut done = 0;
    let mut conflicts = 0;
    while done < times {
        let object = content(store, key).await;
        let number: usize = std::str::from_utf8(&object.bytes).unwrap().parse().unwrap();
        match store
            .replace(key, (number + 1).to_string().into(), &object.etag)
            .await
        {
            Ok(_) => done += 1,
            Err(Error::Conflict { .. }) => conflicts += 1,
            Err(error) => panic!("{error}"),
        }
    }
    conflicts
}

async fn number(store: &dyn Store, key: &str) -> String {
    String::from_utf8(content(store, key).await.bytes.to_vec()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_handles_of_one_folder_lose_no_update() {
    let folder = tempfile::tempdir().unwrap();
    let left = LocalStore::new(folder.path());
    let right = LocalStore::new(folder.path());
    left.create("n", bytes("0")).await.unwrap();
    let conflicts = tokio::join!(count_up(&left, "n", 200), count_up(&right, "n", 200));
    assert_eq!(number(&left, "n").await, "400");
    eprintln!("conflicts: {conflicts:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_the_folder_of_leat_during_writes_loses_no_update() {
    let folder = tempfile::tempdir().unwrap();
    let left = LocalStore::new(folder.path());
    let right = LocalStore::new(folder.path());
    left.create("m/n", bytes("0")).await.unwrap();
    let own = folder.path().join(".leat");
    let remover = tokio::spawn(async move {
        loop {
            // This fails if a file is created at the same time.
            let _ = std::fs::remove_dir_all(&own);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    tokio::join!(count_up(&left, "m/n", 200), count_up(&right, "m/n", 200));
    remover.abort();
    assert_eq!(number(&left, "m/n").await, "400");
}

#[tokio::test]
async fn a_store_folder_that_was_removed_or_replaced_cannot_be_used_until_a_restart() {
    use std::error::Error as _;
    let parent = tempfile::tempdir().unwrap();
    let folder = parent.path().join("store");
    let store = LocalStore::new(&folder);
    store.put("a/b", bytes("x")).await.unwrap();
    store.put("a/b", bytes("y")).await.unwrap();
    std::fs::remove_dir_all(&folder).unwrap();
    assert!(is_refused(&store.create("a/c", bytes("x")).await));
    assert!(!folder.exists());
    let restarted = LocalStore::new(&folder);
    restarted.create("a/b", bytes("z")).await.unwrap();
    let error = store.get("a/b").await.unwrap_err();
    assert!(
        error.source().unwrap().to_string().contains("restart"),
        "{error}"
    );
    assert_eq!(content(&restarted, "a/b").await.bytes, "z");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_creation_and_removal_of_folders_loses_no_write() {
    let folder = tempfile::tempdir().unwrap();
    let handles = [
        LocalStore::new(folder.path()),
        LocalStore::new(folder.path()),
    ];
    let writers = (0..16).map(|writer| {
        let store = handles[writer % 2].clone();
        tokio::spawn(async move {
            for turn in 0..40 {
                let key = format!("a/{}/c/{writer}", turn % 2);
                let etag = store.create(&key, bytes("x")).await.unwrap();
                assert_eq!(content(&store, &key).await.etag, etag);
                assert_eq!(list(&store, &key, None, 1).await, [key.as_str()]);
                store.delete(&key).await.unwrap();
            }
        })
    });
    for outcome in join_all(writers).await {
        outcome.unwrap();
    }
    assert!(
        !folder.path().join("a").exists(),
        "emptied folders are removed"
    );
}

#[tokio::test]
async fn child_that_counts() {
    if let Some(store) = child_folder() {
        count_up(&store, "n", 50).await;
    }
}

#[tokio::test]
async fn several_processes_on_one_folder_lose_no_update() {
    let folder = tempfile::tempdir().unwrap();
    let store = LocalStore::new(folder.path());
    store.create("n", bytes("0")).await.unwrap();
    let children: Vec<Child> = (0..4)
        .map(|_| child("child_that_counts", folder.path()))
        .collect();
    for mut child in children {
        assert!(child.wait().unwrap().success());
    }
    assert_eq!(number(&store, "n").await, "200");
}

/// A repeated number, so that a partial write is noticed.
fn pattern(number: u64) -> Bytes {
    format!("{number:015}\n").repeat(4_096).into()
}

fn pattern_number(object: &Object) -> u64 {
    let text = std::str::from_utf8(&object.bytes).unwrap();
    let number = text.lines().next().unwrap().parse().unwrap();
    assert_eq!(object.bytes, pattern(number), "a partial write");
    number
}

const KILLED_KEYS: u64 = 4;

#[tokio::test]
async fn child_that_writes_until_killed() {
    let Some(store) = child_folder() else { return };
    for turn in 0..u64::MAX {
        let key = format!("killed/{}", turn % KILLED_KEYS);
        let object = content(&store, &key).await;
        let next = pattern(pattern_number(&object) + 1);
        store.replace(&key, next, &object.etag).await.unwrap();
        // Create and remove folders too.
        store
            .put(&format!("fresh/{turn}/x"), bytes("x"))
            .await
            .unwrap();
        store.delete(&format!("fresh/{turn}/x")).await.unwrap();
    }
}

#[tokio::test]
async fn a_killed_process_leaves_complete_objects_and_no_lock() {
    let folder = tempfile::tempdir().unwrap();
    let store = LocalStore::new(folder.path());
    let mut numbers = vec![0; usize::try_from(KILLED_KEYS).unwrap()];
    for at in 0..numbers.len() {
        store
            .create(&format!("killed/{at}"), pattern(0))
            .await
            .unwrap();
    }
    for round in 0..25_u64 {
        let before = content(&store, "killed/0").await.etag;
        let mut child = child("child_that_writes_until_killed", folder.path());
        let deadline = Deadline::after(Duration::from_secs(20));
        while content(&store, "killed/0").await.etag == before {
            assert!(!deadline.has_passed(), "the child writes");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        tokio::time::sleep(Duration::from_micros(round * 1_700 % 23_000)).await;
        child.kill().unwrap();
        child.wait().unwrap();
        let store = LocalStore::new(folder.path());
        for (at, number) in numbers.iter_mut().enumerate() {
            let key = format!("killed/{at}");
            let object = content(&store, &key).await;
            let found = pattern_number(&object);
            assert!(found >= *number, "an object has an older version");
            *number = found + 1;
            store
                .replace(&key, pattern(*number), &object.etag)
                .await
                .unwrap();
        }
    }
    let keys = pages(&store, "", 100).await;
    assert!(
        keys.iter()
            .all(|key| key.starts_with("killed/") || key.starts_with("fresh/")),
        "{keys:?}"
    );
}

/// Writes the files of a catalog with this many streams.
fn write_catalog(folder: &Path, streams: usize) {
    for at in 0..streams {
        let name = folder.join(format!("catalog/c/{at:06}"));
        std::fs::create_dir_all(&name).unwrap();
        std::fs::write(name.join("!1"), [0; 16]).unwrap();
    }
}

#[tokio::test]
async fn changes_of_a_large_folder_are_listed_at_once() {
    let folder = tempfile::tempdir().unwrap();
    write_catalog(folder.path(), 600);
    let store = LocalStore::new(folder.path());
    let prefix = "catalog/c/";
    assert_eq!(pages(&store, prefix, 100).await.len(), 600);
    // Now the folder has not changed for so long that it is remembered.
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(pages(&store, prefix, 100).await.len(), 600);
    LocalStore::new(folder.path())
        .put("catalog/c/000100/!2", bytes("x"))
        .await
        .unwrap();
    LocalStore::new(folder.path())
        .put("catalog/c/0001000/!1", bytes("x"))
        .await
        .unwrap();
    assert_eq!(pages(&store, prefix, 100).await.len(), 602);
    store.delete("catalog/c/000300/!1").await.unwrap();
    assert_eq!(pages(&store, prefix, 100).await.len(), 601);
}

#[tokio::test]
async fn old_temporary_files_are_removed_by_the_first_write() {
    let folder = tempfile::tempdir().unwrap();
    LocalStore::new(folder.path())
        .put("k", bytes("x"))
        .await
        .unwrap();
    let temporary = folder.path().join(".leat/tmp");
    let old = temporary.join("old");
    let young = temporary.join("young");
    std::fs::write(&young, "x").unwrap();
    let file = std::fs::File::create(&old).unwrap();
    file.set_modified(std::time::UNIX_EPOCH + Duration::from_secs(1_000_000))
        .unwrap();
    let store = LocalStore::new(folder.path());
    store.put("k", bytes("y")).await.unwrap();
    assert!(!old.exists() && young.exists());
    assert_eq!(list(&store, "", None, 10).await, ["k"]);
    assert!(is_refused(&store.put(".leat/tmp/x", bytes("x")).await));
}

#[tokio::test]
async fn a_sweep_removes_a_temporary_file_that_was_young_at_the_first_write() {
    let folder = tempfile::tempdir().unwrap();
    let store = Arc::new(LocalStore::new(folder.path()));
    store.put("k", bytes("x")).await.unwrap();
    let left = folder.path().join(".leat/tmp/left");
    let file = std::fs::File::create(&left).unwrap();
    let sweeper = Sweeper::new(
        Service::new(store, Clock::system(), Default::default()),
        Default::default(),
    );
    Box::pin(sweeper.sweep(None)).await.unwrap();
    assert!(left.exists());
    file.set_modified(std::time::UNIX_EPOCH + Duration::from_secs(1_000_000))
        .unwrap();
    Box::pin(sweeper.sweep(None)).await.unwrap();
    assert!(!left.exists());
}

#[tokio::test]
async fn reading_a_local_folder_creates_nothing() {
    let parent = tempfile::tempdir().unwrap();
    let folder = parent.path().join("store");
    let store = LocalStore::new(&folder);
    assert!(store.get("k").await.unwrap().is_none());
    assert!(store.get_range("k", 0..1).await.unwrap().is_none());
    assert!(list(&store, "", None, 10).await.is_empty());
    assert!(!folder.exists());
    store.put("k", bytes("x")).await.unwrap();
    assert!(folder.join("k").exists());
}

#[tokio::test]
async fn a_file_that_was_cut_off_is_an_object_without_content() {
    let folder = tempfile::tempdir().unwrap();
    let store = LocalStore::new(folder.path());
    store.put("k", bytes("content")).await.unwrap();
    std::fs::File::options()
        .write(true)
        .open(folder.path().join("k"))
        .unwrap()
        .set_len(5)
        .unwrap();
    assert_eq!(list(&store, "", None, 10).await, ["k"]);
    let object = store.get("k").await.unwrap().unwrap();
    assert!(object.bytes.is_empty());
    store
        .replace("k", bytes("new"), &object.etag)
        .await
        .unwrap();
    assert_eq!(store.get("k").await.unwrap().unwrap().bytes, "new");
}

#[tokio::test]
async fn errors_of_a_local_folder_name_the_file_and_the_problem() {
    use std::error::Error as _;
    let folder = tempfile::tempdir().unwrap();
    let store = LocalStore::new(folder.path());
    store.put("file", bytes("x")).await.unwrap();
    store.put("folder/file", bytes("x")).await.unwrap();
    let long = "k".repeat(256);
    let table = [
        ("file/below", "is a file, not a folder"),
        ("folder", "is a folder"),
        (&long, "longer than"),
    ];
    for (key, expected) in table {
        let error = store.put(key, bytes("y")).await.unwrap_err();
        let said = error.source().unwrap().to_string();
        assert!(
            matches!(error, Error::Refused { .. }) && said.contains(expected),
            "{key}: {error}: {said}"
        );
    }
    let error = LocalStore::new(&folder.path().join("file"))
        .put("k", bytes("x"))
        .await
        .unwrap_err();
    assert!(matches!(error, Error::Refused { .. }), "{error}");
    assert!(
        error.source().unwrap().to_string().contains("not a folder"),
        "{error}"
    );
    assert_eq!(
        std::fs::read_dir(folder.path().join(".leat/tmp"))
            .unwrap()
            .count(),
        0,
        "no leftovers"
    );
}

#[cfg(unix)]
#[tokio::test]
async fn a_folder_that_cannot_be_created_is_refused_without_retries() {
    use std::error::Error as _;
    let parent = tempfile::tempdir().unwrap();
    let folder = parent.path().join("dangling");
    std::os::unix::fs::symlink(parent.path().join("missing"), &folder).unwrap();
    let error = LocalStore::new(&folder)
        .put("k", bytes("x"))
        .await
        .unwrap_err();
    assert!(matches!(error, Error::Refused { .. }), "{error}");
    assert!(
        error
            .source()
            .unwrap()
            .to_string()
            .starts_with("cannot create"),
        "{error}"
    );
}
