//! The list of the timers that wait for a subscription.

use leat::api::ApiOptions;
use leat::types::time::Clock;
use serde_json::{Value, json};

use super::restores::{restore, save};
use super::timers::{DAY, HOUR, Timers};
use super::{OF_BASIN, Setup, assert_has, column, wait};
use crate::{
    fake_store::{Faulty, timed},
    support::client::Client,
};

fn positions(page: &Value) -> Vec<usize> {
    serde_json::from_value(column(&page["timers"], "position")).unwrap()
}

fn path_after(page: &Value) -> Option<String> {
    assert_eq!(page["has_more"], page["cursor"].is_string());
    Some(format!("s/timers?cursor={}", page["cursor"].as_str()?))
}

/// The positions in each page from a path on. The pages take turns with these limits.
async fn pages_from(leat: &Setup, mut path: String, limits: &[usize]) -> Vec<Vec<usize>> {
    let mut pages = Vec::new();
    for limit in limits.iter().cycle().take(500) {
        let page = leat.show(&format!("{path}&limit={limit}")).await;
        assert!(positions(&page).len() <= *limit);
        pages.push(positions(&page));
        match path_after(&page) {
            Some(next) => path = next,
            None => return pages,
        }
    }
    panic!("the list does not end");
}

async fn pages(leat: &Setup, limits: &[usize]) -> Vec<Vec<usize>> {
    pages_from(leat, "s/timers?".to_owned(), limits).await
}

#[apply(simulated_test!)]
async fn the_list_has_the_unsent_timers_of_the_query_also_during_a_pause() {
    let timers = Timers::new().await;
    let leat = &timers.leat;
    let settings = json!({"url": "ok", "query": [{"types": ["t"]}]});
    timers.subscribe("s", settings).await;
    let none = json!({"timers": [], "has_more": false, "cursor": null});
    assert_eq!(leat.show("s/timers").await, none);

    timers.append("t", &[9_000 * DAY, 5, 30, HOUR]).await;
    timers.append("other", &[HOUR]).await;
    assert_eq!(timers.until(10, "ok").await, json!([[1]]));
    leat.change(json!({"paused": true})).await;
    timers.append("t", &[HOUR, -400 * DAY, 5]).await;
    wait(60).await;
    let writes = leat.store.counts().writes();
    assert_eq!(pages(leat, &[100]).await, [[6, 7, 2, 3, 5, 0]]);
    assert_eq!(pages(leat, &[1]).await.concat(), [6, 7, 2, 3, 5, 0]);
    assert_eq!(leat.store.counts().writes(), writes);

    let first = leat.show("s/timers?limit=1").await;
    let event = json!({"type": "t", "due_at": timers.ms(-400 * DAY)});
    assert_has(&first["timers"][0], event);
    leat.change(json!({"paused": false})).await;
    wait(5).await;
    let rest = pages_from(leat, path_after(&first).unwrap(), &[100]).await;
    assert_eq!(rest, [[3, 5, 0]]);
}

