//! Today's code lists, reads, appends to, sweeps and verifies the store of each release.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use leat::api::{ApiOptions, Auth, RootToken};
use leat::cli::inspect::Listing;
use leat::cli::inspect::{Inspector, Report};
use leat::runtime::progress::Progress;
use leat::service::{Options, Service};
use leat::storage::format::store_record::StoreRecord;
use leat::storage::startup::{self, NamedStore, OpenMode};
use leat::storage::{key, placement::Placement};
use leat::store::{LocalStore, Store, WithExpress, list_all};
use leat::sweeper::{self, Sweeper};
use leat::types::time::Clock;
use serde_json::{Value, json};

use crate::fake_store::timed;
use crate::fixture::{
    BASIN, BUCKET_URL, Contents, Fixture, ROOT_TOKEN, Recorded, in_basin, produce,
};
use crate::support::client::{Client, router_with_webhooks};
use crate::support::extent::runs_all_cases;

/// The fixtures, oldest first.
const RELEASES: [&str; 34] = [
    "8bc9126",
    "87075dc",
    "67c712e",
    "67c712e-folder",
    "b62a749",
    "b62a749-folder",
    "ac5da25",
    "ac5da25-folder",
    "f79ee431",
    "f79ee431-folder",
    "37e94525",
    "37e94525-folder",
    "d4960d93",
    "d4960d93-folder",
    "ae76cd5e",
    "ae76cd5e-folder",
    "a63531e8",
    "a63531e8-folder",
    "5e423c38",
    "5e423c38-folder",
    "38848ca3",
    "38848ca3-folder",
    "d72cf235",
    "d72cf235-folder",
    "52dd0874",
    "52dd0874-folder",
    "6b754bbc",
    "6b754bbc-folder",
    "484f20bd",
    "484f20bd-folder",
    "0.2.0",
    "0.2.0-folder",
    "0.3.0",
    "0.3.0-folder",
];
pub(crate) const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// The oldest and the newest of these fixtures, unless all cases are to run.
fn to_check(releases: &[&'static str]) -> Vec<&'static str> {
    match releases {
        [oldest, .., newest] if !runs_all_cases() => vec![oldest, newest],
        all => all.to_vec(),
    }
}

/// The fixtures that have feeds, subscriptions and a backup.
pub(crate) fn later_releases() -> Vec<&'static str> {
    to_check(&RELEASES[2..])
}

/// The fixtures that also have an event index, an erasure and parked events.
pub(crate) fn releases_with_events() -> Vec<&'static str> {
    to_check(&RELEASES[4..])
}

/// The fixtures that also have a saved state, a delay, and credentials that are limited to a query.
pub(crate) fn releases_with_states() -> Vec<&'static str> {
    to_check(&RELEASES[6..])
}

/// The fixtures that also have a list of erased positions, and a token with `only_events`.
pub(crate) fn releases_with_marks() -> Vec<&'static str> {
    to_check(&RELEASES[8..])
}

/// The fixtures that also have a state that has outlived an erasure.
pub(crate) fn releases_with_lasting_states() -> Vec<&'static str> {
    to_check(&RELEASES[10..])
}

/// The fixtures that also have timers, and an erasure after a parked event.
pub(crate) fn releases_with_timers() -> Vec<&'static str> {
    to_check(&RELEASES[12..])
}

/// The fixtures in which that erasure has left the answer of a receiver.
pub(crate) fn releases_with_left_answers() -> Vec<&'static str> {
    to_check(&RELEASES[12..14])
}

/// The fixtures that also have a subscription with a warning.
pub(crate) fn releases_with_warnings() -> Vec<&'static str> {
    to_check(&RELEASES[14..])
}

/// The fixtures that also have a subscription for a handler in the process.
pub(crate) fn releases_with_handlers() -> Vec<&'static str> {
    to_check(&RELEASES[16..])
}

/// The fixtures that also have an event at which the leases of a handler have expired.
pub(crate) fn releases_with_expired_leases() -> Vec<&'static str> {
    to_check(&RELEASES[18..])
}

