//! Streams that appends and reads create automatically.

use serde_json::{Value, json};

use crate::support::client::{Client, encode, records};

async fn config(client: &Client, stream: &str) -> Value {
    client
        .get(&format!("/streams/{}", encode(stream)))
        .send()
        .await
        .is(200)
        .json()
}

#[tokio::test]
async fn streams_are_not_created_automatically_by_default() {
    let client = Client::new().await;
    client
        .append("s", json!({"records": [{}]}))
        .await
        .refused(404, "stream_not_found", "`s`");
    client
        .read("s", "seq_num=0")
        .await
        .refused(404, "stream_not_found", "`s`");
    client
        .get(&format!("{}/tail", records("s")))
        .send()
        .await
        .refused(404, "stream_not_found", "`s`");
    assert_eq!(
        client.get("/streams").send().await.json()["streams"],
        json!([])
    );
}

#[tokio::test]
async fn an_append_creates_its_stream_with_the_basin_defaults() {
    let client = Client::with(json!({
        "create_stream_on_append": true, "default_stream_config": {"retention_policy": {"age": 60}},
    }))
    .await;
    client
        .read("s", "seq_num=0")
        .await
        .refused(404, "stream_not_found", "`s`");
    client
        .get(&format!("{}/tail", records("s")))
        .send()
        .await
        .refused(404, "stream_not_found", "`s`");
    assert_eq!(
        client.append_bodies("s", &["first"]).await["start"]["seq_num"],
        0
    );
    assert_eq!(config(&client, "s").await["retention_policy"]["age"], 60);
    let again = json!({"stream": "s"});
    client.post("/streams").json(&again).send().await.refused(
        409,
        "resource_already_exists",
        "`s`",
    );
}

#[tokio::test]
async fn a_read_or_a_tail_check_creates_an_empty_stream() {
    let client = Client::with(json!({"create_stream_on_read": true})).await;
    client
        .append("s", json!({"records": [{}]}))
        .await
        .refused(404, "stream_not_found", "`s`");
    let answer = client.read("read", "seq_num=0").await;
    assert_eq!(
        (answer.status, answer.json()),
        (416, json!({"tail": {"seq_num": 0, "timestamp": 0}}))
    );
    assert_eq!(client.tail("tail").await, 0);
    assert_eq!(
        client.read("zero", "count=0").await.json(),
        json!({"records": []})
    );
    let mut events = client.follow("events", "").await;
    assert_eq!(events.next().await.unwrap().name, "ping");
    let listed = client.get("/streams").send().await.json();
    let names: Vec<_> = listed["streams"]
        .as_array()
        .unwrap()
        .iter()
        .map(|s| s["name"].clone())
        .collect();
    assert_eq!(names, ["events", "read", "tail", "zero"]);
    assert_eq!(
        client.append_bodies("events", &["x"]).await["start"]["seq_num"],
        0
    );
    assert_eq!(events.next_but_pings().await.unwrap().name, "batch");
}

#[apply(simulated_test!)]
async fn reads_cannot_create_any_number_of_streams() {
    let config = json!({"create_stream_on_read": true, "create_stream_on_append": true});
    let client = Client::embedded(leat::store::memory(), leat::api::ApiOptions::default());
    client.create_basin(config).await;
    let names: Vec<_> = (0..150).map(|index| format!("s{index}")).collect();
    let reads = names.iter().map(|name| client.read(name, "seq_num=0"));
    let answers = futures::future::join_all(reads).await;
    let (refused, created): (Vec<_>, Vec<_>) =
        answers.into_iter().partition(|answer| answer.status == 429);
    assert!(created.iter().all(|answer| answer.status == 416));
    assert_eq!(created.len(), 100);
    refused[0]
        .clone()
        .refused(429, "rate_limited", "create the streams first");
    // Appends and reads of existing streams are not affected.
    client.append_bodies("another", &["x"]).await;
    assert_eq!(client.read("another", "seq_num=0").await.bodies(), ["x"]);
}

