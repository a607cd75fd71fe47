//! Long-polls and server-sent events.

use std::time::Duration;

use leat::api::ApiOptions;
use leat::store::{Operation, memory};
use serde_json::json;
use tokio::time::sleep;

use super::losses::trim;
use super::{EVENTS, add, page, positions, server, servers};
use crate::fake_store::Fault;
use crate::support::client::{Call, Client};

fn follow(client: &Client, query: &str) -> Call {
    client.get(&format!("{EVENTS}?{query}"))
}

#[apply(simulated_test!)]
async fn a_long_poll_returns_the_first_match_or_its_progress() {
    let (_, [reader, writer]) = servers().await;
    let write = async {
        for tag in ["other", "x", "other"] {
            sleep(Duration::from_secs(5)).await;
            add(&writer, "a", &[tag]).await;
        }
    };
    let (found, idle, ()) = tokio::join!(
        page(&reader, "tag=x&wait=60"),
        page(&reader, "tag=y&wait=30"),
        write
    );
    assert_eq!(positions(&found), [1]);
    assert_eq!(
        (positions(&idle), &idle["head"], &idle["next"]),
        (vec![], &json!(2), &json!(2))
    );
}

#[apply(simulated_test!)]
async fn a_follower_gets_matches_progress_and_heartbeats() {
    let (_, [reader, writer]) = servers().await;
    add(&writer, "a", &["x"]).await;
    let mut events = follow(&reader, "tag=x").events().await;
    let first = events.next().await.unwrap();
    let id = |position: u64| format!("{position}:{}", first.json()["history"].as_str().unwrap());
    assert_eq!(
        (&*first.name, &*first.id, positions(&first.json())),
        ("batch", &*id(0), vec![0])
    );
    for (tag, position, expected) in [("other", 1, vec![]), ("x", 2, vec![2])] {
        add(&writer, "a", &[tag]).await;
        let next = events.next_but_pings().await.unwrap();
        assert_eq!(
            (&next.id, positions(&next.json())),
            (&id(position), expected)
        );
    }
    assert_eq!(events.next().await.unwrap().name, "ping");
    writer.delete("/streams/s").send().await.is(202);
    assert_eq!(
        events.next_but_pings().await.unwrap().json()["code"],
        "stream_not_found"
    );
    assert_eq!(events.next().await, None);
}

#[apply(simulated_test!)]
async fn progress_is_reported_for_many_appends_at_once() {
    let client = server().await;
    add(&client, "a", &[]).await;
    let mut events = follow(&client, "tag=x&before=21").events().await;
    let write = async {
        for _ in 0..20 {
            add(&client, "a", &[]).await;
        }
    };
    let (all, ()) = tokio::join!(events.rest(), write);
    let [.., last, done] = &all[..] else {
        panic!("{all:?}")
    };
    assert!(
        last.id.starts_with("20:") && done.data == "[DONE]",
        "{all:?}"
    );
    assert!(all.len() < 10, "{all:?}");
}

#[apply(simulated_test!)]
async fn a_follower_resumes_after_its_last_id() {
    let client = server().await;
    let body =
        "{\"events\":[{\"type\":\"a\"},{\"type\":\"a\"},{\"type\":\"a\",\"data\":[1,\r\n\n2]}]}";
    client
        .post(EVENTS)
        .header("content-type", "application/json")
        .body(body)
        .send()
        .await
        .is(200);
    let all = follow(&client, "after=0&wait=0")
        .header("last-event-id", "1")
        .events()
        .await
        .rest()
        .await;
    let [batch, done] = &all[..] else {
        panic!("{all:?}")
    };
    assert_eq!((positions(&batch.json()), &*done.data), (vec![2], "[DONE]"));
    assert_eq!(batch.json()["events"][0]["data"], json!([1, 2]));
    let resumed = follow(&client, "wait=0")
        .header("last-event-id", &batch.id)
        .events()
        .await
        .rest()
        .await;
    assert_eq!(positions(&resumed[0].json()), [0; 0]);
    let streamed = |query| follow(&client, query).header("accept", "text/event-stream");
    streamed("")
        .header("last-event-id", "1,2,3")
        .send()
        .await
        .refused(400, "bad_header", "position");
    streamed("backwards=true")
        .send()
        .await
        .refused(422, "invalid", "`backwards`");
}

#[apply(simulated_test!)]
async fn a_follower_that_connects_during_an_outage_gets_its_events() {
    let (store, [reader, writer]) = servers().await;
    add(&writer, "a", &[]).await;
    store.inject(Operation::Get, "manifest/", usize::MAX, Fault::Unavailable);
    let mut events = follow(&reader, "wait=0").events().await;
    store.heal();
    assert!(
        events
            .rest()
            .await
            .iter()
            .any(|event| event.id.starts_with("0:"))
    );
}

#[apply(simulated_test!)]
async fn waiting_reads_end_when_the_server_shuts_down() {
    let (drain, draining) = tokio::sync::watch::channel(false);
    let client = Client::embedded(
        memory(),
        ApiOptions {
            draining,
            ..ApiOptions::default()
        },
    );
    client
        .create_basin(json!({"create_stream_on_append": true}))
        .await;
    add(&client, "a", &[]).await;
    let mut events = follow(&client, "").events().await;
    events.next().await.unwrap();
    let shut_down = async {
        sleep(Duration::from_secs(1)).await;
        drain.send(true).unwrap();
    };
    let (idle, ()) = tokio::join!(page(&client, "tag=x&wait=60"), shut_down);
    assert_eq!(idle["head"], 0);
    assert_eq!(
        events.next_but_pings().await.unwrap().json()["code"],
        "server_draining"
    );
}

#[apply(simulated_test!)]
async fn a_follower_of_a_quiet_stream_gets_a_page_with_each_new_edition() {
    for change in ["erasure", "drop", "trim", "expiry"] {
        let (_, [reader, writer]) = servers().await;
        if change == "expiry" {
            let config = json!({"retention_policy": {"age": 20}});
            writer.put("/streams/s").json(&config).send().await.is(201);
        }
        add(&writer, "a", &["x"]).await;
        let mut events = follow(&reader, "tag=x").events().await;
        let first = events.next().await.unwrap().json();
        match change {
            "erasure" => {
                let erase = writer.post("/streams/s/erase");
                erase.json(&json!({"positions": [0]})).send().await.is(200);
            }
            "drop" => drop(writer.delete("/streams/s/state").send().await.is(204)),
            "trim" => trim(&writer, "AAAAAAAAAAE=").await,
            _ => sleep(Duration::from_secs(30)).await,
        }
        let edition = page(&writer, "").await["edition"].take();
        assert_ne!(edition, first["edition"], "{change}");
        let arrival = async { while events.next().await.unwrap().json()["edition"] != edition {} };
        let arrived = tokio::time::timeout(Duration::from_secs(25), arrival).await;
        assert!(arrived.is_ok(), "{change}");
    }
}

#[apply(simulated_test!)]
async fn a_quiet_follower_only_polls_the_manifest() {
    let (store, [reader, writer]) = servers().await;
    add(&writer, "a", &["x"]).await;
    let mut events = follow(&reader, "tag=x").events().await;
    events.next().await.unwrap();
    sleep(Duration::from_secs(5)).await;
    let earlier = store.log().len();
    for _ in 0..60 {
        assert_eq!(events.next().await.unwrap().name, "ping");
    }
    let requests = store.log().split_off(earlier);
    let others = requests
        .iter()
        .filter(|(_, key)| !key.starts_with("manifest/"));
    assert_eq!(others.count(), 0, "{requests:?}");
}
