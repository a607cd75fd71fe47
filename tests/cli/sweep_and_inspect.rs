//! `leat sweep` and `leat inspect`, while a server uses the same folder.

use std::path::{Path, PathBuf};
use std::process::Output;

use leat::storage::format::{manifest::Manifest, usage::UsageStream};
use leat::storage::key;
use leat::store::{self, S3Options, list_all};
use leat::types::id::ObjectId;
use serde_json::{Value, json};

use crate::support::client::{Client, WITHIN, records};
use crate::support::s3::S3;
use crate::support::s3_server::Ignored;
use crate::support::server::{Server, ServerOptions};

pub(crate) fn leat(folder: &Path, args: &[&str]) -> Output {
    let store = format!("file://{}", folder.display());
    crate::leat(&[args, &["--store", &store, "--log", "warn"]].concat(), &[])
}

pub(crate) fn text(output: &Output) -> String {
    crate::stdout(output) + &crate::stderr(output)
}

fn report(folder: &Path, args: &[&str]) -> Value {
    let output = leat(folder, args);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|e| panic!("{e}: {}", text(&output)))
}

/// The files below a folder of the store.
pub(crate) fn files(folder: &Path, part: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut open = vec![folder.join(part)];
    while let Some(next) = open.pop() {
        let Ok(entries) = std::fs::read_dir(&next) else {
            continue;
        };
        for entry in entries {
            let path = entry.expect("readable").path();
            if path.is_dir() {
                open.push(path);
            } else {
                found.push(path);
            }
        }
    }
    found
}

pub(crate) async fn filled(server: &Server) -> Client {
    let client = Client::with_basin_on(server, "demo-basin").await;
    for stream in ["orders/42", "other"] {
        client.stream(stream).await;
        for n in 0..60 {
            let body = format!("{n}{}", "x".repeat(900));
            client.append_bodies(stream, &[&body]).await;
        }
    }
    client
}

#[tokio::test]
async fn inspect_lists_the_largest_streams_of_a_basin() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = ServerOptions::on_folder(folder.path()).start();
    let client = Client::with_basin_on(&server, "demo-basin").await;
    for (stream, bytes) in [("a", 20), ("b", 10), ("c", 40), ("d", 20), ("e", 30)] {
        client.stream(stream).await;
        client.append_bodies(stream, &[&"x".repeat(bytes)]).await;
    }
    let args = ["inspect", "demo-basin", "--largest=3", "--format=json"];
    let basin = report(folder.path(), &args);
    let streams = basin["streams"].as_array().expect("a list");
    let names: Vec<_> = streams.iter().map(|stream| &stream["name"]).collect();
    assert_eq!(names, ["c", "e", "a"]);
    let without_basin = leat(folder.path(), &["inspect", "--largest=3"]);
    assert_eq!(without_basin.status.code(), Some(2));
}

