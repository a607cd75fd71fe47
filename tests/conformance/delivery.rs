//! Subscriptions on functions, with the S3 notifications and SQS of MiniStack.
//!
//! The test passes the messages to the delivery function, so that it can count, repeat and lose them.

use leat::types::{id::Incarnation, time::Clock};
use serde_json::{Value, json};

use crate::function::Aws;
use crate::support::client::{eventually, http_1};
use crate::support::lambda::function::{Environment, Reply, TIMEOUT, send};
use crate::support::lambda::gateway_events::{Call, Gateway};
use crate::support::lambda::runtime_api::{Piece, Runtime};
use crate::support::s3::S3;

/// Keys that the bucket reports.
const PREFIX: &str = "leat/feed-markers/";
const SUBSCRIPTION: &str = "__ds/subscriptions/agents";

type Function = (Runtime, Environment);

/// A bucket that notifies a queue.
struct Stack {
    s3: S3,
    aws: Aws,
    queue: String,
}

impl Stack {
    async fn start() -> Self {
        assert!(
            include_str!("../../template.yaml")
                .contains(&format!("Name: prefix, Value: {PREFIX} "))
        );
        let s3 = tokio::task::spawn_blocking(|| S3::ministack("s3,sqs"))
            .await
            .unwrap();
        let aws = Aws {
            client: http_1(),
            url: format!("http://{}", s3.address),
        };
        let queue = aws
            .call(
                "/",
                Some("AmazonSQS.CreateQueue"),
                &json!({"QueueName": "delivery"}),
            )
            .await;
        let notification = format!(
            "<NotificationConfiguration><QueueConfiguration><Event>s3:ObjectCreated:*</Event>\
             <Queue>arn:aws:sqs:us-east-1:000000000000:delivery</Queue>\
             <Filter><S3Key><FilterRule><Name>prefix</Name><Value>{PREFIX}</Value></FilterRule></S3Key></Filter>\
             </QueueConfiguration></NotificationConfiguration>"
        );
        let set = aws
            .client
            .put(format!("{}/leat?notification", aws.url))
            .body(notification)
            .send()
            .await
            .unwrap();
        assert!(set.status().is_success(), "{:?}", set.text().await);
        Self {
            s3,
            aws,
            queue: queue["QueueUrl"].as_str().unwrap().to_owned(),
        }
    }

    async fn function(&self, role: &str) -> Function {
        let runtime = Runtime::start().await;
        let aws = self.s3.variables();
        let mut variables = vec![
            ("LEAT_ROLE", role),
            ("LEAT_DELIVERY_QUEUE", &self.queue),
            ("LEAT_LOG_FORMAT", "json"),
        ];
        variables.extend(aws.iter().map(|(name, value)| (&**name, &**value)));
        let environment = Environment::start(&runtime, &self.s3.store("leat"), &variables);
        (runtime, environment)
    }

    async fn sqs(&self, action: &str, mut input: Value) -> Value {
        input["QueueUrl"] = self.queue.as_str().into();
        self.aws
            .call("/", Some(&format!("AmazonSQS.{action}")), &input)
            .await
    }

    /// Number of messages, including delayed ones.
    async fn queued(&self) -> u64 {
        let found = self
            .sqs("GetQueueAttributes", json!({"AttributeNames": ["All"]}))
            .await;
        let names = [
            "ApproximateNumberOfMessages",
            "ApproximateNumberOfMessagesDelayed",
        ];
        names
            .iter()
            .map(|name| {
                found["Attributes"][name]
                    .as_str()
                    .unwrap()
                    .parse::<u64>()
                    .unwrap()
            })
            .sum()
    }

    /// Waits for messages and removes them. Yields the event for a function.
    async fn take(&self) -> Value {
        let found = self
            .sqs(
                "ReceiveMessage",
                json!({"MaxNumberOfMessages": 10, "WaitTimeSeconds": 15}),
            )
            .await;
        let mut records = Vec::new();
        for message in found["Messages"].as_array().into_iter().flatten() {
            self.sqs(
                "DeleteMessage",
                json!({"ReceiptHandle": message["ReceiptHandle"]}),
            )
            .await;
            records.push(json!({"eventSource": "aws:sqs", "body": message["Body"]}));
        }
        assert!(!records.is_empty(), "no message has arrived");
        json!({"Records": records})
    }

    /// Passes on messages until none is left. It fails if the function triggers itself without end.
    async fn drain(&self, delivery: &Function) {
        for _ in 0..20 {
            invoke(delivery, &self.take().await).await;
            if self.queued().await == 0 {
                return;
            }
        }
        panic!(
            "the messages do not end: {}\n{}",
            self.take().await,
            delivery.1.log()
        );
    }
}

async fn invoke((runtime, environment): &Function, event: &Value) {
    let answer = runtime.invoke(event, TIMEOUT).piece().await;
    assert!(
        matches!(answer, Piece::Whole(_)),
        "{answer:?}\n{}",
        environment.log()
    );
}

async fn call(api: &Function, method: &'static str, path: &str, body: Value) -> Reply {
    send(
        &api.0,
        Gateway::Url,
        &Call::new(method, &format!("/v1/stream/{path}")).json(&body),
    )
    .await
}

async fn wakes(api: &Function) -> usize {
    call(api, "GET", "chats/wake", json!({}))
        .await
        .is(200)
        .json()
        .as_array()
        .unwrap()
        .len()
}

