//! Requests that were written for the servers of S2 and Tonbo.

use serde_json::json;

use crate::support::client::Client;

#[apply(simulated_test!)]
async fn a_durable_stream_refuses_conditions_that_it_would_ignore() {
    let client = Client::embedded_with(&[]).await;
    client
        .root("PUT", "/v1/stream/demo/s")
        .json(&json!([1, 2]))
        .send()
        .await
        .is(201);
    let writes = [
        ("PUT", ""),
        ("POST", ""),
        ("DELETE", ""),
        ("PUT", "/snapshot/0000000000000001"),
    ];
    for (method, suffix) in writes {
        for name in [
            "stream-record-match",
            "stream-snapshot-match",
            "stream-expected-offset",
            "if-none-match",
            "if-unmodified-since",
        ] {
            let write = client
                .root(method, &format!("/ds/demo/s{suffix}"))
                .json(&json!({}));
            write
                .header(name, "0")
                .send()
                .await
                .refused(400, "bad_request", name);
        }
    }
    client
        .root("GET", "/ds/demo/s?tail_records=1")
        .send()
        .await
        .refused(400, "bad_request", "`offset`");
    let through_proxy = client
        .root("POST", "/ds/demo/s")
        .header("x-envoy-expected-rq-timeout-ms", "1");
    through_proxy.json(&json!(3)).send().await.is(204);
    assert_eq!(
        client.root("GET", "/ds/demo/s").send().await.json(),
        json!([1, 2, 3])
    );
}

#[apply(simulated_test!)]
async fn a_durable_subscription_refuses_a_condition() {
    let client = Client::embedded_with(&[]).await;
    let body = json!({"type": "pull-wake", "pattern": "demo/*", "wake_stream": "wakes/pool"});
    let create = client
        .root("PUT", "/v1/stream/__ds/subscriptions/workers")
        .json(&body);
    let refused = create.header("if-match", "\"1\"").send().await.is(400);
    assert!(refused.text().contains("if-match"));
}

#[apply(simulated_test!)]
async fn the_s2_api_refuses_conditions_that_it_would_ignore() {
    let client = Client::embedded_with(&[]).await;
    for name in ["match_timestamp", "expectedTail"] {
        let append = json!({"records": [{"body": "x"}], name: 1});
        client
            .append("s", append)
            .await
            .refused(400, "bad_json", "match_seq_num");
    }
    for change in [client.put("/streams/s"), client.patch("/streams/s")] {
        change
            .header("if-none-match", "*")
            .json(&json!({}))
            .send()
            .await
            .refused(400, "bad_header", "if-none-match");
    }
}

#[apply(simulated_test!)]
async fn only_a_host_in_the_form_of_s2_names_the_basin() {
    let client = Client::embedded_with(&[]).await;
    let list = |host| client.root("GET", "/v1/streams").header("host", host);
    for host in ["test-basin.b.example.com", "Test-Basin.B.localhost:4437"] {
        assert_eq!(
            list(host).send().await.is(200).json()["streams"][0]["name"],
            "s"
        );
    }
    for host in [
        "test-basin.lambda-url.example.com",
        "test-basin.a.b.example.com",
        "test-basin.b",
    ] {
        list(host)
            .send()
            .await
            .refused(400, "bad_header", "s2-basin");
    }
    list("other-basin.b.example.com")
        .header("s2-basin", "test-basin")
        .send()
        .await
        .is(200);
}

#[apply(simulated_test!)]
async fn a_first_request_that_fails_names_the_request_to_send() {
    let client = Client::embedded_with(&[]).await;
    for (method, path, code, advice) in [
        ("POST", "/streams", "not_found", "`/v1/streams`"),
        ("GET", "/basins", "not_found", "`/v1/basins`"),
        (
            "GET",
            "/v1/streams?basin=new-basin",
            "basin_not_found",
            "`PUT /v1/basins/new-basin`",
        ),
        ("PUT", "/demo/hello", "not_found", "`/ds/demo/hello`"),
        ("PUT", "/ds/demo/hello", "not_found", "`PUT /ds/demo`"),
    ] {
        client
            .root(method, path)
            .send()
            .await
            .refused(404, code, advice);
    }
    let create = client
        .put("/streams/new")
        .json(&json!({"retention_policy": {}}));
    create
        .send()
        .await
        .refused(400, "bad_json", r#"{"infinite":{}}"#);
}
