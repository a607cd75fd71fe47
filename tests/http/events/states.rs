//! Saved states, and the editions that decide whether they are valid.

use leat::store::{Operation, Store, list_all};
use serde_json::{Value, json};

use super::access::token;
use super::losses::trim;
use super::{EVENTS, add, get, page, positions, server, servers};
use crate::fake_store::Fault;
use crate::support::client::{Answer, Client, unique};

const WITH_STATE: &str = "tag=x&state=count-1";

/// The body that saves data as the fold of the tag `x`, up to the end of a page.
fn state_of(page: &Value, data: &Value) -> Value {
    json!({"name": "count-1", "query": [{"tags": ["x"]}], "position": page["head"], "edition": page["edition"], "data": data})
}

async fn put(client: &Client, stream: &str, body: &Value) -> Answer {
    let path = format!("/streams/{stream}/state");
    client.put(&path).json(body).send().await
}

/// Appends three matches, and saves their number. Returns what it has sent.
async fn save_three(client: &Client) -> Value {
    for _ in 0..3 {
        add(client, "a", &["x"]).await;
    }
    let state = state_of(&page(client, "tag=x").await, &json!(3));
    put(client, "s", &state).await.is(204);
    state
}

#[apply(simulated_test!)]
async fn a_read_begins_after_the_state_of_its_name_and_query() {
    let (_, [saver, reader]) = servers().await;
    let saved = save_three(&saver).await;
    add(&saver, "a", &["y"]).await;
    add(&saver, "a", &["x"]).await;

    let found = page(&reader, WITH_STATE).await;
    assert_eq!(found["state"], json!({"position": 2, "data": 3}));
    assert_eq!(positions(&found), [4]);
    assert_eq!(found["edition"], saved["edition"]);
    let in_body = reader.post(&format!("{EVENTS}/query?state=count-1"));
    let in_body = in_body
        .json(&json!({"query": [{"tags": ["x"]}]}))
        .send()
        .await;
    assert_eq!(in_body.is(200).json(), found);

    for other in ["tag=x&state=count-2", "tag=x&type=a&state=count-1", "tag=x"] {
        let whole = page(&reader, other).await;
        assert_eq!(whole.get("state"), None, "{other}");
        assert_eq!(positions(&whole), [0, 1, 2, 4], "{other}");
    }
}

#[apply(simulated_test!)]
async fn a_process_that_lags_behind_a_state_does_not_return_it() {
    let (_, [saver, outdated]) = servers().await;
    add(&saver, "a", &["x"]).await;
    page(&outdated, "").await;
    save_three(&saver).await;
    let old = page(&outdated, &format!("{WITH_STATE}&max_age_ms=60000")).await;
    assert_eq!(old.get("state"), None);
    assert_eq!(positions(&old), [0]);
}

#[apply(simulated_test!)]
async fn an_erasure_a_trim_and_a_new_stream_each_begin_another_edition() {
    for change in ["erasure", "trim", "deletion"] {
        let (_, [client, other]) = servers().await;
        let saved = save_three(&client).await;
        match change {
            "erasure" => {
                let erase = other
                    .post("/streams/s/erase")
                    .json(&json!({"positions": [1]}));
                erase.send().await.is(200);
            }
            "trim" => trim(&other, "AAAAAAAAAAE=").await,
            _ => {
                assert!(other.delete("/streams/s").send().await.status < 300);
                for _ in 0..3 {
                    add(&other, "a", &["x"]).await;
                }
            }
        }
        let whole = page(&client, WITH_STATE).await;
        assert_eq!(whole.get("state"), None, "{change}");
        assert_ne!(whole["edition"], saved["edition"], "{change}");
        assert!(positions(&whole).ends_with(&[1, 2]), "{change}");
        put(&client, "s", &saved)
            .await
            .refused(409, "other_edition", "not saved");
    }
}

#[apply(simulated_test!)]
async fn a_stream_without_an_index_has_no_editions() {
    let client = server().await;
    client.append_bodies("s", &["plain"]).await;
    let whole = page(&client, "state=count-1").await;
    assert_eq!(whole.get("edition"), None);
    assert_eq!(positions(&whole), [0]);
    let state = state_of(
        &json!({"head": 0, "edition": "0000000000000000"}),
        &json!(1),
    );
    put(&client, "s", &state)
        .await
        .refused(409, "other_edition", "or none");
    put(&client, "missing", &state)
        .await
        .refused(404, "stream_not_found", "");
}

