//! Several reads in one request.

use leat::store::Operation;
use serde_json::{Value, json};

use super::permitted::token;
use super::{EVENTS, add, page, positions, post, server, servers};
use crate::fake_store::Fault;
use crate::support::client::{Answer, Client};

async fn send(client: &Client, parameters: &str, body: Value) -> Answer {
    let path = format!("{EVENTS}/query?{parameters}");
    client.post(&path).json(&body).send().await
}

async fn pages(client: &Client, reads: Value) -> Value {
    let answer = send(client, "", json!({"reads": reads})).await;
    answer.is(200).json()["pages"].take()
}

/// Saves a state `sum` of the tag `x`.
async fn save(client: &Client) {
    let read = page(client, "tag=x").await;
    let state = json!({"name": "sum", "query": [{"tags": ["x"]}], "position": read["head"], "edition": read["edition"], "data": 1});
    client
        .put("/streams/s/state")
        .json(&state)
        .send()
        .await
        .is(204);
}

#[apply(simulated_test!)]
async fn each_read_gets_the_page_that_it_would_get_alone_from_one_load_of_the_stream() {
    let (store, [writer, reader]) = servers().await;
    let empty = page(&reader, "").await;
    let twice = json!([{"query": []}, {"query": []}]);
    assert_eq!(pages(&reader, twice).await, json!([empty, empty]));
    add(&writer, "a", &["x"]).await;
    save(&writer).await;
    let mark = page(&reader, "").await["mark"].take();
    let since = format!("since={}", mark.as_str().unwrap());
    // So many types are searched one read after the other.
    for types in [1, 50] {
        add(&writer, "b", &["x"]).await;
        let reads = json!([
            {"query": [{"types": vec!["b"; types]}], "after": null},
            {"query": [{"tags": ["x"]}], "state": "sum"},
            {"query": [], "after": 0, "before": 2},
            {"query": [], "limit": 1},
            {"query": [], "since": mark},
        ]);
        let loads = store.count(Operation::Get, "manifest/");
        let together = pages(&reader, reads).await;
        assert_eq!(store.count(Operation::Get, "manifest/") - loads, 1);
        assert_eq!(together[1]["state"]["data"], 1);
        let alone = [
            "type=b",
            "tag=x&state=sum",
            "after=0&before=2",
            "limit=1",
            &since,
        ];
        for (index, query) in alone.into_iter().enumerate() {
            assert_eq!(together[index], page(&writer, query).await, "{query}");
        }
    }
}

#[apply(simulated_test!)]
async fn a_read_that_cannot_continue_gets_null_and_spares_the_others() {
    let client = server().await;
    add(&client, "a", &[]).await;
    let reads = json!([{"query": [], "after": 9}, {"query": []}, {"query": [], "history": "0000000000000001"}]);
    let expected = json!([null, page(&client, "").await, null]);
    assert_eq!(pages(&client, reads).await, expected);
}

#[apply(simulated_test!)]
async fn each_read_keeps_to_the_events_and_states_of_its_token() {
    let root = server().await;
    add(&root, "a", &["x"]).await;
    add(&root, "a", &["y"]).await;
    save(&root).await;
    let own = json!([{"tags": ["x"]}]);
    for scope in [
        json!({"read_events": own}),
        json!({"ops": ["read"], "only_events": own}),
    ] {
        let limited = token(&root, scope).await;
        let found = pages(
            &limited,
            json!([{"query": []}, {"query": own, "state": "sum"}]),
        )
        .await;
        assert_eq!([positions(&found[0]), positions(&found[1])], [[0], [0]]);
        assert_eq!(found[1].get("state"), None);
        let foreign = json!({"reads": [{"query": own}, {"query": [{"tags": ["y"]}]}]});
        send(&limited, "", foreign)
            .await
            .refused(403, "permission_denied", "read 1: ");
    }
}

#[apply(simulated_test!)]
async fn what_several_reads_would_ignore_is_refused() {
    let client = server().await;
    let all = json!({"query": []});
    for (reads, status, code, cause) in [
        (json!([]), 422, "invalid", "at least one"),
        (json!(vec![&all; 9]), 422, "invalid", "at most 8 reads"),
        (json!([{}]), 400, "bad_json", "`query`"),
        (json!([{"query": [], "wait": 1}]), 400, "bad_json", "`wait`"),
        (
            json!([all, {"query": [], "state": "sum", "after": 0}]),
            422,
            "invalid",
            "read 1: `state`",
        ),
    ] {
        send(&client, "", json!({"reads": reads}))
            .await
            .refused(status, code, cause);
    }
    let both = json!({"query": [], "reads": [all]});
    send(&client, "", both)
        .await
        .refused(400, "bad_json", "either");
    let one = json!({"reads": [all]});
    send(&client, "after=0", one.clone())
        .await
        .refused(400, "bad_query", "`after`");
    let follow = client.post(&format!("{EVENTS}/query")).json(&one);
    let follow = follow.header("accept", "text/event-stream");
    follow.send().await.refused(422, "invalid", "server-sent");
}

#[apply(simulated_test!)]
async fn a_long_search_ends_early_so_that_the_other_reads_do_not_wait() {
    let client = server().await;
    let pair = [
        json!({"type": "rare"}),
        json!({"type": "other", "data": "x".repeat(30_000)}),
    ];
    let events: Vec<_> = pair.iter().cycle().take(60).collect();
    for _ in 0..7 {
        post(&client, json!({"events": events})).await.is(200);
    }
    let found = pages(&client, json!([{"query": [{"types": ["rare"]}]}])).await;
    assert_eq!(found[0]["has_more"], true);
    let rest = page(&client, &format!("type=rare&after={}", found[0]["next"])).await;
    let all = [positions(&found[0]), positions(&rest)].concat();
    assert_eq!(all, positions(&page(&client, "type=rare").await));
}

#[apply(simulated_test!)]
async fn an_outage_fails_the_whole_request() {
    let (store, [writer, reader]) = servers().await;
    let large = json!({"events": [{"type": "a", "data": "x".repeat(100_000)}]});
    post(&writer, large).await.is(200);
    store.inject(Operation::GetRange, "data/", 100, Fault::Unavailable);
    send(&reader, "", json!({"reads": [{"query": []}]}))
        .await
        .is(503);
}
