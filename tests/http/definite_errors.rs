//! A write that has taken effect never gets an error which says that nothing was stored.

use std::sync::Arc;

use leat::api::ApiOptions;
use leat::store::{Operation, memory};
use serde_json::json;

use crate::faulty::{Fault, Faulty};
use crate::support::client::Client;

#[apply(simulated_test!)]
async fn a_state_whose_retried_upload_is_refused_has_an_unknown_outcome() {
    let store = Faulty::over(memory());
    let client = Client::embedded(Arc::new(store.clone()), ApiOptions::default());
    client.create_basin(json!({})).await;
    client.stream("s").await;
    let events = json!({"events": [{"type": "a", "tags": ["x"]}]});
    let append = client.post("/streams/s/events").json(&events);
    append.send().await.is(200);
    let read = || client.get("/streams/s/events?tag=x&state=count").send();
    let state = json!({
        "name": "count",
        "query": [{"tags": ["x"]}],
        "position": 0,
        "edition": read().await.is(200).json()["edition"],
        "data": 1,
    });
    let save = || client.put("/streams/s/state").json(&state).send();

    store.inject(Operation::Put, "index/", 1, Fault::Refused);
    save().await.refused(503, "unavailable", "refused");
    assert_eq!(read().await.is(200).json().get("state"), None);

    store.inject(Operation::Put, "index/", 1, Fault::DropAfterApply);
    store.inject(Operation::Put, "index/", 1, Fault::Refused);
    save().await.refused(500, "storage", "may or may not");
    assert_eq!(read().await.is(200).json()["state"]["data"], 1);
}