#[apply(simulated_test!)]
async fn a_timer_is_listed_although_serde_json_reserves_the_name_of_its_metadata() {
    let timers = Timers::subscribed("ok").await;
    // The name counts only at the start of an object, to which Leat sorts it.
    let metadata = r#"{"a": "0", "$serde_json::private::RawValue": "1"}"#;
    let due_at = timers.ms(DAY);
    let body =
        format!(r#"{{"events": [{{"type": "t", "due_at": {due_at}, "metadata": {metadata}}}]}}"#);
    let append = timers.leat.client.post("/streams/a/events");
    let append = append.header("content-type", "application/json");
    append.body(body).send().await.is(200);

    let listed = timers.leat.show("s/timers").await;
    let pair = ["JHNlcmRlX2pzb246OnByaXZhdGU6OlJhd1ZhbHVl", "MQ=="];
    assert_eq!(listed["timers"][0]["metadata_base64"], json!([pair]));
}

#[apply(simulated_test!)]
async fn crowded_seconds_and_long_gaps_are_listed_in_order_on_both_sides_of_the_position() {
    let second_of = |position: i64| match position % 8 {
        0..3 => DAY,
        3..6 => DAY + 1_000 - position,
        6 => HOUR + position * 7_919 % DAY,
        _ => (1 + position * 7_919 % 9_000) * DAY,
    };
    let seconds: Vec<_> = (0..2_200).map(second_of).collect();
    let timers = Timers::subscribed("ok").await;
    timers.append("t", &seconds[..1_100]).await;
    timers.leat.sweep().await;
    timers.leat.change(json!({"paused": true})).await;
    timers.append("t", &seconds[1_100..]).await;
    let mut expected: Vec<_> = (0..seconds.len()).collect();
    expected.sort_by_key(|position| seconds[*position]);
    assert_eq!(pages(&timers.leat, &[100, 3, 100]).await.concat(), expected);
}

#[apply(simulated_test!)]
async fn a_long_backlog_gives_an_empty_page_from_which_another_process_continues() {
    let timers = Timers::subscribed("ok").await;
    let leat = &timers.leat;
    leat.change(json!({"paused": true})).await;
    timers.append("t", &[HOUR]).await;
    for _ in 0..34 {
        leat.client.append_bodies("a", &[""; 1_000]).await;
    }
    timers.append("t", &[DAY, -DAY]).await;
    let first = leat.show("s/timers").await;
    assert_eq!(first["timers"], json!([]));

    let other = Client::embedded(leat.store.clone(), ApiOptions::default());
    let path = format!("{OF_BASIN}/{}", path_after(&first).unwrap());
    let second = other.root("GET", &path).send().await.is(200).json();
    assert_eq!(positions(&second), [34_002, 0, 34_001]);
    assert_eq!(path_after(&second), None);
}

#[apply(simulated_test!)]
async fn a_failing_timer_waits_until_it_is_parked() {
    let timers = Timers::subscribed("fails").await;
    timers.append("t", &[10, 10, 10]).await;
    wait(30).await;
    assert_eq!(pages(&timers.leat, &[100]).await, [[0, 1, 2]]);
    timers.leat.change(json!({"park": 0})).await;
    assert_eq!(pages(&timers.leat, &[100]).await, [[1, 2]]);
}

#[apply(simulated_test!)]
async fn large_timers_end_a_page_and_the_next_one_respects_erasures_and_trims() {
    let timers = Timers::subscribed("ok").await;
    let leat = &timers.leat;
    let post = |route: &str| leat.client.post(&format!("/streams/a/{route}"));
    for days in [3, 2, 1] {
        let data = "x".repeat(600_000);
        let body =
            json!({"events": [{"type": "t", "due_at": timers.ms(days * DAY), "data": data}]});
        post("events").json(&body).send().await.is(200);
    }
    assert_eq!(pages(leat, &[100]).await, [[2], [1], [0]]);
    let path = path_after(&leat.show("s/timers").await).unwrap();

    let erasure = json!({"positions": [1]});
    post("erase").json(&erasure).send().await.is(200);
    let trim = json!({"records": [{"headers": [["", "dHJpbQ=="]], "body": "AAAAAAAAAAE="}]});
    let append = post("records").header("s2-format", "base64");
    append.json(&trim).send().await.is(200);
    wait(100).await;
    let rest = leat.show(&path).await;
    assert_eq!(positions(&rest), [1]);
    let erased = json!({"erased": true, "data": null, "due_at": timers.ms(2 * DAY)});
    assert_has(&rest["timers"][0], erased);
    assert_eq!(pages(leat, &[100]).await, [[2, 1]]);
}

#[apply(simulated_test!)]
async fn a_cursor_is_refused_after_a_restore_with_another_query_and_if_it_is_truncated() {
    let timers = Timers::subscribed("ok").await;
    let leat = &timers.leat;
    timers.append("t", &[DAY, HOUR]).await;
    let path = path_after(&leat.show("s/timers?limit=1").await).unwrap();

    let restored = Setup::on(Faulty::over(timed(&Clock::system())));
    restore(&save(leat).await, &restored.service).await;
    assert_eq!(pages(&restored, &[100]).await, [[1, 0]]);
    let refusal = restored.of_basin("GET", &path, Value::Null).await.is(409);
    assert_eq!(refusal.json()["code"], "other_history");

    for end in "s/timers?cursor=x".len()..path.len() {
        let truncated = &path[..end];
        leat.of_basin("GET", truncated, Value::Null).await.is(422);
    }
    leat.change(json!({"query": [{"types": ["t"]}]})).await;
    leat.of_basin("GET", &path, Value::Null).await.is(422);
}

#[apply(simulated_test!)]
async fn only_a_subscription_of_timers_has_the_list() {
    let leat = Setup::following(&["x"], json!({"url": "ok"})).await;
    let of_feed = json!({"url": "ok"});
    leat.of_basin("PUT", "feed", of_feed).await.is(201);
    for (path, status) in [
        ("s/timers", 422),
        ("feed/timers", 422),
        ("x/timers", 404),
        ("s/timers?tag=a", 400),
    ] {
        leat.of_basin("GET", path, Value::Null).await.is(status);
    }
}

#[apply(simulated_test!)]
async fn the_list_needs_a_token_that_reads_the_whole_basin() {
    let Timers { leat, .. } = Timers::subscribed("ok").await;
    let both = json!(["read", "get-basin-config"]);
    for (id, field, value, status) in [
        ("whole", "ops", both.clone(), 200),
        ("reads", "ops", json!(["read"]), 403),
        ("configures", "ops", json!(["get-basin-config"]), 403),
        ("one-stream", "streams", json!({"exact": "a"}), 403),
    ] {
        let mut scope = json!({"basins": {"prefix": ""}, "streams": {"prefix": ""}, "ops": both});
        scope[field] = value;
        let request = json!({"id": id, "scope": scope});
        let issued = leat.send("POST", "/v1/access-tokens", request).await;
        let token = issued.is(201).json()["access_token"].take();
        let client = leat.client.with_token(token.as_str().unwrap());
        let path = format!("{OF_BASIN}/s/timers");
        client.root("GET", &path).send().await.is(status);
    }
}