/// Creates a subscription. Its wakes change the same bucket, so that the function's own writes cause notifications.
async fn subscribe(stack: &Stack, lease_ms: u64) -> [Function; 2] {
    let api = stack.function("lambda").await;
    let delivery = stack.function("deliver").await;
    for stream in ["chats/wake", "chats/1"] {
        call(&api, "PUT", stream, json!([])).await.is(201);
    }
    let settings = json!({"type": "pull-wake", "pattern": "chats/*", "wake_stream": "chats/wake", "lease_ttl_ms": lease_ms});
    call(&api, "PUT", SUBSCRIPTION, settings).await.is(201);
    stack.drain(&delivery).await;
    assert_eq!(wakes(&api).await, 0);
    [api, delivery]
}

async fn claim(api: &Function) {
    call(
        api,
        "POST",
        &format!("{SUBSCRIPTION}/claim"),
        json!({"worker": "w"}),
    )
    .await
    .is(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_and_expired_leases_cause_wakes_and_then_the_messages_end() {
    let stack = Stack::start().await;
    let [api, delivery] = subscribe(&stack, 2_000).await;
    call(&api, "POST", "chats/1", json!(1)).await.is(204);
    stack.drain(&delivery).await;
    assert_eq!(wakes(&api).await, 1);
    claim(&api).await;
    stack.drain(&delivery).await;
    assert_eq!(wakes(&api).await, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_may_be_late_lost_or_repeated() {
    let stack = Stack::start().await;
    let [api, delivery] = subscribe(&stack, 600_000).await;
    call(&api, "POST", "chats/1", json!(1)).await.is(204);
    let notification = stack.take().await;
    let sweeper = stack.function("sweep").await;
    invoke(&sweeper, &json!({})).await;
    let of_sweep = stack.take().await;
    assert!(of_sweep.to_string().contains("chats"), "{of_sweep}");
    let is_lag = |line: &str| {
        serde_json::from_str(line).is_ok_and(|line: Value| {
            line["subscription_lag_seconds"].is_u64() && line["parked_events"].is_u64()
        })
    };
    eventually("the field of the alarm", async || {
        sweeper.1.log().lines().any(is_lag)
    })
    .await;

    // A reader removes the marker, which names the bucket, before a new process gets the notification.
    eventually("no marker", async || {
        call(&api, "GET", "chats/$all", json!({})).await.is(200);
        let listed = stack
            .aws
            .client
            .get(format!(
                "{}/leat?list-type=2&prefix={PREFIX}",
                stack.aws.url
            ))
            .send();
        !listed.await.unwrap().text().await.unwrap().contains("/s-")
    })
    .await;
    invoke(&stack.function("deliver").await, &notification).await;
    assert_eq!(wakes(&api).await, 1);
    stack.drain(&delivery).await;

    claim(&api).await;
    let other = json!({"Records": [{"s3": {"object": {"key": "leat/manifest/a4/a45e"}}}]});
    let unknown = json!({"Records": [{"body": "no JSON"}, {"body": other.to_string()}, {"body": r#"{"basin":"no-such-basin"}"#}]});
    for event in [&stack.take().await, &notification, &of_sweep, &unknown] {
        invoke(&delivery, event).await;
    }
    assert_eq!(
        (stack.queued().await, wakes(&api).await),
        (1, 1),
        "one message waits for the end of the lease"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn polls_slow_down_if_a_marker_stays() {
    let stack = Stack::start().await;
    let [api, delivery] = subscribe(&stack, 600_000).await;
    let feed = send(
        &api.0,
        Gateway::Url,
        &Call::new("GET", "/v1/buckets/chats/feed"),
    )
    .await
    .json();
    let marker = format!(
        "{}/leat/{PREFIX}{}/damaged",
        stack.aws.url,
        feed["incarnation"].as_str().unwrap()
    );
    assert!(
        stack
            .aws
            .client
            .put(marker)
            .body("x")
            .send()
            .await
            .unwrap()
            .status()
            .is_success()
    );
    let mut answered_ms = u64::MAX;
    for _ in 0..12 {
        let event = stack.take().await;
        let message: Value =
            serde_json::from_str(event["Records"][0]["body"].as_str().unwrap()).unwrap();
        if message["due_ms"].as_u64() > Some(answered_ms.saturating_add(2_000)) {
            return;
        }
        invoke(&delivery, &event).await;
        answered_ms = Clock::system().local_ms();
    }
    panic!("every message had a delay of at most two seconds");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_function_without_a_queue_names_the_parameter() {
    let runtime = Runtime::start().await;
    let folder = tempfile::tempdir().unwrap();
    let environment = Environment::start(
        &runtime,
        &format!("file://{}", folder.path().display()),
        &[],
    );
    let api = (runtime, environment);
    call(&api, "PUT", "chats/wake", json!([])).await.is(201);
    // A server has once used the store. Otherwise the function would refuse the subscription.
    std::fs::write(folder.path().join("meta/place"), "file:///data").unwrap();
    let settings = json!({"type": "pull-wake", "pattern": "chats/*", "wake_stream": "chats/wake"});
    call(&api, "PUT", SUBSCRIPTION, settings).await.is(201);
    eventually("a warning", async || {
        api.1.log().contains("Subscriptions=enabled")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_delivery_function_logs_the_price_of_its_requests() {
    let stack = Stack::start().await;
    let mut delivery = stack.function("deliver").await;
    // The search for the container of an unknown feed needs a LIST, for $5 a million.
    let marker = || json!({"Records": [{"s3": {"object": {"key": format!("{PREFIX}{}/f-1", Incarnation::fresh())}}}]});
    let messages: Vec<_> = (0..200)
        .map(|_| json!({"body": marker().to_string()}))
        .collect();
    invoke(&delivery, &json!({"Records": messages})).await;
    let entry: Value = serde_json::from_str(&delivery.1.line()).unwrap();
    assert!(entry["StoreDollars"].as_f64().unwrap() >= 0.001, "{entry}");
}
