//! Enabling, changing and removing a feed.

use std::time::Duration;

use leat::store::Operation;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{DURABLE, FEEDS, events, messages, read_durable, servers, with_feeds, write};
use crate::fake_store::Fault;
use crate::frames;
use crate::support::client::{Client, eventually};
use crate::support::server::ServerOptions;

const SLOW_LIST: Duration = Duration::from_millis(100);

fn age(secs: u64) -> Value {
    json!({"retention_policy": {"age": secs}})
}

#[apply(simulated_test!)]
async fn a_feed_is_enabled_read_and_removed() {
    let (_, [first, second]) = servers().await;
    write(&first, "a", &["before"]).await;
    for (feed, retention) in FEEDS
        .into_iter()
        .zip([json!({"age": 604_800}), json!({"infinite": {}})])
    {
        second
            .get(feed)
            .send()
            .await
            .refused(404, "feed_not_found", "has no feed");
        let enable = first.put(feed).json(&json!({"history": false}));
        let info = enable.send().await.is(200).json();
        let expected = json!({"name": "$all", "bodies": true, "history": false, "state": "active",
            "retention_policy": retention, "incarnation": info["incarnation"]});
        assert_eq!(info, expected);
        assert_eq!(second.put(feed).send().await.json(), info);
        assert_eq!(second.get(feed).send().await.json(), info);
    }
    write(&first, "b", &["1"]).await;
    write(&first, "a", &["2"]).await;
    first.delete("/streams/b").send().await.is(202);
    first
        .root("DELETE", "/ds/test-basin/b")
        .send()
        .await
        .is(204);
    let read = second.read("$all", "seq_num=0").await.json();
    assert_eq!(
        events(&read),
        ["0 created b", "1 record b 1", "2 record a 2", "3 deleted b"]
    );
    let read = read_durable(&second, "").await.json();
    assert_eq!(
        messages(&read),
        ["created b", "record b 1", "record a 2", "deleted b"]
    );
    for feed in FEEDS {
        first.delete(feed).send().await.is(204);
        second
            .delete(feed)
            .send()
            .await
            .refused(404, "feed_not_found", "has no feed");
    }
    second.get("/streams/$all").send().await.is(404);
    read_durable(&second, "").await.is(404);
}

/// An answer refers to the log if an error was logged for it.
#[apply(simulated_test!)]
async fn a_read_during_the_enabling_is_no_failure_of_the_store() {
    for (feed, path) in FEEDS
        .into_iter()
        .zip(["/v1/streams/$all/records?seq_num=0", DURABLE])
    {
        let (store, [first, second]) = servers().await;
        store.hold(Operation::List, "catalog/");
        let read = async {
            store.seen(1, Operation::List, "catalog/").await;
            let answer = second
                .root("GET", path)
                .header("s2-basin", "test-basin")
                .send()
                .await;
            store.release();
            answer
        };
        let enable = first.put(feed).json(&json!({"history": false}));
        let (enabled, read) = tokio::join!(enable.send(), read);
        enabled.is(200);
        let text = read.is(503).text();
        assert!(
            text.contains("is still being enabled") && !text.contains("server log"),
            "{text}"
        );
    }
}

#[apply(simulated_test!)]
async fn wrong_settings_are_refused_and_left_out_ones_are_kept() {
    let (_, [client, _]) = servers().await;
    write(&client, "a", &["before"]).await;
    for feed in FEEDS {
        let put = async |settings: Value| client.put(feed).json(&settings).send().await;
        client
            .put(&feed.replace("test", "none"))
            .send()
            .await
            .refused(404, "basin_not_found", "none-basin");
        put(json!({"name": "a"}))
            .await
            .refused(409, "resource_already_exists", "`a`");
        put(json!({"name": ""}))
            .await
            .refused(400, "bad_json", "`name`");
        put(json!({"retention": {"age": 9}}))
            .await
            .refused(400, "bad_json", "retention_policy");
        put(json!({"bodys": false}))
            .await
            .refused(400, "bad_json", "bodies");
        put(age(0))
            .await
            .refused(422, "invalid", "at least 1 second");
        put(json!({"name": "log", "history": true, "bodies": false}))
            .await
            .is(200);
        put(json!({"bodies": true}))
            .await
            .refused(409, "resource_already_exists", "`bodies`");
        put(age(9_000_000)).await.is(200);
        assert_eq!(
            put(json!({})).await.json()["retention_policy"]["age"],
            9_000_000
        );
    }
    assert_eq!(
        events(&client.read("log", "seq_num=0").await.json()),
        ["0 created a", "1 reference a"]
    );
}

#[apply(simulated_test!)]
async fn clients_cannot_change_or_fork_a_feed() {
    let (_, clients) = with_feeds(json!({})).await;
    write(&clients[0], "a", &["1"]).await;
    for client in clients {
        for call in [
            client
                .post("/streams/$all/records")
                .json(&json!({"records": [{"body": "x"}]})),
            client
                .post("/streams/$all/records")
                .json(&json!({"records": [{}], "match_seq_num": 9})),
            client.patch("/streams/$all").json(&age(1)),
            client.put("/streams/$all").json(&age(1)),
            client.delete("/streams/$all"),
            client.root("POST", DURABLE).json(&json!(1)),
            client.root("POST", DURABLE).header("stream-closed", "true"),
            client
                .root("PUT", DURABLE)
                .header("content-type", "application/json"),
            client
                .root("PUT", &format!("{DURABLE}/snapshot/{:016}", 0))
                .body("state"),
            client
                .root("PUT", "/ds/test-basin/fork")
                .header("stream-forked-from", DURABLE),
            client.root("DELETE", DURABLE),
        ] {
            let request = format!("{call:?}");
            let answer = call.send().await;
            assert_eq!(answer.status, 403, "{request:.600}: {}", answer.text());
            answer.refused(403, "permission_denied", "feed");
        }
        frames::refused(client.append_call("$all"))
            .await
            .refused(403, "permission_denied", "feed");
        assert_eq!(client.tail("$all").await, 2);
    }
}

