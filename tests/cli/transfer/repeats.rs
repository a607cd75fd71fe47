//! Which lines an import skips as stored already, if only their timestamps differ from the stored records.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::migration::lines;
use crate::support::client::{Client, eventually};
use crate::transfer::Folder;

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;
const OTHER_TIME: &str = "a record with another timestamp";

fn now_ms() -> u64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    u64::try_from(elapsed.as_millis()).unwrap()
}

/// Records that differ only in their timestamps.
fn records_at(times: &[u64]) -> String {
    let record = |time: &u64| json!({"body": "1", "timestamp": time});
    lines(times.iter().map(record))
}

/// Like [`records_at`], with numbers, so that the times may fall.
fn numbered_records_at(times: &[u64]) -> String {
    let record = |(n, time)| json!({"seq_num": n, "body": "1", "timestamp": time});
    lines(times.iter().enumerate().map(record))
}

/// Lets all records of a stream in `demo-basin` expire.
async fn expire(folder: &Folder, client: &Client, stream: &str) {
    let patch = client.patch(&format!("/streams/{stream}"));
    let retention = json!({"retention_policy": {"age": 1}});
    patch.json(&retention).send().await.is(200);
    let export = format!("export demo-basin {stream}");
    eventually("the records expire", async || {
        folder.ok(&export, "").is_empty()
    })
    .await;
}

#[tokio::test]
async fn lines_before_the_start_of_an_imported_stream_are_refused_and_expired_ones_are_skipped() {
    let folder = Folder::new();
    let part = |numbers: &[u64]| lines(numbers.iter().map(|n| json!({"seq_num": n, "body": "1"})));
    let refusal = "line 1: stream `s`: an earlier import began it at `seq_num` 3";
    for scope in ["demo-basin", "--bucket chats"] {
        let import = format!("import {scope} s");
        folder.ok(&import, &part(&[3, 4]));
        folder.fails(&import, &part(&[0, 1, 2]), refusal);
        let summary = folder.fails(&import, &part(&[2, 3, 4, 5]), refusal);
        assert!(summary.contains("Imported 0 records"), "{summary}");
        folder.ok(&import, &part(&[3, 4, 5]));
    }
    let import = "import demo-basin s";
    folder.ok("backup --to ./backup", "");
    folder.ok("restore --from ./backup --store ./copy --yes", "");
    folder.fails(&format!("{import} --store ./copy"), &part(&[2]), refusal);

    let server = folder.serve();
    expire(&folder, &Client::on(&server, "demo-basin"), "s").await;
    let summary = folder.ok(import, &part(&[3, 4, 5]));
    assert!(summary.contains("Skipped 3 records at"), "{summary}");
    folder.fails(import, &part(&[2]), refusal);
}

#[test]
fn a_file_of_another_time_is_refused_and_nothing_is_stored() {
    let folder = Folder::new();
    let now = now_ms();
    let first = now - 10 * MINUTE_MS;
    for scope in ["demo-basin s", "--bucket chats s"] {
        folder.ok(&format!("import {scope}"), &records_at(&[first, first + 1]));
        for flag in ["", " --adjust-times"] {
            for other in [
                first - DAY_MS,
                first - 1,
                first + 5,
                now + MINUTE_MS / 2,
                now + DAY_MS,
            ] {
                let input = records_at(&[other, other + 1, other + 2]);
                let import = format!("import {scope}{flag}");
                let summary = folder.fails(&import, &input, OTHER_TIME);
                assert!(summary.contains("Imported 0 records"), "{summary}");
            }
        }
        // Without a timestamp, the line would have been dated to its import.
        folder.fails(&format!("import {scope}"), r#"{"body":"1"}"#, OTHER_TIME);
    }
}

#[tokio::test]
async fn an_import_whose_timestamps_were_changed_can_be_repeated() {
    let folder = Folder::new();
    let server = folder.serve();
    let client = Client::with_basin_on(&server, "demo-basin").await;
    let now = now_ms();
    let past = now - DAY_MS;
    let soon = now + 30 * MINUTE_MS;
    let far = now + 900 * DAY_MS;
    let arrival = json!({"timestamping": {"mode": "arrival"}});
    let cases: [(&str, Value, &str, &[u64]); 6] = [
        ("raised", json!({}), "", &[past, past - MINUTE_MS, past - 1]),
        ("lowered", json!({}), "", &[past, soon, soon + 1, now]),
        ("replaced", arrival.clone(), "", &[now - MINUTE_MS, soon]),
        ("adjusted", json!({}), " --adjust-times", &[far, now, past]),
        ("ahead", json!({}), " --adjust-times", &[far, far + 1]),
        ("dated", arrival, " --adjust-times", &[past, far]),
    ];
    for (stream, config, flag, times) in cases {
        client.stream_with(stream, config).await;
        let input = numbered_records_at(times);
        let skipped = format!("Skipped {} records that", times.len());
        for scope in ["demo-basin", "--bucket chats"] {
            let import = format!("import {scope} {stream}{flag}");
            folder.ok(&import, &input);
            let repeated = folder.ok(&import, &input);
            assert!(repeated.contains(&skipped), "{import}: {repeated}");
        }
        let next_day: Vec<_> = times.iter().map(|time| time + DAY_MS).collect();
        let import = format!("import demo-basin {stream}{flag}");
        folder.fails(&import, &numbered_records_at(&next_day), OTHER_TIME);
    }
    // The record before a raised one need not be among the lines.
    let raised = "import demo-basin raised --start-at 2";
    folder.ok(raised, &records_at(&[past - 1]));
    folder.fails(raised, &records_at(&[past - DAY_MS]), OTHER_TIME);
}

#[tokio::test]
async fn an_erased_or_expired_record_does_not_stand_for_a_later_line() {
    let folder = Folder::new();
    let first = now_ms() - 10 * DAY_MS;
    let line = |time: u64| json!({"seq_num": 0, "body": "1", "timestamp": time}).to_string();
    folder.ok("import demo-basin erased", &records_at(&[first]));
    folder.ok(
        "import demo-basin expired",
        &records_at(&[first, first + 1]),
    );
    let server = folder.serve();
    let client = Client::on(&server, "demo-basin");
    expire(&folder, &client, "expired").await;
    let erase = client.post("/streams/erased/erase");
    erase.json(&json!({"positions": [0]})).send().await.is(200);
    for (stream, why) in [("erased", OTHER_TIME), ("expired", "an earlier timestamp")] {
        let import = format!("import demo-basin {stream}");
        let summary = folder.ok(&import, &line(first));
        assert!(summary.contains("Skipped 1 record"), "{summary}");
        folder.fails(&import, &line(first + DAY_MS), why);
    }
}
