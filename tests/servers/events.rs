//! The guarantees of the Dynamic Consistency Boundary, with concurrent clients of two servers.

use futures::future::join_all;
use serde_json::{Value, json};

use crate::shared_store::{Process, SharedStore, start};
use crate::support::client::{Client, encode};

const EVENTS: &str = "/streams/s/events";
const CLIENTS: usize = 8;
const APPENDS: usize = 20;

async fn two_servers(store: &SharedStore) -> [Process; 2] {
    let servers = start([(); 2].map(|()| store.server())).await;
    servers[0].stream("s").await;
    servers
}

/// Reads all pages after a position.
async fn read(client: &Client, query: &Value, mut after: Value) -> (Vec<Value>, Value) {
    let mut events = Vec::new();
    loop {
        let path = format!(
            "{EVENTS}?query={}&after={after}",
            encode(&query.to_string())
        );
        let mut page = client.get(&path).send().await.is(200).json();
        events.append(page["events"].as_array_mut().unwrap());
        after = page["next"].take();
        if page["has_more"] == false {
            return (events, page["head"].take());
        }
    }
}

fn some(random: &mut fastrand::Rng, kind: &str, most: usize) -> Vec<String> {
    (0..random.usize(..=most))
        .map(|_| format!("{kind}{}", random.usize(..6)))
        .collect()
}

fn is_match(query: &Value, event: &Value) -> bool {
    let list = |value: &Value| value.as_array().unwrap().clone();
    let is_item_match = |item: &Value| {
        let types = list(&item["types"]);
        let tags = list(&event["tags"]);
        (types.is_empty() || types.contains(&event["type"]))
            && list(&item["tags"]).iter().all(|tag| tags.contains(tag))
    };
    list(query).is_empty() || list(query).iter().any(is_item_match)
}

/// Appends events that say which query their writer has read, and its last match. Yields how many were stored.
async fn decide(servers: &[Process; 2], seed: u64) -> usize {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut stored = 0;
    for _ in 0..APPENDS {
        let query: Value = (0..random.usize(..=3))
            .map(|_| json!({"types": some(&mut random, "type", 2), "tags": some(&mut random, "tag", 2)}))
            .collect();
        let (seen, head) = read(&servers[random.usize(..2)], &query, Value::Null).await;
        let last = seen
            .last()
            .map_or(Value::Null, |event| event["position"].clone());
        let event = json!({
            "type": format!("type{}", random.usize(..6)),
            "tags": some(&mut random, "tag", 3),
            "data": {"query": query, "last": last},
        });
        let after = if random.bool() { head } else { last };
        let body = json!({"events": [event], "condition": {"fail_if_events_match": query, "after": after}});
        let answer = servers[random.usize(..2)]
            .post(EVENTS)
            .json(&body)
            .send()
            .await;
        assert!(matches!(answer.status, 200 | 412), "{}", answer.text());
        stored += usize::from(answer.status == 200);
    }
    stored
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_earlier_match_of_each_event_is_the_one_that_its_writer_saw() {
    for store in SharedStore::each().await {
        let servers = two_servers(&store).await;
        let stored: usize = join_all((0..CLIENTS as u64).map(|seed| decide(&servers, seed)))
            .await
            .iter()
            .sum();
        let (all, _) = read(&servers[0], &json!([]), Value::Null).await;
        assert!(
            all.len() == stored && stored >= APPENDS,
            "{} events, {stored} acknowledged",
            all.len()
        );
        for (position, event) in all.iter().enumerate() {
            let last = all[..position]
                .iter()
                .rposition(|earlier| is_match(&event["data"]["query"], earlier));
            assert_eq!(event["data"]["last"], json!(last), "{event}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unrelated_appends_do_not_fail_and_no_position_appears_late() {
    for store in SharedStore::each().await {
        let servers = &two_servers(&store).await;
        let write = |client: usize| async move {
            for n in 0..APPENDS {
                let tags = [format!("own:{client}:{n}")];
                // Two events each, so that the stream gets a segment of the index.
                let events = vec![json!({"type": "a", "tags": tags}); 2];
                let body = json!({"events": events, "condition": {"fail_if_events_match": [{"tags": tags}]}});
                servers[(client + n) % 2]
                    .post(EVENTS)
                    .json(&body)
                    .send()
                    .await
                    .is(200);
            }
        };
        let follow = async {
            let mut seen = 0;
            let mut after = Value::Null;
            for server in servers.iter().cycle() {
                let path = format!("{EVENTS}?type=a&after={after}&wait=5");
                let mut page = server.get(&path).send().await.is(200).json();
                for event in page["events"].as_array().unwrap() {
                    assert_eq!(event["position"], seen, "a position was skipped");
                    seen += 1;
                }
                if seen == 2 * CLIENTS * APPENDS {
                    break;
                }
                after = page["next"].take();
            }
        };
        tokio::join!(join_all((0..CLIENTS).map(write)), follow);
    }
}
