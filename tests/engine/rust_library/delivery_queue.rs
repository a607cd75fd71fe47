//! Appends of the library wake the delivery function.
//!
//! The endpoint and the credentials of SQS come from the environment, so the application runs in a child process.

use std::sync::Arc;

use axum::{Router, body::Bytes, routing::post};
use leat::reactions::Subscription;
use leat::typed::EventModel;
use leat::{Leat, NewEvent, QueryItem, Record};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::{net::TcpListener, process::Command};

use crate::helpers::shop::{Shop, paid};

const CHILD: &str = "LEAT_TEST_QUEUE_ENDPOINT";
const TEST: &str =
    "rust_library::delivery_queue::each_kind_of_append_sends_its_message_before_it_returns";
/// Each kind of append has a basin, whose name is in its messages.
const BASINS: [&str; 4] = [
    "typed-append",
    "typed-command",
    "plain-events",
    "plain-records",
];

async fn run_application(endpoint: &str) {
    let builder = Leat::builder("memory:").delivery_queue(&format!("{endpoint}/1/deliveries"));
    let builder = builder
        .without_sweeps()
        .allow_receivers([format!("{endpoint}/1/mails")]);
    let leat = builder.open().await.expect("opened");
    for basin in BASINS {
        let shop = Shop::new(&leat, basin, "shop").expect("valid");
        shop.set_up().await.expect("created");
        // A stream without subscriptions needs no message.
        shop.append([paid(1)]).await.expect("stored");
        shop.subscribe("mails", Subscription::to_queue("mails"))
            .await
            .expect("subscribed");
        let seats = EventModel::capacity(QueryItem::of_type("paid"), 9);
        let is_stored = match basin {
            "typed-append" => shop.append([paid(2)]).await.is_ok(),
            "typed-command" => shop
                .decide(&seats, |_| Ok::<_, !>(vec![paid(2)]))
                .await
                .is_ok(),
            "plain-events" => shop
                .untyped()
                .append_events([NewEvent::new("closed", "")], None)
                .await
                .is_ok(),
            _ => shop.untyped().append([Record::new("")]).await.is_ok(),
        };
        assert!(is_stored);
        let returned = reqwest::Client::new().post(format!("{endpoint}/returned"));
        returned.send().await.expect("sent");
    }
}

#[tokio::test]
async fn each_kind_of_append_sends_its_message_before_it_returns() {
    if let Ok(endpoint) = std::env::var(CHILD) {
        return run_application(&endpoint).await;
    }
    let log = Arc::<Mutex<Vec<Value>>>::default();
    let (messages, returns) = (log.clone(), log.clone());
    let queue = Router::new()
        .route(
            "/returned",
            post(async move || returns.lock().push("returned".into())),
        )
        .fallback(async move |body: Bytes| {
            let request: Value = serde_json::from_slice(&body).unwrap();
            assert!(
                request["QueueUrl"]
                    .as_str()
                    .unwrap()
                    .ends_with("/deliveries")
            );
            let message: Value =
                serde_json::from_str(request["MessageBody"].as_str().unwrap()).unwrap();
            messages.lock().push(message["basin"].clone());
            r#"{"MessageId":"1"}"#
        });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, queue).into_future());

    let variables = [
        (CHILD, endpoint.as_str()),
        ("AWS_ENDPOINT_URL_SQS", &endpoint),
        ("AWS_REGION", "us-east-1"),
        ("AWS_ACCESS_KEY_ID", "test"),
        ("AWS_SECRET_ACCESS_KEY", "test"),
        ("AWS_EC2_METADATA_DISABLED", "true"),
    ];
    let mut child = Command::new(std::env::current_exe().unwrap());
    let output = child
        .args([TEST, "--exact"])
        .env_clear()
        .envs(variables)
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    // One message for the new subscription, and one for the append.
    assert_eq!(
        *log.lock(),
        BASINS.map(|basin| [basin, basin, "returned"]).concat()
    );
}
