//! What the shop does by itself: it mails tickets, and cancels unpaid orders.
//!
//! Leat delivers each event at least once, so both reactions are idempotent.

use std::time::Duration;

use leat::QueryItem;
use leat::reactions::{Handler, ReactionContext, ReactionError, Subscription};
use leat::typed::{EventDraft, EventError, RecordedEvent};
use tokio::time::timeout;

use crate::commands::cancel_if_unpaid;
use crate::events::{Shop, ShopEvent};
use crate::mail::{Mail, Mailer};
use crate::models::{Order, order_of, registration_of};

const MAIL_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates or updates both subscriptions. `target` sends them to a started handler, or to a queue.
pub async fn subscribe(
    shop: &Shop,
    target: Subscription,
    time_to_pay: Duration,
) -> Result<(), EventError> {
    let payments = target.clone().query(QueryItem::of_type("paid"));
    shop.subscribe("mails", payments.park_after(5)).await?;
    let orders = target.query(QueryItem::of_type("ordered"));
    shop.subscribe("deadlines", orders.delay(time_to_pay)).await
}

pub fn handler(shop: &Shop, mailer: impl Mailer) -> Handler<ShopEvent> {
    Handler::new(shop)
        .on("deadlines", enforce_deadline)
        .on("mails", move |event, context| {
            mail_ticket(event, context, mailer.clone())
        })
}

/// A later release may have added a type to a query. `Ok` would lose its events, so Leat must retry them.
fn unexpected(event_type: &str) -> ReactionError {
    ReactionError::unavailable(format!("this release has no reaction to `{event_type}`"))
}

async fn enforce_deadline(
    event: RecordedEvent<ShopEvent>,
    context: ReactionContext<ShopEvent>,
) -> Result<(), ReactionError> {
    let sale = match event.data {
        Ok(ShopEvent::Ordered(sale)) => sale,
        Ok(_) => return Err(unexpected(&event.event_type)),
        Err(_erased) => return Ok(()),
    };
    cancel_if_unpaid(&context.stream, &sale.order).await?;
    Ok(())
}

async fn mail_ticket(
    event: RecordedEvent<ShopEvent>,
    context: ReactionContext<ShopEvent>,
    mailer: impl Mailer,
) -> Result<(), ReactionError> {
    let shop = &context.stream;
    let sale = match event.data {
        Ok(ShopEvent::Paid(sale)) => sale,
        Ok(_) => return Err(unexpected(&event.event_type)),
        Err(_erased) => return Ok(()),
    };
    // A mail service forgets its idempotency keys after a while, and a replay can come years later.
    if let Order::Mailed(_) = shop.state(&order_of(&sale.order)).await? {
        return Ok(());
    }
    // A customer who was forgotten has no address.
    let registration = shop.last(registration_of(&sale.customer)).await?;
    let Some(Ok(ShopEvent::Registered { email })) = registration.map(|event| event.data) else {
        return Ok(());
    };

    let id = format!("mailed:{}", sale.order);
    let mail = Mail {
        to: email,
        text: format!("Your ticket for {}", sale.show),
        idempotency_key: id.clone(),
    };
    // A service that hangs must be reported while Leat still waits, or the event would get the blame.
    timeout(MAIL_TIMEOUT.min(context.time_left()), mailer.send(mail))
        .await
        .map_err(|_| ReactionError::unavailable("the mail service has timed out"))??;
    let receipt = EventDraft::new(ShopEvent::Mailed(sale)).with_id(id);
    shop.append_skipping_stored([receipt]).await?;
    Ok(())
}
