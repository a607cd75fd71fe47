//! HTTP code that all APIs share: authentication and authorization, bodies, queries, errors and forwarding.
//!
//! It imports none of the APIs. `api/middleware.rs` calls the steps that every request passes.

pub(crate) mod accept;
pub(crate) mod compression;
pub(crate) mod error;
pub(crate) mod failure;
pub(crate) mod forward;
pub(crate) mod gateway;
pub(crate) mod request;
pub(crate) mod request_log;
pub(crate) mod respond;
pub(crate) mod response;
pub(crate) mod security;
