//! Data types and limits that every layer uses.
//!
//! This is the lowest layer, and sends no request. Types with rules check them in their constructors, so input is
//! validated once, where it enters. Many of these types are public API, and some enum numbers are stored, so neither
//! may change.
//!
//! | module | content |
//! |---|---|
//! | [`record`] | records, positions, and the requests and results of appends and reads |
//! | [`event`], [`query`] | events, their conditions and reads; queries |
//! | `event_json` | an event in JSON |
//! | `state`, `mark` | saved states and editions; marks of erasures |
//! | [`erasure`] | requests to erase records |
//! | [`name`] | names of basins, buckets and streams |
//! | [`config`] | configuration of streams and basins |
//! | [`stream`] | listings of basins and streams |
//! | [`details`] | details of a stream |
//! | [`access`] | access tokens and what they permit |
//! | [`secret`] | secrets of access tokens, signatures |
//! | [`encryption`] | ciphers of streams, and keys of clients |
//! | [`durable`] | what Durable Streams have in addition: content type, lifetime, producers |
//! | [`id`] | identifiers and random numbers |
//! | [`time`], `store_time` | clocks and deadlines; what responses say about the time of the store |
//! | [`usage`] | what is counted for metrics |
//! | [`limits`], `capped` | limits of the product; lists whose parsers enforce them |
//! | [`error`] | errors that several layers use, formatting of errors |
//! | [`display`] | formatting of sizes and durations |
//! | `spelling`, `text` | misspelled names; byte order marks and encodings |

pub mod access;
pub(crate) mod capped;
pub mod config;
pub mod details;
pub mod display;
pub(crate) mod due;
pub mod durable;
pub mod encryption;
pub mod erasure;
pub mod error;
pub mod event;
pub(crate) mod event_json;
pub(crate) mod event_version;
pub mod feed;
pub mod id;
pub mod limits;
#[doc(hidden)]
pub mod machine;
pub(crate) mod mark;
pub mod name;
pub mod query;
pub mod record;
pub(crate) mod same_json;
pub mod sample;
pub mod secret;
pub(crate) mod spelling;
pub(crate) mod state;
pub(crate) mod store_time;
pub mod stream;
pub(crate) mod subscription;
pub(crate) mod text;
pub mod time;
pub mod usage;
