//! Filtered reads, and expired positions.

use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{DURABLE, events, messages, next_offset, read_durable, with_feeds, write, write_after};
use crate::support::client::{Client, Events};

/// Two servers whose feeds have six events.
async fn filled() -> [Client; 2] {
    let (_, clients) = with_feeds(json!({})).await;
    for (stream, body) in [("a", "w"), ("b", "x"), ("a", "y"), ("b", "z")] {
        write(&clients[0], stream, &[body]).await;
        // Events get the timestamp of their collection.
        clients[0].tail("$all").await;
    }
    clients
}

async fn follow_durable(client: &Client, query: &str) -> Events {
    client
        .root("GET", &format!("{DURABLE}?live=sse&{query}"))
        .events()
        .await
}

#[apply(simulated_test!)]
async fn a_filter_keeps_the_positions_and_limits_count_its_matches() {
    let [_, client] = filled().await;
    let until = &client.read("$all", "seq_num=4").await.json()["records"][0]["timestamp"];
    for (query, expected) in [
        (
            "prefix=a",
            &["0 created a", "1 record a w", "4 record a y", "5 progress"][..],
        ),
        (
            "prefix=b&types=record,deleted",
            &["3 record b x", "5 record b z"],
        ),
        (
            "types=created",
            &["0 created a", "2 created b", "5 progress"],
        ),
        ("prefix=c", &["5 progress"]),
        ("prefix=b&count=2", &["2 created b", "3 record b x"]),
        (
            "prefix=a&types=record&bytes=200",
            &["1 record a w", "3 progress"],
        ),
        (
            &format!("prefix=a&until={until}"),
            &["0 created a", "1 record a w", "3 progress"],
        ),
    ] {
        let query = format!("seq_num=0&wait=0&{query}");
        let read = client.read("$all", &query).await;
        assert_eq!(events(&read.json()), expected, "{query}");
        let followed = client.follow("$all", &query).await.rest().await;
        assert_eq!(
            (followed[0].json(), &*followed[1].data),
            (read.json(), "[DONE]"),
            "{query}"
        );
        let framed = client.read_session("$all", &query).await.records().await;
        assert!(
            framed
                .records
                .iter()
                .map(|record| record.seq_num)
                .eq(read.seq_nums()),
            "{query}"
        );
    }
    let read = read_durable(&client, "prefix=a&types=record").await;
    assert_eq!(messages(&read.json()), ["record a w", "record a y"]);
    assert_eq!(
        (next_offset(&read), &*read.header("stream-up-to-date")),
        (6, "true")
    );
    assert_eq!(
        [read.header("etag"), read.header("cache-control")],
        ["", "no-store"]
    );
    let read = read_durable(&client, "prefix=b&max-bytes=1").await;
    assert_eq!((messages(&read.json()).len(), next_offset(&read)), (1, 3));
    let records = client
        .get("/buckets/test-basin/streams/$all/records?seq_num=0&prefix=a")
        .send()
        .await;
    assert_eq!(records.seq_nums(), [0, 1, 4, 5]);
}

#[apply(simulated_test!)]
async fn a_wrong_filter_is_an_error_for_a_feed_and_ignored_for_other_streams() {
    let [client, _] = filled().await;
    for (query, part) in [
        ("types=records", "`types`"),
        ("types=", "`types`"),
        ("type=record", "`types`"),
        ("prefix=a&prefix=b", "once"),
    ] {
        client
            .read("$all", &format!("seq_num=0&{query}"))
            .await
            .refused(422, "invalid", part);
        read_durable(&client, query)
            .await
            .refused(400, "bad_request", part);
        assert_eq!(
            client
                .read("a", &format!("seq_num=0&{query}"))
                .await
                .bodies(),
            ["w", "y"]
        );
    }
    assert_eq!(
        client
            .root("GET", "/ds/test-basin/a?prefix=b")
            .send()
            .await
            .json(),
        json!(["w", "y"])
    );
}

