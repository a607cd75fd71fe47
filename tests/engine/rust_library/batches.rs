//! Appends that skip stored events, embedded and connected.

use std::assert_matches;

use leat::typed::{EventDraft, EventError};
use leat::{AppendError, Declined, Error, NewEvent, Query};

use crate::helpers::shop::{ShopEvent, events_of, paid};
use crate::helpers::sides::{Side, on_both_sides};

fn payment(order: u64) -> EventDraft<ShopEvent> {
    EventDraft::new(paid(order)).with_id(format!("payment-{order}"))
}

#[apply(on_both_sides!)]
async fn overlapping_batches_store_each_event_once(side: Side) {
    let shop = side.new_shop().await;
    let first = shop.append([1, 2].map(payment)).await.unwrap();
    let batch = shop.append_skipping_stored([3, 2, 3].map(payment)).await;
    let batch = batch.unwrap();
    assert_eq!(
        (batch.positions, batch.skipped),
        (vec![2, 1, 2], vec![1, 2])
    );
    let summary = batch.summary;
    assert_eq!(
        (summary.first, summary.last, summary.is_repeat),
        (1, 2, false)
    );
    assert_eq!(summary.history, first.history);
    let again = shop.append_skipping_stored([3, 1].map(payment)).await;
    assert!(again.unwrap().summary.is_repeat);
    assert_eq!(events_of(&shop, Query::all()).await, [1, 2, 3].map(paid));
}

#[apply(on_both_sides!)]
async fn a_batch_with_a_mistake_stores_nothing(side: Side) {
    let shop = side.new_shop().await;
    shop.append([payment(1)]).await.unwrap();
    for (id, stored_at) in [("payment-1", Some(0)), ("payment-2", None)] {
        let other = EventDraft::new(paid(9)).with_id(id);
        let refused = shop.append_skipping_stored([payment(2), other]).await;
        assert_matches!(
            refused,
            Err(EventError::Declined(Declined::IdInUseInBatch { index: 1, position, .. })) if position == stored_at
        );
    }
    let without_id = [NewEvent::new("noted", "1")];
    let refused = shop.untyped().append_skipping_stored(without_id).await;
    assert_matches!(
        &refused,
        Err(AppendError::Error(Error::Invalid(why))) if why.contains("event 0 has none")
    );
    assert_eq!(events_of(&shop, Query::all()).await, [paid(1)]);
}

#[apply(on_both_sides!)]
async fn another_due_time_is_refused_while_a_skipped_timer_waits_and_reported_afterwards(
    side: Side,
) {
    let shop = side.new_shop().await;
    let timer = |hours: u64| payment(1).with_due_at(shop.now_ms() + hours * 3_600_000);
    for (event, is_other) in [
        (timer(1), false),
        (timer(1), false),
        (payment(2).with_due_at(0), false),
        (payment(2).with_due_at(shop.now_ms()), true),
    ] {
        let batch = shop.append_skipping_stored([event]).await.unwrap();
        assert_eq!(batch.summary.has_other_due_time, is_other);
    }
    let refusal = shop.append_skipping_stored([timer(5)]).await.unwrap_err();
    assert!(
        refusal.to_string().contains("another `due_at`"),
        "{refusal}"
    );
}
