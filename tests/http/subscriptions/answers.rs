//! Who may read the answers of receivers.

use serde_json::json;

use super::{Setup, wait};

#[apply(simulated_test!)]
async fn a_token_or_link_that_is_limited_to_a_query_cannot_read_parked_events() {
    let leat = Setup::new().await;
    let root = &leat.client;
    let events = json!({"events": [{"type": "a", "tags": ["own"], "data": "poison"}]});
    root.post("/streams/a/events")
        .json(&events)
        .send()
        .await
        .is(200);
    let settings = json!({"url": "quotes", "stream": "a", "position": 0, "park_after": 1});
    leat.of_basin("PUT", "s", settings).await.is(201);
    wait(60).await;
    let parked = "/streams/$leat-parked/events";
    assert!(
        root.get(parked)
            .send()
            .await
            .text()
            .contains("unknown address")
    );

    let own = json!([{"tags": ["own"]}]);
    for (id, mut scope) in [
        ("reader", json!({"read_events": own})),
        ("tenant", json!({"ops": ["read"], "only_events": own})),
    ] {
        scope["basins"] = json!({"prefix": ""});
        scope["streams"] = json!({"prefix": ""});
        let issued = leat
            .send(
                "POST",
                "/v1/access-tokens",
                json!({"id": id, "scope": scope}),
            )
            .await;
        let client = root.with_token(issued.is(201).json()["access_token"].as_str().unwrap());
        let refused = client.get(parked).send().await;
        refused.refused(403, "permission_denied", "answers of receivers");
    }
    let request = json!({"basin": "test-basin", "prefix": "", "query": own});
    let created = leat.send("POST", "/v1/links", request).await.is(201).json();
    let path = format!("{parked}?link={}", created["link"].as_str().unwrap());
    root.without_token().get(&path).send().await.is(403);
}
