//! Processes that may not send to a receiver, and the answers of a queue.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use axum::Router;
use http::{HeaderMap, HeaderValue};
use leat::api::ApiOptions;
use leat::service::{Options, Service};
use leat::store::Operation;
use leat::types::name::BasinName;
use leat::types::time::{Clock, Deadline};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{Setup, assert_has, column, wait};
use crate::support::client::{Client, eventually, router_with_webhooks};
use crate::support::server::ServerOptions;

const SUBSCRIPTION: &str = "/basins/test-basin/subscriptions/s";

/// Delivers once. Returns the pause after which the process would try again.
async fn deliver(service: &Service) -> Option<Duration> {
    let basin = (&BasinName::try_from("test-basin").unwrap()).into();
    service
        .subscriptions()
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

    // This process allows only public addresses, and `ok` is not even a URL.
    let strict = Service::new(leat.store.clone(), Clock::system(), Options::default());
    drop(router_with_webhooks(strict.clone(), ApiOptions::default()));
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
        crate::fake_store::Fault::Refused,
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
    /// The trace headers of all requests.
    traces: Arc<Mutex<Vec<HeaderValue>>>,
}

impl Queue {
    fn answer(&self, headers: &HeaderMap, request: &str) -> String {
        let trace = headers.get("x-amzn-trace-id").cloned();
        self.traces.lock().extend(trace);
        let request: Value = serde_json::from_str(request).unwrap();
        if let Some(code) = self.failures.lock().pop_front() {
            return json!({"Successful": [], "Failed": [{"Id": "0", "SenderFault": true, "Code": code, "Message": "it says so"}]})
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

    /// Starts the queues `jobs` and `jobs.fifo`. Returns the options of a server that may send to them.
    async fn start(&self, server: ServerOptions) -> ServerOptions {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let queue = self.clone();
        let app = Router::new().fallback(async move |headers: HeaderMap, request: String| {
            queue.answer(&headers, &request)
        });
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
            &format!("{endpoint}/000000000000/jobs,{endpoint}/000000000000/jobs.fifo"),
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
    // The text of SQS counts as the answer of a receiver.
    let reason = "cannot send to the queue: InvalidMessageContents: it says so";
    assert_eq!(parked["parked"][0]["reason"], reason);
    let shown = client.get(SUBSCRIPTION).send().await.is(200).json();
    assert_eq!(
        shown["last_error"]["message"],
        "cannot send to the queue: KMS.ThrottlingException"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_lacks_the_trace_of_the_function_that_sends_it() {
    let queue = Queue::default();
    // With these variables, the SDK of AWS adds the trace to each request.
    let variables = [
        ("AWS_LAMBDA_FUNCTION_NAME", "delivery"),
        ("_X_AMZN_TRACE_ID", "Root=1-0-0;Lineage=15:0a1b2c3d:0"),
    ];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let options = queue.start(ServerOptions::on("memory:")).await;
    let server = options.variables(&variables).start();
    let client = Client::with_basin_on(&server, "test-basin").await;
    subscribe(&client).await;
    client.append_bodies("a", &["1"]).await;
    eventually("the event arrives", async || {
        !queue.positions.lock().is_empty()
    })
    .await;
    assert_eq!(*queue.traces.lock(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscription_warns_of_an_event_with_two_groups_for_a_fifo_queue() {
    let queue = Queue::default();
    let server = queue.start(ServerOptions::on("memory:")).await.start();
    let client = Client::with_basin_on(&server, "test-basin").await;
    client.stream("a").await;
    let settings =
        json!({"queue": "jobs.fifo", "stream": "a", "batch_events": 1, "group_by_tag": "account:"});
    let create = client.put(SUBSCRIPTION).json(&settings);
    create.send().await.is(201);
    let show = async || client.get(SUBSCRIPTION).send().await.is(200).json();
    for (next, tags, warning) in [
        (1, ["account:ann", "branch:1"], None),
        (
            2,
            ["account:ann", "account:bob"],
            Some("event 1 has several"),
        ),
    ] {
        let append = client.post("/streams/a/events");
        let events = json!({"events": [{"type": "booked", "tags": tags}]});
        append.json(&events).send().await.is(200);
        eventually("the event is sent", async || {
            show().await["position"] == next
        })
        .await;
        let shown = show().await;
        let start = shown["warnings"][0].as_str().map(|text| &text[..19]);
        assert_eq!(start, warning, "{shown}");
    }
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
