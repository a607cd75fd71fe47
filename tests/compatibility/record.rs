//! Lets the binary of a release write its fixtures. docs/design/releases.md has the command.

use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures::future::join_all;
use leat::Leat;
use leat::service::{Options, Service};
use leat::store::{self, S3Options, list_all};
use leat::types::time::Clock;
use serde_json::{Value, json};

use crate::fixture::{ADDRESS, BADGES, HANDLERS_BASIN, HASTY, RENEWALS, TIMERS_BASIN, WELCOMES};
use crate::fixture::{
    BASIN, BUCKET_URL, BUSY_BASIN, BUSY_RECORDS, BUSY_STREAMS, CIPHERS, ROOT_TOKEN, WAKES,
};
use crate::fixture::{Contents, Fixture, Recorded, acknowledge, in_basin, note, produce};
use crate::fixture::{
    DELAYED, LARGE_EVENTS, Limited, OWN_BALANCE, TRIAL_ENDS, TRIALS_BASIN, WALLETS_BASIN,
};
use crate::fixture::{ERASED, EVENTS, EVENTS_BASIN, PARKING};
use crate::handlers::first_guest;
use crate::support::client::{Call, Client, WITHIN, eventually, records};
use crate::support::process::{Process, free_port, wait_for};
use crate::support::s3::S3;
use crate::support::server::without_settings;
use crate::upgrade::DAY_MS;

/// Releases without journals in folders, feeds, protection and backups. The first has no tokens, ciphers, journals or express store.
const EARLY_RELEASES: [&str; 2] = ["8bc9126", "87075dc"];
/// The later release that has no events, erasures and parking.
const WITHOUT_EVENTS: &str = "67c712e";
/// The later releases that have no saved states, delays and limits to a query.
const WITHOUT_STATES: [&str; 2] = [WITHOUT_EVENTS, "b62a749"];
/// The later releases that have no marks and no `only_events`.
const WITHOUT_MARKS: [&str; 3] = [WITHOUT_EVENTS, "b62a749", "ac5da25"];
/// The later releases whose states end at each erasure.
const WITHOUT_LASTING_STATES: [&str; 4] = [WITHOUT_EVENTS, "b62a749", "ac5da25", "f79ee431"];
/// The only later release with lasting states that has no timers.
const LAST_WITHOUT_TIMERS: &str = "37e94525";
/// The later releases with lasting states whose subscriptions have no warnings.
const WITHOUT_WARNINGS: [&str; 2] = [LAST_WITHOUT_TIMERS, "d4960d93"];
/// The later releases with lasting states that have no handlers in the process.
const WITHOUT_HANDLERS: [&str; 3] = [LAST_WITHOUT_TIMERS, "d4960d93", "ae76cd5e"];
/// The releases with handlers that leave no notes for repairs.
const WITHOUT_NOTES: [&str; 2] = ["a63531e8", "5e423c38"];
/// The releases with notes whose feeds have no timers.
const WITHOUT_FEED_TIMERS: [&str; 2] = ["38848ca3", "d72cf235"];
/// A store keeps its URL. In this form, the URL of the working directory names nothing of the machine.
/// Only `meta/place` gets the path of the temporary folder.
const FOLDER_URL: &str = "file:///proc/self/cwd/store";

/// Kind of the main store and of its backup.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// With an express store in a folder.
    Bucket,
    Folder,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of a release"]
async fn record_a_release() {
    let [release, binary] = ["RELEASE", "BINARY"].map(|name| std::env::var(name).expect(name));
    let binary = std::fs::canonicalize(binary).unwrap();
    let kind = if release == EARLY_RELEASES[0] {
        Kind::Folder
    } else {
        Kind::Bucket
    };
    record(&release, &binary, kind).await.save(&release);
    if !EARLY_RELEASES.contains(&release.as_str()) {
        record(&release, &binary, Kind::Folder)
            .await
            .save(&format!("{release}-folder"));
    }
}

