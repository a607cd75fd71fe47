//! A read is complete, or it fails.

use std::time::Duration;

use leat::store::{Store, list_all};
use serde_json::json;

use super::{EVENTS, add, event, get, page, positions, post, server, servers};
use crate::support::client::{Client, records};

pub(super) async fn trim(client: &Client, base64_position: &str) {
    let trim = json!({"records": [{"headers": [["", "dHJpbQ=="]], "body": base64_position}]});
    client
        .post(&records("s"))
        .header("s2-format", "base64")
        .json(&trim)
        .send()
        .await
        .is(200);
    // A trim takes effect after ten seconds.
    tokio::time::sleep(Duration::from_secs(11)).await;
}

#[apply(simulated_test!)]
async fn a_page_from_an_outdated_process_has_all_events_before_its_bound() {
    for (query, expected) in [
        ("backwards=true&before=3", [2, 1, 0]),
        ("before=3", [0, 1, 2]),
    ] {
        let (_, [outdated, writer]) = servers().await;
        add(&writer, "a", &[]).await;
        page(&outdated, "").await;
        for _ in 0..4 {
            add(&writer, "a", &[]).await;
        }
        assert_eq!(
            positions(&page(&outdated, &format!("{query}&max_age_ms=60000")).await),
            expected
        );
    }
}

#[apply(simulated_test!)]
async fn a_read_that_would_have_a_gap_is_a_conflict() {
    let client = server().await;
    get(&client, "after=0")
        .await
        .refused(409, "beyond_end", "only 0 positions");
    get(&client, "history=0000000000000000")
        .await
        .refused(409, "other_history", "");
    for _ in 0..4 {
        add(&client, "a", &[]).await;
    }
    let slice = page(&client, "after=9&limit=10").await;
    assert_eq!(
        (positions(&slice), &slice["head"], &slice["next"]),
        (vec![], &json!(3), &json!(9))
    );
    let history = slice["history"].as_str().unwrap();
    for query in [
        "after=4",
        "after=4&limit=10&wait=60",
        &format!("after=4&limit=10&history={history}"),
    ] {
        get(&client, query)
            .await
            .refused(409, "beyond_end", "only 4 positions");
    }
    get(&client, "history=0000000000000000")
        .await
        .refused(409, "other_history", "");
    assert_eq!(page(&client, "after=3").await["head"], 3);

    trim(&client, "AAAAAAAAAAI=").await;
    let follow = client
        .get(EVENTS)
        .header("accept", "text/event-stream")
        .header("last-event-id", "0");
    follow.send().await.refused(409, "events_gone", "");
    for query in ["after=0", "after=0&backwards=true"] {
        assert_eq!(
            get(&client, query)
                .await
                .refused(409, "events_gone", "at least 1")
                .json()["oldest"],
            2
        );
    }
    for (query, expected) in [
        ("", &[2, 3][..]),
        ("after=1", &[2, 3]),
        ("after=0&backwards=true&limit=1", &[3]),
    ] {
        assert_eq!(positions(&page(&client, query).await), expected, "{query}");
    }
}

#[apply(simulated_test!)]
async fn a_follower_cannot_resume_in_another_history() {
    let client = server().await;
    add(&client, "old", &[]).await;
    add(&client, "old", &[]).await;
    let id = client.get(EVENTS).events().await.next().await.unwrap().id;
    client.delete("/streams/s").send().await.is(202);
    let resume = |id: &str| {
        client
            .get(EVENTS)
            .header("accept", "text/event-stream")
            .header("last-event-id", id)
    };
    add(&client, "new", &[]).await;
    resume("1").send().await.refused(409, "beyond_end", "");
    for _ in 0..3 {
        add(&client, "new", &[]).await;
    }
    resume(&id).send().await.refused(409, "other_history", "");
}

#[apply(simulated_test!)]
async fn a_stream_that_has_lost_its_manifest_does_not_count_as_empty() {
    // The manifest has the short event, and a chunk the long one.
    for data in [String::new(), "x".repeat(50_000)] {
        let (store, [writer, other]) = servers().await;
        let booking = json!({"events": [{"type": "booked", "data": data}], "condition": {}});
        post(&writer, booking.clone()).await.is(200);
        for manifest in list_all(&store, "manifest/".to_owned()).await.unwrap() {
            store.delete(&manifest.key).await.unwrap();
        }
        let check = async || {
            for client in [&writer, &other] {
                get(client, "").await.refused(500, "storage", "leat repair");
                post(client, booking.clone())
                    .await
                    .refused(500, "storage", "leat repair");
            }
        };
        check().await;
        // An application that creates its stream whenever it starts must not hide the loss.
        other.put("/streams/s").send().await.is(201);
        other
            .put("/streams/s/index")
            .send()
            .await
            .refused(500, "storage", "leat repair");
        check().await;
        other.append_bodies("s", &["plain"]).await;
        check().await;
    }
}

#[apply(simulated_test!)]
async fn a_deleted_stream_counts_as_empty_and_a_missing_feed_does_not() {
    let client = server().await;
    add(&client, "a", &[]).await;
    client.delete("/streams/s").send().await.is(202);
    assert_eq!(page(&client, "").await["events"], json!([]));
    get(&client, "stream=orders")
        .await
        .refused(404, "stream_not_found", "`s`");
    assert_eq!(
        post(&client, json!({"events": [event("a", &[])]}))
            .await
            .is(200)
            .json()["first"],
        0
    );
}

#[apply(simulated_test!)]
async fn positions_of_another_history_are_not_erased() {
    let client = server().await;
    add(&client, "old", &[]).await;
    let former = page(&client, "").await["history"].take();
    client.delete("/streams/s").send().await.is(202);
    add(&client, "new", &[]).await;
    let erase = async |history: serde_json::Value| {
        let body = json!({"positions": [0], "history": history});
        client.post("/streams/s/erase").json(&body).send().await
    };
    erase(former)
        .await
        .refused(409, "other_history", "another `history`");
    let mut current = page(&client, "").await;
    assert_eq!(current["events"][0].get("erased"), None);
    assert_eq!(
        erase(current["history"].take()).await.is(200).json()["records"],
        1
    );
}
