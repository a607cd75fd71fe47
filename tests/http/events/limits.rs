//! Each limit for events at its maximum, with the memory of the default function.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use leat::api::ApiOptions;
use leat::engine;
use leat::service::{Options, Service};
use leat::store::{Operation, Store, memory};
use leat::types::time::Clock;
use prost::Message;
use serde_json::{Map, Value, json};

use super::{page, post};
use crate::fake_store::Faulty;
use crate::support::client::{Answer, Client};
use crate::support::frames::input;

const MIB: usize = 1024 * 1024;
/// A quarter of the memory of the function in `template.yaml`.
const FUNCTION_MIB: usize = 128;
/// Metered bytes of an event without tags, id and data whose type has one byte.
const EMPTY_EVENT_BYTES: usize = 8 + 2 + "type".len() + 1;

fn process(store: Arc<dyn Store>, memory_mib: usize) -> Client {
    let engine = engine::Options::default().with_memory(memory_mib * MIB);
    let service = Service::new(
        store,
        Clock::system(),
        Options {
            engine,
            ..Options::default()
        },
    );
    Client::of_router(
        leat::api::router(service, ApiOptions::default()),
        "test-basin",
    )
}

/// Two functions on one store. The second has nothing in its caches when it first reads.
async fn functions() -> [Client; 2] {
    let store = memory();
    let clients = [(); 2].map(|()| process(store.clone(), FUNCTION_MIB));
    clients[0]
        .create_basin(json!({"create_stream_on_append": true}))
        .await;
    clients
}

/// A name of this length that no other number gives.
fn term(number: usize, bytes: usize) -> String {
    format!("{number:x>bytes$}")
}

/// The events of all pages.
async fn read_all(client: &Client, query: &str) -> Vec<Value> {
    let mut events = Vec::new();
    let mut after = String::new();
    loop {
        let page = page(client, &format!("{query}{after}")).await;
        events.extend(page["events"].as_array().unwrap().iter().cloned());
        if page["has_more"] == false {
            return events;
        }
        after = format!("&after={}", page["next"]);
    }
}

/// Appends a body, and checks that the other function reads its events and recognises a repeat.
async fn assert_works(body: Value, query: &str) {
    let [writer, reader] = functions().await;
    let sent = body["events"].as_array().unwrap();
    assert_eq!(
        post(&writer, body.clone()).await.is(200).json()["last"],
        sent.len() - 1
    );
    let read = read_all(&reader, query).await;
    assert_eq!(read.len(), sent.len());
    for (read, sent) in read.iter().zip(sent) {
        assert!(
            sent.as_object()
                .unwrap()
                .iter()
                .all(|(field, value)| read[field] == *value)
        );
    }
    assert_eq!(post(&reader, body.clone()).await.is(200).json()["first"], 0);
    assert_eq!(reader.tail("s").await, sent.len() as u64);
}

fn wide_event(names: usize) -> Value {
    let metadata: Map<_, _> = (0..names)
        .map(|number| (format!("{number:05x}"), json!("")))
        .collect();
    json!({"type": "a", "metadata": metadata})
}

#[apply(simulated_test!)]
async fn an_append_can_have_1000_events_with_100_tags_each() {
    let event = |number: usize| {
        let tags: Vec<_> = (0..100).map(|tag| term(number * 100 + tag, 5)).collect();
        json!({"type": "a", "id": number.to_string(), "tags": tags})
    };
    assert_works(
        json!({"events": (0..1_000).map(event).collect::<Vec<_>>()}),
        "type=a",
    )
    .await;
}

#[apply(simulated_test!)]
async fn an_event_can_have_1_mib() {
    let id_and_quotes = 2 + "id".len() + 1 + 2;
    let body = |bytes| {
        let data = "x".repeat(bytes - EMPTY_EVENT_BYTES - id_and_quotes);
        json!({"events": [{"type": "a", "id": "1", "data": data}]})
    };
    assert_works(body(MIB), "type=a").await;
    post(&functions().await[0], body(MIB + 1))
        .await
        .refused(422, "invalid", "1048576");
}

#[apply(simulated_test!)]
async fn a_type_an_id_and_100_tags_can_have_512_bytes_each() {
    let event = |number: usize| {
        let tags: Vec<_> = (0..100).map(|tag| term(tag, 512)).collect();
        json!({"type": term(0, 512), "id": term(number, 512), "tags": tags})
    };
    let query = format!("type={}&tag={}", term(0, 512), term(99, 512));
    assert_works(
        json!({"events": (0..19).map(event).collect::<Vec<_>>()}),
        &query,
    )
    .await;
}

#[apply(simulated_test!)]
async fn data_can_be_nested_100_deep() {
    let data = (0..100).fold(json!(1), |inner, _| json!([inner]));
    assert_works(
        json!({"events": [{"type": "a", "id": "1", "data": data}]}),
        "type=a",
    )
    .await;
}

#[apply(simulated_test!)]
async fn metadata_can_have_as_many_names_as_fit_into_an_event() {
    let mut event = wide_event((MIB - EMPTY_EVENT_BYTES - 5) / 7);
    event["id"] = json!("1");
    assert_works(json!({"events": [event]}), "type=a").await;
}

