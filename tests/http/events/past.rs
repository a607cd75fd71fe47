//! Reads that begin or end at a time.

use std::time::Duration;

use serde_json::{Value, json};

use super::losses::trim;
use super::{EVENTS, get, page, positions, server};
use crate::support::client::Client;

/// Appends an event of type `a` for each timestamp. They are large, so that most of them lie in chunks.
async fn fill(client: &Client, timestamps: &[u64]) {
    for timestamp in timestamps {
        let headers = json!([["type", "a"]]);
        let record =
            json!({"timestamp": timestamp, "headers": headers, "body": "x".repeat(40_000)});
        client
            .append("s", json!({"records": [record]}))
            .await
            .is(200);
    }
}

#[apply(simulated_test!)]
async fn until_ends_a_read_before_the_first_event_of_that_time() {
    let client = server().await;
    assert_eq!(page(&client, "until=5").await["head"], Value::Null);
    fill(&client, &[10, 20, 20, 30]).await;
    for (query, expected, head) in [
        ("until=0", vec![], Value::Null),
        ("until=10", vec![], Value::Null),
        ("until=11", vec![0], json!(0)),
        ("until=20", vec![0], json!(0)),
        ("until=21", vec![0, 1, 2], json!(2)),
        ("until=31", vec![0, 1, 2, 3], json!(3)),
        ("until=21&type=b", vec![], json!(2)),
        ("until=21&after=0", vec![1, 2], json!(2)),
        ("until=21&before=2", vec![0, 1], json!(1)),
        ("until=21&before=4", vec![0, 1, 2], json!(2)),
        ("until=21&backwards=true", vec![2, 1, 0], json!(2)),
    ] {
        let found = page(&client, query).await;
        assert_eq!(
            (positions(&found), &found["head"]),
            (expected, &head),
            "{query}"
        );
        assert_eq!(found["has_more"], false, "{query}");
    }
    let first = page(&client, "until=21&limit=2").await;
    assert_eq!(
        (&first["next"], &first["has_more"]),
        (&json!(1), &json!(true))
    );
}

#[apply(simulated_test!)]
async fn from_time_begins_a_read_at_the_first_event_of_that_time() {
    let client = server().await;
    assert_eq!(page(&client, "from_time=5").await["next"], Value::Null);
    fill(&client, &[10, 20, 20, 30]).await;
    for (query, expected) in [
        ("from_time=0", vec![0, 1, 2, 3]),
        ("from_time=10", vec![0, 1, 2, 3]),
        ("from_time=11", vec![1, 2, 3]),
        ("from_time=20", vec![1, 2, 3]),
        ("from_time=31", vec![]),
        ("from_time=20&type=b", vec![]),
        ("from_time=20&after=-1", vec![1, 2, 3]),
        ("from_time=20&after=1", vec![2, 3]),
        ("from_time=30&after=0", vec![3]),
        ("from_time=20&until=30", vec![1, 2]),
        ("from_time=30&until=20", vec![]),
        ("from_time=20&backwards=true", vec![3, 2, 1]),
        ("from_time=20&backwards=true&before=3", vec![2, 1]),
    ] {
        let found = page(&client, query).await;
        assert_eq!(positions(&found), expected, "{query}");
        assert_eq!(found["has_more"], false, "{query}");
    }
    // The clients find the position of a time in this way.
    assert_eq!(page(&client, "from_time=30&before=0").await["next"], 2);
}

#[apply(simulated_test!)]
async fn from_time_needs_an_earlier_event_once_the_stream_has_lost_its_start() {
    let client = server().await;
    fill(&client, &[10, 20, 20, 30]).await;
    trim(&client, "AAAAAAAAAAI=").await;
    for query in [
        "from_time=0",
        "from_time=20",
        "from_time=20&after=0",
        "from_time=20&backwards=true&limit=1",
        "from_time=20&before=0&limit=1",
    ] {
        let refused = get(&client, query).await.is(409).json();
        assert_eq!(refused["code"], "events_gone", "{query}");
        assert_eq!(refused["oldest"], 2, "{query}");
    }
    for (query, expected) in [
        ("from_time=21", vec![3]),
        ("from_time=21&after=-1", vec![3]),
        ("from_time=21&after=0", vec![3]),
        ("from_time=20&after=1", vec![2, 3]),
    ] {
        let found = page(&client, &format!("type=a&{query}")).await;
        assert_eq!(positions(&found), expected, "{query}");
    }
}

#[apply(simulated_test!)]
async fn a_period_after_the_last_event_is_empty_although_all_events_have_expired() {
    let client = server().await;
    let config = json!({"retention_policy": {"age": 20}});
    client.put("/streams/s").json(&config).send().await.is(201);
    fill(&client, &[10, 20]).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    for rest in ["", "&after=-1", "&after=0", "&backwards=true", "&before=0"] {
        let found = page(&client, &format!("from_time=21{rest}")).await;
        assert_eq!(found["events"], json!([]), "{rest}");
    }
    let refused = get(&client, "from_time=20").await;
    refused.refused(409, "events_gone", "`after` must be at least 1");
    fill(&client, &[30]).await;
    assert_eq!(positions(&page(&client, "from_time=20&after=1").await), [2]);
}

#[apply(simulated_test!)]
async fn a_time_is_refused_where_it_would_mislead() {
    let client = server().await;
    fill(&client, &[10]).await;
    let enable = client
        .put("/basins/test-basin/feed")
        .json(&json!({"history": false, "retention_policy": {"age": 604_800}}));
    enable.send().await.is(200);
    for name in ["until", "from_time"] {
        let quoted = format!("`{name}`");
        for other in ["state=sum", "wait=1"] {
            let combined = get(&client, &format!("{name}=5&{other}")).await;
            combined.refused(422, "invalid", &quoted);
        }
        let date = get(&client, &format!("{name}=2026-03-31")).await;
        date.refused(400, "bad_query", "milliseconds since 1970");
        let follow = client.get(&format!("{EVENTS}?{name}=5"));
        let follow = follow.header("accept", "text/event-stream");
        follow.send().await.refused(422, "invalid", &quoted);
        let of_feed = client.get(&format!("/streams/$all/events?{name}=5"));
        of_feed.send().await.refused(422, "invalid", "collected");
    }
}

#[apply(simulated_test!)]
async fn until_in_another_unit_is_refused_with_that_unit() {
    let client = server().await;
    for timestamps in [&[][..], &[1_600_000_000_000]] {
        fill(&client, timestamps).await;
        for (query, cause) in [
            ("until=1700000000", "like seconds"),
            (
                "from_time=1700000000",
                "`from_time` must be in milliseconds",
            ),
            ("until=1700000000000000", "like microseconds"),
            ("until=1700000000000000000", "like nanoseconds"),
        ] {
            get(&client, query).await.refused(422, "invalid", cause);
        }
    }
    // The largest dates and numbers of the usual languages stand for no bound.
    for until in [
        1_700_000_000_000,
        253_402_300_799_999,
        999_999_999_999_999,
        (1 << 53) - 1,
        u64::MAX / 2,
        u64::MAX,
    ] {
        let found = page(&client, &format!("until={until}")).await;
        assert_eq!(positions(&found), [0]);
    }
    assert!(positions(&page(&client, "until=0").await).is_empty());
}

#[apply(simulated_test!)]
async fn until_may_have_the_unit_that_the_writers_have_chosen() {
    let client = server().await;
    fill(&client, &[1_600_000_000, 1_700_000_000]).await;
    assert_eq!(positions(&page(&client, "until=1700000000").await), [0]);
}
