//! The events that a command returns.

use std::assert_matches;

use futures::TryStreamExt;
use leat::typed::{CommandError, EventDraft, EventError, EventModel, RecordedEvent};
use leat::{AppendError, CommandInput, Declined, Erase, Model, NewEvent, Query, QueryItem};

use crate::helpers::shop::{Shop, ShopEvent, paid};
use crate::helpers::sides::{Side, on_both_sides};

fn stock() -> EventModel<u64, ShopEvent> {
    EventModel::capacity(QueryItem::of_type("paid"), 9)
}

async fn all_of(shop: &Shop) -> Vec<RecordedEvent<ShopEvent>> {
    let reader = shop.read(Query::all()).await.expect("opened");
    reader.try_collect().await.expect("read")
}

async fn erase_order(shop: &Shop) {
    let request = Erase::matching(Query::tag("order:1"));
    shop.erase(request).await.expect("erased");
}

#[apply(on_both_sides!)]
async fn a_command_and_its_retries_return_the_events_as_a_read_does(side: Side) {
    let shop = side.new_shop().await;
    let input = CommandInput::new("pay", 1).unwrap();
    let pay = async |note: &'static str| {
        let decide = |_: &u64| {
            let noted = EventDraft::new(ShopEvent::Noted(note.to_owned()));
            let timer = noted.with_due_at(4_000_000_000_001);
            Ok::<_, !>(vec![paid(1).into(), timer.with_metadata("trace", note)])
        };
        let decided = shop.decide_with_input("c", &input, &stock(), decide).await;
        decided.unwrap().unwrap().events.unwrap()
    };
    let first = pay("first").await;
    assert_eq!(first, all_of(&shop).await);
    assert_eq!(first[0].command_id.as_deref(), Some("c"));
    assert_eq!(pay("retry").await, first);

    erase_order(&shop).await;
    let erased = pay("late retry").await;
    assert_eq!(erased, all_of(&shop).await);
    assert!(erased[0].data.is_err());
}

#[apply(on_both_sides!)]
async fn an_untyped_command_returns_its_events_without_the_metadata_of_the_client(side: Side) {
    let shop = side.new_shop().await;
    let stream = shop.untyped();
    let seats = Model::capacity(QueryItem::of_type("booked"), 9);
    let book = |_: &u64| Ok::<_, AppendError>(vec![NewEvent::new("booked", "7")]);
    for _ in 0..2 {
        let decided = stream.decide_once("seat-7", &seats, book).await;
        let stored = stream.last_event(Query::all()).await.unwrap().unwrap();
        assert_eq!(decided.unwrap().unwrap().events.unwrap(), [stored]);
    }
}

#[apply(on_both_sides!)]
async fn the_id_of_an_event_finds_the_first_call_until_its_data_is_erased(side: Side) {
    let shop = side.new_shop().await;
    let event = |trace: &'static str| {
        let draft = EventDraft::new(paid(1)).with_id("paid:1");
        draft.with_metadata("trace", trace)
    };
    let pay = async |trace| {
        let decide = |_: &u64| Ok::<_, !>(vec![event(trace)]);
        shop.decide(&stock(), decide).await
    };
    let first = pay("first").await.unwrap().unwrap().events.unwrap();
    assert_eq!(pay("retry").await.unwrap().unwrap().events.unwrap(), first);

    erase_order(&shop).await;
    assert_matches!(
        pay("late").await,
        Err(CommandError::Failed(EventError::Declined(
            Declined::IdOfErasedEvent { position: 0, .. }
        )))
    );
    let batch = shop.append_skipping_stored([event("redelivery")]).await;
    assert_eq!(batch.unwrap().skipped, [0]);
}