/// The fixtures that also have the notes for repairs: of a new history, and of a deleted stream with a fork.
fn releases_with_notes() -> &'static [&'static str] {
    &RELEASES[20..]
}

/// The fixtures that also have waiting timers in a feed.
pub(crate) fn releases_with_feed_timers() -> Vec<&'static str> {
    to_check(&RELEASES[24..])
}

/// The store of a fixture, with a clock that begins when it was written.
pub(crate) struct Upgraded {
    pub(crate) fixture: Fixture,
    pub(crate) store: WithExpress,
    record: StoreRecord,
    pub(crate) clock: Clock,
}

/// The main store and the express store of these contents. Files have the real time, so tests continue on a copy in memory.
pub(crate) async fn in_memory(
    contents: &Contents,
    clock: &Clock,
) -> (Arc<dyn Store>, Arc<dyn Store>) {
    let bucket = timed(clock);
    let local = timed(clock);
    let folder = tempfile::tempdir().unwrap();
    for (key, content) in &contents.objects {
        bucket
            .put(key, BASE64_STANDARD.decode(content).unwrap().into())
            .await
            .unwrap();
    }
    contents.unpack(folder.path());
    let files = LocalStore::new(folder.path());
    for listed in list_all(&files, String::new()).await.unwrap() {
        local
            .put(
                &listed.key,
                files.get(&listed.key).await.unwrap().unwrap().bytes,
            )
            .await
            .unwrap();
    }
    if contents.objects.is_empty() {
        (local, bucket)
    } else {
        (bucket, local)
    }
}

impl Upgraded {
    pub(crate) async fn open(release: &str) -> Self {
        let fixture = Fixture::load(release);
        let clock = Clock::manual(fixture.written_ms);
        let (main, express) = in_memory(&fixture.store, &clock).await;
        let open = async |store: &Arc<dyn Store>, url: &str| {
            let opened = startup::open(&**store, "memory", OpenMode::Existing, &Clock::system())
                .await
                .unwrap();
            NamedStore {
                store: store.clone(),
                record: opened.record,
                url: url.to_owned(),
            }
        };
        let named = open(&main, BUCKET_URL).await;
        if let Some(known) = &named.record.express {
            startup::check_express(
                &named,
                Some(&open(&express, &known.url).await),
                OpenMode::Existing,
            )
            .await
            .unwrap();
        }
        Self {
            fixture,
            store: WithExpress::new(main, express, key::EXPRESS),
            record: named.record,
            clock,
        }
    }

    /// A new store with the same clock.
    pub(crate) async fn empty(&self) -> Self {
        let (main, express) = in_memory(&Contents::default(), &self.clock).await;
        let opened = startup::open(&*main, "memory", OpenMode::Probe, &Clock::system())
            .await
            .unwrap();
        let store = WithExpress::new(main, express, key::EXPRESS);
        Self {
            fixture: Fixture::default(),
            store,
            record: opened.record,
            clock: self.clock.clone(),
        }
    }

    /// A process without caches.
    pub(crate) fn service(&self) -> Service {
        let mut options = Options::default();
        options.engine.has_express_store = self.record.express.is_some();
        Service::new(Arc::new(self.store.clone()), self.clock.clone(), options)
    }

    /// A client of such a process.
    pub(crate) fn client(&self) -> Client {
        self.client_of(self.service())
    }

    pub(crate) fn client_of(&self, service: Service) -> Client {
        let auth = Auth::Token(RootToken::new(ROOT_TOKEN).unwrap());
        let options = ApiOptions {
            auth,
            clock: self.clock.clone(),
            ..ApiOptions::default()
        };
        Client::of_router(router_with_webhooks(service, options), BASIN).with_token(ROOT_TOKEN)
    }

    fn inspector(&self) -> Inspector {
        let store = Placement::new(Arc::new(self.store.clone().read_only()));
        Inspector::new(Arc::new(store), self.record.clone(), Clock::system())
    }

