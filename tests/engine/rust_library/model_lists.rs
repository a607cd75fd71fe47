//! States and commands on a list of models, which may be empty.

use std::assert_matches;
use std::time::Duration;

use leat::testing::TestClock;
use leat::typed::{CommandError, EventDraft, EventError, EventModel};
use leat::{Declined, Leat, Query, QueryItem, Record};

use crate::helpers::shop::{Shop, ShopEvent, events_of, new_shop, paid, shop_in};
use crate::helpers::sides::{Side, on_both_sides};

type Stocks = EventModel<Vec<u64>, ShopEvent>;

/// An order can be paid as often as its number says.
fn stock_of(order: u64) -> EventModel<u64, ShopEvent> {
    EventModel::capacity(QueryItem::tag(format!("order:{order}")), order)
}

fn stocks_of(orders: &[u64]) -> Stocks {
    orders.iter().copied().map(stock_of).collect()
}

#[apply(on_both_sides!)]
async fn a_list_has_the_states_of_its_models_in_their_order(side: Side) {
    let shop = side.new_shop().await;
    shop.append([paid(5), paid(9), paid(9)]).await.unwrap();
    let lists = EventModel::from_iter([stocks_of(&[9, 5]), stocks_of(&[]), stocks_of(&[5])]);
    let model = stocks_of(&[]).and(lists).and(stock_of(3));
    let expected = ((vec![], vec![vec![7, 4], vec![], vec![4]]), 3);
    assert_eq!(shop.state(&model).await.unwrap(), expected);

    let misspelt = EventModel::capacity(QueryItem::of_type("Paid"), 1);
    let state = shop
        .state(&Stocks::from_iter([stock_of(1), misspelt]))
        .await;
    assert_matches!(state, Err(EventError::BadQuery { .. }));
}

/// Pays the orders 9 and 1, while another writer pays `rival` during the first decision. Returns the states of all decisions.
async fn states_in_race(model: &Stocks, rival: u64) -> Vec<Vec<u64>> {
    let shop = new_shop().await;
    shop.append([ShopEvent::Closed]).await.expect("stored");
    let mut states = Vec::new();
    let decided = shop.decide(model, |state| {
        if states.is_empty() {
            append_at_once(&shop, paid(rival));
        }
        states.push(state.clone());
        Ok::<_, !>(vec![paid(9), paid(1)])
    });
    decided.await.expect("stored");
    states
}

fn append_at_once(shop: &Shop, event: ShopEvent) {
    let runtime = tokio::runtime::Handle::current();
    tokio::task::block_in_place(|| runtime.block_on(shop.append([event]))).expect("stored");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_command_conflicts_only_with_the_events_that_matter_to_its_list() {
    let stocks = stocks_of(&[9, 1]);
    assert_eq!(states_in_race(&stocks, 1).await, [[9, 1], [9, 0]]);
    assert_eq!(states_in_race(&stocks, 9).await, [[9, 1]]);
    assert_eq!(states_in_race(&stocks, 4).await, [[9, 1]]);

    let count = EventModel::fold("count-1", Query::tag("order:4"), 0, |count, _| {
        *count += 1;
        Ok(())
    });
    let mixed = Stocks::from_iter([stock_of(9), count]);
    assert_eq!(states_in_race(&mixed, 4).await, [[9, 0], [9, 1]]);

    assert_eq!(states_in_race(&stocks_of(&[]), 1).await.len(), 1);
    let watchful = stocks_of(&[]).conflicting_with(Query::tag("order:1"));
    assert_eq!(states_in_race(&watchful, 1).await.len(), 2);
}

#[tokio::test]
async fn an_empty_list_recognises_retries_and_positions_also_in_a_trimmed_stream() {
    let clock = TestClock::new();
    let leat = Leat::builder("memory:").test_clock(&clock).open().await;
    let shop = shop_in(&leat.unwrap()).await.reading_from_oldest();
    shop.append([paid(1), paid(2)]).await.unwrap();
    let trim = Record::new(1_u64.to_be_bytes().to_vec()).with_header("", "trim");
    shop.untyped().append([trim]).await.unwrap();
    // A trim takes effect after ten seconds.
    clock.advance(Duration::from_secs(11));
    let empty = stocks_of(&[]);
    assert!(shop.state_at(&empty, 1).await.unwrap().is_empty());
    assert_matches!(
        shop.state_at(&empty, 3).await,
        Err(EventError::Declined(Declined::BeyondEnd { .. }))
    );

    let pay = async |order| {
        let decide = |_: &Vec<u64>| Ok::<_, !>(vec![paid(order)]);
        shop.decide_once("c", &empty, decide).await
    };
    let with_id = |_: &Vec<u64>| Ok::<_, !>(vec![EventDraft::new(paid(4)).with_id("e")]);
    for is_retry in [false, true] {
        assert_eq!(pay(3).await.unwrap().unwrap().is_repeat, is_retry);
        let appended = shop.decide(&empty, with_id).await.unwrap();
        assert_eq!(appended.unwrap().is_repeat, is_retry);
    }
    assert_matches!(
        pay(5).await,
        Err(CommandError::Failed(EventError::CommandIdInUse { .. }))
    );
    assert_eq!(events_of(&shop, Query::all()).await, [2, 3, 4].map(paid));
}
