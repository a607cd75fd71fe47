//! `leat export --events` and `--after`, and the import of such exports.

use std::{fs, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use leat::{FeedConfig, NewEvent, Query};
use serde_json::{Value, json};

use crate::migration::{events, lines};
use crate::support::client::Client;
use crate::support::process::Process;
use crate::support::server::ServerOptions;
use crate::transfer::{Folder, with_events};
use crate::{stderr, stdout};

fn parsed(text: &str) -> Vec<Value> {
    text.lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

/// The line of a record with any bytes.
fn record(headers: &[(&str, &[u8])], body: &[u8]) -> Value {
    let encode = |bytes: &[u8]| BASE64_STANDARD.encode(bytes);
    let headers = headers
        .iter()
        .map(|(name, value)| json!([encode(name.as_bytes()), encode(value)]));
    json!({"headers": Value::from_iter(headers), "body": encode(body), "headers_encoding": "base64", "body_encoding": "base64"})
}

fn fence() -> Value {
    record(&[("", b"fence")], b"")
}

fn event() -> Value {
    json!({"type": "t", "tags": ["x"], "data": 1})
}

/// The flag with which the summary of an export advises to continue.
fn continuation(summary: &str) -> &str {
    let (_, flag) = summary.split_once("To continue later, use ").unwrap();
    flag.trim_end()
}

#[tokio::test]
async fn the_lines_are_the_events_of_a_read_and_are_imported_unchanged() {
    let folder = Folder::new();
    let server = folder.serve();
    let client = Client::with_basin_on(&server, "demo-basin").await;
    let uncapped = json!({"timestamping": {"uncapped": true}});
    client.stream_with("s", uncapped.clone()).await;
    let copy = Client::with_basin_on(&server, "copy-basin").await;
    copy.stream_with("s", uncapped).await;
    let long = vec![b'x'; 2_000];
    let many_tags = vec![("tag", &b"x"[..]); 300];
    let input = [
        json!({"type": "early", "timestamp": 0}),
        json!({"type": "a", "tags": ["x", "y"], "id": "1", "metadata": {"k": "v"}, "data": {"n": 1}}),
        json!({"type": "private", "tags": ["x"], "data": "secret"}),
        json!({"type": "null", "data": null}),
        record(&[("leat-lost", b"true")], b""),
        record(&[], b""),
        record(&[("z", b"1"), ("a", b"\xff"), ("z", b"2")], b"\0\xff"),
        record(&[("tag", b"x"), ("type", b"a")], b"{\r\n \"n\": 1\n}"),
        record(
            &[("type", b"a"), ("type", b"b"), ("id", b"2"), ("id", b"3")],
            b" 1",
        ),
        record(
            &[("type", b""), ("tag", &long), ("leat-other", b"1")],
            b"text",
        ),
        record(&many_tags, b"[]"),
        json!({"body": "far", "timestamp": 9_000_000_000_000_u64}),
    ];
    folder.ok("import demo-basin s", &lines(input));
    let erase = client.post("/streams/s/erase");
    erase.json(&json!({"positions": [2]})).send().await.is(200);

    let exported = folder.ok("export demo-basin s --events", "");
    let read = events(&client, "s", "").await;
    assert_eq!((read.len(), parsed(&exported)), (12, read));
    folder.ok("import copy-basin s", &exported);
    assert_eq!(folder.ok("export copy-basin s --events", ""), exported);
    for basin in ["demo-basin", "copy-basin"] {
        let repeated = folder.ok(&format!("import {basin} s"), &exported);
        assert!(repeated.contains("Skipped 12 records that"), "{repeated}");
    }
    let changed = exported.replace(r#""k":"v""#, r#""k":"w""#);
    folder.fails(
        "import copy-basin s",
        &changed,
        "another record at `seq_num` 1",
    );
}

#[test]
fn a_tag_that_is_not_text_is_reported() {
    let folder = Folder::new();
    folder.ok(
        "import demo-basin s",
        &lines([record(&[("tag", b"\xff")], b"")]),
    );
    let output = folder.run("export demo-basin s --events", "");
    assert!(stderr(&output).contains("warning: replaced bytes that are not UTF-8"));
}

#[test]
fn commands_are_left_out_and_the_events_keep_their_positions_also_with_a_key() {
    let folder = Folder::new();
    fs::write(folder.0.path().join("key"), format!("{}=", "A".repeat(43))).unwrap();
    for (name, key) in [("plain", ""), ("secret", " --key-file key")] {
        let input = [
            fence(),
            event(),
            fence(),
            fence(),
            event(),
            event(),
            fence(),
        ];
        folder.ok(
            &format!("import {name}-basin s{key} --start-at 5"),
            &lines(input),
        );
        let export = format!("export {name}-basin --events{key}");
        assert_eq!(folder.column(&export, "position"), json!([6, 9, 10]));
        assert_eq!(
            folder.column(&export, "commands_before"),
            json!([1, 2, null])
        );

        let exported = folder.ok(&export, "");
        let summary = folder.ok(&format!("import {name}-copy{key}"), exported.trim_end());
        assert!(summary.contains("Filled 3 positions"), "{summary}");
        assert_eq!(
            folder.ok(&format!("export {name}-copy --events{key}"), ""),
            exported
        );
        for basin in ["basin", "copy"] {
            let repeated = folder.ok(&format!("import {name}-{basin}{key}"), &exported);
            assert!(repeated.contains("Imported 0 records"), "{repeated}");
        }
        let renumbered = folder.ok(
            &format!("import {name}-copy t{key} --start-at 0"),
            &exported,
        );
        assert_eq!(renumbered, "Imported 3 records and created 1 stream.\n");

        let mut lacking = parsed(&exported);
        lacking.remove(1);
        let import = format!("import {name}-lacking{key}");
        folder.fails(&import, &lines(lacking), "the next one must be 7");
    }
}

#[tokio::test]
async fn lines_name_their_stream_unless_the_command_does_and_a_feed_is_copied_to_a_stream() {
    let folder = Folder::new();
    let (leat, basin) = folder.open().await;
    let feed = basin.enable_feed(&FeedConfig::default()).await.unwrap();
    let input = ["b", "a", "b"].map(|stream| json!({"stream": stream, "type": "t"}));
    folder.ok("import demo-basin", &lines(input));
    assert_eq!(feed.end().await.unwrap(), 5);
    leat.close().await;
    for (flags, streams) in [
        ("", json!(["a", "b", "b"])),
        (" --ordered", json!(["b", "a", "b"])),
        (" a", json!([null])),
        (" $all --type t", json!(["b", "a", "b"])),
    ] {
        let export = format!("export demo-basin --events{flags}");
        assert_eq!(folder.column(&export, "stream"), streams, "{flags}");
    }

    let exported = folder.ok("export demo-basin $all --events", "");
    let server = folder.serve();
    let read = events(&Client::on(&server, "demo-basin"), "$all", "").await;
    assert_eq!(parsed(&exported), read);
    folder.fails("import copy-basin", &exported, "this is an event of a feed");
    folder.ok("import copy-basin all", &exported);
    let copied = folder.ok("export copy-basin --events", "");
    for (copy, original) in parsed(&copied).iter().zip(&read) {
        assert_eq!(copy["metadata"]["leat-stream"], original["stream"]);
    }
    folder.ok("import other-basin", &copied);
    assert_eq!(folder.ok("export other-basin --events", ""), copied);
    folder.ok("import copy-basin tagged --stream-tag of:", &exported);
    assert_eq!(
        folder.column("export copy-basin tagged --events --type t", "tags"),
        json!([["of:b"], ["of:a"], ["of:b"]])
    );
}

#[test]
fn each_export_continues_where_the_last_has_ended_in_both_forms() {
    let folder = Folder::new();
    for (stream, form) in [("r", ""), ("e", " --events")] {
        let import = format!("import demo-basin {stream}");
        let export = format!("export demo-basin {stream}{form}");
        let mut input = Vec::new();
        let mut command = export.clone();
        for more in [
            vec![event(), fence()],
            vec![],
            vec![fence()],
            vec![event(), event()],
        ] {
            input.extend(more);
            folder.ok(&import, &lines(input.clone()));
            let output = folder.run(&command, "");
            command = format!("{export} {}", continuation(&stderr(&output)));
            let summary = folder.ok(&format!("import copy-basin {stream}"), &stdout(&output));
            assert!(!summary.contains("Skipped"), "{summary}");
        }
        assert_eq!(
            folder.ok(&format!("export copy-basin {stream}{form}"), ""),
            folder.ok(&export, "")
        );
    }
    folder.ok("import --bucket chats s", "{\"body\":1}\n{\"body\":2}");
    assert_eq!(
        folder.column("export --bucket chats s --after 0", "body"),
        json!(["2"])
    );
}

#[tokio::test]
async fn a_query_continues_after_the_last_position_that_it_has_checked() {
    let folder = with_events().await;
    for (after, positions) in [
        ("", json!([7, 107, 207])),
        (" --after 7", json!([107, 207])),
    ] {
        let export = format!("export demo-basin s --events --tag t7{after}");
        assert_eq!(folder.column(&export, "position"), positions);
        let summary = stderr(&folder.run(&export, ""));
        assert!(
            continuation(&summary).starts_with("--after 299:"),
            "{summary}"
        );
    }
}

#[tokio::test]
async fn an_export_refuses_a_position_that_would_skip_or_confuse_records() {
    let folder = Folder::new();
    let input = lines([event(), event()]);
    folder.ok("import demo-basin s --start-at 5", &input);
    let export = "export demo-basin s --events";
    assert_eq!(
        folder.column(&format!("{export} --after 4"), "position"),
        json!([5, 6])
    );
    for (flags, why) in [
        ("--after 3", "to go on without them, use --after 4"),
        ("--after 3 --tag other", "use --after 4"),
        ("--after 7", "the next record of the stream gets position 7"),
        ("--after 7 --follow", "gets position 7"),
    ] {
        assert_eq!(folder.fails(&format!("{export} {flags}"), "", why), "");
    }
    for (command, why) in [
        ("export demo-basin --after 1", "<STREAM>"),
        ("export demo-basin s --after=-1", "leave out --after"),
        ("export demo-basin s --after 1:x", "history"),
        ("export --bucket chats --events", "have no type or tags"),
    ] {
        let output = folder.run(command, "");
        let text = stderr(&output);
        assert!(
            output.status.code() == Some(2) && text.contains(why),
            "{text}"
        );
    }

    let summary = stderr(&folder.run(export, ""));
    let (leat, basin) = folder.open().await;
    basin.stream("s").unwrap().delete().await.unwrap();
    leat.close().await;
    folder.ok("import demo-basin s --start-at 6", &input);
    let continued = format!("{export} {}", continuation(&summary));
    folder.fails(&continued, "", "it has another history");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_of_events_begins_after_a_position_and_counts_commands() {
    let folder = Folder::new();
    let wait = Duration::from_secs(60);
    folder.ok("import demo-basin s", &lines([event(), event(), fence()]));
    let mut command = crate::support::server::leat();
    command
        .args("export demo-basin s --events --after 0 --follow".split(' '))
        .current_dir(&folder.0);
    let mut follower = Process::start("leat export", &mut command);
    assert_eq!(parsed(&follower.line(wait))[0]["position"], 1);
    folder.ok(
        "import demo-basin s --start-at 3",
        &lines([fence(), event()]),
    );
    let new = parsed(&follower.line(wait)).remove(0);
    assert_eq!([&new["position"], &new["commands_before"]], [4, 2]);
    follower.signal("TERM");
    assert!(follower.wait(wait).success());
    assert!(follower.stderr.text().contains("--after 4:"));
}

#[test]
fn a_follower_that_continues_an_export_keeps_its_file() {
    let folder = Folder::new();
    folder.ok("import demo-basin s", &lines([event()]));
    folder.ok("export demo-basin s --events --output f", "");
    let exported = fs::read_to_string(folder.0.path().join("f")).unwrap();
    let continuing = "export demo-basin s --events --follow --output f --after 99";
    folder.fails(continuing, "", "99");
    assert_eq!(
        fs::read_to_string(folder.0.path().join("f")).unwrap(),
        exported
    );
}

#[test]
fn a_line_that_was_erased_since_its_import_asks_for_the_same_erasure() {
    let folder = Folder::new();
    folder.ok("import demo-basin s", &lines([event()]));
    let erased = json!({"position": 0, "type": "t", "tags": ["x"], "erased": true});
    folder.fails(
        "import demo-basin s",
        &lines([erased]),
        "erase that position",
    );
}

#[tokio::test]
async fn lines_after_the_events_of_an_application_need_possible_dates_and_their_versions() {
    let folder = Folder::new();
    let (_leat, basin) = folder.open().await;
    let bills = basin.stream("bills").unwrap();
    let billed = NewEvent::new("billed", "1").with_version(2);
    bills.append_events([billed], None).await.unwrap();
    let with_metadata = |metadata: Value| {
        lines([
            json!({"type": "opened", "data": 1, "timestamp": 1_700_000_000_000_u64}),
            json!({"type": "billed", "data": 2, "metadata": metadata}),
            json!({"type": "billed", "data": 3, "metadata": {"client-event-version": 2}}),
        ])
    };
    let input = with_metadata(json!({"client-event-version": 1}));
    let import = "import demo-basin bills --start-at 1";
    let adjusting = format!("{import} --adjust-times");
    folder.fails(import, &input, "raised to that of the last stored record");
    let summary = folder.fails(
        &adjusting,
        &with_metadata(json!({})),
        r#"line 2: stream `bills`: the newest events of type "billed" have the version 2"#,
    );
    assert!(summary.contains("Imported 0 records"), "{summary}");
    folder.ok(&adjusting, &input);
    let metadata = folder.column("export demo-basin bills --events", "metadata");
    assert_eq!(metadata[1], json!({"original-timestamp": "1700000000000"}));
    let mut read = bills.read_events(Query::all()).await.unwrap();
    let stored = read.collect().await.unwrap();
    let versions: Vec<_> = stored.iter().map(|event| event.version()).collect();
    assert_eq!(versions, [2, 1, 1, 2].map(Some));
    let repeated = folder.ok(import, &input);
    assert!(
        repeated.ends_with("Skipped 3 records that the store already has.\n"),
        "{repeated}"
    );
}

#[test]
fn the_versions_of_its_own_lines_do_not_stop_an_import_that_is_continued() {
    let folder = Folder::new();
    let new = json!({"type": "billed", "data": 1, "metadata": {"client-event-version": 2}});
    let old = json!({"type": "billed", "data": 2});
    folder.ok("import demo-basin s", &lines([event()]));
    let import = "import demo-basin s --start-at 1";
    folder.ok(import, &lines([new.clone()]));
    folder.ok(import, &lines([new, old.clone()]));
    let later = "import demo-basin s --start-at 3";
    folder.fails(later, &lines([old]), "have the version 2");
    let numbered = lines([json!({"seq_num": 3, "type": "billed", "data": 2})]);
    folder.fails("import demo-basin s", &numbered, "have the version 2");
}

#[tokio::test]
async fn the_summary_names_the_subscriptions_that_will_get_the_imported_events() {
    let folder = Folder::new();
    let options = ServerOptions::on_folder(&folder.0.path().join("leat-data"));
    let server = options.flag("--webhook-hosts", "127.0.0.1").start();
    let client = Client::with_basin_on(&server, "demo-basin").await;
    client.stream_with("shop", json!({})).await;
    client
        .put("/basins/demo-basin/feed")
        .json(&json!({"history": false, "retention_policy": {"age": 604_800}}))
        .send()
        .await
        .is(200);
    for (name, mut settings) in [
        ("all", json!({})),
        ("elsewhere", json!({"prefix": "bank"})),
        (
            "mails",
            json!({"stream": "shop", "query": [{"types": ["paid"]}]}),
        ),
        (
            "refunds",
            json!({"stream": "shop", "query": [{"types": ["refunded"]}]}),
        ),
    ] {
        settings["url"] = json!(format!("{}/health", server.url));
        let subscribe = client.put(&format!("/basins/demo-basin/subscriptions/{name}"));
        subscribe.json(&settings).send().await.is(201);
    }
    drop(server);
    let events = [("shop", "placed"), ("shop", "paid"), ("other", "paid")];
    let input = lines(events.map(|(stream, name)| json!({"stream": stream, "type": name})));
    let summary = folder.ok("import demo-basin", &input);
    let named: Vec<_> = summary
        .lines()
        .filter(|line| line.starts_with("Subscription"))
        .collect();
    assert_eq!(
        named,
        [
            "Subscription `all` will get 3 imported records.",
            "Subscription `mails` will get 1 imported record.",
        ]
    );
    assert!(
        !folder
            .ok("import demo-basin", &input)
            .contains("Subscription")
    );
}

#[tokio::test]
async fn due_times_survive_both_kinds_of_export() {
    let folder = Folder::new();
    let due_ms = 1_893_456_000_000;
    let (_leat, basin) = folder.open().await;
    let timers = basin.stream("s").unwrap();
    let timer = NewEvent::new("due", "1").with_due_at(due_ms);
    timers.append_events([timer], None).await.unwrap();
    let spellings = [
        json!("2030-01-01 01:00:00+01"),
        json!(1_893_456_000_000.0),
        json!(null),
    ];
    let input = lines(spellings.map(|time| json!({"type": "due", "due_at": time})));
    folder.ok("import demo-basin s --start-at 1", &input);
    let without_zone = r#"{"type":"due","due_at":"2030-01-01T00:00:00"}"#;
    folder.fails(
        "import demo-basin s --start-at 4",
        without_zone,
        "lacks its time zone",
    );
    let of_0_1_6 = r#"{"type":"due","tags":["\ufffdk7Qz2wm31557600","\ufffdk7Qz2ws1893456000"]}"#;
    folder.fails(
        "import demo-basin s --start-at 4",
        of_0_1_6,
        "would fire at once",
    );
    for (copy, flag) in [("records", ""), ("events", " --events")] {
        let export = folder.run(&format!("export demo-basin s{flag}"), "");
        assert!(!stderr(&export).contains("UTF-8"), "{}", stderr(&export));
        folder.ok(&format!("import demo-basin {copy}"), &stdout(&export));
        let times = folder.column(&format!("export demo-basin {copy} --events"), "due_at");
        assert_eq!(times, json!([due_ms, due_ms, due_ms, null]));
    }
}

#[test]
fn an_import_reports_a_rounded_due_time_and_timers_without_a_subscription() {
    let folder = Folder::new();
    for (stream, due_at, is_rounded) in [
        ("number", "1.89609E+12", true),
        ("text", r#""1.89609e12""#, true),
        ("exact", "1896091200000", false),
        (
            "date",
            r#""2030-01-31 13:00:00+01:00[Europe/Berlin]""#,
            false,
        ),
    ] {
        let line = format!(r#"{{"type":"due","due_at":{due_at}}}"#);
        let summary = folder.ok(&format!("import demo-basin {stream}"), &line);
        let warning = "warning: found 1 due time with an exponent";
        assert_eq!(summary.contains(warning), is_rounded, "{summary}");
        assert!(summary.contains("unless you set its `clock`"), "{summary}");
    }
}

#[test]
fn a_query_selects_a_name_with_a_comma_or_one_of_several_items() {
    let folder = Folder::new();
    let input = [
        json!({"type": "Paid,Shop"}),
        json!({"type": "Paid"}),
        json!({"type": "other", "tags": ["x"]}),
    ];
    folder.ok("import demo-basin s", &lines(input));
    let query = r#"--query [{"types":["Paid,Shop"]},{"tags":["x"]}]"#;
    for scope in ["demo-basin", "demo-basin s"] {
        let selected = folder.column(&format!("export {scope} {query}"), "seq_num");
        assert_eq!(selected, json!([0, 2]));
    }
    let later = folder.column(&format!("export demo-basin s --after 0 {query}"), "seq_num");
    assert_eq!(later, json!([2]));
    let of_stream = r#"export demo-basin --query [{"stream":"s"}]"#;
    folder.fails(of_stream, "", "it is no feed");
    let refused = folder.run("export demo-basin --type Paid,Shop", "");
    assert!(stderr(&refused).contains("use --query"));
}