#[apply(simulated_test!)]
async fn a_state_that_is_damaged_or_cannot_be_loaded_only_makes_the_read_longer() {
    let (store, [client, _]) = servers().await;
    let saved = save_three(&client).await;
    let edition = saved["edition"].as_str().unwrap();
    let listed = list_all(&store, "index/".to_owned()).await.unwrap();
    let key = &listed
        .iter()
        .find(|listed| listed.key.contains(edition))
        .unwrap()
        .key;

    store.hold(Operation::Get, key);
    assert_eq!(positions(&page(&client, WITH_STATE).await), [0, 1, 2]);
    store.release();
    store.put(key, "damaged".into()).await.unwrap();
    assert_eq!(positions(&page(&client, WITH_STATE).await), [0, 1, 2]);

    store.inject(Operation::Put, key, 100, Fault::DropAfterApply);
    let unknown = put(&client, "s", &saved).await;
    assert!(
        unknown.status >= 500 && unknown.text().contains("may or may not"),
        "{}",
        unknown.text()
    );
    store.heal();
    put(&client, "s", &saved).await.is(204);
    assert_eq!(page(&client, WITH_STATE).await["state"]["data"], 3);
}

#[apply(simulated_test!)]
async fn the_largest_state_has_a_page_of_its_own() {
    let client = server().await;
    add(&client, "a", &["x"]).await;
    let first = page(&client, "tag=x").await;
    add(&client, "a", &["x"]).await;
    let largest = json!("x".repeat(1024 * 1024 - 2));
    put(&client, "s", &state_of(&first, &largest)).await.is(204);
    let found = page(&client, WITH_STATE).await;
    assert!(found["state"]["data"] == largest);
    assert_eq!(
        (positions(&found), &found["has_more"], &found["next"]),
        (vec![], &json!(true), &json!(0))
    );

    let too_large = json!("x".repeat(1024 * 1024 - 1));
    put(&client, "s", &state_of(&first, &too_large))
        .await
        .refused(422, "invalid", "at most 1048576 bytes");
    put(&client, "s", &state_of(&first, &Value::Null))
        .await
        .is(204);
    assert_eq!(
        page(&client, WITH_STATE).await["state"],
        json!({"position": 0, "data": null})
    );
}

#[apply(simulated_test!)]
async fn a_malformed_history_has_its_own_reason() {
    let client = server().await;
    let query = json!([{"tags": ["x"]}]);
    let condition = json!({"fail_if_events_match": query, "history": "x"});
    let append = json!({"events": [{"type": "a"}], "condition": condition});
    let erasure = json!({"query": query, "history": "x"});
    for call in [
        client.get("/streams/s/events?history=x"),
        client.post("/streams/s/events").json(&append),
        client.post("/streams/s/erase").json(&erasure),
    ] {
        let refusal = call.send().await.is(422).json();
        assert_eq!(refusal["code"], "invalid");
        assert_eq!(refusal["reason"], "malformed_history");
    }
}

#[apply(simulated_test!)]
async fn a_wrong_request_for_a_state_names_its_cause() {
    let client = server().await;
    let saved = save_three(&client).await;
    for (field, value, status, code, part) in [
        ("position", json!(3), 422, "invalid", "`position` is 3"),
        ("name", json!(""), 422, "invalid", "name of a state"),
        (
            "edition",
            json!("7"),
            422,
            "invalid",
            "16 hexadecimal digits",
        ),
        (
            "query",
            json!([{"tags": ["x"], "tolerate": 1}]),
            422,
            "invalid",
            "only the condition",
        ),
        (
            "query",
            json!([{"stream": "s"}]),
            422,
            "invalid",
            "`stream`",
        ),
        ("head", json!(2), 400, "bad_json", "head"),
    ] {
        let mut body = saved.clone();
        body[field] = value;
        put(&client, "s", &body).await.refused(status, code, part);
    }
    for other in ["after=0", "before=2", "backwards=true", "wait=1"] {
        get(&client, &format!("{WITH_STATE}&{other}"))
            .await
            .refused(422, "invalid", "cannot be combined");
    }
    let follow = client
        .get(&format!("{EVENTS}?{WITH_STATE}"))
        .header("accept", "text/event-stream");
    follow
        .send()
        .await
        .refused(422, "invalid", "server-sent events");
}

