//! Streams: create, ensure, configuration, inheritance, patches.

use serde_json::{Value, json};

use crate::support::client::Client;
use crate::support::server::ServerOptions;

async fn config(client: &Client, stream: &str) -> Value {
    client
        .get(&format!("/streams/{stream}"))
        .send()
        .await
        .is(200)
        .json()
}

async fn patch(client: &Client, stream: &str, body: Value) -> Value {
    let answer = client
        .patch(&format!("/streams/{stream}"))
        .json(&body)
        .send()
        .await
        .is(200);
    let shown = answer.json();
    assert_eq!(
        shown,
        config(client, stream).await,
        "PATCH returns the same as GET"
    );
    shown
}

async fn patch_basin(client: &Client, body: Value) {
    client
        .patch(&format!("/basins/{}", client.basin))
        .json(&body)
        .send()
        .await
        .is(200);
}

#[tokio::test]
async fn creating_a_stream_returns_all_its_fields() {
    let client = Client::new().await;
    let answer = client
        .post("/streams")
        .json(&json!({"stream": "s", "config": null}))
        .send()
        .await
        .is(201);
    assert_eq!(answer.header("s2-provision-result"), "created");
    let info = answer.json();
    let keys: Vec<_> = info.as_object().unwrap().keys().cloned().collect();
    assert_eq!(keys, ["cipher", "created_at", "deleted_at", "name"]);
    assert_eq!(info["name"], "s");
    assert_eq!(
        (&info["cipher"], &info["deleted_at"]),
        (&Value::Null, &Value::Null)
    );
    let listed = client.get("/streams").send().await.is(200).json();
    assert_eq!(listed, json!({"streams": [info], "has_more": false}));
}

#[tokio::test]
async fn unset_fields_of_a_stream_configuration_come_from_the_basin() {
    let built_in = json!({
        "storage_class": "standard",
        "retention_policy": {"age": 604_800},
        "timestamping": {"mode": "client-prefer", "uncapped": false},
        "delete_on_empty": {"min_age_secs": 0},
    });
    let client = Client::with_stream("plain").await;
    assert_eq!(config(&client, "plain").await, built_in);

    let client = Client::with(json!({"default_stream_config": {
        "storage_class": "express",
        "retention_policy": {"infinite": {}},
        "timestamping": {"mode": "arrival", "uncapped": true},
    }}))
    .await;
    client.stream("inherits").await;
    client
        .stream_with(
            "overrides",
            json!({"retention_policy": {"age": 9}, "timestamping": {"uncapped": false}}),
        )
        .await;
    assert_eq!(
        config(&client, "inherits").await,
        json!({
            "storage_class": "express",
            "retention_policy": {"infinite": {}},
            "timestamping": {"mode": "arrival", "uncapped": true},
            "delete_on_empty": {"min_age_secs": 0},
        })
    );
    assert_eq!(
        config(&client, "overrides").await,
        json!({
            "storage_class": "express",
            "retention_policy": {"age": 9},
            "timestamping": {"mode": "arrival", "uncapped": false},
            "delete_on_empty": {"min_age_secs": 0},
        })
    );
}

#[tokio::test]
async fn changing_the_basin_defaults_does_not_change_existing_streams() {
    let client =
        Client::with(json!({"default_stream_config": {"retention_policy": {"age": 60}}})).await;
    client.stream("old").await;
    let before = config(&client, "old").await;
    patch_basin(
        &client,
        json!({"default_stream_config": {"retention_policy": {"age": 90}}}),
    )
    .await;
    assert_eq!(config(&client, "old").await, before);
    client.stream("new").await;
    assert_eq!(config(&client, "new").await["retention_policy"]["age"], 90);
}

#[tokio::test]
async fn resetting_a_field_uses_the_current_basin_default() {
    let client =
        Client::with(json!({"default_stream_config": {"retention_policy": {"age": 60}}})).await;
    client
        .stream_with(
            "s",
            json!({"retention_policy": {"age": 5}, "storage_class": "express"}),
        )
        .await;
    patch_basin(
        &client,
        json!({"default_stream_config": {"retention_policy": {"age": 90}}}),
    )
    .await;
    let after = patch(&client, "s", json!({"retention_policy": null})).await;
    assert_eq!(after["retention_policy"]["age"], 90);
    assert_eq!(after["storage_class"], "express");
    patch_basin(&client, json!({"default_stream_config": null})).await;
    let after = patch(
        &client,
        "s",
        json!({"retention_policy": null, "storage_class": null}),
    )
    .await;
    assert_eq!(after["retention_policy"]["age"], 604_800);
    assert_eq!(after["storage_class"], "standard");
}

