//! Round trips to the store between a change and its effect, through a feed and on one stream.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use leat::service::subscriptions::{Answer, Call, CallError, Webhooks};
use leat::store::Operation::{Create, Delete, Get, GetRange, List, Put, Replace};
use leat::types::secret::SigningKey;
use leat::types::time::{Deadline, monotonic};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::helpers::cluster::{Cluster, Process, ROUND_TRIP, distant};
use crate::helpers::deployments::DOCUMENTS;
use crate::helpers::fake_store::Fault;
use crate::helpers::feed_races::{QUIET, SECOND, collect, ticking};
use crate::helpers::feeds::{container, weekly_feed, with_feed};
use crate::helpers::requests::{NoCalls, call, call_path};

/// Long enough for all work that follows a request.
const REST: Duration = Duration::from_secs(5);

/// Notes when it was last called.
#[derive(Debug, Default)]
struct Receiver {
    called_at: Mutex<Option<Instant>>,
    called: Notify,
    /// A test holds this lock for as long as the response must wait.
    responding: tokio::sync::Mutex<()>,
}

#[async_trait::async_trait]
impl Webhooks for Receiver {
    async fn root_keys(&self) -> Vec<SigningKey> {
        Vec::new()
    }

    async fn check(&self, _url: &str) -> Result<(), String> {
        Ok(())
    }

    async fn call(&self, _call: Call<'_>) -> Result<Answer, CallError> {
        *self.called_at.lock() = Some(monotonic());
        self.called.notify_waiters();
        drop(self.responding.lock().await);
        Ok(Answer::new(200, Bytes::new()))
    }
}

impl Receiver {
    fn trips_since(&self, began: Instant) -> u128 {
        trips(self.called_at.lock().take().expect("called") - began)
    }
}

fn trips(time: Duration) -> u128 {
    time.as_millis() / ROUND_TRIP.as_millis()
}

async fn pay(process: &Process, stream: &str) {
    let body = json!({"events": [{"type": "paid"}]});
    let (status, _) = call_path(process, "POST", &format!("{stream}/events"), &body).await;
    assert_eq!(status, 200);
}

/// Subscribes to the stream `a` or to the feed. Returns the process that has done so, and a distant one that delivers.
async fn subscribed(cluster: &Cluster, stream: Option<&str>) -> (Process, Process, Arc<Receiver>) {
    let writer = match stream {
        Some(_) => cluster.process_with_basin().await,
        None => with_feed(cluster, &weekly_feed()).await,
    };
    writer
        .service
        .subscriptions()
        .set_webhooks(Arc::new(NoCalls));
    pay(&writer, "a").await;
    let mut settings = json!({"url": "receiver", "query": [{"types": ["paid"]}]});
    if let Some(stream) = stream {
        settings["stream"] = json!(stream);
    }
    let path = "/v1/basins/test-basin/subscriptions/saga";
    call(&writer, "PUT", path, &settings.to_string()).await;
    let receiver = Arc::new(Receiver::default());
    let sender = distant(cluster);
    sender
        .service
        .subscriptions()
        .set_webhooks(receiver.clone());
    (writer, sender, receiver)
}

#[apply(simulated_test!)]
async fn a_read_of_a_feed_takes_four_round_trips_after_an_append_and_else_three() {
    let cluster = ticking();
    let writer = with_feed(&cluster, &weekly_feed()).await;
    let reader = distant(&cluster);
    let read = async |events| {
        let began = monotonic();
        assert_eq!(collect(&reader).await, events);
        trips(monotonic() - began)
    };
    pay(&writer, "a").await;
    read(2).await;
    pay(&writer, "a").await;
    sleep(QUIET).await;
    assert_eq!(read(3).await, 4);
    sleep(REST).await;
    assert_eq!(read(3).await, 3);
}

#[apply(simulated_test!)]
async fn a_first_command_in_a_feed_takes_nine_round_trips() {
    let cluster = ticking();
    with_feed(&cluster, &weekly_feed()).await;
    let process = distant(&cluster);
    pay(&process, "earlier").await;
    let began = monotonic();
    let (status, _) = call_path(&process, "GET", "a/events", &Value::Null).await;
    assert_eq!(status, 200);
    pay(&process, "a").await;
    assert_eq!(trips(monotonic() - began), 9);
}

