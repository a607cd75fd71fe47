//! Requests of people who come from other event stores.

use serde_json::json;

use crate::support::client::{Client, unique};

#[tokio::test]
async fn the_fields_of_other_event_stores_are_refused_with_ours() {
    let client = Client::with_stream("s").await;
    for (append, advice) in [
        (
            json!({"records": [{"headers": [["a", "b"]], "data": {"n": 1}}]}),
            "use `body`",
        ),
        (
            json!({"records": [{"body": "x", "type": "placed"}]}),
            "`headers`",
        ),
        (
            json!({"records": [{"body": "x", "eventId": "1"}]}),
            "`headers`",
        ),
        (
            json!({"records": [{"body": "x", "expectedRevision": 1}]}),
            "`match_seq_num`",
        ),
        (
            json!({"records": [{"body": "x"}], "expected_version": -1}),
            "`match_seq_num`",
        ),
        (
            json!({"records": [{"body": "x"}], "condition": {"after": 1}}),
            "`match_seq_num`",
        ),
        (json!({"events": [{"type": "t"}]}), "/events`"),
        (
            json!({"records": [{"body": {"n": 1}}]}),
            "send JSON as a string",
        ),
        (
            json!({"records": [{"headers": {"a": "b"}}]}),
            "headers are pairs",
        ),
    ] {
        client
            .append("s", append)
            .await
            .refused(400, "bad_json", advice);
    }
    for name in ["expectedVersion", "match_seq_num"] {
        let append = client
            .post(&format!("/streams/s/records?{name}=3"))
            .json(&json!({"records": [{}]}));
        append
            .send()
            .await
            .refused(400, "bad_query", "beside `records`");
    }
    let events = json!({"events": [{"type": "t"}], "expected_version": 3});
    client
        .post("/streams/s/events")
        .json(&events)
        .send()
        .await
        .refused(400, "bad_json", "`condition`");
    assert_eq!(client.tail("s").await, 0);
}

#[tokio::test]
async fn the_headers_of_other_event_stores_are_refused_with_our_conditions() {
    let client = Client::with_stream("s").await;
    let records = || {
        client
            .post("/streams/s/records")
            .json(&json!({"records": [{}]}))
    };
    for name in [
        "If-Match",
        "If-None-Match",
        "ES-ExpectedVersion",
        "Kurrent-ExpectedVersion",
    ] {
        for (call, advice) in [
            (records(), "`match_seq_num`"),
            (
                client
                    .post("/streams/s/events")
                    .json(&json!({"events": [{"type": "t"}]})),
                "`condition`",
            ),
            (client.delete("/streams/s"), "cannot have a condition"),
        ] {
            call.header(name, "3")
                .send()
                .await
                .refused(400, "bad_header", advice);
        }
    }
    records()
        .header("ES-EventType", "t")
        .send()
        .await
        .refused(400, "bad_header", "`headers`");
    assert_eq!(client.tail("s").await, 0);
    let durable = format!("/stream/{}/s", unique("chats"));
    client.put(&durable).json(&json!([])).send().await.is(201);
    let append = client
        .post(&durable)
        .json(&json!(1))
        .header("ES-ExpectedVersion", "3");
    append
        .send()
        .await
        .refused(400, "bad_request", "`if-match`");
}

#[tokio::test]
async fn what_asks_for_nothing_is_still_ignored() {
    let client = Client::with_stream("s").await;
    let append = json!({"records": [{"body": "x", "seq_num": 7, "data": null, "tags": [], "metadata": {}, "new": 1}], "expected_version": "any", "condition": null});
    client
        .post("/streams/s/records?trace=1")
        .header("ES-ExpectedVersion", "-2")
        .json(&append)
        .send()
        .await
        .is(200);
    let read = client
        .get("/streams/s/records?seq_num=0")
        .header("If-None-Match", "\"a\"");
    assert_eq!(read.send().await.is(200).bodies(), ["x"]);
    client
        .delete("/streams/s")
        .header("If-Match", "*")
        .send()
        .await
        .is(202);
}

