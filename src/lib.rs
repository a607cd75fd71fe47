//! An event store that runs inside your program, and needs nothing but a bucket.
//!
//! Leat keeps events in Amazon S3, in a compatible server, in a folder or in memory. Conditional writes order the
//! appends of any number of processes, so there is no database or leader to run. The same crate is the server `leat`.
//!
//! # A command
//!
//! Events are an enum. An [`EventModel`](typed::EventModel) folds some of them into a state, and a command decides on that state.
//! Here, two guests compete for one seat:
//!
//! ```
//! use leat::typed::{CommandError, DomainEvent, EventStream, EventModel};
//! use leat::{Leat, Query};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Serialize, Deserialize)]
//! #[serde(rename_all = "kebab-case")]
//! enum SeatEvent {
//!     Booked { seat: u32, guest: u32 },
//!     Released { seat: u32 },
//! }
//!
//! impl DomainEvent for SeatEvent {
//!     fn tags(&self) -> Vec<String> {
//!         let (Self::Booked { seat, .. } | Self::Released { seat }) = self;
//!         vec![format!("seat:{seat}")]
//!     }
//! }
//!
//! fn is_taken(seat: u32) -> EventModel<bool, SeatEvent> {
//!     EventModel::fold("is-taken-1", Query::tag(format!("seat:{seat}")), false, |is_taken, event| {
//!         *is_taken = matches!(event.data?, SeatEvent::Booked { .. });
//!         Ok(())
//!     })
//! }
//!
//! async fn book(hall: &EventStream<SeatEvent>, request_id: &str, seat: u32, guest: u32) -> Result<(), CommandError<&'static str>> {
//!     // With the id, a retry gets the first result, and is not refused because of its own booking.
//!     hall.decide_once(request_id, &is_taken(seat), |is_taken| {
//!         if *is_taken {
//!             return Err("the seat is taken");
//!         }
//!         Ok(vec![SeatEvent::Booked { seat, guest }])
//!     })
//!     .await?;
//!     Ok(())
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let leat = Leat::open("memory:").await?; // or "./leat-data", or "s3://my-bucket/leat"
//!     let hall = EventStream::new(&leat, "concert-hall", "events")?;
//!     hall.set_up().await?;
//!
//!     let (first, second) = tokio::join!(book(&hall, "request-1", 7, 1), book(&hall, "request-2", 7, 2));
//!     assert_ne!(first.is_ok(), second.is_ok());
//!
//!     leat.close().await;
//!     Ok(())
//! }
//! ```
//!
//! # Why the rule holds
//!
//! All events of an application share one stream, and *tags* such as `seat:7` say which entities an event concerns.
//! [`decide`](typed::EventStream::decide) appends on the condition that no event which matches the model's query has
//! arrived since it read the state. Otherwise it decides again. That is optimistic concurrency control, and it works
//! across processes and languages. A decision on [several models](typed::EventModel::and) keeps a rule across entities.
//!
//! Appends are atomic and durable when they return, and reads are linearizable. If the store stops responding during
//! an append, the error [says that the outcome is unknown](typed::EventError::is_indefinite). A command
//! [with an id](typed::EventStream::decide_once) is safe to retry then.
//!
//! # Where to go next
//!
//! | To | Read |
//! |---|---|
//! | read or follow events as a `futures::Stream` | [`EventStream::read`](typed::EventStream::read) |
//! | keep tables in your database, for searches and lists | [`ReadModel`](typed::ReadModel) |
//! | change the data or the name of a type | [`Declaration`](typed::Declaration) |
//! | send a mail after an event, or act at a deadline | [`reactions`] |
//! | keep a stream for each aggregate, with sagas on `$all` | [`EventStream::for_stream`](typed::EventStream::for_stream) |
//! | test commands, reactions and timers | [`testing`] |
//! | append and read plain records, or all streams of a basin | [`Stream`] and [`Feed`] |
//! | serve the HTTP APIs and the web console with axum | [`Leat::router`] |
//!
//! # In AWS Lambda
//!
//! Open the store once, before the first invocation, and call [`Leat::wait_until_idle`] before each response. A function
//! is frozen between invocations, so the functions of Leat's template remove old objects and deliver subscriptions.
//! [`Builder::delivery_queue`] wakes them after an append.
//!
//! # When to use a server instead
//!
//! **A program that opens the store has all rights to its bucket.** If it may see only some streams or events, run the
//! server, and [connect](typed::EventStream::connect) with a URL and an access token. The same models and commands work
//! then, and the program needs only the much smaller crate `leat-events`. Browsers and programs in other languages need
//! the server, too. Both can share a store.
//!
//! # Stability
//!
//! Only the items that this documentation shows are the API. Hidden modules and items promise nothing, and can change in any release.
//!
//! # Features
//!
//! The default feature `jemalloc` is the allocator of the server. An application turns it off with
//! `default-features = false`, and loses no item of the library.

#![forbid(unsafe_code)]
// The futures of a sweep are nested so deeply that proving them `Send` can exceed the default.
#![recursion_limit = "256"]

// The modules are the layers in ARCHITECTURE.md. They are public only for the program, the integration tests and the benchmarks.
// They are hidden, but not from Clippy, which would no longer demand their documentation.

#[cfg_attr(not(clippy), doc(hidden))]
pub mod api;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod backup;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod cli;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod engine;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod lambda;
mod library;
mod process;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod runtime;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod serve;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod service;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod storage;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod store;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod sweeper;
#[cfg(test)]
mod tests;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod types;

use leat_events::client;

#[doc(inline)]
pub use leat_events::types::{
    config::{
        BasinConfig, RetentionPolicy, StorageClass, StreamConfig, StreamConfigLayer, Timestamping,
        TimestampingMode,
    },
    feed::{FeedConfig, FeedEvent, FeedFilter, FeedInfo, FeedState},
    name::StreamName,
};
#[doc(inline)]
pub use leat_events::{
    AppendAck, AppendError, Appended, AppendedBatch, Cipher, Command, CommandInput, Condition,
    Decided, Declined, DenialReason, Direction, Erase, Erased, Error, EventRead, FencingToken,
    Header, History, Incarnation, IndexStatus, Invalid, Matches, Model, NewEvent, OpenStore, Query,
    QueryItem, ReadStream, Record, Records, Result, SequencedRecord, Source, StoredEvent, Stream,
    StreamPosition, typed,
};
pub use library::{Basin, Builder, Feed, FeedError, Leat, OpenError, reactions, testing};

/// The changes that a [`Feed`] reports, such as an appended record or a deleted stream.
///
/// For the events of an application, see [`typed`], or [`NewEvent`] and [`StoredEvent`].
pub mod feed {
    pub use crate::library::{Event, Events};
    #[doc(inline)]
    pub use crate::types::feed::EventKind;
}

#[cfg(doctest)]
#[doc = include_str!("../docs/events/library.md")]
mod manual {}

#[cfg(doctest)]
#[doc = include_str!("../docs/events/read-models.md")]
mod manual_of_read_models {}
