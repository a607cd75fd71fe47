//! The API together with the reactions, under a clock that the test moves.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::to_bytes;
use axum::{Router, http::Request, response::Response};
use leat::reactions::{FailureKind, Handler, ReactionError, Subscription};
use leat::{Erase, Leat, Query, testing::TestClock};
use serde_json::{Value, json};
use tower::ServiceExt;

use crate::events::{Shop, ShopEvent, shop_in};
use crate::mail::{Mail, Mailer};
use crate::{api, reactions};

const MINUTE: Duration = Duration::from_secs(60);
const TIME_TO_PAY: Duration = Duration::from_secs(15 * 60);

#[derive(Clone, Default)]
struct Recipients(Arc<Mutex<Vec<String>>>);

impl Mailer for Recipients {
    async fn send(&self, mail: Mail) -> Result<(), ReactionError> {
        self.0.lock().unwrap().push(mail.to);
        Ok(())
    }
}

#[derive(Clone)]
struct BrokenMailer;

impl Mailer for BrokenMailer {
    async fn send(&self, _: Mail) -> Result<(), ReactionError> {
        Err(ReactionError::unavailable("the mail service is down"))
    }
}

struct App {
    shop: Shop,
    router: Router,
    handler: Handler<ShopEvent>,
    clock: TestClock,
    recipients: Recipients,
}

impl App {
    /// A shop in which Ann has ordered one of two seats, as the order `o1`.
    async fn with_order() -> Self {
        let clock = TestClock::new();
        let builder = Leat::builder("memory:").test_clock(&clock);
        let shop = shop_in(&builder.open().await.unwrap()).unwrap();
        shop.set_up().await.unwrap();
        reactions::subscribe(&shop, Subscription::to_handler(), TIME_TO_PAY)
            .await
            .unwrap();
        let recipients = Recipients::default();
        let app = Self {
            router: api::router(shop.clone(), "a hash key"),
            handler: reactions::handler(&shop, recipients.clone()),
            shop,
            clock,
            recipients,
        };
        let show = json!({ "seats": 2, "cents": 2500 });
        assert_eq!(app.put("/shows/hamlet", show).await, 204);
        assert_eq!(app.register("ann", "ann@example.com").await, 204);
        assert_eq!(app.order("o1", "ann").await, 204);
        app
    }

    async fn send(&self, method: &str, path: &str, body: Value) -> Response {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("content-type", "application/json")
            .body(body.to_string());
        self.router.clone().oneshot(request.unwrap()).await.unwrap()
    }

    async fn get(&self, path: &str) -> Value {
        let body = self.send("GET", path, Value::Null).await.into_body();
        serde_json::from_slice(&to_bytes(body, usize::MAX).await.unwrap()).unwrap()
    }

    async fn put(&self, path: &str, body: Value) -> u16 {
        self.send("PUT", path, body).await.status().as_u16()
    }

    async fn register(&self, customer: &str, email: &str) -> u16 {
        let body = json!({ "email": email });
        self.put(&format!("/customers/{customer}"), body).await
    }

    async fn order(&self, order: &str, customer: &str) -> u16 {
        let body = json!({ "show": "hamlet", "customer": customer });
        self.put(&format!("/orders/{order}"), body).await
    }

    async fn pay(&self, order: &str) -> u16 {
        self.put(&format!("/orders/{order}/payment"), Value::Null)
            .await
    }

    async fn run_for(&self, time: Duration) {
        self.clock.run_for(time, &self.handler).await.unwrap();
    }

    fn recipients(&self) -> Vec<String> {
        self.recipients.0.lock().unwrap().clone()
    }
}

#[tokio::test]
async fn an_unpaid_order_is_cancelled_at_its_deadline() {
    let app = App::with_order().await;
    app.run_for(TIME_TO_PAY - MINUTE).await;
    assert_eq!(app.get("/orders/o1").await["status"], "ordered");
    app.run_for(MINUTE).await;
    assert_eq!(app.get("/orders/o1").await["status"], "cancelled");
    assert_eq!(app.pay("o1").await, 409);
}

#[tokio::test]
async fn a_paid_order_is_mailed_once_despite_an_outage_and_a_replay() {
    let app = App::with_order().await;
    assert_eq!(app.pay("o1").await, 204);
    let broken = reactions::handler(&app.shop, BrokenMailer);
    assert!(app.clock.deliver(&broken).await.is_err());
    app.run_for(TIME_TO_PAY).await;
    assert_eq!(app.get("/orders/o1").await["status"], "mailed");

    app.shop.unsubscribe("mails").await.unwrap();
    let replay = Subscription::to_handler().start_at(0);
    reactions::subscribe(&app.shop, replay, TIME_TO_PAY)
        .await
        .unwrap();
    app.run_for(MINUTE).await;
    assert_eq!(app.recipients(), ["ann@example.com"]);
}

#[tokio::test]
async fn a_type_that_a_later_release_has_subscribed_to_is_retried() {
    for name in ["mails", "deadlines"] {
        let app = App::with_order().await;
        let all_types = Subscription::to_handler()
            .query(Query::all())
            .change_query();
        app.shop
            .subscribe(name, all_types.delay(MINUTE))
            .await
            .unwrap();
        assert_eq!(app.register("bob", "bob@example.com").await, 204);
        let delivered = app.clock.run_for(TIME_TO_PAY, &app.handler).await;
        assert_eq!(delivered.unwrap_err().kind, FailureKind::Unavailable);
    }
}

#[tokio::test]
async fn an_erased_order_blocks_no_reaction() {
    let app = App::with_order().await;
    assert_eq!(app.pay("o1").await, 204);
    let order = Erase::matching(Query::tag("order:o1"));
    app.shop.erase(order).await.unwrap();
    app.run_for(TIME_TO_PAY).await;
    assert!(app.recipients().is_empty());
}

#[tokio::test]
async fn a_registration_can_be_retried_but_not_changed() {
    let app = App::with_order().await;
    assert_eq!(app.register("ann", "ann@example.com").await, 204);
    assert_eq!(app.register("ann", "ann@example.org").await, 409);
}

#[tokio::test]
async fn an_order_can_be_retried_but_its_id_cannot_be_reused() {
    let app = App::with_order().await;
    assert_eq!(app.order("o1", "ann").await, 204);
    assert_eq!(app.register("bob", "bob@example.com").await, 204);
    assert_eq!(app.order("o1", "bob").await, 409);
    assert_eq!(app.get("/shows/hamlet").await["free"], 1);
}

#[tokio::test]
async fn a_forgotten_customer_gets_no_mail_and_frees_the_address() {
    let app = App::with_order().await;
    assert_eq!(app.register("bob", "ANN@example.com").await, 409);
    assert_eq!(app.pay("o1").await, 204);
    app.send("DELETE", "/customers/ann", Value::Null).await;
    app.run_for(MINUTE).await;
    assert!(app.recipients().is_empty());
    assert_eq!(app.order("o2", "ann").await, 409);
    assert_eq!(app.register("bob", "ANN@example.com").await, 204);
}

#[tokio::test]
async fn ids_and_addresses_are_checked() {
    let app = App::with_order().await;
    assert_eq!(app.register("bob", "bob").await, 422);
    assert_eq!(app.order("o2", "").await, 422);
    assert_eq!(app.order(&"x".repeat(201), "ann").await, 400);
    assert_eq!(app.order(&"x".repeat(200), "ann").await, 204);
    assert_eq!(app.pay("o2").await, 404);
}