#[apply(simulated_test!)]
async fn an_idle_server_delivers_in_five_round_trips_from_a_feed_and_in_three_from_a_stream() {
    for (stream, expected) in [(None, 5), (Some("a"), 3)] {
        let (_, server, receiver) = subscribed(&ticking(), stream).await;
        let (_stop, stopped) = tokio::sync::watch::channel(false);
        tokio::spawn(
            server
                .service
                .subscriptions()
                .clone()
                .run_deliveries(stopped),
        );
        sleep(REST).await;
        let deliver = async || {
            pay(&server, "a").await;
            let began = monotonic();
            sleep(REST).await;
            receiver.trips_since(began)
        };
        // The first delivery also loads the signing keys.
        deliver().await;
        assert_eq!(deliver().await, expected, "{stream:?}");
    }
}

/// The first round trip finds the topics of the basin, which the message for a function names.
#[apply(simulated_test!)]
async fn a_warm_function_delivers_in_eight_round_trips_from_a_feed_and_in_five_from_a_stream() {
    for (stream, expected) in [(None, 8), (Some("a"), 5)] {
        let (writer, function, receiver) = subscribed(&ticking(), stream).await;
        let basin = container();
        let deliver = async || {
            pay(&writer, "a").await;
            sleep(SECOND).await;
            let began = monotonic();
            let delivery = function
                .service
                .subscriptions()
                .deliver(&basin, Deadline::after(REST));
            delivery.await.expect("delivered");
            receiver.trips_since(began)
        };
        deliver().await;
        let before = function.faults.log().len();
        assert_eq!(deliver().await, expected, "{stream:?}");

        // No load lies between the lease and the outcome.
        let log = function.faults.log().split_off(before);
        let of_document = log.iter().filter(|(_, key)| key.starts_with(DOCUMENTS));
        let operations: Vec<_> = of_document.map(|(operation, _)| *operation).collect();
        assert_eq!(operations, [Get, Replace, Replace, Get], "{stream:?}");
    }
}

/// Sends the two requests of a client's `decide`.
async fn command(process: &Process, stream: &str) {
    let paid = json!([{"types": ["paid"]}]);
    let reads = json!({"reads": [{"query": paid, "state": "model"}]});
    let path = format!("{stream}/events");
    let (_, read) = call_path(process, "POST", &format!("{path}/query"), &reads).await;
    let condition = json!({"fail_if_events_match": paid, "after": read["pages"][0]["head"]});
    let append = json!({"events": [{"type": "paid"}], "condition": condition});
    assert_eq!(call_path(process, "POST", &path, &append).await.0, 200);
}

/// The figures of `docs/events/modelling.md`. Each of the saga's three steps is a delivery, and a command of its receiver.
#[apply(simulated_test!)]
async fn a_saga_waits_for_the_store_as_long_as_the_manual_says() {
    for (stream, aggregates, expected_ms) in [
        (None, ["a", "b", "c", "d"], [195, 1_095]),
        (Some("a"), ["a"; 4], [110, 780]),
    ] {
        let (_, server, receiver) = subscribed(&ticking(), stream).await;
        server.faults.heal();
        for (operations, ms) in [
            (&[Get, GetRange, List][..], 25),
            (&[Put, Create, Replace], 60),
            (&[Delete], 30),
        ] {
            for operation in operations {
                let latency = Fault::Delay(Duration::from_millis(ms));
                server.faults.inject(*operation, "", usize::MAX, latency);
            }
        }
        let (_stop, stopped) = tokio::sync::watch::channel(false);
        tokio::spawn(
            server
                .service
                .subscriptions()
                .clone()
                .run_deliveries(stopped),
        );
        for aggregate in aggregates {
            pay(&server, aggregate).await;
            sleep(REST).await;
        }

        command(&server, aggregates[0]).await;
        let began = monotonic();
        let mut delivery = None;
        for aggregate in &aggregates[1..] {
            let _reacting = receiver.responding.lock().await;
            receiver.called.notified().await;
            delivery.get_or_insert(monotonic() - began);
            command(&server, aggregate).await;
        }
        let times = [delivery.expect("delivered"), monotonic() - began];
        let times_ms = times.map(|time| time.as_millis());
        assert_eq!(times_ms, expected_ms, "{stream:?}");
    }
}
