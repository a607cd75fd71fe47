//! Which lines of an import may be older than earlier ones, and what becomes of their timestamps.

use serde_json::{Value, json};

use crate::migration::lines;
use crate::support::client::Client;
use crate::transfer::Folder;

const START_MS: u64 = 1_767_225_600_000;
const HOUR_MS: u64 = 3_600_000;
const JOINING: &str = " all --stream-tag=";

/// Events with their streams, and their times in milliseconds after the start.
fn unnumbered(events: &[(&str, u64)]) -> String {
    let event = |(stream, ms): &(_, u64)| json!({"stream": stream, "type": "t", "timestamp": START_MS + ms});
    lines(events.iter().map(event))
}

/// Like [`unnumbered`], with a position before the time.
fn numbered(events: &[(&str, u64, u64)]) -> String {
    lines(events.iter().map(|(stream, position, ms)| {
        json!({"stream": stream, "position": position, "type": "t", "timestamp": START_MS + ms})
    }))
}

fn original(ms: u64) -> Value {
    json!({"original-timestamp": (START_MS + ms).to_string()})
}

#[test]
fn a_line_without_a_number_may_not_be_older_than_an_earlier_line_of_its_stream() {
    let folder = Folder::new();
    let pairs = unnumbered(&[("a", 2), ("a", 1), ("b", 4), ("b", 3)]);
    for scope in ["", JOINING, " --unordered", " --start-at 5"] {
        let import = format!("import demo-basin{scope}");
        let summary = folder.fails(&import, &pairs, "is older than that of line 1");
        assert!(summary.contains("created 0 streams"), "{summary}");
    }
    let advice = "sort the lines in the order of time, or use --adjust-times";
    folder.fails("import demo-basin", &pairs, advice);

    let logs = unnumbered(&[("a", 1), ("a", 3), ("b", 2), ("b", 2)]);
    let joining = format!("import demo-basin{JOINING}");
    folder.fails(&joining, &logs, "line 3: stream `all`");
    let summary = folder.ok("import demo-basin", &logs);
    assert!(!summary.contains("Adjusted"), "{summary}");
    folder.ok(&format!("{joining} --adjust-times"), &logs);
    assert_eq!(
        folder.column("export demo-basin all --events", "metadata"),
        json!([null, null, original(2), original(2)])
    );
}

#[test]
fn the_rule_holds_across_parts_and_runs_but_not_for_stored_records() {
    let folder = Folder::new();
    let filling = json!({"stream": "other", "body": "x".repeat(1_000_000)});
    let two_parts = [
        unnumbered(&[("s", 2)]),
        lines(vec![filling; 17]),
        unnumbered(&[("s", 1)]),
    ];
    let why = "line 19: stream `s`: `timestamp`";
    folder.fails("import demo-basin", &two_parts.concat(), why);
    let both = unnumbered(&[("s", 2), ("s", 1)]);
    folder.fails("import demo-basin", &both, "older than that of line 1");

    folder.ok("import demo-basin s --start-at 1", &unnumbered(&[("s", 1)]));
    let longer = unnumbered(&[("s", 2), ("s", 1), ("s", 3)]);
    let summary = folder.ok("import demo-basin", &longer);
    assert!(summary.contains("Skipped 2 records"), "{summary}");
    assert_eq!(
        folder.column("export demo-basin s --events", "metadata"),
        json!([null, original(1), null])
    );
}

#[test]
fn a_line_with_a_number_may_be_an_hour_older_and_keeps_its_time() {
    let folder = Folder::new();
    let older_by = |ms: u64| numbered(&[("a", 0, ms), ("a", 1, 0)]);
    for (scope, stream) in [("", "a"), (JOINING, "all"), (" b --start-at 0", "b")] {
        let import = format!("import demo-basin{scope}");
        folder.fails(&import, &older_by(HOUR_MS + 1), "sort the lines");
        let summary = folder.ok(&import, &older_by(HOUR_MS));
        assert!(summary.contains("Adjusted 1 timestamp"), "{summary}");
        let export = format!("export demo-basin {stream} --events");
        assert_eq!(
            folder.column(&export, "metadata"),
            json!([null, original(0)])
        );
        let repeated = folder.ok(&import, &older_by(HOUR_MS));
        assert!(repeated.contains("Skipped 2 records"), "{repeated}");
    }
}

