//! Stores that this release writes. They have what no fixture has, such as submissions, and they give the frozen
//! subscriptions and states something to refer to.

use std::sync::OnceLock;
use std::time::Duration;

use serde_json::{Value, json};

use crate::engine::{self, JournalOptions};
use crate::storage::format::manifest::Manifest;
use crate::storage::format::submission::{self, SubmittedBatch};
use crate::storage::key;
use crate::tests::fuzz::bucket::{Bucket, Objects};
use crate::tests::fuzz::decoders::manifests;
use crate::tests::fuzz::process::{BASIN, Process, small_options};
use crate::tests::fuzz::sandbox;
use crate::types::durable::{AppendConditions, Producer};
use crate::types::query::{Guard, QueryItem};
use crate::types::record::{AppendInput, Record};
use crate::types::{id::ObjectId, time::Clock};

pub(super) const NAMES: [&str; 4] = ["events", "messages", "journal", "inbox"];

const CONTAINERS: &str = r#"
PUT /v1/basins/test-basin | {"config":{"create_stream_on_append":true,"default_stream_config":{"retention_policy":{"infinite":{}}}}}
PUT /ds/chats
"#;
const EVENTS: &str = r#"
PUT /v1/basins/test-basin/feed | {"retention_policy":{"age":604800}}
POST /v1/streams/a/events | {"events":[{"type":"a","tags":["all"],"data":"LARGE"}]}
PUT /v1/basins/test-basin/subscriptions/feed | {"url":"http://localhost/","batch_events":2}
PUT /v1/basins/test-basin/subscriptions/timers | {"url":"http://localhost/","stream":"a","when":"due","park_after":1}
POST /v1/streams/a/events | {"events":[{"type":"t","tags":["odd"],"data":1,"due_at":1800000000000}]}
POST /v1/streams/a/events | {"events":[{"type":"t","data":2,"due_at":1800000600000},{"type":"b","data":3}]}
"#;
const MESSAGES: &str = r#"
PUT /ds/chats/wakes
PUT /v1/stream/__ds/subscriptions/p | {"type":"pull-wake","pattern":"chats/*","wake_stream":"chats/wakes"}
PUT /ds/chats/a | stream-ttl: 90000 | ["LARGE"]
POST /ds/chats/a | producer-id: a | producer-epoch: 0 | producer-seq: 0 | ["LARGE"]
POST /ds/chats/a | producer-id: b | producer-epoch: 0 | producer-seq: 0 | ["LARGE"]
POST /ds/chats/a | producer-id: c | producer-epoch: 0 | producer-seq: 0 | ["LARGE"]
POST /ds/chats/a | ["LARGE"]
POST /ds/chats/a | [1,2]
PUT /ds/chats/a/snapshot/0000000000000001 | {}
"#;
const SMALL_APPENDS: &str = r#"
PUT /ds/chats/a
POST /ds/chats/a | producer-id: a | producer-epoch: 0 | producer-seq: 0 | [1]
POST /v1/streams/a/events | {"events":[{"type":"a","tags":["all"],"data":1}]}
POST /ds/chats/a | [2,3]
POST /v1/streams/a/records | {"records":[{"body":"two"}]}
POST /ds/chats/a | [4]
POST /v1/streams/a/records | {"records":[{"headers":[["tag","odd"]],"body":"three"}]}
"#;

/// The store with one of the [`NAMES`].
pub(super) fn objects(name: &str) -> Option<Objects> {
    static STORES: [OnceLock<Objects>; NAMES.len()] = [const { OnceLock::new() }; NAMES.len()];
    let index = NAMES.iter().position(|known| *known == name)?;
    let write = async move || match NAMES[index] {
        "events" => events().await,
        "messages" => write(small_options(), MESSAGES).await.bucket.objects(),
        "journal" => journal().await,
        _ => inbox().await,
    };
    Some(
        STORES[index]
            .get_or_init(|| sandbox::run(u64::MAX, write).unwrap())
            .clone(),
    )
}

/// A process that has created a basin and a bucket, and has sent these requests.
pub(super) async fn write(options: engine::Options, script: &str) -> Process {
    let process = Process::new(&Bucket::new(Objects::new(), &Clock::system()), options);
    process.prepare(CONTAINERS).await;
    process.prepare(script).await;
    process
}

/// A stream with a feed, subscriptions, a saved state and an erasure.
async fn events() -> Objects {
    let process = write(small_options(), EVENTS).await;
    process.deliver(&BASIN.try_into().unwrap()).await.unwrap();
    let page = process.send("GET /v1/streams/a/events").await.unwrap();
    let page: Value = serde_json::from_slice(&page).unwrap();
    let state = json!({"name": "sum", "query": [{"tags": ["all"]}], "position": 2, "edition": page["edition"], "data": 1});
    process
        .prepare(&format!("PUT /v1/streams/a/state | {state}"))
        .await;
    process
        .prepare(r#"POST /v1/streams/a/erase | {"positions":[3]}"#)
        .await;
    process.service.wait_until_idle().await;
    process.bucket.objects()
}

/// Streams in the open journal of a server that has crashed.
async fn journal() -> Objects {
    let journal = Some(JournalOptions {
        appends_min: 0,
        streams_min: 0,
        alone_after: Duration::ZERO,
        ..JournalOptions::default()
    });
    let process = write(
        engine::Options {
            journal,
            ..small_options()
        },
        SMALL_APPENDS,
    )
    .await;
    let objects = process.bucket.objects();
    assert!(manifests(&objects).all(|stream| stream.journal.is_some()));
    objects
}

/// Streams with the outcomes of earlier submissions, and with a submission that waits.
async fn inbox() -> Objects {
    let options = engine::Options {
        conflicts_before_inbox: 0,
        ..small_options()
    };
    let mut objects = write(options, SMALL_APPENDS).await.bucket.objects();
    objects.retain(|key, _| !key.starts_with("inbox/"));
    for stream in Vec::from_iter(manifests(&objects)) {
        let incarnation = stream.header.incarnation;
        let batch = SubmittedBatch {
            input: &batch_for(&stream),
            session: Some(0),
        };
        let inbox = key::inbox(&stream.hash, incarnation);
        let key = key::submission(&inbox, stream.inbox.epoch, ObjectId::fresh());
        objects.insert(key, submission::encode(incarnation, [batch].into_iter()));
    }
    objects
}

fn batch_for(stream: &Manifest) -> AppendInput {
    let records = vec![Record {
        timestamp: Some(7),
        ..Record::new("1")
    }];
    if let Some(durable) = &stream.log.durable {
        let conditions = AppendConditions {
            content_type: Some(durable.content_type.clone()),
            producer: Producer::new("b", 1, 0).ok(),
            ..AppendConditions::default()
        };
        return AppendInput::with_conditions(records, conditions).unwrap();
    }
    let mut input = AppendInput::new(records, None, None).unwrap();
    input.guard = Some(Box::new(Guard {
        index: stream.header.event_index().unwrap().id,
        searched_from: 1,
        searched_to: 2,
        expired_after_secs: None,
        query: Some(QueryItem::of_type("b").tolerating(1).into()),
        ids: vec!["submitted".into()],
    }));
    input
}
