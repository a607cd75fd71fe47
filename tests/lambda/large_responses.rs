//! Large requests and responses: split into pages, or refused.

use serde_json::{Value, json};

use crate::function::{Function, append, call, follow, read, records};
use crate::gateway_events::{GATEWAYS, Gateway};
use crate::support::client::encode;

/// The longest text in JSON: each byte becomes `\u0001`, and the function escapes each `\` again.
const WORST: &str = "\u{1}";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_streams_can_be_read_in_pages_through_every_gateway() {
    let function = Function::with_basin(&[("LEAT_RESPONSES", "buffer")]).await;
    let body = WORST.repeat(32 * 1024);
    for _ in 0..3 {
        let records_of: Vec<Value> = (0..12).map(|_| json!({ "body": body })).collect();
        // In base64, because the request would be too large otherwise.
        use base64::Engine;
        let packed = base64::prelude::BASE64_STANDARD.encode(&body);
        let records_of: Vec<Value> = records_of
            .iter()
            .map(|_| json!({ "body": packed }))
            .collect();
        let batch = call("POST", &records("worst")).json(&json!({ "records": records_of }));
        function
            .call(Gateway::Url, batch.header("s2-format", "base64"))
            .await
            .is(200);
    }
    for gateway in GATEWAYS {
        for count in ["", "&count=1000", "&bytes=1048576"] {
            let mut next = 0;
            let mut reads = 0;
            while next < 36 {
                let got = function
                    .call(gateway, read("worst", &format!("seq_num={next}{count}")))
                    .await
                    .is(200);
                let bodies = got.bodies();
                assert!(
                    !bodies.is_empty() && bodies.iter().all(|got| *got == body),
                    "{gateway:?}"
                );
                next += bodies.len();
                reads += 1;
            }
            assert!(
                reads >= 2,
                "{gateway:?}: one response cannot contain everything"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn buffered_sse_responses_have_at_most_the_size_that_the_gateway_allows() {
    let function = Function::with_basin(&[("LEAT_RESPONSES", "buffer")]).await;
    let body = "\"\\".repeat(8 * 1024);
    for _ in 0..2 {
        let batch: Vec<Value> = (0..40).map(|_| json!({ "body": body })).collect();
        function
            .call(
                Gateway::Url,
                call("POST", &records("quotes")).json(&json!({ "records": batch })),
            )
            .await
            .is(200);
    }
    for gateway in GATEWAYS {
        let mut next = 0;
        let mut answers = 0;
        while next < 80 {
            let events = function
                .call(gateway, follow("quotes", &format!("seq_num={next}")))
                .await
                .is(200);
            assert_eq!(events.headers()["content-type"], "text/event-stream");
            let text = events.text();
            assert!(
                text.contains("event: error") && text.contains("server_draining"),
                "{gateway:?}"
            );
            let mut ids = text.lines().filter_map(|line| line.strip_prefix("id: "));
            let last = ids
                .next_back()
                .expect("some records")
                .split(',')
                .next()
                .unwrap();
            next = last.parse::<u64>().unwrap() + 1;
            answers += 1;
        }
        let many = gateway == Gateway::Balancer;
        assert!(
            if many { answers > 3 } else { answers <= 2 },
            "{gateway:?}: {answers}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_larger_than_any_response_is_refused() {
    use base64::Engine;
    let function = Function::with_basin(&[("LEAT_RESPONSES", "buffer")]).await;
    let body = WORST.repeat(1024 * 1024 - 8);
    let packed = base64::prelude::BASE64_STANDARD.encode(&body);
    let batch = call("POST", &records("one")).json(&json!({ "records": [{ "body": packed }, ] }));
    function
        .call(Gateway::Url, batch.header("s2-format", "base64"))
        .await
        .is(200);
    function
        .call(Gateway::Url, append("one", "after"))
        .await
        .is(200);
    for gateway in GATEWAYS {
        function
            .call(gateway, read("one", "seq_num=0"))
            .await
            .refused(422, "invalid", "this gateway accepts at most");
        assert_eq!(
            function
                .call(gateway, read("one", "seq_num=1"))
                .await
                .is(200)
                .bodies(),
            ["after"]
        );
        let events = function
            .call(gateway, follow("one", "seq_num=0"))
            .await
            .is(200)
            .text();
        assert!(
            events.contains("event: error") && events.contains("\"invalid\""),
            "{events}"
        );
        // In base64 it is smaller, but still too large for a load balancer.
        let smaller = function
            .call(
                gateway,
                read("one", "seq_num=0&count=1").header("s2-format", "base64"),
            )
            .await;
        match gateway {
            Gateway::Balancer => smaller.refused(422, "invalid", "1048576"),
            _ => assert_eq!(smaller.is(200).bodies(), std::slice::from_ref(&packed)),
        }
    }
    let streamed = Function::with_basin(&[]).await;
    let batch = call("POST", &records("one")).json(&json!({ "records": [{ "body": packed }] }));
    streamed
        .call(Gateway::Url, batch.header("s2-format", "base64"))
        .await
        .is(200);
    assert_eq!(
        streamed
            .call(Gateway::Url, read("one", "seq_num=0"))
            .await
            .is(200)
            .bodies(),
        [body]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_error_for_a_large_response_has_no_header_that_describes_its_content() {
    let function = Function::with(&[("LEAT_RESPONSES", "buffer")]).await;
    let mut random = fastrand::Rng::with_seed(1);
    let noise: String = (0..1_400_000).map(|_| random.alphanumeric()).collect();
    let create = call("PUT", "/stream/photos").json(&json!([noise, "next"]));
    function.call(Gateway::Url, create).await.is(201);
    let read = call("GET", "/stream/photos?offset=-1").header("accept-encoding", "gzip");
    let reply = function.call(Gateway::Balancer, read).await;
    for name in ["content-encoding", "etag", "stream-next-offset"] {
        assert!(!reply.headers().contains_key(name), "{name}");
    }
    assert_eq!(reply.headers()["cache-control"], "no-store");
    assert!(reply.headers().contains_key("x-request-id"));
    reply.refused(422, "invalid", "this gateway accepts at most");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listing_of_long_names_is_split_into_pages() {
    let function = Function::with_basin(&[("LEAT_RESPONSES", "buffer")]).await;
    // Names that are as long as possible in JSON.
    let names: Vec<String> = (0..210)
        .map(|n| format!("{n:03}{}", WORST.repeat(509)))
        .collect();
    for name in &names {
        function
            .call(
                Gateway::Url,
                call("PUT", &format!("/streams/{}", encode(name))),
            )
            .await
            .is(201);
    }
    for gateway in GATEWAYS {
        let mut listed = Vec::<String>::new();
        let mut pages = 0;
        loop {
            let after = listed.last().map(|name| encode(name)).unwrap_or_default();
            let page = function
                .call(
                    gateway,
                    call("GET", &format!("/streams?start_after={after}")),
                )
                .await
                .is(200)
                .json();
            listed.extend(
                page["streams"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .map(|s| s["name"].as_str().unwrap().to_owned()),
            );
            pages += 1;
            if page["has_more"] == false {
                break;
            }
        }
        assert_eq!(listed, names, "{gateway:?}");
        assert_eq!(pages, if gateway == Gateway::Balancer { 2 } else { 1 });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_body_over_the_limit_gets_an_api_error() {
    let function = Function::with_basin(&[]).await;
    for gateway in GATEWAYS {
        let body = vec![b' '; 4 * 1024 * 1024];
        let sent = call("POST", "/basins").body("application/json", body.clone());
        function
            .call(gateway, sent)
            .await
            .refused(422, "invalid", "2097152");
        let sent = call("POST", &records("s")).body("application/protobuf", body);
        function
            .call(gateway, sent)
            .await
            .refused(422, "invalid", "2097152");
    }
}