#[tokio::test]
async fn the_s2_stream_config_header_applies_only_when_the_stream_is_created() {
    let client = Client::with(json!({
        "create_stream_on_append": true, "create_stream_on_read": true,
        "default_stream_config": {"storage_class": "express", "retention_policy": {"age": 60}},
    }))
    .await;
    let spaced =
        r#"{ "retention_policy": { "infinite": {} }, "timestamping": { "mode": "arrival" } }"#;
    let append = || {
        client
            .post(&records("s"))
            .header("s2-stream-config", spaced)
            .json(&json!({"records": [{}]}))
    };
    append().send().await.is(200);
    let created = config(&client, "s").await;
    assert_eq!(created["retention_policy"], json!({"infinite": {}}));
    assert_eq!(created["timestamping"]["mode"], "arrival");
    assert_eq!(created["storage_class"], "express");
    let other = client
        .post(&records("s"))
        .header("s2-stream-config", r#"{"retention_policy":{"age":5}}"#);
    other.json(&json!({"records": [{}]})).send().await.is(200);
    assert_eq!(config(&client, "s").await, created);

    let read = client
        .get(&format!("{}?seq_num=0", records("r")))
        .header("s2-stream-config", r#"{"storage_class":"standard"}"#);
    read.send().await.is(416);
    assert_eq!(config(&client, "r").await["storage_class"], "standard");
    let read = client
        .get(&records("e"))
        .header("s2-stream-config", r#"{"retention_policy":{"age":7}}"#);
    read.events().await;
    assert_eq!(config(&client, "e").await["retention_policy"]["age"], 7);
}

#[tokio::test]
async fn an_invalid_s2_stream_config_header_is_refused_for_existing_streams_too() {
    let client = Client::with(json!({"create_stream_on_append": true})).await;
    client.stream("there").await;
    for stream in ["there", "new"] {
        for (bad, part) in [
            ("", "s2-stream-config"),
            ("{", "s2-stream-config"),
            ("[]", "an object"),
            ("null", "an object"),
            (r#"{"retention_policy":{"age":0}}"#, "retention_policy.age"),
            (r#"{"storage_class":"ice"}"#, "storage_class"),
            (r#"{"timestamping":{"mode":"x"}}"#, "timestamping.mode"),
        ] {
            let append = client
                .post(&records(stream))
                .header("s2-stream-config", bad);
            append
                .json(&json!({"records": [{}]}))
                .send()
                .await
                .refused(400, "bad_header", part);
            let read = client.get(&records(stream)).header("s2-stream-config", bad);
            read.send().await.refused(400, "bad_header", part);
        }
    }
    assert_eq!(client.tail("there").await, 0);
    client
        .get("/streams/new")
        .send()
        .await
        .refused(404, "stream_not_found", "`new`");
}

#[tokio::test]
async fn an_invalid_request_creates_no_stream() {
    let client =
        Client::with(json!({"create_stream_on_append": true, "create_stream_on_read": true})).await;
    client.append("s", json!({"records": []})).await.is(422);
    client
        .append("s", json!({"records": [{"headers": [["", "x"]]}]}))
        .await
        .is(422);
    client.append("s", json!({})).await.is(400);
    client.read("s", "seq_num=0&timestamp=0").await.is(422);
    client.read("s", "clamp=maybe").await.is(400);
    assert_eq!(
        client.get("/streams").send().await.json()["streams"],
        json!([])
    );
}

#[tokio::test]
async fn a_condition_is_checked_against_the_new_stream() {
    let client = Client::with(json!({"create_stream_on_append": true})).await;
    let answer = client
        .append("s", json!({"records": [{}], "match_seq_num": 5}))
        .await;
    assert_eq!(
        (answer.status, answer.json()),
        (412, json!({"seq_num_mismatch": 0}))
    );
    assert_eq!(client.tail("s").await, 0);
    client
        .append(
            "t",
            json!({"records": [{}], "match_seq_num": 0, "fencing_token": ""}),
        )
        .await
        .is(200);
}

#[tokio::test]
async fn concurrent_first_appends_create_one_stream() {
    let client = Client::with(json!({"create_stream_on_append": true})).await;
    for name in ["a", "b/c", "d"] {
        let appends = (0..32).map(|_| client.append(name, json!({"records": [{}]})));
        for answer in futures::future::join_all(appends).await {
            answer.is(200);
        }
        assert_eq!(client.tail(name).await, 32);
    }
    assert_eq!(
        client.get("/streams").send().await.json()["streams"]
            .as_array()
            .unwrap()
            .len(),
        3
    );
}

#[tokio::test]
async fn the_next_append_recreates_a_deleted_stream() {
    let client = Client::with(json!({"create_stream_on_append": true})).await;
    for _ in 0..5 {
        assert_eq!(
            client.append_bodies("s", &["x", "y"]).await["start"]["seq_num"],
            0
        );
        client.delete("/streams/s").send().await.is(202);
    }
    assert_eq!(
        client.append_bodies("s", &["last"]).await["start"]["seq_num"],
        0
    );
    assert_eq!(client.read("s", "seq_num=0").await.bodies(), ["last"]);
}
