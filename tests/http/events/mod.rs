//! Events: appends on a condition, and reads by query.

mod access;
mod append;
mod due;
mod erase;
mod first_appends;
mod follow;
mod large_pages;
mod limits;
mod losses;
mod marks;
mod memory;
mod past;
mod permitted;
mod random_access;
mod read;
mod retention;
mod several;
mod since;
mod skip_stored;
mod states;
mod tenants;
mod tolerance;
mod whole_history;

use std::sync::Arc;

use leat::api::{ApiOptions, Auth, RootToken};
use leat::store;
use serde_json::{Value, json};

use crate::fake_store::Faulty;
use crate::support::client::{Answer, Client};

const ROOT: &str = "0123456789abcdef";
const EVENTS: &str = "/streams/s/events";

/// Two servers on one store, with a basin in which appends create streams.
async fn servers() -> (Faulty, [Client; 2]) {
    let store = Faulty::over(store::memory());
    let options = ApiOptions {
        auth: Auth::Token(RootToken::new(ROOT).unwrap()),
        ..ApiOptions::default()
    };
    let clients = [(); 2]
        .map(|()| Client::embedded(Arc::new(store.clone()), options.clone()).with_token(ROOT));
    clients[0]
        .create_basin(json!({"create_stream_on_append": true}))
        .await;
    (store, clients)
}

async fn server() -> Client {
    let (_, [client, _]) = servers().await;
    client
}

fn event(event_type: &str, tags: &[&str]) -> Value {
    json!({"type": event_type, "tags": tags})
}

async fn post(client: &Client, body: Value) -> Answer {
    client.post(EVENTS).json(&body).send().await
}

async fn add(client: &Client, event_type: &str, tags: &[&str]) {
    post(client, json!({"events": [event(event_type, tags)]}))
        .await
        .is(200);
}

async fn get(client: &Client, query: &str) -> Answer {
    client.get(&format!("{EVENTS}?{query}")).send().await
}

async fn page(client: &Client, query: &str) -> Value {
    get(client, query).await.is(200).json()
}

/// The response to the append of the events at these positions.
async fn receipt(client: &Client, first: u64, last: u64) -> Value {
    let stored = page(client, &format!("backwards=true&before={}", last + 1)).await;
    json!({"first": first, "last": last, "timestamp": stored["events"][0]["timestamp"]})
}

#[track_caller]
fn positions(page: &Value) -> Vec<u64> {
    let events = page["events"]
        .as_array()
        .unwrap_or_else(|| panic!("{page}"));
    events
        .iter()
        .map(|event| event["position"].as_u64().unwrap())
        .collect()
}
