//! Tokens and links that read a feed.

use leat::store::Operation;
use serde_json::{Value, json};

use super::{DURABLE, FEEDS, events, messages, read_durable, with_feeds, write};
use crate::fake_store::{Fault, Faulty};
use crate::support::client::{Answer, Client, unique};

/// It is longer in JSON.
const OWN: &str = "own\"";

async fn filled() -> (Faulty, Client) {
    let (store, [writer, root]) = with_feeds(json!({})).await;
    write(&writer, &format!("{OWN}1"), &["mine"]).await;
    write(&writer, "secret", &["secret"]).await;
    (store, root)
}

pub(super) async fn token(root: &Client, streams: Value, auto_prefix: bool) -> Client {
    let both = json!({"read": true, "write": true});
    let groups = json!({"account": both, "basin": both, "stream": both});
    let scope = json!({"basins": {"exact": "test-basin"}, "streams": streams, "op_groups": groups});
    let body = json!({"id": unique("t"), "scope": scope, "auto_prefix_streams": auto_prefix});
    let issued = root
        .post("/access-tokens")
        .json(&body)
        .send()
        .await
        .is(201)
        .json();
    root.with_token(issued["access_token"].as_str().unwrap())
}

/// Reads the content of both feeds in every way, and then their tails.
async fn every_read(client: &Client, query: &str) -> Vec<(u16, String)> {
    let records = || client.get(&format!("/streams/$all/records?seq_num=0&wait=0&{query}"));
    let mut answers = Vec::new();
    for call in [
        records(),
        records().header("accept", "application/protobuf"),
        records().header("accept", "text/event-stream"),
        records().header("content-type", "s2s/proto"),
        client.get(&format!(
            "/buckets/test-basin/streams/$all/records?seq_num=0&{query}"
        )),
        client.root("GET", &format!("{DURABLE}?{query}")),
        client.root(
            "GET",
            &format!("{DURABLE}?offset=-1&live=long-poll&{query}"),
        ),
        client.root(
            "GET",
            &format!("/v1/stream/test-basin/$all?offset=-1&live=sse&{query}"),
        ),
        client.root("GET", &format!("{DURABLE}/bootstrap?{query}")),
        client.get(&format!("/streams/$all/records/tail?{query}")),
        client.root("HEAD", &format!("{DURABLE}?{query}")),
    ] {
        let mut response = call.open().await.unwrap();
        let first = response.chunk().await.unwrap().unwrap_or_default();
        answers.push((
            response.status().as_u16(),
            String::from_utf8_lossy(&first).into_owned(),
        ));
    }
    answers
}

/// Asserts which records a client gets. With none, it must be refused.
async fn assert_sees(client: &Client, query: &str, expected: &[&str]) {
    for (way, (status, text)) in every_read(client, query).await.into_iter().enumerate() {
        assert_eq!(
            status,
            if expected.is_empty() { 403 } else { 200 },
            "{way} {query}: {text}"
        );
        let seen: Vec<_> = ["mine", "secret"]
            .into_iter()
            .filter(|body| text.contains(body))
            .collect();
        assert_eq!(
            seen,
            if way < 9 { expected } else { &[] },
            "{way} {query}: {text}"
        );
    }
}

#[apply(simulated_test!)]
async fn a_token_reads_the_events_of_its_prefix_only() {
    let (_, root) = filled().await;
    assert_sees(
        &token(&root, json!({"prefix": ""}), false).await,
        "",
        &["mine", "secret"],
    )
    .await;
    let client = token(&root, json!({"prefix": "ow"}), false).await;
    for query in ["prefix=ow", "prefix=own&types=record"] {
        assert_sees(&client, query, &["mine"]).await;
    }
    for query in ["", "types=record", "prefix=", "prefix=o", "prefix=s"] {
        assert_sees(&client, query, &[]).await;
    }
    for other in ["secret", "missing"] {
        client.read(other, "seq_num=0&prefix=ow").await.is(403);
    }
    client
        .get("/buckets/other-basin/streams/$all/records?prefix=ow")
        .send()
        .await
        .is(403);
    assert_eq!(root.tail("$all").await, 4, "no stream was created");
    assert_sees(
        &token(&root, json!({"exact": "own"}), false).await,
        "prefix=own",
        &[],
    )
    .await;
}

