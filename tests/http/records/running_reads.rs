//! Changes of a stream while a slow client reads it.

use std::{sync::Arc, time::Duration};

use leat::api::ApiOptions;
use leat::service::{Options, Service};
use leat::store::{Operation, Retrying, memory};
use leat::types::time::Clock;
use leat::{Erase, EventRead, Leat, Query};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::fake_store::{Fault, Faulty};
use crate::support::client::Client;

const SECRET: &str = "Mill Lane";
/// Time after which another process notices a change.
const BOUND: Duration = Duration::from_secs(4);

/// The path of a read, and the header that selects its format.
type Read = (&'static str, [&'static str; 2]);

const SSE: [&str; 2] = ["accept", "text/event-stream"];
const BINARY: [&str; 2] = ["content-type", "s2s/proto"];
const EVENTS: Read = ("/v1/streams/s/events?wait=0", SSE);
const RECORDS: Read = ("/v1/streams/s/records?seq_num=0&wait=0", SSE);
const OF_STREAM: [Read; 3] = [EVENTS, RECORDS, (RECORDS.0, BINARY)];
const OF_DURABLE: [Read; 2] = [
    ("/ds/test-basin/s?offset=-1", ["accept", "*/*"]),
    ("/ds/test-basin/s?offset=-1&live=sse", SSE),
];
const OF_FEEDS: [Read; 5] = [
    ("/v1/streams/$all/events?wait=0", SSE),
    ("/v1/streams/$all/records?seq_num=0&wait=0", BINARY),
    ("/v1/streams/$all/records?seq_num=0&wait=0&prefix=s", SSE),
    ("/ds/test-basin/$all?offset=-1", ["accept", "*/*"]),
    ("/ds/test-basin/$all?offset=-1&live=sse", SSE),
];

struct Process {
    store: Faulty,
    client: Client,
    service: Service,
    leat: Leat,
}

/// A response, and what has arrived of it.
struct Running {
    response: reqwest::Response,
    text: String,
}

impl Running {
    /// Receives one part. Returns whether more may follow.
    async fn receive(&mut self) -> bool {
        let part = self.response.chunk().await;
        match &part {
            Ok(Some(part)) => self.text += &String::from_utf8_lossy(part),
            Ok(None) => {}
            Err(_) => self.text += "aborted",
        }
        matches!(part, Ok(Some(_)))
    }

    async fn finish(mut self) -> String {
        while self.receive().await {}
        self.text
    }
}

impl Process {
    async fn append(&self, data: &str) {
        let events = json!({"events": [{"type": "noted", "data": data}]});
        self.client
            .post("/streams/s/events")
            .json(&events)
            .send()
            .await
            .is(200);
    }

    async fn begin(&self, (path, [name, value]): Read) -> Running {
        let call = self
            .client
            .root("GET", path)
            .header("s2-basin", "test-basin");
        let response = call.header(name, value).open().await.unwrap();
        assert_eq!(response.status(), 200, "{path}");
        let mut running = Running {
            response,
            text: String::new(),
        };
        assert!(running.receive().await, "{path}");
        running
    }

    /// Begins reads whose data is in the cache, so that no missing chunk reveals a change.
    async fn begin_cached(&self, reads: &[Read]) -> Vec<(Read, Running)> {
        for read in reads {
            assert!(
                self.begin(*read).await.finish().await.contains(SECRET),
                "{read:?}"
            );
        }
        let mut running = Vec::new();
        for read in reads {
            running.push((*read, self.begin(*read).await));
        }
        running
    }

    fn stream(&self) -> leat::Stream {
        self.leat.basin("test-basin").unwrap().stream("s").unwrap()
    }
}

/// Two processes. The stream `s` of a basin and of a bucket has five records, each of which takes a page. The fourth has the secret.
async fn processes() -> [Process; 2] {
    let shared = memory();
    let processes = [(); 2].map(|()| {
        let store = Faulty::over(shared.clone());
        let retrying = Arc::new(Retrying::new(Arc::new(store.clone())));
        let service = Service::new(retrying, Clock::system(), Options::default());
        let router = leat::api::router(service.clone(), ApiOptions::default());
        Process {
            store,
            client: Client::of_router(router, "test-basin"),
            leat: Leat::over(service.clone()),
            service,
        }
    });
    let client = &processes[0].client;
    client
        .create_basin(json!({"create_stream_on_append": true}))
        .await;
    client.root("PUT", "/ds/test-basin").send().await.is(201);
    let forever = json!({"history": false, "retention_policy": {"infinite": {}}});
    for feed in ["/basins/test-basin/feed", "/buckets/test-basin/feed"] {
        client.put(feed).json(&forever).send().await.is(200);
    }
    client
        .root("PUT", "/ds/test-basin/s")
        .json(&json!([]))
        .send()
        .await
        .is(201);
    for text in ["", "", "", SECRET, "the last"] {
        let data = "x".repeat(530_000) + text;
        processes[0].append(&data).await;
        client
            .root("POST", "/ds/test-basin/s")
            .json(&json!(data))
            .send()
            .await
            .is(204);
    }
    processes
}

