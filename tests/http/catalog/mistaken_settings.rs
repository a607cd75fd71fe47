//! A retention or `delete_on_empty` with a wrong name or place, in each request that takes a configuration.

use serde_json::{Value, json};

use crate::support::client::{Call, Client, records, unique};

/// All requests with this configuration of a stream.
fn requests(client: &Client, config: &Value) -> [Call; 7] {
    let basin = format!("/basins/{}", client.basin);
    let defaults = json!({"default_stream_config": config});
    [
        client.put("/streams/s").json(config),
        client.patch("/streams/s").json(config),
        client
            .post("/streams")
            .json(&json!({"stream": unique("new"), "config": config})),
        client
            .post(&records("s"))
            .header("s2-stream-config", &config.to_string())
            .json(&json!({"records": [{"body": "a"}]})),
        client.patch(&basin).json(&defaults),
        client.put(&basin).json(&json!({"config": defaults})),
        client
            .post("/basins")
            .json(&json!({"basin": unique("new-basin"), "config": defaults})),
    ]
}

#[tokio::test]
async fn a_mistaken_setting_is_refused_with_the_right_form() {
    let client = Client::new().await;
    let forever = json!({"infinite": {}});
    client
        .stream_with("s", json!({"retention_policy": forever}))
        .await;
    let retention = r#"`{"age":SECONDS}` or `{"infinite":{}}`"#;
    let min_age = "delete_on_empty.min_age_secs` to a number of seconds";
    for (config, advice) in [
        (json!({"retention_days": 365}), retention),
        (
            json!({"RetentionMs": 1, "retention_policy": null}),
            retention,
        ),
        (json!({"maxAge": 1, "storage_class": "standard"}), retention),
        (json!({"ttl": 1}), retention),
        (json!({"ttl_seconds": 1}), retention),
        (json!({"maxAgeMs": 1}), retention),
        (json!({"age": 1}), retention),
        (json!({"infinite": {}}), retention),
        (
            json!({"timestamping": {"retention_policy": forever}}),
            retention,
        ),
        (json!({"retention_policy": {"infinite": true}}), retention),
        (json!({"retention_policy": {"infinite": []}}), "no fields"),
        (
            json!({"stream_config": {"retention_policy": forever}}),
            retention,
        ),
        (json!({"streamConfig": {"ttl": 1}}), retention),
        (
            json!({"spec": {"options": {"retentionPolicy": forever}}}),
            retention,
        ),
        (
            json!({"options": {"delete_on_empty": {"min_age_secs": 1}}}),
            min_age,
        ),
        (json!({"min_age_secs": 1}), min_age),
        (json!({"delete_on_empty": {"min_age_hours": 1}}), min_age),
        (json!({"delete_on_empty": {"min_age_seconds": 1}}), min_age),
        (
            json!({"delete_on_empty": {"age": 1}, "retention_policy": forever}),
            min_age,
        ),
    ] {
        for request in requests(&client, &config) {
            let error = request.send().await.is(400).json();
            let message = error["message"].as_str().expect("a message");
            assert!(message.contains(advice), "{config}: {message}");
        }
    }
    let config = client.get("/streams/s").send().await.is(200).json();
    assert_eq!(config["retention_policy"], forever);
}

#[tokio::test]
async fn other_unknown_fields_and_those_beside_the_proper_one_are_ignored() {
    let client = Client::with_stream("s").await;
    for config in [
        json!({"tiering": {"age": 1}}),
        json!({"tiering": {"config": {"ttl": 1}, "retention_policy": null}}),
        json!({"tiering": {"retention_policy": "cold"}, "retention_policy": {"age": 60}}),
        json!({"linger_ms": 1}),
        json!({"retention_class": null}),
        json!({"retention_class": "cold", "retention_policy": {"age": 60}}),
        json!({"delete_on_empty": {"min_age_secs": 60, "max_age": 90}}),
    ] {
        for request in requests(&client, &config) {
            let response = request.open().await.expect("answered");
            assert!(response.status().is_success(), "{config}: {response:?}");
        }
    }
}

#[tokio::test]
async fn a_mistaken_setting_beside_a_configuration_needs_the_proper_one_in_it() {
    let client = Client::new().await;
    let mut body = json!({"stream": "s", "ttl": 60});
    let response = client.post("/streams").json(&body).send().await;
    response.refused(400, "bad_json", "`ttl`: set `config.retention_policy`");
    body["config"] = json!({"retention_policy": {"age": 60}});
    client.post("/streams").json(&body).send().await.is(201);
}

#[tokio::test]
async fn a_retention_in_an_append_is_refused_only_if_it_would_create_a_stream_with_another() {
    let client = Client::with(json!({"create_stream_on_append": true})).await;
    let forever = json!({"retention_policy": {"infinite": {}}});
    let year = json!({"retention_policy": {"age": 365 * 86_400}});
    for (mut body, header) in [
        (json!({"stream_config": forever}), &forever),
        (json!({"config": year, "match_seq_num": 0}), &year),
        (json!({"options": {"streamConfig": year}}), &year),
        (forever.clone(), &forever),
        (json!({"retention_days": 365}), &year),
        (json!({"ttl": "1y"}), &year),
    ] {
        let name = unique("new");
        body["records"] = json!([{"body": "a"}]);
        let append = || client.post(&records(&name)).json(&body);
        append()
            .send()
            .await
            .refused(400, "bad_json", "`s2-stream-config`");
        client.get(&format!("/streams/{name}")).send().await.is(404);
        append()
            .header("s2-stream-config", &header.to_string())
            .send()
            .await
            .is(200);

        let existing = unique("old");
        client.stream(&existing).await;
        client.append(&existing, body).await.is(200);
    }
    for mut body in [
        json!({"stream_config": {"retention_policy": {"age": 7 * 86_400}}}),
        json!({"stream_config": {"retention_policy": null}}),
        json!({"retention_days": 7}),
        json!({"customer": {"age": 42}}),
    ] {
        body["records"] = json!([{"body": "a"}]);
        client.append(&unique("new"), body).await.is(200);
    }
}