#[apply(simulated_test!)]
async fn only_a_match_ends_a_wait_early() {
    let [writer, client] = filled().await;
    let wait = async |from: u64| {
        let began = Instant::now();
        let records = format!("seq_num={from}&prefix=a&wait=15");
        let durable = format!("offset={from:016x}&prefix=a&live=long-poll");
        let durable = client.root("GET", &format!("{DURABLE}?{durable}")).open();
        let records = async {
            (
                events(&client.read("$all", &records).await.json()),
                began.elapsed().as_secs(),
            )
        };
        let (records, durable) = tokio::join!(records, durable);
        let durable = durable.unwrap();
        (
            records,
            format!(
                "{} {:?}",
                durable.status().as_u16(),
                durable.headers()["stream-next-offset"]
            ),
        )
    };
    let (((records, _), durable), (), ()) = tokio::join!(
        wait(5),
        write_after(2, &writer, "b", "no"),
        write_after(6, &writer, "a", "yes")
    );
    assert_eq!(records, ["7 record a yes"]);
    assert_eq!(durable, r#"200 "0000000000000008""#);
    let ((records, durable), ()) = tokio::join!(wait(8), write_after(9, &writer, "b", "no"));
    assert_eq!(records, (vec!["8 progress".to_owned()], 15));
    assert_eq!(durable, r#"204 "0000000000000009""#);
}

#[apply(simulated_test!)]
async fn followers_learn_their_position_and_resume_with_the_remaining_count() {
    let [writer, client] = filled().await;
    let mut records = client.follow("$all", "prefix=a&count=1&wait=60").await;
    let mut durable = follow_durable(&client, "offset=now&prefix=a").await;
    durable.next().await.unwrap();
    write(&writer, "b", &["no"]).await;
    let progress = records.next_but_pings().await.unwrap();
    assert_eq!(
        (events(&progress.json()), progress.position()),
        (vec!["6 progress".to_owned()], "6,0,0")
    );
    assert_eq!(
        durable.next().await.unwrap().json()["streamNextOffset"],
        "0000000000000007"
    );
    write(&writer, "a", &["yes"]).await;
    let resumed = client
        .get("/streams/$all/records?prefix=a&count=1")
        .header("last-event-id", &progress.id);
    for mut follower in [records, resumed.events().await] {
        assert_eq!(
            events(&follower.next_but_pings().await.unwrap().json()),
            ["7 record a yes"]
        );
        assert_eq!(follower.next().await.unwrap().data, "[DONE]");
    }
    assert_eq!(
        messages(&durable.next().await.unwrap().json()),
        ["record a yes"]
    );
}

/// Both filters yield events with the same first position, last position and number of records.
#[apply(simulated_test!)]
async fn followers_with_different_filters_do_not_share_large_events() {
    let [client, _] = filled().await;
    write(&client, "a", &[&"x".repeat(20_000)]).await;
    write(&client, "ab", &["other"]).await;
    client.delete("/streams/ab").send().await.is(202);
    client
        .root("DELETE", "/ds/test-basin/ab")
        .send()
        .await
        .is(204);
    write(&client, "b", &["last"]).await;
    for kind in ["created", "deleted"] {
        let mut follower = client
            .follow("$all", &format!("seq_num=6&types=record,{kind}"))
            .await;
        assert!(follower.next().await.unwrap().data.contains(kind));
    }
    for kind in ["created", "deleted"] {
        let mut follower =
            follow_durable(&client, &format!("offset={:016}&types=record,{kind}", 6)).await;
        assert!(follower.next().await.unwrap().data.contains(kind));
    }
}

#[apply(simulated_test!)]
async fn a_response_looks_at_a_limited_number_of_events() {
    let (_, [client, _]) = with_feeds(json!({})).await;
    for _ in 0..17 {
        write(&client, "a", &["x"; 1_000]).await;
    }
    write(&client, "b", &["found"]).await;
    assert_eq!(client.tail("$all").await, 17_003);
    assert_eq!(
        next_offset(&client.root("HEAD", DURABLE).send().await),
        17_003
    );
    let read = client
        .read("$all", "seq_num=0&prefix=b&wait=10")
        .await
        .json();
    assert_eq!(
        (events(&read), read.get("tail")),
        (vec!["15999 progress".to_owned()], None)
    );
    assert_eq!(
        client
            .read("$all", "seq_num=16000&prefix=b")
            .await
            .seq_nums(),
        [17_001, 17_002]
    );
    assert_eq!(
        client
            .read("$all", "seq_num=0&types=record")
            .await
            .seq_nums()
            .len(),
        1_000
    );
    let read = read_durable(&client, "offset=-1&prefix=b&live=long-poll")
        .await
        .is(200);
    assert_eq!(
        (
            &*read.text(),
            next_offset(&read),
            &*read.header("stream-up-to-date")
        ),
        ("[]", 16_000, "")
    );
}

#[apply(simulated_test!)]
async fn a_reader_can_tell_that_its_position_has_expired() {
    let (_, [client, _]) = with_feeds(json!({"retention_policy": {"age": 60}})).await;
    write(&client, "a", &["old"]).await;
    assert_eq!(
        (
            client.tail("$all").await,
            next_offset(&read_durable(&client, "").await)
        ),
        (2, 2)
    );
    sleep(Duration::from_secs(100)).await;
    for _ in ["all have expired", "some have expired"] {
        assert_eq!(
            events(&client.read("$all", "seq_num=0&prefix=").await.json()),
            ["1 expired"]
        );
        for query in [
            "",
            "live=long-poll",
            "live=sse",
            "prefix=b",
            "prefix=b&live=sse",
        ] {
            let read = read_durable(&client, &format!("offset={:016}&{query}", 1)).await;
            read.refused(410, "trimmed", "0000000000000002");
        }
        write(&client, "a", &["new"]).await;
    }
    assert_eq!(client.read("$all", "seq_num=0").await.seq_nums(), [2, 3]);
    assert_eq!(
        messages(&read_durable(&client, "offset=-1").await.json()),
        ["record a new"; 2]
    );
    let followed = client
        .follow("$all", "seq_num=0&prefix=a&count=1")
        .await
        .rest()
        .await;
    assert_eq!(
        [0, 1].map(|at| events(&followed[at].json())),
        [["1 expired"], ["2 record a new"]]
    );
}
