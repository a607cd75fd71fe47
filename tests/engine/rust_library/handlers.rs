//! The responses of a handler to requests and messages that the test builds and signs.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use http::{Request, request::Builder};
use leat::reactions::{FailureKind, Handler, ReactionContext, ReactionError};
use leat::store::Operation;
use leat::typed::EventError;
use leat::types::secret::SigningKey;
use leat::{Leat, NewEvent, Query};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};
use tower::ServiceExt;

use crate::helpers::cluster::Cluster;
use crate::helpers::fake_store::{Fault, Faulty};
use crate::helpers::shop::{BASIN, Shop, ShopEvent, shop_in};

const KEYS: &str = "subscriptions/keys";

/// An application's error, which hides the `EventError` from the chain of sources.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct AppError(#[from] EventError);

/// Does what the text of an event says. A number is the seconds that the reaction takes.
async fn obey(order: &str, context: &ReactionContext<ShopEvent>) -> Result<(), ReactionError> {
    match order {
        "bad" => return Err(ReactionError::bad_event("bad")),
        "busy" => {
            return Err(
                ReactionError::unavailable("busy").retry_after(Duration::from_millis(1_500))
            );
        }
        "fail" => return Err("failed".into()),
        "panic" => panic!("the event has asked for it"),
        "read" => drop(context.stream.last(Query::all()).await.map_err(AppError)?),
        "give up" => sleep(context.time_left()).await,
        seconds => sleep(Duration::from_secs(seconds.parse()?)).await,
    }
    Ok(())
}

struct Receiver {
    shop: Shop,
    handler: Handler<ShopEvent>,
    faults: Faulty,
    /// The positions of the events whose reactions have succeeded, in that order.
    finished: Arc<Mutex<Vec<u64>>>,
}

fn public_key(seed: &str) -> String {
    BASE64.encode(SigningKey::of_token(seed.as_bytes()).public_key().0)
}

fn signed(seed: &str, at_ms: u64, body: &str) -> Builder {
    let jwk = format!(
        r#"{{"crv":"Ed25519","kty":"OKP","x":"{}"}}"#,
        public_key(seed)
    );
    let id = BASE64.encode(digest(&SHA256, jwk.as_bytes()));
    let seconds = at_ms / 1_000;
    let signature =
        SigningKey::of_token(seed.as_bytes()).sign(format!("{seconds}.{body}").as_bytes());
    let header = format!(
        "t={seconds},kid=ds_{id},ed25519={}",
        BASE64.encode(signature)
    );
    Request::post("/")
        .header("webhook-signature", header)
        .header("leat-timeout-ms", 30_000)
}

/// An event for `obey`. An order such as `a:3` gives it the tag `key:a`.
fn event(position: usize, order: &str) -> Value {
    let (key, order) = order.split_once(':').unwrap_or(("none", order));
    json!({"position": position, "timestamp": 1, "type": "noted", "tags": [format!("key:{key}")], "data": order})
}

fn envelope(events: &[Value]) -> String {
    json!({"subscription_id": "work", "basin": BASIN, "events": events}).to_string()
}

fn batch(orders: &[&str]) -> String {
    let events = orders
        .iter()
        .enumerate()
        .map(|(position, order)| event(position, order));
    envelope(&Vec::from_iter(events))
}

impl Receiver {
    async fn new() -> Self {
        let cluster = Cluster::new();
        let keys = json!({public_key("own"): null, public_key("withdrawn"): 1});
        cluster
            .store
            .put(KEYS, keys.to_string().into())
            .await
            .expect("stored");
        let process = cluster.process();
        let shop = shop_in(&Leat::over(process.service)).await;
        let finished = Arc::<Mutex<Vec<_>>>::default();
        let log = finished.clone();
        let handler = Handler::new(&shop).on("work", move |event, context| {
            let log = log.clone();
            async move {
                let ShopEvent::Noted(order) = event.data? else {
                    return Err("another type".into());
                };
                for step in order.split(", ") {
                    obey(step, &context).await?;
                }
                log.lock().push(event.position);
                Ok(())
            }
        });
        Self {
            shop,
            handler,
            faults: process.faults,
            finished,
        }
    }

    /// The status of the response, and the headers that Leat reads.
    async fn send(&self, request: Builder, body: &str) -> String {
        let request = request.body(Body::from(body.to_owned())).expect("valid");
        let Ok(response) = self.handler.route::<()>().oneshot(request).await;
        let mut summary = response.status().as_u16().to_string();
        for name in ["leat-next", "leat-refused", "retry-after"] {
            if let Some(value) = response.headers().get(name) {
                summary += &format!(" {name}={}", value.to_str().expect("text"));
            }
        }
        summary
    }

    fn request(&self, body: &str) -> Builder {
        signed("own", self.shop.now_ms(), body).header("leat-attempt", 1)
    }

    async fn deliver(&self, body: &str) -> String {
        self.send(self.request(body), body).await
    }

