//! Imports from other stores: the order across streams, events, and values as other tools write them.

use std::fs;

use serde_json::{Value, json};

use crate::stderr;
use crate::support::client::Client;
use crate::transfer::Folder;

pub(crate) fn lines(values: impl IntoIterator<Item = Value>) -> String {
    values
        .into_iter()
        .map(|value| format!("{value}\n"))
        .collect()
}

/// Lines whose streams alternate, and whose bodies count. Some are large enough for a chunk.
fn alternating(count: usize) -> String {
    lines((0..count).map(|n| {
        let stream = ["user", "order", "payment", "order", "order"][n % 5];
        let padding = "x".repeat(n % 7 * 6_000);
        json!({"stream": stream, "headers": [["tag", (n % 2).to_string()], ["padding", padding]], "body": n})
    }))
}

fn numbers(all: impl Iterator<Item = usize>) -> Value {
    all.map(|n| n.to_string()).collect()
}

pub(crate) async fn events(client: &Client, stream: &str, query: &str) -> Vec<Value> {
    let page = client
        .get(&format!("/streams/{stream}/events?{query}"))
        .send()
        .await
        .is(200)
        .json();
    page["events"].as_array().unwrap().clone()
}

#[tokio::test]
async fn a_feed_has_the_order_of_the_file_also_if_it_comes_later_or_the_import_is_continued() {
    let folder = Folder::new();
    let server = folder.serve();
    for (basin, is_active) in [("feed-before", true), ("feed-afterwards", false)] {
        let client = Client::with_basin_on(&server, basin).await;
        let enable = || {
            client
                .put(&format!("/basins/{basin}/feed"))
                .json(&json!({"history": true, "retention_policy": {"age": 604_800}}))
                .send()
        };
        if is_active {
            enable().await.is(200);
        }
        let first = folder.run(&format!("import {basin}"), &alternating(13));
        assert_eq!(
            stderr(&first).contains("at least 10 such changes"),
            is_active,
            "{}",
            stderr(&first)
        );
        assert!(
            folder
                .ok(&format!("import {basin}"), &alternating(30))
                .contains("Imported 17 records")
        );
        enable().await.is(200);
        client.tail("$all").await;
        let feed = client
            .read("$all", "seq_num=0&types=record")
            .await
            .is(200)
            .bodies();
        assert_eq!(json!(feed), numbers(0..30));
        assert_eq!(
            folder.column(&format!("export {basin} --ordered"), "body"),
            numbers(0..30)
        );
    }
    folder.ok("backup --to ./backup", "");
    folder.ok(
        "restore feed-afterwards --from ./backup --store ./moved --yes",
        "",
    );
    assert_eq!(
        folder.column("export feed-afterwards --ordered --store ./moved", "body"),
        numbers(0..30)
    );
}

#[tokio::test]
async fn no_line_after_a_refused_one_is_stored() {
    let folder = Folder::new();
    let server = folder.serve();
    let client = Client::with_basin_on(&server, "demo-basin").await;
    client
        .stream_with(
            "payment",
            json!({"timestamping": {"mode": "client-require"}}),
        )
        .await;
    folder.fails(
        "import demo-basin",
        &alternating(10),
        "line 3: stream `payment`",
    );
    assert_eq!(
        folder.column("export demo-basin --ordered", "body"),
        numbers(0..2)
    );
}

#[test]
fn an_export_keeps_the_order_without_a_feed_with_a_query_a_key_or_durable_streams() {
    let folder = Folder::new();
    fs::write(folder.0.path().join("key"), format!("{}=", "A".repeat(43))).unwrap();
    let messages = lines((0..20).map(|n| json!({"stream": n % 3, "body": n})));
    for (scope, input) in [
        ("demo-basin", alternating(20)),
        ("secret-basin --key-file key", alternating(20)),
        ("--bucket chats", messages),
    ] {
        folder.ok(&format!("import {scope}"), &input);
        assert_eq!(
            folder.column(&format!("export {scope} --ordered"), "body"),
            numbers(0..20)
        );
    }
    assert_eq!(
        folder.column("export demo-basin --ordered --tag 0", "body"),
        numbers((0..20).step_by(2))
    );
    folder.ok(
        "import copy-basin --unordered",
        &folder.ok("export demo-basin --ordered", ""),
    );
    assert!(folder.ok("export copy-basin", "") == folder.ok("export demo-basin", ""));
    folder.fails("export demo-basin $all", "", "without a feed, --ordered");
}

