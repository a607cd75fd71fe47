//! Marks, by which a reader learns what was erased since an earlier page.

use std::time::Duration;

use axum::Extension;
use leat::api::{ApiOptions, GatewayLimits, router};
use leat::service::{Options, Service};
use leat::store::{Operation, memory};
use leat::types::time::{Clock, Deadline};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::losses::trim;
use super::permitted::token;
use super::{EVENTS, add, get, page, positions, post, server, servers};
use crate::support::client::Client;

/// Appends so many events with data. Each has the tag `n:<its index>`.
async fn fill(client: &Client, count: usize) {
    let event = |n| json!({"type": "a", "tags": [format!("n:{n}")], "data": n});
    let events: Vec<_> = (0..count).map(event).collect();
    post(client, json!({"events": events})).await.is(200);
}

async fn erase(client: &Client, positions: &[u64]) {
    let erase = client.post("/streams/s/erase");
    let body = json!({"positions": positions});
    erase.json(&body).send().await.is(200);
}

#[track_caller]
fn mark_of(page: &Value) -> String {
    let mark = page["mark"].as_str();
    mark.unwrap_or_else(|| panic!("{page}")).to_owned()
}

async fn mark(client: &Client) -> String {
    mark_of(&page(client, "limit=1").await)
}

async fn erased_since(client: &Client, mark: &str) -> Value {
    page(client, &format!("since={mark}&limit=1")).await["erased"].take()
}

#[apply(simulated_test!)]
async fn a_page_has_the_positions_that_were_erased_since_a_mark() {
    let (_, [reader, writer]) = servers().await;
    fill(&writer, 1_000).await;
    let first = page(&reader, "limit=1").await;
    assert_eq!(first.get("erased"), None);
    let start = mark_of(&first);
    add(&writer, "a", &[]).await;
    assert_eq!(mark(&reader).await, start);
    assert_eq!(erased_since(&reader, &start).await, json!([]));

    erase(&writer, &[17, 500, 501]).await;
    let between = mark(&reader).await;
    erase(&writer, &[3, 17, 502]).await;
    let all = json!([[3, 3], [17, 17], [500, 502]]);
    assert_eq!(erased_since(&reader, &start).await, all);
    assert_eq!(
        erased_since(&reader, &between).await,
        json!([[3, 3], [502, 502]])
    );
    let current = mark(&reader).await;
    assert_eq!(erased_since(&reader, &current).await, json!([]));

    for other in ["after=900&tag=n:950", "backwards=true&limit=1"] {
        let found = page(&reader, &format!("since={start}&{other}")).await;
        assert_eq!((&found["erased"], mark_of(&found)), (&all, current.clone()));
    }
    let in_body = reader.post(&format!("{EVENTS}/query?since={start}"));
    let in_body = in_body.json(&json!({"query": [{"tags": ["none"]}]}));
    assert_eq!(in_body.send().await.is(200).json()["erased"], all);
}

#[apply(simulated_test!)]
async fn old_ranges_become_wider_and_new_ones_stay_exact() {
    let client = server().await;
    fill(&client, 1_000).await;
    fill(&client, 1_000).await;
    fill(&client, 1_000).await;
    let scattered = |n: u64| -> Vec<u64> { (0..50).map(|k| k * 60 + n * 2).collect() };
    let mut marks = Vec::new();
    for n in 0..24 {
        marks.push(mark(&client).await);
        erase(&client, &scattered(n)).await;
    }
    let mut widths = Vec::new();
    for (n, mark) in (0..).zip(&marks) {
        let ranges: Vec<(u64, u64)> =
            serde_json::from_value(erased_since(&client, mark).await).unwrap();
        for position in (n..24).flat_map(scattered) {
            let has_it = |(first, last): &(u64, u64)| (*first..=*last).contains(&position);
            assert!(ranges.iter().any(has_it), "{position} after erasure {n}");
        }
        let width: u64 = ranges.iter().map(|(first, last)| last - first + 1).sum();
        widths.push(width);
    }
    assert!(widths[0] > 24 * 50, "{widths:?}");
    assert_eq!(widths[14], 10 * 50, "{widths:?}");
}

#[apply(simulated_test!)]
async fn a_mark_stays_known_through_changes_that_erase_nothing() {
    let (_, [reader, writer]) = servers().await;
    fill(&writer, 5).await;
    let start = mark(&reader).await;
    erase(&writer, &[3]).await;
    let erased = mark(&reader).await;

    trim(&writer, "AAAAAAAAAAE=").await;
    assert_eq!(mark(&reader).await, erased);
    writer.delete("/streams/s/state").send().await.is(204);
    let dropped = mark(&reader).await;
    assert_ne!(dropped, erased);
    let shorter = json!({"retention_policy": {"age": 86_400}});
    let change = writer.patch("/streams/s").json(&shorter);
    change.send().await.is(200);
    assert_ne!(mark(&reader).await, dropped);

    assert_eq!(erased_since(&reader, &start).await, json!([[3, 3]]));
    for later in [erased, dropped] {
        assert_eq!(erased_since(&reader, &later).await, json!([]));
    }
}