    /// Invokes the handler with one message for each order, whose key is its group. Returns the failed messages.
    async fn invoke(&self, orders: &[&str]) -> Result<Vec<u64>, FailureKind> {
        let records = orders.iter().enumerate().map(|(position, order)| {
            let attributes = json!({"MessageGroupId": order.split_once(':').map(|parts| parts.0)});
            json!({"messageId": position.to_string(), "body": envelope(&[event(position, order)]), "attributes": attributes})
        });
        let batch =
            serde_json::from_value(json!({"Records": Vec::from_iter(records)})).expect("valid");
        let response = self
            .handler
            .handle_sqs(batch, self.shop.now_ms() + 60_000)
            .await;
        let response = json!(response.map_err(|error| error.kind)?);
        let failures = response["batchItemFailures"]
            .as_array()
            .expect("a list")
            .iter();
        let ids = failures.map(|failure| failure["itemIdentifier"].as_str().expect("an id"));
        Ok(ids.map(|id| id.parse().expect("a number")).collect())
    }

    fn take_finished(&self) -> Vec<u64> {
        std::mem::take(&mut self.finished.lock())
    }
}

#[apply(simulated_test!)]
async fn only_a_recent_signed_request_of_an_own_subscription_runs_a_reaction() {
    let receiver = Receiver::new().await;
    let body = &batch(&["0"]);
    let now_ms = receiver.shop.now_ms();
    for request in [
        Request::post("/"),
        Request::post("/").header("webhook-signature", "t=1"),
        signed("own", now_ms, "another body"),
        signed("own", now_ms - 302_000, body),
        signed("own", now_ms + 302_000, body),
        signed("withdrawn", now_ms, body),
        signed("unknown", now_ms, body),
    ] {
        assert_eq!(receiver.send(request, body).await, "401");
    }
    assert_eq!(receiver.faults.count(Operation::Get, KEYS), 1);
    assert_eq!(
        receiver.deliver(&body.replace("work", "other")).await,
        "403"
    );
    assert_eq!(
        receiver.deliver(&body.replace(BASIN, "other-basin")).await,
        "403"
    );
    assert_eq!(receiver.deliver("{}").await, "400");
    assert_eq!(
        receiver
            .send(receiver.request(""), &" ".repeat((8 << 20) + 1))
            .await,
        "413"
    );
    assert_eq!(receiver.deliver(&batch(&[])).await, "200");
    assert!(receiver.take_finished().is_empty());
    assert_eq!(receiver.deliver(body).await, "200");
    assert_eq!(receiver.take_finished(), [0]);
}

#[apply(simulated_test!)]
async fn the_response_names_the_first_unfinished_event_and_its_cause() {
    let receiver = Receiver::new().await;
    for (order, expected) in [
        ("bad", "422 leat-next=1 leat-refused=1"),
        ("busy", "503 leat-next=1 retry-after=2"),
        ("fail", "500 leat-next=1"),
        ("panic", "500 leat-next=1"),
        ("60", "504 leat-next=1"),
        ("give up, bad", "504 leat-next=1"),
        ("give up, busy", "504 leat-next=1"),
    ] {
        let start = Instant::now();
        assert_eq!(
            receiver.deliver(&batch(&["0", order, "0"])).await,
            expected,
            "{order}"
        );
        assert!(start.elapsed() < Duration::from_millis(29_300));
        sleep(Duration::from_secs(90)).await;
        assert_eq!(receiver.take_finished(), [0], "{order}");
    }
    assert_eq!(
        receiver.deliver(&batch(&["give up"])).await,
        "504 leat-next=0"
    );
    assert_eq!(
        receiver.deliver(&batch(&["give up, busy"])).await,
        "503 leat-next=0 retry-after=2"
    );
}

#[apply(simulated_test!)]
async fn no_reaction_begins_in_the_second_half_of_the_time() {
    let receiver = Receiver::new().await;
    let body = &batch(&["4"; 7]);
    assert_eq!(receiver.deliver(body).await, "413 leat-next=4");

    let mut context = lambda_runtime::Context::default();
    context.deadline = receiver.shop.now_ms() + 10_000;
    assert_eq!(
        receiver
            .send(receiver.request(body).extension(context), body)
            .await,
        "413 leat-next=2"
    );

    let of_old_release = signed("own", receiver.shop.now_ms(), body);
    assert_eq!(receiver.send(of_old_release, body).await, "200");
}

#[apply(simulated_test!)]
async fn a_webhook_without_axum_keeps_its_deadline_and_checks_its_request() {
    let receiver = Receiver::new().await;
    let body = &batch(&["4"; 7]);
    let handle = async |sent: String, deadline_ms| {
        let request = receiver.request(body).body(sent).expect("valid");
        receiver.handler.handle_webhook(request, deadline_ms).await
    };
    let deadline_ms = receiver.shop.now_ms() + 10_000;
    let cut_short = handle(body.clone(), Some(deadline_ms)).await;
    assert_eq!(cut_short.headers()["leat-next"], "2");
    assert_eq!(handle(body.clone(), None).await.headers()["leat-next"], "4");
    assert_eq!(handle(format!("{body} "), None).await.status(), 401);
    assert_eq!(handle(" ".repeat(9 << 20), None).await.status(), 413);
}

