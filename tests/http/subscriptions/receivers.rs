//! Processes that may not send to a receiver, and the answers of a queue.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use axum::Router;
use leat::api::{ApiOptions, router};
use leat::service::{Options, Service};
use leat::store::Operation;
use leat::types::name::BasinName;
use leat::types::time::{Clock, Deadline};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{Setup, assert_has, column, wait};
use crate::support::client::{Client, eventually};
use crate::support::server::ServerOptions;

const SUBSCRIPTION: &str = "/basins/test-basin/subscriptions/s";

/// Delivers once. Returns the pause after which the process would try again.
async fn deliver(service: &Service) -> Option<Duration> {
    let basin = (&BasinName::try_from("test-basin").unwrap()).into();
    service
        .deliver(&basin, Deadline::after(Duration::from_millis(500)))
        .await
        .unwrap()
        .due
}

#[apply(simulated_test!)]
async fn a_process_that_may_not_call_a_url_shows_that_and_leaves_the_delivery_to_others() {
    let leat = Setup::following(&["1"], json!({"url": "ok"})).await;
    leat.stop.send_replace(true);
    wait(10).await;
    leat.calls("ok").await;
    leat.client.append_bodies("a", &["2"]).await;

    // The router allows only public addresses, and `ok` is not even a URL.
    let strict = Service::new(leat.store.clone(), Clock::system(), Options::default());
    drop(router(strict.clone(), ApiOptions::default()));
    assert!(deliver(&strict).await <= Some(Duration::from_secs(1)));
    let shown = leat.show("s").await;
    assert_has(
        &shown,
        json!({"status": "failed", "failed_batch": null, "next_attempt_at": null}),
    );
    assert!(
        shown["last_error"].to_string().contains("not allowed"),
        "{shown}"
    );

    wait(600).await;
    leat.faults.inject(
        Operation::Replace,
        "subscriptions/",
        usize::MAX,
        crate::faulty::Fault::Refused,
    );
    assert!(
        deliver(&strict).await > Some(Duration::from_secs(50)),
        "it waits longer, and writes nothing"
    );
    leat.faults.heal();
    deliver(&leat.service).await;
    assert_eq!(leat.positions("ok").await, json!([[1]]));
    assert_eq!(leat.show("s").await["status"], "active");
}

/// A stand-in for Amazon SQS, which gets one message with each request.
#[derive(Clone, Default)]
struct Queue {
    /// The next messages fail with these codes.
    failures: Arc<Mutex<VecDeque<&'static str>>>,
    /// Positions of the events that it has taken.
    positions: Arc<Mutex<Vec<Value>>>,
}

impl Queue {
    fn answer(&self, request: &str) -> String {
        let request: Value = serde_json::from_str(request).unwrap();
        if let Some(code) = self.failures.lock().pop_front() {
            return json!({"Successful": [], "Failed": [{"Id": "0", "SenderFault": true, "Code": code}]})
                .to_string();
        }
        let batch: Value =
            serde_json::from_str(request["Entries"][0]["MessageBody"].as_str().unwrap()).unwrap();
        self.positions
            .lock()
            .push(batch["events"][0]["position"].clone());
        json!({"Successful": [{"Id": "0", "MessageId": "1", "MD5OfMessageBody": ""}], "Failed": []})
            .to_string()
    }

    /// Starts the queue `jobs`. Returns the options of a server that may send to it.
    async fn start(&self, server: ServerOptions) -> ServerOptions {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let queue = self.clone();
        let app = Router::new().fallback(async move |request: String| queue.answer(&request));
        tokio::spawn(axum::serve(listener, app).into_future());
        let variables = [
            ("AWS_ENDPOINT_URL", &*endpoint),
            ("AWS_REGION", "us-east-1"),
            ("AWS_ACCESS_KEY_ID", "test"),
            ("AWS_SECRET_ACCESS_KEY", "test"),
        ];
        let server =
            server.variables(&variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
        server.flag(
            "--subscription-queues",
            &format!("{endpoint}/000000000000/jobs"),
        )
    }
}

async fn subscribe(client: &Client) {
    client.stream("a").await;
    let settings = json!({"queue": "jobs", "stream": "a", "batch_events": 1, "park_after": 1});
    client
        .put(SUBSCRIPTION)
        .json(&settings)
        .send()
        .await
        .is(201);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_event_that_a_queue_calls_invalid_is_parked_but_not_one_that_it_throttles() {
    let queue = Queue::default();
    queue.failures.lock().extend([
        "InvalidMessageContents",
        "RequestThrottled",
        "KMS.ThrottlingException",
    ]);
    let server = queue.start(ServerOptions::on("memory:")).await.start();
    let client = Client::with_basin_on(&server, "test-basin").await;
    subscribe(&client).await;
    client
        .append_bodies("a", &["invalid", "good", "good"])
        .await;
    eventually("the last event arrives", async || {
        queue.positions.lock().contains(&json!(2))
    })
    .await;
    assert_eq!(*queue.positions.lock(), [1, 2]);
    let parked = client
        .get(&format!("{SUBSCRIPTION}/parked"))
        .send()
        .await
        .is(200)
        .json();
    assert_eq!(
        column(&column(&parked["parked"], "event"), "body"),
        json!(["invalid"])
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_may_not_send_to_a_queue_commits_no_attempt() {
    let folder = tempfile::tempdir().unwrap();
    let queue = Queue::default();
    let allowed = queue.start(ServerOptions::on_folder(folder.path())).await;
    subscribe(&Client::with_basin_on(&allowed.start(), "test-basin").await).await;

    let server = ServerOptions::on_folder(folder.path()).start();
    let client = Client::on(&server, "test-basin");
    client.append_bodies("a", &["1"]).await;
    let show = async || client.get(SUBSCRIPTION).send().await.is(200).json();
    eventually("the status names the cause", async || {
        show().await["last_error"]
            .to_string()
            .contains("--subscription-queues")
    })
    .await;
    assert_has(
        &show().await,
        json!({"status": "failed", "next_attempt_at": null}),
    );

    let _other_server = allowed.start();
    eventually("the event arrives", async || show().await["position"] == 1).await;
    assert_eq!(*queue.positions.lock(), [0]);
}
