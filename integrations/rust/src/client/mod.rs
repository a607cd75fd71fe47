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

pub use address::Address;
pub use connection::{Connection, Redirects, Response};
pub use failure::Failure;
pub use feed_setup::{FEED_NAME, FeedSteps, FoundBasin, FoundFeed, set_up_feed};
pub use reader::RemoteReader;
pub use request::{Request, parameter, place_query, stream_path, subscription_path};
pub use stream::RemoteStream;
pub use subscriptions::{RemoteSubscription, ShownSubscription};
pub use wait::{GATEWAY_TIMEOUT_MIN, WaitLimit};
