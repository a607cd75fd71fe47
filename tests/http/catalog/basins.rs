//! Basins: create, ensure, configuration, patches.

use serde_json::{Value, json};

use crate::support::client::Client;

/// Asserts an RFC 3339 time in UTC.
fn is_time(value: &Value) {
    let text = value.as_str().expect("text");
    assert!(
        text.len() >= 20 && text.starts_with("20") && text.contains('T') && text.ends_with('Z'),
        "{text}"
    );
}

async fn config(client: &Client) -> Value {
    client
        .get(&format!("/basins/{}", client.basin))
        .send()
        .await
        .is(200)
        .json()
}

async fn patch(client: &Client, body: Value) -> Value {
    let answer = client
        .patch(&format!("/basins/{}", client.basin))
        .json(&body)
        .send()
        .await
        .is(200);
    let shown = answer.json();
    assert_eq!(shown, config(client).await, "PATCH returns the same as GET");
    shown
}

#[tokio::test]
async fn creating_a_basin_returns_all_its_fields() {
    let client = Client::bare();
    let answer = client
        .post("/basins")
        .json(&json!({"basin": client.basin, "config": null}))
        .send()
        .await
        .is(201);
    assert_eq!(answer.header("s2-provision-result"), "created");
    let info = answer.json();
    let keys: Vec<_> = info.as_object().unwrap().keys().cloned().collect();
    assert_eq!(
        keys,
        ["created_at", "deleted_at", "location", "name", "state"]
    );
    assert_eq!(info["name"], client.basin);
    assert_eq!(info["state"], "active");
    assert_eq!(
        (&info["location"], &info["deleted_at"]),
        (&json!("local"), &Value::Null)
    );
    is_time(&info["created_at"]);
    let unset = json!({
        "default_stream_config": null, "stream_cipher": null,
        "create_stream_on_append": false, "create_stream_on_read": false,
    });
    assert_eq!(config(&client).await, unset);
}

#[tokio::test]
async fn creating_a_basin_twice_is_a_conflict_without_the_same_request_token() {
    let client = Client::bare();
    let body = json!({"basin": client.basin, "config": {"create_stream_on_read": true}});
    let create = |token: &str, body: &Value| {
        client
            .post("/basins")
            .header("s2-request-token", token)
            .json(body)
    };
    let first = create("one", &body).send().await.is(201);
    assert_eq!(first.header("s2-provision-result"), "created");
    let again = create("one", &body).send().await.is(201);
    assert_eq!(again.header("s2-provision-result"), "noop");
    assert_eq!(again.json(), first.json());
    let other = json!({"basin": client.basin});
    for call in [
        create("two", &body),
        create("one", &other),
        client.post("/basins").json(&body),
    ] {
        call.send()
            .await
            .refused(409, "resource_already_exists", &client.basin);
    }
}

#[tokio::test]
async fn a_basin_created_without_a_request_token_cannot_be_created_again() {
    let client = Client::new().await;
    let body = json!({"basin": client.basin, "config": {}});
    for call in [
        client.post("/basins"),
        client.post("/basins").header("s2-request-token", "t"),
    ] {
        call.json(&body)
            .send()
            .await
            .refused(409, "resource_already_exists", &client.basin);
    }
}

#[tokio::test]
async fn put_creates_updates_or_keeps_a_basin() {
    let client = Client::bare();
    let path = format!("/basins/{}", client.basin);
    let with = json!({"config": {"default_stream_config": {"storage_class": "express"}}});
    let created = client.put(&path).json(&with).send().await.is(201);
    assert_eq!(created.header("s2-provision-result"), "created");
    let same = client.put(&path).json(&with).send().await.is(200);
    assert_eq!(same.header("s2-provision-result"), "noop");
    assert_eq!(same.json(), created.json());
    // A PUT resets the fields that it leaves out.
    let updated = client.put(&path).send().await.is(200);
    assert_eq!(updated.header("s2-provision-result"), "updated");
    assert_eq!(
        updated.json(),
        created.json(),
        "PUT keeps the creation time"
    );
    assert_eq!(config(&client).await["default_stream_config"], Value::Null);
    for body in ["{}", r#"{"config":null}"#, ""] {
        let noop = client
            .put(&path)
            .header("content-type", "application/json")
            .body(body)
            .send()
            .await;
        assert_eq!(
            noop.is(200).header("s2-provision-result"),
            "noop",
            "{body:?}"
        );
    }
}

