//! `leat export` and `leat import`.

mod events;
mod order;
mod placeholders;
mod repeats;
mod reserved_name;
mod retention;

use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::{fs, process::Output, time::Duration};

use leat::store::{self, S3Options, list_all};
use leat::{BasinConfig, Cipher, FeedConfig, Leat, NewEvent, Record};
use serde_json::{Value, json};

use crate::support::client::{Client, records};
use crate::support::process::Process;
use crate::support::server::{Server, ServerOptions};
use crate::{stderr, stdout};

/// A working directory with the default store.
pub(crate) struct Folder(pub(crate) tempfile::TempDir);

impl Folder {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn run(&self, command: &str, input: &str) -> Output {
        let path = self.0.path().join("input");
        fs::write(&path, input).unwrap();
        let mut leat = crate::support::server::leat();
        leat.args(command.split(' '))
            .current_dir(&self.0)
            .stdin(fs::File::open(path).unwrap())
            .output()
            .unwrap()
    }

    pub(crate) fn ok(&self, command: &str, input: &str) -> String {
        let output = self.run(command, input);
        assert!(output.status.success(), "{command}: {}", stderr(&output));
        stdout(&output)
    }

    pub(crate) fn fails(&self, command: &str, input: &str, why: &str) -> String {
        let output = self.run(command, input);
        assert!(
            output.status.code() == Some(1) && stderr(&output).contains(why),
            "{why}: {}",
            stderr(&output)
        );
        stdout(&output)
    }

    pub(crate) fn column(&self, command: &str, field: &str) -> Value {
        self.ok(command, "")
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).unwrap()[field].take())
            .collect()
    }

    fn url(&self) -> String {
        format!("file://{}/leat-data", self.0.path().display())
    }

    async fn open(&self) -> (Leat, leat::Basin) {
        let leat = Leat::builder(&self.url())
            .without_sweeps()
            .open()
            .await
            .unwrap();
        let basin = leat.basin("demo-basin").unwrap();
        basin.ensure(BasinConfig::event_store()).await.unwrap();
        (leat, basin)
    }

    pub(crate) fn serve(&self) -> Server {
        ServerOptions::on_folder(&self.0.path().join("leat-data")).start()
    }
}

#[tokio::test]
async fn binary_records_commands_and_large_timestamps_survive_the_round_trip() {
    let folder = Folder::new();
    let server = folder.serve();
    let [source, copy] = [
        Client::with_basin_on(&server, "demo-basin").await,
        Client::on(&server, "copy-basin"),
    ];
    source
        .stream_with("a/é\n", json!({"timestamping": {"uncapped": true}}))
        .await;
    let batch = json!({"records": [
        {"timestamp": 1, "headers": [["/w==", "AA=="], ["/w==", ""]], "body": "dGV4dA=="},
        {"headers": [["", "ZmVuY2U="]], "body": "Zg=="},
        {"timestamp": u64::MAX - 1, "body": "AP/+"},
        {},
    ]});
    source
        .post(&records("a/é\n"))
        .header("s2-format", "base64")
        .json(&batch)
        .send()
        .await
        .is(200);
    source.stream("b").await;
    source.append_bodies("b", &["\u{feff}\"\r\n"]).await;

    let exported = folder.ok("export demo-basin", "");
    let uncapped = json!({"timestamping": {"uncapped": true}});
    copy.create_basin(json!({"default_stream_config": uncapped}))
        .await;
    assert!(
        folder
            .ok("import copy-basin", &exported)
            .contains("Imported 5 records and created 2 streams")
    );
    assert_eq!(folder.ok("export copy-basin", ""), exported);
    let read = |client: &Client| {
        client
            .get(&format!("{}?seq_num=0", records("a/é\n")))
            .header("s2-format", "base64")
            .send()
    };
    assert_eq!(read(&copy).await.is(200).json(), read(&source).await.json());
    copy.append("a/é\n", json!({"records": [{}], "fencing_token": "f"}))
        .await
        .is(200);
    assert_eq!(
        copy.get("/streams/b").send().await.json()["retention_policy"],
        json!({"infinite": {}})
    );
    assert_eq!(
        folder.column("export demo-basin --prefix a/", "body"),
        json!(["text", "f", "AP/+", ""])
    );
    let added = folder.ok(
        "import demo-basin b --start-at 1 --adjust-times",
        r#"{"body":"x","timestamp":99999999999999}"#,
    );
    assert!(
        added.contains("Adjusted 1 timestamp") && added.contains("delete 1 record in 7 days"),
        "{added}"
    );

    source
        .put("/basins/demo-basin/protection")
        .json(&json!({"protected": true}))
        .send()
        .await
        .is(200);
    let trim =
        r#"{"seq_num":2,"headers":[["","trim"]],"body":"AAAAAAAAAAE=","body_encoding":"base64"}"#;
    folder.fails("import demo-basin b", trim, "is protected");
    folder.fails(
        "import copy-basin b --start-at 1",
        trim,
        "line 1: a trim command must keep",
    );
}

