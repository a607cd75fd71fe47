//! Webhooks of real servers, to a receiver on loopback.

use std::sync::Arc;

use axum::{Router, response::Redirect, routing::post};
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use ring::signature::{ED25519, UnparsedPublicKey};
use serde_json::{Value, json};

use crate::shared_store::{BASIN, SharedStore, join, start};
use crate::support::client::{Client, eventually};
use crate::support::server::ServerOptions;

#[derive(Default)]
struct Received {
    /// Signature and body of each call.
    calls: Vec<(String, String)>,
    /// Bodies of the events in confirmed calls, without repeats.
    bodies: Vec<String>,
    next_position: u64,
}

/// Starts a receiver that fails every third call. Yields its port.
async fn receiver() -> (u16, Arc<Mutex<Received>>) {
    let shared = Arc::new(Mutex::new(Received::default()));
    let received = shared.clone();
    let receive = async move |headers: HeaderMap, body: String| {
        let mut received = received.lock();
        let batch = serde_json::from_str::<Value>(&body).expect("JSON");
        received.calls.push((
            headers["webhook-signature"]
                .to_str()
                .expect("text")
                .to_owned(),
            body,
        ));
        if received.calls.len().is_multiple_of(3) {
            return StatusCode::INTERNAL_SERVER_ERROR;
        }
        for event in batch["events"].as_array().expect("events") {
            let position = event["position"].as_u64().expect("a position");
            if position >= received.next_position {
                received.next_position = position + 1;
                received
                    .bodies
                    .push(event["body"].as_str().expect("a body").to_owned());
            }
        }
        StatusCode::OK
    };
    let app = Router::new()
        .route("/", post(receive))
        .route("/refuses", post(async || StatusCode::UNPROCESSABLE_ENTITY))
        .route("/moved", post(async || Redirect::temporary("/")));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a free port");
    let port = listener.local_addr().expect("an address").port();
    tokio::spawn(axum::serve(listener, app).into_future());
    (port, shared)
}

async fn keys(url: &str) -> Value {
    Client::at(url, BASIN)
        .root("GET", "/v1/stream/__ds/jwks.json")
        .send()
        .await
        .is(200)
        .json()
}

