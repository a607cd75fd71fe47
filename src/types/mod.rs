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
//! | `event_json`, `event_version` | an event in JSON; the schema version of its data |
//! | `due` | due times of timers, and the tags that store them |
//! | [`feed`] | settings, events and filters of feeds |
//! | `subscription` | names of subscriptions, and the patterns that select their streams |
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
//! | `date` | the parser of dates, and their spellings in flags and imports |
//! | `machine` | lets the simulation replace the wall clock and the source of randomness |
//! | [`usage`] | what is counted for metrics |
//! | [`limits`], `capped` | limits of names, requests, streams and stored objects; lists whose parsers enforce them |
//! | [`error`] | errors that several layers use, formatting of errors |
//! | `overload` | the reasons for a 429 that are incidents |
//! | [`display`] | formatting of sizes and durations |
//! | [`sample`] | an evenly spaced sample of a series, in bounded memory |
//! | `same_json` | compares JSON texts without rounding their numbers |
//! | `spelling`, `text` | misspelled names; JSON and base64 as people write them |

pub mod access;
pub(crate) mod capped;
pub mod config;
pub(crate) mod date;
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
pub mod overload;
pub(crate) mod owner_hint;
pub mod query;
pub mod record;
pub(crate) mod same_json;
pub mod sample;
pub mod secret;
pub(crate) mod sent_event;
pub(crate) mod spelling;
pub(crate) mod state;
pub(crate) mod store_time;
pub mod stream;
pub(crate) mod subscription;
pub(crate) mod text;
pub mod time;
pub mod usage;
