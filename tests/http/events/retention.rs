//! Events expire only if somebody has chosen that.

use serde_json::{Value, json};

use super::{add, event, page, post, server};
use crate::support::client::Client;

const WEEK_SECS: u64 = 7 * 86_400;

async fn retention(client: &Client) -> Value {
    client.get("/streams/s").send().await.is(200).json()["retention_policy"].take()
}

fn infinite() -> Value {
    json!({"infinite": {}})
}

#[apply(simulated_test!)]
async fn the_built_in_retention_becomes_infinite_with_the_first_event() {
    for steps in ["put", "post", "records", "put patch", "chosen clear"] {
        let client = server().await;
        for step in steps.split(' ') {
            let call = match step {
                "put" => client.put("/streams/s"),
                "post" => client.post("/streams").json(&json!({"stream": "s"})),
                "records" => client
                    .post("/streams/s/records")
                    .json(&json!({"records": [{"body": "x"}]})),
                "patch" => client
                    .patch("/streams/s")
                    .json(&json!({"timestamping": {"mode": "arrival"}})),
                "chosen" => client
                    .put("/streams/s")
                    .json(&json!({"retention_policy": {"age": 60}})),
                _ => client
                    .patch("/streams/s")
                    .json(&json!({"retention_policy": null})),
            };
            assert!(call.send().await.status < 300, "{steps}");
        }
        assert_eq!(
            retention(&client).await,
            json!({"age": WEEK_SECS}),
            "{steps}"
        );
        let appended = post(&client, json!({"events": [event("a", &[])]}))
            .await
            .is(200)
            .json();
        assert_eq!(retention(&client).await, infinite(), "{steps}");
        assert_eq!(appended.get("warning"), None, "{steps}");
        assert_eq!(appended.get("warning_details"), None, "{steps}");
        assert_eq!(page(&client, "").await.get("warning"), None, "{steps}");
    }
}

#[apply(simulated_test!)]
async fn an_index_makes_the_built_in_retention_infinite() {
    let client = server().await;
    client
        .append("s", json!({"records": [{"headers": [["type", "a"]]}]}))
        .await
        .is(200);
    client.put("/streams/s/index").send().await.is(200);
    assert_eq!(retention(&client).await, infinite());
}

#[apply(simulated_test!)]
async fn a_chosen_retention_stays_and_every_answer_warns_of_it() {
    let week = json!({"retention_policy": {"age": WEEK_SECS}});
    for chooser in ["request", "basin", "later put", "later patch"] {
        let client = server().await;
        if chooser == "basin" {
            client
                .patch("/basins/test-basin")
                .json(&json!({"default_stream_config": week}))
                .send()
                .await
                .is(200);
        }
        client
            .stream_with(
                "s",
                if chooser == "request" {
                    week.clone()
                } else {
                    json!({})
                },
            )
            .await;
        if chooser == "later put" {
            let answer = client.put("/streams/s").json(&week).send().await.is(200);
            assert_eq!(answer.header("s2-provision-result"), "noop");
        }
        if chooser == "later patch" {
            client.patch("/streams/s").json(&week).send().await.is(200);
        }
        let body = json!({"events": [{"type": "a", "id": "one"}]});
        let stored = post(&client, body.clone()).await.is(200).json();
        let repeated = post(&client, body).await.is(200).json();
        for answer in [stored, repeated, page(&client, "").await] {
            let warning = answer["warning"]
                .as_str()
                .unwrap_or_else(|| panic!("{chooser}: {answer}"));
            assert!(warning.contains("deletes events after 7 days"), "{warning}");
            assert_eq!(
                answer["warning_details"],
                json!([{"code": "events_expire", "retention_secs": WEEK_SECS}])
            );
        }
        assert_eq!(
            retention(&client).await,
            week["retention_policy"],
            "{chooser}"
        );
    }
}

#[apply(simulated_test!)]
async fn a_stream_of_events_keeps_its_retention_unless_a_request_names_another() {
    let client = server().await;
    add(&client, "a", &[]).await;
    client.put("/streams/s").send().await.is(200);
    assert_eq!(retention(&client).await, infinite());
    client
        .patch("/streams/s")
        .json(&json!({"retention_policy": null}))
        .send()
        .await
        .is(200);
    assert_eq!(retention(&client).await, infinite());

    let default = json!({"default_stream_config": {"retention_policy": {"age": 60}}});
    client
        .patch("/basins/test-basin")
        .json(&default)
        .send()
        .await
        .is(200);
    client
        .put("/streams/s")
        .json(&json!({"timestamping": {"mode": "arrival"}}))
        .send()
        .await
        .is(200);
    assert_eq!(retention(&client).await, infinite());

    client
        .put("/streams/s")
        .json(&json!({"retention_policy": {"age": 90}}))
        .send()
        .await
        .is(200);
    client.put("/streams/s").send().await.is(200);
    assert_eq!(retention(&client).await, json!({"age": 90}));
}

#[apply(simulated_test!)]
async fn a_change_of_retention_has_no_dry_run() {
    let client = server().await;
    add(&client, "a", &[]).await;
    let trial = json!({"retention_policy": {"age": 1}, "dry_run": true});
    for call in [client.put("/streams/s"), client.patch("/streams/s")] {
        call.json(&trial)
            .send()
            .await
            .refused(400, "bad_json", "no dry run");
    }
    assert_eq!(retention(&client).await, infinite());
}

#[apply(simulated_test!)]
async fn a_stream_that_an_event_creates_gets_the_retention_chosen_for_its_basin() {
    let age = |secs: u64| json!({"age": secs});
    let client = server().await;
    // The server has cached the former default of the basin in each round but the first.
    for (default, requested, expected) in [
        (Value::Null, Value::Null, infinite()),
        (age(60), Value::Null, age(60)),
        (age(WEEK_SECS), Value::Null, age(WEEK_SECS)),
        (age(60), infinite(), infinite()),
        (Value::Null, Value::Null, infinite()),
    ] {
        let defaults = json!({"default_stream_config": {"retention_policy": default}});
        let patch = client.patch("/basins/test-basin").json(&defaults);
        patch.send().await.is(200);
        let config = json!({"retention_policy": requested}).to_string();
        let append = client
            .post("/streams/s/events")
            .header("s2-stream-config", &config)
            .json(&json!({"events": [event("a", &[])]}));
        let receipt = append.send().await.is(200).json();
        assert_eq!(retention(&client).await, expected, "{default}");
        assert_eq!(receipt.get("warning").is_some(), expected != infinite());
        client.delete("/streams/s").send().await.is(202);
    }
}

#[apply(simulated_test!)]
async fn a_feed_that_forgets_says_so() {
    let client = server().await;
    client
        .put("/basins/test-basin/feed")
        .json(&json!({"retention_policy": {"age": 604_800}}))
        .send()
        .await
        .is(200);
    let page = client
        .get("/streams/$all/events")
        .send()
        .await
        .is(200)
        .json();
    assert!(
        page["warning"].as_str().unwrap().contains("7 days"),
        "{page}"
    );
}