#[apply(simulated_test!)]
async fn a_failure_of_the_store_or_an_event_of_a_later_release_is_an_outage() {
    let receiver = Receiver::new().await;
    for (field, value, expected) in [
        (
            "metadata",
            json!({"client-event-version": "2"}),
            "503 leat-next=1",
        ),
        ("type", json!("refunded"), "503 leat-next=1"),
        ("type", Value::Null, "500 leat-next=1"),
        ("data", json!(7), "500 leat-next=1"),
    ] {
        let mut odd = event(1, "0");
        odd[field] = value;
        assert_eq!(
            receiver.deliver(&envelope(&[event(0, "0"), odd])).await,
            expected,
            "{field}"
        );
    }
    let body = &batch(&["read"]);
    receiver
        .faults
        .inject(Operation::Get, "", usize::MAX, Fault::Unavailable);
    assert_eq!(receiver.deliver(body).await, "503 leat-next=0");
    receiver.faults.heal();
    assert_eq!(receiver.deliver(body).await, "200");
    let later = NewEvent::new("closed", "").with_version(2);
    receiver
        .shop
        .untyped()
        .append_events([later], None)
        .await
        .unwrap();
    assert_eq!(receiver.deliver(body).await, "503 leat-next=0");
}

#[apply(simulated_test!)]
async fn missing_events_fail_unless_the_handler_takes_them() {
    let mut receiver = Receiver::new().await;
    let expired = json!({"position": 4, "type": null, "tags": [], "expired": 5});
    let lost = json!({"position": 5, "type": null, "tags": [], "lost": true});
    let events = [expired, lost, event(6, "0")];
    assert_eq!(
        receiver.deliver(&envelope(&events)).await,
        "500 leat-next=4"
    );
    assert_eq!(
        receiver.deliver(&envelope(&events[1..])).await,
        "500 leat-next=5"
    );
    let reports = Arc::new(Mutex::new(Vec::new()));
    let log = reports.clone();
    receiver.handler = receiver.handler.on_missing(move |missing, _| {
        log.lock()
            .push((missing.position, missing.count, missing.is_lost));
        std::future::ready(Ok(()))
    });
    assert_eq!(receiver.deliver(&envelope(&events)).await, "200");
    assert_eq!(*reports.lock(), [(4, 5, false), (5, 1, true)]);
}

#[apply(simulated_test!)]
async fn different_keys_run_at_once_and_a_later_bad_event_parks_no_earlier_one() {
    let mut receiver = Receiver::new().await;
    receiver.handler = receiver.handler.in_parallel(8, "key:");
    assert_eq!(
        receiver
            .deliver(&batch(&["a:0", "a:5", "b:1", "c:1", "b:1"]))
            .await,
        "200"
    );
    assert_eq!(receiver.take_finished(), [0, 2, 3, 1, 4]);
    assert_eq!(
        receiver
            .deliver(&batch(&["a:0", "a:5, fail", "b:bad", "c:0"]))
            .await,
        "500 leat-next=1"
    );
    assert_eq!(receiver.take_finished(), [0]);
}

#[apply(simulated_test!)]
async fn the_requests_of_a_subscription_never_overlap() {
    let receiver = Receiver::new().await;
    let (slow, quick) = (&batch(&["20"]), &batch(&["0"]));
    let held_back = receiver.request(quick);
    let second = async {
        sleep(Duration::from_secs(1)).await;
        receiver.deliver(quick).await
    };
    assert_eq!(
        tokio::join!(receiver.deliver(slow), second),
        ("200".into(), "503".into())
    );

    // A closed connection cancels the reaction, so the retry need not wait.
    assert!(
        timeout(Duration::from_secs(1), receiver.deliver(slow))
            .await
            .is_err()
    );
    assert_eq!(receiver.deliver(quick).await, "200");
    sleep(Duration::from_secs(60)).await;
    assert_eq!(receiver.take_finished().len(), 2);

    assert_eq!(receiver.deliver(quick).await, "200");
    assert_eq!(receiver.send(held_back, quick).await, "503");
}

#[apply(simulated_test!)]
async fn a_queue_gets_back_failed_messages_and_those_that_must_wait_for_them() {
    let mut receiver = Receiver::new().await;
    assert_eq!(receiver.invoke(&["0", "0"]).await, Ok(vec![]));
    assert_eq!(
        receiver.invoke(&["0", "bad", "0"]).await,
        Err(FailureKind::BadEvent)
    );
    assert_eq!(receiver.take_finished(), [0, 1, 0, 2]);

    receiver.handler = receiver.handler.report_batch_item_failures();
    assert_eq!(
        receiver.invoke(&["a:panic", "b:0", "a:0", "0"]).await,
        Ok(vec![0, 2])
    );
    assert_eq!(receiver.invoke(&["0", "busy", "0"]).await, Ok(vec![1, 2]));
    assert_eq!(
        receiver.invoke(&["35", "20", "20", "0"]).await,
        Ok(vec![2, 3])
    );
    assert_eq!(
        receiver.invoke(&["fail", "bad"]).await,
        Err(FailureKind::Other)
    );
    assert_eq!(receiver.take_finished(), [1, 3, 0, 0, 1]);
}
