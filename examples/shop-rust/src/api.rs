//! The JSON API. Callers choose all ids, so a retried request does nothing twice.
//!
//! It has no login: every caller may act for every customer, and for the staff.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, NoContent, Response};
use axum::routing::{get, put};
use axum::{Json, Router};
use leat::typed::{CommandError, EventError};
use ring::hmac;
use serde::Deserialize;

use crate::commands::{self, Refusal};
use crate::events::{Price, Shop, Show};
use crate::models::{Order, Seats, order_of, seats_of};

#[derive(Clone)]
struct App {
    shop: Shop,
    hash_key: hmac::Key,
}

/// The routes of the shop. `hash_key` is the secret for the hashes of email addresses, and must never change.
pub fn router(shop: Shop, hash_key: &str) -> Router {
    let hash_key = hmac::Key::new(hmac::HMAC_SHA256, hash_key.as_bytes());
    Router::new()
        .route("/customers/{customer}", put(register).delete(forget))
        .route("/shows/{show}", get(seats).put(schedule))
        .route("/orders/{order}", get(status).put(order))
        .route("/orders/{order}/payment", put(pay))
        .with_state(App { shop, hash_key })
}

#[derive(Deserialize)]
struct NewCustomer {
    email: Email,
}

async fn register(
    State(app): State<App>,
    Path(Id(customer)): Path<Id>,
    Json(body): Json<NewCustomer>,
) -> ApiResult<NoContent> {
    commands::register(&app.shop, &customer, &body.email.0, &app.hash_key).await?;
    Ok(NoContent)
}

async fn forget(State(app): State<App>, Path(Id(customer)): Path<Id>) -> ApiResult<NoContent> {
    commands::forget(&app.shop, &customer).await?;
    Ok(NoContent)
}

#[derive(Deserialize)]
struct NewShow {
    seats: u32,
    cents: u32,
}

async fn schedule(
    State(app): State<App>,
    Path(Id(show)): Path<Id>,
    Json(NewShow { seats, cents }): Json<NewShow>,
) -> ApiResult<NoContent> {
    let currency = "EUR".to_owned();
    let price = Price { cents, currency };
    commands::schedule(&app.shop, &Show { show, seats, price }).await?;
    Ok(NoContent)
}

async fn seats(State(app): State<App>, Path(Id(show)): Path<Id>) -> ApiResult<Json<Seats>> {
    match app.shop.state(&seats_of(&show)).await? {
        Seats { price: None, .. } => Err(ApiError(CommandError::Refused(Refusal::UnknownShow))),
        seats => Ok(Json(seats)),
    }
}

#[derive(Deserialize)]
struct NewOrder {
    show: Id,
    customer: Id,
}

async fn order(
    State(app): State<App>,
    Path(Id(order)): Path<Id>,
    Json(body): Json<NewOrder>,
) -> ApiResult<NoContent> {
    commands::order(&app.shop, &order, &body.show.0, &body.customer.0).await?;
    Ok(NoContent)
}

async fn status(State(app): State<App>, Path(Id(order)): Path<Id>) -> ApiResult<Json<Order>> {
    match app.shop.state(&order_of(&order)).await? {
        Order::Unknown => Err(ApiError(CommandError::Refused(Refusal::UnknownOrder))),
        order => Ok(Json(order)),
    }
}

/// A stand-in. In a real shop, only the webhook of your payment service marks an order as paid.
async fn pay(State(app): State<App>, Path(Id(order)): Path<Id>) -> ApiResult<NoContent> {
    commands::pay(&app.shop, &order).await?;
    Ok(NoContent)
}

/// The name of a customer, a show or an order, which fits into a tag.
#[derive(Deserialize)]
#[serde(try_from = "String")]
struct Id(String);

impl TryFrom<String> for Id {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        if !(1..=200).contains(&text.len()) || text.contains(char::is_control) {
            return Err("an id must be a line of 1 to 200 bytes");
        }
        Ok(Self(text))
    }
}

#[derive(Deserialize)]
#[serde(try_from = "String")]
struct Email(String);

impl TryFrom<String> for Email {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let is_forbidden = |c: char| c == '@' || c.is_whitespace() || c.is_control();
        let is_word = |part: &str| !part.is_empty() && !part.contains(is_forbidden);
        match text.split_once('@') {
            Some((name, host)) if is_word(name) && is_word(host) && text.len() <= 254 => {
                Ok(Self(text))
            }
            _ => Err("an address must look like ann@example.com"),
        }
    }
}

type ApiResult<T> = Result<T, ApiError>;

struct ApiError(CommandError<Refusal>);

impl<E: Into<CommandError<Refusal>>> From<E> for ApiError {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        match self.0 {
            CommandError::Refused(refusal @ (Refusal::UnknownShow | Refusal::UnknownOrder)) => {
                (StatusCode::NOT_FOUND, refusal.to_string()).into_response()
            }
            CommandError::Refused(refusal) => {
                (StatusCode::CONFLICT, refusal.to_string()).into_response()
            }
            CommandError::Failed(EventError::CommandIdInUse { .. }) => {
                (StatusCode::CONFLICT, "another order has this id").into_response()
            }
            CommandError::Failed(error) if error.is_unavailable() => {
                tracing::warn!(%error, "the store is unavailable");
                let text = "this may or may not have worked: retry the same request";
                (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
            }
            error => {
                tracing::error!(%error, "a request has failed");
                (StatusCode::INTERNAL_SERVER_ERROR, "the shop has failed").into_response()
            }
        }
    }
}