/// The process that makes a change, and the time after which process 0 must notice it.
const CHANGERS: [(usize, Duration); 2] = [(0, Duration::ZERO), (1, BOUND)];

#[apply(simulated_test!)]
async fn a_running_read_does_not_return_erased_data() {
    for (changer, bound) in CHANGERS {
        let all = processes().await;
        let reads = all[0]
            .begin_cached(&[&OF_STREAM[..], &OF_FEEDS].concat())
            .await;
        all[changer]
            .stream()
            .erase(Erase::positions([3]))
            .await
            .unwrap();
        let erase = all[changer]
            .client
            .post("/buckets/test-basin/streams/$all/erase");
        erase
            .json(&json!({"query": [{"stream": "s"}]}))
            .send()
            .await
            .is(200);
        sleep(bound).await;
        for (read, running) in reads {
            let text = running.finish().await;
            assert!(!text.contains(SECRET), "{changer}: {read:?}");
            assert_eq!(
                text.contains("the last"),
                read.0.starts_with("/v1"),
                "{read:?}"
            );
            assert_eq!(text.ends_with("aborted"), read == OF_FEEDS[3], "{read:?}");
        }
    }
}

#[apply(simulated_test!)]
async fn the_readers_of_the_library_do_not_load_erased_data() {
    for (changer, bound) in CHANGERS {
        let all = processes().await;
        all[0].begin_cached(&OF_STREAM).await;
        let stream = all[0].stream();
        let records = stream.read(0).await.unwrap();
        let forwards = stream.read_events(Query::all()).await.unwrap();
        let backwards = stream
            .read_events(EventRead::from(Query::all()).backwards())
            .await
            .unwrap();
        all[changer]
            .stream()
            .erase(Erase::positions([3]))
            .await
            .unwrap();
        sleep(bound).await;
        for (mut matches, index) in [(backwards, 1), (forwards, 3)] {
            assert!(matches.collect().await.unwrap()[index].is_erased);
        }
        assert!(records.collect().await.unwrap()[3].body.is_empty());
    }
}

#[apply(simulated_test!)]
async fn a_running_read_fails_if_its_stream_is_deleted_or_created_again() {
    for (changer, bound) in CHANGERS {
        for is_created_again in [false, true] {
            let all = processes().await;
            let reads = all[0]
                .begin_cached(&[&OF_STREAM[..], &OF_DURABLE].concat())
                .await;
            let mut at_tail = [all[0].begin(EVENTS).await, all[0].begin(RECORDS).await];
            for running in &mut at_tail {
                while !running.text.contains("the last") {
                    assert!(running.receive().await);
                }
            }
            let other = &all[changer];
            other.stream().delete().await.unwrap();
            other
                .client
                .root("DELETE", "/ds/test-basin/s")
                .send()
                .await
                .is(204);
            if is_created_again {
                other.client.append_bodies("s", &[SECRET; 9]).await;
                other
                    .client
                    .root("PUT", "/ds/test-basin/s")
                    .json(&json!(vec![SECRET; 9]))
                    .send()
                    .await
                    .is(201);
            }
            sleep(bound).await;
            for running in at_tail {
                assert!(!running.finish().await.contains("[DONE]"));
            }
            for (read, running) in reads {
                let text = running.finish().await;
                for wrong in [SECRET, "[DONE]", "upToDate"] {
                    assert!(!text.contains(wrong), "{changer}: {read:?}: {wrong}");
                }
                assert_eq!(
                    text.contains("stream_not_found"),
                    OF_STREAM.contains(&read),
                    "{read:?}"
                );
                assert_eq!(text.ends_with("aborted"), read == OF_DURABLE[0], "{read:?}");
            }
        }
    }
}

#[apply(simulated_test!)]
async fn a_running_read_does_not_return_trimmed_records() {
    for (changer, bound) in CHANGERS {
        let all = processes().await;
        let reads = all[0]
            .begin_cached(&[&OF_STREAM[..], &OF_DURABLE].concat())
            .await;
        let client = &all[changer].client;
        let trim = json!({"records": [{"headers": [["", "trim"]], "body": "\0\0\0\0\0\0\0\u{4}"}, {"body": "later"}]});
        client.append("s", trim).await.is(200);
        // The trim of an S2 stream takes effect after a delay.
        sleep(Duration::from_secs(11)).await;
        client
            .root("PUT", "/ds/test-basin/s/snapshot/0000000000000004")
            .send()
            .await
            .is(204);
        sleep(bound).await;
        for (read, running) in reads {
            let text = running.finish().await;
            assert!(
                !text.contains(SECRET) && !text.contains("\"later\""),
                "{changer}: {read:?}"
            );
            assert_eq!(text.contains("the last"), read.0 == RECORDS.0, "{read:?}");
            assert_eq!(text.contains("[DONE]"), read == RECORDS, "{read:?}");
        }
    }
}

