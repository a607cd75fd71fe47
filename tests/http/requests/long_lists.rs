//! Lists in requests are refused by their parsers, before they are built.

use leat::api::ApiOptions;
use leat::store::memory;
use serde_json::{Map, Value, json};

use crate::support::client::{Client, records};

async fn server() -> Client {
    let client = Client::embedded(memory(), ApiOptions::default());
    client
        .create_basin(json!({"create_stream_on_append": true}))
        .await;
    client
}

/// The JSON of a body, cut off after its long list. So only a parser that stops at the limit names that.
fn unfinished(body: &Value) -> String {
    let mut text = body.to_string();
    text.pop();
    text
}

#[apply(simulated_test!)]
async fn every_route_refuses_a_long_list_while_it_parses_the_body() {
    let client = server().await;
    let subscription = "/basins/test-basin/subscriptions/s";
    let mut requests = Vec::new();
    for query in [
        json!(vec![json!({}); 257]),
        json!([{"tags": vec!["a"; 1_025]}]),
        json!(vec![json!({"types": vec!["a"; 600]}); 2]),
    ] {
        requests.extend([
            ("POST", "/links", json!({"query": query})),
            (
                "POST",
                "/access-tokens",
                json!({"scope": {"read_events": query}}),
            ),
            (
                "POST",
                "/access-tokens",
                json!({"scope": {"only_events": query}}),
            ),
            ("PUT", subscription, json!({"query": query})),
            ("POST", "/streams/s/events/query", json!({"query": query})),
            (
                "POST",
                "/streams/s/events",
                json!({"condition": {"fail_if_events_match": query}}),
            ),
            ("PUT", "/streams/s/state", json!({"query": query})),
            ("POST", "/streams/s/erase", json!({"query": query})),
        ]);
    }
    let names = vec!["a"; 10_001];
    let headers: Map<_, _> = (0..10_001)
        .map(|name| (name.to_string(), json!("")))
        .collect();
    requests.extend([
        ("POST", "/access-tokens", json!({"scope": {"ops": names}})),
        ("PUT", subscription, json!({"types": names})),
        ("PUT", subscription, json!({"headers": headers})),
        ("PATCH", subscription, json!({"headers": headers})),
    ]);
    for (method, path, body) in requests {
        let call = client
            .call(method, path)
            .header("content-type", "application/json");
        let refused = call.body(unfinished(&body)).send().await;
        refused.refused(422, "invalid", "too many");
    }

    let call = client.put("/stream/__ds/subscriptions/s");
    let refused = call
        .body(unfinished(&json!({"streams": names})))
        .send()
        .await;
    assert!(refused.is(400).text().contains("too many"));
}

#[apply(simulated_test!)]
async fn the_headers_of_a_batch_in_protobuf_are_counted_before_they_are_decoded() {
    // One record of 800,000 bytes, all of which are empty headers.
    let body = [&[0x0a, 0x80, 0xea, 0x30][..], &[0x12, 0].repeat(400_000)].concat();
    let call = server().await.post(&records("s"));
    let call = call.header("content-type", "application/protobuf");
    let refused = call.body(body).send().await;
    refused.refused(422, "invalid", "400000 headers");
}
