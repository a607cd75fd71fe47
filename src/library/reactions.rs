//! Reactions (event handlers): functions that run for the events of a subscription, at once or at a due time.
//!
//! A [`Subscription`] is stored in the bucket with its position. A [`Handler`] runs the reactions for its events. In a
//! long-running program, [`Handler::start`] lets Leat call the handler directly, in any number of instances. In AWS
//! Lambda, it receives the events [from a queue](Handler::handle_sqs) or [as a webhook](Handler::route).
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
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let leat = Leat::open("memory:").await?;
//! let club = EventStream::new(&leat, "chess-club", "events")?;
//! club.set_up().await?;
//!
//! club.subscribe("welcomes", Subscription::to_handler().query(QueryItem::of_type("joined"))).await?;
//! Handler::new(&club).on("welcomes", welcome).start().await?;
//! # club.append([ClubEvent::Joined { member: "m1".into() }]).await?;
//! # let mut welcomed = club.follow(QueryItem::of_type("welcomed")).await?;
//! # assert!(tokio::time::timeout(std::time::Duration::from_secs(60), welcomed.try_next()).await??.is_some());
//! # Ok(()) }
//! ```
//!
//! **Delivery is at least once, so a reaction must be idempotent.** Its [`ReactionError`] says whether Leat should
//! retry the event, or park it. [`TestClock`](crate::testing::TestClock) runs reactions in a test.

#[doc(inline)]
pub use leat_events::reactions::{
    DeliveryError, FailureKind, Handler, MissingEvents, ReactionContext, ReactionError, SqsBatch,
    SqsResponse, Subscription, SubscriptionStatus,
};
