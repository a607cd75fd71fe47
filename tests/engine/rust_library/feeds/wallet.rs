//! The wallet of the manual: as it is shown, and on a bad day with real deliveries, embedded and connected.

use std::time::Duration;

use leat::reactions::{Handler, ReactionContext, ReactionError, Subscription};
use leat::testing::TestClock;
use leat::typed::{
    CommandError, DomainEvent, EventDraft, EventError, EventModel, EventStream, RecordedEvent,
};
use leat::{CommandInput, EventRead, Leat, Query, QueryItem};
use serde::{Deserialize, Serialize};

type Bank = EventStream<BankEvent>;
type Event = RecordedEvent<BankEvent>;

#[derive(Clone, Serialize, Deserialize)]
struct Transfer {
    id: String, // unique in the whole bank
    to: u32,
    cents: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum BankEvent {
    Received { cents: u32 },
    Sent(Transfer),
    ReviewDue { id: String },
    Reviewed { balance: i64 },
}

impl DomainEvent for BankEvent {
    fn tags(&self) -> Vec<String> {
        Vec::new() // the stream says whose event it is
    }
}

fn account(bank: &Bank, id: u32) -> Result<Bank, EventError> {
    bank.for_stream(&format!("account-{id}"))
}

fn balance() -> EventModel<i64, BankEvent> {
    EventModel::fold("balance-1", Query::all(), 0, |balance, event| {
        match event.data? {
            BankEvent::Received { cents } => *balance += i64::from(cents),
            BankEvent::Sent(transfer) => *balance -= i64::from(transfer.cents),
            _ => {}
        }
        Ok(())
    })
}

async fn send(
    from: &Bank,
    transfer: &Transfer,
    review_at: u64,
) -> Result<(), CommandError<&'static str>> {
    let decide = |balance: &i64| {
        if *balance < i64::from(transfer.cents) {
            return Err("the balance is too low");
        }
        let id = transfer.id.clone();
        let timer = EventDraft::new(BankEvent::ReviewDue { id }).with_due_at(review_at);
        Ok(vec![BankEvent::Sent(transfer.clone()).into(), timer])
    };
    let input = CommandInput::new("send", serde_json::json!(transfer))?;
    from.decide_with_input(&transfer.id, &input, &balance(), decide)
        .await?;
    Ok(())
}

async fn credit(event: Event, context: ReactionContext<BankEvent>) -> Result<(), ReactionError> {
    let BankEvent::Sent(Transfer { id, to, cents }) = event.data? else {
        return Err(ReactionError::unavailable("expected `sent`"));
    };
    // An event can come twice, and the id credits the transfer only once.
    let received = EventDraft::new(BankEvent::Received { cents }).with_id(format!("received:{id}"));
    let receiver = account(&context.stream, to)?;
    receiver.append_skipping_stored([received]).await?;
    Ok(())
}

async fn review(event: Event, context: ReactionContext<BankEvent>) -> Result<(), ReactionError> {
    let (BankEvent::ReviewDue { id }, Some(stream)) = (event.data?, event.stream) else {
        return Err(ReactionError::unavailable("expected `review-due`"));
    };
    let sender = context.stream.for_stream(&stream)?;
    let end = event.stream_position.map(|position| position + 1);
    let timers = EventRead::from(QueryItem::of_type("review-due")).before(end);
    let timer = sender.last(timers).await?;
    let found = timer.map(|timer| (Some(timer.position), timer.due_at));
    if found != Some((event.stream_position, event.due_at)) {
        return Ok(()); // the account was deleted
    }
    let decide = |&balance: &i64| Ok::<_, !>(vec![BankEvent::Reviewed { balance }]);
    sender
        .decide_once(&format!("review:{id}"), &balance(), decide)
        .await?;
    Ok(())
}