#[tokio::test]
async fn patch_keeps_absent_fields_and_resets_null_fields() {
    let client = Client::new().await;
    client
        .stream_with(
            "s",
            json!({
                "storage_class": "express", "retention_policy": {"infinite": {}},
                "timestamping": {"mode": "arrival", "uncapped": true}, "delete_on_empty": {"min_age_secs": 7},
            }),
        )
        .await;
    let before = config(&client, "s").await;
    for nothing in [
        json!({}),
        json!({"timestamping": {}}),
        json!({"delete_on_empty": {}, "unknown": 1}),
    ] {
        assert_eq!(patch(&client, "s", nothing).await, before);
    }
    let after = patch(
        &client,
        "s",
        json!({"timestamping": {"mode": "client-require"}}),
    )
    .await;
    assert_eq!(
        after["timestamping"],
        json!({"mode": "client-require", "uncapped": true})
    );
    let after = patch(&client, "s", json!({"timestamping": {"uncapped": null}})).await;
    assert_eq!(
        after["timestamping"],
        json!({"mode": "client-require", "uncapped": false})
    );
    let after = patch(
        &client,
        "s",
        json!({"timestamping": null, "delete_on_empty": null}),
    )
    .await;
    assert_eq!(
        after["timestamping"],
        json!({"mode": "client-prefer", "uncapped": false})
    );
    assert_eq!(after["delete_on_empty"], json!({"min_age_secs": 0}));
    assert_eq!(after["retention_policy"], json!({"infinite": {}}));
    let after = patch(
        &client,
        "s",
        json!({"delete_on_empty": {"min_age_secs": 3}}),
    )
    .await;
    assert_eq!(after["delete_on_empty"], json!({"min_age_secs": 3}));
}

#[tokio::test]
async fn changing_the_storage_class_keeps_the_records() {
    let client = Client::with_stream("s").await;
    client.append_bodies("s", &["a", "b"]).await;
    for class in ["express", "standard"] {
        assert_eq!(
            patch(&client, "s", json!({"storage_class": class})).await["storage_class"],
            class
        );
        client.append_bodies("s", &["c"]).await;
    }
    assert_eq!(
        client.read("s", "seq_num=0").await.bodies(),
        ["a", "b", "c", "c"]
    );
}

#[tokio::test]
async fn creating_a_stream_twice_is_a_conflict_without_the_same_request_token() {
    let client = Client::new().await;
    let body = json!({"stream": "s", "config": {"retention_policy": {"age": 60}}});
    let create = |token: &str, body: &Value| {
        client
            .post("/streams")
            .header("s2-request-token", token)
            .json(body)
    };
    let first = create("one", &body).send().await.is(201);
    assert_eq!(first.header("s2-provision-result"), "created");
    let again = create("one", &body).send().await.is(201);
    assert_eq!(again.header("s2-provision-result"), "noop");
    assert_eq!(again.json(), first.json());
    // The token identifies the request, so later records and patches make no difference.
    client.append_bodies("s", &["x"]).await;
    patch(&client, "s", json!({"retention_policy": {"age": 61}})).await;
    assert_eq!(
        create("one", &body)
            .send()
            .await
            .is(201)
            .header("s2-provision-result"),
        "noop"
    );
    let other = json!({"stream": "s"});
    for call in [
        create("two", &body),
        create("one", &other),
        client.post("/streams").json(&body),
    ] {
        call.send()
            .await
            .refused(409, "resource_already_exists", "`s`");
    }
    assert_eq!(client.tail("s").await, 1);
}

#[tokio::test]
async fn put_creates_updates_or_keeps_a_stream() {
    let client = Client::with(json!({"default_stream_config": {"storage_class": "express"}})).await;
    let with = json!({"retention_policy": {"age": 60}});
    let created = client.put("/streams/s").json(&with).send().await.is(201);
    assert_eq!(created.header("s2-provision-result"), "created");
    client.append_bodies("s", &["x"]).await;
    // A partial and a complete configuration with the same result are equal.
    let whole = config(&client, "s").await;
    assert_eq!(whole["storage_class"], "express");
    for same in [&with, &whole] {
        let noop = client.put("/streams/s").json(same).send().await.is(200);
        assert_eq!(noop.header("s2-provision-result"), "noop");
        assert_eq!(noop.json(), created.json());
    }
    let longer = json!({"retention_policy": {"age": 90}});
    let updated = client.put("/streams/s").json(&longer).send().await.is(200);
    assert_eq!(updated.header("s2-provision-result"), "updated");
    assert_eq!(
        updated.json(),
        created.json(),
        "PUT keeps the creation time"
    );
    assert_eq!(config(&client, "s").await["retention_policy"]["age"], 90);
    assert_eq!(client.read("s", "seq_num=0").await.bodies(), ["x"]);
}