#[apply(simulated_test!)]
async fn a_condition_can_have_256_items_with_1024_names_of_64_kib() {
    let [writer, other] = functions().await;
    let tags = |item: usize| {
        (0..3)
            .map(|tag| term(item * 3 + tag, 64))
            .collect::<Vec<_>>()
    };
    // Each of these has a segment, and lacks one tag of its item.
    let near = |item: usize| json!({"type": term(item, 64), "tags": tags(item)[1..]});
    post(
        &writer,
        json!({"events": (0..600).map(|n| near(n % 256)).collect::<Vec<_>>()}),
    )
    .await
    .is(200);
    let items: Vec<_> = (0..256)
        .map(|item| json!({"types": [term(item, 64)], "tags": tags(item)}))
        .collect();
    let event = json!({"type": term(255, 64), "tags": tags(255)});
    let body = json!({"events": [event], "condition": {"fail_if_events_match": items}});
    assert_eq!(
        post(&other, body.clone()).await.is(200).json()["first"],
        600
    );
    post(
        &other,
        json!({"events": (0..600).map(|n| near(n % 256)).collect::<Vec<_>>()}),
    )
    .await
    .is(200);
    assert_eq!(post(&writer, body).await.is(412).json()["position"], 600);
}

#[apply(simulated_test!)]
async fn an_erasure_can_have_1000_positions() {
    let [writer, other] = functions().await;
    let events = vec![json!({"type": "a", "data": "x".repeat(1_000)}); 1_000];
    for _ in 0..2 {
        post(&writer, json!({"events": events})).await.is(200);
    }
    let body = json!({"positions": (0..2_000).step_by(2).collect::<Vec<u64>>()});
    let erased = other
        .post("/streams/s/erase")
        .json(&body)
        .send()
        .await
        .is(200)
        .json();
    assert_eq!(
        (&erased["records"], &erased["is_complete"]),
        (&json!(1_000), &json!(true))
    );
    let read = read_all(&writer, "type=a").await;
    assert!(
        read.iter()
            .map(|event| event.get("data").is_none())
            .eq((0..2_000).map(|at| at % 2 == 0))
    );
}

#[apply(simulated_test!)]
async fn an_erasure_goes_on_after_an_event_with_very_many_headers() {
    let [writer, other] = functions().await;
    for names in [1, 135_000, 1, 1, 1] {
        post(&writer, json!({"events": [wide_event(names)]}))
            .await
            .is(200);
    }
    let body = json!({"positions": [0, 1, 3, 4]});
    let erased = other.post("/streams/s/erase").json(&body).send().await;
    assert_eq!(erased.is(200).json()["records"], 4);
    let read = read_all(&writer, "type=a").await;
    let marks: Vec<_> = read.iter().map(|event| event["erased"] == true).collect();
    assert_eq!(marks, [true, true, false, true, true]);
}

async fn assert_take_turns(append: impl AsyncFn(&Client) -> Answer) {
    // Each append that keeps its headers in memory can upload its chunk while the first one waits for its commit.
    let uploads = async |memory_mib: usize, appends: usize| {
        let store = Faulty::over(memory());
        let client = process(Arc::new(store.clone()), memory_mib);
        client
            .create_basin(json!({"create_stream_on_append": true}))
            .await;
        post(&client, json!({"events": [{"type": "a"}]}))
            .await
            .is(200);
        store.hold(Operation::Replace, "manifest/");
        let append = async |_| append(&client).await.is(200);
        let release = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let uploads = store.count(Operation::Put, "data/");
            store.release();
            uploads
        };
        tokio::join!(join_all((0..appends).map(append)), release).1
    };
    let of_one = uploads(32, 1).await;
    assert_eq!(uploads(32, 2).await, of_one);
    assert!(uploads(FUNCTION_MIB, 2).await > of_one);
}

#[apply(simulated_test!)]
async fn appends_whose_headers_exceed_the_budget_take_turns() {
    let body = json!({"events": [wide_event(70_000)]});
    assert_take_turns(async |client| post(client, body.clone()).await).await;
}

#[apply(simulated_test!)]
async fn records_in_json_whose_headers_exceed_the_budget_take_turns() {
    let body = json!({"records": [{"headers": vec![["a", ""]; 200_000]}]});
    assert_take_turns(async |client| client.append("s", body.clone()).await).await;
}

#[apply(simulated_test!)]
async fn records_in_protobuf_whose_headers_exceed_the_budget_take_turns() {
    let mut wide = input("");
    let headers = &mut wide.records[0].headers;
    headers.resize_with(200_000, Default::default);
    for header in headers {
        header.name = "a".into();
    }
    let append = async |client: &Client| {
        let call = client.post("/streams/s/records").body(wide.encode_to_vec());
        call.header("content-type", "application/protobuf")
            .send()
            .await
    };
    assert_take_turns(append).await;
}

#[apply(simulated_test!)]
async fn appends_do_not_wait_long_for_their_turn_while_the_store_hangs() {
    let store = Faulty::over(memory());
    let client = process(Arc::new(store.clone()), 32);
    client
        .create_basin(json!({"create_stream_on_append": true}))
        .await;
    post(&client, json!({"events": [{"type": "a"}]}))
        .await
        .is(200);
    store.hold(Operation::Replace, "manifest/");
    let append = async |_| post(&client, json!({"events": [wide_event(70_000)]})).await;
    let answers = tokio::time::timeout(Duration::from_secs(15), join_all((0..5).map(append)))
        .await
        .unwrap();
    assert!(
        answers
            .iter()
            .any(|answer| answer.status == 429 && answer.text().contains("memory"))
    );
}

#[apply(simulated_test!)]
async fn a_page_ends_with_the_event_that_gives_it_very_many_headers() {
    let [writer, reader] = functions().await;
    post(
        &writer,
        json!({"events": [wide_event(1), wide_event(40_000), wide_event(1)]}),
    )
    .await
    .is(200);
    let first = page(&reader, "").await;
    assert_eq!(
        (&first["next"], &first["has_more"]),
        (&json!(1), &json!(true))
    );
}