#[tokio::test]
async fn put_keeps_the_request_token_of_the_creation() {
    let client = Client::bare();
    let create = || {
        let body = json!({"basin": client.basin});
        client
            .post("/basins")
            .header("s2-request-token", "kept")
            .json(&body)
    };
    create().send().await.is(201);
    let config = json!({"config": {"create_stream_on_append": true}});
    client
        .put(&format!("/basins/{}", client.basin))
        .json(&config)
        .send()
        .await
        .is(200);
    assert_eq!(
        create().send().await.is(201).header("s2-provision-result"),
        "noop"
    );
}

#[tokio::test]
async fn unset_fields_of_the_default_stream_config_stay_unset() {
    let given =
        json!({"delete_on_empty": {"min_age_secs": 0}, "timestamping": {"uncapped": false}});
    let client = Client::with(json!({"default_stream_config": given})).await;
    let shown = json!({
        "storage_class": null, "retention_policy": null,
        "timestamping": {"mode": null, "uncapped": false},
        "delete_on_empty": {"min_age_secs": 0},
    });
    assert_eq!(config(&client).await["default_stream_config"], shown);
    let client = Client::with(
        json!({"default_stream_config": {"timestamping": {}, "delete_on_empty": null}}),
    )
    .await;
    assert_eq!(config(&client).await["default_stream_config"], Value::Null);
}

#[tokio::test]
async fn patch_keeps_absent_fields_and_resets_null_fields() {
    let client = Client::with(json!({
        "default_stream_config": {
            "storage_class": "express",
            "retention_policy": {"age": 60},
            "timestamping": {"mode": "arrival", "uncapped": true},
            "delete_on_empty": {"min_age_secs": 5},
        },
        "create_stream_on_append": true,
    }))
    .await;
    let before = config(&client).await;
    assert_eq!(patch(&client, json!({})).await, before);
    assert_eq!(
        patch(&client, json!({"default_stream_config": {}})).await,
        before
    );

    let nested = json!({"default_stream_config": {
        "timestamping": {"mode": null}, "retention_policy": {"infinite": {}}, "storage_class": null,
    }});
    let after = patch(&client, nested).await;
    assert_eq!(
        after["default_stream_config"],
        json!({
            "storage_class": null,
            "retention_policy": {"infinite": {}},
            "timestamping": {"mode": null, "uncapped": true},
            "delete_on_empty": {"min_age_secs": 5},
        })
    );
    assert_eq!(after["create_stream_on_append"], true);

    let after = patch(
        &client,
        json!({"default_stream_config": {"timestamping": null}}),
    )
    .await;
    assert_eq!(after["default_stream_config"]["timestamping"], Value::Null);
    let after = patch(
        &client,
        json!({"default_stream_config": null, "create_stream_on_append": false}),
    )
    .await;
    assert_eq!(after["default_stream_config"], Value::Null);
    assert_eq!(after["create_stream_on_append"], false);
}

#[tokio::test]
async fn create_stream_on_append_and_on_read_cannot_be_null() {
    let client = Client::new().await;
    let path = format!("/basins/{}", client.basin);
    client
        .put(&path)
        .json(&json!(null))
        .send()
        .await
        .refused(400, "bad_json", "an object");
    for field in ["create_stream_on_append", "create_stream_on_read"] {
        let patch = json!({field: null});
        client
            .patch(&path)
            .json(&patch)
            .send()
            .await
            .refused(400, "bad_json", field);
        let ensure = json!({"config": {field: null}});
        client
            .put(&path)
            .json(&ensure)
            .send()
            .await
            .refused(400, "bad_json", field);
    }
}

