//! The client of Leat's HTTP API, for the library and for `leat events`.
//!
//! | Module | Content |
//! |---|---|
//! | `address`, `request` | where a request goes, and what it contains |
//! | `connection`, `failure` | sends and retries requests; says which failures are temporary or indefinite |
//! | `stream`, `subscriptions` | the operations on one stream of events |
//! | `feed_setup`, `feed` | the rules for setting up a feed, and their requests |
//! | `reader`, `wait` | reads page by page, with long polls that fit a gateway |
//! | `wire` | the JSON of appends and pages |
//!
//! The client knows no models or commands.

mod address;
mod connection;
mod failure;
mod feed;
mod feed_setup;
mod reader;
mod request;
mod stream;
mod subscriptions;
mod wait;
mod wire;

pub(crate) use address::Address;
pub(crate) use connection::{Connection, Redirects, Response};
pub(crate) use failure::Failure;
pub(crate) use feed_setup::{FEED_NAME, FeedSteps, FoundBasin, FoundFeed, set_up_feed};
pub(crate) use reader::RemoteReader;
pub(crate) use request::{Request, parameter, place_query, stream_path, subscription_path};
pub(crate) use stream::RemoteStream;
pub(crate) use subscriptions::{RemoteSubscription, ShownSubscription};
pub(crate) use wait::{GATEWAY_TIMEOUT_MIN, WaitLimit};