#[test]
fn a_number_and_a_time_may_not_both_go_back_unless_the_line_is_a_repeat() {
    let folder = Folder::new();
    let newest_first = numbered(&[("a", 1, 2), ("b", 0, 2), ("a", 0, 1)]);
    for scope in [JOINING, " --start-at 0"] {
        let import = format!("import demo-basin{scope}");
        let summary = folder.fails(&import, &newest_first, "the newest line comes first");
        assert!(summary.contains("Imported 0 records"), "{summary}");
    }
    let adjusting = format!("import adjusted-basin{JOINING} --adjust-times");
    folder.ok(&adjusting, &newest_first);
    folder.ok(&format!("import adjusted-basin{JOINING}"), &newest_first);

    let recreated = numbered(&[("a", 1, 1), ("a", 0, 2), ("b", 0, 1)]);
    folder.ok(&format!("import recreated-basin{JOINING}"), &recreated);
    let overlapping = numbered(&[("a", 0, 1), ("a", 1, 2), ("a", 0, 1), ("a", 2, 3)]);
    let summary = folder.ok("import overlap-basin", &overlapping);
    assert!(summary.contains("Skipped 1 record"), "{summary}");
}

#[test]
fn the_streams_of_an_export_can_be_joined_although_their_times_overlap() {
    let folder = Folder::new();
    let streams = unnumbered(&[("a", 4), ("a", 5), ("b", 3), ("c", 2), ("c", 6)]);
    folder.ok("import demo-basin", &streams);
    for (stream, flags) in [("records", ""), ("events", " --events")] {
        let exported = folder.ok(&format!("export demo-basin{flags}"), "");
        let joining = format!("import copy-basin {stream} --stream-tag=");
        let summary = folder.ok(&joining, &exported);
        assert!(summary.contains("Adjusted 2 timestamps"), "{summary}");
    }
}

#[test]
fn the_summary_counts_the_times_that_a_record_cannot_keep() {
    let folder = Folder::new();
    let first = json!({"seq_num": 0, "timestamp": START_MS + 1, "body": "1"});
    let largest = "x".repeat(1024 * 1024 - 8);
    for (scope, headers, body) in [
        ("--bucket chats s", json!([]), "1"),
        ("demo-basin fence", json!([["", "fence"]]), "f"),
        ("demo-basin lost", json!([["leat-lost", "true"]]), ""),
        ("demo-basin again", json!([["original-timestamp", "7"]]), ""),
        ("demo-basin full", json!([]), &largest),
    ] {
        let older = json!({"seq_num": 1, "timestamp": START_MS, "headers": headers, "body": body});
        let input = lines([first.clone(), older]);
        let summary = folder.ok(&format!("import {scope}"), &input);
        let warning = "warning: adjusted 1 timestamp of records that cannot keep";
        assert!(summary.contains(warning), "{scope}: {summary}");
        let stored = folder.column(&format!("export {scope}"), "headers");
        assert_eq!(stored[1], headers);
        let repeated = folder.ok(&format!("import {scope}"), &input);
        assert!(repeated.contains("Skipped 2 records"), "{repeated}");
    }
}

#[tokio::test]
async fn lines_that_an_earlier_release_has_raised_without_the_header_still_match() {
    let folder = Folder::new();
    let server = folder.serve();
    let client = Client::with_basin_on(&server, "demo-basin").await;
    client.stream("s").await;
    let records = [2, 1, 3].map(|ms| json!({"body": "1", "timestamp": START_MS + ms}));
    let stored = json!({"records": records[..2]});
    client.append("s", stored).await.is(200);
    let summary = folder.ok("import demo-basin s", &lines(records));
    assert!(
        summary.contains("Imported 1 record") && summary.contains("Skipped 2 records"),
        "{summary}"
    );
}
