//! A failure never looks like the end.

use std::time::Duration;

use leat::store::{Operation, list_all};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::fleet::{BUFFER_BYTES, CHUNK_BYTES, Fleet, HOSTS, Host};
use super::follower::{Follower, Kind, Start, Step};
use crate::fake_store::Fault;

/// Reads that wait at the tail of a stream, of a missing stream and of a feed.
const WAITS: [&str; 5] = [
    "/streams/s/records?wait=10",
    "/streams/s/events?after=0&wait=10",
    "/streams/missing/events?wait=10",
    "/streams/$all/records?wait=10",
    "/streams/$all/events?type=other&wait=10",
];
const DURABLE_WAIT: &str = "/stream/s?offset=now&live=long-poll";
const DURABLE_EVENTS: &str = "/v1/stream/s?offset=-1&live=sse";

async fn fleet_with_feed() -> Fleet {
    let fleet = Fleet::start().await;
    fleet
        .writer
        .put("/basins/test-basin/feed")
        .json(&json!({"history": false, "retention_policy": {"age": 604_800}}))
        .send()
        .await
        .is(200);
    fleet.append_event("before").await;
    fleet.clock.advance_ms(1_000);
    fleet
}

/// The request that must fail so that a read sees no new records. A feed is blind even if its manifest can be polled.
fn needed_operation(path: &str) -> Operation {
    if path.contains("$all") {
        Operation::List
    } else {
        Operation::Get
    }
}

#[apply(simulated_test!)]
async fn a_session_is_complete_only_if_the_store_confirms_its_tail() {
    let fleet = fleet_with_feed().await;
    for path in WAITS {
        for fault in [None, Some(Fault::Unavailable), Some(Fault::Hang)] {
            let node = fleet.node(Host::Server);
            let mut events = node.client.get(path).events().await;
            events.next().await.unwrap();
            if let Some(fault) = fault {
                node.store
                    .inject(needed_operation(path), "", usize::MAX, fault);
            }
            let last = events.rest().await.pop().unwrap();
            match fault {
                None => assert_eq!(last.data, "[DONE]", "{path}"),
                Some(_) => assert_eq!(last.name, "error", "{path}, {fault:?}"),
            }
        }
    }
}

#[apply(simulated_test!)]
async fn a_long_poll_whose_polls_fail_gets_503_also_if_it_is_cut_short() {
    let fleet = fleet_with_feed().await;
    for path in WAITS.into_iter().chain([DURABLE_WAIT]) {
        for (wait, is_drained) in [("wait=10", false), ("wait=60", false), ("wait=10", true)] {
            let node = fleet.node(Host::StreamingFunction);
            let fail = async {
                sleep(Duration::from_secs(1)).await;
                node.store
                    .inject(needed_operation(path), "", usize::MAX, Fault::Unavailable);
                sleep(Duration::from_secs(5)).await;
                if is_drained {
                    node.drain();
                }
            };
            let poll = node.client.get(&path.replace("wait=10", wait)).send();
            let (answer, ()) = tokio::join!(poll, fail);
            assert_eq!(answer.status, 503, "{path}, {wait}, {is_drained}");
        }
    }
}

#[apply(simulated_test!)]
async fn a_long_poll_that_is_no_longer_than_the_poll_interval_sees_an_append() {
    for path in WAITS
        .into_iter()
        .chain(["/streams/s/records?seq_num=1&wait=10"])
    {
        let fleet = fleet_with_feed().await;
        let client = fleet.node(Host::Server).client;
        client.get(&path.replace("=10", "=60")).send().await.is(200);
        let append = async {
            sleep(Duration::from_millis(200)).await;
            let events = json!({"events": [{"type": "other", "data": "meanwhile"}]});
            for path in ["/streams/s/events", "/streams/missing/events"] {
                fleet.writer.post(path).json(&events).send().await.is(200);
            }
            fleet.clock.advance_ms(1_000);
        };
        let (answer, ()) = tokio::join!(client.get(&path.replace("=10", "=1")).send(), append);
        assert!(answer.text().contains("meanwhile"), "{path}");
    }
}

#[apply(simulated_test!)]
async fn a_durable_follower_is_not_called_up_to_date_during_an_outage() {
    for is_blind in [false, true] {
        let node = Fleet::start().await.node(Host::Server);
        let mut events = node.client.root("GET", DURABLE_EVENTS).events().await;
        if is_blind {
            node.lose_store(Fault::Unavailable);
        }
        let last = events.rest().await.pop().unwrap().json();
        assert_eq!(last.get("upToDate").is_none(), is_blind, "{last}");
    }
}

