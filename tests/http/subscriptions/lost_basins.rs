//! A subscription of a stream whose basin has lost its record, after another basin has taken the name.

use leat::store::Store;
use leat::types::time::Clock;
use serde_json::json;

use super::{Setup, assert_has, wait};
use crate::fake_store::{Faulty, timed};

/// Starts a server, which creates the basin and the stream `a` if they are missing.
async fn start(store: &Faulty) -> Setup {
    let leat = Setup::on(store.clone());
    leat.client.create_basin(json!({})).await;
    leat.client.stream_with("a", json!({})).await;
    leat
}

#[apply(simulated_test!)]
async fn the_subscription_fails_until_its_next_creation_lets_it_follow_the_new_stream() {
    let store = Faulty::over(timed(&Clock::system()));
    let settings = json!({"url": "ok", "stream": "a"});
    let former = start(&store).await;
    former.of_basin("PUT", "s", settings.clone()).await.is(201);
    former.stop.send_replace(true);
    wait(5).await;
    store.delete("basins/test-basin").await.unwrap();

    let leat = start(&store).await;
    let shown = leat.show("s").await;
    assert_eq!(shown["status"], "failed");
    assert!(shown["last_error"].to_string().contains("lost basin"));
    let failing = leat.send("GET", "/v1/subscriptions/failing", json!(null));
    assert_eq!(failing.await.json()["subscriptions"][0]["name"], "s");
    assert_eq!(leat.sweep().await, 1);

    leat.of_basin("PUT", "s", settings).await.is(201);
    leat.client.append_bodies("a", &["new"]).await;
    assert_eq!(leat.positions("ok").await, json!([[0]]));
    assert_has(
        &leat.show("s").await,
        json!({"status": "active", "last_error": null}),
    );
    assert_eq!(leat.sweep().await, 0);
}
