//! Data types and limits that every layer uses.
//!
//! This is the lowest layer, and sends no request. The types that the client needs, too, come from `leat_events::types`.
//! These modules are the server's own:
//!
//! | module | content |
//! |---|---|
//! | [`stream`] | listings of basins and streams |
//! | [`details`] | details of a stream |
//! | `event_json` | an event in JSON |
//! | [`access`] | access tokens and what they permit |
//! | [`usage`] | what is counted for metrics |
//! | `overload` | the reasons for a 429 that are incidents |
//! | `owner_hint` | names the server that writes a stream |
//! | [`sample`] | an evenly spaced sample of a series, in bounded memory |
//! | `spelling` | misspelled names |

pub mod access;
pub mod details;
pub(crate) mod event_json;
pub mod overload;
pub(crate) mod owner_hint;
pub mod sample;
pub(crate) mod spelling;
pub mod stream;
pub mod usage;

pub use leat_events::types::*;
