//! Tokens, links and feeds.

use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{EVENTS, add, event, get, page, positions, post, server};
use crate::support::client::{Call, Client, unique};

/// A token for the streams with a prefix, which it adds to names.
pub(super) async fn token(root: &Client, id: &str, prefix: &str, ops: &[&str]) -> Client {
    let scope =
        json!({"basins": {"exact": "test-basin"}, "streams": {"prefix": prefix}, "ops": ops});
    let body = json!({"id": id, "scope": scope, "auto_prefix_streams": !prefix.is_empty()});
    let issued = root
        .post("/access-tokens")
        .json(&body)
        .send()
        .await
        .is(201)
        .json();
    root.with_token(issued["access_token"].as_str().unwrap())
}

#[apply(simulated_test!)]
async fn each_request_needs_its_operations() {
    let root = server().await;
    add(&root, "a", &[]).await;
    for (ops, expected) in [
        (&["append"][..], [200, 403, 403, 403]),
        (&["read"], [403, 403, 200, 403]),
        (&["append", "read"], [200, 412, 200, 403]),
        (&["reconfigure-stream"], [403, 403, 403, 200]),
    ] {
        let client = token(&root, &unique("t"), "", ops).await;
        let answers = [
            post(&client, json!({"events": [event("a", &[])]})).await,
            post(
                &client,
                json!({"events": [event("a", &[])], "condition": {}}),
            )
            .await,
            get(&client, "").await,
            client.put("/streams/s/index").send().await,
        ];
        assert_eq!(answers.map(|answer| answer.status), expected, "{ops:?}");
    }
}

#[apply(simulated_test!)]
async fn a_link_reads_its_stream_only() {
    let root = server().await;
    add(&root, "a", &["x"]).await;
    let link = root
        .post("/links")
        .json(&json!({"basin": "test-basin", "stream": "s"}))
        .send()
        .await
        .json();
    let client = root.without_token();
    let query = format!("basin=test-basin&link={}", link["link"].as_str().unwrap());
    let read = client
        .root("GET", &format!("/v1{EVENTS}?type=a&{query}"))
        .send()
        .await
        .is(200);
    assert_eq!(positions(&read.json()), [0]);
    client
        .root("POST", &format!("/v1{EVENTS}/query?{query}"))
        .json(&json!({"query": []}))
        .send()
        .await
        .is(200);
    client
        .root("GET", &format!("/v1/streams/other/events?{query}"))
        .send()
        .await
        .is(403);
    let append = client.root("POST", &format!("/v1{EVENTS}?{query}"));
    append
        .json(&json!({"events": [event("a", &[])]}))
        .send()
        .await
        .is(403);
}

#[apply(simulated_test!)]
async fn a_follower_is_cut_off_when_its_token_is_revoked() {
    let root = server().await;
    add(&root, "a", &[]).await;
    let mut events = token(&root, "reader", "", &["read"])
        .await
        .get(EVENTS)
        .events()
        .await;
    events.next().await.unwrap();
    root.delete("/access-tokens/reader").send().await.is(204);
    for _ in 0..5 {
        if events.try_next().await.is_err() {
            return;
        }
    }
    panic!("the response continues");
}

#[apply(simulated_test!)]
async fn a_waiting_read_is_refused_when_its_token_is_revoked() {
    let root = server().await;
    add(&root, "a", &[]).await;
    let reader = token(&root, "reader", "", &["read"]).await;
    let reads = [
        reader.get(&format!("{EVENTS}?after=0&wait=30")),
        reader
            .post(&format!("{EVENTS}/query?after=0&wait=30"))
            .json(&json!({"query": []})),
        reader.get("/streams/s/records?seq_num=1&wait=30"),
    ];
    let revoke = async {
        sleep(Duration::from_secs(1)).await;
        root.delete("/access-tokens/reader").send().await.is(204);
        sleep(Duration::from_secs(7)).await;
        add(&root, "late", &[]).await;
    };
    let (answers, ()) = tokio::join!(join_all(reads.map(Call::send)), revoke);
    for answer in answers {
        answer.refused(401, "authn", "revoked");
    }
}

#[apply(simulated_test!)]
async fn a_feed_takes_queries_within_the_prefix_of_a_token() {
    let root = server().await;
    root.put("/basins/test-basin/feed")
        .json(&json!({"retention_policy": {"age": 604_800}}))
        .send()
        .await
        .is(200);
    let own = token(&root, "own", "own-", &["append", "read"]).await;
    for client in [&root, &own] {
        add(client, "placed", &["x"]).await;
        add(client, "paid", &["x"]).await;
    }
    assert_eq!(positions(&page(&own, "type=paid").await), [1]);
    let streams = async |client: &Client, query: &str| {
        let page = client
            .get(&format!("/streams/$all/events?{query}"))
            .send()
            .await
            .is(200)
            .json();
        let mut names: Vec<Value> = page["events"]
            .as_array()
            .unwrap()
            .iter()
            .map(|of| of["stream"].clone())
            .collect();
        names.sort_by_key(Value::to_string);
        names
    };
    for _ in 0..2 {
        assert_eq!(streams(&root, "type=paid").await, ["own-s", "s"]);
        assert_eq!(streams(&root, "type=paid&stream=s").await, ["s"]);
        assert_eq!(
            streams(&root, "type=paid&prefix=own&types=record").await,
            ["own-s"]
        );
        assert_eq!(streams(&own, "type=paid&prefix=").await, ["s"]);
        assert_eq!(streams(&own, "tag=x&stream=s&prefix=").await, ["s", "s"]);
        root.put("/streams/$all/index").send().await.is(200);
    }
    // The end of a page must not show whether a tag of another stream exists.
    add(&root, "placed", &["secret"]).await;
    add(&root, "placed", &["other"]).await;
    let guess = async |tag: &str| {
        own.get(&format!("/streams/$all/events?prefix=&limit=1&tag={tag}"))
            .send()
            .await
            .is(200)
            .json()
    };
    assert_eq!(guess("secret").await, guess("unknown").await);
    let named = token(&root, "named", "", &["read"]).await;
    assert_eq!(streams(&named, "type=paid").await.len(), 2);
    root.post("/streams/$all/events")
        .json(&json!({"events": [event("a", &[])]}))
        .send()
        .await
        .is(403);
}

#[apply(simulated_test!)]
async fn answers_and_errors_tell_the_prefixes_of_tokens_apart() {
    let root = server().await;
    let ann = token(&root, "ann", "ann/", &["read"]).await;
    let renewed = token(&root, "renewed", "ann/", &["read", "append"]).await;
    let bob = token(&root, "bob", "bob/", &["read"]).await;
    let namespace = get(&ann, "")
        .await
        .is(200)
        .header("leat-namespace")
        .to_owned();
    assert_eq!(namespace.len(), 16);

    let appended = post(&renewed, json!({"events": [event("a", &[])]})).await;
    assert_eq!(appended.is(200).header("leat-namespace"), namespace);
    let beyond_end = get(&ann, "after=7").await.is(409);
    assert_eq!(beyond_end.header("leat-namespace"), namespace);
    assert_ne!(get(&bob, "").await.header("leat-namespace"), namespace);
    for without_prefix in [token(&root, "all", "", &["read"]).await, root] {
        let answer = get(&without_prefix, "").await.is(200);
        assert!(!answer.headers.contains_key("leat-namespace"));
    }
}