async fn record(release: &str, binary: &Path, kind: Kind) -> Fixture {
    let s3 = S3::start();
    let folder = tempfile::tempdir().unwrap();
    let (stores, backup_url): (&[&str], _) = match kind {
        Kind::Bucket => (
            &["--store", BUCKET_URL, "--express-store", FOLDER_URL],
            "s3://leat/backup",
        ),
        Kind::Folder => (&["--store", FOLDER_URL], "./backup"),
    };
    let leat = |args: &[&str]| {
        let mut command = without_settings(binary.to_str().unwrap());
        command
            .args(args)
            .args(stores)
            .current_dir(&folder)
            .envs(s3.variables());
        command
    };
    let back_up = || {
        assert!(
            leat(&["backup", "--to", backup_url])
                .status()
                .unwrap()
                .success()
        );
    };
    let address = format!("127.0.0.1:{}", free_port());
    let mut command = leat(&[
        "serve",
        "--listen",
        &address,
        "--sweep-interval-ms",
        "0",
        "--append-timeout-ms",
        "30000",
    ]);
    command
        .env("LEAT_ROOT_TOKEN", ROOT_TOKEN)
        .env("LEAT_USAGE_INTERVAL_MS", "1000");
    let mut server = Process::start("leat", command.env("LEAT_WEBHOOK_HOSTS", "127.0.0.1"));
    wait_for(&mut server, &address, "/health", WITHIN);

    let client = Client::at(&format!("http://{address}"), BASIN).with_token(ROOT_TOKEN);
    let mut recorder = Recorder {
        client,
        fixture: Fixture::default(),
    };
    recorder.write_s2_streams().await;
    recorder.write_durable_streams().await;
    if release != EARLY_RELEASES[0] {
        recorder.write_later_features().await;
    }
    if !EARLY_RELEASES.contains(&release) {
        if release != WITHOUT_EVENTS {
            recorder.write_events().await;
        }
        back_up();
        if !WITHOUT_MARKS.contains(&release) {
            recorder.note_mark().await;
        }
        if release != WITHOUT_EVENTS {
            recorder.park_and_erase().await;
        }
        if !WITHOUT_STATES.contains(&release) {
            recorder.write_wallets().await;
            recorder.issue_limited_credentials().await;
        }
        if !WITHOUT_MARKS.contains(&release) {
            recorder.save_state_of_tenant().await;
        }
        if !WITHOUT_LASTING_STATES.contains(&release) {
            recorder.erase_beside_states().await;
            if release != LAST_WITHOUT_TIMERS {
                recorder.write_timers().await;
            }
            if !WITHOUT_WARNINGS.contains(&release) {
                recorder.cause_warning().await;
            }
            if !WITHOUT_HANDLERS.contains(&release) {
                recorder.subscribe_handler().await;
                // Only the library runs handlers, so this needs the source of the release.
                let version = without_settings(binary.to_str().unwrap())
                    .arg("--version")
                    .output()
                    .unwrap();
                let version = String::from_utf8(version.stdout).unwrap();
                if version.split_whitespace().nth(1) == Some(env!("CARGO_PKG_VERSION")) {
                    let url = match kind {
                        Kind::Bucket => BUCKET_URL.to_owned(),
                        Kind::Folder => format!("file://{}/store", folder.path().display()),
                    };
                    recorder.crash_handlers(&s3, &url).await;
                }
                if !WITHOUT_NOTES.contains(&release) {
                    recorder.delete_source_of_fork().await;
                    recorder
                        .append(BASIN, "renewed", json!({"body": "x"}))
                        .await;
                    let mut renew = leat(&["repair", BASIN, "renewed", "--new-history", "--yes"]);
                    assert!(renew.status().unwrap().success());
                    if !WITHOUT_FEED_TIMERS.contains(&release) {
                        recorder.write_feed_timers().await;
                    }
                }
            }
        }
        recorder.write_feeds().await;
        recorder.write_busy_basin().await;
        recorder.record_feeds().await;
        back_up();
    }
    recorder.record_basins().await;
    // This leaves the journal open.
    server.kill_9();

    Fixture {
        written_ms: Clock::system().now_ms(),
        store: contents(&s3, BUCKET_URL, &folder.path().join("store")).await,
        backup: contents(&s3, "s3://leat/backup", &folder.path().join("backup")).await,
        ..recorder.fixture
    }
}