#[apply(simulated_test!)]
async fn saving_needs_the_permissions_to_read_and_to_append() {
    let root = server().await;
    let saved = save_three(&root).await;
    for (ops, status) in [
        (&["read"][..], 403),
        (&["append"], 403),
        (&["read", "append"], 204),
    ] {
        let client = token(&root, &unique("t"), "", ops).await;
        put(&client, "s", &saved).await.is(status);
    }
}

#[apply(simulated_test!)]
async fn only_a_reader_of_the_whole_feed_gets_and_saves_its_states() {
    let root = server().await;
    let feed = json!({"retention_policy": {"infinite": {}}});
    assert!(
        root.put("/basins/test-basin/feed")
            .json(&feed)
            .send()
            .await
            .status
            < 300
    );
    add(&root, "a", &["x"]).await;
    root.put("/streams/$all/index").send().await.is(200);
    let read = async |client: &Client, filter: &str| {
        let path = format!("/streams/$all/events?{WITH_STATE}{filter}");
        client.get(&path).send().await.is(200).json()
    };
    let state = state_of(&read(&root, "").await, &json!("of all streams"));
    put(&root, "$all", &state).await.is(204);
    assert_eq!(read(&root, "").await["state"]["data"], "of all streams");

    assert_eq!(read(&root, "&prefix=other").await.get("state"), None);
    let scope = json!({"basins": {"exact": "test-basin"}, "streams": {"prefix": "$"}, "ops": ["read", "append"]});
    let issued = root
        .post("/access-tokens")
        .json(&json!({"id": "part", "scope": scope}));
    let issued = issued.send().await.is(201).json();
    let partial = root.with_token(issued["access_token"].as_str().unwrap());
    assert_eq!(read(&partial, "&prefix=$").await.get("state"), None);
    put(&partial, "$all", &state).await.is(403);
}

#[apply(simulated_test!)]
async fn dropping_ends_the_edition_and_removes_the_states_but_keeps_the_index() {
    let (store, [client, operator]) = servers().await;
    let saved = save_three(&client).await;
    let many = json!({"events": vec![json!({"type": "a"}); 600]});
    client.post(EVENTS).json(&many).send().await.is(200);
    client.put("/streams/s/index").send().await.is(200);
    let keys = async || {
        let listed = list_all(&store, "index/".to_owned()).await.unwrap();
        Vec::from_iter(listed.into_iter().map(|listed| listed.key))
    };
    let mut kept = keys().await;
    let removed = kept.extract_if(.., |key| key.contains(saved["edition"].as_str().unwrap()));
    assert_eq!(removed.count(), 1);
    let before = page(&client, WITH_STATE).await;

    operator.delete("/streams/s/state").send().await.is(204);
    let after = page(&client, WITH_STATE).await;
    assert_eq!(
        (after.get("state"), positions(&after)),
        (None, vec![0, 1, 2])
    );
    assert_ne!(after["edition"], before["edition"]);
    assert_eq!(after["history"], before["history"]);
    assert_eq!(keys().await, kept);
    put(&client, "s", &saved)
        .await
        .refused(409, "other_edition", "not saved");
    put(&client, "s", &state_of(&after, &json!(3)))
        .await
        .is(204);
}

#[apply(simulated_test!)]
async fn dropping_needs_the_permission_to_reconfigure_and_takes_no_name() {
    let root = server().await;
    save_three(&root).await;
    let named = root.delete("/streams/s/state?name=count-1").send().await;
    named.refused(400, "bad_query", "`name`");
    let missing = root.delete("/streams/missing/state").send().await;
    missing.refused(404, "stream_not_found", "");
    root.append_bodies("plain", &["without an index"]).await;
    root.delete("/streams/plain/state").send().await.is(204);
    for (ops, status) in [
        (&["read", "append"][..], 403),
        (&["reconfigure-stream"], 204),
    ] {
        assert_eq!(page(&root, WITH_STATE).await["state"]["data"], 3);
        let client = token(&root, &unique("t"), "", ops).await;
        client.delete("/streams/s/state").send().await.is(status);
    }
}