async fn set_up(bank: &Bank, receiver: Subscription) -> Result<(), EventError> {
    bank.set_up().await?;
    let of_type = |name: &str| receiver.clone().query(QueryItem::of_type(name));
    bank.subscribe("credits", of_type("sent")).await?;
    let timers = of_type("review-due").when_due();
    bank.subscribe("reviews", timers).await
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let clock = TestClock::new();
    let leat = Leat::builder("memory:").test_clock(&clock).open().await?;
    let bank = Bank::new(&leat, "wallet-bank", "$all")?;
    set_up(&bank, Subscription::to_handler()).await?;
    let handler = Handler::new(&bank)
        .on("credits", credit)
        .on("reviews", review)
        .in_parallel_by_stream(16);

    let ada = account(&bank, 1)?;
    ada.append([BankEvent::Received { cents: 100 }]).await?;
    let transfer = Transfer {
        id: "t1".into(),
        to: 2,
        cents: 30,
    };
    send(&ada, &transfer, bank.now_ms() + 60_000).await?;

    // In production, call `handler.start()` instead.
    clock.deliver(&handler).await?;
    assert_eq!(account(&bank, 2)?.state(&balance()).await?, 30);
    assert!(ada.last(QueryItem::of_type("reviewed")).await?.is_none());
    clock.run_for(Duration::from_secs(60), &handler).await?;
    assert!(ada.last(QueryItem::of_type("reviewed")).await?.is_some());
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use axum::Router;
    use futures::{TryStreamExt, future::try_join_all};
    use leat::typed::{ReadModel, Step};
    use parking_lot::Mutex;
    use tokio::{net::TcpListener, time::timeout};

    use super::*;
    use crate::helpers::bad_day::{BadDay, assert_is_in_manual, deliver_through_failures, retried};

    /// A read model with the balance of each stream, and its checkpoint.
    #[derive(Default)]
    struct Balances(Mutex<(BTreeMap<String, i64>, String)>);

    impl ReadModel for Balances {
        type Event = BankEvent;
        type Error = EventError;

        fn query(&self) -> Query {
            QueryItem::of_type("sent").with_type("received").into()
        }

        async fn checkpoint(&self) -> Result<String, EventError> {
            Ok(self.0.lock().1.clone())
        }

        async fn commit(&self, step: Step<BankEvent>, _: &str, to: &str) -> Result<(), EventError> {
            let (rows, checkpoint) = &mut *self.0.lock();
            to.clone_into(checkpoint);
            let Step::Events(events) = step else {
                rows.clear();
                return Ok(());
            };
            for event in events {
                *rows.entry(event.stream.unwrap()).or_default() += match event.data? {
                    BankEvent::Received { cents } => i64::from(cents),
                    BankEvent::Sent(transfer) => -i64::from(transfer.cents),
                    _ => panic!("outside the query"),
                };
            }
            Ok(())
        }
    }

    /// Has two subscriptions for each reaction, which therefore gets each event twice.
    fn repeating_handler(bank: &Bank) -> Handler<BankEvent> {
        Handler::new(bank)
            .on("credits", credit)
            .on("credits-again", credit)
            .on("reviews", review)
            .on("reviews-again", review)
            .in_parallel_by_stream(16)
    }

    async fn subscribe_twice(bank: &Bank, receiver: Subscription) {
        set_up(bank, receiver.clone()).await.unwrap();
        set_up(bank, receiver.clone()).await.unwrap();
        let sent = receiver.clone().query(QueryItem::of_type("sent"));
        bank.subscribe("credits-again", sent).await.unwrap();
        let due = receiver.query(QueryItem::of_type("review-due")).when_due();
        bank.subscribe("reviews-again", due).await.unwrap();
    }

    async fn check_transfers(bank: &Bank) {
        let transfers = (0..4).map(async |from| {
            let sender = account(bank, from)?;
            sender.append([BankEvent::Received { cents: 100 }]).await?;
            let transfer = Transfer {
                id: format!("t{from}"),
                to: from + 1,
                cents: 100 - 10 * from,
            };
            send(&sender, &transfer, bank.now_ms() + 500).await?;
            send(&sender, &transfer, bank.now_ms() + 500).await
        });
        try_join_all(transfers).await.unwrap();

        let effects = QueryItem::of_type("received").with_type("reviewed");
        let mut effects = bank.follow(effects).await.unwrap();
        for _ in 0..12 {
            let next = timeout(Duration::from_secs(60), effects.try_next()).await;
            next.unwrap().unwrap().unwrap();
        }
        let view = Balances::default();
        let rows = bank.select(&view, || async { Ok(view.0.lock().0.clone()) });
        let rows = rows.await.unwrap();
        assert_eq!(
            Vec::from_iter(rows.values().copied()),
            [0, 110, 110, 110, 70]
        );
        for (name, cents) in rows {
            let stream = bank.for_stream(&name).unwrap();
            assert_eq!(stream.state(&balance()).await.unwrap(), cents);
        }
        for name in ["credits", "credits-again", "reviews", "reviews-again"] {
            assert_eq!(bank.subscription_status(name).await.unwrap().failures, 0);
            bank.unsubscribe(name).await.unwrap();
        }
    }

    async fn serve(router: Router) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(axum::serve(listener, router).into_future());
        url
    }

    #[test]
    fn the_sample_runs_as_the_manual_shows_it() {
        main().unwrap();
        assert_is_in_manual(include_str!("wallet.rs"));
    }

    #[apply(simulated_test!)]
    async fn the_money_adds_up_if_each_append_loses_its_response_and_the_subscriptions_start_over()
    {
        let clock = TestClock::new();
        let builder = Leat::builder("memory:").test_clock(&clock);
        let leat = builder.open().await.unwrap();
        let bank = Bank::new(&leat, "wallet-bank", "$all").unwrap();
        set_up(&bank, Subscription::to_handler()).await.unwrap();
        let day = BadDay::new(&leat, "wallet-bank", "$all");
        let handler = Handler::new(&bank)
            .on("credits", day.reaction(credit))
            .on("reviews", day.reaction(review));
        let ada = account(&bank, 1).unwrap();
        let deposit = BankEvent::Received { cents: 100 };
        ada.append([deposit]).await.unwrap();

        let sender = account(&day.stream, 1).unwrap();
        // The second transfer empties the account, so only its id lets a retry succeed.
        for (id, to, cents) in [("t1", 2, 30), ("t2", 3, 70), ("t1", 2, 30)] {
            let id = id.to_owned();
            let transfer = Transfer { id, to, cents };
            let command = async || {
                clock.advance(Duration::from_secs(1));
                send(&sender, &transfer, bank.now_ms() + 60_000).await
            };
            assert_eq!(retried(command).await, Ok(()));
        }
        deliver_through_failures(&clock, Duration::from_secs(60), &handler).await;

        // The reviews come again when the balance has changed.
        let deliveries = day.deliveries();
        ada.append([BankEvent::Received { cents: 5 }])
            .await
            .unwrap();
        for name in ["credits", "reviews"] {
            bank.unsubscribe(name).await.unwrap();
        }
        let from_start = Subscription::to_handler().start_at(0);
        set_up(&bank, from_start).await.unwrap();
        deliver_through_failures(&clock, Duration::ZERO, &handler).await;
        assert_eq!(day.deliveries(), deliveries + 4);

        for (id, cents) in [(1, 5), (2, 30), (3, 70)] {
            let stream = account(&bank, id).unwrap();
            assert_eq!(stream.state(&balance()).await.unwrap(), cents);
        }
        // Each transfer has a debit, a credit and a review.
        assert_eq!(day.lost_responses(), 6);
    }

    #[apply(simulated_test!)]
    async fn the_timer_of_a_deleted_account_reviews_neither_it_nor_its_successor() {
        let clock = TestClock::new();
        let builder = Leat::builder("memory:").test_clock(&clock);
        let leat = builder.open().await.unwrap();
        let bank = Bank::new(&leat, "wallet-bank", "$all").unwrap();
        set_up(&bank, Subscription::to_handler()).await.unwrap();
        let handler = Handler::new(&bank)
            .on("credits", credit)
            .on("reviews", review);
        let open_and_send = async |from: u32, id: &str, review_in_ms: u64| {
            let sender = account(&bank, from).unwrap();
            let deposit = BankEvent::Received { cents: 100 };
            sender.append([deposit]).await.unwrap();
            let transfer = Transfer {
                id: id.to_owned(),
                to: 9,
                cents: 30,
            };
            let review_at = bank.now_ms() + review_in_ms;
            send(&sender, &transfer, review_at).await.unwrap();
        };
        let basin = leat.basin("wallet-bank").unwrap();
        for (from, id) in [(1, "t1"), (2, "t2")] {
            open_and_send(from, id, 60_000).await;
            let stream = basin.stream(&format!("account-{from}")).unwrap();
            stream.delete().await.unwrap();
        }
        // The successor has a later timer at the same position.
        open_and_send(2, "t3", 120_000).await;

        let minute = Duration::from_secs(60);
        let reviewed = QueryItem::of_type("reviewed");
        clock.run_for(minute, &handler).await.unwrap();
        assert!(bank.last(reviewed.clone()).await.unwrap().is_none());
        clock.run_for(minute, &handler).await.unwrap();
        assert!(bank.last(reviewed).await.unwrap().is_some());
    }

    #[tokio::test]
    async fn the_money_adds_up_with_a_started_handler_that_only_its_own_appends_wake() {
        let leat = Leat::open("memory:").await.unwrap();
        let bank = Bank::new(&leat, "wallet-bank", "$all").unwrap();
        subscribe_twice(&bank, Subscription::to_handler()).await;
        let handler = repeating_handler(&bank).poll_every(Duration::from_secs(3_600));
        handler.start().await.unwrap();
        check_transfers(&bank).await;
        leat.close().await;
    }

    #[tokio::test]
    async fn the_money_adds_up_with_a_server_and_a_webhook() {
        let leat = Leat::open("memory:").await.unwrap();
        let url = serve(leat.local_router()).await;
        let bank = Bank::connect(&url, None, "wallet-bank", "$all").unwrap();
        let hook = serve(Router::new().route("/", repeating_handler(&bank).route())).await;
        subscribe_twice(&bank, Subscription::to_url(format!("{hook}/"))).await;
        check_transfers(&bank).await;
        leat.close().await;
    }
}
