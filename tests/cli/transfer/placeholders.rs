//! Imports of a repaired stream into one that has the lost records.

use std::fs;

use serde_json::json;

use super::Folder;

/// Lines for a chunk, which [`repaired`] loses.
fn saved(content_type: Option<&str>) -> String {
    let body = json!("x".repeat(500)).to_string();
    let line = json!({"stream": "s", "body": body, "content_type": content_type});
    format!("{line}\n").repeat(100)
}

/// A store whose stream has 100 placeholders and one newer record.
fn repaired(container: &str, saved: &str) -> Folder {
    let folder = with_key();
    folder.ok(&format!("import {container}"), saved);
    let newer = r#"{"stream":"s","seq_num":100,"body":"7"}"#;
    folder.ok(&format!("import {container}"), newer);
    fs::remove_dir_all(folder.0.path().join("leat-data/data")).unwrap();
    folder.ok("repair --yes", "");
    folder
}

fn with_key() -> Folder {
    let folder = Folder::new();
    fs::write(folder.0.path().join("key"), format!("{}=", "A".repeat(43))).unwrap();
    folder
}

#[test]
fn a_placeholder_is_skipped_where_the_stream_has_a_record() {
    let skipped = "Skipped 100 placeholders where the store has a record";
    let doubtful = "warning: skipped 100 placeholders where the store has a record";
    for (container, content_type, form, note) in [
        ("demo-basin", None, "", skipped),
        ("demo-basin", None, " --events", skipped),
        ("demo-basin --key-file key", None, "", doubtful),
        ("--bucket chats", Some("application/json"), "", skipped),
        ("--bucket chats", Some("text/plain"), "", skipped),
    ] {
        let saved = saved(content_type);
        let lines = repaired(container, &saved).ok(&format!("export {container}{form}"), "");
        let restored = with_key();
        let import = format!("import {container}");
        restored.ok(&import, &saved);
        let export = format!("export {container}");
        let mut bodies = restored.column(&export, "body");
        bodies.as_array_mut().unwrap().push(json!("7"));

        let summary = restored.ok(&import, &lines);
        assert!(summary.contains("Imported 1 record "), "{summary}");
        assert!(summary.contains(note), "{container}{form}: {summary}");
        assert_eq!(restored.column(&export, "body"), bodies);
    }
}

#[test]
fn a_line_that_only_resembles_a_placeholder_is_refused() {
    let folder = Folder::new();
    folder.ok("import demo-basin s", r#"{"body":"stored"}"#);
    for line in [
        json!({"body": ""}),
        json!({"body": r#"{"leat-lost":true}"#}),
        json!({"headers": [["leat-lost", "true"]], "body": "other"}),
        json!({"headers": [["leat-lost", "true"], ["type", "paid"]], "body": ""}),
        json!({"headers": [["", "trim"]], "body": "\0".repeat(8)}),
    ] {
        let why = "it has another record at `seq_num` 0";
        folder.fails("import demo-basin s", &line.to_string(), why);
    }

    let placeholder = json!({"headers": [["leat-lost", "true"]], "body": ""});
    folder.ok("import demo-basin lost", &placeholder.to_string());
    let record = r#"{"body":"found"}"#;
    folder.fails("import demo-basin lost", record, "it has another record");
}