#[tokio::test]
async fn a_protection_keeps_the_events_and_changes_are_logged() {
    let server = ServerOptions::on("memory:")
        .flag("--log-format", "json")
        .start();
    let client = Client::with_basin_on(&server, "test-basin").await;
    client.root("PUT", "/ds/test-basin").send().await.is(201);
    for feed in FEEDS {
        let protect = |on: bool| {
            client
                .put(&feed.replace("feed", "protection"))
                .json(&json!({"protected": on}))
        };
        protect(true).send().await.is(200);
        for secs in [100, 100, 200] {
            client.put(feed).json(&age(secs)).send().await.is(200);
        }
        client.put(feed).json(&age(199)).send().await.refused(
            403,
            "permission_denied",
            "is protected",
        );
        client
            .delete(feed)
            .send()
            .await
            .refused(403, "permission_denied", "is protected");
        protect(false).send().await.is(200);
        client.delete(feed).send().await.is(204);
    }
    eventually("the last line", async || {
        server.log().matches("remove-feed").count() == 4
    })
    .await;
    let log = server.log();
    let lines = log
        .lines()
        .filter(|line| line.contains("-feed\""))
        .map(|line| serde_json::from_str(line).unwrap());
    let lines: Vec<_> = lines
        .map(|line: Value| super::words([&line["action"], &line["outcome"], &Value::Null]))
        .collect();
    let done = "configure-feed done";
    let refused = "configure-feed refused";
    assert_eq!(
        lines,
        [
            done,
            done,
            refused,
            "remove-feed refused",
            "remove-feed done"
        ]
        .repeat(2)
    );
}

#[apply(simulated_test!)]
async fn a_new_feed_of_a_basin_needs_a_retention_unless_the_basin_names_one() {
    let (_, [client, _]) = servers().await;
    let [feed, _] = FEEDS;
    let no_default = json!({"default_stream_config": null});
    let patch = client.patch("/basins/test-basin").json(&no_default);
    patch.send().await.is(200);
    let answer = client.put(feed).send().await;
    answer.refused(422, "invalid", "`retention_policy`");
    client.get(feed).send().await.is(404);

    client.put(feed).json(&age(60)).send().await.is(200);
    let existing = client.put(feed).send().await.is(200).json();
    assert_eq!(existing["retention_policy"]["age"], 60);
}

#[apply(simulated_test!)]
async fn a_new_feed_of_a_basin_with_streams_must_say_whether_it_wants_their_history() {
    let (_, [client, other]) = servers().await;
    let [feed, _] = FEEDS;
    client.append_bodies("a", &["before"]).await;
    for (history, count) in [(true, 2), (false, 0)] {
        for silent in [json!({}), age(60), json!({"history": null})] {
            let answer = other.put(feed).json(&silent).send().await;
            answer.refused(422, "invalid", "needs `history`");
            client.get(feed).send().await.is(404);
        }
        let enable = client.put(feed).json(&json!({"history": history}));
        enable.send().await.is(200);
        let existing = other.put(feed).json(&age(60)).send().await.is(200);
        assert_eq!(existing.json()["history"], history);
        assert_eq!(client.tail("$all").await, count);
        client.delete(feed).send().await.is(204);
    }

    // Neither a deleted stream nor a removed feed has a history.
    client.delete("/streams/a").send().await.is(202);
    other.put(feed).send().await.is(200);
}

#[apply(simulated_test!)]
async fn a_new_feed_of_a_bucket_with_streams_must_say_whether_it_wants_their_history() {
    let (_, [client, _]) = servers().await;
    let feed = "/buckets/chats/feed";
    let message = client.put("/stream/chats/1").json(&json!("hello"));
    message.send().await.is(201);
    let silent = || client.put(feed).json(&json!({})).send();
    silent().await.refused(422, "invalid", "needs `history`");
    client.get(feed).send().await.is(404);
    let enable = client.put(feed).json(&json!({"history": true}));
    enable.send().await.is(200);
    assert_eq!(silent().await.is(200).json()["history"], true);
}

#[apply(simulated_test!)]
async fn the_stream_of_a_feed_that_is_enabled_meanwhile_is_no_history() {
    let (store, [first, second]) = servers().await;
    let [feed, _] = FEEDS;
    store.inject(Operation::List, "catalog/", 1, Fault::Delay(SLOW_LIST));
    let overtake = async {
        sleep(SLOW_LIST / 2).await;
        second.put(feed).send().await
    };
    let (slow, fast) = tokio::join!(first.put(feed).send(), overtake);
    assert_eq!(slow.is(200).json(), fast.is(200).json());
}
