//! Leat: a serverless event store and stream store on an object-store bucket.
//!
//! With this library, a program uses a bucket or a folder directly, without a server. Start with [`Leat::open`].
//!
//! ```
//! use leat::{BasinConfig, Leat, Record};
//!
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let leat = Leat::open("memory:").await?; // or "./leat-data", or "s3://my-bucket/leat"
//! let basin = leat.basin("my-orders")?;
//! basin.ensure(BasinConfig::event_store()).await?;
//!
//! let order = basin.stream("order-1")?;
//! order.append([Record::new("placed"), Record::new("paid")]).await?;
//! let records = order.read(0).await?.collect().await?;
//! assert_eq!(records[1].body, "paid");
//!
//! leat.close().await;
//! # Ok(()) }
//! ```
//!
//! [`Stream::follow`] waits for new records. A [`Feed`] has those of all streams of a basin.
//! [`Stream::read_events`] finds events by type and tag, and [`Stream::append_events`] keeps rules across entities.
//! [`Leat::router`] serves the HTTP APIs and the web console with axum.

#![forbid(unsafe_code)]

// The modules are the layers in ARCHITECTURE.md. Users do not need them, so they are hidden, but not from Clippy, which would
// no longer demand their documentation.

#[cfg_attr(not(clippy), doc(hidden))]
pub mod api;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod commands;
mod compat;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod config;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod engine;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod lambda;
mod library;
mod runtime;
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
mod tools;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod types;

#[doc(hidden)]
pub use crate::compat::root::*;
pub use library::{
    AppendError, Basin, Builder, CommandInput, Event, Events, Feed, FeedError, Leat, Matches,
    Model, OpenError, ReadStream, Records, Stream, reactions, testing, typed,
};
#[doc(inline)]
pub use service::{Error, Result};
#[doc(inline)]
pub use types::{
    config::{BasinConfig, RetentionPolicy, StorageClass, StreamConfigLayer, TimestampingMode},
    encryption::Cipher,
    erasure::{Erase, Erased},
    event::{
        Appended, Condition, Declined, Direction, EventRead, History, IndexStatus, NewEvent,
        StoredEvent,
    },
    feed::{EventKind, FeedConfig, FeedEvent, FeedFilter, FeedInfo, FeedState},
    id::Incarnation,
    name::StreamName,
    query::{Query, QueryItem},
    record::{AppendAck, Header, Record, SequencedRecord, StreamPosition},
};

#[cfg(doctest)]
#[doc = include_str!("../docs/library.md")]
mod manual {}