#[test]
fn a_repeated_import_continues_and_a_trimmed_stream_keeps_its_numbers() {
    let folder = Folder::new();
    let first = (1u64 << 53) + 1;
    let line = |n| {
        format!(
            "{}\n",
            json!({"stream": "s", "seq_num": first + n, "body": format!("{n:050}")})
        )
    };
    let lines = |range: std::ops::Range<u64>| range.map(line).collect::<String>();
    folder.ok("import demo-basin", &lines(5..1_100));
    let second = folder.ok(
        "import demo-basin",
        &(lines(5..2_200) + &lines(2_190..2_205)),
    );
    for part in ["Imported 1105 records", "Skipped 1105 records that"] {
        assert!(second.contains(part), "{second}");
    }
    folder.fails(
        "import demo-basin",
        &line(2_206),
        "but the next one must be",
    );
    folder.fails(
        "import demo-basin s",
        r#"{"body":"new"}"#,
        "no record any more at `seq_num` 0",
    );
    folder.fails(
        "import demo-basin",
        &(line(6) + &line(7).replace("007\"", "x\"")),
        "line 2: stream `s`: it has another",
    );
    assert_eq!(
        folder.column("export demo-basin s", "seq_num"),
        (first + 5..first + 2_205).collect::<Value>()
    );
    folder.ok("inspect --verify", "");

    folder.ok("import demo-basin t", r#"{"body":"intact"}"#);
    fs::remove_dir_all(folder.0.path().join("leat-data/data")).unwrap();
    assert!(
        folder
            .fails("export demo-basin", "", "lacks records of 1 stream")
            .contains("intact")
    );
}

#[test]
fn files_are_read_as_people_save_them_and_errors_name_their_line() {
    let folder = Folder::new();
    let saved = "\u{feff}{\"body\":{\"n\":1.50},\"timestamp\":\"1970-01-01T00:00:02Z\",\"seq_num\":0}\r\n \r\n{\"body\":\"b\",\"timestamp\":\"7\",\"seq_num\":1}";
    let summary = folder.ok("import demo-basin s --input input", saved);
    assert!(
        summary.contains("Adjusted 1 timestamp, and kept each original in the header `original-timestamp` (first in line 3)"),
        "{summary}"
    );
    assert!(
        folder
            .ok("import demo-basin s", saved)
            .contains("Imported 0 records")
    );
    assert_eq!(
        folder.column("export demo-basin", "body"),
        json!([r#"{"n":1.50}"#, "b"])
    );
    assert_eq!(
        folder.column("export demo-basin", "timestamp"),
        json!([2_000, 2_000])
    );
    for (line, why) in [
        (r#"{"body":"cut"#, "EOF while parsing"),
        (r#"{"\u001b":1}"#, r"unknown field `\u{1b}`"),
        (
            "{}\r{}",
            "trailing characters at column 4; lines must end with LF",
        ),
        ("{}", "`body` is missing"),
        ("[]", "expected one JSON object per line"),
        (r#"{"body":"","timestamp":1.8e18}"#, "`timestamp` is 1.8e18"),
        (r#"{"body":""}"#, "either all lines or none"),
        (
            r#"{"body":"?","body_encoding":"base64"}"#,
            "`body` is not base64",
        ),
    ] {
        folder.fails(
            "import demo-basin new",
            &format!("{saved}\n{line}\n"),
            &format!("line 4: {why}"),
        );
    }
    folder.fails("export demo-basin new", "", "there is no stream `new`");
}

#[test]
fn encrypted_streams_need_their_key_and_a_key_is_never_ignored() {
    let folder = Folder::new();
    fs::write(
        folder.0.path().join("key"),
        format!("{}=\r\n", "A".repeat(43)),
    )
    .unwrap();
    let line = r#"{"stream":"s","seq_num":3.0,"body":"secret"}"#;
    for _ in 0..2 {
        folder.ok("import demo-basin --key-file key", line);
    }
    assert_eq!(
        folder.column("export demo-basin --key-file key", "body"),
        json!(["secret"])
    );
    assert_eq!(folder.fails("export demo-basin", "", "--key-file"), "");
    fs::write(folder.0.path().join("out"), "earlier").unwrap();
    folder.ok("export demo-basin --key-file key --output out", "");
    folder.fails("export demo-basin --output out", "", "out.partial");
    assert!(
        fs::read_to_string(folder.0.path().join("out"))
            .unwrap()
            .contains("secret")
    );
    folder.fails("import demo-basin t", line, "give its key with --key-file");
    fs::write(
        folder.0.path().join("other"),
        format!("B{}=", "A".repeat(42)),
    )
    .unwrap();
    // More lines than a batch holds go through a session.
    for count in [1, 1_001] {
        folder.fails(
            "import demo-basin s --start-at 4 --key-file other",
            &"{\"body\":\"x\"}\n".repeat(count),
            "the key in --key-file does not decrypt its records",
        );
    }
    folder.ok("import plain-basin", line);
    folder.fails(
        "import plain-basin t --key-file key",
        line,
        "would not be encrypted",
    );
}

#[tokio::test]
async fn a_repeated_import_skips_an_erased_record_also_of_an_encrypted_stream() {
    let folder = Folder::new();
    fs::write(folder.0.path().join("key"), format!("{}=", "A".repeat(43))).unwrap();
    let server = folder.serve();
    let lines = format!("{}\n", json!({"body": "secret"})).repeat(3);
    for (basin, key) in [("plain-basin", ""), ("secret-basin", " --key-file key")] {
        let import = format!("import {basin} s{key}");
        folder.ok(&import, &lines);
        let erase = Client::on(&server, basin).post("/streams/s/erase");
        erase.json(&json!({"positions": [1]})).send().await.is(200);
        let summary = folder.ok(&import, &lines);
        assert!(
            summary.contains("Skipped 1 record that the store has erased"),
            "{summary}"
        );
    }
}

#[tokio::test]
async fn durable_streams_keep_their_offsets_times_and_content_types() {
    let folder = Folder::new();
    let server = folder.serve();
    let client = Client::on(&server, "unused");
    client
        .root("PUT", "/v1/stream/chats/j")
        .json(&json!([0, [1], "two"]))
        .send()
        .await
        .is(201);
    client
        .root("PUT", "/ds/chats/j/snapshot/0000000000000001")
        .body("0")
        .send()
        .await
        .is(204);
    client
        .root("PUT", "/ds/chats/b")
        .body(vec![0xff; 1_100_000])
        .send()
        .await
        .is(201);
    let output = folder.run("export --bucket chats", "");
    assert!(
        stderr(&output).contains("Left out 1 snapshot"),
        "{}",
        stderr(&output)
    );
    for _ in 0..2 {
        folder.ok("import --bucket copy", &stdout(&output));
    }
    assert!(folder.ok("export --bucket copy", "") == stdout(&output));
    folder.fails(
        "import --bucket copy j",
        r#"{"seq_num":3,"body":"1,2"}"#,
        "must be one JSON value",
    );
    client
        .root("POST", "/ds/copy/j")
        .json(&json!(3))
        .send()
        .await
        .is(204);
    client
        .root("PUT", "/ds/copy/fork")
        .header("stream-forked-from", "/ds/copy/j")
        .send()
        .await
        .is(201);
    for stream in ["j", "fork"] {
        let read = client
            .root("GET", &format!("/ds/copy/{stream}?offset=0000000000000001"))
            .send()
            .await;
        assert_eq!(read.is(200).json(), json!([[1], "two", 3]));
    }
    folder.ok("inspect --verify", "");
}

#[test]
fn no_line_is_dropped_or_doubled_silently() {
    let folder = Folder::new();
    let lines = |numbers: &[u64]| {
        numbers
            .iter()
            .map(|n| format!("{}\n", json!({"seq_num": n, "body": "x"})))
            .collect::<String>()
    };
    for numbers in [[2, 1], [10, 30]] {
        let summary = folder.fails(
            "import demo-basin s",
            &lines(&numbers),
            "line 2: stream `s`: `seq_num` is",
        );
        assert!(summary.contains("Imported 0 records"), "{summary}");
    }
    folder.ok("import demo-basin s", &lines(&[10]));
    folder.fails(
        "import demo-basin s --start-at 0",
        &lines(&[30]),
        "use --start-at 11",
    );
    folder.fails(
        "import demo-basin",
        r#"{"stream":"s","body":"y"}"#,
        "only the rest of this stream",
    );
    folder.fails(
        "import demo-basin s",
        r#"{"seq_num":10,"body":"x","timestamp":1}"#,
        "a record with another timestamp",
    );
    folder.fails(
        "import demo-basin t",
        r#"{"body":"x","content_type":"text/plain"}"#,
        "add --bucket",
    );
}

#[tokio::test]
async fn imported_records_reach_the_feed_which_is_exported_by_name_only() {
    let folder = Folder::new();
    let line = r#"{"stream":"s","seq_num":7,"body":"a"}"#;
    folder.ok("import some-basin", line);
    let leat = leat::Leat::open(&folder.0.path().join("leat-data").to_string_lossy())
        .await
        .unwrap();
    let basin = leat.basin("some-basin").unwrap();
    let config = FeedConfig {
        history: Some(false),
        ..FeedConfig::default()
    };
    let feed = basin.enable_feed(&config).await.unwrap();
    basin.stream("s").unwrap().delete().await.unwrap();
    assert_eq!(folder.ok("export some-basin", ""), "");
    folder.ok("import some-basin", line);
    // The deletion, the creation and the record.
    assert_eq!(feed.end().await.unwrap(), 3);
    assert_eq!(
        folder.column("export some-basin $all", "body"),
        json!(["", "", "a"])
    );
    assert_eq!(folder.column("export some-basin", "stream"), json!(["s"]));
    assert!(stderr(&folder.run("export some-basin", "")).contains("Left out the feed"));
    folder.fails("import some-basin $all", r#"{"body":"x"}"#, "it is a feed");
}

#[test]
fn only_a_complete_export_gets_the_name_of_the_output_also_through_a_link() {
    let folder = Folder::new();
    let path = |name: &str| folder.0.path().join(name);
    let text = |name: &str| fs::read_to_string(path(name)).unwrap();
    folder.ok(
        "import demo-basin large",
        &json!({"body": "x".repeat(50_000)}).to_string(),
    );
    folder.ok("import demo-basin small", r#"{"body":"intact"}"#);
    let complete = folder.ok("export demo-basin", "");
    fs::create_dir(path("exports")).unwrap();
    symlink("exports/good", path("latest")).unwrap();
    // First the link leads nowhere, then to a private file.
    folder.ok("export demo-basin small --output latest", "");
    fs::set_permissions(path("exports/good"), fs::Permissions::from_mode(0o600)).unwrap();
    folder.ok("export demo-basin --output latest", "");
    assert!(path("latest").is_symlink() && text("exports/good") == complete);
    assert_eq!(
        path("latest").metadata().unwrap().permissions().mode() & 0o777,
        0o600
    );
    assert!(folder.ok("export demo-basin --output /dev/stdout", "") == complete);
    folder.fails("export demo-basin --output new/", "", "cannot write `new/`");

    fs::remove_dir_all(path("leat-data/data")).unwrap();
    symlink("good", path("exports/good.partial")).unwrap();
    for (output, partial) in [
        ("latest", "exports/good.partial"),
        ("exports/good", "exports/good.partial"),
        ("new", "new.partial"),
    ] {
        folder.fails(&format!("export demo-basin --output {output}"), "", partial);
        assert!(
            text("exports/good") == complete && text(partial).contains("intact"),
            "{output}"
        );
    }
    assert!(!path("new").exists());
}

#[tokio::test]
async fn repaired_durable_streams_and_feeds_are_imported_with_their_offsets() {
    let folder = Folder::new();
    let server = folder.serve();
    let client = Client::on(&server, "unused");
    let post = async |method: &str, stream: &str, content_type: &str, body: String| {
        let call = client.root(method, &format!("/v1/stream/rooms/{stream}"));
        assert!(
            call.header("content-type", content_type)
                .body(body)
                .send()
                .await
                .status
                < 300
        );
    };
    let streams = [
        ("json", "application/json"),
        ("text", "text/plain"),
        ("bytes", "image/png"),
    ];
    for (stream, content_type) in streams {
        post(
            "PUT",
            stream,
            content_type,
            format!("[1,\"{}\"]", "x".repeat(50_000)),
        )
        .await;
        post("POST", stream, content_type, "2".to_owned()).await;
    }
    // The event of the deepest message is deeper still.
    let enable = client.put("/buckets/rooms/feed");
    enable.json(&json!({"history": false})).send().await.is(200);
    post(
        "POST",
        "json",
        "application/json",
        "[".repeat(101) + &"]".repeat(101),
    )
    .await;
    client
        .root("GET", "/v1/stream/rooms/$all?offset=-1")
        .send()
        .await
        .is(200);
    fs::remove_dir_all(folder.0.path().join("leat-data/data")).unwrap();
    folder.ok("repair --yes", "");

    for (what, lines) in [("", 8), (" $all", 1)] {
        let exported = folder.ok(&format!("export --bucket rooms{what}"), "");
        assert_eq!(exported.lines().count(), lines, "{exported}");
        for _ in 0..2 {
            folder.ok("import --bucket copy", &exported);
        }
        assert_eq!(
            folder.ok(&format!("export --bucket copy{what}"), ""),
            exported
        );
    }
    let read = client
        .root("GET", "/v1/stream/copy/text?offset=-1")
        .send()
        .await
        .is(200);
    assert_eq!(
        (read.text(), read.header("stream-next-offset")),
        ("2".into(), "0000000000000002".into())
    );
    folder.fails(
        "import --bucket copy json",
        r#"{"seq_num":4,"body":""}"#,
        "must be one JSON value",
    );
}

#[tokio::test]
async fn repaired_streams_of_a_basin_are_imported_also_with_a_key_a_protection_or_new_numbers() {
    let folder = Folder::new();
    fs::write(folder.0.path().join("key"), format!("{}=", "A".repeat(43))).unwrap();
    let basins = [("plain", ""), ("secret", " --key-file key")];
    for (basin, key) in basins {
        let lost = format!("{}\n", json!({"body": "x".repeat(500)})).repeat(100);
        folder.ok(&format!("import {basin}-basin s{key}"), &lost);
        folder.ok(
            &format!("import {basin}-basin s{key} --start-at 100"),
            r#"{"body":"intact"}"#,
        );
    }
    fs::remove_dir_all(folder.0.path().join("leat-data/data")).unwrap();
    folder.ok("repair --yes", "");

    let server = folder.serve();
    for (basin, key) in basins {
        let exported = folder.ok(&format!("export {basin}-basin{key}"), "");
        assert_eq!(
            exported
                .matches(if key.is_empty() { "leat-lost" } else { "trim" })
                .count(),
            100
        );
        folder.ok(
            &format!("import {basin}-copy moved{key} --start-at 7"),
            &exported,
        );
        let protect =
            Client::on(&server, "unused").put(&format!("/basins/{basin}-copy/protection"));
        protect
            .json(&json!({"protected": true}))
            .send()
            .await
            .is(200);
        let summary = folder.ok(&format!("import {basin}-copy{key}"), &exported);
        assert_eq!(summary, "Imported 101 records and created 1 stream.\n");
        assert_eq!(
            folder.ok(&format!("export {basin}-copy s{key}"), ""),
            exported
        );
    }
}

#[test]
fn a_trim_from_before_a_repair_deletes_no_records_in_an_import() {
    let folder = Folder::new();
    let large = |seq_num: u64| json!({"seq_num": seq_num, "body": "x".repeat(50_000)});
    let to_six = "\0\0\0\0\0\0\0\u{6}";
    let trim = json!({"seq_num": 7, "headers": [["", "trim"]], "body": to_six});
    folder.ok(
        "import demo-basin s",
        &format!("{}\n{trim}\n{}", large(6), large(8)),
    );
    assert_eq!(
        folder.column("export demo-basin", "body")[1],
        "AAAAAAAAAAY="
    );
    // The repair counts the records from 0.
    fs::remove_dir_all(folder.0.path().join("leat-data/manifest")).unwrap();
    folder.ok("repair --yes", "");
    assert_eq!(
        folder.column("export demo-basin", "seq_num"),
        json!([0, 1, 2])
    );
    let summary = folder.ok("import copy-basin", &folder.ok("export demo-basin", ""));
    assert_eq!(
        summary,
        "Created basin `copy-basin`.\nImported 3 records and created 1 stream.\n"
    );
}

/// A store whose stream `s` has 300 events, and a segment for the first 256.
async fn with_events() -> Folder {
    let folder = Folder::new();
    let (leat, basin) = folder.open().await;
    let event =
        |n: usize| NewEvent::new(["a", "b", "c"][n % 3], "{}").with_tag(format!("t{}", n % 100));
    let stream = basin.stream("s").unwrap();
    stream
        .append_events((0..300).map(event), None)
        .await
        .unwrap();
    assert!(stream.build_index().await.unwrap().is_complete);
    leat.wait_until_idle().await;
    leat.close().await;
    folder
}

#[tokio::test]
async fn an_export_selects_by_tags_and_types_and_keeps_its_lines() {
    let folder = with_events().await;
    assert_eq!(
        folder.column("export demo-basin s --tag t99", "seq_num"),
        json!([99, 199, 299])
    );
    assert_eq!(
        folder.column("export demo-basin --tag t0 --type a --type c", "seq_num"),
        json!([0, 200])
    );
    assert_eq!(folder.ok("export demo-basin s --tag t0 --tag t1", ""), "");

    folder.ok(
        "import demo-basin plain",
        r#"{"headers":[["k","v"],["tag","x"],["type","a"]],"body":"1"}"#,
    );
    let selected = folder.ok("export demo-basin --tag x", "");
    assert_eq!(selected, folder.ok("export demo-basin plain", ""));
    let selected = folder.ok("export demo-basin s --tag t1", "");
    assert!(
        folder
            .ok("import copy-basin --start-at 0", &selected)
            .contains("Imported 3 records")
    );
}

#[tokio::test]
async fn an_export_refuses_queries_and_followers_that_cannot_work() {
    let folder = Folder::new();
    for (command, why) in [
        ("export chats --bucket --tag x", "have no headers"),
        ("export demo-basin --follow", "needs the name of a stream"),
        ("export demo-basin --type a,b", "repeat the flag"),
        ("export demo-basin --tag a,b", "repeat the flag"),
        ("export demo-basin --tag=", "--type and --query: query"),
    ] {
        let output = folder.run(command, "");
        assert!(
            !output.status.success() && stderr(&output).contains(why),
            "{}",
            stderr(&output)
        );
    }
    let (leat, basin) = folder.open().await;
    basin
        .ensure(BasinConfig {
            stream_cipher: Some(Cipher::Aegis256),
            ..BasinConfig::event_store()
        })
        .await
        .unwrap();
    basin
        .stream("secret")
        .unwrap()
        .ensure(leat::StreamConfigLayer::default())
        .await
        .unwrap();
    leat.close().await;
    folder.fails(
        "export demo-basin secret --type a",
        "",
        "hides its types and tags",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_prints_new_records_at_once_and_ends_on_a_signal() {
    let folder = Folder::new();
    let wait = Duration::from_secs(60);
    let (leat, basin) = folder.open().await;
    basin.enable_feed(&FeedConfig::default()).await.unwrap();
    let stream = basin.stream("s").unwrap();
    stream
        .append([Record::new("old").with_header("tag", "x")])
        .await
        .unwrap();
    let mut followers = ["s", "$all"].map(|name| {
        let mut command = crate::support::server::leat();
        command
            .args(["export", "demo-basin", name, "--tag", "x", "--follow"])
            .current_dir(&folder.0);
        Process::start("leat export", &mut command)
    });
    let body = |follower: &mut Process| {
        serde_json::from_str::<Value>(&follower.line(wait)).unwrap()["body"].take()
    };
    assert_eq!(followers.each_mut().map(body), ["old", "old"]);
    stream
        .append([
            Record::new("other"),
            Record::new("new").with_header("tag", "x"),
        ])
        .await
        .unwrap();
    for follower in &mut followers {
        assert_eq!(body(follower), "new");
        follower.signal("TERM");
        assert!(follower.wait(wait).success());
        assert!(
            follower
                .stderr
                .text()
                .contains("Exported 2 records of 1 stream")
        );
    }
    leat.close().await;
}

#[tokio::test]
async fn inspect_shows_an_event_index_and_only_notes_a_damaged_segment() {
    let folder = with_events().await;
    folder.ok("import demo-basin plain", r#"{"body":"1"}"#);
    for (command, count) in [
        ("inspect demo-basin", 1),
        ("inspect demo-basin s", 1),
        ("inspect demo-basin plain", 0),
    ] {
        assert_eq!(
            folder.ok(command, "").matches("event index").count(),
            count,
            "{command}"
        );
    }
    assert!(!folder.ok("inspect --verify", "").contains("segment"));
    let store = store::open(&folder.url().parse().unwrap(), &S3Options::default()).unwrap();
    let segment = list_all(&*store, "index/".to_owned())
        .await
        .unwrap()
        .remove(0)
        .key;
    store.put(&segment, "something else".into()).await.unwrap();
    let verified = folder.ok("inspect --verify", "");
    assert!(
        verified.contains(&format!("`{segment}` is damaged")) && verified.contains("no problems"),
        "{verified}"
    );
}
