//! Reactions that run inside the instances of a program, and how they end when a store is closed.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use leat::reactions::{Handler, ReactionError, Subscription};
use leat::store::Operation;
use leat::testing::TestClock;
use leat::types::{error::ErrorWithCause, time::Deadline};
use leat::{Erase, Leat, Query, QueryItem};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::{sync::Notify, time::sleep};

use crate::helpers::captured_log::Log;
use crate::helpers::cluster::{Cluster, Process};
use crate::helpers::deployments::{TOKEN, call};
use crate::helpers::fake_store::{Fault, timed};
use crate::helpers::shop::{BASIN, Shop, ShopEvent, events_of, new_shop, paid, shop_in};

const SECOND: Duration = Duration::from_secs(1);
const MAIL_TIME: Duration = Duration::from_millis(700);

/// The orders for which a mail was begun.
type Mails = Arc<Mutex<Vec<u64>>>;

/// A sweep would set the simulated clock to the real time of this store.
fn in_memory() -> leat::Builder {
    Leat::builder("memory:").without_sweeps()
}

fn payments() -> Subscription {
    Subscription::to_handler().query(QueryItem::of_type("paid"))
}

/// Mails each payment, which takes `time`, and records that. It is not idempotent, so each retry shows.
fn mailer(shop: &Shop, mails: &Mails, time: Duration) -> Handler<ShopEvent> {
    let mails = mails.clone();
    Handler::new(shop).on("mails", move |event, context| {
        let mails = mails.clone();
        async move {
            if let ShopEvent::Paid { order } = event.data? {
                mails.lock().push(order);
                sleep(time).await;
                context.stream.append([ShopEvent::Mailed { order }]).await?;
            }
            Ok(())
        }
    })
}

/// One process of an application, which has subscribed to the payments.
struct Instance {
    process: Process,
    leat: Leat,
    shop: Shop,
    mails: Mails,
}

impl Instance {
    async fn open(cluster: &Cluster) -> Self {
        let process = cluster.process();
        let leat = Leat::over(process.service.clone());
        let shop = shop_in(&leat).await;
        shop.subscribe("mails", payments()).await.expect("stored");
        Self {
            process,
            leat,
            shop,
            mails: Mails::default(),
        }
    }

    async fn start(cluster: &Cluster) -> Self {
        let instance = Self::open(cluster).await;
        instance.mailer(MAIL_TIME).start().await.expect("started");
        instance
    }

    fn mailer(&self, time: Duration) -> Handler<ShopEvent> {
        mailer(&self.shop, &self.mails, time)
    }

    fn mails(&self) -> Vec<u64> {
        self.mails.lock().clone()
    }
}

async fn status_in(leat: &Leat) -> Value {
    call(&leat.router(TOKEN).expect("valid"), "GET", "", json!({})).await
}

#[apply(simulated_test!)]
async fn a_second_instance_that_comes_and_goes_leaves_the_reactions_of_the_first() {
    let cluster = Cluster::new();
    let first = Instance::start(&cluster).await;
    Instance::start(&cluster).await.leat.close().await;
    first.shop.append([paid(1)]).await.unwrap();
    sleep(SECOND / 2).await;
    assert_eq!(first.mails(), [1]);
}

#[apply(simulated_test!)]
async fn closing_finishes_the_running_reactions_and_another_instance_continues_after_them() {
    for time in [MAIL_TIME, 12 * SECOND] {
        let cluster = Cluster::new();
        let first = Instance::open(&cluster).await;
        first.shop.append((0..15).map(paid)).await.unwrap();
        let handler = first.mailer(time).in_parallel(8, "order:");
        handler.start().await.unwrap();
        sleep(time * 3 / 2).await;
        let second = Instance::start(&cluster).await;
        first.leat.close().await;
        assert_eq!(first.mails(), [0, 1, 2]);

        sleep(SECOND).await;
        assert_eq!(second.mails().first(), Some(&3));
        sleep(60 * SECOND).await;
        assert_eq!(second.mails(), Vec::from_iter(3..15));
        let recorded = events_of(&second.shop, QueryItem::of_type("mailed")).await;
        assert_eq!(recorded.len(), 15);
        assert_eq!(status_in(&second.leat).await["last_error"], Value::Null);
    }
}

