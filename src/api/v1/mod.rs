//! Errors, headers and bodies that the routes with JSON errors share.
//!
//! They follow the conventions of the S2 API, so that one client can use streams, events, feeds and subscriptions.
//! Durable Streams has its own.
//!
//! The APIs must not import each other, so what several of them need belongs here. A change here affects all of them,
//! including S2's official clients.

pub(crate) mod config;
pub(crate) mod early_end;
pub(crate) mod erasure;
pub(crate) mod error;
pub(crate) mod extract;
pub(crate) mod headers;
pub(crate) mod max_age;
pub(crate) mod mistaken_settings;
pub(crate) mod object;
pub(crate) mod room;
pub(crate) mod sse_end;