#[tokio::test]
async fn inspect_shows_the_store_a_basin_and_a_stream() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = ServerOptions::on_folder(folder.path()).start();
    let _client = filled(&server).await;
    let shown = text(&leat(folder.path(), &["inspect"]));
    assert!(shown.contains("\nBASIN       STATE  CREATED  "), "{shown}");
    assert!(
        shown.contains("RETENTION  PROTECTED\ndemo-basin  live   20")
            && shown.ends_with("Z  7 days     no\n"),
        "{shown}"
    );
    assert!(!shown.contains("BUCKET"), "{shown}");
    let shown = text(&leat(folder.path(), &["inspect", "demo-basin"]));
    for stream in ["orders/42", "other"] {
        let line = shown
            .lines()
            .find(|line| line.ends_with(&format!(" 7 days     {stream}")));
        assert!(
            line.expect("listed")
                .starts_with("live   0      60    53.3 KiB  20"),
            "{shown}"
        );
    }
    let shown = text(&leat(
        folder.path(),
        &["inspect", "demo-basin", "orders/42"],
    ));
    for part in [
        "60, sequence numbers 0 to 59",
        "53.3 KiB",
        "7 days",
        "next sweep        20",
    ] {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    let chunks: Vec<_> = shown
        .lines()
        .filter(|line| line.starts_with("chunk "))
        .collect();
    assert_eq!(
        chunks.len() * 2,
        files(folder.path(), "data").len(),
        "{shown}"
    );
    let key = chunks[0].rsplit(' ').next().expect("a key");
    assert!(folder.path().join(key).is_file(), "{key}");
    let stream = report(
        folder.path(),
        &["inspect", "demo-basin", "orders/42", "--format", "json"],
    );
    let in_chunks = stream["objects"]
        .as_array()
        .unwrap()
        .iter()
        .map(|object| object["records"].as_u64());
    let in_chunks: u64 = in_chunks.map(Option::unwrap).sum();
    assert_eq!(
        in_chunks + stream["inline_records"].as_u64().unwrap(),
        60,
        "{stream}"
    );
    for (args, part) in [
        (
            &["inspect", "gone-basin"][..],
            "there is no basin `gone-basin`; to inspect a bucket of Durable Streams, add `--bucket`",
        ),
        (
            &["inspect", "gone-basin", "--verify"],
            "there is no basin `gone-basin`",
        ),
        (
            &["inspect", "demo-basin", "nothing"],
            "there is no stream `nothing` in basin `demo-basin`",
        ),
        (
            &["inspect", "demo-basin", "nothing", "--verify"],
            "there is no stream `nothing` in basin `demo-basin`",
        ),
    ] {
        let refused = leat(folder.path(), args);
        assert_eq!(refused.status.code(), Some(1));
        assert!(text(&refused).contains(part), "{}", text(&refused));
    }
}

#[test]
fn commands_for_an_existing_store_fail_without_one_and_create_nothing() {
    let parent = tempfile::tempdir().expect("a temporary folder");
    let folder = parent.path().join("mistyped");
    for args in [
        &["inspect"][..],
        &["inspect", "--verify"],
        &["sweep", "--dry-run"],
        &["sweep"],
        &["serve", "--read-only", "--listen", "127.0.0.1:0"],
    ] {
        let refused = leat(&folder, args);
        assert_eq!(refused.status.code(), Some(1), "{args:?}");
        let expected = format!(
            "there is no Leat store at `file://{}`: check --store (LEAT_STORE)\n",
            folder.display()
        );
        assert!(text(&refused).contains(&expected), "{}", text(&refused));
        assert!(!folder.exists(), "{args:?}");
    }
}

#[tokio::test]
async fn inspect_and_dry_runs_change_no_file() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = ServerOptions::on_folder(folder.path())
        .flag("--sweep-interval-ms", "0")
        .start();
    let client = filled(&server).await;
    client.delete("/streams/other").send().await.is(202);
    drop(server);
    let versions = || {
        let modified = |file: PathBuf| {
            let at = std::fs::metadata(&file)
                .and_then(|metadata| metadata.modified())
                .expect("readable");
            (file, at)
        };
        files(folder.path(), "")
            .into_iter()
            .map(modified)
            .collect::<std::collections::BTreeMap<_, _>>()
    };
    let before = versions();
    for args in [
        &["inspect"][..],
        &["inspect", "demo-basin"],
        &["inspect", "demo-basin", "orders/42"],
        &["inspect", "--verify"],
        &["sweep", "--dry-run"],
    ] {
        let output = leat(folder.path(), args);
        assert_eq!(output.status.code(), Some(0), "{}", text(&output));
        assert_eq!(versions(), before, "{args:?}");
    }
}

