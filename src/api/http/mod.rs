//! HTTP code that all APIs share: authentication and authorization, bodies, queries, errors and forwarding.
//!
//! It imports none of the APIs. `api/middleware.rs` calls the steps that every request passes.

pub(crate) mod accept;
pub(crate) mod body;
pub(crate) mod caching;
pub(crate) mod compression;
pub(crate) mod drain_body;
pub(crate) mod error;
pub(crate) mod failure;
pub(crate) mod feed_filter;
pub(crate) mod foreign_names;
pub(crate) mod forward;
pub(crate) mod gateway;
pub(crate) mod header_spelling;
pub(crate) mod memory;
pub(crate) mod request_log;
pub(crate) mod respond;
pub(crate) mod response_compression;
pub(crate) mod security;
pub(crate) mod shared_events;
pub(crate) mod streamed;
pub(crate) mod uri;