async fn contents(s3: &S3, url: &str, folder: &Path) -> Contents {
    let options = S3Options::at(&format!("http://{}", s3.address), "test", "test");
    let bucket = store::open(&url.parse().unwrap(), &options).unwrap();
    let mut contents = Contents::default();
    for listed in list_all(&*bucket, String::new()).await.unwrap() {
        let object = bucket.get(&listed.key).await.unwrap().unwrap();
        contents
            .objects
            .insert(listed.key, BASE64_STANDARD.encode(object.bytes));
    }
    for path in files(folder).iter().filter(|path| path.exists()) {
        let content = BASE64_STANDARD.encode(std::fs::read(path).unwrap());
        contents
            .files
            .insert(path.strip_prefix(folder).unwrap().to_owned(), content);
    }
    contents
}

fn files(path: &Path) -> Vec<PathBuf> {
    match path.is_dir() {
        // Random bytes that only hold space.
        true if path.ends_with(".leat/reserve") => Vec::new(),
        true => path
            .read_dir()
            .unwrap()
            .flat_map(|entry| files(&entry.unwrap().path()))
            .collect(),
        false => vec![path.to_owned()],
    }
}

/// Sends a request that must succeed. An old release need not answer as today's API document says.
async fn send(call: Call) -> String {
    let response = call.open().await.unwrap();
    let status = response.status();
    let text = response.text().await.unwrap();
    assert!(status.is_success(), "{status} {text}");
    text
}

/// A text that needs a chunk.
fn large(number: usize) -> String {
    format!("{number}{}", "x".repeat(40_000))
}

struct Recorder {
    client: Client,
    fixture: Fixture,
}

impl Recorder {
    async fn create_basin(&self, basin: &str, cipher: Option<&str>) {
        let streams = json!({"retention_policy": {"infinite": {}}, "storage_class": "standard"});
        let config = json!({"create_stream_on_append": true, "default_stream_config": streams, "stream_cipher": cipher});
        send(
            self.client
                .post("/basins")
                .json(&json!({"basin": basin, "config": config})),
        )
        .await;
    }

    async fn append(&self, basin: &str, stream: &str, record: Value) {
        let call = self.client.root("POST", &format!("/v1{}", records(stream)));
        send(in_basin(call, basin).json(&json!({"records": [record]}))).await;
    }

    /// Records a GET, and returns the body of its response.
    async fn record(&mut self, basin: &str, path: &str) -> Value {
        let recorded = Recorded::get(&self.client, basin, path).await;
        let body = recorded.response["body"].clone();
        self.fixture.answers.push(recorded);
        body
    }

    async fn write_s2_streams(&mut self) {
        for basin in [BASIN, "empty-basin", "deleted-basin"] {
            self.create_basin(basin, None).await;
        }
        self.append("deleted-basin", "s", json!({"body": large(0)}))
            .await;
        send(self.client.delete("/basins/deleted-basin")).await;
        send(self.client.put("/streams/empty").json(&json!({}))).await;
        send(
            self.client
                .put("/streams/month")
                .json(&json!({"retention_policy": {"age": 30 * 86_400}})),
        )
        .await;
        self.append(
            BASIN,
            "short/é",
            json!({"timestamp": 7, "headers": [["a", "b"]], "body": "first"}),
        )
        .await;
        self.append(
            BASIN,
            "short/é",
            json!({"headers": [["", "fence"]], "body": "writer"}),
        )
        .await;
        // Seventy chunks need an index page.
        for (stream, chunks) in [
            ("long", 70),
            ("deleted", 70),
            ("again", 1),
            ("month", 1),
            ("trimmed", 3),
        ] {
            for number in 0..chunks {
                self.append(BASIN, stream, json!({"body": large(number)}))
                    .await;
            }
        }
        self.append(
            BASIN,
            "trimmed",
            json!({"headers": [["", "trim"]], "body": "\0\0\0\0\0\0\0\u{2}"}),
        )
        .await;
        for stream in ["deleted", "again"] {
            send(self.client.delete(&format!("/streams/{stream}"))).await;
        }
        self.append(BASIN, "again", json!({"body": "second incarnation"}))
            .await;
        self.record(BASIN, "/v1/streams/deleted").await;
        let is_trimmed = async || {
            send(self.client.get("/streams/trimmed/records?seq_num=0"))
                .await
                .len()
                < 50_000
        };
        eventually("the trim takes effect", is_trimmed).await;
    }

