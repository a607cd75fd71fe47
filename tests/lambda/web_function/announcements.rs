//! Appends to followed streams wake the delivery function through its queue.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::{Router, body::Bytes};
use futures::future::join_all;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::{BASIN, Bucket, Environment, one_record};
use crate::support::client::{WITHIN, eventually};
use crate::support::fault_proxy::{ANY, Fault, FaultProxy};
use crate::support::relay::Relay;

/// A stand-in for SQS behind a proxy that injects faults into requests, and a relay that breaks connections.
struct Queue {
    relay: Relay,
    proxy: FaultProxy,
    messages: Arc<Mutex<Vec<Value>>>,
}

impl Queue {
    async fn start() -> Self {
        let messages = Arc::<Mutex<Vec<Value>>>::default();
        let received = messages.clone();
        let app = Router::new().fallback(async move |body: Bytes| {
            received
                .lock()
                .unwrap()
                .push(serde_json::from_slice(&body).unwrap());
            r#"{"MessageId":"1"}"#
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = FaultProxy::before(&listener.local_addr().unwrap().to_string()).await;
        tokio::spawn(async move { axum::serve(listener, app).await });
        let relay = Relay::before(&proxy.address);
        Self {
            relay,
            proxy,
            messages,
        }
    }

    /// Removes the messages, and returns their delays in seconds.
    fn take_delays(&self) -> Vec<u64> {
        let messages = std::mem::take(&mut *self.messages.lock().unwrap());
        let delay = |message: &Value| {
            // The process itself delivers nothing to the subscription's queue.
            let url = message["QueueUrl"].as_str().unwrap();
            assert!(url.ends_with("/deliveries"), "{message}");
            assert!(
                message["MessageBody"].as_str().unwrap().contains(BASIN),
                "{message}"
            );
            message["DelaySeconds"].as_u64().unwrap()
        };
        let mut delays: Vec<_> = messages.iter().map(delay).collect();
        // A message is sent twice if its response takes a second, as it can on a busy machine.
        delays.dedup();
        delays
    }
}

/// An environment in which a subscription follows the stream `s`, and the empty queue.
async fn subscribed(bucket: &Bucket) -> (Environment, Queue) {
    let queue = Queue::start().await;
    let endpoint = queue.relay.url.clone();
    let receiver = format!("{endpoint}/1/mail");
    let variables = [
        ("AWS_ENDPOINT_URL_SQS", endpoint.as_str()),
        ("LEAT_DELIVERY_QUEUE", &format!("{endpoint}/1/deliveries")),
        ("LEAT_SUBSCRIPTION_QUEUES", &receiver),
    ];
    let environment = bucket.start_with_stream(&variables).await;
    let settings = json!({"queue": receiver, "stream": "s"});
    let subscribe = environment
        .client
        .put(&format!("/basins/{BASIN}/subscriptions/mail"));
    subscribe.json(&settings).send().await.is(201);
    assert_eq!(queue.take_delays(), [0]);
    (environment, queue)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_append_is_acknowledged_before_the_queue_has_its_message() {
    let bucket = Bucket::new().await;
    let (environment, queue) = subscribed(&bucket).await;
    let client = &environment.client;
    queue
        .proxy
        .inject(ANY, "", 1, Fault::Delay(Duration::from_millis(300)));
    // They share commits, so one request finds the appends of the others.
    join_all((0..16).map(|_| async {
        client.append_bodies("s", &["x"]).await;
        assert!(!queue.messages.lock().unwrap().is_empty());
    }))
    .await;
    assert_eq!(queue.take_delays()[0], 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn busy_appends_share_a_delayed_message_and_other_streams_need_none() {
    let bucket = Bucket::new().await;
    let (environment, queue) = subscribed(&bucket).await;
    let client = &environment.client;
    client.append_bodies("other", &["x"]).await;
    assert!(queue.take_delays().is_empty());
    let mut has_delayed_message = false;
    eventually("an append needs no message", async || {
        client.append_bodies("s", &["x"]).await;
        let delays = queue.take_delays();
        has_delayed_message |= delays == [1];
        delays.is_empty()
    })
    .await;
    assert!(has_delayed_message);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_message_is_logged_and_the_next_append_sends_another_one() {
    let bucket = Bucket::new().await;
    let (environment, queue) = subscribed(&bucket).await;
    queue.proxy.inject(ANY, "", 1, Fault::Answer(403));
    environment.client.append_bodies("s", &["x"]).await;
    environment.has_logged("the next sweep tries again").await;
    environment.client.append_bodies("s", &["y"]).await;
    assert_eq!(queue.take_delays(), [0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_reuses_the_connection_of_the_previous_one() {
    let bucket = Bucket::new().await;
    let (environment, queue) = subscribed(&bucket).await;
    // A new connection would reach this other queue.
    let other = Queue::start().await;
    queue.relay.turn_to(&other.proxy.address);
    environment.client.append_bodies("s", &["x"]).await;
    eventually("a message arrives", async || queue.take_delays() == [0]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_survives_a_connection_that_is_closed_or_hangs() {
    for break_connections in [Relay::cut, Relay::swallow] {
        let bucket = Bucket::new().await;
        let (environment, queue) = subscribed(&bucket).await;
        break_connections(&queue.relay);
        environment.client.append_bodies("s", &["x"]).await;
        eventually("a message arrives", async || {
            queue.take_delays().contains(&0)
        })
        .await;
    }
}

/// Sends an append, and disconnects while its commit waits in the proxy.
async fn abandon_append(bucket: &Bucket, environment: &Environment) {
    bucket.proxy.inject("PUT", "/manifest/", 1, Fault::Held);
    tokio::select! {
        answer = environment.client.append("s", one_record("late")) => panic!("{answer:?}"),
        () = bucket.proxy.has_met(1) => {}
    }
    // Gives the process time to notice the disconnect.
    environment.client.get("/basins").send().await.is(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_whose_client_has_gone_is_announced_without_another_request() {
    let bucket = Bucket::new().await;
    let (environment, queue) = subscribed(&bucket).await;
    abandon_append(&bucket, &environment).await;
    bucket.proxy.release();
    eventually("a message arrives", async || queue.take_delays() == [0]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_whose_client_has_gone_is_announced_before_the_process_ends() {
    let bucket = Bucket::new().await;
    let (mut environment, queue) = subscribed(&bucket).await;
    abandon_append(&bucket, &environment).await;
    bucket.proxy.release();
    environment
        .client
        .read("s", "seq_num=1&wait=20")
        .await
        .is(200);
    environment.process.signal("TERM");
    environment.process.wait(WITHIN);
    assert_eq!(queue.take_delays(), [0]);
}