#[tokio::test]
async fn errors_name_the_way_out() {
    let client = Client::new().await;
    let bucket = unique("chats");
    client
        .put(&format!("/stream/{bucket}/other"))
        .send()
        .await
        .is(201);
    let basin = format!("/basins/{}", client.basin);
    let feed = |history: bool| {
        client
            .put(&format!("{basin}/feed"))
            .json(&json!({"history": history, "retention_policy": {"infinite": {}}}))
    };
    let both = json!({"retention_policy": {"age": 1, "infinite": {}}});
    for (call, status, advice) in [
        (
            client.get("/streams/$all/records?seq_num=0"),
            404,
            "`PUT /v1/basins/{basin}/feed`",
        ),
        (
            client.get(&format!("/stream/{bucket}/$all")),
            404,
            "`PUT /v1/buckets/{bucket}/feed`",
        ),
        (
            client
                .post("/streams/s/records")
                .json(&json!({"records": [{}]})),
            404,
            "`create_stream_on_append`",
        ),
        (
            client
                .post("/streams/s/events")
                .json(&json!({"events": [{"type": "t"}]})),
            404,
            "`create_stream_on_append`",
        ),
        (
            client.post(&format!("/stream/{bucket}/s")).json(&json!(1)),
            404,
            "create it with `PUT`",
        ),
        (
            client.get(&format!("{basin}/streams/s/records")),
            404,
            "use `/v1/streams/s/records`, name the basin",
        ),
        (
            client.put("/streams/s").json(&both),
            400,
            "give either `age` or `infinite`",
        ),
    ] {
        let text = call.send().await.is(status).text();
        assert!(text.contains(advice), "{text}");
    }
    client
        .patch(&basin)
        .json(&json!({"create_stream_on_append": true}))
        .send()
        .await
        .is(200);
    client.get("/streams/$all/events").send().await.refused(
        404,
        "stream_not_found",
        "enable the feed",
    );
    feed(false).send().await.is(200);
    feed(true)
        .send()
        .await
        .refused(409, "resource_already_exists", "`DELETE` on this path");
}

#[tokio::test]
async fn protecting_a_basin_that_forgets_gives_a_warning() {
    let client = Client::new().await;
    let basin = format!("/basins/{}", client.basin);
    let protect = async || {
        client
            .put(&format!("{basin}/protection"))
            .json(&json!({"protected": true}))
            .send()
            .await
            .is(200)
            .text()
    };
    let infinite = json!({"retention_policy": {"infinite": {}}});
    assert!(
        protect()
            .await
            .contains("records by default after 7 days: to keep them, run `leat retention")
    );
    let week = json!({"history": false, "retention_policy": {"age": 604_800}});
    let enable = client.put(&format!("{basin}/feed")).json(&week);
    enable.send().await.is(200);
    client
        .patch(&basin)
        .json(&json!({"default_stream_config": infinite}))
        .send()
        .await
        .is(200);
    assert!(
        protect()
            .await
            .contains("protection, the feed deletes its events after 7 days")
    );
    client
        .put(&format!("{basin}/feed"))
        .json(&infinite)
        .send()
        .await
        .is(200);
    assert_eq!(protect().await, r#"{"protected":true}"#);
}

#[tokio::test]
async fn the_first_page_says_what_leat_is() {
    let page = Client::bare().root("GET", "/").send().await.is(200).text();
    assert!(
        page.contains("\nA serverless event store and stream store on an object-store bucket\n"),
        "{page}"
    );
}

#[tokio::test]
async fn an_idempotency_key_is_refused_where_it_would_not_prevent_a_duplicate() {
    let client = Client::with_stream("s").await;
    for name in ["Idempotency-Key", "X-Idempotency-Key"] {
        for (route, body, advice) in [
            ("records", json!({"records": [{}]}), "`match_seq_num`"),
            ("events", json!({"events": [{"type": "t"}]}), "an `id`"),
        ] {
            let call = client.post(&format!("/streams/s/{route}")).json(&body);
            let answer = call.header(name, "k").send().await;
            answer.refused(400, "bad_header", advice);
        }
    }
    assert_eq!(client.tail("s").await, 0);

    // Any sender of webhooks may post to a Durable Stream.
    let durable = format!("/stream/{}/s", unique("chats"));
    client.put(&durable).json(&json!([])).send().await.is(201);
    let append = client.post(&durable).json(&json!(1));
    append.header("Idempotency-Key", "k").send().await.is(204);
}
