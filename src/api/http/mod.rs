//! HTTP code that all APIs share: authentication and authorization, bodies, queries, errors and forwarding.
//!
//! It imports none of the APIs. `api/middleware.rs` calls the steps that every request passes.

pub(crate) mod accept;
pub(crate) mod access;
pub(crate) mod audit;
pub(crate) mod auth;
pub(crate) mod body;
pub(crate) mod browser;
pub(crate) mod caching;
pub(crate) mod compression;
pub(crate) mod cors;
pub(crate) mod drain_body;
pub(crate) mod error;
pub(crate) mod failure;
pub(crate) mod feed_filter;
pub(crate) mod foreign_names;
pub(crate) mod forward;
pub(crate) mod gateway;
pub(crate) mod header_spelling;
pub(crate) mod link;
pub(crate) mod memory;
pub(crate) mod namespace;
pub(crate) mod permitted_events;
pub(crate) mod protected;
pub(crate) mod request_log;
pub(crate) mod respond;
pub(crate) mod response_compression;
pub(crate) mod rights;
pub(crate) mod root_token;
mod scraper;
pub(crate) mod shared_events;
pub(crate) mod streamed;
pub(crate) mod subscriptions;
pub(crate) mod uri;
