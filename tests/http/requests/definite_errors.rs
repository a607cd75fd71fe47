//! A write that has taken effect never gets an error which says that nothing was stored.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use leat::api::{ApiOptions, router};
use leat::service::subscriptions::{Answer, Call, CallError, Webhooks};
use leat::service::{Options, Service};
use leat::store::{Operation, Store, memory};
use leat::types::{secret::SigningKey, time::Clock};
use serde_json::json;

use crate::fake_store::{Fault, Faulty};
use crate::support::client::Client;

const SUBSCRIPTIONS: &str = "/basins/test-basin/subscriptions";
const SUBSCRIPTION: &str = "/basins/test-basin/subscriptions/mail";

#[apply(simulated_test!)]
async fn a_state_whose_retried_upload_is_refused_has_an_unknown_outcome() {
    let store = Faulty::over(memory());
    let client = Client::embedded(Arc::new(store.clone()), ApiOptions::default());
    client.create_basin(json!({})).await;
    client.stream("s").await;
    let events = json!({"events": [{"type": "a", "tags": ["x"]}]});
    let append = client.post("/streams/s/events").json(&events);
    append.send().await.is(200);
    let read = || client.get("/streams/s/events?tag=x&state=count").send();
    let state = json!({
        "name": "count",
        "query": [{"tags": ["x"]}],
        "position": 0,
        "edition": read().await.is(200).json()["edition"],
        "data": 1,
    });
    let save = || client.put("/streams/s/state").json(&state).send();

    store.inject(Operation::Put, "index/", 1, Fault::Refused);
    save().await.refused(503, "unavailable", "refused");
    assert_eq!(read().await.is(200).json().get("state"), None);

    store.inject(Operation::Put, "index/", 1, Fault::DropAfterApply);
    store.inject(Operation::Put, "index/", 1, Fault::Refused);
    save().await.refused(500, "storage", "may or may not");
    assert_eq!(read().await.is(200).json()["state"]["data"], 1);
}

/// Accepts every URL and every delivery.
#[derive(Debug)]
struct AnyReceiver;

#[async_trait]
impl Webhooks for AnyReceiver {
    async fn root_keys(&self) -> Vec<SigningKey> {
        Vec::new()
    }

    async fn check(&self, _url: &str) -> Result<(), String> {
        Ok(())
    }

    async fn call(&self, _call: Call<'_>) -> Result<Answer, CallError> {
        Ok(Answer::new(200, Bytes::new()))
    }
}

/// A server with the stream `s` and a subscription of it.
async fn subscribed() -> (Faulty, Client) {
    let store = Faulty::over(memory());
    let service = Service::new(Arc::new(store.clone()), Clock::system(), Options::default());
    service.subscriptions().set_webhooks(Arc::new(AnyReceiver));
    let client = Client::of_router(router(service, ApiOptions::default()), "test-basin");
    client.create_basin(json!({})).await;
    client.stream("s").await;
    subscribe(&client).await;
    (store, client)
}

async fn subscribe(client: &Client) {
    let settings = json!({"url": "https://receiver.example/", "stream": "s"});
    client
        .put(SUBSCRIPTION)
        .json(&settings)
        .send()
        .await
        .is(201);
}

async fn assert_deletion_succeeds(client: &Client) {
    client.delete(SUBSCRIPTION).send().await.is(204);
    client.get(SUBSCRIPTION).send().await.is(404);
    let listed = client.get(SUBSCRIPTIONS).send().await.is(200).json();
    assert_eq!(listed["subscriptions"], json!([]));
}

#[apply(simulated_test!)]
async fn deleting_a_subscription_succeeds_if_only_its_entry_stays() {
    for fault in [Fault::Unavailable, Fault::Refused] {
        let (store, client) = subscribed().await;
        store.inject(Operation::Delete, "subscriptions/entries/", 1, fault);
        assert_deletion_succeeds(&client).await;
    }
}

#[apply(simulated_test!)]
async fn deleting_a_damaged_subscription_succeeds_if_only_its_second_entry_stays() {
    let (store, client) = subscribed().await;
    store.inject(
        Operation::Delete,
        "subscriptions/entries/",
        1,
        Fault::Refused,
    );
    assert_deletion_succeeds(&client).await;
    subscribe(&client).await;

    let is_commit = |(operation, key): &(Operation, String)| {
        *operation == Operation::Replace && key.starts_with("subscriptions/")
    };
    let (_, key) = store.log().into_iter().find(is_commit).unwrap();
    let etag = store.get(&key).await.unwrap().unwrap().etag;
    store.replace(&key, "damaged".into(), &etag).await.unwrap();

    store.inject_after((1, 1), Operation::Replace, &key, Fault::Refused);
    assert_deletion_succeeds(&client).await;
}