#[apply(simulated_test!)]
async fn a_read_with_a_mark_is_as_new_as_the_mark_whatever_its_maximum_age() {
    let (store, [outdated, writer]) = servers().await;
    fill(&writer, 2).await;
    let start = mark(&outdated).await;
    erase(&writer, &[1]).await;
    let current = mark(&writer).await;

    let requests = store.log().len();
    let old = page(
        &outdated,
        &format!("since={start}&after=1&max_age_ms=60000"),
    )
    .await;
    assert_eq!((mark_of(&old), &old["erased"]), (start, &json!([])));
    assert_eq!(store.log().len(), requests);
    let new = page(&outdated, &format!("since={current}&max_age_ms=60000")).await;
    assert_eq!(mark_of(&new), current);
    assert_eq!(new["events"][1]["erased"], true);
}

#[apply(simulated_test!)]
async fn the_ranges_cost_no_request_to_the_store() {
    let (store, [reader, writer]) = servers().await;
    fill(&writer, 2).await;
    let start = mark(&reader).await;
    erase(&writer, &[1]).await;
    mark(&reader).await;
    let earlier = store.log().len();
    let found = page(&reader, &format!("since={start}&after=1")).await;
    assert_eq!(found["erased"], json!([[1, 1]]));
    let requests = store.log().split_off(earlier);
    assert!(
        matches!(&requests[..], [(Operation::Get, key)] if key.starts_with("manifest/")),
        "{requests:?}"
    );
}

#[apply(simulated_test!)]
async fn a_mark_of_another_stream_is_unknown_unless_the_read_has_another_conflict() {
    let client = server().await;
    fill(&client, 3).await;
    let first = page(&client, "").await;
    let since = format!("since={}", mark_of(&first));
    let is_unknown = async || {
        let answer = get(&client, &format!("{since}&wait=5")).await;
        answer.refused(409, "unknown_mark", "read the events again");
        let follow = client.get(&format!("{EVENTS}?{since}"));
        let answer = follow.header("accept", "text/event-stream").send().await;
        answer.refused(409, "unknown_mark", "read the events again");
    };
    client.delete("/streams/s").send().await.is(202);
    is_unknown().await;
    client.append_bodies("s", &["without an index"]).await;
    assert_eq!(page(&client, "").await.get("mark"), None);
    is_unknown().await;
    fill(&client, 3).await;
    is_unknown().await;

    trim(&client, "AAAAAAAAAAI=").await;
    let history = format!("history={}", first["history"].as_str().unwrap());
    for (parameter, code) in [
        (&*history, "other_history"),
        ("after=9&limit=5", "beyond_end"),
        ("after=0", "events_gone"),
    ] {
        let answer = get(&client, &format!("{since}&{parameter}")).await;
        answer.refused(409, code, "");
    }
}

#[apply(simulated_test!)]
async fn a_malformed_mark_and_a_mark_beside_a_state_are_refused() {
    let client = server().await;
    fill(&client, 1).await;
    let mark = mark(&client).await;
    let longer = format!("{mark}0");
    let with_umlaut = format!("{}%C3%A4{}", &mark[..15], &mark[17..]);
    for malformed in ["", "null", &mark[..16], &longer, &with_umlaut] {
        let answer = get(&client, &format!("since={malformed}")).await;
        answer.refused(400, "bad_query", "the `mark` of an earlier page");
    }
    let answer = get(&client, &format!("since={mark}&state=count")).await;
    answer.refused(400, "bad_query", "cannot be combined with `state`");
}

#[apply(simulated_test!)]
async fn a_reader_continues_with_the_mark_of_the_page_that_has_its_state() {
    let client = server().await;
    fill(&client, 3).await;
    let folded = page(&client, "").await;
    let state = json!({"name": "count", "query": [], "position": 2, "edition": folded["edition"], "data": 3});
    let save = client.put("/streams/s/state").json(&state);
    save.send().await.is(204);
    let found = page(&client, "state=count").await;
    assert_eq!(found["state"]["data"], 3);
    erase(&client, &[1]).await;
    assert_eq!(
        erased_since(&client, &mark_of(&found)).await,
        json!([[1, 1]])
    );
}

