//! Traces for OpenTelemetry.

use std::time::Duration;

use serde_json::json;

use crate::support::client::{Client, records};
use crate::support::collector::{Collector, attribute};
use crate::support::server::ServerOptions;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trace_continues_that_of_the_client_and_contains_the_store_requests() {
    for level in ["warn", "info"] {
        trace_an_append(level).await;
    }
}

async fn trace_an_append(log: &str) {
    let collector = Collector::start().await;
    let options = ServerOptions::on("memory:")
        .flag("--otlp-endpoint", &collector.url)
        .flag("--log", log);
    let mut server = options.start();
    let client = Client::with_basin_on(&server, "traced-basin").await;
    client.stream("s").await;
    let append = client
        .post(&records("s"))
        .json(&json!({"records": [{"body": "x"}]}));
    let parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    append.header("traceparent", parent).send().await.is(200);
    client.root("GET", "/health").send().await.is(200);
    server.sigterm();
    assert!(
        server.wait(Duration::from_secs(10)).success(),
        "{}",
        server.log()
    );

    let spans = collector.spans();
    let requests: Vec<_> = spans
        .iter()
        .filter(|span| span.name == "POST /v1/streams/{stream}/records")
        .collect();
    let [request] = requests[..] else {
        panic!("{spans:?}")
    };
    assert_eq!(attribute(request, "http.response.status_code"), "200");
    let hex = |bytes: &[u8]| {
        bytes
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect::<String>()
    };
    let ids = (hex(&request.trace_id), hex(&request.parent_span_id));
    assert_eq!(
        ids,
        (
            "0af7651916cd43dd8448eb211c80319c".to_owned(),
            "b7ad6b7169203331".to_owned()
        )
    );
    let children: Vec<_> = spans
        .iter()
        .filter(|span| span.parent_span_id == request.span_id)
        .collect();
    let [commit] = children[..] else {
        panic!("{children:?}")
    };
    assert_eq!(
        (commit.name.as_str(), attribute(commit, "outcome")),
        ("store replace", "ok".to_owned())
    );
    assert!(
        spans.iter().all(|span| !span.name.contains("health")),
        "{spans:?}"
    );
    assert!(!server.log().contains("store replace"), "{}", server.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_works_without_its_collector() {
    let options = ServerOptions::on("memory:").flag("--otlp-endpoint", "http://127.0.0.1:9");
    let mut server = options.start();
    Client::with_basin_on(&server, "traced-basin")
        .await
        .stream("s")
        .await;
    server.sigterm();
    assert!(
        server.wait(Duration::from_secs(10)).success(),
        "{}",
        server.log()
    );
    assert!(
        server.log().contains("traces cannot be sent"),
        "{}",
        server.log()
    );
}