#[apply(simulated_test!)]
async fn a_read_whose_rest_is_trimmed_continues_with_the_snapshot() {
    for (changer, bound) in CHANGERS {
        let all = processes().await;
        let reads = all[0].begin_cached(&[RECORDS, (RECORDS.0, BINARY)]).await;
        let stream = all[0].stream();
        let records = stream.read(0).await.unwrap();
        let trim = json!({"records": [{"body": "snapshot"}, {"headers": [["", "trim"]], "body": "\0\0\0\0\0\0\0\u{5}"}]});
        all[changer].client.append("s", trim).await.is(200);
        sleep(Duration::from_secs(11) + bound).await;
        for (read, running) in reads {
            let text = running.finish().await;
            assert!(
                text.contains("snapshot") && !text.contains(SECRET),
                "{changer}: {read:?}"
            );
        }
        let records = records.collect().await.unwrap();
        assert!(
            records
                .iter()
                .any(|record| record.body.starts_with(b"snapshot"))
        );
    }
}

#[apply(simulated_test!)]
async fn a_read_notices_an_erasure_during_its_wait_for_memory() {
    for (changer, bound) in CHANGERS {
        for read in [
            ("/v1/streams/s/events?after=2&wait=0", SSE),
            ("/v1/streams/s/records?seq_num=3&wait=0", SSE),
            ("/ds/test-basin/$all?offset=-1&live=sse", SSE),
        ] {
            let all = processes().await;
            let is_feed = read.0.starts_with("/ds");
            let whole = all[0].begin(read).await.finish().await;
            assert!(whole.contains("xxxx"), "{read:?}");
            let budget = all[0].service.memory();
            // The events that followers share may still hold memory, so take whatever is free.
            let mut held: Vec<_> =
                std::iter::from_fn(|| budget.share().try_take(100_000)).collect();
            // This much is enough for the request that erases, but not for a page.
            held.truncate(held.len() - 5);
            let erase = async {
                sleep(Duration::from_millis(100)).await;
                let other = &all[changer];
                if is_feed {
                    let erase = other.client.post("/buckets/test-basin/streams/$all/erase");
                    erase
                        .json(&json!({"query": [{"stream": "s"}]}))
                        .send()
                        .await
                        .is(200);
                } else {
                    other
                        .stream()
                        .erase(Erase::positions([3, 4]))
                        .await
                        .unwrap();
                }
                sleep(bound).await;
                drop(held);
            };
            let reading = async { all[0].begin(read).await.finish().await };
            let (text, ()) = tokio::join!(reading, erase);
            assert!(!text.contains("xxxx"), "{changer}: {read:?}");
        }
    }
}

#[apply(simulated_test!)]
async fn a_read_whose_version_cannot_be_confirmed_fails_unless_it_allows_that_age() {
    let [process, _] = processes().await;
    let strict = process
        .begin_cached(&[&OF_DURABLE[..], &OF_STREAM].concat())
        .await;
    let tolerant = process
        .begin_cached(&[
            ("/v1/streams/s/events?wait=0&max_age_ms=60000", SSE),
            (
                "/v1/streams/s/records?seq_num=0&wait=0&max_age_ms=60000",
                SSE,
            ),
        ])
        .await;
    process
        .store
        .inject(Operation::Get, "", usize::MAX, Fault::Unavailable);
    sleep(BOUND).await;
    for (read, running) in tolerant {
        assert!(running.finish().await.contains("[DONE]"), "{read:?}");
    }
    for (read, running) in strict {
        let text = running.finish().await;
        assert!(!text.contains(SECRET), "{read:?}");
        assert_eq!(
            text.contains("\"unavailable\""),
            OF_STREAM.contains(&read),
            "{read:?}"
        );
    }
}

#[apply(simulated_test!)]
async fn a_follower_gets_each_record_that_is_appended_during_its_replay_once() {
    for path in [
        "/v1/streams/s/events?wait=5",
        "/v1/streams/s/records?seq_num=0&wait=5",
        OF_DURABLE[1].0,
    ] {
        let [process, _] = processes().await;
        let running = process.begin((path, SSE)).await;
        process.append("later").await;
        let close = process
            .client
            .root("POST", "/ds/test-basin/s")
            .header("stream-closed", "true");
        close.json(&json!("later")).send().await.is(204);
        let text = running.finish().await;
        let (before, after) = text.split_once("later").expect(path);
        assert!(!after.contains("later"), "{path}");
        // A client would resume at such a tail, and skip the record.
        assert!(!before.contains(r#""tail":{"seq_num":6"#), "{path}");
    }
}

#[apply(simulated_test!)]
async fn a_replay_ends_at_its_first_tail_and_loads_the_manifest_once_in_three_seconds() {
    for read in [EVENTS, RECORDS] {
        for writer in [0, 1] {
            let all = processes().await;
            let began = Instant::now();
            let mut running = all[1].begin(read).await;
            while running.receive().await {
                all[writer].append("later").await;
                sleep(Duration::from_secs(1)).await;
            }
            assert!(running.text.contains("[DONE]") && !running.text.contains("later"));
            let loads = all[1].store.count(Operation::Get, "manifest/") as u64;
            assert!(loads <= 1 + began.elapsed().as_secs() / 3, "{loads}");
        }
    }
}
