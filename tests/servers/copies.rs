//! The subscriptions of a store that was copied with other tools.

use std::sync::Arc;

use axum::Router;
use parking_lot::Mutex;
use serde_json::json;

use crate::shared_store::{BASIN, SharedStore, join, start};
use crate::support::client::{Client, eventually};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_calls_no_receiver_until_an_operator_confirms_the_move() {
    let received = Arc::new(Mutex::new(String::new()));
    let bodies = received.clone();
    let app = Router::new().fallback(async move |body: String| bodies.lock().push_str(&body));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, app).into_future());
    let has_received = |body: &str| received.lock().contains(body);

    let original = SharedStore::bucket().await;
    let [production] = start([original.server()]).await;
    production.stream("s").await;
    let path = format!("/basins/{BASIN}/subscriptions/ship");
    let settings = json!({"url": url, "stream": "s"});
    production.put(&path).json(&settings).send().await.is(201);

    let copy = original.copy().await;
    let staging = join(copy.server()).await;
    staging.append_bodies("s", &["in the copy"]).await;
    eventually("a refused delivery", async || {
        staging.server.log().contains("a delivery failed")
    })
    .await;
    let shown = staging.get(&path).send().await.is(200).json();
    assert_eq!(shown["status"], "failed");
    let error = shown["last_error"].to_string();
    assert!(error.contains("delete its object `meta/place`"), "{error}");
    let failing = staging.get("/subscriptions/failing").send().await;
    assert_eq!(failing.is(200).json()["subscriptions"][0]["name"], "ship");
    let sweep = copy.command("sweep").output().await.unwrap();
    let log = String::from_utf8_lossy(&sweep.stderr);
    assert!(
        !sweep.status.success() && log.contains("may be a copy"),
        "{log}"
    );

    production.append_bodies("s", &["in the original"]).await;
    eventually("the original's event", async || {
        has_received("in the original")
    })
    .await;
    assert!(!has_received("in the copy"));

    copy.open().delete("meta/place").await.unwrap();
    eventually("the copy's event", async || has_received("in the copy")).await;
    let shown = staging.get(&path).send().await.is(200).json();
    assert_eq!(shown["status"], "active");
    assert_eq!(copy.keys("meta/place").await.len(), 1);
}

#[tokio::test]
async fn a_program_that_delivers_recognises_its_folder_at_another_path() {
    let root = tempfile::tempdir().unwrap();
    let open = async |name: &str| {
        let folder = root.path().join(name);
        let leat = leat::Leat::open(folder.to_str().unwrap()).await.unwrap();
        let client = Client::of_router(leat.local_router(), BASIN);
        (leat, client)
    };
    let path = format!("/basins/{BASIN}/subscriptions/ship");
    let (original, client) = open("original").await;
    client.create_basin(json!({})).await;
    client.stream("s").await;
    let settings = json!({"url": "http://127.0.0.1:9/", "stream": "s"});
    client.put(&path).json(&settings).send().await.is(201);
    original.close().await;

    std::fs::rename(root.path().join("original"), root.path().join("copy")).unwrap();
    let (copy, client) = open("copy").await;
    let error = client.get(&path).send().await.is(200).json()["last_error"].to_string();
    assert!(error.contains("may be a copy"), "{error}");
    copy.close().await;
}
