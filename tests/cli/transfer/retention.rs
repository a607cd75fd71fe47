//! Imported events have the retention of appended events.

use serde_json::{Value, json};

use crate::migration::lines;
use crate::support::client::Client;
use crate::transfer::Folder;

const EVENT: &str = r#"{"type":"paid","data":1}"#;
const RECORD_OF_EVENT: &str = r#"{"headers":[["type","paid"]],"body":"1"}"#;
const GIVEN: &str = "Gave 1 stream infinite retention";

async fn retention(client: &Client, stream: &str) -> Value {
    let config = client.get(&format!("/streams/{stream}")).send().await;
    config.is(200).json()["retention_policy"].take()
}

fn infinite() -> Value {
    json!({"infinite": {}})
}

#[tokio::test]
async fn events_make_a_retention_infinite_that_nobody_has_chosen() {
    let folder = Folder::new();
    let server = folder.serve();
    let client = Client::with_basin_on(&server, "demo-basin").await;
    let many = lines(vec![json!({"type": "paid"}); 1_000]);
    for (stream, input) in [
        ("one", EVENT),
        ("many", &many),
        ("exported", RECORD_OF_EVENT),
    ] {
        client.stream_with(stream, json!({})).await;
        let summary = folder.ok(&format!("import demo-basin {stream}"), input);
        assert!(summary.contains(GIVEN), "{summary}");
        assert!(!summary.contains("Retention will"), "{summary}");
        assert_eq!(retention(&client, stream).await, infinite(), "{stream}");
    }
}

#[tokio::test]
async fn a_chosen_retention_and_that_of_plain_records_stay_and_are_reported() {
    let folder = Folder::new();
    let server = folder.serve();
    let client = Client::with_basin_on(&server, "demo-basin").await;
    let chosen = json!({"retention_policy": {"age": 604_800}});
    client.stream_with("chosen", chosen).await;
    client.stream_with("plain", json!({})).await;
    for (words, input) in [
        ("chosen", EVENT),
        ("plain", r#"{"body":"1"}"#),
        ("plain --start-at 1", RECORD_OF_EVENT),
    ] {
        let summary = folder.ok(&format!("import demo-basin {words}"), input);
        assert!(summary.contains("delete 1 record in 7 days"), "{summary}");
        assert!(!summary.contains(GIVEN), "{summary}");
    }
    // A refused import changes no retention either.
    folder.fails("import demo-basin plain", EVENT, "another record");
    assert_ne!(retention(&client, "plain").await, infinite());
}

#[tokio::test]
async fn the_built_in_retention_of_imported_events_is_infinite_also_after_a_restore() {
    let original = Folder::new();
    let server = original.serve();
    let client = Client::with_basin_on(&server, "demo-basin").await;
    let chosen = json!({"retention_policy": {"age": 3_600}});
    client.stream_with("existing", chosen).await;
    for stream in ["new", "existing"] {
        original.ok(&format!("import demo-basin {stream}"), EVENT);
    }
    let copy = Folder::new();
    let backup = original.0.path().join("backup");
    original.ok(&format!("backup --to {}", backup.display()), "");
    copy.ok(&format!("restore --yes --from {}", backup.display()), "");
    for server in [server, copy.serve()] {
        let client = Client::on(&server, "demo-basin");
        for stream in ["new", "existing"] {
            let path = format!("/streams/{stream}");
            let reset = json!({"retention_policy": null});
            client.patch(&path).json(&reset).send().await.is(200);
            assert_eq!(retention(&client, stream).await, infinite(), "{stream}");
            let other_setting = json!({"timestamping": {"uncapped": true}});
            client.put(&path).json(&other_setting).send().await;
            assert_eq!(retention(&client, stream).await, infinite(), "{stream}");
        }
    }
}