fn assert_signed(received: &Received, keys: &Value) {
    let key = &keys["keys"][0];
    let public = UnparsedPublicKey::new(
        &ED25519,
        BASE64
            .decode(key["x"].as_str().expect("a key"))
            .expect("base64"),
    );
    for (header, body) in &received.calls {
        let ["t", time, "kid", id, "ed25519", signature] =
            header.split([',', '=']).collect::<Vec<_>>()[..]
        else {
            panic!("{header}")
        };
        assert_eq!(key["kid"], id);
        public
            .verify(
                format!("{time}.{body}").as_bytes(),
                &BASE64.decode(signature).expect("base64"),
            )
            .expect("signed");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_event_arrives_in_order_although_servers_are_killed_and_the_receiver_fails() {
    let store = SharedStore::folder();
    let (port, received) = receiver().await;
    let [mut victim] = start([store.server()]).await;
    victim.stream("s").await;
    victim
        .put(&format!("/basins/{BASIN}/feed"))
        .json(&json!({"history": false, "retention_policy": {"age": 604_800}}))
        .send()
        .await
        .is(200);
    let settings = json!({"url": format!("http://localhost:{port}/"), "types": ["record"], "timeout_ms": 1_000});
    victim
        .put(&format!("/basins/{BASIN}/subscriptions/s"))
        .json(&settings)
        .send()
        .await
        .is(201);
    let mut expected = Vec::new();
    for kill in 0..5 {
        // Some servers die before their first call, others just after one.
        let calls = received.lock().calls.len() + [2, 0, 1, 2, 0][kill];
        eventually("the receiver is called", async || {
            let body = expected.len().to_string();
            victim.append_bodies("s", &[&body]).await;
            expected.push(body);
            received.lock().calls.len() >= calls
        })
        .await;
        victim.server.kill_9();
        victim = join(store.server()).await;
    }
    eventually("the last event arrives", async || {
        received.lock().bodies.last() == expected.last()
    })
    .await;
    assert_eq!(received.lock().bodies, expected);
    let keys = keys(&victim.server.url).await;
    assert_signed(&received.lock(), &keys);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_with_a_token_calls_loopback_only_if_it_is_named_and_follows_no_redirect() {
    let folder = tempfile::tempdir().unwrap();
    let (port, received) = receiver().await;
    let serve = |token: &str, hosts: &str| {
        let options = ServerOptions::on_folder(folder.path()).flag("--webhook-hosts", hosts);
        let server = options
            .variables(&[("LEAT_ROOT_TOKEN".to_owned(), token.to_owned())])
            .start();
        (Client::on(&server, BASIN).with_token(token), server)
    };
    let path = format!("/basins/{BASIN}/subscriptions/s");
    let url = |scheme, path| json!({"url": format!("{scheme}://localhost:{port}/{path}")});
    let fails_with = async |client: &Client, why| {
        eventually(why, async || {
            client.get(&path).send().await.json()["last_error"]
                .to_string()
                .contains(why)
        })
        .await;
    };
    let (client, mut server) = serve("the-first-root-token", &format!("localhost:{port}"));
    client.create_basin(json!({})).await;
    client
        .put(&format!("/basins/{BASIN}/feed"))
        .json(&json!({"history": false, "retention_policy": {"age": 604_800}}))
        .send()
        .await
        .is(200);
    client
        .put(&path)
        .json(&url("http", "moved"))
        .send()
        .await
        .is(201);
    client.stream("a").await;
    fails_with(&client, "status 307").await;
    assert!(received.lock().calls.is_empty());
    client
        .patch(&path)
        .json(&url("http", ""))
        .send()
        .await
        .is(200);
    eventually("the event arrives", async || {
        client.get(&path).send().await.json()["position"] == 1
    })
    .await;
    let first_keys = keys(&server.url).await;
    assert_signed(&received.lock(), &first_keys);
    assert!(
        client
            .root("GET", "/metrics")
            .send()
            .await
            .text()
            .contains("deliveries_total{outcome=\"delivered\"} 1")
    );
    client
        .patch(&path)
        .json(&url("https", ""))
        .send()
        .await
        .is(200);
    server.kill_9();

    let (client, server) = serve("the-second-root-token", "");
    assert_ne!(keys(&server.url).await, first_keys);
    client
        .patch(&path)
        .json(&url("https", ""))
        .send()
        .await
        .refused(422, "invalid", "--webhook-hosts");
    client.stream("b").await;
    fails_with(&client, "not public").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sweeps_report_the_lag_unless_it_is_paused_and_no_error_shows_the_url() {
    let folder = tempfile::tempdir().unwrap();
    let (port, _received) = receiver().await;
    let server = ServerOptions::on_folder(folder.path())
        .flag("--sweep-interval-ms", "1000")
        .start();
    let client = Client::on(&server, BASIN);
    let path = format!("/basins/{BASIN}/subscriptions/s");
    client.create_basin(json!({})).await;
    client
        .put(&format!("/basins/{BASIN}/feed"))
        .json(&json!({"history": false, "retention_policy": {"age": 604_800}}))
        .send()
        .await
        .is(200);
    let settings = json!({"url": format!("http://127.0.0.1:{port}/moved?key=hidden-value")});
    client.put(&path).json(&settings).send().await.is(201);
    client.stream("a").await;
    eventually("the gauge shows a lag", async || {
        lag_seconds(&client).await > Some(0.5)
    })
    .await;
    eventually("the failure is logged", async || {
        server.log().contains("status 307")
    })
    .await;
    let paused = client
        .patch(&path)
        .json(&json!({"paused": true}))
        .send()
        .await
        .is(200)
        .json();
    eventually("the gauge shows no lag", async || {
        lag_seconds(&client).await == Some(0.0)
    })
    .await;
    assert!(!format!("{}{}", server.log(), paused["last_error"]).contains("hidden-value"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sweeps_report_the_parked_events_of_all_subscriptions() {
    let folder = tempfile::tempdir().unwrap();
    let (port, _received) = receiver().await;
    let server = ServerOptions::on_folder(folder.path())
        .flag("--sweep-interval-ms", "1000")
        .start();
    let client = Client::on(&server, BASIN);
    client.create_basin(json!({})).await;
    client.stream("a").await;
    let url = format!("http://127.0.0.1:{port}/refuses");
    let settings = json!({"url": url, "stream": "a", "park_after": 1});
    let paths = ["one", "two"].map(|name| format!("/basins/{BASIN}/subscriptions/{name}"));
    for path in &paths {
        client.put(path).json(&settings).send().await.is(201);
    }
    client.append_bodies("a", &["bad"]).await;
    let shows = async |count: f64| {
        eventually("the gauge shows the parked events", async || {
            gauge(&client, "leat_subscription_parked_events").await == Some(count)
        })
        .await;
    };
    let parked_of = async |name: &str| {
        let labels = format!(r#"{{basin="{BASIN}",subscription="{name}"}}"#);
        gauge(
            &client,
            &format!("leat_subscription_worst_parked_events{labels}"),
        )
        .await
    };
    shows(2.0).await;
    assert_eq!(parked_of("two").await, Some(1.0));
    let pause = client.patch(&paths[0]).json(&json!({"paused": true}));
    pause.send().await.is(200);
    client.delete(&paths[1]).send().await.is(204);
    shows(1.0).await;
    assert_eq!(parked_of("one").await, Some(1.0));
    assert_eq!(parked_of("two").await, None);
}

async fn lag_seconds(client: &Client) -> Option<f64> {
    gauge(client, "leat_subscription_lag_seconds").await
}

async fn gauge(client: &Client, name: &str) -> Option<f64> {
    let metrics = client.root("GET", "/metrics").send().await.text();
    metrics
        .lines()
        .find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}
