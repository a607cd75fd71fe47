//! Pages of more than 1,000 events, with which a reader catches up.

use leat::store::Operation;
use serde_json::json;

use super::{EVENTS, page, positions, post, servers};
use crate::support::client::Client;

/// Appends batches of 1,000 events with data of this size. Every fifth event has the type `paid`.
pub(super) async fn add_batches(client: &Client, batches: usize, data_bytes: usize) {
    let event = |number: usize| {
        let event_type = if number.is_multiple_of(5) {
            "paid"
        } else {
            "other"
        };
        json!({"type": event_type, "data": "x".repeat(data_bytes)})
    };
    let body = json!({"events": (0..1_000).map(event).collect::<Vec<_>>()});
    for _ in 0..batches {
        post(client, body.clone()).await.is(200);
    }
}

#[apply(simulated_test!)]
async fn a_large_page_has_up_to_ten_thousand_events_and_fetches_each_chunk_once() {
    let (store, [writer, reader]) = servers().await;
    add_batches(&writer, 11, 300).await;
    let before = store.count(Operation::GetRange, "data/");
    let first = page(&reader, "limit=20000").await;
    assert_eq!(positions(&first), (0..10_000).collect::<Vec<_>>());
    assert_eq!(first["has_more"], true);
    assert_eq!(store.count(Operation::GetRange, "data/") - before, 10);

    let rest = page(&reader, &format!("limit=10000&after={}", first["next"])).await;
    assert_eq!(positions(&rest), (10_000..11_000).collect::<Vec<_>>());
    assert_eq!(rest["has_more"], false);
    let paid = page(&reader, "limit=10000&type=paid&backwards=true").await;
    let expected: Vec<_> = (0..2_200).rev().map(|number| 5 * number).collect();
    assert_eq!(positions(&paid), expected);

    assert_eq!(positions(&page(&reader, "").await).len(), 1_000);
    let mut follower = reader.get(&format!("{EVENTS}?limit=10000")).events().await;
    let followed = follower.next().await.unwrap().json();
    assert_eq!(positions(&followed).len(), 1_000);
}

#[apply(simulated_test!)]
async fn a_large_page_ends_at_four_mib() {
    let (_, [client, _]) = servers().await;
    add_batches(&client, 5, 1_000).await;
    let first = page(&client, "limit=10000").await;
    let count = positions(&first).len();
    assert!((4_000..4_200).contains(&count), "{count}");
    assert_eq!(first["head"], count - 1);
    assert_eq!(first["has_more"], true);
}

#[apply(simulated_test!)]
async fn a_few_events_do_not_load_their_whole_chunk() {
    let (store, [writer, reader]) = servers().await;
    add_batches(&writer, 2, 900).await;
    let before = store.range_bytes();
    assert_eq!(positions(&page(&reader, "limit=50").await).len(), 50);
    assert!(store.range_bytes() - before < 200_000);
}

#[apply(simulated_test!)]
async fn a_page_spans_chunks_whose_events_are_larger_than_a_block() {
    let (_, [writer, reader]) = servers().await;
    let body = json!({"events": [{"type": "a", "data": "x".repeat(300_000)}]});
    for _ in 0..3 {
        post(&writer, body.clone()).await.is(200);
    }
    for query in ["", "limit=10000", "type=a"] {
        assert_eq!(positions(&page(&reader, query).await), [0, 1, 2], "{query}");
    }
    let backwards = page(&reader, "backwards=true").await;
    assert_eq!(positions(&backwards), [2, 1, 0]);
}
