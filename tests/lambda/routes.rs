//! Every route works behind every gateway.

use serde_json::{Value, json};

use crate::function::{Function, TIMEOUT, call, reply};
use crate::gateway_events::{Call, GATEWAYS, Gateway};
use crate::support::client::Client;
use crate::support::{openapi::document, server::ServerOptions};

/// Creations come first, so that the other requests find something.
const METHODS: [&str; 6] = ["PUT", "POST", "PATCH", "GET", "HEAD", "DELETE"];
/// Valid for everything that has a name.
const NAME: &str = "some-name";

/// Makes the event of a gateway for a request.
type ToEvent = fn(&Call) -> Value;

const KINDS: [(&str, Gateway, ToEvent); 7] = [
    ("Function URL", Gateway::Url, |call| {
        call.event(Gateway::Url)
    }),
    ("HTTP API", Gateway::Http, |call| call.event(Gateway::Http)),
    ("HTTP API with a stage", Gateway::Http, with_stage),
    ("HTTP API with payload 1.0", Gateway::Http, with_payload_1),
    ("REST API", Gateway::Rest, |call| call.event(Gateway::Rest)),
    ("load balancer", Gateway::Balancer, |call| {
        call.event(Gateway::Balancer)
    }),
    (
        "load balancer with multi-value headers",
        Gateway::Balancer,
        with_multi_value_headers,
    ),
];

fn with_stage(call: &Call) -> Value {
    let mut event = call.event(Gateway::Http);
    event["rawPath"] = format!("/prod{}", call.path).into();
    event["requestContext"]["stage"] = "prod".into();
    event
}

fn with_payload_1(call: &Call) -> Value {
    let mut event = call.event(Gateway::Rest);
    event["version"] = "1.0".into();
    event["path"] = format!("/prod{}", call.path).into();
    event
}

fn with_multi_value_headers(call: &Call) -> Value {
    let mut event = call.event(Gateway::Balancer);
    event["multiValueHeaders"] = call.event(Gateway::Rest)["multiValueHeaders"].take();
    event["headers"] = json!({});
    event
}

/// A request for each operation of the OpenAPI document. One with a body gets `{}`, which its handler may refuse.
fn operations() -> Vec<Call> {
    let mut calls = Vec::new();
    for method in METHODS {
        // A server finishes a deletion after its answer, so the later answers would depend on its speed.
        let name = if method == "DELETE" {
            "missing-name"
        } else {
            NAME
        };
        for (template, item) in document()["paths"].as_object().unwrap() {
            let Some(operation) = item.get(method.to_lowercase()) else {
                continue;
            };
            let segments: Vec<_> = template
                .split('/')
                .map(|segment| {
                    if segment.starts_with('{') {
                        name
                    } else {
                        segment
                    }
                })
                .collect();
            let call = Call::new(method, &segments.join("/")).header("s2-basin", NAME);
            calls.push(if operation.get("requestBody").is_some() {
                call.json(&json!({}))
            } else {
                call
            });
        }
    }
    calls
}

/// The status of a response, and the code of an error.
fn outcome(status: u16, body: &[u8]) -> String {
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    format!("{status} {}", body["code"])
}

async fn outcome_on_server(client: &Client, call: &Call) -> String {
    let mut request = client.root(call.method, &call.path).body(call.body.clone());
    for (name, value) in &call.headers {
        request = request.header(name, value);
    }
    let response = request.open().await.unwrap();
    outcome(response.status().as_u16(), &response.bytes().await.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_operation_ends_as_on_a_server_through_each_kind_of_gateway_event() {
    let calls = operations();
    assert!(
        calls
            .iter()
            .any(|call| call.path == format!("/v1/streams/{NAME}/erase"))
    );
    let server = ServerOptions::on("memory:").start();
    let client = Client::on(&server, NAME);
    let mut expected = Vec::new();
    for call in &calls {
        expected.push(outcome_on_server(&client, call).await);
    }

    let mut differences = Vec::new();
    for (kind, gateway, to_event) in KINDS {
        let function = Function::with(&[]).await;
        for (call, expected) in calls.iter().zip(&expected) {
            let reply = reply(function.runtime.invoke(&to_event(call), TIMEOUT), gateway).await;
            // Only a server has metrics for Prometheus. A function writes its own to the log.
            let expected = if call.path == "/metrics" {
                r#"404 "not_found""#
            } else {
                expected
            };
            if outcome(reply.head.status, &reply.body) != expected {
                let Call { method, path, .. } = call;
                differences.push(format!(
                    "{kind}: {method} {path} must get {expected}: {}",
                    reply.text()
                ));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bare_space_in_the_query_of_a_gateway_is_a_space() {
    let function = Function::with_basin(&[]).await;
    let events = json!({"events": [{"type": "Order"}, {"type": "Order placed"}]});
    function
        .call(
            Gateway::Url,
            call("POST", "/streams/s/events").json(&events),
        )
        .await
        .is(200);
    for gateway in GATEWAYS {
        let page = function
            .call(gateway, call("GET", "/streams/s/events?type=Order placed"))
            .await
            .is(200)
            .json();
        assert_eq!(page["events"][0]["position"], 1, "{gateway:?}");
    }
}
