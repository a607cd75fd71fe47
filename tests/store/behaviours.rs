//! The behaviour that every store backend must have.

use std::assert_matches;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use leat::storage::startup::{self, OpenMode};
use leat::store::{ETag, Error, Fetched, ListQuery, Metered, S3Options, open, probe};
use leat::types::time::{Clock, Deadline, monotonic};

use crate::{Backend, bytes, content, is_conflict, is_refused, list, pages, put_all};

/// Sends a conditional write again if it got no answer. MinIO closes the connection after a 412 without notice, and never
/// reads the next request on it. A write that did take effect would meet itself, and fail its test.
async fn answered<F: Future<Output = Result<ETag, Error>>>(
    write: impl Fn() -> F,
) -> Result<ETag, Error> {
    for _ in 0..10 {
        match write().await {
            Err(Error::Indefinite { .. }) => {}
            answer => return answer,
        }
    }
    write().await
}

pub(crate) async fn get_returns_what_put_wrote(store: &Backend) {
    let etag = store.put("a/b", bytes("one")).await.unwrap();
    let object = content(&**store, "a/b").await;
    assert_eq!((object.bytes, object.etag), (bytes("one"), etag));
}

pub(crate) async fn every_read_of_a_missing_object_returns_none(store: &Backend) {
    store.put("there/below", bytes("x")).await.unwrap();
    for key in ["nothing", "no/such/thing", "there", "there/below/too"] {
        assert!(store.get(key).await.unwrap().is_none(), "{key}");
        assert!(
            store.get_range(key, 0..10).await.unwrap().is_none(),
            "{key}"
        );
        assert!(store.get_range(key, 3..3).await.unwrap().is_none(), "{key}");
        let etag = ETag::new("\"0123\"".to_owned());
        assert!(
            matches!(
                store.get_if_changed(key, &etag).await.unwrap(),
                Fetched::Absent
            ),
            "{key}"
        );
    }
}

pub(crate) async fn an_empty_object_exists(store: &Backend) {
    let etag = store.create("empty", Bytes::new()).await.unwrap();
    let object = content(&**store, "empty").await;
    assert_eq!((object.bytes.len(), &object.etag), (0, &etag));
    assert_matches!(
        store.get_if_changed("empty", &etag).await.unwrap(),
        Fetched::Unchanged
    );
    assert_eq!(
        store.get_range("empty", 0..10).await.unwrap().unwrap(),
        Bytes::new()
    );
    let listed = store
        .list(ListQuery {
            prefix: "empty".to_owned(),
            start_after: None,
            limit: 1,
        })
        .await
        .unwrap();
    assert_eq!(listed[0].size, 0);
}

pub(crate) async fn a_large_object_is_read_completely(store: &Backend) {
    let large: Bytes = (0..4 * 1024 * 1024_u32)
        .map(|at| at.wrapping_mul(2_654_435_761).to_le_bytes()[3])
        .collect();
    store.put("large", large.clone()).await.unwrap();
    assert_eq!(content(&**store, "large").await.bytes, large);
    let part = store
        .get_range("large", 1_000_000..3_000_000)
        .await
        .unwrap()
        .unwrap();
    assert_eq!(part, large.slice(1_000_000..3_000_000));
    let listed = store
        .list(ListQuery {
            prefix: "la".to_owned(),
            start_after: None,
            limit: 9,
        })
        .await
        .unwrap();
    assert_eq!(listed[0].size, 4 * 1024 * 1024);
}

pub(crate) async fn get_if_changed_distinguishes_unchanged_changed_and_absent(store: &Backend) {
    let first = store.create("k", bytes("one")).await.unwrap();
    assert_matches!(
        store.get_if_changed("k", &first).await.unwrap(),
        Fetched::Unchanged
    );
    let second = store.replace("k", bytes("two"), &first).await.unwrap();
    match store.get_if_changed("k", &first).await.unwrap() {
        Fetched::Changed(object) => {
            assert_eq!((object.bytes, object.etag), (bytes("two"), second.clone()));
        }
        other => panic!("{other:?}"),
    }
    store.delete("k").await.unwrap();
    assert_matches!(
        store.get_if_changed("k", &second).await.unwrap(),
        Fetched::Absent
    );
}