#[apply(simulated_test!)]
async fn after_a_crash_another_instance_repeats_the_batch_when_its_lease_ends() {
    let cluster = Cluster::new();
    let first = Instance::start(&cluster).await;
    first.shop.append((0..3).map(paid)).await.unwrap();
    sleep(2 * MAIL_TIME).await;
    first.process.faults.die_after(0, Fault::Hang);
    assert_eq!(first.mails(), [0, 1]);

    let second = Instance::start(&cluster).await;
    sleep(30 * SECOND).await;
    assert!(second.mails().is_empty());
    sleep(3 * SECOND).await;
    assert_eq!(second.mails(), [0, 1, 2]);
}

#[apply(simulated_test!)]
async fn an_idle_poll_costs_two_gets_and_finds_the_events_and_timers_of_other_processes() {
    let cluster = Cluster::new();
    let writer = Instance::open(&cluster).await.shop;
    let renewals = Subscription::to_handler().query(QueryItem::of_type("renewal-due"));
    writer
        .subscribe("renewals", renewals.when_due())
        .await
        .unwrap();
    let worker = Instance::open(&cluster).await;
    let handler = worker.mailer(MAIL_TIME).on("renewals", async |_, context| {
        context.stream.append([paid(2)]).await?;
        Ok(())
    });
    handler.poll_every(10 * SECOND).start().await.unwrap();
    sleep(5 * SECOND).await;

    let before = worker.process.faults.log().len();
    sleep(100 * SECOND).await;
    let requests = worker.process.faults.log().split_off(before);
    assert_eq!(requests.len(), 20, "{requests:?}");
    assert!(requests.iter().all(|(kind, _)| *kind == Operation::Get));

    let at = writer.now_ms() + 20_000;
    writer
        .append([paid(1), ShopEvent::RenewalDue { at }])
        .await
        .unwrap();
    for (seconds, expected) in [(4, vec![]), (2, vec![1]), (13, vec![1]), (3, vec![1, 2])] {
        sleep(seconds * SECOND).await;
        assert_eq!(worker.mails(), expected);
    }
}

#[apply(simulated_test!)]
async fn servers_functions_sweeps_and_other_handlers_leave_the_events_waiting() {
    let mut cluster = Cluster::new();
    cluster.store = timed(&cluster.clock);
    let Instance {
        process,
        leat,
        shop,
        ..
    } = Instance::open(&cluster).await;
    shop.subscribe("mails", payments().park_after(1))
        .await
        .unwrap();
    shop.subscribe("other", payments()).await.unwrap();
    let other = Handler::new(&shop).on("other", async |_, _| Ok(()));
    other.start().await.unwrap();
    let _router = leat.router(TOKEN).unwrap();
    let (_stop, stopped) = tokio::sync::watch::channel(false);
    tokio::spawn(
        process
            .service
            .subscriptions()
            .clone()
            .run_deliveries(stopped),
    );

    shop.append([paid(1)]).await.unwrap();
    assert_eq!(process.sweep().await.unwrap().failures, 0);
    let basin = leat::types::name::ContainerName::Basin(BASIN.try_into().unwrap());
    let remaining = process
        .service
        .subscriptions()
        .deliver(&basin, Deadline::after(SECOND));
    assert_eq!(remaining.await.unwrap().due, None);
    sleep(60 * SECOND).await;
    let status = status_in(&leat).await;
    assert_eq!(status["position"], 0);
    assert_eq!(status["last_error"], Value::Null);
    assert!(status["lag_ms"].as_u64() >= Some(59_000));

    let worker = Instance::start(&cluster).await;
    sleep(SECOND).await;
    assert_eq!(worker.mails(), [1]);
}

