//! Imports from other stores: the order across streams, events, and values as other tools write them.

use std::{fs, process::Command};

use serde_json::{Value, json};

use crate::support::client::Client;
use crate::transfer::Folder;
use crate::{stderr, stdout};

fn lines(values: impl IntoIterator<Item = Value>) -> String {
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

async fn events(client: &Client, stream: &str, query: &str) -> Vec<Value> {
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
                .json(&json!({"history": true}))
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
            "d",
            r#"{"type":"t","data":"{\"n\":1}"}"#,
            "found 1 event whose `data` is a string",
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
#[ignore = "needs `pg_virtualenv` of Debian's package postgresql"]
fn the_documented_query_exports_a_table_of_postgresql() {
    let blocks = include_str!("../../docs/migrate.md").split("```");
    let query = blocks
        .filter_map(|block| block.strip_prefix("sh\n"))
        .find(|block| block.contains("psql"))
        .unwrap();
    let table = r#"psql -v ON_ERROR_STOP=1 <<'END'
        CREATE TABLE mt_events (seq_id bigint, id uuid, stream_id varchar, version bigint, data json, type varchar, timestamp timestamptz);
        INSERT INTO mt_events VALUES
            (9, gen_random_uuid(), 'order', 2, E'{"n":\n9007199254740993}', 'paid', '2026-03-01 09:30:02+00'),
            (1, gen_random_uuid(), 'order', 1, '{"text": "é\\ \"\n"}', 'placed', '2026-03-01 09:30:00.123456+00'),
            (2, gen_random_uuid(), 'payment', 1, '{}', 'received', '2026-03-01 09:30:01+00');"#;
    let folder = Folder::new();
    let mut cluster = Command::new("pg_virtualenv");
    cluster
        .args(["-t", "sh", "-ec", &format!("{table}\nEND\n{query}")])
        .env("PGTZ", "Asia/Kolkata");
    let output = cluster.current_dir(&folder.0).output().unwrap();
    assert!(
        output.status.success(),
        "{}{}",
        stdout(&output),
        stderr(&output)
    );
    for (basin, flags, numbers) in [
        ("many-streams", "", [0, 0, 1]),
        ("one-stream", " events --stream-tag stream:", [0, 1, 2]),
    ] {
        assert!(
            !folder
                .ok(&format!("import {basin}{flags} --input events.jsonl"), "")
                .contains("warning")
        );
        let column = |field| folder.column(&format!("export {basin} --ordered"), field);
        assert_eq!(
            column("body"),
            json!([
                r#"{"text": "é\\ \"\n"}"#,
                "{}",
                r#"{"n": 9007199254740993}"#
            ])
        );
        assert_eq!(column("seq_num"), json!(numbers));
        assert_eq!(column("timestamp")[0], 1_772_357_400_123_u64);
    }
}