pub(crate) async fn ranges_are_clipped_to_the_object(store: &Backend) {
    store.put("digits", bytes("0123456789")).await.unwrap();
    let table = [
        (0..10, "0123456789"),
        (2..5, "234"),
        (9..10, "9"),
        (7..100, "789"),
        (0..u64::MAX, "0123456789"),
        (10..20, ""),
        (500..600, ""),
        (4..4, ""),
    ];
    for (range, expected) in table {
        let found = store
            .get_range("digits", range.clone())
            .await
            .unwrap()
            .unwrap();
        assert_eq!(found, bytes(expected), "{range:?}");
    }
}

pub(crate) async fn create_succeeds_once(store: &Backend) {
    let etag = store.create("k", bytes("one")).await.unwrap();
    assert!(is_conflict(&store.create("k", bytes("two")).await));
    let object = content(&**store, "k").await;
    assert_eq!((object.bytes, object.etag), (bytes("one"), etag));
}

pub(crate) async fn create_succeeds_again_after_a_delete(store: &Backend) {
    store.create("k", bytes("one")).await.unwrap();
    store.delete("k").await.unwrap();
    store.create("k", bytes("two")).await.unwrap();
    assert_eq!(content(&**store, "k").await.bytes, bytes("two"));
}

pub(crate) async fn replace_succeeds_for_the_current_etag_only(store: &Backend) {
    let first = store.create("k", bytes("one")).await.unwrap();
    let second = store.replace("k", bytes("two"), &first).await.unwrap();
    assert_ne!(first, second);
    assert!(is_conflict(
        &store.replace("k", bytes("three"), &first).await
    ));
    let foreign = ETag::new("\"0123456789abcdef0123456789abcdef\"".to_owned());
    assert!(is_conflict(
        &answered(|| store.replace("k", bytes("three"), &foreign)).await
    ));
    assert_eq!(content(&**store, "k").await.bytes, bytes("two"));
    store.replace("k", bytes("three"), &second).await.unwrap();
}

pub(crate) async fn replace_of_a_missing_key_is_a_conflict(store: &Backend) {
    let etag = store.create("k", bytes("one")).await.unwrap();
    assert!(is_conflict(
        &store.replace("other", bytes("x"), &etag).await
    ));
    assert!(is_conflict(
        &store.replace("no/such/folder", bytes("x"), &etag).await
    ));
    store.delete("k").await.unwrap();
    assert!(is_conflict(&store.replace("k", bytes("x"), &etag).await));
    assert!(list(&**store, "", None, 10).await.is_empty());
}

pub(crate) async fn put_changes_the_etag(store: &Backend) {
    let first = store.create("k", bytes("one")).await.unwrap();
    let second = store.put("k", bytes("two")).await.unwrap();
    assert!(is_conflict(&store.replace("k", bytes("x"), &first).await));
    answered(|| store.replace("k", bytes("three"), &second))
        .await
        .unwrap();
}

pub(crate) async fn put_and_get_return_the_same_etag(store: &Backend) {
    for _ in 0..3 {
        let etag = store.put("k", bytes("same")).await.unwrap();
        assert_eq!(content(&**store, "k").await.etag, etag);
    }
}

pub(crate) async fn a_copy_is_independent_of_its_source(store: &Backend) {
    for (name, size) in [("small", 10), ("none", 0), ("large", 9 * 1024 * 1024)] {
        let from = format!("a/{name}");
        let to = format!("b/c/{name}");
        let whole: Bytes = (0..size).map(|n: u32| (n % 251) as u8).collect();
        store.put(&from, whole.clone()).await.unwrap();
        assert!(store.copy(&from, &to).await.unwrap(), "{name}");
        assert_eq!(
            store.put(&from, bytes("changed")).await.map(|_| ()).ok(),
            Some(())
        );
        assert!(content(&**store, &to).await.bytes == whole, "{name}");
        store.delete(&from).await.unwrap();
        let copy = content(&**store, &to).await;
        assert!(copy.bytes == whole, "{name}");
        // The copy has its own ETag and its own time.
        let next = store.replace(&to, bytes("next"), &copy.etag).await.unwrap();
        assert_eq!(content(&**store, &to).await.etag, next);
        assert!(copy.last_modified_ms.abs_diff(Clock::system().local_ms()) < 60_000);
    }
    assert_eq!(
        list(&**store, "", None, 10).await,
        ["b/c/large", "b/c/none", "b/c/small"]
    );
}

