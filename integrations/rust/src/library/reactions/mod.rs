//! Reactions (event handlers): functions that run for the events of a subscription, at once or at a due time.
//!
//! Leat stores a [`Subscription`] with its position, and sends its events to a webhook or a queue. A [`Handler`] runs the
//! reactions for them: with [`Handler::handle_webhook`], as a route for axum, or with [`Handler::handle_sqs`].
//!
//! ```
//! use leat_events::QueryItem;
//! use leat_events::reactions::{Handler, ReactionContext, ReactionError, Subscription};
//! use leat_events::typed::{DomainEvent, EventDraft, EventError, EventStream, RecordedEvent};
//!
//! #[derive(serde::Serialize, serde::Deserialize)]
//! #[serde(rename_all = "kebab-case")]
//! enum ClubEvent {
//!     Joined { member: String },
//!     Welcomed { member: String },
//! }
//! # impl DomainEvent for ClubEvent { fn tags(&self) -> Vec<String> { Vec::new() } }
//!
//! async fn welcome(event: RecordedEvent<ClubEvent>, context: ReactionContext<ClubEvent>) -> Result<(), ReactionError> {
//!     let member = match event.data {
//!         Ok(ClubEvent::Joined { member }) => member,
//!         // A later release may have added this type to the query, so the event must come again.
//!         Ok(_) => return Err(ReactionError::unavailable("this release expects only `joined`")),
//!         // A member who was erased meanwhile needs no welcome. With `event.data?`, that event would fail.
//!         Err(_erased) => return Ok(()),
//!     };
//!     let id = format!("welcomed:{member}");
//!     context.stream.append_skipping_stored([EventDraft::new(ClubEvent::Welcomed { member }).with_id(id)]).await?;
//!     Ok(())
//! }
//!
//! /// `Handler::route` needs the feature `axum`.
//! async fn routes(club: &EventStream<ClubEvent>) -> Result<axum::Router, EventError> {
//!     let webhook = Subscription::to_url("https://club.example.com/reactions");
//!     club.subscribe("welcomes", webhook.query(QueryItem::of_type("joined"))).await?;
//!     let handler = Handler::new(club).on("welcomes", welcome);
//!     Ok(axum::Router::new().route("/reactions", handler.route()))
//! }
//! ```
//!
//! **Delivery is at least once, so a reaction must be idempotent.** Its [`ReactionError`] says whether Leat should
//! retry the event, or park it. In a test, `leat::testing::TestClock` of the crate `leat-server` runs reactions.

// `docs/design/handlers.md` has the rules, which the handlers in all languages share.

mod call_order;
mod envelope;
mod error;
mod handler;
mod reactor;
mod response;
#[cfg(feature = "axum")]
mod route;
mod schedule;
mod signatures;
mod sqs;
mod state;
mod webhook;

pub use error::{DeliveryError, FailureKind, ReactionError};
pub use handler::Handler;
pub use reactor::{MissingEvents, ReactionContext};
pub use sqs::{SqsBatch, SqsResponse};
#[doc(hidden)]
pub use state::HandlerState;

pub use crate::library::subscription::Subscription;
pub use crate::library::subscription_status::SubscriptionStatus;