#[tokio::test]
async fn inspect_shows_buckets_and_durable_streams() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = ServerOptions::on_folder(folder.path()).start();
    let client = Client::on(&server, "unused");
    let empty = text(&leat(folder.path(), &["inspect"]));
    assert!(
        empty.contains("The store has no basins and no buckets."),
        "{empty}"
    );
    let path = "/v1/stream/chats/42";
    let create = client
        .root("PUT", path)
        .header("content-type", "text/plain")
        .header("stream-ttl", "3600");
    create.send().await.is(201);
    for seq in 0..2 {
        let call = client
            .root("POST", path)
            .header("content-type", "text/plain")
            .body("hello");
        let call = call
            .header("producer-id", "phone")
            .header("producer-epoch", "3");
        call.header("producer-seq", &seq.to_string())
            .header("stream-seq", &format!("m{seq}"))
            .send()
            .await
            .is(200);
    }
    let snapshot = client
        .root("PUT", "/ds/chats/42/snapshot/0000000000000001")
        .body("so far");
    snapshot.header("content-type", "a/b").send().await.is(204);
    let fork = client
        .root("PUT", "/ds/chats/fork")
        .header("stream-forked-from", "/v1/stream/chats/42");
    fork.header("stream-closed", "true").send().await.is(201);
    let store = text(&leat(folder.path(), &["inspect"]));
    assert!(store.contains("\nBUCKET  STATE  CREATED  "), "{store}");
    assert!(
        store.contains("RETENTION  PROTECTED\nchats   live   20"),
        "{store}"
    );
    let shown = text(&leat(folder.path(), &["inspect", "--bucket", "chats"]));
    let line = |name: &str| {
        shown
            .lines()
            .find(|line| line.ends_with(name))
            .unwrap_or_else(|| panic!("{shown}"))
    };
    assert!(shown.starts_with("Bucket chats\n"), "{shown}");
    assert!(line(" 42").starts_with("ready "), "{shown}");
    assert!(line(" fork").starts_with("closed "), "{shown}");
    let shown = text(&leat(
        folder.path(),
        &["inspect", "--bucket", "chats", "42"],
    ));
    for part in [
        "text/plain",
        "1, sequence numbers 1 to 1",
        "1 hour after the last use",
        "\"phone\", epoch 3, seq 1",
        "\"m1\"",
        "at offset 0000000000000001, 6 B of a/b",
        "fork (incarnation ",
    ] {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    let fork = report(
        folder.path(),
        &["inspect", "--bucket", "chats", "fork", "--format", "json"],
    );
    let durable = &fork["durable"];
    assert_eq!(
        (&durable["is_closed"], &durable["forked_from"]["stream"]),
        (&json!(true), &json!("42"))
    );
    assert_eq!(
        (&durable["forked_from"]["at"], &durable["snapshot"]),
        (&json!(2), &Value::Null),
        "{fork}"
    );
    // A deleted stream is kept while it has forks.
    client.root("DELETE", path).send().await.is(204);
    let bucket = report(
        folder.path(),
        &["inspect", "--bucket", "chats", "--format", "json"],
    );
    assert_eq!(
        (&bucket["kind"], &bucket["streams"][0]["durable"]["stage"]),
        (&json!("bucket"), &json!("deleted"))
    );
    let sound = leat(folder.path(), &["inspect", "--bucket", "chats", "--verify"]);
    assert_eq!(sound.status.code(), Some(0), "{}", text(&sound));
    assert!(
        text(&sound).contains("Checked 2 streams"),
        "{}",
        text(&sound)
    );
    for (args, part) in [
        (
            &["inspect", "--bucket", "gone"][..],
            "there is no bucket `gone`; to inspect a basin, leave out `--bucket`",
        ),
        (
            &["inspect", "--bucket", "chats", "nothing"],
            "there is no stream `nothing` in bucket `chats`",
        ),
    ] {
        let refused = leat(folder.path(), args);
        assert_eq!(refused.status.code(), Some(1));
        assert!(text(&refused).contains(part), "{}", text(&refused));
    }
    assert_eq!(
        leat(folder.path(), &["inspect", "chats"]).status.code(),
        Some(2)
    );
}

#[tokio::test]
async fn verify_finds_damaged_and_missing_chunks() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = ServerOptions::on_folder(folder.path()).start();
    let _client = filled(&server).await;
    let sound = leat(folder.path(), &["inspect", "--verify"]);
    assert_eq!(sound.status.code(), Some(0), "{}", text(&sound));
    assert!(
        text(&sound).contains("2 streams")
            && text(&sound).contains("120 records: found no problems.")
    );
    let chunks = files(folder.path(), "data");
    let mut bytes = std::fs::read(&chunks[0]).expect("readable");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&chunks[0], bytes).expect("written");
    std::fs::remove_file(&chunks[1]).expect("removed");
    let damaged = report(folder.path(), &["inspect", "--verify", "--format", "json"]);
    let problems = damaged["problems"].as_array().unwrap();
    let messages: Vec<_> = problems
        .iter()
        .map(|problem| problem["message"].as_str().unwrap())
        .collect();
    assert_eq!(messages.len(), 2, "{messages:?}");
    assert!(
        messages.iter().any(|message| message.contains("checksum")),
        "{messages:?}"
    );
    assert!(
        messages
            .iter()
            .any(|message| message.ends_with("is missing")),
        "{messages:?}"
    );
    assert_eq!(
        leat(folder.path(), &["inspect", "--verify"]).status.code(),
        Some(1)
    );
}

