//! Enables a feed, and checks it after a restore or a repair.

use std::collections::BTreeMap;

use leat::feed::EventKind;
use leat::{FeedEvent, FeedInfo};
use serde_json::Value;

use crate::helpers::cluster::{Process, name};
use crate::helpers::feeds::{container, feed_without_history};
use crate::helpers::requests::call_path;

pub(crate) async fn enable(process: &Process) -> FeedInfo {
    process
        .service
        .feeds()
        .setup()
        .enable_feed(&container(), &feed_without_history())
        .await
        .expect("enabled")
}

pub(crate) fn former(feed: &FeedInfo) -> String {
    format!("$former-feed-{}", feed.incarnation)
}

/// The events from a position on, such as `a:record:0`.
pub(crate) async fn events(process: &Process, from: u64) -> Vec<String> {
    let records = process.read_all("$all", from).await.expect("readable");
    let events = records
        .iter()
        .map(|record| FeedEvent::parse(record).expect("an event"));
    events
        .map(|event| format!("{}:{}:{}", event.stream, event.kind.as_str(), event.seq_num))
        .collect()
}

/// Appends to these streams. Then checks that a projection of the feed has exactly them, with their records.
pub(crate) async fn assert_agrees(process: &Process, streams: &[&str]) {
    let mut stored = BTreeMap::new();
    let mut projected = BTreeMap::new();
    for stream in streams {
        process.append(stream, &["more"]).await.expect("appended");
        stored.insert(name(stream), process.bodies(stream).await);
    }
    for record in process.read_all("$all", 0).await.expect("readable") {
        let event = FeedEvent::parse(&record).expect("an event");
        let body = String::from_utf8_lossy(&record.body).into_owned();
        match event.kind {
            EventKind::Created => drop(projected.insert(event.stream, Vec::new())),
            EventKind::Deleted => drop(projected.remove(&event.stream)),
            _ => projected
                .get_mut(&event.stream)
                .expect("it was created")
                .push(body),
        }
    }
    assert_eq!(projected, stored);
}

/// Checks that views and models can use a feed that was built again, and that a former position is still refused.
pub(crate) async fn assert_has_lost_nothing(process: &Process) {
    let read = async |parameters: &str| {
        call_path(
            process,
            "GET",
            &format!("$all/events?{parameters}"),
            &Value::Null,
        )
        .await
    };
    let (_, page) = read("limit=1").await;
    assert!(page["next"].as_u64() > Some(1 << 50), "{page}");
    let mark = page["mark"].as_str().expect("the feed has an index");
    let (_, rest) = read(&format!("after={}&since={mark}", page["next"])).await;
    assert_eq!([&page["oldest"], &rest["oldest"]], [0, 0]);
    assert_eq!(read("after=-1&limit=1").await.1["events"], page["events"]);
    assert_eq!(read("after=1").await.1["code"], "events_gone");
}
