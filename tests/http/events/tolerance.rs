//! Conditions that tolerate some matches.

use futures::future::join_all;
use serde_json::{Value, json};

use super::{add, get, page, positions, post, server, servers};
use crate::support::client::{Answer, Client, encode, unique};

/// Appends an event with the tag `x`, on the condition of these items.
async fn buy(client: &Client, id: &str, items: Value) -> Answer {
    let events = json!([{"type": "sold", "tags": ["x"], "id": id}]);
    post(
        client,
        json!({"events": events, "condition": {"fail_if_events_match": items}}),
    )
    .await
}

#[apply(simulated_test!)]
async fn an_item_fails_at_the_first_match_that_is_one_too_many() {
    let client = server().await;
    add(&client, "sold", &["x", "x"]).await;
    add(&client, "other", &["y"]).await;
    add(&client, "sold", &["x", "y"]).await;
    for (items, position) in [
        (json!([{"tags": ["x"], "tolerate": 0}]), 0),
        (json!([{"tags": ["x"], "tolerate": 1}]), 2),
        (json!([{"tags": ["x"], "tolerate": 9}, {"tags": ["y"]}]), 1),
        (
            json!([{"tags": ["x"], "tolerate": 9}, {"tags": ["y"], "tolerate": 1}]),
            2,
        ),
        (json!([{"tolerate": 2}]), 2),
    ] {
        let failed = buy(&client, "new", items.clone()).await.is(412).json();
        assert_eq!(failed["position"], position, "{items}");
    }
    let items = json!([{"tags": ["x"], "tolerate": 2}]);
    assert_eq!(
        buy(&client, "new", items.clone()).await.is(200).json()["first"],
        3
    );
    let repeat = buy(&client, "new", items).await.is(200);
    assert_eq!(repeat.header("leat-repeat"), "true");
}

#[apply(simulated_test!)]
async fn each_placeholder_counts_for_every_item() {
    let client = server().await;
    add(&client, "other", &[]).await;
    let lost = json!({"headers": [["leat-lost", "true"]]});
    client
        .append("s", json!({"records": [lost, lost]}))
        .await
        .is(200);
    let failed = buy(&client, "new", json!([{"tags": ["x"], "tolerate": 1}])).await;
    assert_eq!(failed.is(412).json()["position"], 2);
    buy(&client, "new", json!([{"tags": ["x"], "tolerate": 2}]))
        .await
        .is(200);
}

#[apply(simulated_test!)]
async fn of_many_buyers_on_two_servers_exactly_as_many_succeed_as_there_are_seats() {
    let (_, clients) = servers().await;
    add(&clients[0], "sold", &["x"]).await;
    let buyers = clients.iter().cycle().take(60).map(async |client| {
        let items = json!([{"types": ["sold"], "tags": ["x"], "tolerate": 24}]);
        buy(client, &unique("sale"), items).await.status
    });
    let statuses = join_all(buyers).await;
    let count = |wanted| statuses.iter().filter(|status| **status == wanted).count();
    assert_eq!((count(200), count(412)), (24, 36));
    assert_eq!(positions(&page(&clients[1], "tag=x").await).len(), 25);
}

#[apply(simulated_test!)]
async fn a_wrong_use_of_tolerate_names_its_cause() {
    let client = server().await;
    let tolerant = json!([{"tags": ["x"], "tolerate": 1}]);
    let too_many = json!([{"tags": ["x"], "tolerate": 600}, {"tags": ["y"], "tolerate": 401}]);
    buy(&client, "a", too_many).await.refused(
        422,
        "invalid",
        "at most 1000 events together, got 1001",
    );
    buy(&client, "a", json!([{"tolerate": -1}]))
        .await
        .refused(400, "bad_json", "tolerate");
    buy(&client, "a", json!([{"tags": ["x"], "tolerate": 1000}]))
        .await
        .is(200);
    let without_id =
        json!({"events": [{"type": "a"}], "condition": {"fail_if_events_match": tolerant}});
    post(&client, without_id)
        .await
        .refused(422, "invalid", "needs an `id`");

    let read = get(&client, &format!("query={}", encode(&tolerant.to_string()))).await;
    read.refused(422, "invalid", "only the condition");
    let erase = client
        .post("/streams/s/erase")
        .json(&json!({"query": tolerant}));
    erase
        .send()
        .await
        .refused(422, "invalid", "only the condition");
    let subscription = json!({"url": "https://example.com/hook", "stream": "s", "query": tolerant});
    let subscribe = client
        .put("/basins/test-basin/subscriptions/hook")
        .json(&subscription);
    subscribe.send().await.refused(400, "bad_json", "tolerate");
}