#[tokio::test]
async fn verify_checks_the_usage_of_the_store() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut server = ServerOptions::on_folder(folder.path()).start();
    let _client = filled(&server).await;
    server.sigterm();
    assert!(server.wait(WITHIN).success(), "{}", server.log());
    let sound = leat(folder.path(), &["inspect", "--verify"]);
    assert_eq!(sound.status.code(), Some(0), "{}", text(&sound));
    let hash = UsageStream::Minutes.identity().hash();
    let manifest = files(folder.path(), "manifest")
        .into_iter()
        .find(|path| path.ends_with(hash.to_string()));
    std::fs::write(
        manifest.expect("the server has written its usage"),
        "damaged",
    )
    .expect("written");
    let damaged = text(&leat(folder.path(), &["inspect", "--verify"]));
    assert!(damaged.contains("store, stream minutes: "), "{damaged}");
}

#[tokio::test]
async fn encrypted_streams_are_shown_and_verified_without_the_key() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = ServerOptions::on_folder(folder.path()).start();
    let client = Client::on(&server, "demo-basin");
    client
        .create_basin(json!({"stream_cipher": "aes-256-gcm"}))
        .await;
    client.stream("s").await;
    for body in ["small".to_owned(), "x".repeat(100_000)] {
        let append = client
            .post(&records("s"))
            .json(&json!({"records": [{"body": body}]}));
        append
            .header("s2-encryption-key", &format!("{}=", "A".repeat(43)))
            .send()
            .await
            .is(200);
    }
    let shown = text(&leat(folder.path(), &["inspect", "demo-basin", "s"]));
    assert!(
        shown.contains("aes-256-gcm") && shown.contains("97.7 KiB"),
        "{shown}"
    );
    let verified = leat(folder.path(), &["inspect", "--verify"]);
    assert!(verified.status.success(), "{}", text(&verified));
}

#[tokio::test]
async fn verify_checks_the_streams_of_buckets() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = ServerOptions::on_folder(folder.path()).start();
    let client = Client::on(&server, "unused");
    let path = "/v1/stream/chats/42";
    client
        .root("PUT", path)
        .header("content-type", "text/plain")
        .send()
        .await
        .is(201);
    for _ in 0..2 {
        let call = client
            .root("POST", path)
            .header("content-type", "text/plain");
        call.body("x".repeat(100_000)).send().await.is(204);
    }
    let snapshot = "/ds/chats/42/snapshot/0000000000000001";
    client
        .root("PUT", snapshot)
        .body("so far")
        .send()
        .await
        .is(204);
    let sound = leat(folder.path(), &["inspect", "--verify"]);
    assert_eq!(sound.status.code(), Some(0), "{}", text(&sound));
    // The snapshot counts as a record, and the messages that it replaces stay until the next sweep.
    let expected = "Checked 1 stream with 3 objects and 3 records: found no problems.\n";
    assert_eq!(text(&sound), expected);
    for chunk in files(folder.path(), "data") {
        std::fs::remove_file(chunk).expect("removed");
    }
    let damaged = report(folder.path(), &["inspect", "--verify", "--format", "json"]);
    let problems = damaged["problems"].as_array().unwrap();
    assert_eq!(problems.len(), 3, "{damaged}");
    assert!(
        problems
            .iter()
            .all(|p| p["bucket"] == "chats" && p["stream"] == "42"),
        "{damaged}"
    );
    assert!(
        text(&leat(folder.path(), &["inspect", "--verify"]))
            .contains("bucket chats, stream 42: object `")
    );
}

