//! Feeds of basins and buckets.

mod access;
mod filters;
mod long_polls;
mod obstacles;
mod settings;

use std::{sync::Arc, time::Duration};

use leat::api::{ApiOptions, Auth, RootToken};
use leat::store::memory;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::fake_store::Faulty;
use crate::support::client::{Answer, Client};

const ROOT: &str = "0123456789abcdef";
/// The basin and the bucket have the same name, so that a token or link covers both.
const FEEDS: [&str; 2] = ["/basins/test-basin/feed", "/buckets/test-basin/feed"];
const DURABLE: &str = "/ds/test-basin/$all";

/// Two servers on one store with an empty basin and an empty bucket.
async fn servers() -> (Faulty, [Client; 2]) {
    let store = Faulty::over(memory());
    let options = ApiOptions {
        auth: Auth::Token(RootToken::new(ROOT).unwrap()),
        ..ApiOptions::default()
    };
    let clients = [(); 2]
        .map(|()| Client::embedded(Arc::new(store.clone()), options.clone()).with_token(ROOT));
    clients[0]
        .create_basin(json!({
            "create_stream_on_append": true,
            "create_stream_on_read": true,
            "default_stream_config": {"retention_policy": {"age": 604_800}},
        }))
        .await;
    clients[0]
        .root("PUT", "/ds/test-basin")
        .send()
        .await
        .is(201);
    (store, clients)
}

/// The same with feeds.
async fn with_feeds(settings: Value) -> (Faulty, [Client; 2]) {
    let (store, clients) = servers().await;
    for feed in FEEDS {
        clients[0].put(feed).json(&settings).send().await.is(200);
    }
    (store, clients)
}

/// Appends to the stream with this name in the basin and in the bucket.
async fn write(client: &Client, stream: &str, bodies: &[&str]) {
    client.append_bodies(stream, bodies).await;
    let path = format!("/v1/stream/test-basin/{stream}");
    client
        .root("PUT", &path)
        .header("content-type", "application/json")
        .send()
        .await;
    client
        .root("POST", &path)
        .json(&json!(bodies))
        .send()
        .await
        .is(204);
}

async fn write_after(secs: u64, client: &Client, stream: &str, body: &str) {
    sleep(Duration::from_secs(secs)).await;
    write(client, stream, &[body]).await;
}

async fn read_durable(client: &Client, query: &str) -> Answer {
    client
        .root("GET", &format!("{DURABLE}?{query}"))
        .send()
        .await
}

fn words(values: [&Value; 3]) -> String {
    values
        .iter()
        .filter_map(|value| value.as_str())
        .filter(|text| !text.is_empty())
        .collect::<Vec<_>>()
        .join(" ")
}

/// Position, type, stream and body of the records in a batch.
#[track_caller]
fn events(batch: &Value) -> Vec<String> {
    let show = |r: &Value| {
        format!(
            "{} {}",
            r["seq_num"],
            words([&r["headers"][0][1], &r["headers"][1][1], &r["body"]])
        )
    };
    batch["records"]
        .as_array()
        .unwrap_or_else(|| panic!("{batch}"))
        .iter()
        .map(show)
        .collect()
}

/// Type, stream and data of messages.
#[track_caller]
fn messages(array: &Value) -> Vec<String> {
    let show = |message: &Value| words([&message["type"], &message["stream"], &message["data"]]);
    array
        .as_array()
        .unwrap_or_else(|| panic!("{array}"))
        .iter()
        .map(show)
        .collect()
}

fn next_offset(answer: &Answer) -> u64 {
    u64::from_str_radix(&answer.header("stream-next-offset"), 16).unwrap()
}
