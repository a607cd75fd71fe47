//! A request that destroys data ignores nothing that it was sent.

use serde_json::{Value, json};

use crate::support::client::Client;
use crate::support::openapi::document;

/// The path of each `DELETE` in the OpenAPI document. They name the basin, the stream `s` and the bucket `chats`.
fn deletions() -> Vec<String> {
    let name = |segment: &'static str| match segment {
        "{basin}" => "test-basin",
        "{bucket}" => "chats",
        "{path}" => "chats/s",
        _ if segment.starts_with('{') => "s",
        _ => segment,
    };
    let paths = document()["paths"].as_object().unwrap().iter();
    // The deletion of a snapshot never succeeds.
    let paths = paths.filter(|(_, item)| {
        item["delete"]["responses"]["202"].is_object()
            || item["delete"]["responses"]["204"].is_object()
    });
    paths
        .map(|(template, _)| template.split('/').map(name).collect::<Vec<_>>().join("/"))
        .collect()
}

async fn with_data() -> Client {
    let client = Client::embedded_with(&["kept"]).await;
    client
        .put("/stream/chats/s")
        .json(&json!(["kept"]))
        .send()
        .await
        .is(201);
    client
}

async fn assert_is_kept(client: &Client) {
    assert_eq!(client.read_all("s").await, ["kept"]);
    assert_eq!(
        client.get("/stream/chats/s").send().await.is(200).json(),
        json!(["kept"])
    );
}

#[apply(simulated_test!)]
async fn every_deletion_refuses_an_unknown_parameter_a_body_and_a_condition_that_does_not_hold() {
    let client = with_data().await;
    let paths = deletions();
    assert!(paths.len() >= 12, "{paths:?}");
    for path in paths {
        let delete = |query: &str| {
            client
                .root("DELETE", &format!("{path}{query}"))
                .header("s2-basin", "test-basin")
        };
        for (call, cause) in [
            (delete("?dry_run=true"), "`dry_run`"),
            (delete("?tag=customer:7"), "`tag`"),
            (delete("").json(&json!({"dry_run": true})), "no body"),
            (delete("").body("x".repeat(1_000)), "no body"),
        ] {
            let refusal = call.send().await;
            assert!(
                refusal.status == 400 && refusal.text().contains(cause),
                "{path}: {}",
                refusal.text()
            );
        }
        let conditional = delete("").header("if-match", "\"other\"").send().await;
        assert!(
            matches!(conditional.status, 400 | 412),
            "{path}: {}",
            conditional.text()
        );
    }
    assert_is_kept(&client).await;
}

#[apply(simulated_test!)]
async fn a_deletion_with_an_erasure_has_no_dry_run_no_filter_and_one_basin() {
    let client = with_data().await;
    for (query, cause) in [
        ("dry_run=true", "`dry_run`"),
        ("tag=a", "`tag`"),
        ("basin=other-basin", "`s2-basin`"),
    ] {
        client
            .delete(&format!("/streams/s?erase=true&{query}"))
            .send()
            .await
            .refused(400, "bad_query", cause);
    }
    let with_body = client
        .delete("/streams/s?erase=true")
        .json(&json!({"dry_run": true}));
    with_body.send().await.refused(400, "bad_json", "no body");
    assert_is_kept(&client).await;
    client
        .delete("/streams/s?erase=true&basin=test-basin")
        .json(&json!({}))
        .send()
        .await
        .is(200);
    client
        .delete("/stream/chats/s")
        .json(&Value::Null)
        .send()
        .await
        .is(204);
}

#[apply(simulated_test!)]
async fn trims_erasures_and_changes_of_a_retention_refuse_unknown_parameters() {
    let client = with_data().await;
    let trim = json!({"records": [{"headers": [["", "trim"]], "body": "\0\0\0\0\0\0\0\u{1}"}]});
    let retention = json!({"retention_policy": {"age": 1}});
    let table = [
        ("POST", "/v1/streams/s/records", &trim),
        ("POST", "/v1/streams/s/erase", &json!({"positions": [0]})),
        (
            "POST",
            "/v1/buckets/chats/streams/$all/erase",
            &json!({"positions": [0]}),
        ),
        ("PUT", "/v1/streams/s", &retention),
        ("PATCH", "/v1/streams/s", &retention),
        ("PUT", "/v1/basins/test-basin/feed", &retention),
        ("PUT", "/v1/buckets/chats/feed", &retention),
        (
            "PATCH",
            "/v1/basins/test-basin/subscriptions/s",
            &json!({"discard": "all"}),
        ),
        ("PUT", "/ds/chats/s/snapshot/0000000000000001", &json!({})),
    ];
    for (method, path, body) in table {
        for name in ["dry_run", "tag", "basin"] {
            let call = client
                .root(method, &format!("{path}?{name}=other-basin"))
                .header("s2-basin", "test-basin");
            let refusal = call.json(body).send().await;
            let names_it = refusal.text().contains(&format!("`{name}`"));
            assert!(
                refusal.status == 400 && names_it,
                "{method} {path}: {}",
                refusal.text()
            );
        }
    }
    let mut trial = trim.clone();
    trial["dry_run"] = true.into();
    client
        .append("s", trial)
        .await
        .refused(400, "bad_json", "no dry run");
    assert_is_kept(&client).await;
}