    pub(crate) async fn problems(&self) -> Vec<String> {
        self.inspector()
            .verify(None, None, Progress::default())
            .await
            .unwrap()
            .problems
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    /// Sweeps four times, with this time before each, and verifies the store.
    pub(crate) async fn sweep(&self, every_ms: u64) {
        for _ in 0..4 {
            self.clock.advance_ms(every_ms);
            let report = Sweeper::new(self.service(), sweeper::Options::default())
                .sweep(None)
                .await
                .unwrap();
            assert!(report.is_successful(), "{report}");
        }
        assert_eq!(self.problems().await, [""; 0]);
    }

    pub(crate) async fn keys(&self, prefix: &str) -> Vec<String> {
        list_all(&self.store, prefix.to_owned())
            .await
            .unwrap()
            .into_iter()
            .map(|listed| listed.key)
            .collect()
    }

    /// Keys of the objects that contain a text.
    pub(crate) async fn holders(&self, text: &str) -> Vec<String> {
        let mut keys = Vec::new();
        for key in self.keys("").await {
            let object = self.store.get(&key).await.unwrap().unwrap();
            if String::from_utf8_lossy(&object.bytes).contains(text) {
                keys.push(key);
            }
        }
        keys
    }

    async fn assert_same_answers(&self) {
        let client = self.client();
        for Recorded {
            basin,
            path,
            response,
        } in &self.fixture.answers
        {
            assert_contains(
                &Recorded::get(&client, basin, path).await.response,
                response,
                path,
            );
        }
    }
}

/// Asserts that two values are equal, except for fields that were added.
pub(crate) fn assert_contains(now: &Value, then: &Value, at: &str) {
    match (now, then) {
        (Value::Object(_), Value::Object(fields)) => {
            for (name, then) in fields {
                assert_contains(&now[name], then, &format!("{at} {name}"));
            }
        }
        (Value::Array(now), Value::Array(then)) => {
            assert_eq!(now.len(), then.len(), "{at}");
            now.iter()
                .zip(then)
                .for_each(|(now, then)| assert_contains(now, then, at));
        }
        _ => assert_eq!(now, then, "{at}"),
    }
}

#[apply(simulated_test!)]
async fn lists_and_reads_have_the_answers_of_the_release_also_after_sweeps() {
    for release in to_check(&RELEASES) {
        let store = Upgraded::open(release).await;
        store.assert_same_answers().await;
        assert_eq!(store.problems().await, [""; 0]);
        store.sweep(2 * DAY_MS).await;
        store.assert_same_answers().await;
    }
}

#[apply(simulated_test!)]
async fn every_stream_continues_where_the_release_has_stopped() {
    for release in to_check(&RELEASES) {
        let store = Upgraded::open(release).await;
        let client = store.client();
        let mut reads = Vec::new();
        for Recorded {
            basin,
            path,
            response,
        } in &store.fixture.answers
        {
            let Some(records) = path.strip_suffix("/tail") else {
                continue;
            };
            let tail = &response["body"]["tail"]["seq_num"];
            let input = json!({"records": [{"body": "new"}], "match_seq_num": tail});
            in_basin(client.root("POST", records), basin)
                .json(&input)
                .send()
                .await
                .is(200);
            reads.push((basin, format!("{records}?seq_num={tail}")));
        }
        let fenced = json!({"records": [{"body": "x"}], "fencing_token": "other"});
        assert_eq!(
            client.append("short/é", fenced).await.is(412).json()["fencing_token_mismatch"],
            "writer"
        );
        produce(&client, 0).send().await.is(204);
        produce(&client, 1).send().await.is(200);
        store.sweep(2 * DAY_MS).await;
        let client = store.client();
        assert!(reads.len() >= 6);
        for (basin, path) in reads {
            assert_eq!(
                in_basin(client.root("GET", &path), basin)
                    .send()
                    .await
                    .bodies(),
                ["new"],
                "{path}"
            );
        }
        let lobby = client
            .root("GET", "/ds/rooms/lobby?offset=0000000000000002")
            .send()
            .await;
        assert_eq!(lobby.json(), json!([3, 0, 1]));
    }
}

#[apply(simulated_test!)]
async fn nothing_is_left_of_deleted_and_expired_streams() {
    for release in to_check(&RELEASES) {
        let store = Upgraded::open(release).await;
        assert!(
            store.keys("index/").await.len() >= 2,
            "of a live and of a deleted stream"
        );
        let client = store.client();
        if !RELEASES[..2].contains(&release) {
            client
                .root("DELETE", &format!("/v1/basins/{BASIN}"))
                .send()
                .await
                .is(403);
            let lift = client.put(&format!("/basins/{BASIN}/protection"));
            lift.json(&json!({"protected": false})).send().await.is(200);
            for path in [
                "/v1/buckets/chats/feed",
                "/ds/chats/1",
                "/ds/chats/wakes",
                "/ds/chats",
            ] {
                client.root("DELETE", path).send().await.is(204);
            }
        }
        let basins = store
            .fixture
            .answers
            .iter()
            .map(|answer| answer.path.as_str());
        for path in basins.filter(|path| {
            path.strip_prefix("/v1/basins/")
                .is_some_and(|it| !it.contains('/'))
        }) {
            client.root("DELETE", path).send().await.is(202);
        }
        if releases_with_notes().contains(&release) {
            let keys = store.keys("index/").await;
            for note in ["/history", "/deleted"] {
                assert!(keys.iter().any(|key| key.ends_with(note)), "{note}");
            }
            for path in ["/ds/halls/fork", "/ds/halls"] {
                client.root("DELETE", path).send().await.is(204);
            }
        }
        for path in ["/ds/rooms/fork", "/ds/rooms/lobby", "/ds/rooms"] {
            client.root("DELETE", path).send().await.is(204);
        }
        store.sweep(30 * DAY_MS).await;
        for prefix in [
            "data/",
            "index/",
            "catalog/",
            key::BASIN_ENTRIES,
            "express/manifest/",
        ] {
            assert_eq!(store.keys(prefix).await, [""; 0], "{release}");
        }
    }
}

#[apply(simulated_test!)]
async fn basins_of_the_first_release_are_shown_and_reported_without_a_write_until_a_sweep_lists_them()
 {
    let store = Upgraded::open("8bc9126").await;
    assert!(
        store
            .inspector()
            .inspect(None, None, Listing::All, Progress::default())
            .await
            .unwrap()
            .to_string()
            .contains(BASIN)
    );
    let problems = store.problems().await;
    assert!(
        problems.len() == 2 && problems.iter().all(|text| text.contains("no entry")),
        "{problems:?}"
    );
    store.sweep(0).await;
    assert_eq!(store.keys(key::BASIN_ENTRIES).await.len(), 2);
}

#[apply(simulated_test!)]
async fn an_access_token_reads_from_the_open_journal_and_the_express_store() {
    for release in ["87075dc", "67c712e", "b62a749", "ac5da25"] {
        let store = Upgraded::open(release).await;
        let Report::Store(report) = store
            .inspector()
            .inspect(None, None, Listing::All, Progress::default())
            .await
            .unwrap()
        else {
            panic!("a store")
        };
        assert!(
            report
                .journals
                .iter()
                .any(|journal| journal.state == "open" && journal.entries > 5),
            "{report}"
        );
        assert_eq!(store.keys("express/manifest/").await.len(), 1);
        let reader = store
            .client()
            .with_token(store.fixture.token.as_ref().unwrap());
        assert_eq!(
            reader.read("busy-0", "seq_num=39").await.bodies(),
            ["busy-0 39"]
        );
        assert_eq!(
            reader.read("express", "seq_num=1").await.bodies(),
            ["only in the express store"]
        );
        reader
            .append("express", json!({"records": [{"body": "x"}]}))
            .await
            .is(403);
    }
}
