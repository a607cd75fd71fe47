//! Checks that a fold of the basin's feed keeps its result through restores and repairs, or fails.

use std::collections::BTreeSet;

use bytes::Bytes;
use leat::service::s2::StreamRef;
use leat::types::event::{EventRead, StoredEvent};
use leat::types::id::Incarnation;

use crate::helpers::cluster::basin;
use crate::simulation::client::Client;

/// A record as a fold of the feed gets it, without the position and the incarnation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::simulation) struct Folded {
    /// Its stream, and its sequence number and timestamp there.
    origin: (String, Bytes, Bytes),
    timestamp: u64,
    data: Bytes,
}

impl Folded {
    fn of(event: &StoredEvent) -> Option<Self> {
        let header = |name: &str| {
            let found = event.metadata.iter().find(|header| header.name == name);
            found.map(|header| header.value.clone())
        };
        let kind = header("leat-type")?;
        let folded = Self {
            origin: (
                event.stream.clone()?,
                header("leat-seq-num")?,
                header("leat-timestamp")?,
            ),
            timestamp: event.timestamp,
            data: event.data.clone(),
        };
        (kind == "record" || kind == "reference").then_some(folded)
    }
}

/// The records that a model of the feed gets; `None` if it fails. Checks that it gets none of them twice.
pub(in crate::simulation) async fn fold(client: Client) -> Option<Vec<Folded>> {
    let target = StreamRef::new(basin(), client.plan.feed.as_ref()?.name.clone());
    let events = client.service.events();
    let mut reader = Box::pin(events.open_reader(&target, EventRead::default()))
        .await
        .ok()?;
    let mut folded = Vec::new();
    loop {
        let page = Box::pin(reader.read_page(1_000)).await.ok()?;
        if page.history.is_none()
            || page.oldest > 0
            || page.events.iter().any(|event| event.is_lost)
        {
            return None;
        }
        folded.extend(page.events.iter().filter_map(Folded::of));
        if !page.has_more {
            break;
        }
    }
    let mut seen = BTreeSet::new();
    for record in folded.iter().filter(|record| !record.data.is_empty()) {
        assert!(
            seen.insert((&record.origin, &record.data)),
            "a fold of the feed gets {:?} twice",
            record.origin
        );
    }
    Some(folded)
}

/// The id of the basin's feed, if it has one.
pub(in crate::simulation) async fn feed_id(client: Client) -> Option<Incarnation> {
    let feed = client
        .service
        .feeds()
        .setup()
        .feed(&(&basin()).into())
        .await
        .ok()??;
    Some(feed.incarnation)
}

/// Compares the folds before and after the restore of a store at rest. Its feed lacks nothing, so it must keep working.
pub(in crate::simulation) fn check_same_fold(before: Option<&[Folded]>, after: Option<&[Folded]>) {
    let Some(before) = before else { return };
    let after = after.expect("the restored feed lacks nothing, but a fold of it fails");
    let times = |folded: &[Folded]| -> Vec<_> {
        folded
            .iter()
            .map(|record| (record.origin.clone(), record.timestamp))
            .collect()
    };
    assert_eq!(
        times(after),
        times(before),
        "the restore has changed a fold of the feed"
    );
    assert!(after == before, "the restore has changed data in the feed");
}
