//! Bodies, searches, pages, states and tokens within the smallest memory budget.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::{StreamExt, stream};
use leat::api::{ApiOptions, Auth, RootToken, router};
use leat::engine;
use leat::runtime::memory::{Budget, Held};
use leat::service::{Options, Service};
use leat::store::{Operation, memory};
use leat::types::time::Clock;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::large_pages::add_batches;
use super::{EVENTS, ROOT, add, page, positions, post};
use crate::fake_store::{Fault, Faulty};
use crate::support::client::Client;

const MIB: usize = 1024 * 1024;

struct Small {
    client: Client,
    store: Faulty,
    budget: Budget,
}

impl Small {
    async fn new() -> Self {
        let store = Faulty::over(memory());
        let options = Options {
            engine: engine::Options::default().with_memory(32 * MIB),
            ..Options::default()
        };
        let service = Service::new(Arc::new(store.clone()), Clock::system(), options);
        let budget = service.memory().clone();
        let options = ApiOptions {
            auth: Auth::Token(RootToken::new(ROOT).unwrap()),
            ..ApiOptions::default()
        };
        let client = Client::of_router(router(service, options), "test-basin").with_token(ROOT);
        client
            .create_basin(json!({"create_stream_on_append": true}))
            .await;
        Self {
            client,
            store,
            budget,
        }
    }

    /// Takes all of the budget but this much, as other clients would.
    async fn leave(&self, bytes: usize) -> Held {
        let share = self.budget.share();
        share.take(self.budget.bytes_max() - bytes).await
    }

    async fn add_large_event(&self) {
        let event = json!({"type": "a", "tags": ["x"], "data": "x".repeat(900_000)});
        post(&self.client, json!({"events": [event]})).await.is(200);
    }

    async fn save_large_state(&self) -> Value {
        let first = page(&self.client, "limit=1").await;
        let data = json!("x".repeat(900_000));
        let state = json!({"name": "n", "query": [{"tags": ["x"]}], "position": 0, "edition": first["edition"], "data": data});
        let save = self.client.put("/streams/s/state").json(&state);
        save.send().await.is(204);
        data
    }
}

#[apply(simulated_test!)]
async fn bodies_that_arrive_in_parts_do_not_wait_for_each_other() {
    let Small { client, .. } = Small::new().await;
    let body = json!({"events": [{"type": "a", "data": "x".repeat(1_000_000)}]}).to_string();
    for announces_length in [true, false] {
        let upload = async |_| {
            let parts: Vec<_> = body
                .as_bytes()
                .chunks(60_000)
                .map(Bytes::copy_from_slice)
                .collect();
            let parts = stream::iter(parts).then(|part| async move {
                sleep(Duration::from_millis(10)).await;
                Ok::<_, !>(part)
            });
            let mut call = client
                .post(EVENTS)
                .header("content-type", "application/json");
            if announces_length {
                call = call.header("content-length", &body.len().to_string());
            }
            call.body(reqwest::Body::wrap_stream(parts))
                .send()
                .await
                .is(200);
        };
        join_all((0..24).map(upload)).await;
    }
}

#[apply(simulated_test!)]
async fn a_compressed_body_counts_with_its_size_after_decompression() {
    let server = Small::new().await;
    add(&server.client, "a", &[]).await;
    let body = json!({"records": [{"body": "x".repeat(1_000_000)}]}).to_string();
    let compressed = zstd::stream::encode_all(body.as_bytes(), 1).unwrap();
    let upload = async || {
        let call = server.client.post("/streams/s/records");
        let call = call.header("content-type", "application/json");
        let call = call.header("content-encoding", "zstd");
        call.body(compressed.clone()).send().await.is(200);
    };
    server.store.hold(Operation::Replace, "manifest/");
    let look = async {
        sleep(Duration::from_millis(100)).await;
        let is_free = |bytes| server.budget.share().try_take(bytes).is_some();
        let all = server.budget.bytes_max();
        assert!(!is_free(all - 1_000_000));
        assert!(is_free(all - 2 * MIB));
        server.store.release();
    };
    tokio::join!(upload(), look);
    join_all((0..40).map(|_| upload())).await;
}