#[tokio::test]
async fn events_are_stored_as_by_an_append_and_a_page_of_them_can_be_imported() {
    let folder = Folder::new();
    let server = folder.serve();
    let client = Client::with_basin_on(&server, "demo-basin").await;
    client.stream("appended").await;
    let given = [
        json!({"type": "a", "tags": ["x", "y"], "id": "1", "metadata": {"k": "v"}, "data": {"n": 1}}),
        json!({"type": "b", "data": "text"}),
        json!({"type": "c", "data": null}),
        json!({"type": "d", "data_base64": "/wA="}),
        json!({"type": "e"}),
    ];
    client
        .post("/streams/appended/events")
        .json(&json!({"events": given}))
        .send()
        .await
        .is(200);
    folder.ok("import demo-basin imported", &lines(given));
    for field in ["headers", "body"] {
        assert_eq!(
            folder.column("export demo-basin imported", field),
            folder.column("export demo-basin appended", field)
        );
    }
    let plain = [
        json!({"headers": [["k", "1"], ["k", "2"]], "body": "x"}),
        json!({"headers": [["leat-lost", "true"]], "body": ""}),
    ];
    folder.ok("import demo-basin appended --start-at 5", &lines(plain));
    let page = events(&client, "appended", "").await;
    folder.ok("import demo-basin copy", &lines(page.clone()));
    assert_eq!((page.len(), events(&client, "copy", "").await), (7, page));
}

