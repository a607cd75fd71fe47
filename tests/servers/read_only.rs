//! `leat serve --read-only` beside a server that writes.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use futures::{TryStreamExt as _, future::join_all};
use http::Method;
use leat::store::{LocalStore, Store as _};
use leat::typed::{DomainEvent, EventError, EventModel, EventStream, ReadModel, Step};
use leat::{EventRead, Query, QueryItem};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::Mutex;

use crate::captured_log::Log;
use crate::shared_store::{BASIN, Process, SharedStore, join, start, start_with};
use crate::support::client::{Answer, Client, WITHIN, bodies, eventually, records};
use crate::support::fault_proxy::{Fault, FaultProxy};
use crate::support::openapi::document;
use crate::support::server::{Server, ServerOptions, without_settings};

const FEED: &str = "$all";
const OFFSET: &str = "0000000000000001";
const WAKES: &str = "/v1/stream/__ds/subscriptions/p";
/// A user who owns no file.
const NOBODY: u32 = 65532;

/// Stops a read-only server. It must have met no obstacle, also not in the work that a shutdown finishes.
fn stop(mut server: Server) {
    server.sigterm();
    assert!(server.wait(WITHIN).success());
    let log = server.log();
    assert!(!log.contains("--read-only"), "{log}");
}

fn assert_no_writes(proxy: &FaultProxy) {
    let (reads, writes): (Vec<_>, Vec<_>) = proxy
        .log()
        .into_iter()
        .partition(|(method, _)| [Method::GET, Method::HEAD].contains(method));
    assert!(!reads.is_empty());
    assert_eq!(writes, []);
}

async fn send(client: &Client, method: &str, path: &str, body: Value) -> Answer {
    let call = client.root(method, path).header("s2-basin", BASIN);
    if body.is_null() {
        call.send().await
    } else {
        call.json(&body).send().await
    }
}

async fn sell(client: &Client, stream: &str, count: usize) {
    let events = vec![json!({"type": "Sold", "tags": ["shop"], "data": {"cents": 1}}); count];
    let append = client.post(&format!("/streams/{stream}/events"));
    append.json(&json!({"events": events})).send().await.is(200);
}

async fn enable_feed(client: &Client) {
    let path = format!("/v1/basins/{BASIN}/feed");
    send(
        client,
        "PUT",
        &path,
        json!({"history": false, "retention_policy": {"age": 604_800}}),
    )
    .await
    .is(200);
}

/// Creates something for each route to find. Returns a wake that a worker has claimed.
async fn create_everything(writer: &Client) -> Value {
    enable_feed(writer).await;
    writer.stream("s").await;
    sell(writer, "s", 2).await;
    let timers =
        json!({"url": "http://127.0.0.1:1/", "stream": "s", "format": "events", "when": "due"});
    let wakes = json!({"type": "pull-wake", "pattern": "chats/*", "wake_stream": "chats/wakes", "lease_ttl_ms": 600_000});
    let token = json!({"id": "p", "scope": {"ops": ["read"]}});
    let subscription = format!("/v1/basins/{BASIN}/subscriptions/p");
    let snapshot = format!("/ds/chats/s/snapshot/{OFFSET}");
    for (method, path, body) in [
        ("PUT", &*subscription, timers),
        ("POST", "/v1/access-tokens", token),
        ("PUT", "/v1/stream/chats/wakes", json!([])),
        ("PUT", WAKES, wakes),
        ("PUT", "/v1/stream/chats/s", json!([1, 2])),
        ("PUT", &*snapshot, json!(1)),
    ] {
        let answer = send(writer, method, path, body).await;
        assert!(answer.status < 300, "{path}: {}", answer.text());
    }
    let claim = format!("{WAKES}/claim");
    let claimed = send(writer, "POST", &claim, json!({"worker": "w"})).await;
    claimed.is(200).json()
}

/// A path of the OpenAPI document, with the names of [`create_everything`] and the parameters that a read needs.
fn target(template: &str, operation_id: &str) -> String {
    let path = template
        .replace("{basin}", BASIN)
        .replace("{bucket}", "chats")
        .replace("{stream}", "s")
        .replace("{name}", "p")
        .replace("{id}", "p")
        .replace("{path}", "chats/s")
        .replace("{offset}", OFFSET)
        .replace("{file}", "read-only.js");
    match operation_id {
        "accountMetrics" => format!("{path}?set=account-ops&start=0&end=60"),
        "basinMetrics" | "streamMetrics" => format!("{path}?set=storage&start=0&end=60"),
        // The snapshot has replaced the messages before it.
        "readDurableStream" | "readAtPath" => format!("{path}?offset={OFFSET}"),
        _ => path,
    }
}

