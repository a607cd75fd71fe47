//! Events on a function.

use std::time::Duration;

use serde_json::json;

use crate::function::{Function, call, reply};
use crate::gateway_events::{GATEWAYS, Gateway};
use crate::support::client::eventually;

const EVENTS: &str = "/streams/s/events";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_are_appended_read_and_followed_through_every_gateway() {
    let function = Function::with_basin(&[("LEAT_RESPONSES", "buffer")]).await;
    for (position, gateway) in GATEWAYS.into_iter().enumerate() {
        let tag = format!("{gateway:?}");
        let condition = json!({"fail_if_events_match": [{"tags": [tag]}]});
        let append = call("POST", EVENTS)
            .json(&json!({"events": [{"type": "a", "tags": [tag]}], "condition": condition}));
        assert_eq!(
            function.call(gateway, append.clone()).await.is(200).json()["first"],
            position
        );
        function
            .call(gateway, append)
            .await
            .refused(412, "condition_failed", "matches");
        function
            .call(gateway, call("PUT", "/streams/s/index"))
            .await
            .is(200);
        let read = call("GET", &format!("{EVENTS}?tag={tag}"));
        let page = function.call(gateway, read.clone()).await.is(200).json();
        assert_eq!(page["events"][0]["position"], position);
        let history = page["history"].as_str().unwrap();
        let followed = function
            .call(gateway, read.header("accept", "text/event-stream"))
            .await
            .is(200)
            .text();
        let (events, end) = followed
            .split_once("event: error")
            .expect("the end is an error event");
        assert!(
            events.contains(&format!("id: {position}:{history}\n"))
                && end.contains("server_draining"),
            "{followed}"
        );
    }
    let waiting = call("GET", &format!("{EVENTS}?tag=none&wait=60")).event(Gateway::Url);
    let idle = reply(
        function.runtime.invoke(&waiting, Duration::from_secs(3)),
        Gateway::Url,
    )
    .await;
    assert_eq!(idle.is(200).json()["head"], 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_fit_into_the_responses_of_a_load_balancer() {
    let function = Function::with_basin(&[]).await;
    let event = json!({"type": "a", "metadata": {"escaped": "\u{1}".repeat(20_000)}});
    function
        .call(
            Gateway::Url,
            call("POST", EVENTS).json(&json!({"events": vec![event; 10]})),
        )
        .await
        .is(200);
    let page = function
        .call(Gateway::Balancer, call("GET", EVENTS))
        .await
        .is(200)
        .json();
    assert!((1..10).contains(&page["events"].as_array().unwrap().len()));
    assert_eq!(page["has_more"], true);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_pages_fit_into_the_responses_of_every_gateway() {
    let function = Function::with_basin(&[]).await;
    // The JSON of these is far longer than their metered bytes.
    let event = json!({"type": "\u{1}", "metadata": {"\u{1}": "\u{1}".repeat(30)}});
    for _ in 0..11 {
        let append = call("POST", EVENTS).json(&json!({"events": vec![&event; 1_000]}));
        function.call(Gateway::Url, append).await.is(200);
    }
    for gateway in GATEWAYS {
        let read = call("GET", &format!("{EVENTS}?limit=10000"));
        let page = function.call(gateway, read).await.is(200).json();
        let count = page["events"].as_array().unwrap().len();
        assert!(count > 1_000, "{gateway:?}: {count}");
        assert_eq!(page["head"], count - 1);
        assert_eq!(page["has_more"], true);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_larger_limit_never_gives_a_smaller_page() {
    let function = Function::with_basin(&[("LEAT_RESPONSES", "buffer")]).await;
    // The second text is so long in JSON that a large page does not fit.
    for (stream, letter, factor) in [("usual", "x", 3), ("escaped", "\u{1}", 1)] {
        let path = format!("/streams/{stream}/events");
        let event = json!({"type": "a", "metadata": {"text": letter.repeat(5_000)}});
        for _ in 0..12 {
            let append = call("POST", &path).json(&json!({"events": vec![&event; 50]}));
            function.call(Gateway::Url, append).await.is(200);
        }
        for gateway in GATEWAYS {
            let count = async |parameters: &str| {
                let read = call("GET", &format!("{path}?{parameters}"));
                let page = function.call(gateway, read).await.is(200).json();
                let count = page["events"].as_array().unwrap().len();
                assert_eq!(page["head"], count - 1);
                count
            };
            let (usual, large) = (count("limit=1000").await, count("limit=10000").await);
            assert!(large >= factor * usual, "{gateway:?}: {usual}, {large}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_advice_for_an_event_that_is_too_large_for_a_gateway_works() {
    let function = Function::with_basin(&[]).await;
    let events = json!({"events": [{"type": "a", "data": "x".repeat(1_048_000)}]});
    let append = call("POST", EVENTS).json(&events);
    function.call(Gateway::Url, append).await.is(200);
    let read = call("GET", EVENTS);
    let refusal = function.call(Gateway::Balancer, read.clone()).await;
    refusal.refused(422, "invalid", "`accept-encoding: gzip`");
    let compressed = read.header("accept-encoding", "gzip");
    function.call(Gateway::Balancer, compressed).await.is(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_function_erases_events() {
    let function = Function::with_basin(&[]).await;
    let append =
        call("POST", EVENTS).json(&json!({"events": [{"type": "a", "tags": ["x"], "data": 1}]}));
    function.call(Gateway::Url, append).await.is(200);
    let before = function
        .call(Gateway::Url, call("GET", EVENTS))
        .await
        .json();
    let erase = call("POST", "/streams/s/erase").json(&json!({"query": [{"tags": ["x"]}]}));
    eventually("the erasure", async || {
        function.call(Gateway::Url, erase.clone()).await.json()["is_complete"] == true
    })
    .await;
    assert_eq!(
        function
            .call(Gateway::Url, call("GET", EVENTS))
            .await
            .json()["events"][0]["erased"],
        true
    );
    let mark = before["mark"].as_str().unwrap();
    for gateway in GATEWAYS {
        let poll = call("GET", &format!("{EVENTS}?after=0&since={mark}&wait=60"));
        let page = function.call(gateway, poll).await.is(200).json();
        assert_eq!(page["erased"], json!([[0, 0]]), "{gateway:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_reads_get_the_pages_that_pass_their_gateway_together() {
    let function = Function::with_basin(&[("LEAT_RESPONSES", "buffer")]).await;
    let large = json!({"events": [{"type": "large", "data": "x".repeat(400_000)}]});
    let append = call("POST", EVENTS).json(&large);
    function.call(Gateway::Url, append).await.is(200);
    let reads =
        ["large", "large", "large", "other"].map(|name| json!({"query": [{"types": [name]}]}));
    let request = call("POST", &format!("{EVENTS}/query")).json(&json!({"reads": reads}));
    let mut left_out = Vec::new();
    for gateway in GATEWAYS {
        let answer = function.call(gateway, request.clone()).await.is(200).json();
        let pages = answer["pages"].as_array().unwrap();
        assert_eq!(pages[0]["events"][0]["position"], 0, "{gateway:?}");
        assert_eq!(pages[3]["events"], json!([]), "{gateway:?}");
        left_out.push(pages.iter().filter(|page| page.is_null()).count());
    }
    // Only a load balancer has no room for them.
    assert_eq!(left_out, [0, 0, 0, 2]);
}