#[apply(simulated_test!)]
async fn a_session_fails_if_its_manifest_was_put_back_to_an_earlier_copy() {
    let fleet = Fleet::start().await;
    fleet.append_event("kept").await;
    let mut copies = Vec::new();
    for manifest in list_all(&*fleet.store, "manifest/".to_owned())
        .await
        .unwrap()
    {
        let object = fleet.store.get(&manifest.key).await.unwrap().unwrap();
        copies.push((manifest.key, object.bytes));
    }
    fleet.append_event("lost").await;
    let mut events = fleet.node(Host::Server).client.follow("s", "wait=5").await;
    for (key, bytes) in copies {
        fleet.store.put(&key, bytes).await.unwrap();
    }
    assert_eq!(events.rest().await.pop().unwrap().name, "error");
}

#[apply(simulated_test!)]
async fn a_reader_that_pauses_beyond_its_wait_gets_what_came_meanwhile() {
    for path in [
        "/streams/s/records?seq_num=0&wait=2",
        "/streams/s/events?wait=2",
        "/streams/$all/records?seq_num=0&wait=2",
        "/streams/$all/events?wait=2",
    ] {
        let fleet = fleet_with_feed().await;
        let mut events = fleet.node(Host::Server).client.get(path).events().await;
        assert!(
            events.next().await.unwrap().data.contains("before"),
            "{path}"
        );
        fleet.append_event("meanwhile").await;
        fleet.clock.advance_ms(5_000);
        sleep(Duration::from_secs(5)).await;
        let rest = events.rest().await;
        assert!(
            rest.iter().any(|event| event.data.contains("meanwhile")),
            "{path}: {rest:?}"
        );
        assert_eq!(rest.last().unwrap().data, "[DONE]");
    }
}

#[apply(simulated_test!)]
async fn a_durable_follower_outlasts_many_full_responses() {
    let fleet = Fleet::start().await;
    let messages = vec!["x".repeat(CHUNK_BYTES); 50];
    for message in &messages {
        fleet.append_message(message).await;
    }
    let node = fleet.node(Host::BufferingFunction);
    let mut follower = Follower::new(Kind::DurableClient, "s", Start::At(0));
    while follower.next < Some(50) {
        assert_ne!(follower.step(&node.client).await, Step::Done);
    }
    follower.check(&messages);
}

#[apply(simulated_test!)]
async fn a_message_that_would_overfill_a_buffered_response_waits_for_the_next_one() {
    let fleet = Fleet::start().await;
    fleet.append_message("small").await;
    fleet.append_message(&"x".repeat(BUFFER_BYTES)).await;
    let client = fleet.node(Host::BufferingFunction).client;
    let first = client
        .root("GET", DURABLE_EVENTS)
        .events()
        .await
        .rest()
        .await;
    let id = &first.last().unwrap().id;
    assert_eq!(first.last().unwrap().position(), "0000000000000001");
    let again = client
        .root("GET", DURABLE_EVENTS)
        .header("last-event-id", id);
    assert!(again.events().await.next().await.unwrap().data.len() > BUFFER_BYTES);
}

#[apply(simulated_test!)]
async fn a_durable_follower_gets_a_status_when_it_reconnects_at_damage() {
    let fleet = Fleet::start().await;
    for host in HOSTS {
        let client = fleet.node(host).client;
        let follow = || client.root("GET", "/v1/stream/s?offset=now&live=sse");
        let began = Instant::now();
        let mut events = follow().events().await;
        let id = events.next().await.unwrap().id;
        fleet.append_message(&"x".repeat(CHUNK_BYTES)).await;
        let chunks = list_all(&*fleet.store, "data/".to_owned()).await.unwrap();
        for chunk in chunks {
            fleet.store.delete(&chunk.key).await.unwrap();
        }
        assert_eq!(events.rest().await, []);
        assert!(began.elapsed() > Duration::from_secs(1));
        let again = follow().header("last-event-id", &id).try_events().await;
        again
            .unwrap()
            .unwrap_err()
            .refused(500, "storage", "damaged");
    }
}

#[apply(simulated_test!)]
async fn the_end_of_a_durable_stream_has_a_control_event_of_its_own() {
    let fleet = Fleet::start().await;
    let close = fleet.durable("POST").header("stream-closed", "true");
    close.body("last").send().await.is(204);
    let began = Instant::now();
    let events = fleet
        .writer
        .root("GET", DURABLE_EVENTS)
        .events()
        .await
        .rest()
        .await;
    let [data, open, closed] = &events[..] else {
        panic!("{events:?}");
    };
    assert_eq!(data.data, "last");
    assert!(open.json().get("streamClosed").is_none() && open.json()["streamCursor"].is_string());
    assert_eq!(closed.json()["streamClosed"], true);
    assert_eq!(began.elapsed(), Duration::ZERO);
}