#[tokio::test]
async fn an_invalid_basin_configuration_is_refused_with_the_name_of_the_field() {
    let client = Client::new().await;
    let other = Client::bare();
    let streams = |config: Value| json!({"default_stream_config": config});
    for (config, status, code, part) in [
        (
            json!({"stream_cipher": "rot13"}),
            400,
            "bad_json",
            "stream_cipher",
        ),
        (
            streams(json!({"storage_class": "turbo"})),
            422,
            "invalid",
            "storage_class",
        ),
        (
            streams(json!({"storage_class": ""})),
            422,
            "invalid",
            "storage_class",
        ),
        (
            streams(json!({"retention_policy": {"age": 0}})),
            422,
            "invalid",
            "retention_policy.age",
        ),
        (
            streams(json!({"retention_policy": {"age": -1}})),
            400,
            "bad_json",
            "retention_policy",
        ),
        (
            streams(json!({"retention_policy": {}})),
            400,
            "bad_json",
            "retention_policy",
        ),
        (
            streams(json!({"retention_policy": "infinite"})),
            400,
            "bad_json",
            "retention_policy",
        ),
        (
            streams(json!({"timestamping": {"mode": "mine"}})),
            400,
            "bad_json",
            "timestamping.mode",
        ),
        (
            streams(json!({"delete_on_empty": {"min_age_secs": -1}})),
            400,
            "bad_json",
            "min_age_secs",
        ),
        (
            json!({"default_stream_config": []}),
            400,
            "bad_json",
            "default_stream_config",
        ),
        (
            json!({"create_stream_on_append": 1}),
            400,
            "bad_json",
            "create_stream_on_append",
        ),
        (
            json!({"create_stream_on_read": "true"}),
            400,
            "bad_json",
            "create_stream_on_read",
        ),
    ] {
        let create = json!({"basin": other.basin, "config": config});
        other
            .post("/basins")
            .json(&create)
            .send()
            .await
            .refused(status, code, part);
        let path = format!("/basins/{}", other.basin);
        other
            .put(&path)
            .json(&json!({"config": config}))
            .send()
            .await
            .refused(status, code, part);
        other
            .get(&path)
            .send()
            .await
            .refused(404, "basin_not_found", &other.basin);
        let path = format!("/basins/{}", client.basin);
        client
            .patch(&path)
            .json(&config)
            .send()
            .await
            .refused(status, code, part);
    }
    let location = json!({"basin": other.basin, "location": "aws:us-east-1"});
    other
        .post("/basins")
        .json(&location)
        .send()
        .await
        .refused(422, "invalid", "location");
}

#[tokio::test]
async fn the_largest_u64_is_kept_in_a_configuration() {
    let max = u64::MAX;
    let client = Client::with(json!({"default_stream_config": {
        "retention_policy": {"age": max}, "delete_on_empty": {"min_age_secs": max},
    }}))
    .await;
    let shown = config(&client).await;
    assert_eq!(
        shown["default_stream_config"]["retention_policy"]["age"],
        max
    );
    assert_eq!(
        shown["default_stream_config"]["delete_on_empty"]["min_age_secs"],
        max
    );
    client.stream("s").await;
    client.append_bodies("s", &["x"]).await;
    assert_eq!(client.read("s", "seq_num=0").await.seq_nums(), [0]);
    let config = client.get("/streams/s").send().await.is(200).json();
    assert_eq!(config["retention_policy"]["age"], max);
    client.delete("/streams/s").send().await.is(202);
}

#[tokio::test]
async fn a_put_keeps_the_cipher_and_the_retention_unless_it_names_them() {
    let settings = |cipher: &str, retention: Value| json!({"stream_cipher": cipher, "default_stream_config": {"retention_policy": retention}});
    let client = Client::with(settings("aegis-256", json!({"infinite": {}}))).await;
    let put = async |config: Value| {
        let put = client.put(&format!("/basins/{}", client.basin));
        put.json(&json!({"config": config})).send().await.is(200);
    };
    let kept = async || {
        let found = config(&client).await;
        json!([
            found["stream_cipher"],
            found["default_stream_config"]["retention_policy"]
        ])
    };

    put(json!({"create_stream_on_append": true})).await;
    assert_eq!(kept().await, json!(["aegis-256", {"infinite": {}}]));
    assert_eq!(config(&client).await["create_stream_on_append"], true);

    put(settings("aes-256-gcm", json!({"age": 60}))).await;
    assert_eq!(kept().await, json!(["aes-256-gcm", {"age": 60}]));
    put(json!({})).await;
    assert_eq!(kept().await, json!(["aes-256-gcm", {"age": 60}]));
}