pub(crate) async fn copying_a_missing_object_copies_nothing(store: &Backend) {
    assert!(!store.copy("never/was", "b").await.unwrap());
    assert!(store.get("b").await.unwrap().is_none());
    store.put("a", bytes("x")).await.unwrap();
    assert!(is_refused(&store.copy("a", "b//c").await));
    assert!(is_refused(&store.copy("../a", "b").await));
}

pub(crate) async fn delete_is_idempotent(store: &Backend) {
    store.put("a/k", bytes("x")).await.unwrap();
    store.delete("a/k").await.unwrap();
    store.delete("a/k").await.unwrap();
    store.delete("never/was").await.unwrap();
    assert!(store.get("a/k").await.unwrap().is_none());
}

pub(crate) async fn keys_can_have_900_bytes(store: &Backend) {
    // 900 bytes leave room for a prefix within the 1,024 bytes of S3.
    let key = vec!["k".repeat(199); 5]
        .join("/")
        .get(..900)
        .unwrap()
        .to_owned();
    let etag = store.create(&key, bytes("x")).await.unwrap();
    assert_eq!(content(&**store, &key).await.etag, etag);
    assert_eq!(list(&**store, &key[..850], None, 10).await, [key.as_str()]);
    store.replace(&key, bytes("y"), &etag).await.unwrap();
    store.delete(&key).await.unwrap();
}

pub(crate) async fn keys_that_some_stores_do_not_support_are_refused(store: &Backend) {
    let long = "k".repeat(1_025);
    for key in [
        "", "/a", "a/", "a//b", "a/./b", "../a", "a b", "a\\b", "ä", "a%20b", "a\0b", &long,
    ] {
        assert!(is_refused(&store.put(key, bytes("x")).await), "{key}");
        assert!(is_refused(&store.create(key, bytes("x")).await), "{key}");
        assert!(is_refused(&store.get(key).await), "{key}");
        assert!(is_refused(&store.get_range(key, 0..1).await), "{key}");
        assert!(is_refused(&store.delete(key).await), "{key}");
    }
    for prefix in ["../", "/", "a//b", "a b", "./a"] {
        let query = ListQuery {
            prefix: prefix.to_owned(),
            start_after: None,
            limit: 10,
        };
        assert!(is_refused(&store.list(query).await), "{prefix}");
    }
}

pub(crate) async fn objects_have_the_time_of_their_last_write(store: &Backend) {
    store.put("k", bytes("x")).await.unwrap();
    let now_ms = Clock::system().local_ms();
    let read = content(&**store, "k").await.last_modified_ms;
    let listed = store
        .list(ListQuery {
            prefix: "k".to_owned(),
            start_after: None,
            limit: 1,
        })
        .await
        .unwrap();
    for written_ms in [read, listed[0].last_modified_ms] {
        assert!(
            written_ms.abs_diff(now_ms) < 10_000,
            "{written_ms} is not about {now_ms}"
        );
    }
}

pub(crate) async fn a_read_returns_the_current_time_of_the_store(store: &Backend) {
    store.put("k", bytes("x")).await.unwrap();
    tokio::time::sleep(Duration::from_millis(2_100)).await;
    let object = content(&**store, "k").await;
    let response_date_ms = object
        .response_date_ms
        .expect("all these stores send the date");
    assert!(response_date_ms.abs_diff(Clock::system().local_ms()) < 2_000);
    assert!(
        response_date_ms - object.last_modified_ms > 1_000,
        "it is not the time of the write"
    );
}

/// Keys in byte order. There is never both `a` and `a/…`, which a local folder cannot store.
const ORDERED: [&str; 14] = [
    "n/A/x", "n/a!/x", "n/a-b", "n/a-b!", "n/a-c/x", "n/a.b/x", "n/a/!1", "n/a/!2", "n/a/b/!1",
    "n/a0", "n/a_b/x", "n/aa/x", "n/b", "n/ba",
];

async fn put_ordered(store: &Backend) {
    let mut keys: Vec<String> = ORDERED.iter().map(|key| (*key).to_owned()).collect();
    keys.extend(["m/z", "n0", "o/a"].map(str::to_owned));
    keys.reverse();
    put_all(&**store, &keys).await;
}