#[apply(simulated_test!)]
async fn the_largest_append_counts_in_full_however_it_is_sent() {
    let server = Small::new().await;
    add(&server.client, "a", &[]).await;
    let body = json!({"records": [{"body": "\u{1}".repeat(1_000_000)}]}).to_string();
    let compressed = zstd::stream::encode_all(body.as_bytes(), 1).unwrap();
    for (coding, sent) in [("identity", body.as_bytes()), ("zstd", &compressed)] {
        let parts: Vec<_> = sent.chunks(60_000).map(Bytes::copy_from_slice).collect();
        let call = server.client.post("/streams/s/records");
        let call = call.header("content-type", "application/json");
        let call = call.header("content-encoding", coding);
        let parts = stream::iter(parts).map(Ok::<_, !>);
        server.store.hold(Operation::Replace, "manifest/");
        let look = async {
            while server.store.held() == 0 {
                sleep(Duration::from_millis(10)).await;
            }
            let rest = server.budget.bytes_max() - body.len();
            assert!(
                server.budget.share().try_take(rest + 1).is_none(),
                "{coding}"
            );
            server.store.release();
        };
        let (answer, ()) = tokio::join!(call.body(reqwest::Body::wrap_stream(parts)).send(), look);
        answer.is(200);
    }
}

#[apply(simulated_test!)]
async fn a_page_is_large_only_while_as_much_memory_remains_for_others() {
    let server = Small::new().await;
    add_batches(&server.client, 3, 10).await;
    let count = async || positions(&page(&server.client, "limit=10000").await).len();
    assert_eq!(count().await, 3_000);
    let _others = server.leave(8 * MIB).await;
    assert_eq!(count().await, 1_000);
}

#[apply(simulated_test!)]
async fn a_condition_is_searched_while_bodies_hold_the_budget() {
    let server = Small::new().await;
    server.add_large_event().await;
    let _others = server.leave(1_000).await;
    let append = json!({"events": [{"type": "b"}], "condition": {"fail_if_events_match": [{"tags": ["x"]}]}});
    post(&server.client, append).await.is(412);
}