#[apply(simulated_test!)]
async fn a_long_poll_with_a_mark_ends_when_the_mark_changes() {
    let (_, [reader, writer]) = servers().await;
    fill(&writer, 3).await;
    erase(&writer, &[0]).await;
    let start = mark(&reader).await;
    let began = Instant::now();
    let poll = async |query: String| (page(&reader, &query).await, began.elapsed().as_secs());
    let with_mark = format!("after=2&since={start}&wait=60");
    let erase_later = async {
        sleep(Duration::from_secs(20)).await;
        erase(&writer, &[1]).await;
    };
    let ((found, found_secs), (_, idle_secs), ()) = tokio::join!(
        poll(with_mark.clone()),
        poll("after=2&wait=60".to_owned()),
        erase_later
    );
    assert_eq!(
        (positions(&found), &found["erased"]),
        (vec![], &json!([[1, 1]]))
    );
    assert!((20..30).contains(&found_secs), "{found_secs}");
    assert!(idle_secs >= 60, "{idle_secs}");
    let (_, repeated_secs) = poll(with_mark).await;
    assert!(repeated_secs <= idle_secs + 1, "{repeated_secs}");
}

#[apply(simulated_test!)]
async fn a_follower_gets_each_erasure_once_also_after_a_reconnect() {
    let client = server().await;
    fill(&client, 10).await;
    let start = mark(&client).await;
    erase(&client, &[0]).await;
    let follow = || client.get(&format!("{EVENTS}?after=9&since={start}&wait=5"));
    let mut events = follow().events().await;
    // These follow each other so closely that the server puts their pages aside.
    let erase_more = async {
        for position in [2, 4, 6] {
            sleep(Duration::from_millis(100)).await;
            erase(&client, &[position]).await;
        }
    };
    let (all, ()) = tokio::join!(events.rest(), erase_more);
    let batches: Vec<_> = all.iter().filter(|event| event.name == "batch").collect();
    let erased: Vec<_> = batches
        .iter()
        .map(|batch| batch.json()["erased"].take())
        .collect();
    assert_eq!(erased, [json!([[0, 0]]), json!([[2, 2], [4, 4], [6, 6]])]);

    erase(&client, &[8]).await;
    let again = follow().header("last-event-id", &batches[1].id);
    let resumed = again.events().await.next().await.unwrap();
    assert_eq!(resumed.json()["erased"], json!([[8, 8]]));
}

#[apply(simulated_test!)]
async fn a_feed_has_marks_for_its_own_positions() {
    const FEED: &str = "/streams/$all/events";
    let (_, [reader, writer]) = servers().await;
    let enable = writer
        .put("/basins/test-basin/feed")
        .json(&json!({"history": false, "retention_policy": {"age": 604_800}}));
    enable.send().await.is(200);
    fill(&writer, 3).await;
    writer.put("/streams/$all/index").send().await.is(200);
    let before = reader.get(FEED).send().await.is(200).json();
    let copy = before["events"].as_array().unwrap().last().unwrap();
    assert_eq!(copy["data"], 2);

    let (after, since) = (&before["next"], mark_of(&before));
    erase(&writer, &[2]).await;
    let poll = reader.get(&format!("{FEED}?after={after}&since={since}&wait=60"));
    let found = poll.send().await.is(200).json();
    assert_eq!(
        found["erased"],
        json!([[copy["position"], copy["position"]]])
    );
}

#[apply(simulated_test!)]
async fn limited_tokens_and_links_get_the_ranges() {
    let root = server().await;
    fill(&root, 3).await;
    let query = json!([{"tags": ["n:1"]}]);
    let limited = token(&root, json!({"ops": ["read"], "only_events": query})).await;
    let start = mark(&limited).await;
    erase(&root, &[1]).await;
    assert_eq!(erased_since(&limited, &start).await, json!([[1, 1]]));

    let body = json!({"basin": "test-basin", "stream": "s", "query": query});
    let link = root.post("/links").json(&body).send().await.json();
    let link = link["link"].as_str().unwrap();
    let path = format!("/v1{EVENTS}?basin=test-basin&link={link}&since={start}");
    let read = root.without_token().root("GET", &path);
    let found = read.send().await.is(200).json();
    assert_eq!(
        (positions(&found), &found["erased"]),
        (vec![1], &json!([[1, 1]]))
    );
}

#[apply(simulated_test!)]
async fn a_gateway_that_buffers_does_not_hold_erasures_back() {
    let limits = GatewayLimits {
        wait_deadline: Deadline::after(Duration::from_secs(600)),
        response_deadline: Deadline::after(Duration::from_secs(700)),
        buffered_bytes_max: Some(1_000_000),
        keeps_running: false,
    };
    let service = Service::new(memory(), Clock::system(), Options::default());
    let router = router(service, ApiOptions::default()).layer(Extension(limits));
    let client = Client::of_router(router, "test-basin");
    let config = json!({"create_stream_on_append": true});
    client.create_basin(config).await;
    fill(&client, 2).await;
    let start = mark(&client).await;
    erase(&client, &[1]).await;

    let began = Instant::now();
    let follow = client.get(&format!("{EVENTS}?after=1&since={start}"));
    let all = follow.events().await.rest().await;
    assert_eq!(all[0].json()["erased"], json!([[1, 1]]));
    assert_eq!(all[1].json()["code"], "server_draining");
    assert!(began.elapsed() < Duration::from_secs(1));
}