pub(crate) async fn lists_are_in_byte_order(store: &Backend) {
    put_ordered(store).await;
    assert_eq!(list(&**store, "n/", None, 100).await, ORDERED);
    assert_eq!(list(&**store, "", None, 100).await.len(), ORDERED.len() + 3);
    assert_eq!(list(&**store, "n/", None, 3).await, ORDERED[..3]);
    assert!(list(&**store, "n/", None, 0).await.is_empty());
}

pub(crate) async fn list_prefixes_need_not_end_at_a_slash(store: &Backend) {
    put_ordered(store).await;
    for prefix in [
        "n", "n/", "n/a", "n/a-", "n/a-b", "n/a/", "n/a/!", "n/a/b", "n/b", "n/zz", "x/y/z",
        "n/b/x",
    ] {
        let mut expected: Vec<&str> = ORDERED
            .iter()
            .copied()
            .filter(|key| key.starts_with(prefix))
            .collect();
        expected.extend(["n0"].iter().filter(|key| key.starts_with(prefix)));
        assert_eq!(
            list(&**store, prefix, None, 100).await,
            expected,
            "{prefix}"
        );
    }
}

pub(crate) async fn start_after_does_not_need_to_exist(store: &Backend) {
    put_ordered(store).await;
    let afters = [
        "a", "n", "n/", "n/a", "n/a-", "n/a-b", "n/a-b0", "n/a-c", "n/a-c/x", "n/a/", "n/a/b/zz",
        "n/b", "z",
    ];
    for after in afters.into_iter().chain(ORDERED) {
        for prefix in ["n/", "n/a", "n/a/"] {
            let wanted = |key: &&str| key.starts_with(prefix) && *key > after;
            let expected: Vec<&str> = ORDERED.iter().copied().filter(wanted).collect();
            assert_eq!(
                list(&**store, prefix, Some(after), 100).await,
                expected,
                "{prefix} after {after}"
            );
            let first = list(&**store, prefix, Some(after), 1).await;
            assert_eq!(
                first,
                expected[..expected.len().min(1)],
                "{prefix} after {after}, one"
            );
        }
    }
}

pub(crate) async fn pages_of_one_key_list_each_key_once(store: &Backend) {
    put_ordered(store).await;
    assert_eq!(pages(&**store, "n/", 1).await, ORDERED);
    assert_eq!(pages(&**store, "n/", ORDERED.len()).await, ORDERED);
}

pub(crate) async fn pages_list_thousands_of_keys_once(store: &Backend) {
    let keys: BTreeSet<String> = (0..store.keys)
        .map(|at| format!("many/{:02}/{at}", at % 7))
        .collect();
    let keys: Vec<String> = keys.into_iter().collect();
    put_all(&**store, &keys).await;
    for limit in [store.keys + 1, 1_000, 333] {
        assert!(pages(&**store, "many/", limit).await == keys, "by {limit}");
    }
}

pub(crate) async fn changes_between_pages_do_not_skip_other_keys(store: &Backend) {
    let stable: Vec<String> = (0..20).map(|at| format!("p/{at:02}-s")).collect();
    put_all(&**store, &stable).await;
    let mut seen: Vec<String> = Vec::new();
    let mut after: Option<String> = None;
    loop {
        let page = list(&**store, "p/", after.as_deref(), 3).await;
        let Some(last) = page.last().cloned() else {
            break;
        };
        store
            .put(&format!("p/{}-a", seen.len()), bytes("x"))
            .await
            .unwrap();
        if !last.ends_with("-s") {
            store.delete(&last).await.unwrap();
        }
        seen.extend(page);
        after = Some(last);
        assert!(seen.len() < 100, "the listing ends");
    }
    seen.retain(|key| key.ends_with("-s"));
    assert_eq!(seen, stable);
}

pub(crate) async fn deleted_keys_are_not_listed(store: &Backend) {
    for key in ["f/g/h/a", "f/g/h/b"] {
        store.put(key, bytes("x")).await.unwrap();
    }
    store.delete("f/g/h/a").await.unwrap();
    assert_eq!(list(&**store, "", None, 10).await, ["f/g/h/b"]);
    store.delete("f/g/h/b").await.unwrap();
    assert!(list(&**store, "", None, 10).await.is_empty());
    store.create("f/g/h/a", bytes("x")).await.unwrap();
}