#[tokio::test]
async fn a_sweep_removes_the_objects_of_a_deleted_stream() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = ServerOptions::on_folder(folder.path())
        .flag("--sweep-interval-ms", "0")
        .start();
    let client = filled(&server).await;
    let before = files(folder.path(), "data").len();
    client.delete("/streams/other").send().await.is(202);
    let told = report(folder.path(), &["sweep", "--dry-run", "--format", "json"]);
    assert_eq!(
        (told["dry_run"].clone(), told["streams_purged"].clone()),
        (json!(true), json!(1)),
        "{told}"
    );
    assert_eq!(files(folder.path(), "data").len(), before);
    let output = leat(folder.path(), &["sweep"]);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
    assert!(
        text(&output).contains("streams purged    1 (deleted earlier)"),
        "{}",
        text(&output)
    );
    assert_eq!(files(folder.path(), "data").len(), before / 2);
    assert_eq!(client.tail("orders/42").await, 60);
    let verified = leat(folder.path(), &["inspect", "--verify"]);
    assert_eq!(verified.status.code(), Some(0), "{}", text(&verified));
}

#[tokio::test]
async fn a_sweep_with_orphans_searches_streams_that_are_not_due() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = ServerOptions::on_folder(folder.path())
        .flag("--sweep-interval-ms", "0")
        .start();
    filled(&server).await;
    let told = report(folder.path(), &["sweep", "--orphans", "--format", "json"]);
    assert!(told["streams_visited"].as_u64() >= Some(2), "{told}");
    let refused = leat(folder.path(), &["sweep", "--orphans", "--dry-run"]);
    assert_eq!(refused.status.code(), Some(2), "{}", text(&refused));
}

#[tokio::test]
async fn a_server_sweeps_regularly() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = ServerOptions::on_folder(folder.path())
        .flag("--sweep-interval-ms", "1000")
        .start();
    let client = filled(&server).await;
    for stream in ["other", "orders%2F42"] {
        client
            .delete(&format!("/streams/{stream}"))
            .send()
            .await
            .is(202);
    }
    let until = std::time::Instant::now() + WITHIN;
    loop {
        let metrics = client.root("GET", "/metrics").send().await.is(200).text();
        let counts = metrics.contains("leat_sweep_objects_removed_total");
        if counts
            && files(folder.path(), "data").is_empty()
            && server.log().contains("sweep finished")
        {
            break;
        }
        assert!(
            std::time::Instant::now() < until,
            "nothing was removed: {}",
            server.log()
        );
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_object_with_an_invalid_key_does_not_end_a_verification() {
    let bucket = S3::in_process(Ignored::Nothing);
    let store = bucket.store("stray");
    let run = |command: &[&str]| {
        let args = [command, &["--store", &store]].concat();
        let output = crate::leat(&args, &bucket.variables());
        assert!(output.status.success(), "{}", text(&output));
    };
    run(&["setup"]);
    leat::serve::install_crypto();
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let key = "stray/subscriptions/documents/demo-basin/a%20b";
    let put = client.put(format!("http://{}/leat/{key}", bucket.address));
    let response = put.header("if-none-match", "*").send().await.unwrap();
    assert_eq!(response.status(), 200);
    run(&["inspect", "--verify"]);
}

#[tokio::test]
async fn the_purge_removes_an_abandoned_submission_from_a_folder() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = ServerOptions::on_folder(folder.path())
        .flag("--sweep-interval-ms", "0")
        .start();
    let client = Client::with_basin_on(&server, "demo-basin").await;
    client.stream("s").await;
    client.append_bodies("s", &[&"x".repeat(100_000)]).await;
    let url = format!("file://{}", folder.path().display());
    let store = store::open(&url.parse().unwrap(), &S3Options::default()).unwrap();
    let listed = list_all(&*store, "manifest/".to_owned()).await.unwrap();
    let stored = store.get(&listed[0].key).await.unwrap().unwrap();
    let manifest = Manifest::decode_any(&stored.bytes).unwrap();
    let inbox = key::inbox(&manifest.hash, manifest.header.incarnation);
    let submission = key::submission(&inbox, 0, ObjectId::from_slice(&[1; 16]).unwrap());
    store.put(&submission, "private".into()).await.unwrap();

    client.delete("/streams/s").send().await.is(202);
    let swept = report(folder.path(), &["sweep", "--format=json"]);
    assert_eq!(swept["streams_purged"], 1, "{swept}");
    assert!(store.get(&submission).await.unwrap().is_none());
}
