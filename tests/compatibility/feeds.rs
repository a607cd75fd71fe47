//! Today's code continues the feeds and subscriptions of each release that has them.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use leat::service::subscriptions::{Answer, Call, CallError, Webhooks};
use leat::types::{name::BasinName, secret::SigningKey, time::Deadline};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::fixture::{BASIN, BUSY_BASIN, BUSY_RECORDS, BUSY_STREAMS, WAKES, acknowledge, in_basin};
use crate::support::client::Client;
use crate::upgrade::{Upgraded, later_releases};

/// Notes the subscription, the position, and the body or data of each event.
#[derive(Debug, Default)]
pub(crate) struct Receiver(Mutex<Vec<Value>>);

#[async_trait::async_trait]
impl Webhooks for Receiver {
    async fn root_keys(&self) -> Vec<SigningKey> {
        Vec::new()
    }

    async fn check(&self, _url: &str) -> Result<(), String> {
        Ok(())
    }

    async fn call(&self, Call { url, body, .. }: Call<'_>) -> Result<Answer, CallError> {
        let call: Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(url.rsplit('/').next(), call["subscription_id"].as_str());
        let note = |event: &Value| {
            let content = event.get("data").unwrap_or(&event["body"]);
            json!([call["subscription_id"], event["position"], content])
        };
        self.0
            .lock()
            .extend(call["events"].as_array().unwrap().iter().map(note));
        Ok(Answer::new(200, Bytes::new()))
    }
}

/// Delivers the subscriptions of a basin, and returns what the receivers have got.
pub(crate) async fn deliver(store: &Upgraded, basin: &str) -> Value {
    let service = store.service();
    let receiver = Arc::new(Receiver::default());
    service.subscriptions().set_webhooks(receiver.clone());
    let basin = (&BasinName::try_from(basin).unwrap()).into();
    service
        .subscriptions()
        .deliver(&basin, Deadline::after(Duration::from_secs(60)))
        .await
        .unwrap();
    receiver.0.lock().drain(..).collect()
}

/// Asserts that the feed of the busy basin has each record once, in the order of its stream.
pub(crate) async fn assert_busy_feed(client: &Client) {
    let read = in_basin(
        client.root("GET", "/v1/streams/$all/records?seq_num=0"),
        BUSY_BASIN,
    );
    let bodies = read.send().await.is(200).bodies();
    for number in 0..BUSY_STREAMS {
        let end = format!(" of busy-{number}.");
        let expected: Vec<_> = (0..BUSY_RECORDS)
            .map(|round| format!("record {round}{end}"))
            .collect();
        assert!(
            bodies
                .iter()
                .filter(|body| body.ends_with(&end))
                .eq(&expected),
            "{end} {bodies:?}"
        );
    }
}

#[apply(simulated_test!)]
async fn a_feed_continues_at_its_next_position_and_gets_the_changes_that_were_not_collected() {
    for release in later_releases() {
        let store = Upgraded::open(release).await;
        let client = store.client();
        client.append_bodies("order-1", &["shipped"]).await;
        let events = client.read("$all", "seq_num=4").await.is(200);
        assert_eq!(
            (events.seq_nums(), events.bodies()),
            (vec![4, 5], vec!["placed".into(), "shipped".into()])
        );
        assert_busy_feed(&client).await;
        assert_eq!(store.problems().await, [""; 0]);
    }
}

#[apply(simulated_test!)]
async fn subscriptions_continue_at_their_positions() {
    for release in later_releases() {
        let store = Upgraded::open(release).await;
        let client = store.client();
        assert_eq!(deliver(&store, BASIN).await, json!([]));
        client.append_bodies("order-1", &["shipped"]).await;
        assert_eq!(
            deliver(&store, BASIN).await,
            json!([["mailer", 5, "shipped"]])
        );
        client.append_bodies("other", &["not selected"]).await;
        let resume = client.patch(&format!("/basins/{BASIN}/subscriptions/paused"));
        resume.json(&json!({"paused": false})).send().await.is(200);
        let backlog = json!([
            ["paused", 2, "paid"],
            ["paused", 4, "placed"],
            ["paused", 5, "shipped"]
        ]);
        assert_eq!(deliver(&store, BASIN).await, backlog);

        let claim = || {
            client
                .root("POST", &format!("{WAKES}/claim"))
                .json(&json!({"worker": "w"}))
                .send()
        };
        let wake = claim().await.is(200).json();
        assert_eq!(
            wake["streams"][0]["acked_offset"], "0000000000000001",
            "{wake}"
        );
        acknowledge(&client, &wake, 2).send().await.is(200);
        claim().await.is(409);
    }
}
