//! `after=-1`, the position before the first event.

use std::time::Duration;

use serde_json::{Value, json};

use super::losses::trim;
use super::{EVENTS, add, event, get, page, positions, post, server, servers};
use crate::support::client::{Answer, Call, Client};

async fn several(client: &Client, reads: Value) -> Answer {
    let query = client.post(&format!("{EVENTS}/query"));
    query.json(&json!({"reads": reads})).send().await
}

async fn append_after(client: &Client, after: Value) -> Answer {
    let body = json!({"events": [event("a", &[])], "condition": {"after": after}});
    post(client, body).await
}

fn resume(client: &Client, query: &str, id: &str) -> Call {
    client
        .get(&format!("{EVENTS}?{query}"))
        .header("last-event-id", id)
}

/// Saves the state `count` of all events that the stream has now.
async fn save_state(client: &Client) {
    let all = page(client, "").await;
    let state = json!({"name": "count", "query": [], "position": all["head"], "edition": all["edition"], "data": 1});
    let save = client.put("/streams/s/state").json(&state);
    save.send().await.is(204);
}

/// A server whose stream has the positions 2 and 3 left.
async fn trimmed() -> Client {
    let (_, [reader, writer]) = servers().await;
    for _ in 0..4 {
        add(&writer, "a", &[]).await;
    }
    assert_eq!(positions(&page(&reader, "after=-1").await), [0, 1, 2, 3]);
    trim(&writer, "AAAAAAAAAAI=").await;
    reader
}

#[apply(simulated_test!)]
async fn only_a_read_that_sends_minus_one_gets_it_in_place_of_null() {
    let client = server().await;
    let check = async || {
        for after in [json!(-1), Value::Null] {
            for others in ["", "&wait=1", "&limit=10000", "&state=count"] {
                let found = page(&client, &format!("after={after}{others}")).await;
                assert_eq!([&found["head"], &found["next"]], [&after, &after]);
            }
            let backwards = page(&client, &format!("after={after}&backwards=true")).await;
            assert_eq!(backwards["head"], after);
        }
        let reads = json!([{"query": [], "after": -1}, {"query": []}]);
        let found = several(&client, reads).await.is(200).json();
        assert_eq!(found["pages"][0]["head"], -1);
        assert_eq!(found["pages"][1].get("head"), Some(&Value::Null));
    };
    check().await;
    client.put("/streams/s").send().await.is(201);
    check().await;
    add(&client, "a", &[]).await;
    assert_eq!(page(&client, "after=-1").await, page(&client, "").await);
    assert_eq!(page(&client, "after=-1&before=0").await["next"], -1);
}

#[apply(simulated_test!)]
async fn a_read_of_the_whole_history_fails_after_a_trim() {
    let client = trimmed().await;
    for others in [
        "",
        "&tag=unused",
        "&limit=1",
        "&limit=10000",
        "&wait=60",
        "&before=1",
        "&backwards=true",
        "&backwards=true&before=3",
    ] {
        let answer = get(&client, &format!("after=-1{others}")).await;
        assert_eq!(answer.refused(409, "events_gone", "").json()["oldest"], 2);
    }
    let newest = page(&client, "after=-1&backwards=true&limit=1").await;
    assert_eq!(positions(&newest), [3]);

    let reads = json!([{"query": [], "after": -1}, {"query": []}]);
    let found = several(&client, reads).await.is(200).json();
    assert_eq!(found["pages"][0], Value::Null);
    assert_eq!(positions(&found["pages"][1]), [2, 3]);
}

#[apply(simulated_test!)]
async fn a_state_serves_the_whole_history_only_while_the_stream_has_it() {
    let client = server().await;
    add(&client, "a", &[]).await;
    save_state(&client).await;
    add(&client, "a", &[]).await;
    let found = page(&client, "after=-1&state=count").await;
    assert_eq!(found["state"]["position"], 0);
    assert_eq!(positions(&found), [1]);

    let client = trimmed().await;
    save_state(&client).await;
    assert_eq!(page(&client, "state=count").await["state"]["data"], 1);
    let answer = get(&client, "after=-1&state=count").await;
    answer.refused(409, "events_gone", "");
}

#[apply(simulated_test!)]
async fn a_follower_resumes_before_the_first_event_and_outlasts_a_trim_behind_it() {
    let client = server().await;
    client.put("/streams/s").send().await.is(201);
    let mut events = client.get(&format!("{EVENTS}?after=-1")).events().await;
    let empty = events.next().await.unwrap();
    let history = empty.json()["history"].take();
    assert_eq!(empty.id, format!("-1:{}", history.as_str().unwrap()));

    add(&client, "a", &[]).await;
    let mut events = resume(&client, "after=0", &empty.id).events().await;
    assert_eq!(positions(&events.next().await.unwrap().json()), [0]);
    trim(&client, "AAAAAAAAAAE=").await;
    add(&client, "a", &[]).await;
    loop {
        let found = positions(&events.next_but_pings().await.unwrap().json());
        if !found.is_empty() {
            assert_eq!(found, [2]);
            break;
        }
    }
}

#[apply(simulated_test!)]
async fn the_last_event_id_decides_whether_a_follower_needs_the_whole_history() {
    let client = trimmed().await;
    for (query, id) in [("after=-1", ""), ("", "-1"), ("after=2", "-1")] {
        let follow = resume(&client, query, id).header("accept", "text/event-stream");
        follow.send().await.refused(409, "events_gone", "");
    }
    let mut events = resume(&client, "after=-1", "2").events().await;
    assert_eq!(positions(&events.next().await.unwrap().json()), [3]);
}

#[apply(simulated_test!)]
async fn a_long_poll_gets_the_first_event_of_a_new_stream() {
    let (_, [reader, writer]) = servers().await;
    let write = async {
        tokio::time::sleep(Duration::from_secs(5)).await;
        add(&writer, "a", &[]).await;
    };
    let (found, ()) = tokio::join!(page(&reader, "after=-1&wait=60"), write);
    assert_eq!(positions(&found), [0]);
}

#[apply(simulated_test!)]
async fn a_condition_after_minus_one_covers_the_whole_stream() {
    let client = server().await;
    append_after(&client, json!(-1)).await.is(200);
    let conflict = append_after(&client, json!(-1)).await;
    assert_eq!(conflict.is(412).json()["position"], 0);
    let answer = append_after(&trimmed().await, json!(-1)).await;
    answer.refused(409, "events_gone", "");
}

#[apply(simulated_test!)]
async fn no_other_negative_position_is_accepted() {
    let client = server().await;
    for query in ["after=-2", "after=-0", "after=-1.0", "before=-1"] {
        get(&client, query).await.refused(400, "bad_query", "got");
    }
    for after in [json!(-2), json!(-1.0), json!("-1")] {
        let answer = several(&client, json!([{"query": [], "after": after}])).await;
        answer.refused(400, "bad_json", "or -1");
        let answer = append_after(&client, after).await;
        answer.refused(400, "bad_json", "or -1");
    }
    let follow = resume(&client, "", "-2").header("accept", "text/event-stream");
    follow.send().await.is(400);
}
