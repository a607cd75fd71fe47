//! What a commit counts of the events that the search of a tolerant append has not seen.

use std::time::Duration;

use leat::store::Operation;
use leat::types::record::Record;
use leat::{Appended, Condition, Declined, NewEvent, Query, QueryItem};
use tokio::time::sleep;

use crate::helpers::backups::keeping;
use crate::helpers::cluster::{Cluster, batch, record, target};

/// Sends an append that tolerates some events with the tag `x` while these records are being committed, and then a plain append.
async fn buy_during(records: Vec<Record>, tolerated: u32) -> Result<Appended, Declined> {
    let process = keeping(&Cluster::new()).await;
    let stream = target("s");
    let events = process.service.events();
    let event = |id: &str| vec![NewEvent::new("noted", "").with_id(id)];
    let first = events.append_events(&stream, event("first"), None).await;
    first.expect("answered").expect("stored");

    process.faults.hold(Operation::Replace, "manifest/");
    let buy = async {
        sleep(Duration::from_millis(100)).await;
        let query = Query::from(QueryItem::tag("x").tolerating(tolerated));
        let condition = Some(Condition::no_match(query));
        events.append_events(&stream, event("buy"), condition).await
    };
    let append_later = async {
        sleep(Duration::from_millis(200)).await;
        process.append("s", &["later"]).await
    };
    let release = async {
        sleep(Duration::from_millis(300)).await;
        process.faults.release();
    };
    let (held, bought, later, ()) = tokio::join!(
        Box::pin(process.service.records().append(&stream, batch(records))),
        Box::pin(buy),
        Box::pin(append_later),
        release
    );
    held.expect("appended");
    later.expect("appended");
    bought.expect("answered")
}

#[apply(simulated_test!)]
async fn a_commit_counts_each_placeholder() {
    let lost = record(b"").with_header("leat-lost", "true");
    let refused = buy_during(vec![lost.clone(); 2], 1).await;
    assert_eq!(refused, Err(Declined::ConditionFailed { position: 2 }));
    assert_eq!(buy_during(vec![lost; 2], 2).await.expect("stored").first, 3);
}

#[apply(simulated_test!)]
async fn a_commit_counts_an_event_once_that_repeats_its_tag() {
    let event = record(b"").with_header("tag", "x").with_header("tag", "x");
    let bought = buy_during(vec![event], 1).await.expect("stored");
    assert_eq!(bought.first, 2, "a second attempt follows the later append");
}
