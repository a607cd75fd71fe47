//! The built binary as a Lambda function: a runtime API in the test process, and the gateways in front of it.
#![allow(
    clippy::unwrap_used,
    clippy::cast_possible_truncation,
    reason = "a test may fail loudly"
)]

pub mod function;
pub mod gateway_events;
pub mod gateway_server;
pub mod runtime_api;