#[test]
fn erased_records_and_events_survive_and_an_older_file_does_not_bring_them_back() {
    let folder = Folder::new();
    let erased = [
        json!({"headers": [["type", "a"], ["leat-erased", "true"]], "body": ""}),
        json!({"type": "a", "erased": true}),
        json!({"type": null, "tags": [], "data": null, "metadata": {"leat-erased": "true"}, "erased": true}),
    ];
    folder.ok("import demo-basin s", &lines(erased));
    folder.ok("import copy-basin", &folder.ok("export demo-basin", ""));
    let older = folder.ok("import copy-basin s", r#"{"type":"a","data":"private"}"#);
    assert!(
        older.contains("Skipped 1 record that the store has erased"),
        "{older}"
    );
    let typed = ["type", "a"];
    let mark = ["leat-erased", "true"];
    assert_eq!(
        folder.column("export copy-basin", "headers"),
        json!([[typed, mark], [typed, mark], [mark]])
    );
    assert_eq!(
        folder.column("export copy-basin", "body"),
        json!(["", "", ""])
    );
}

#[tokio::test]
async fn many_streams_become_one_indexed_stream_with_their_names_as_tags() {
    let folder = Folder::new();
    let fence = json!({"stream": "other", "headers": [["", "fence"]], "body": "f"});
    let orders = (0..2_500).map(
        |n| json!({"stream": n % 1_000, "seq_num": n / 1_000 + 1, "type": "t", "id": n, "data": n}),
    );
    let command = "import demo-basin all --stream-tag order:";
    let input = lines([fence].into_iter().chain(orders));
    let summary = folder.ok(command, &input);
    for part in [
        "Imported 2500 records and created 1 stream",
        "index of 1 stream",
        "Left out 1 command",
    ] {
        assert!(
            summary.contains(part) && !summary.contains("warning"),
            "{summary}"
        );
    }
    assert!(folder.ok(command, &input).contains("Imported 0 records"));
    folder.fails(command, r#"{"type":"t"}"#, "line 1: `stream` is missing");
    let server = folder.serve();
    let client = Client::on(&server, "demo-basin");
    let found = events(&client, "all", "tag=order:7").await;
    assert_eq!(
        found.iter().map(|event| &event["data"]).collect::<Vec<_>>(),
        [7, 1_007, 2_007]
    );
    let again = json!({"events": [{"type": "t"}], "condition": {"fail_if_events_match": [{"tags": ["order:7"]}]}});
    client
        .post("/streams/all/events")
        .json(&again)
        .send()
        .await
        .is(412);
}

#[test]
fn lines_for_many_batches_are_imported_whole_also_with_a_key_or_as_messages() {
    let folder = Folder::new();
    fs::write(folder.0.path().join("key"), format!("{}=", "A".repeat(43))).unwrap();
    for scope in ["secret-basin s --key-file key", "--bucket chats s"] {
        folder.ok(
            &format!("import {scope}"),
            &lines((0..2_100).map(|n| json!({"body": n}))),
        );
        assert_eq!(
            folder.column(&format!("export {scope}"), "body"),
            numbers(0..2_100)
        );
    }
}

#[test]
fn times_are_read_as_other_tools_write_them() {
    let folder = Folder::new();
    let dates = [
        "2026-03-01 09:30:00+00",
        "2026-03-01 04:30:00.000456-05",
        "2026-03-01T15:00:00+0530",
        "2026-03-01 09:30:00 UTC",
        "2026-03-01 10:30:00,0000000 +01:00",
        "2026-03-01 10:30:00 +0100 CET",
        "2026-03-01T10:30+01:00[Europe/Berlin]",
        r"2026-03-01T10:30:00\u002B01:00",
        " 1772357400000 ",
    ];
    let times = dates.map(|date| format!("\"{date}\"")).into_iter();
    let times = times.chain(["1772357400000.456000", "1.7723574E12"].map(str::to_owned));
    let line = |(stream, time)| {
        format!("{{\"stream\":{stream},\"seq_num\":0.00,\"type\":\"t\",\"timestamp\":{time}}}\n")
    };
    folder.ok(
        "import demo-basin",
        &(0..).zip(times).map(line).collect::<String>(),
    );
    assert_eq!(
        folder.column("export demo-basin", "timestamp"),
        json!(vec![1_772_357_400_000_u64; 11])
    );
    for (unit, time) in [
        ("s", "1772357400.123"),
        ("us", "1772357400123456"),
        ("ns", "1772357400123456789"),
    ] {
        let command = format!("import unit-basin {unit}");
        let line = line((0, time.to_owned()));
        folder.fails(&command, &line, "name its unit with --time-unit");
        assert!(
            !folder
                .ok(&format!("{command} --time-unit {unit}"), &line)
                .contains("warning")
        );
    }
    assert_eq!(
        folder.column("export unit-basin", "timestamp"),
        json!(vec![1_772_357_400_123_u64; 3])
    );
}

#[test]
fn what_looks_like_a_mistake_is_reported_and_errors_name_their_field() {
    let folder = Folder::new();
    let twice = |stream: &str| {
        lines(["a", stream].map(|stream| json!({"stream": stream, "seq_num": 1, "body": ""})))
    };
    for (stream, input, warning) in [
        (
            "a",
            r#"{"body":"","timestamp":1772357400}"#,
            "found 1 timestamp before 1973",
        ),
        (
            "b",
            r#"{"body":"","timestamp":1.77236E+12}"#,
            "found 1 timestamp with an exponent",
        ),
        (
            "c",
            r#"{"type":"t","seq_num":1}"#,
            "began 1 stream at `seq_num` 1",
        ),
        (
            "l",
            r#"{"type":"t","seq_num":8}"#,
            "began 1 stream at a `seq_num` greater than 1",
        ),
        (
            "d",
            r#"{"type":"t","data":"{\"n\":1}"}"#,
            "found 1 event whose `data` is a string",
        ),
        (
            "h",
            r#"{"type":"t","data":"\\x7b7d"}"#,
            r"found 1 record with a text such as `\x7b7d`",
        ),
        (
            "i",
            r#"{"body":"\\x00ff"}"#,
            "found 1 record with a text such as",
        ),
        (
            "j",
            r#"{"type":"t","metadata":{"k":"\\x00"}}"#,
            "found 1 record with a text such as",
        ),
        (
            "k",
            r#"{"type":"t","data":"two\\nlines"}"#,
            "found 1 record whose backslashes may be doubled",
        ),
        (
            "e --stream-tag=",
            &twice("a"),
            "renumbered 1 record whose `seq_num` repeats",
        ),
        (
            "g --stream-tag=",
            &twice("a").replacen('1', "0", 1).replace('1', "5"),
            "renumbered 1 record after a gap",
        ),
        (
            "f --start-at 0",
            &twice("b"),
            "joined 1 record of other streams without their names",
        ),
    ] {
        let summary = folder.ok(&format!("import demo-basin {stream}"), input);
        assert!(
            summary.contains(&format!("warning: {warning}")),
            "{summary}"
        );
    }
    for (line, why) in [
        (
            r#"{"body":"","timestamp":"2026-03-01 09:30:00"}"#,
            "it lacks its time zone",
        ),
        (
            r#"{"body":"","timestamp":"2026-03-01 09:30:00 UTC +01"}"#,
            "`timestamp` is",
        ),
        (r#"{"body":"say \\"no\\""}"#, "doubled, as by COPY"),
        (r#""{""body"":1}""#, "as in CSV"),
        (
            r#"{"type":"t","position":1,"commands_before":2}"#,
            "`commands_before` needs a `position`",
        ),
        (
            r#"{"position":0,"timestamp":0,"type":"t","tags":[],"metadata":{"tag":"a"}}"#,
            "`metadata` cannot have the name",
        ),
        (r#"{"body":"","seq_num":1.5}"#, "`seq_num` is 1.5"),
        (
            r#"{"body":"","headers":{"a":"b"}}"#,
            "`headers`: invalid type",
        ),
        (
            r#"{"body":"","headers":[["a",1]]}"#,
            "`headers[0][1]`: invalid type",
        ),
        (r#"{"body":"","stream":""}"#, "`stream`: "),
        (
            r#"{"body":"","type":"t"}"#,
            "`body` does not go with `type`",
        ),
        (r#"{"data":{},"type":null}"#, "`type` is missing"),
        (r#"{"type":"t","tags":"a"}"#, "`tags`: invalid type"),
        (r#"{"type":"t","tags":[null]}"#, "`tags` has null"),
        (
            r#"{"type":"t","metadata":{"tag":"a"}}"#,
            "`metadata` cannot have the name",
        ),
        (
            r#"{"type":"t","erased":true,"data":1}"#,
            "`erased` cannot have `data`",
        ),
    ] {
        folder.fails("import demo-basin new", line, why);
    }
    folder.fails(
        "import demo-basin new --time-unit s",
        r#"{"body":"","timestamp":1772460000000}"#,
        "too large",
    );
    folder.fails(
        "import --bucket chats s",
        r#"{"type":"t"}"#,
        "Durable Streams have no `type`",
    );
}

#[test]
fn the_program_says_what_it_is_and_which_command_reads() {
    let folder = Folder::new();
    assert!(
        folder
            .ok("--help", "")
            .starts_with("A serverless event store and stream store on an object-store bucket\n")
    );
    for (command, advice) in [
        ("read demo-basin s", "`leat export"),
        ("append", "`leat import"),
        ("ls", "`leat inspect"),
    ] {
        let output = folder.run(command, "");
        let text = stderr(&output);
        assert!(
            output.status.code() == Some(2) && text.contains(advice) && !text.contains("repair"),
            "{text}"
        );
    }
}

#[test]
fn backslashes_that_are_meant_cause_no_warning() {
    let folder = Folder::new();
    for (stream, texts) in [
        ("path", [r"C:\Users", ""]),
        ("mixed", [r"C:\new", "two\nlines"]),
    ] {
        let input = lines(texts.map(|text| json!({"type": "t", "data": text})));
        let summary = folder.ok(&format!("import demo-basin {stream}"), &input);
        assert!(!summary.contains("warning"), "{summary}");
    }
    folder.ok("import odd-basin s", r#"{"type":"t","data":"\\x7b"}"#);
    folder.ok("import odd-basin t", r#"{"type":"t","data":"C:\\new"}"#);
    let exported = folder.ok("export odd-basin", "");
    let summary = folder.ok("import record-basin", &exported);
    assert!(!summary.contains("warning"), "{summary}");
}

#[test]
fn a_dump_with_the_columns_of_an_export_gets_the_same_warnings() {
    let folder = Folder::new();
    for (stream, data, warning) in [
        ("text", json!("{\"n\":1}"), "a string with JSON"),
        ("list", json!(" [1]"), "a string with JSON"),
        ("bytea", json!(r"\x7b7d"), "a text such as"),
        ("copy", json!({"note": r"a\nb"}), "may be doubled"),
    ] {
        let line = json!({"position": 0, "timestamp": 1_772_357_400_000_u64, "type": "t", "tags": [], "data": data});
        let summary = folder.ok(&format!("import demo-basin {stream}"), &lines([line]));
        assert!(summary.contains(warning), "{summary}");
    }
}

#[test]
fn each_spelling_of_bytes_gets_a_warning_and_is_stored_as_it_is_written() {
    let marked = [
        json!(r"\x7b7d"),
        json!(r"\010\007door"),
        json!(r"{\x22days\x22:14}"),
        json!("base64:type252:CAc="),
        json!("0x0807"),
        json!("X'0807'"),
        json!("\u{8}\u{7}door"),
        json!("7B7D"),
        json!("eyJhIjoxMjN9"),
        json!("b'door'"),
        json!("System.Byte[]"),
        json!({"$binary": {"base64": "CAc=", "subType": "00"}}),
        json!({"$base64": true, "encoded": "CAc="}),
        json!({"B": "CAc="}),
        json!({"type": "Buffer", "data": [8, 7]}),
        json!({"0": 8, "1": 7}),
        json!([123, 125]),
    ];
    let unmarked = [
        json!("CAc="),
        json!("CAcSBWRvb3Jz"),
        json!("08071204646F6F72"),
        json!([8, 7, 18, 4, -61, -85, 111, 114]),
    ];
    let all = || marked.iter().chain(&unmarked);
    let events = all().map(|data| json!({"type": "t", "data": data}));
    let records = all().map(|body| json!({"body": body}));
    let metadata = marked
        .iter()
        .map(|value| json!({"type": "t", "metadata": {"k": value}}));
    let others = [
        json!({"type": "t", "id": "base64:type254:CAc="}),
        json!({"type": "t", "tags": [r"\x0807"]}),
        json!({"type": "t", "data_base64": "0x7B7D22"}),
        json!({"body": "", "headers": [["k", r"\x0807"]]}),
    ];
    let input: Vec<_> = events
        .chain(records)
        .chain(metadata)
        .chain(others)
        .collect();
    let folder = Folder::new();
    let summary = folder.ok("import demo-basin s", &lines(input.clone()));
    let warnings = summary
        .lines()
        .filter(|line| line.contains("a text such as"));
    let counts = warnings.map(|line| line.split(' ').nth(2).unwrap().parse::<usize>().unwrap());
    assert_eq!(counts.sum::<usize>(), input.len(), "{summary}");
    let stored = folder.column("export demo-basin s --events", "data");
    assert!(
        all()
            .zip(stored.as_array().unwrap())
            .all(|(given, stored)| given == stored)
    );
}

#[test]
fn ordinary_values_are_not_taken_for_bytes() {
    let values = [
        json!("OrderWasPlaced12"),
        json!("2026030109"),
        json!("a line\tand\r\n\u{1b}[1manother"),
        json!("3f2c8a9e-5b1d-4c7e-9a0f-6d2e8b4c1a73"),
        json!([1, 2, 3]),
        json!({"A": 1, "B": 2}),
        json!({"0": "a"}),
        json!({"type": "Cache", "name": "Buffer"}),
    ];
    let trace = json!({"trace": "4bf92f3577b34da6a3ce929d0e0e4736"});
    let input = values.map(|data| json!({"type": "t", "data": data, "metadata": trace}));
    let summary = Folder::new().ok("import demo-basin s", &lines(input));
    assert!(!summary.contains("warning"), "{summary}");
}

#[tokio::test]
async fn wrapped_base64_is_read_by_imports_and_by_both_kinds_of_appends() {
    let folder = Folder::new();
    let wrapped = "eyJu\nIjox\r\nfQ==\n";
    let event = json!({"type": "t", "data_base64": wrapped});
    let record = json!({"body": wrapped, "body_encoding": "base64"});
    folder.ok("import demo-basin s", &lines([event.clone(), record]));
    let server = folder.serve();
    let client = Client::on(&server, "demo-basin");
    let append = client.post("/streams/s/events");
    append
        .json(&json!({"events": [event]}))
        .send()
        .await
        .is(200);
    client
        .post("/streams/s/records")
        .header("s2-format", "base64")
        .json(&json!({"records": [{"headers": [[wrapped, wrapped]], "body": wrapped}]}))
        .send()
        .await
        .is(200);
    assert_eq!(
        folder.column("export demo-basin", "body"),
        json!(vec![r#"{"n":1}"#; 4])
    );
}

#[test]
fn an_export_of_records_gets_an_index_if_they_are_events() {
    let folder = Folder::new();
    for (stream, name, is_indexed) in [("a", "type", true), ("b", "tag", true), ("c", "k", false)] {
        let input = lines(vec![json!({"headers": [[name, "v"]], "body": ""}); 1_000]);
        let summary = folder.ok(&format!("import demo-basin {stream}"), &input);
        assert_eq!(summary.contains("event index"), is_indexed, "{summary}");
    }
}

/// 2020-01-01.
const START_MS: u64 = 1_577_836_800_000;
const DAY_MS: u64 = 86_400_000;
/// A day in the year 2249.
const FAR_DAY: u64 = 84_000;

fn on_day(day: u64) -> u64 {
    START_MS + day * DAY_MS
}

fn events_on_days(days: &[u64]) -> String {
    lines(
        days.iter()
            .map(|day| json!({"stream": "s", "type": "t", "timestamp": on_day(*day)})),
    )
}

#[tokio::test]
async fn a_date_that_would_replace_others_stops_the_import_before_a_line_is_stored() {
    let folder = Folder::new();
    let in_future = "line 2: stream `s`: `timestamp` lies in the future (2249-";
    let older =
        "line 3: stream `s`: `timestamp` (2020-01-02T00:00:00Z) is older than that of line 2";
    let record = |day| json!({"stream": "s", "body": "1", "timestamp": on_day(day)});
    let undated = json!({"stream": "s", "body": "1"});
    for (scope, input, why) in [
        (
            "s --stream-tag=",
            events_on_days(&[0, FAR_DAY, 1]),
            in_future,
        ),
        (
            "s --stream-tag=",
            lines([0, FAR_DAY].map(record)),
            in_future,
        ),
        ("s --stream-tag=", events_on_days(&[0, 9, 1]), older),
        (
            "s --stream-tag=",
            lines([record(0), undated, record(1)]),
            "line 3: stream `s`: `timestamp` (2020-01-02T00:00:00Z) would be raised to that of line 2",
        ),
        ("s", events_on_days(&[0, 9, 1]), older),
        ("s", events_on_days(&[0, FAR_DAY]), in_future),
        ("s", lines([0, FAR_DAY, 1].map(record)), in_future),
        ("--bucket", lines([0, 9, 1].map(record)), older),
        ("--bucket", lines([0, FAR_DAY].map(record)), in_future),
    ] {
        let summary = folder.fails(&format!("import demo-basin {scope}"), &input, why);
        assert!(summary.contains("Imported 0 records"), "{summary}");
    }
    let joining = "import demo-basin s --stream-tag=";
    folder.ok(joining, &events_on_days(&[0, 9]));
    folder.fails(
        joining,
        &events_on_days(&[0, 9, 1]),
        "older than that of line 2 (2020-01-10",
    );
    folder.fails(
        joining,
        &events_on_days(&[0, 9, FAR_DAY]),
        "use --adjust-times",
    );
    folder.fails(
        "import demo-basin --start-at 2",
        &events_on_days(&[1]),
        "raised to that of the last stored record",
    );
    let summary = folder.fails(
        "import demo-basin new",
        &events_on_days(&[0, FAR_DAY]),
        "first set `timestamping.uncapped` in the basin's `default_stream_config`",
    );
    assert!(summary.contains("created 0 streams"), "{summary}");

    let server = folder.serve();
    let client = Client::on(&server, "demo-basin");
    let config = client.get("/streams/s").send().await.is(200).json();
    assert_ne!(config["timestamping"]["uncapped"], true);
    let uncapped = json!({"timestamping": {"uncapped": true}});
    client.stream_with("planned", uncapped).await;
    folder.ok("import demo-basin planned", &events_on_days(&[FAR_DAY]));
    assert_eq!(
        folder.column("export demo-basin planned", "timestamp"),
        json!([on_day(FAR_DAY)])
    );
    let arrival = json!({"timestamping": {"mode": "arrival"}});
    client.stream_with("live", arrival).await;
    folder.fails(
        "import demo-basin live",
        &events_on_days(&[0]),
        "the stream uses the arrival time",
    );
}

#[test]
fn adjusted_timestamps_stay_in_a_header_and_the_others_are_kept() {
    let folder = Folder::new();
    let import = "import demo-basin all --stream-tag=";
    let adjusting = format!("{import} --adjust-times");
    let days = [FAR_DAY, 1, FAR_DAY, 5, 2, 6];
    folder.ok(&adjusting, &events_on_days(&days[..3]));
    let summary = folder.ok(&adjusting, &events_on_days(&days));
    assert!(
        summary.contains("Imported 3 records") && summary.contains("Adjusted 1 timestamp"),
        "{summary}"
    );
    let export = "export demo-basin all --events";
    assert_eq!(
        folder.column(export, "timestamp"),
        json!([1, 1, 1, 5, 5, 6].map(on_day))
    );
    let given = |day| json!({"original-timestamp": on_day(day).to_string()});
    assert_eq!(
        folder.column(export, "metadata"),
        json!([given(FAR_DAY), null, given(FAR_DAY), null, given(2), null])
    );
    let repeated = folder.ok(import, &events_on_days(&days));
    assert!(
        repeated.ends_with("Skipped 6 records that the store already has.\n"),
        "{repeated}"
    );
}

#[test]
fn digits_that_spell_a_date_are_refused_unless_their_unit_is_known() {
    let folder = Folder::new();
    let minute = 202_601_151_200_u64;
    for line in [
        json!({"type": "t", "timestamp": minute}),
        json!({"type": "t", "timestamp": "202601151200.0"}),
        json!({"body": "1", "timestamp": "20260115120000"}),
        json!({"type": "t", "due_at": minute}),
        json!({"type": "t", "due_at": "20260115120000"}),
        json!({"position": 0, "timestamp": START_MS, "type": "t", "tags": [], "due_at": minute}),
    ] {
        let advice = "looks like a date: write 2026-01-15T12:00:00Z";
        folder.fails("import demo-basin s", &line.to_string(), advice);
    }
    let record_at = |time: u64| json!({"body": "1", "timestamp": time}).to_string();
    folder.fails("import demo-basin s", &record_at(20_260_115), "a date");
    folder.ok("import demo-basin counter", &record_at(2_026));

    folder.ok("import demo-basin s --time-unit ms", &record_at(minute));
    for (stream, flag) in [("records", ""), ("events", " --events")] {
        let exported = folder.ok(&format!("export demo-basin s{flag}"), "");
        folder.ok(&format!("import copy-basin {stream}"), &exported);
        let copied = folder.column(&format!("export copy-basin {stream}"), "timestamp");
        assert_eq!(copied, json!([minute]));
    }
}
