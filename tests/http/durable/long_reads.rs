//! Catch-up reads of Durable Streams that need more than one page.

use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use leat::api::{ApiOptions, GatewayLimits};
use leat::engine;
use leat::runtime::memory::Budget;
use leat::service::{Options, Service};
use leat::store::{Operation, memory};
use leat::types::time::{Clock, Deadline};
use serde_json::{Value, json};

use crate::fake_store::{Fault, Faulty};
use crate::support::client::{Answer, Call, Client, http_1, http_2, raw, unique};

const MIB: usize = 1024 * 1024;
const PATH: &str = "/v1/stream/long/s";
const NEXT: &str = "stream-next-offset";
const UP_TO_DATE: &str = "stream-up-to-date";

fn embedded() -> Client {
    Client::embedded(memory(), ApiOptions::default())
}

fn with_budget(budget: &Budget) -> Client {
    let engine = engine::Options {
        memory: budget.clone(),
        ..engine::Options::default()
    };
    let options = Options {
        engine,
        ..Options::default()
    };
    let service = Service::new(memory(), Clock::system(), options);
    Client::of_router(leat::api::router(service, ApiOptions::default()), "none")
}

fn append(client: &Client, path: &str, message: Vec<u8>) -> Call {
    client
        .root("POST", path)
        .header("content-type", "application/octet-stream")
        .body(message)
}

/// Creates a binary stream with messages of these sizes, and returns its content.
async fn binary(client: &Client, path: &str, sizes: &[usize]) -> Vec<u8> {
    client.root("PUT", path).send().await.is(201);
    let mut content = Vec::new();
    for (index, size) in sizes.iter().enumerate() {
        let message = vec![index as u8; *size];
        content.extend(&message);
        append(client, path, message).send().await.is(204);
    }
    content
}

/// Creates a JSON stream of about 3 MB, and returns its messages.
async fn numbered(client: &Client) -> Value {
    client
        .root("PUT", PATH)
        .json(&json!([]))
        .send()
        .await
        .is(201);
    let messages: Vec<_> = (0..3_000).map(|n| json!([n, "x".repeat(1_000)])).collect();
    for part in messages.chunks(700) {
        client
            .root("POST", PATH)
            .json(&json!(part))
            .send()
            .await
            .is(204);
    }
    messages.into()
}

async fn read(client: &Client, query: &str) -> Answer {
    client
        .root("GET", &format!("{PATH}?{query}"))
        .send()
        .await
        .is(200)
}

#[apply(simulated_test!)]
async fn one_response_has_a_whole_stream_and_a_whole_closed_fork() {
    let client = embedded();
    let messages = numbered(&client).await;
    let fork = "/v1/stream/long/fork";
    let create = client.root("PUT", fork).header("stream-forked-from", PATH);
    create.header("stream-closed", "true").send().await.is(201);
    for (path, closed) in [(PATH, ""), (fork, "true")] {
        let whole = client.root("GET", path).send().await.is(200);
        assert!(whole.json() == messages, "{path}");
        assert_eq!(whole.header(UP_TO_DATE), "true");
        assert_eq!(whole.header("stream-closed"), closed);
        let head = client.root("HEAD", path).send().await.is(200);
        assert_eq!(whole.header(NEXT), head.header(NEXT));
    }
    let poll = read(&client, "offset=-1&live=long-poll").await;
    assert!(poll.body.len() <= MIB);
}

#[apply(simulated_test!)]
async fn a_long_response_is_one_gzip_member_whose_etag_serves_conditions() {
    let client = embedded();
    numbered(&client).await;
    let plain = read(&client, "").await;
    let compressed = || {
        client
            .root("GET", PATH)
            .header("accept-encoding", "zstd, gzip")
    };
    let packed = compressed().send().await.is(200);
    assert_eq!(packed.header("content-encoding"), "gzip");
    assert!(packed.body.len() < plain.body.len() / 10);
    let mut unpacked = Vec::new();
    flate2::read::GzDecoder::new(&packed.body[..])
        .read_to_end(&mut unpacked)
        .unwrap();
    assert!(unpacked == plain.body);

    let tag = packed.header("etag");
    assert_eq!(tag, format!("W/{}", plain.header("etag")));
    let unchanged = compressed()
        .header("if-none-match", &tag)
        .send()
        .await
        .is(304);
    assert_eq!(unchanged.header(NEXT), plain.header(NEXT));
    client
        .root("POST", PATH)
        .header("if-match", &tag)
        .json(&json!(1))
        .send()
        .await
        .is(204);
    compressed()
        .header("if-none-match", &tag)
        .send()
        .await
        .is(200);
}

#[apply(simulated_test!)]
async fn responses_at_the_limit_join_up_and_may_be_cached() {
    let client = embedded();
    // Enough chunks for index pages.
    let sizes: Vec<_> = (0..200).map(|n| 70_000 + n % 7 * 10_000).collect();
    let content = binary(&client, PATH, &sizes).await;
    let mut joined = Vec::<u8>::new();
    let mut offset = "-1".to_owned();
    loop {
        let part = read(&client, &format!("offset={offset}&max-bytes={}", 3 * MIB)).await;
        assert!(part.body.len() <= 3 * MIB);
        joined.extend(&part.body);
        if part.header(UP_TO_DATE) == "true" {
            break;
        }
        assert!(part.body.len() > 2 * MIB);
        assert!(part.header("cache-control").starts_with("public"));
        offset = part.header(NEXT);
    }
    assert!(joined == content);
}