pub(crate) async fn one_of_several_concurrent_replaces_succeeds(backend: &Backend) {
    let mut current = backend.create("race", bytes("start")).await.unwrap();
    for round in 0..backend.rounds {
        let writers = (0..backend.writers).map(|writer| {
            let store = Arc::clone(&backend.store);
            let etag = current.clone();
            tokio::spawn(async move {
                answered(|| store.replace("race", format!("{round} {writer}").into(), &etag)).await
            })
        });
        let answers: Vec<_> = join_all(writers)
            .await
            .into_iter()
            .map(Result::unwrap)
            .collect();
        let winners: Vec<usize> = (0..answers.len())
            .filter(|at| answers[*at].is_ok())
            .collect();
        assert_eq!(winners.len(), 1, "round {round}");
        assert_eq!(
            answers.iter().filter(|answer| is_conflict(answer)).count(),
            backend.writers - 1
        );
        let object = content(&**backend, "race").await;
        assert_eq!(object.bytes, format!("{round} {}", winners[0]));
        current = object.etag;
        assert_eq!(answers[winners[0]].as_ref().unwrap(), &current);
    }
}

pub(crate) async fn one_of_several_concurrent_creates_succeeds(backend: &Backend) {
    for round in 0..backend.rounds {
        let key = format!("first/{round}");
        let writers = (0..backend.writers).map(|writer| {
            let store = Arc::clone(&backend.store);
            let key = key.clone();
            tokio::spawn(
                async move { answered(|| store.create(&key, writer.to_string().into())).await },
            )
        });
        let answers: Vec<_> = join_all(writers)
            .await
            .into_iter()
            .map(Result::unwrap)
            .collect();
        assert_eq!(
            answers.iter().filter(|answer| answer.is_ok()).count(),
            1,
            "round {round}"
        );
        assert_eq!(
            answers.iter().filter(|answer| is_conflict(answer)).count(),
            backend.writers - 1
        );
    }
}

pub(crate) async fn every_backend_passes_the_consistency_probe(backend: &Backend) {
    let metered = Metered::new(Arc::clone(&backend.store));
    let begun = monotonic();
    let (store_ms, _quirks) = probe(&metered, "suite", Deadline::after(Duration::from_secs(20)))
        .await
        .unwrap();
    assert!(store_ms.abs_diff(Clock::system().local_ms()) < 5_000);
    assert!(list(&**backend, "meta/", None, 10).await.is_empty());
    eprintln!(
        "the probe took {:?} and {:?}",
        begun.elapsed(),
        metered.counts()
    );
}

pub(crate) async fn a_recorded_probe_is_not_repeated(backend: &Backend) {
    let store = Metered::new(Arc::clone(&backend.store));
    let first = startup::open(&store, "here", OpenMode::ReuseProbe, &Clock::system())
        .await
        .unwrap();
    assert!(first.was_probed && first.was_recorded);
    // After this time, the record's own time is too old to set a clock.
    tokio::time::sleep(Duration::from_millis(2_100)).await;
    let before = store.counts();
    let begun = monotonic();
    let wrong = Clock::manual(1_000_000);
    let second = startup::open(&store, "here", OpenMode::ReuseProbe, &wrong)
        .await
        .unwrap();
    assert_eq!(
        (second.was_probed, second.was_recorded, second.record),
        (false, false, first.record)
    );
    let asked = store.counts() - before;
    assert_eq!((asked.get, asked.total()), (1, 1));
    assert!(
        wrong.now_ms().abs_diff(Clock::system().local_ms()) < 2_000,
        "the clock was synchronized"
    );
    eprintln!("the record was read in {:?}", begun.elapsed());
}

#[tokio::test]
async fn the_probe_reports_why_a_store_cannot_be_reached() {
    let closed = std::net::TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let options = S3Options::at(&format!("http://{closed}"), "test", "test");
    let store = open(&"s3://nowhere".parse().unwrap(), &options).unwrap();
    let error = probe(
        store.as_ref(),
        "suite",
        Deadline::after(Duration::from_secs(2)),
    )
    .await
    .unwrap_err();
    assert!(error.to_string().contains(&closed.to_string()), "{error}");
}