    async fn write_durable_streams(&mut self) {
        let client = &self.client;
        send(client.root("PUT", "/ds/rooms")).await;
        send(
            client
                .root("PUT", "/ds/rooms/lobby")
                .json(&json!([1, large(2), 3])),
        )
        .await;
        send(
            client
                .root("PUT", "/ds/rooms/fork")
                .header("stream-forked-from", "/ds/rooms/lobby"),
        )
        .await;
        send(produce(client, 0)).await;
        send(
            client
                .root("PUT", "/ds/rooms/lobby/snapshot/0000000000000001")
                .json(&json!({"sum": 1})),
        )
        .await;
        let closed = client
            .root("PUT", "/v1/stream/closed")
            .header("content-type", "text/plain");
        send(
            closed
                .header("stream-closed", "true")
                .header("stream-ttl", "2592000")
                .body("text"),
        )
        .await;
        for path in [
            "/ds/rooms",
            "/ds/rooms/streams",
            "/ds/rooms/fork?offset=-1",
            "/ds/rooms/lobby?offset=0000000000000001",
            "/ds/rooms/lobby/snapshot/0000000000000001",
            "/v1/stream/closed?offset=-1",
        ] {
            assert_ne!(self.record(BASIN, path).await, Value::Null, "{path}");
        }
    }

    /// Deletes a stream that must stay for its fork.
    async fn delete_source_of_fork(&mut self) {
        let put = |path| self.client.root("PUT", path);
        send(put("/ds/halls")).await;
        send(put("/ds/halls/main").json(&json!([1, large(2)]))).await;
        send(put("/ds/halls/fork").header("stream-forked-from", "/ds/halls/main")).await;
        send(self.client.root("DELETE", "/ds/halls/main")).await;
        let read = self.record(BASIN, "/ds/halls/fork?offset=-1").await;
        assert_ne!(read, Value::Null);
    }

