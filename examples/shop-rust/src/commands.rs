//! The commands of the shop, and the rules that they keep.
//!
//! Leat appends the events of a decision only if no other event has made it wrong meanwhile, and otherwise decides
//! again. So the rules hold for any number of processes.

use data_encoding::HEXLOWER;
use leat::typed::{CommandError, EventDraft};
use leat::{CommandInput, Erase, Query, QueryItem};
use ring::hmac;
use serde_json::json;

use crate::events::{Sale, Shop, ShopEvent, Show};
use crate::models::{Order, buyer_of, exists, order_of, registration_of, seats_of, show_of};

const TICKETS_MAX: u32 = 2;

/// The rule that a command would break.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Refusal {
    #[error("the customer or the address is registered already")]
    AlreadyRegistered,
    #[error("the show is scheduled already")]
    AlreadyScheduled,
    #[error("there is no such show")]
    UnknownShow,
    #[error("the customer is not registered")]
    NotRegistered,
    #[error("the customer has {TICKETS_MAX} tickets already")]
    TooManyTickets,
    #[error("the show is sold out")]
    SoldOut,
    #[error("there is no such order")]
    UnknownOrder,
    #[error("the order is cancelled")]
    Cancelled,
}

pub type CommandResult = Result<(), CommandError<Refusal>>;

pub async fn register(
    shop: &Shop,
    customer: &str,
    email: &str,
    hash_key: &hmac::Key,
) -> CommandResult {
    // An erasure keeps the tags, so they have only a keyed hash of the address.
    let hash = hmac::sign(hash_key, email.trim().to_lowercase().as_bytes());
    let email_tag = format!("email:{}", HEXLOWER.encode(hash.as_ref()));
    let same_email = QueryItem::of_type("registered").with_tag(&email_tag);
    let query = Query::from(registration_of(customer)).or(same_email);
    let same_registration = registration_of(customer).with_tag(&email_tag);
    let model = exists(same_registration).and(exists(query));
    shop.decide(&model, |&(is_retry, is_taken)| {
        if is_retry {
            return Ok(vec![]);
        }
        if is_taken {
            return Err(Refusal::AlreadyRegistered);
        }
        let email = email.to_owned();
        let event = EventDraft::new(ShopEvent::Registered { email })
            .with_tag(format!("customer:{customer}"))
            .with_tag(&email_tag);
        Ok(vec![event])
    })
    .await?;
    Ok(())
}

pub async fn schedule(shop: &Shop, show: &Show) -> CommandResult {
    shop.decide(&show_of(&show.show), |scheduled| match scheduled {
        None => Ok(vec![ShopEvent::Scheduled(show.clone())]),
        // A retry finds its own show.
        Some(scheduled) if scheduled == show => Ok(vec![]),
        Some(_) => Err(Refusal::AlreadyScheduled),
    })
    .await?;
    Ok(())
}

/// Takes a seat. The id of the order is the idempotency key, so a retry succeeds and takes no second seat.
pub async fn order(shop: &Shop, order: &str, show: &str, customer: &str) -> CommandResult {
    let ticket = json!({ "order": order, "show": show, "customer": customer });
    let input = CommandInput::new("order", ticket)?;
    let model = seats_of(show).and(buyer_of(customer, show));
    shop.decide_with_input(order, &input, &model, |(seats, buyer)| {
        let price = seats.price.clone().ok_or(Refusal::UnknownShow)?;
        if !buyer.is_registered {
            return Err(Refusal::NotRegistered);
        }
        if buyer.tickets >= TICKETS_MAX {
            return Err(Refusal::TooManyTickets);
        }
        if seats.free == 0 {
            return Err(Refusal::SoldOut);
        }
        Ok(vec![ShopEvent::Ordered(Sale {
            order: order.to_owned(),
            show: show.to_owned(),
            customer: customer.to_owned(),
            price,
        })])
    })
    .await?;
    Ok(())
}

pub async fn pay(shop: &Shop, order: &str) -> CommandResult {
    shop.decide(&order_of(order), |order| match order {
        Order::Unknown => Err(Refusal::UnknownOrder),
        Order::Ordered(sale) => Ok(vec![ShopEvent::Paid(sale.clone())]),
        Order::Paid(_) | Order::Mailed(_) => Ok(vec![]),
        Order::Cancelled(_) => Err(Refusal::Cancelled),
    })
    .await?;
    Ok(())
}

pub async fn cancel_if_unpaid(shop: &Shop, order: &str) -> CommandResult {
    shop.decide(&order_of(order), |order| match order {
        Order::Ordered(sale) => Ok(vec![ShopEvent::Cancelled(sale.clone())]),
        _ => Ok(vec![]),
    })
    .await?;
    Ok(())
}

/// Erases the address of a customer for good. The sales stay.
pub async fn forget(shop: &Shop, customer: &str) -> CommandResult {
    shop.erase(Erase::matching(registration_of(customer)))
        .await?;
    Ok(())
}