#[apply(simulated_test!)]
async fn a_handler_goes_on_after_an_outage_and_in_a_basin_that_is_created_again() {
    let cluster = Cluster::new();
    let worker = Instance::start(&cluster).await;
    let writer = Instance::open(&cluster).await;
    let faults = &worker.process.faults;
    faults.inject(Operation::Get, "", usize::MAX, Fault::Unavailable);
    writer.shop.append([paid(1)]).await.unwrap();
    sleep(60 * SECOND).await;
    faults.heal();
    sleep(90 * SECOND).await;
    assert_eq!(worker.mails(), [1]);

    let basin = BASIN.try_into().unwrap();
    writer
        .process
        .service
        .basin_deletion()
        .delete_basin(&basin)
        .await
        .unwrap();
    sleep(60 * SECOND).await;
    let writer = Instance::open(&cluster).await;
    writer.shop.append([paid(2)]).await.unwrap();
    sleep(3 * SECOND).await;
    assert_eq!(worker.mails(), [1, 2]);
}

#[apply(simulated_test!)]
async fn a_subscription_keeps_its_position_between_a_handler_and_a_webhook_or_queue() {
    // This program has no router, so it never calls these receivers.
    const QUEUE: &str = "http://127.0.0.1:1/000000000000/mails.fifo";
    for former in [
        Subscription::to_url("http://127.0.0.1:1/").headers([("x-key", "secret")]),
        Subscription::to_queue(QUEUE).group_by_tag("order:"),
    ] {
        let log = Log::capture();
        let former = former.query(QueryItem::of_type("paid"));
        let builder = in_memory().allow_receivers(["127.0.0.1", QUEUE]);
        let shop = shop_in(&builder.open().await.unwrap()).await;
        shop.append([paid(0)]).await.unwrap();
        shop.subscribe("mails", former.clone()).await.unwrap();
        shop.append([paid(1)]).await.unwrap();
        let mails = Mails::default();
        let handler = mailer(&shop, &mails, MAIL_TIME);
        let error = handler.start().await.unwrap_err();
        assert!(error.to_string().contains("URL or queue"), "{error}");

        shop.subscribe("mails", payments()).await.unwrap();
        handler.start().await.unwrap();
        sleep(2 * SECOND).await;
        for _deployment in 0..2 {
            shop.subscribe("mails", former.clone()).await.unwrap();
        }
        shop.append([paid(2)]).await.unwrap();
        sleep(3 * SECOND).await;
        assert_eq!(*mails.lock(), [1]);
        assert_eq!(
            log.text()
                .matches("the started handler gets no events")
                .count(),
            1
        );

        shop.subscribe("mails", payments()).await.unwrap();
        sleep(2 * SECOND).await;
        assert_eq!(*mails.lock(), [1, 2]);
    }
}

#[apply(simulated_test!)]
async fn the_router_shows_and_resends_parked_events_and_an_erasure_removes_their_errors() {
    let leat = in_memory().open().await.unwrap();
    let router = leat.router(TOKEN).unwrap();
    let shop = shop_in(&leat).await;
    shop.subscribe("mails", payments()).await.unwrap();
    let handler = Handler::new(&shop).on("mails", async |event, context| {
        match (event.position, context.attempt) {
            (0, _) if !context.is_resent => Err(ReactionError::bad_event("a private address")),
            (1, Some(1)) => {
                Err(ReactionError::unavailable("a private quota").retry_after(600 * SECOND))
            }
            _ => Ok(()),
        }
    });
    handler.start().await.unwrap();
    shop.append((0..3).map(paid)).await.unwrap();
    sleep(10 * SECOND).await;
    let shows_errors = async || {
        let parked = call(&router, "GET", "/parked", json!({})).await;
        [parked, status_in(&leat).await].map(|shown| shown.to_string().contains("a private"))
    };
    assert_eq!(shows_errors().await, [true, true]);
    shop.erase(Erase::matching(Query::tag("order:2")))
        .await
        .unwrap();
    assert_eq!(shows_errors().await, [false, false]);

    // A restart ends the backoff.
    shop.subscribe("mails", payments()).await.unwrap();
    sleep(2 * SECOND).await;
    let status = call(&router, "PATCH", "", json!({"resend": "all"})).await;
    assert_eq!(status["position"], 3);
    assert_eq!(status["parked_events"], 1);
    sleep(2 * SECOND).await;
    assert_eq!(status_in(&leat).await["parked_events"], 0);
}