/// A valid body for an operation, so that only `--read-only` can be the reason for a refusal.
fn valid_body(operation: &Value, wake: &Value) -> Value {
    let example = operation.pointer("/requestBody/content/application~1json/example");
    match operation["operationId"].as_str().unwrap() {
        "setBasinProtection" | "setBucketProtection" => json!({"protected": true}),
        "createBasinSubscription" => json!({"url": "http://127.0.0.1:1/"}),
        "createDurableSubscription" => {
            json!({"type": "pull-wake", "pattern": "chats/*", "wake_stream": "chats/wakes"})
        }
        "addSubscriptionStreams" => json!({"streams": ["chats/wakes"]}),
        "claimWake" => json!({"worker": "other"}),
        "callbackWake" | "ackWake" => {
            json!({"wake_id": wake["wake_id"], "generation": wake["generation"], "done": true})
        }
        "releaseWake" => json!({"wake_id": wake["wake_id"], "generation": wake["generation"]}),
        _ if operation.get("requestBody").is_none() => Value::Null,
        _ => example.cloned().unwrap_or(json!({})),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_operation_reads_or_is_refused_and_none_writes_to_a_store_that_would_allow_it() {
    let bucket = SharedStore::bucket().await;
    let proxy = bucket.proxy().await;
    let creating = json!({"create_stream_on_read": true});
    let [writer] = start_with(creating, [bucket.server()]).await;
    let wake = create_everything(&writer).await;
    let advertised = bucket
        .server_behind(&proxy)
        .flag("--advertise", "http://127.0.0.1:1");
    let Process { server, client } = join(advertised.read_only()).await;
    assert!(
        server.banner.join("\n").contains(", read-only"),
        "{server:?}"
    );
    // A server without a root token checks only the tokens of wakes.
    let reader = client.with_token(wake["token"].as_str().unwrap());

    let mut mistakes = Vec::new();
    let mut refused = 0;
    for (template, item) in document()["paths"].as_object().unwrap() {
        for method in ["GET", "HEAD", "PUT", "POST", "PATCH", "DELETE"] {
            let Some(operation) = item.get(method.to_lowercase()) else {
                continue;
            };
            let id = operation["operationId"].as_str().unwrap();
            let mut path = target(template, id);
            if method == "GET" && path.ends_with("/records") {
                path += "?seq_num=1";
            }
            let answer = send(&reader, method, &path, valid_body(operation, &wake)).await;
            let is_read =
                matches!(method, "GET" | "HEAD") || matches!(id, "queryEvents" | "createLink");
            let is_durable = path.starts_with("/ds/") || path.starts_with("/v1/stream/");
            let is_right = if is_read {
                answer.status < 400
            } else {
                refused += 1;
                answer.status == 403
                    && answer.json()["code"] == "permission_denied"
                    && (answer.json()["reason"] == "read_only") != is_durable
                    && answer.text().contains("`--read-only`")
            };
            if !is_right || !answer.headers.contains_key("leat-read-only") {
                mistakes.push(format!(
                    "{method} {path}: {} {}",
                    answer.status,
                    answer.text()
                ));
            }
        }
    }
    assert!(mistakes.is_empty(), "{}", mistakes.join("\n"));
    assert!(refused > 40, "{refused}");

    // No other server can use this one, although it has an address.
    for (method, path) in [("GET", "/read-back"), ("POST", "/hints")] {
        send(&reader, method, path, Value::Null).await.is(404);
    }
    let dry_run = json!({"query": [{"tags": ["shop"]}], "dry_run": true});
    let erase = "/v1/streams/s/erase";
    send(&reader, "POST", erase, dry_run).await.is(200);
    let missing = reader.read("missing", "seq_num=0").await;
    missing.refused(404, "stream_not_found", "`missing`");
    stop(server);
    assert_no_writes(&proxy);
    let listed = writer.get("/streams").send().await.is(200);
    assert!(!listed.headers.contains_key("leat-read-only"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_see_every_acknowledged_append_while_both_stores_deny_writes() {
    let bucket = SharedStore::bucket().await;
    let proxy = bucket.proxy().await;
    for method in ["PUT", "POST", "DELETE"] {
        proxy.inject(method, "", usize::MAX, Fault::Refuse(403, "AccessDenied"));
    }
    let express = |options: ServerOptions| options.flag("--express-store", "s3://leat/read-only");
    let [writer] = start([express(bucket.server())]).await;
    let reader = join(express(bucket.server_behind(&proxy)).read_only()).await;
    for class in ["standard", "express"] {
        let config = json!({"storage_class": class});
        writer.stream_with(class, config).await;
        let mut follower = reader.follow(class, "seq_num=0").await;
        let mut appended = Vec::new();
        for body in ["a", "b", "c"] {
            writer.append_bodies(class, &[body]).await;
            appended.push(body);
            assert_eq!(reader.read_all(class).await, appended);
            let batch = follower.next_but_pings().await.unwrap();
            assert_eq!(bodies(&batch.json()), [body]);
        }
    }
    assert!(proxy.seen("GET", "/read-only/express/") > 0);

    drop(writer);
    assert_eq!(reader.read_all("express").await, ["a", "b", "c"]);
    reader.root("GET", "/ready").send().await.is(200);
    stop(reader.server);
    assert_no_writes(&proxy);
}

/// The number of sales in the feed, and whether each way to read it says that changes may be missing.
async fn sales_in_feed(client: &Client) -> (usize, bool) {
    let events = format!("/streams/{FEED}/events?type=Sold");
    let page = client.get(&events).send().await.is(200).json();
    let has_warning = |page: &Value| page["warning"].to_string().contains("`--read-only`");
    let may_lack = has_warning(&page);
    assert_eq!(
        page["warning_details"][0]["code"] == "uncollected_changes",
        may_lack
    );
    // A page that ends far from the end of the feed has the warning, too.
    let first = client.get(&format!("{events}&limit=1")).send().await;
    assert_eq!(has_warning(&first.is(200).json()), may_lack);
    let path = records(FEED);
    for path in [format!("{path}?seq_num=0&count=1"), format!("{path}/tail")] {
        let headers = client.get(&path).send().await.is(200).headers;
        assert_eq!(headers.contains_key("leat-uncollected"), may_lack, "{path}");
    }
    (page["events"].as_array().unwrap().len(), may_lack)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_feed_is_served_as_far_as_it_is_collected_and_says_when_it_may_lack_changes() {
    for store in SharedStore::each().await {
        let [writer] = start([store.server().flag("--sweep-interval-ms", "0")]).await;
        enable_feed(&writer).await;
        writer.stream("s").await;
        sell(&writer, "s", 2).await;
        assert_eq!(sales_in_feed(&writer).await, (2, false));
        let reader = join(store.server().read_only()).await;
        assert_eq!(sales_in_feed(&reader).await, (2, false));

        sell(&writer, "s", 1).await;
        assert_eq!(sales_in_feed(&reader).await, (2, true));
        let of_stream = reader.read("s", "seq_num=0").await.is(200);
        assert!(!of_stream.headers.contains_key("leat-uncollected"));
        // The feed has the creation of the stream, and two sales.
        let mut follower = reader.follow(FEED, "seq_num=3").await;
        assert!(follower.headers.contains_key("leat-uncollected"));

        assert_eq!(sales_in_feed(&writer).await, (3, false));
        assert_eq!(sales_in_feed(&reader).await, (3, false));
        let batch = follower.next_but_pings().await.unwrap();
        assert_eq!(bodies(&batch.json()).len(), 1);
        drop(follower);
        stop(reader.server);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_timers_of_a_feed_are_listed_as_far_as_it_is_collected() {
    let folder = tempfile::tempdir().unwrap();
    let options = || ServerOptions::on_folder(folder.path());
    let [writer] = start([options().flag("--sweep-interval-ms", "0")]).await;
    writer.stream("s").await;
    let feed = format!("/v1/basins/{BASIN}/feed");
    let config = json!({"history": false, "retention_policy": {"infinite": {}}});
    send(&writer, "PUT", &feed, config).await.is(200);
    let subscription = format!("/v1/basins/{BASIN}/subscriptions/p");
    let settings = json!({"url": "http://127.0.0.1:1/", "when": "due"});
    send(&writer, "PUT", &subscription, settings).await.is(201);
    let timer = json!({"events": [{"type": "Due", "due_at": "2200-01-01T00:00:00Z"}]});
    let appended = send(&writer, "POST", "/v1/streams/s/events", timer).await;
    appended.is(200);

    let timers = format!("{subscription}/timers");
    let reader = join(options().read_only()).await;
    for client in [&writer, &reader] {
        let page = send(client, "GET", &timers, Value::Null).await.is(200);
        assert_eq!(page.json()["timers"][0]["type"], "Due");
    }
    stop(reader.server);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_of_events_is_warned_when_changes_stay_uncollected() {
    let folder = tempfile::tempdir().unwrap();
    let options = || ServerOptions::on_folder(folder.path());
    let [writer] = start([options().flag("--sweep-interval-ms", "0")]).await;
    enable_feed(&writer).await;
    writer.stream("s").await;
    sell(&writer, "s", 1).await;
    assert_eq!(sales_in_feed(&writer).await, (1, false));
    let reader = join(options().read_only()).await;
    let events = format!("/streams/{FEED}/events?type=Sold");
    let mut follower = reader.get(&events).events().await;
    let mut is_next_page_warned = async || {
        let page = follower.next_but_pings().await.unwrap().json();
        page["warning"].to_string().contains("`--read-only`")
    };
    assert!(!is_next_page_warned().await);
    sell(&writer, "s", 1).await;
    assert!(is_next_page_warned().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_through_a_journal_are_read_and_count_as_uncollected() {
    let store = SharedStore::folder();
    let [writer] = start([store.server().flag("--sweep-interval-ms", "0")]).await;
    enable_feed(&writer).await;
    let streams: Vec<_> = (0..32).map(|number| format!("s{number}")).collect();
    join_all(streams.iter().map(|stream| writer.stream(stream))).await;
    let reader = join(store.server().read_only()).await;
    let events = format!("/streams/{FEED}/events?backwards=true&limit=1");
    let may_lack = async |client: &Client| {
        let page = client.get(&events).send().await.is(200);
        page.headers.contains_key("leat-uncollected")
    };
    let journaled_commits = async || {
        let metrics = writer.root("GET", "/metrics").send().await.text();
        let line = metrics
            .lines()
            .find(|line| line.contains("outcome=\"journaled\""));
        line.map(str::to_owned)
    };
    let mut rounds = 0;
    // The second check begins where the first one has left the journal.
    for _ in 0..2 {
        let before = journaled_commits().await;
        eventually("the server commits through a journal", async || {
            join_all(streams.iter().map(|stream| sell(&writer, stream, 1))).await;
            rounds += 1;
            journaled_commits().await != before
        })
        .await;
        assert_eq!(reader.tail("s7").await, rounds);
        assert!(may_lack(&reader).await);
        assert!(!may_lack(&writer).await);
        eventually("the reader finds all changes collected", async || {
            !may_lack(&reader).await
        })
        .await;
    }
    stop(reader.server);
}

/// All files below a folder, with their content.
fn files_in(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(files_in(&path));
        } else if let Ok(content) = fs::read(&path) {
            files.insert(path, content);
        }
    }
    files
}

fn change_modes(folder: &Path, modes: &str) {
    let status = Command::new("chmod")
        .args(["-R", modes])
        .arg(folder)
        .status();
    assert!(status.unwrap().success());
}

/// The command of a server whose user has no rights beyond the modes of the files.
fn unprivileged(options: &ServerOptions, home: &Path) -> Command {
    if home.metadata().unwrap().uid() != 0 {
        return options.command();
    }
    // The other user may have no access to the checkout.
    let program = home.join("leat");
    let copy = Command::new("cp")
        .arg(env!("CARGO_BIN_EXE_leat"))
        .arg(&program)
        .status();
    assert!(copy.unwrap().success());
    change_modes(home, "a+rX");
    let mut command = without_settings(program.to_str().unwrap());
    command.args(options.command().get_args());
    command.current_dir(home).uid(NOBODY).gid(NOBODY);
    command
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_that_it_may_not_write_is_searched_without_building_a_damaged_segment() {
    let home = tempfile::tempdir().unwrap();
    let folder = home.path().join("store");
    let options = ServerOptions::on_folder(&folder);
    let [mut writer] = start([options.clone()]).await;
    writer.stream("s").await;
    let segments = || {
        let all = files_in(&folder.join("index")).into_keys();
        all.filter(|path| path.to_string_lossy().contains("/events/"))
    };
    eventually("the index has a segment", async || {
        sell(&writer, "s", 1_000).await;
        folder.join("index").exists() && segments().count() > 0
    })
    .await;
    writer.server.kill_9();
    for segment in segments() {
        fs::write(segment, "a version and a damaged segment").unwrap();
    }
    change_modes(&folder, "a+rX,a-w");

    let server = Server::start(&mut unprivileged(&options.read_only(), home.path()));
    let reader = Client::on(&server, BASIN);
    let page = reader
        .get("/streams/s/events?tag=shop&limit=5")
        .send()
        .await;
    assert_eq!(page.is(200).json()["events"][4]["position"], 4);
    reader.root("GET", "/ready").send().await.is(200);
    stop(server);
    change_modes(&folder, "u+w");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_neither_creates_a_store_nor_recovers_a_folder_after_a_crash() {
    let folder = tempfile::tempdir().unwrap();
    let options = ServerOptions::on_folder(folder.path());
    let refusal = || {
        let before = files_in(folder.path());
        let output = options.clone().read_only().command().output().unwrap();
        assert_eq!(output.status.code(), Some(1));
        assert!(files_in(folder.path()) == before);
        String::from_utf8(output.stderr).unwrap()
    };
    assert!(refusal().contains("there is no Leat store"));

    drop(join(options.clone()).await);
    let store = LocalStore::new(folder.path());
    let mut number = 0;
    let mut linked = PathBuf::new();
    eventually("an object is a link to the file of a batch", async || {
        let key = format!("sequence/of/{number:016x}");
        number += 1;
        store.create(&key, "entry".into()).await.unwrap();
        linked = folder.path().join(key);
        linked.metadata().unwrap().nlink() == 2
    })
    .await;
    // A power failure can undo the link.
    fs::remove_file(&linked).unwrap();
    let log = refusal();
    assert!(log.contains("after a crash"), "{log}");
    assert!(log.contains("once with write access"), "{log}");

    drop(join(options.clone()).await);
    assert!(linked.exists());
    stop(join(options.read_only()).await.server);
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum ShopEvent {
    Sold { cents: u64 },
}

impl DomainEvent for ShopEvent {
    fn tags(&self) -> Vec<String> {
        vec!["shop".to_owned()]
    }
}

/// A read model with its checkpoint, which counts sales.
#[derive(Default)]
struct Sales(Mutex<(String, usize)>);

impl ReadModel for Sales {
    type Event = ShopEvent;
    type Error = EventError;

    fn query(&self) -> Query {
        QueryItem::of_type("Sold").into()
    }

    async fn checkpoint(&self) -> Result<String, EventError> {
        Ok(self.0.lock().await.0.clone())
    }

    async fn commit(&self, step: Step<ShopEvent>, _: &str, to: &str) -> Result<(), EventError> {
        let (checkpoint, count) = &mut *self.0.lock().await;
        to.clone_into(checkpoint);
        if let Step::Events(events) = step {
            *count += events.len();
        }
        Ok(())
    }
}

#[tokio::test]
async fn the_rust_client_sets_up_folds_follows_and_fills_a_read_model_and_logs_what_a_feed_may_lack()
 {
    let store = SharedStore::folder();
    let [writer] = start([store.server().flag("--sweep-interval-ms", "0")]).await;
    enable_feed(&writer).await;
    writer.stream("s").await;
    // So many that the client tries to save the state.
    sell(&writer, "s", 500).await;
    assert_eq!(sales_in_feed(&writer).await, (500, false));
    let reader = join(store.server().read_only()).await;
    let log = Log::capture();
    let connect = |name| EventStream::<ShopEvent>::connect(&reader.url, None, BASIN, name).unwrap();
    let total = EventModel::fold("total", Query::tag("shop"), 0, |total, event| {
        let ShopEvent::Sold { cents } = event.data?;
        *total += cents;
        Ok(())
    });

    let shop = connect("s");
    shop.set_up().await.unwrap();
    let refusal = connect("missing").set_up().await.unwrap_err();
    assert!(refusal.to_string().contains("`--read-only`"), "{refusal}");
    assert_eq!(shop.state(&total).await.unwrap(), 500);
    let mut follower = shop
        .follow(EventRead::from(Query::all()).after(499))
        .await
        .unwrap();
    sell(&writer, "s", 1).await;
    assert_eq!(follower.try_next().await.unwrap().unwrap().position, 500);
    let sales = Sales::default();
    shop.catch_up(&sales).await.unwrap();
    assert_eq!(sales.0.lock().await.1, 501);
    assert!(!log.text().contains("`--read-only`"), "{}", log.text());

    let feed = connect("$all");
    for _ in 0..2 {
        assert_eq!(feed.state(&total).await.unwrap(), 500);
    }
    assert_eq!(log.text().matches("may lack the newest changes").count(), 1);
}