    async fn write_later_features(&mut self) {
        let scope = json!({"basins": {"exact": BASIN}, "streams": {"prefix": ""}, "ops": ["read"]});
        let issued = send(
            self.client
                .post("/access-tokens")
                .json(&json!({"id": "reader", "scope": scope})),
        )
        .await;
        self.fixture.token = serde_json::from_str::<Value>(&issued).unwrap()["access_token"]
            .as_str()
            .map(Into::into);
        self.record(BASIN, "/v1/access-tokens?prefix=reader").await;
        for cipher in CIPHERS {
            self.create_basin(cipher, Some(cipher)).await;
            self.append(
                cipher,
                "secret",
                json!({"headers": [["a", "b"]], "body": "secret"}),
            )
            .await;
        }
        send(
            self.client
                .put("/streams/express")
                .json(&json!({"storage_class": "express"})),
        )
        .await;
        for body in [large(0), "only in the express store".to_owned()] {
            self.append(BASIN, "express", json!({"body": body})).await;
        }
        // Many small appends make the server write a journal.
        let streams = ["busy-0", "busy-1", "busy-2", "busy-3"];
        for round in 0..40 {
            join_all(streams.map(|stream| {
                self.append(BASIN, stream, json!({"body": format!("{stream} {round}")}))
            }))
            .await;
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    }

    async fn write_events(&self) {
        self.create_basin(EVENTS_BASIN, None).await;
        let feed = self.client.put(&format!("/basins/{EVENTS_BASIN}/feed"));
        send(feed.json(&json!({"retention_policy": {"infinite": {}}}))).await;
        let event = |position| json!({"type": "booked", "id": format!("event-{position}"), "tags": [format!("seat:{position}")], "data": note(position)});
        for first in (0..EVENTS).step_by(200) {
            let events: Vec<_> = (first..first + 200).map(event).collect();
            let append = in_basin(
                self.client.root("POST", "/v1/streams/shop/events"),
                EVENTS_BASIN,
            );
            send(append.json(&json!({"events": events}))).await;
        }
        let index = || {
            in_basin(
                self.client.root("PUT", "/v1/streams/shop/index"),
                EVENTS_BASIN,
            )
        };
        eventually("the index is complete", async || {
            send(index()).await.contains(r#""is_complete":true"#)
        })
        .await;
        // The feed gets its copies before the erasure.
        send(in_basin(
            self.client.root("GET", "/v1/streams/$all/records/tail"),
            EVENTS_BASIN,
        ))
        .await;
    }

    async fn note_mark(&mut self) {
        let read = self.client.root("GET", "/v1/streams/shop/events?limit=1");
        let page: Value = serde_json::from_str(&send(in_basin(read, EVENTS_BASIN)).await).unwrap();
        self.fixture.mark_before_erasure = Some(page["mark"].as_str().unwrap().to_owned());
    }

    /// Leaves an erasure that waits for its cleanup.
    async fn park_and_erase(&mut self) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/picky", listener.local_addr().unwrap());
        send(
            self.client
                .root("PUT", PARKING)
                .json(&json!({"url": url, "stream": "shop", "park_after": 3})),
        )
        .await;
        for change in [
            json!({"paused": true, "position": ERASED}),
            json!({"park": ERASED}),
            json!({"park": ERASED + 1}),
        ] {
            send(self.client.root("PATCH", PARKING).json(&change)).await;
        }
        let query = json!({"query": [{"tags": [format!("seat:{ERASED}")]}]});
        let erase = || {
            in_basin(
                self.client.root("POST", "/v1/streams/shop/erase"),
                EVENTS_BASIN,
            )
            .json(&query)
        };
        eventually("the erasure is complete", async || {
            send(erase()).await.contains(r#""is_complete":true"#)
        })
        .await;
        let parked = self
            .record(EVENTS_BASIN, &format!("{PARKING}/parked"))
            .await;
        assert_eq!(parked["parked"].as_array().unwrap().len(), 2, "{parked}");
    }

    /// Leaves a fine segment, a saved state, and a subscription whose events wait for their delay.
    async fn write_wallets(&self) {
        self.create_basin(WALLETS_BASIN, None).await;
        let call = |method, path| in_basin(self.client.root(method, path), WALLETS_BASIN);
        let append = async |event: Value| {
            let body = json!({"events": [event]});
            send(call("POST", "/v1/streams/wallets/events").json(&body)).await
        };
        let deposit = |owner: &str, cents: u64| json!({"type": "deposited", "tags": [format!("wallet:{owner}")], "data": cents});
        for number in 0..LARGE_EVENTS {
            let tags = [format!("scan:{number}")];
            let data = format!("scan {number}.{}", "x".repeat(300_000));
            append(json!({"type": "scanned", "tags": tags, "data": data})).await;
        }
        let subscription = json!({"url": "http://127.0.0.1:9/delayed", "stream": "wallets", "format": "events", "delay_ms": DAY_MS});
        send(call("PUT", DELAYED).json(&subscription)).await;
        append(deposit("ann", 10)).await;
        append(deposit("ann", 20)).await;
        let page = send(call("GET", "/v1/streams/wallets/events?tag=wallet:ann")).await;
        let page: Value = serde_json::from_str(&page).unwrap();
        let state = json!({"name": "balance-1", "query": [{"tags": ["wallet:ann"]}], "position": page["head"], "edition": page["edition"], "data": 30});
        send(call("PUT", "/v1/streams/wallets/state").json(&state)).await;
        append(deposit("ann", 5)).await;
        append(deposit("bob", 7)).await;
        eventually("the index is complete", async || {
            let index = send(call("PUT", "/v1/streams/wallets/index")).await;
            index.contains(r#""is_complete":true"#)
        })
        .await;
    }

    async fn issue_limited_credentials(&mut self) {
        let query = json!([{"tags": ["wallet:ann"]}]);
        let issue = async |path: &str, body: Value, field: &str| {
            let answer = send(self.client.post(path).json(&body)).await;
            let answer: Value = serde_json::from_str(&answer).unwrap();
            answer[field].as_str().unwrap().to_owned()
        };
        let scope = json!({"basins": {"exact": WALLETS_BASIN}, "streams": {"prefix": ""}, "read_events": query});
        let token = json!({"id": "wallet-of-ann", "scope": scope});
        let link = json!({"basin": WALLETS_BASIN, "stream": "wallets", "query": query});
        self.fixture.limited = Some(Limited {
            token: issue("/access-tokens", token, "access_token").await,
            link: issue("/links", link, "link").await,
        });
    }

    async fn save_state_of_tenant(&mut self) {
        let scope = json!({
            "basins": {"exact": WALLETS_BASIN}, "streams": {"exact": "wallets"}, "ops": ["read", "append"],
            "only_events": [{"tags": ["wallet:bob"]}],
        });
        let issue = self.client.post("/access-tokens");
        let issued = send(issue.json(&json!({"id": "wallet-of-bob", "scope": scope}))).await;
        let issued: Value = serde_json::from_str(&issued).unwrap();
        let token = issued["access_token"].as_str().unwrap();
        let bob = self.client.with_token(token);
        let call = |method, path| in_basin(bob.root(method, path), WALLETS_BASIN);
        let page: Value = serde_json::from_str(&send(call("GET", OWN_BALANCE)).await).unwrap();
        let state = json!({"name": "balance-1", "query": [], "position": page["head"], "edition": page["edition"], "data": 7});
        send(call("PUT", "/v1/streams/wallets/state").json(&state)).await;
        self.fixture.tenant_token = Some(token.to_owned());
    }

    /// Leaves events with a version, a state that has outlived an erasure, and one that has not.
    async fn erase_beside_states(&self) {
        let call = |method, route: &str| {
            let path = format!("/v1/streams/people/{route}");
            in_basin(self.client.root(method, &path), WALLETS_BASIN)
        };
        for name in ["ann", "bob"] {
            let event = json!({"type": "registered", "tags": [name], "data": name, "metadata": {"client-event-version": "2"}});
            send(call("POST", "events").json(&json!({"events": [event]}))).await;
        }
        let page: Value = serde_json::from_str(&send(call("GET", "events")).await).unwrap();
        for name in ["ann", "bob"] {
            let state = json!({"name": "name-1", "query": [{"tags": [name]}], "position": page["head"], "edition": page["edition"], "data": name});
            send(call("PUT", "state").json(&state)).await;
        }
        eventually("the erasure is complete", async || {
            let erase = call("POST", "erase").json(&json!({"query": [{"tags": ["bob"]}]}));
            send(erase).await.contains(r#""is_complete":true"#)
        })
        .await;
    }

    /// Leaves two waiting timers, and a parked one whose receiver has quoted an event that was erased afterwards.
    async fn write_timers(&self) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/renewals", listener.local_addr().unwrap());
        let refuse = async || (http::StatusCode::BAD_REQUEST, format!("unknown: {ADDRESS}"));
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(refuse)).into_future());
        self.create_basin(TIMERS_BASIN, None).await;
        let call = |method, path| in_basin(self.client.root(method, path), TIMERS_BASIN);
        let append = async |events: Value| {
            let body = json!({"events": events});
            send(call("POST", "/v1/streams/contracts/events").json(&body)).await
        };
        append(json!([{"type": "registered", "data": ADDRESS}])).await;
        let subscription = json!({"url": url, "stream": "contracts", "when": "due", "query": [{"types": ["due"]}], "park_after": 1});
        send(call("PUT", RENEWALS).json(&subscription)).await;
        let now_ms = Clock::system().now_ms();
        let timer =
            |days: u64| json!({"type": "due", "data": days, "due_at": now_ms + days * DAY_MS});
        append(json!([0, 2, 1].map(timer))).await;
        let parked = format!("{RENEWALS}/parked");
        eventually("the first timer is parked", async || {
            let listed = send(self.client.root("GET", &parked)).await;
            listed.contains(ADDRESS)
        })
        .await;
        eventually("the erasure is complete", async || {
            let erase = call("POST", "/v1/streams/contracts/erase");
            let erased = send(erase.json(&json!({"positions": [0]}))).await;
            erased.contains(r#""is_complete":true"#)
        })
        .await;
    }

    /// Leaves a waiting timer in each of two streams, and a subscription of their feed that has found both.
    async fn write_feed_timers(&self) {
        self.create_basin(TRIALS_BASIN, None).await;
        let call = |method, path: &str| in_basin(self.client.root(method, path), TRIALS_BASIN);
        send(call("PUT", &format!("/v1/basins/{TRIALS_BASIN}/feed")).json(&json!({}))).await;
        send(call("PUT", "/v1/streams/$all/index")).await;
        let url = "http://127.0.0.1:1/ends";
        let settings =
            json!({"url": url, "stream": "$all", "when": "due", "query": [{"types": ["due"]}]});
        send(call("PUT", TRIAL_ENDS).json(&settings)).await;
        for days in [2, 1] {
            let due_at = Clock::system().now_ms() + days * DAY_MS;
            let body = json!({"events": [{"type": "due", "data": days, "due_at": due_at}]});
            send(call("POST", &format!("/v1/streams/trial-{days}/events")).json(&body)).await;
        }
        eventually("both timers wait", async || {
            let listed = send(call("GET", &format!("{TRIAL_ENDS}/timers"))).await;
            listed.contains("trial-1") && listed.contains("trial-2")
        })
        .await;
    }

    /// Lets a subscription send a timer before its due time.
    async fn cause_warning(&self) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/hasty", listener.local_addr().unwrap());
        tokio::spawn(
            axum::serve(listener, axum::Router::new().fallback(async || "")).into_future(),
        );
        let call = |method, path| in_basin(self.client.root(method, path), TIMERS_BASIN);
        let append = |event: Value| {
            send(call("POST", "/v1/streams/reminders/events").json(&json!({"events": [event]})))
        };
        append(json!({"type": "opened", "data": 0})).await;
        send(call("PUT", HASTY).json(&json!({"url": url, "stream": "reminders"}))).await;
        let due_at = Clock::system().now_ms() + DAY_MS;
        append(json!({"type": "due", "data": 1, "due_at": due_at})).await;
        eventually("the subscription has a warning", async || {
            send(call("GET", HASTY)).await.contains("is a timer")
        })
        .await;
    }

    /// Subscribes a handler in the process between two events. The server has no such handler, so the second event waits.
    async fn subscribe_handler(&self) {
        self.create_basin(HANDLERS_BASIN, None).await;
        let call = |method, path| in_basin(self.client.root(method, path), HANDLERS_BASIN);
        let join = |member: u64| {
            let body = json!({"events": [{"type": "joined", "data": {"member": member}}]});
            send(call("POST", "/v1/streams/club/events").json(&body))
        };
        join(1).await;
        let settings = json!({"url": "leat:handler", "stream": "club", "format": "events"});
        send(call("PUT", WELCOMES).json(&settings)).await;
        join(2).await;
    }

    /// Lets two instances of the library crash at the first of two events. The second one has stored the expired lease.
    async fn crash_handlers(&self, s3: &S3, url: &str) {
        let call = |method, path| in_basin(self.client.root(method, path), HANDLERS_BASIN);
        let events = [1, 2].map(|member| json!({"type": "joined", "data": {"member": member}}));
        send(call("POST", "/v1/streams/guests/events").json(&json!({"events": events}))).await;
        let settings = json!({"url": "leat:handler", "stream": "guests", "format": "events", "position": 0, "park_after": 1, "timeout_ms": 2_000});
        send(call("PUT", BADGES).json(&settings)).await;
        for _ in 0..2 {
            let options = S3Options::at(&format!("http://{}", s3.address), "test", "test");
            let url = url.parse().unwrap();
            // The end of its runtime stops all tasks of the instance.
            let instance = move || {
                let runtime = tokio::runtime::Runtime::new().unwrap();
                let leat = runtime.block_on(async {
                    let store = store::open(&url, &options).unwrap();
                    Leat::over(Service::new(store, Clock::system(), Options::default()))
                });
                runtime.block_on(first_guest(&leat));
                drop(runtime);
            };
            tokio::task::spawn_blocking(instance).await.unwrap();
        }
        let status = send(call("GET", BADGES)).await;
        assert!(status.contains("expired without an outcome"), "{status}");
    }

    /// Leaves the subscription `mailer` at the end of the feed, `paused` before the second of three records, and one of two messages for a worker.
    async fn write_feeds(&mut self) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let receiver = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(
            axum::serve(listener, axum::Router::new().fallback(async || "")).into_future(),
        );
        let client = &self.client;
        let basin = format!("/v1/basins/{BASIN}");
        let put = async |path: &str, body: Value| send(client.root("PUT", path).json(&body)).await;
        put(&format!("{basin}/feed"), json!({"history": false})).await;
        for name in ["mailer", "paused"] {
            let settings = json!({"url": format!("{receiver}/{name}"), "prefix": "order-", "types": ["record"]});
            put(&format!("{basin}/subscriptions/{name}"), settings).await;
        }
        let pause = client.root("PATCH", &format!("{basin}/subscriptions/paused"));
        send(pause.json(&json!({"paused": true}))).await;
        for (stream, body) in [
            ("order-1", "placed"),
            ("order-1", "paid"),
            ("order-2", "placed"),
        ] {
            self.append(
                BASIN,
                stream,
                json!({"headers": [["type", body]], "body": body}),
            )
            .await;
        }
        let pause = client.root("PATCH", &format!("{basin}/subscriptions/paused"));
        send(pause.json(&json!({"position": 2}))).await;
        eventually("all events are delivered", async || {
            let shown = send(client.root("GET", &format!("{basin}/subscriptions/mailer"))).await;
            serde_json::from_str::<Value>(&shown).unwrap()["position"] == 5
        })
        .await;

        put("/v1/stream/chats/wakes", json!([])).await;
        put(
            WAKES,
            json!({"type": "pull-wake", "pattern": "chats/*", "wake_stream": "chats/wakes"}),
        )
        .await;
        put("/v1/stream/chats/1", json!(["hello", "again"])).await;
        let wake = send(
            client
                .root("POST", &format!("{WAKES}/claim"))
                .json(&json!({"worker": "w"})),
        )
        .await;
        send(acknowledge(
            client,
            &serde_json::from_str(&wake).unwrap(),
            1,
        ))
        .await;
        put(&format!("{basin}/protection"), json!({"protected": true})).await;
    }