#[apply(simulated_test!)]
async fn the_name_of_the_feed_gives_no_access_to_it() {
    let (_, root) = filled().await;
    for streams in [json!({"exact": "$all"}), json!({"prefix": "$"})] {
        let client = token(&root, streams, false).await;
        for query in ["", "types=record", "prefix="] {
            assert_sees(&client, query, &[]).await;
        }
        client
            .read("$all", "seq_num=99")
            .await
            .refused(403, "permission_denied", "`prefix`");
        read_durable(&client, &format!("offset={:016}", 99))
            .await
            .is(403);
        client
            .get("/metrics/test-basin/$all?set=storage&start=0&end=60")
            .send()
            .await
            .is(403);
        assert_eq!(
            client
                .root("GET", "/ds/test-basin/streams")
                .send()
                .await
                .json()["streams"],
            json!([])
        );
        for feed in FEEDS {
            client
                .get(&feed.replace("feed", "streams/$all"))
                .send()
                .await
                .is(403);
            client
                .put(feed)
                .send()
                .await
                .refused(403, "permission_denied", "all streams");
            client
                .delete(feed)
                .send()
                .await
                .refused(403, "permission_denied", "all streams");
        }
    }
}

#[apply(simulated_test!)]
async fn a_token_that_adds_its_prefix_gets_the_names_that_it_knows() {
    let (_, root) = filled().await;
    let client = token(&root, json!({"prefix": OWN}), true).await;
    for query in ["prefix=", "prefix=1"] {
        assert_sees(&client, query, &["mine"]).await;
        let read = client
            .read("$all", &format!("seq_num=0&{query}"))
            .await
            .json();
        assert_eq!(
            events(&read),
            ["0 created 1", "1 record 1 mine", "3 progress"]
        );
        assert_eq!(
            messages(&read_durable(&client, query).await.json()),
            ["created 1", "record 1 mine"]
        );
    }
    assert_eq!(read_durable(&client, "prefix=secret").await.text(), "[]");
    read_durable(&client, "").await.is(404);
    assert_eq!(
        client.read("1", "seq_num=0&prefix=").await.bodies(),
        ["mine"]
    );
}

#[apply(simulated_test!)]
async fn a_link_reads_what_both_it_and_its_signer_cover() {
    let (_, root) = filled().await;
    let own = token(&root, json!({"prefix": OWN}), false).await;
    let adding = token(&root, json!({"prefix": OWN}), true).await;
    for (signer, (field, value), query, expected) in [
        (&root, ("prefix", ""), "", &["mine", "secret"][..]),
        (&root, ("prefix", "own"), "prefix=own", &["mine"]),
        (&root, ("prefix", "own"), "prefix=", &[]),
        (&root, ("prefix", "$"), "", &[]),
        (&root, ("stream", "$all"), "", &[]),
        (&root, ("stream", "own"), "prefix=own", &[]),
        (&own, ("prefix", ""), "", &[]),
        (&own, ("prefix", ""), "prefix=s", &[]),
        (&adding, ("prefix", "1"), "prefix=1", &["mine"]),
        (&adding, ("prefix", "2"), "prefix=1", &[]),
    ] {
        let link = signer
            .post("/links")
            .json(&json!({"basin": "test-basin", field: value}))
            .send()
            .await
            .json();
        let query = format!("{query}&link={}", link["link"].as_str().unwrap());
        assert_sees(&root.without_token(), &query, expected).await;
    }
}

#[apply(simulated_test!)]
async fn a_follower_that_connects_during_an_outage_gets_no_more_than_otherwise() {
    let (store, root) = filled().await;
    let client = token(&root, json!({"prefix": "own"}), false).await;
    for (stream, expected) in [
        ("$all", "mine"),
        ("secret", "stream_not_found"),
        ("missing", "stream_not_found"),
    ] {
        for folder in ["basins/", "manifest/"] {
            store.inject(Operation::Get, folder, usize::MAX, Fault::Unavailable);
        }
        let mut follower = client.follow(stream, "seq_num=0&prefix=own").await;
        store.heal();
        let mut data = String::new();
        while data.is_empty() {
            data = follower.next_but_pings().await.unwrap().data;
        }
        assert!(
            data.contains(expected) && !data.contains("\"secret\""),
            "{data}"
        );
    }
}

#[apply(simulated_test!)]
async fn reads_of_other_streams_send_no_request_for_the_check() {
    let (store, root) = filled().await;
    let client = token(&root, json!({"prefix": "s"}), false).await;
    let read = async || -> [Answer; 2] {
        [
            client.read("secret", "seq_num=0").await,
            client.root("GET", "/ds/test-basin/secret").send().await,
        ]
    };
    read().await;
    let before = store.log().len();
    assert_eq!(read().await.map(|answer| answer.status), [200; 2]);
    assert_eq!(
        store.log().len() - before,
        2,
        "{:?}",
        &store.log()[before..]
    );
}