#[tokio::test]
async fn one_of_several_concurrent_creates_succeeds_and_every_put_succeeds() {
    let client = Client::new().await;
    let body = json!({"stream": "s"});
    let creates = (0..16).map(|_| client.post("/streams").json(&body).send());
    let mut statuses: Vec<_> = futures::future::join_all(creates)
        .await
        .iter()
        .map(|a| a.status)
        .collect();
    statuses.sort_unstable();
    assert_eq!(statuses[0], 201);
    assert!(
        statuses[1..].iter().all(|status| *status == 409),
        "{statuses:?}"
    );
    let ensures = (0..16).map(|_| client.put("/streams/t").send());
    let answers = futures::future::join_all(ensures).await;
    let created = answers
        .iter()
        .filter(|a| a.header("s2-provision-result") == "created")
        .count();
    assert_eq!(created, 1);
    for answer in answers {
        assert!(matches!(answer.status, 200 | 201), "{}", answer.text());
    }
    assert_eq!(
        client.get("/streams").send().await.json()["streams"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
}

#[tokio::test]
async fn concurrent_creates_with_the_same_request_token_all_succeed() {
    let client = Client::bare();
    for (path, body) in [
        ("/basins", json!({"basin": client.basin})),
        ("/streams", json!({"stream": "s", "config": {}})),
    ] {
        let creates = (0..8).map(|_| {
            client
                .post(path)
                .header("s2-request-token", "one")
                .json(&body)
                .send()
        });
        let answers = futures::future::join_all(creates).await;
        let results: Vec<_> = answers
            .into_iter()
            .map(|answer| answer.is(201).header("s2-provision-result"))
            .collect();
        assert_eq!(
            results.iter().filter(|result| *result == "created").count(),
            1,
            "{results:?}"
        );
        assert_eq!(
            results.iter().filter(|result| *result == "noop").count(),
            7,
            "{results:?}"
        );
    }
}

#[tokio::test]
async fn concurrent_patches_of_different_fields_are_all_kept() {
    let client = Client::with_stream("s").await;
    let patches = [
        json!({"storage_class": "express"}),
        json!({"retention_policy": {"age": 77}}),
        json!({"timestamping": {"mode": "arrival"}}),
        json!({"timestamping": {"uncapped": true}}),
        json!({"delete_on_empty": {"min_age_secs": 9}}),
    ];
    let on_stream = patches
        .iter()
        .map(|patch| client.patch("/streams/s").json(patch).send());
    for answer in futures::future::join_all(on_stream).await {
        answer.is(200);
    }
    let whole = json!({
        "storage_class": "express",
        "retention_policy": {"age": 77},
        "timestamping": {"mode": "arrival", "uncapped": true},
        "delete_on_empty": {"min_age_secs": 9},
    });
    assert_eq!(config(&client, "s").await, whole);
    let path = format!("/basins/{}", client.basin);
    let patches = patches.map(|patch| json!({"default_stream_config": patch}));
    let on_basin = patches
        .iter()
        .map(|patch| client.patch(&path).json(patch).send());
    for answer in futures::future::join_all(on_basin).await {
        answer.is(200);
    }
    assert_eq!(
        client.get(&path).send().await.json()["default_stream_config"],
        whole
    );
}

#[tokio::test]
async fn an_invalid_stream_configuration_is_refused_with_the_name_of_the_field() {
    let client = Client::with_stream("s").await;
    for (config, status, code, part) in [
        (
            json!({"storage_class": "glacier"}),
            422,
            "invalid",
            "storage_class",
        ),
        (
            json!({"storage_class": 1}),
            400,
            "bad_json",
            "storage_class",
        ),
        (
            json!({"retention_policy": {"age": 0}}),
            422,
            "invalid",
            "retention_policy.age",
        ),
        (
            json!({"retention_policy": {"age": 1.5}}),
            400,
            "bad_json",
            "retention_policy",
        ),
        (
            json!({"retention_policy": {"infinite": null}}),
            400,
            "bad_json",
            "retention_policy",
        ),
        (
            json!({"retention_policy": {"age": 1, "infinite": {}}}),
            400,
            "bad_json",
            "retention_policy",
        ),
        (
            json!({"timestamping": {"mode": "Arrival"}}),
            400,
            "bad_json",
            "timestamping.mode",
        ),
        (
            json!({"timestamping": {"uncapped": "yes"}}),
            400,
            "bad_json",
            "timestamping.uncapped",
        ),
        (
            json!({"delete_on_empty": 5}),
            400,
            "bad_json",
            "delete_on_empty",
        ),
        (json!([]), 400, "bad_json", "an object"),
        (json!(null), 400, "bad_json", "an object"),
    ] {
        client
            .put("/streams/new")
            .json(&config)
            .send()
            .await
            .refused(status, code, part);
        client
            .patch("/streams/s")
            .json(&config)
            .send()
            .await
            .refused(status, code, part);
        if !config.is_null() {
            let create = json!({"stream": "new", "config": config});
            client
                .post("/streams")
                .json(&create)
                .send()
                .await
                .refused(status, code, part);
        }
    }
    client
        .get("/streams/new")
        .send()
        .await
        .refused(404, "stream_not_found", "`new`");
}

#[tokio::test]
async fn the_storage_classes_depend_on_the_express_store() {
    let both = json!(["standard", "express"]);
    for (express_store, classes) in [
        (None, json!(["standard"])),
        (Some("none"), json!(["standard"])),
        (Some("memory:"), both),
    ] {
        let mut options = ServerOptions::on("memory:");
        if let Some(url) = express_store {
            options = options.flag("--express-store", url);
        }
        let server = options.start();
        let client = Client::with_basin_on(&server, "class-basin").await;
        let location = client.get("/locations/default").send().await.is(200).json();
        assert_eq!(location["storage_classes"], classes, "{express_store:?}");
        let config = json!({"storage_class": "express"});
        let created = client
            .post("/streams")
            .json(&json!({"stream": "s", "config": config}))
            .send()
            .await;
        if express_store == Some("none") {
            created.refused(422, "invalid", "`express` is not available");
            client.stream("s").await;
            client
                .patch("/streams/s")
                .json(&config)
                .send()
                .await
                .refused(422, "invalid", "express");
            let default = json!({"default_stream_config": config});
            client
                .patch("/basins/class-basin")
                .json(&default)
                .send()
                .await
                .refused(422, "invalid", "express");
            continue;
        }
        created.is(201);
        assert_eq!(
            config["storage_class"],
            self::config(&client, "s").await["storage_class"]
        );
        client.append_bodies("s", &["a", "b"]).await;
        assert_eq!(client.read_all("s").await, ["a", "b"]);
    }
}

#[tokio::test]
async fn a_put_without_a_retention_keeps_a_chosen_one() {
    let age = |secs: u64| json!({"age": secs});
    let infinite = json!({"infinite": {}});
    // The later default of the basin, the chosen retention of the stream, and its retention after the PUT.
    for (default, before, after) in [
        (Value::Null, infinite.clone(), infinite.clone()),
        (Value::Null, age(9_000_000), age(9_000_000)),
        (age(60), age(3_600), age(3_600)),
        (Value::Null, age(60), age(60)),
        (infinite.clone(), age(3_600), age(3_600)),
        (infinite.clone(), age(604_800), age(604_800)),
        (infinite.clone(), Value::Null, infinite.clone()),
        (age(60), Value::Null, age(604_800)),
    ] {
        let client = Client::with(json!({})).await;
        client
            .stream_with("s", json!({"retention_policy": before}))
            .await;
        let defaults = json!({"default_stream_config": {"retention_policy": default}});
        let basin = client.patch(&format!("/basins/{}", client.basin));
        basin.json(&defaults).send().await.is(200);
        let put = client.put("/streams/s");
        let other_setting = json!({"timestamping": {"mode": "arrival"}});
        put.json(&other_setting).send().await.is(200);
        let found = config(&client, "s").await;
        assert_eq!(found["retention_policy"], after);
        assert_eq!(found["timestamping"]["mode"], "arrival");

        let put = client.put("/streams/s");
        let shorter = json!({"retention_policy": age(30)});
        put.json(&shorter).send().await.is(200);
        assert_eq!(config(&client, "s").await["retention_policy"], age(30));
    }
}