    async fn record_feeds(&mut self) {
        let basin = format!("/v1/basins/{BASIN}");
        let of_basin = [
            "protection",
            "feed",
            "subscriptions/mailer",
            "subscriptions/paused",
        ];
        let others = [
            "/v1/streams/$all/records?seq_num=0&count=5",
            "/v1/buckets/chats/feed",
            WAKES,
        ];
        let others = [
            &others[..],
            &["/v1/stream/chats/1?offset=-1", "/v1/stream/__ds/jwks.json"],
        ]
        .concat();
        for path in of_basin
            .map(|part| format!("{basin}/{part}"))
            .iter()
            .map(String::as_str)
            .chain(others)
        {
            assert_ne!(self.record(BASIN, path).await, Value::Null, "{path}");
            // The lag depends on the time of the request.
            if let Value::Object(body) =
                &mut self.fixture.answers.last_mut().unwrap().response["body"]
            {
                body.remove("lag_ms");
            }
        }
    }

    /// In a folder, only many streams that are written at the same time make the server write a journal.
    async fn write_busy_basin(&self) {
        self.create_basin(BUSY_BASIN, None).await;
        send(self.client.put(&format!("/basins/{BUSY_BASIN}/feed"))).await;
        for round in 0..BUSY_RECORDS {
            let write = async |number| {
                let stream = format!("busy-{number}");
                self.append(
                    BUSY_BASIN,
                    &stream,
                    json!({"body": format!("record {round} of {stream}.")}),
                )
                .await;
            };
            join_all((0..BUSY_STREAMS).map(write)).await;
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    }

    /// Records all basins and streams, with their configurations and records.
    async fn record_basins(&mut self) {
        for basin in self.record(BASIN, "/v1/basins").await["basins"]
            .as_array()
            .unwrap()
        {
            let basin = basin["name"].as_str().unwrap();
            self.record(basin, &format!("/v1/basins/{basin}")).await;
            for stream in self.record(basin, "/v1/streams").await["streams"]
                .as_array()
                .unwrap()
            {
                // A read of a feed would collect its changes.
                if stream["name"] == "$all" {
                    continue;
                }
                // Later releases remove the answer of the receiver from this copy.
                if basin == TIMERS_BASIN && stream["name"] == "$leat-parked" {
                    continue;
                }
                let path = format!("/v1{}", records(stream["name"].as_str().unwrap()));
                self.record(basin, path.trim_end_matches("/records")).await;
                let tail = self.record(basin, &format!("{path}/tail")).await["tail"]["seq_num"]
                    .as_u64()
                    .unwrap();
                for from in (0..tail).step_by(20) {
                    let page = self
                        .record(basin, &format!("{path}?seq_num={from}&count=20"))
                        .await;
                    assert!(page["records"][0].is_object(), "{path}: {page}");
                }
            }
        }
    }
}
