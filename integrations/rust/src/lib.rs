//! The client of Leat, a serverless event store: typed events, commands, read models and event handlers.
//!
//! This crate connects to a server or function over HTTP, and contains no part of the server. To keep events in a bucket
//! without a server, use the crate `leat-server`, whose library `leat` has the same items.
//!
//! # A command
//!
//! Events are an enum. An [`EventModel`](typed::EventModel) folds some of them into a state, and a command decides on that state.
//! Start a server with `leat serve`, and let two guests compete for one seat:
//!
//! ```
//! use leat_events::Query;
//! use leat_events::typed::{CommandError, DomainEvent, EventModel, EventStream};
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
//!     let url = "http://127.0.0.1:4437";
//! #   let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
//! #   let url = &format!("http://{}", listener.local_addr()?);
//! #   let server = leat::Leat::open("memory:").await?.local_router();
//! #   tokio::spawn(axum::serve(listener, server).into_future());
//!     let token = std::env::var("LEAT_TOKEN").ok(); // A local server needs no token.
//!     let hall = EventStream::connect(url, token.as_deref(), "concert-hall", "events")?;
//!     hall.set_up().await?; // Creates the basin `concert-hall` and its stream `events`.
//!
//!     book(&hall, "request-1", 7, 1).await?;
//!     let rival = book(&hall, "request-2", 7, 2).await;
//!     assert!(matches!(rival, Err(CommandError::Refused("the seat is taken"))));
//!     Ok(())
//! }
//! ```
//!
//! The program also needs `serde` with the feature `derive`, and `tokio` with `macros` and `rt-multi-thread`.
//! Install a subscriber for `tracing`, because the client logs warnings and the errors of reactions there.
//!
//! # Why the rule holds
//!
//! *Tags* such as `seat:7` say which entities an event concerns. [`decide`](typed::EventStream::decide) appends on the
//! condition that no event which matches the model's query has arrived since it read the state. Otherwise it decides again.
//! That is optimistic concurrency control, and it works across processes and languages.
//!
//! The client retries failed requests. If it cannot learn whether an append was stored, the error
//! [says so](typed::EventError::is_indefinite). A command [with an id](typed::EventStream::decide_once) is safe to retry then.
//!
//! # Where to go next
//!
//! | To | Read |
//! |---|---|
//! | read or follow events as a `futures::Stream` | [`EventStream::read`](typed::EventStream::read) |
//! | keep tables in your database, for searches and lists | [`ReadModel`](typed::ReadModel) |
//! | change the data or the name of a type | [`Declaration`](typed::Declaration) |
//! | react to events from a webhook or a queue of Amazon SQS | [`reactions`] |
//! | keep a stream for each aggregate | [`EventStream::for_stream`](typed::EventStream::for_stream) |
//! | test commands, reactions and timers | `leat::testing`, with `leat-server` as a dev-dependency |
//!
//! # Features
//!
//! The feature `axum` adds `Handler::route`, the webhook as a route for axum 0.8.
//!
//! # Stability
//!
//! Only the items that this documentation shows are the API. Hidden modules and items can change in any release.

#![forbid(unsafe_code)]

// These modules are public only for the crate `leat-server`, which always depends on the same version of this one.
// They are hidden, but not from Clippy, which would no longer demand their documentation.

#[cfg_attr(not(clippy), doc(hidden))]
pub mod client;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod library;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod runtime;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod types;

#[doc(inline)]
pub use library::{
    backend::OpenStore,
    command_input::CommandInput,
    decided::Decided,
    error::{DenialReason, Error, Result, Source},
    matches::Matches,
    model::Model,
    reactions,
    read_stream::ReadStream,
    records::Records,
    stream::{AppendError, Stream},
    typed,
};
#[doc(inline)]
pub use types::{
    encryption::Cipher,
    erasure::{Erase, Erased},
    error::Invalid,
    event::{
        Appended, AppendedBatch, Condition, Declined, Direction, EventRead, History, IndexStatus,
        NewEvent, StoredEvent,
    },
    id::Incarnation,
    query::{Query, QueryItem},
    record::{AppendAck, Command, FencingToken, Header, Record, SequencedRecord, StreamPosition},
};