#[apply(simulated_test!)]
async fn slow_readers_hold_one_page_each_and_end_at_the_announced_offset() {
    let budget = Budget::new(12 * MIB);
    let client = with_budget(&budget);
    let content = binary(&client, PATH, &[MIB / 3; 41]).await;
    let mut responses = Vec::new();
    for _ in 0..3 {
        responses.push(client.root("GET", PATH).open().await.unwrap());
    }
    assert!(budget.share().try_take(9 * MIB).is_some());
    append(&client, PATH, b"later".into()).send().await.is(204);
    for mut response in responses {
        assert_eq!(response.headers()[NEXT], format!("{:016x}", 41));
        let mut body = Vec::<u8>::new();
        while let Some(part) = response.chunk().await.unwrap() {
            body.extend(&part);
        }
        assert!(body == content);
    }
}

#[tokio::test]
async fn a_trim_or_a_deletion_aborts_a_response() {
    for (http, method, suffix) in [
        (http_1(), "PUT", "/snapshot/0000000000000008"),
        (http_2(), "DELETE", ""),
    ] {
        let client = Client::bare();
        let name = format!("{}/s", unique("long"));
        let path = format!("/v1/stream/{name}");
        // More than the buffers of a connection hold.
        binary(&client, &path, &[4 * MIB; 8]).await;
        let response = client.over(http).root("GET", &path).open().await.unwrap();
        client
            .root(method, &format!("/ds/{name}{suffix}"))
            .send()
            .await
            .is(204);
        assert!(response.bytes().await.is_err(), "{method}");
    }
}

#[apply(simulated_test!)]
async fn a_failure_of_the_store_aborts_a_response() {
    let store = Faulty::over(memory());
    let [writer, reader] =
        [(); 2].map(|()| Client::embedded(Arc::new(store.clone()), ApiOptions::default()));
    binary(&writer, PATH, &[MIB; 6]).await;
    let response = reader.root("GET", PATH).open().await.unwrap();
    store.inject(Operation::GetRange, "data/", usize::MAX, Fault::Refused);
    assert!(response.bytes().await.is_err());
}

#[apply(simulated_test!)]
async fn a_json_response_ends_at_100_000_messages_unless_the_read_names_a_size() {
    let service = Service::new(memory(), Clock::system(), Options::default());
    let router = leat::api::router(service, ApiOptions::default());
    let later = Deadline::after(Duration::from_secs(900));
    let gateway = GatewayLimits {
        wait_deadline: later,
        response_deadline: later,
        buffered_bytes_max: None,
        keeps_running: true,
    };
    let server = Client::of_router(router.clone(), "none");
    let function = Client::of_router(router.layer(axum::Extension(gateway)), "none");
    server
        .root("PUT", PATH)
        .json(&json!([]))
        .send()
        .await
        .is(201);
    let messages = json!(vec![12_345; 1_000]);
    for _ in 0..101 {
        server
            .root("POST", PATH)
            .json(&messages)
            .send()
            .await
            .is(204);
    }
    for (client, query, count) in [
        (&server, "", 100_000),
        (&function, "", 100_000),
        (&server, "max-bytes=9000000", 101_000),
    ] {
        let response = read(client, query).await;
        assert_eq!(response.json().as_array().unwrap().len(), count);
        assert_eq!(response.header(NEXT), format!("{count:016x}"));
        assert_eq!(response.header(UP_TO_DATE).is_empty(), query.is_empty());
    }
}

/// Without a length, the end of the connection would end the body, whether it is complete or not.
#[tokio::test]
async fn a_long_response_over_http_1_0_has_a_length() {
    let client = Client::bare();
    let path = format!("/v1/stream/{}/s", unique("long"));
    let content = binary(&client, &path, &[MIB; 3]).await;
    let response = raw(
        &client.address,
        format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes(),
    );
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert!(
        head.contains(&format!("content-length: {}", content.len())),
        "{head}"
    );
    assert!(body.as_bytes() == content);
}

#[apply(simulated_test!)]
async fn a_long_feed_is_returned_whole_or_refused_while_memory_is_short() {
    let budget = Budget::new(64 * MIB);
    let client = with_budget(&budget);
    client.root("PUT", "/ds/long").send().await.is(201);
    client
        .put("/buckets/long/feed")
        .json(&json!({}))
        .send()
        .await
        .is(200);
    numbered(&client).await;
    for (query, count) in [("types=record", 3_000), ("", 3_001)] {
        let feed = client
            .root("GET", &format!("/ds/long/$all?{query}"))
            .send()
            .await
            .is(200);
        assert_eq!(feed.json().as_array().unwrap().len(), count);
        assert_eq!(feed.header(UP_TO_DATE), "true");
    }
    let _others = budget.share().try_take(50 * MIB).unwrap();
    client
        .root("GET", "/ds/long/$all")
        .send()
        .await
        .refused(429, "rate_limited", "memory");
}
