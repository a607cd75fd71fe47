//! Reactions (event handlers): functions that run for the events of a subscription, at once or at a due time.
//!
//! A [`Subscription`] is stored in the bucket with its position. Some process *delivers* it: a server, the delivery
//! function on AWS, or this program with [`deliver_locally`](crate::Builder::deliver_locally). A [`Handler`] receives
//! the deliveries as a webhook or from a queue, and runs the reactions.
//!
//! ```
//! use leat::reactions::{Handler, ReactionContext, ReactionError, Subscription};
//! use leat::typed::{DomainEvent, EventDraft, EventStream, RecordedEvent};
//! use leat::{Leat, QueryItem};
//! # use futures::TryStreamExt;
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
//!     // A member who was erased meanwhile needs no welcome. With `event.data?`, that event would fail.
//!     if let Ok(ClubEvent::Joined { member }) = event.data {
//!         let id = format!("welcomed:{member}");
//!         context.stream.append([EventDraft::new(ClubEvent::Welcomed { member }).with_id(id)]).await?;
//!     }
//!     Ok(())
//! }
//!
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let leat = Leat::builder("memory:").deliver_locally().open().await?;
//! let club = EventStream::new(&leat, "chess-club", "events")?;
//! club.set_up().await?;
//!
//! let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
//! let url = format!("http://{}/reactions", listener.local_addr()?);
//! let handler = Handler::new(&club).on("welcomes", welcome);
//! let app = axum::Router::new().route("/reactions", handler.route());
//! tokio::spawn(axum::serve(listener, app).into_future());
//!
//! club.subscribe("welcomes", Subscription::to_url(url).query(QueryItem::of_type("joined"))).await?;
//! # club.append([ClubEvent::Joined { member: "m1".into() }]).await?;
//! # let mut welcomed = club.follow(QueryItem::of_type("welcomed")).await?;
//! # assert!(tokio::time::timeout(std::time::Duration::from_secs(60), welcomed.try_next()).await??.is_some());
//! # Ok(()) }
//! ```
//!
//! **Delivery is at least once, so a reaction must be idempotent.** Its [`ReactionError`] says whether Leat should
//! retry the event, or park it. [`TestClock`](crate::testing::TestClock) runs reactions in a test.

// `docs/design/handlers.md` has the rules, which the handlers in all languages share.

mod call_order;
mod envelope;
mod error;
mod handler;
mod reactor;
mod response;
mod schedule;
mod signatures;
mod sqs;
mod webhook;

pub use error::{DeliveryError, FailureKind, ReactionError};
pub use handler::Handler;
pub use reactor::{MissingEvents, ReactionContext};
pub use sqs::{SqsBatch, SqsResponse};

pub use crate::library::subscription::Subscription;

/// What all handlers of a store share, because a program may create a handler for each request.
#[derive(Debug, Default)]
pub(super) struct HandlerState {
    keys: signatures::KeyCache,
    order: call_order::CallOrder,
}