#[apply(simulated_test!)]
async fn the_bodies_of_queries_leave_their_memory_to_the_pages() {
    let Small { client, .. } = Small::new().await;
    add(&client, "a", &["x"]).await;
    let body = format!(r#"{{"query":[{{"tags":["x"]}}]{}}}"#, " ".repeat(2_000_000));
    let query = async |_| {
        let call = client.post(&format!("{EVENTS}/query?after=0&wait=30"));
        let call = call.header("content-type", "application/json");
        call.body(body.clone()).send().await.is(200);
    };
    join_all((0..12).map(query)).await;
}

#[apply(simulated_test!)]
async fn a_page_without_memory_is_read_again_from_the_same_place() {
    let server = Small::new().await;
    server.add_large_event().await;
    server.add_large_event().await;
    let data = server.save_large_state().await;
    let others = server.leave(MIB + MIB / 2).await;
    let reads =
        join_all(["", "backwards=true", "tag=x&state=n"].map(|query| page(&server.client, query)));
    let release = async {
        sleep(Duration::from_secs(1)).await;
        drop(others);
    };
    let (pages, ()) = tokio::join!(reads, release);
    assert_eq!(positions(&pages[0]), [0]);
    assert_eq!(positions(&pages[1]), [1]);
    assert!(pages[2]["state"]["data"] == data);
}

#[apply(simulated_test!)]
async fn no_more_states_are_loaded_at_a_time_than_fit_into_the_memory() {
    let server = Small::new().await;
    add(&server.client, "a", &["x"]).await;
    let data = server.save_large_state().await;
    let before = server.store.count(Operation::Get, "index/");
    let delay = Fault::Delay(Duration::from_millis(100));
    server
        .store
        .inject(Operation::Get, "index/", usize::MAX, delay);
    let reads = join_all((0..40).map(|_| page(&server.client, "tag=x&state=n")));
    let loading = async {
        sleep(Duration::from_millis(50)).await;
        server.store.count(Operation::Get, "index/") - before
    };
    let (pages, loading) = tokio::join!(reads, loading);
    assert!(
        (16..=20).contains(&loading),
        "the budget and the reserve have 20 MiB, got {loading}"
    );
    assert!(pages.iter().all(|page| page["state"]["data"] == data));
}

#[apply(simulated_test!)]
async fn many_small_tokens_stay_in_memory_and_only_a_few_large_ones() {
    let Small { client, store, .. } = Small::new().await;
    add(&client, "a", &[]).await;
    let mut reloads = Vec::new();
    for tags in [1, 100] {
        let item = |number: usize| json!({"tags": [format!("{number:0200}")]});
        let query: Vec<_> = (0..tags).map(item).collect();
        let scope =
            json!({"basins": {"prefix": ""}, "streams": {"prefix": ""}, "read_events": query});
        let mut users = Vec::new();
        for number in 0..50 {
            let token = json!({"id": format!("{tags}-{number}"), "scope": scope});
            let issued = client.post("/access-tokens").json(&token).send().await;
            users.push(client.with_token(issued.is(201).json()["access_token"].as_str().unwrap()));
        }
        let before = store.count(Operation::Get, "tokens/");
        for user in users.iter().chain(&users) {
            page(user, "").await;
        }
        reloads.push(store.count(Operation::Get, "tokens/") - before - users.len());
    }
    assert!(reloads[0] == 0 && reloads[1] >= 35, "{reloads:?}");
}

#[apply(simulated_test!)]
async fn several_reads_get_only_the_pages_for_which_there_is_memory() {
    let server = Small::new().await;
    add(&server.client, "a", &["x"]).await;
    let data = server.save_large_state().await;
    let read = json!({"query": [{"tags": ["x"]}], "state": "n"});
    let body = json!({"reads": vec![read; 8]});
    let count_pages = async || {
        let request = server.client.post(&format!("{EVENTS}/query")).json(&body);
        let answer = request.send().await.is(200).json();
        let pages = answer["pages"].as_array().unwrap().iter();
        pages.filter(|page| page["state"]["data"] == data).count()
    };
    assert_eq!(count_pages().await, 4, "a response has at most 4 MiB");
    let _others = server.leave(3 * MIB).await;
    assert_eq!(count_pages().await, 1);
}

#[apply(simulated_test!)]
async fn the_batch_of_a_client_that_has_left_counts_until_it_is_decided() {
    let Small {
        client,
        store,
        budget,
    } = Small::new().await;
    let durable = |method| {
        client
            .root(method, "/v1/stream/d")
            .header("content-type", "text/plain")
    };
    durable("PUT").send().await.is(201);
    add(&client, "a", &[]).await;
    client.stream("plain").await;
    let large = "x".repeat(900_000);
    let of_producer = durable("POST")
        .header("producer-id", "p")
        .header("producer-epoch", "0")
        .header("producer-seq", "0");
    let record = |record: Value| {
        client
            .post("/streams/plain/records")
            .json(&json!({"records": [record]}))
    };
    let event = json!({"events": [{"type": "a", "data": large}]});
    let appends = [
        (durable("POST").body("x"), 8_000),
        (durable("POST").body(large.clone()), 900_000),
        (of_producer.body(large.clone()), 900_000),
        (client.post(EVENTS).json(&event), 900_000),
        (record(json!({"body": large})), 900_000),
        (record(json!({"headers": vec![["a", "b"]; 20_000]})), MIB),
    ];
    let holds_at_least = |bytes| {
        budget
            .share()
            .try_take(budget.bytes_max() + 1 - bytes)
            .is_none()
    };
    let slow = Fault::Delay(Duration::from_secs(1));
    store.inject(Operation::Replace, "manifest/", usize::MAX, slow);
    for (index, (append, bytes)) in appends.into_iter().enumerate() {
        let left = tokio::time::timeout(Duration::from_millis(500), append.send()).await;
        assert!(left.is_err(), "append {index} was answered");
        assert!(holds_at_least(bytes), "append {index} does not count");
        sleep(Duration::from_secs(5)).await;
        assert!(!holds_at_least(1), "append {index} still counts");
    }
}
