//! The delivery function, with a stand-in for SQS whose messages the test passes on.

use std::assert_matches;
use std::sync::{Arc, Mutex};

use axum::Router;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::function::{BASIN, TIMEOUT, append, call};
use crate::gateway_events::Gateway;
use crate::runtime_api::Piece;
use crate::store_requests::Function;
use crate::support::fault_proxy::Fault;

/// Accepts all messages, for the delivery function and for the receiver of subscriptions.
#[derive(Clone, Default)]
struct Sqs {
    requests: Arc<Mutex<Vec<Value>>>,
    events: Arc<Mutex<Vec<String>>>,
}

impl Sqs {
    /// Returns the stand-in and its URL.
    async fn start() -> (Self, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let sqs = Self::default();
        let shared = sqs.clone();
        let app = Router::new().fallback(async move |body: String| shared.accept(&body));
        tokio::spawn(async move { axum::serve(listener, app).await });
        (sqs, url)
    }

    fn accept(&self, body: &str) -> String {
        let sent: Value = serde_json::from_str(body).unwrap();
        let Some(entries) = sent["Entries"].as_array() else {
            let message = json!({"body": sent["MessageBody"]});
            self.requests.lock().unwrap().push(message);
            return json!({"MessageId": "1"}).to_string();
        };
        let events = entries.iter().map(|entry| entry["MessageBody"].to_string());
        self.events.lock().unwrap().extend(events);
        let ids = entries.iter().map(|entry| json!({"Id": entry["Id"]}));
        json!({"Successful": Value::from_iter(ids)}).to_string()
    }

    /// Invokes a delivery function with the waiting messages.
    async fn pass_to(&self, function: &Function) {
        let messages = std::mem::take(&mut *self.requests.lock().unwrap());
        assert!(!messages.is_empty());
        let event = json!({"Records": messages});
        let answer = function.runtime.invoke(&event, TIMEOUT).piece().await;
        assert_matches!(answer, Piece::Whole(_));
    }

    fn has_event(&self, part: &str) -> bool {
        let events = self.events.lock().unwrap();
        events.iter().any(|event| event.contains(part))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_reaches_a_warm_function_although_its_announcement_has_failed() {
    let (sqs, url) = Sqs::start().await;
    let receiver = format!("{url}/1/mail");
    let queue = format!("{url}/1/deliveries");
    let mut variables = vec![
        ("LEAT_APPEND_TIMEOUT_MS", "60000"),
        ("AWS_ENDPOINT_URL_SQS", &url),
        ("LEAT_DELIVERY_QUEUE", &queue),
        ("LEAT_SUBSCRIPTION_QUEUES", &receiver),
    ];
    let api = Function::new("unannounced", &variables).await;
    variables.push(("LEAT_ROLE", "deliver"));
    let first = Function::without_basin("unannounced", &variables).await;
    let second = Function::without_basin("unannounced", &variables).await;

    api.call(Gateway::Url, &append("s", "waiting"))
        .await
        .is(200);
    let path = |number| format!("/basins/{BASIN}/subscriptions/t{number}");
    // With so many subscriptions, functions keep their idle scans.
    let settings = json!({"queue": receiver, "stream": "s"});
    for number in 0..5 {
        let subscribe = call("PUT", &path(number)).json(&settings);
        api.call(Gateway::Url, &subscribe).await.is(201);
    }
    let request = sqs.requests.lock().unwrap()[0].clone();
    for function in [&first, &second] {
        sqs.requests.lock().unwrap().push(request.clone());
        sqs.pass_to(function).await;
    }

    let refusal = Fault::Refuse(403, "AccessDenied");
    for function in [&api, &first] {
        function
            .proxy
            .inject("PUT", "/subscriptions/revised/", usize::MAX, refusal);
    }
    let rewind = call("PATCH", &path(0)).json(&json!({"position": 0}));
    api.call(Gateway::Url, &rewind).await.is(200);
    sqs.pass_to(&first).await;
    assert!(!sqs.has_event("waiting"));
    sqs.pass_to(&second).await;
    assert!(sqs.has_event("waiting"));
}