#[apply(simulated_test!)]
async fn a_reaction_that_hangs_is_cancelled_and_parked_and_holds_up_closing_only_for_its_timeout() {
    let cluster = Cluster::new();
    let instance = Instance::open(&cluster).await;
    let impatient = payments().timeout(5 * SECOND).park_after(1);
    instance.shop.subscribe("mails", impatient).await.unwrap();
    instance.shop.append([paid(1), paid(2)]).await.unwrap();
    instance.mailer(3_600 * SECOND).start().await.unwrap();
    sleep(SECOND).await;
    let closed = tokio::time::timeout(5 * SECOND, instance.leat.close());
    closed.await.unwrap();
    let status = status_in(&Instance::open(&cluster).await.leat).await;
    assert_eq!(status["parked_events"], 1);
    assert_eq!(status["position"], 1);
}

#[apply(simulated_test!)]
async fn a_handler_that_would_not_get_its_events_is_refused() {
    let Instance {
        leat, shop, mails, ..
    } = Instance::start(&Cluster::new()).await;
    let again = mailer(&shop, &mails, MAIL_TIME);
    for (handler, expected) in [
        (Handler::new(&shop), "has no reaction"),
        (again.clone(), "already started"),
        (
            again.clone().poll_every(Duration::ZERO),
            "250 ms to one hour",
        ),
        (
            again.on("typo", async |_, _| Ok(())),
            "`typo` does not exist",
        ),
    ] {
        let error = handler.start().await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
    for (subscription, expected) in [
        (payments().headers([("x-key", "secret")]), "`headers`"),
        (payments().group_by_tag("order:"), "`group_by_tag`"),
    ] {
        for name in ["mails", "new"] {
            let error = shop
                .subscribe(name, subscription.clone())
                .await
                .unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
    let of_records = json!({"url": "leat:handler", "stream": "shop"});
    let refusal = call(&leat.router(TOKEN).unwrap(), "PUT", "-2", of_records).await;
    assert!(refusal.to_string().contains("not allowed"), "{refusal}");
}

#[apply(simulated_test!)]
async fn a_program_warns_once_about_a_subscription_that_it_does_not_deliver() {
    let webhook = Subscription::to_url("http://127.0.0.1:1/");
    for (subscription, remedy) in [
        (payments(), "calls `Handler::start`"),
        (webhook, "`Leat::router`"),
    ] {
        let log = Log::capture();
        let builder = Leat::builder("memory:").allow_receivers(["127.0.0.1"]);
        let shop = shop_in(&builder.open().await.unwrap()).await;
        for _ in 0..2 {
            shop.subscribe("mails", subscription.clone()).await.unwrap();
            sleep(11 * SECOND).await;
            assert_eq!(log.text().matches(remedy).count(), 1);
        }
    }

    let log = Log::capture();
    let shop = new_shop().await;
    shop.subscribe("mails", payments()).await.unwrap();
    mailer(&shop, &Mails::default(), MAIL_TIME)
        .start()
        .await
        .unwrap();
    shop.subscribe("former", payments()).await.unwrap();
    shop.unsubscribe("former").await.unwrap();
    let local = Leat::builder("memory:")
        .deliver_locally()
        .open()
        .await
        .unwrap();
    let webhook = Subscription::to_url("http://127.0.0.1:1/");
    shop_in(&local)
        .await
        .subscribe("mails", webhook)
        .await
        .unwrap();
    sleep(11 * SECOND).await;
    assert_eq!(log.text().matches("does not deliver").count(), 0);
}

#[apply(simulated_test!)]
async fn a_handler_warns_once_when_its_subscription_is_deleted() {
    let cluster = Cluster::new();
    let log = Log::capture();
    let _running = Instance::start(&cluster).await;
    let other = Instance::open(&cluster).await;
    sleep(5 * SECOND).await;
    other.shop.unsubscribe("mails").await.unwrap();
    sleep(60 * SECOND).await;
    assert_eq!(log.text().matches("handler gets no events").count(), 1);
}

#[apply(simulated_test!)]
async fn the_log_and_a_test_clock_report_the_sources_of_an_error_and_the_message_of_a_panic() {
    let log = Log::capture();
    let clock = TestClock::new();
    let leat = Leat::builder("memory:").test_clock(&clock).open().await;
    let shop = shop_in(&leat.unwrap()).await;
    shop.subscribe("mails", payments()).await.unwrap();
    let handler = Handler::new(&shop).on("mails", async |_, context| {
        assert!(context.attempt == Some(1), "no template");
        let quoting = ErrorWithCause::new("TLS (bad certificate)", "bad certificate");
        Err(ErrorWithCause::new("cannot mail", quoting).into())
    });
    handler.start().await.unwrap();
    shop.append([paid(1)]).await.unwrap();
    // Only the clock runs reactions, although the handler was started.
    sleep(5 * SECOND).await;
    for expected in [
        "cannot mail: TLS (bad certificate)",
        "the reaction has panicked: no template",
    ] {
        let error = clock.run_for(60 * SECOND, &handler).await.unwrap_err();
        assert_eq!(error.message, expected);
        assert_eq!(log.text().matches(expected).count(), 1);
    }
}

#[tokio::test]
async fn a_reaction_behind_a_route_can_use_the_store_while_that_is_being_closed() {
    let leat = Leat::builder("memory:")
        .deliver_locally()
        .open()
        .await
        .unwrap();
    let shop = shop_in(&leat).await;
    let (steps, mut seen) = tokio::sync::mpsc::unbounded_channel();
    let closing = Arc::new(Notify::new());
    let signals = (steps, closing.clone());
    let handler = Handler::new(&shop).on("mails", move |_, context| {
        let (steps, closing) = signals.clone();
        async move {
            steps.send("begun")?;
            closing.notified().await;
            context.stream.append([ShopEvent::Closed]).await?;
            Ok(steps.send("recorded")?)
        }
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let webhook = Subscription::to_url(format!("http://{}/", listener.local_addr().unwrap()));
    let app = Router::new().route("/", handler.route());
    tokio::spawn(axum::serve(listener, app).into_future());
    shop.subscribe("mails", webhook.query(QueryItem::of_type("paid")))
        .await
        .unwrap();
    shop.append([paid(1)]).await.unwrap();

    assert_eq!(seen.recv().await, Some("begun"));
    // The test has one thread, so the reaction goes on only when `close` waits.
    closing.notify_one();
    leat.close().await;
    assert_eq!(seen.try_recv(), Ok("recorded"));
}

/// The reactions behind a route can append after the deliveries of their process have ended.
#[tokio::test]
async fn a_program_with_a_route_tells_other_servers_of_its_end_although_it_has_delivered_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("file://{}", folder.path().display());
    let leat = Leat::builder(&url).deliver_locally().open().await.unwrap();
    let handler = mailer(&shop_in(&leat).await, &Mails::default(), MAIL_TIME);
    let _app: Router = Router::new().route("/", handler.route());
    let signal = folder.path().join("subscriptions/handed-over");
    assert!(!signal.exists());
    leat.close().await;
    assert!(signal.exists());
}
