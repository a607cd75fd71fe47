//! The built binary as a Lambda function, with a runtime API in this process and the events of every gateway.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::disallowed_methods,
    clippy::print_stderr,
    unreachable_pub,
    reason = "a test may fail loudly, waits on the real clock, and may be one long table"
)]

#[path = "../support/mod.rs"]
mod support;

mod after_response;
mod backup;
mod calls;
mod commands;
mod deadlines;
mod deliveries;
mod durable;
mod empty_responses;
mod events;
mod feeds;
mod large_responses;
mod live_reads;
mod log;
mod metrics;
mod node_clients;
mod root_token;
mod routes;
mod rust_client;
mod store_requests;
mod stream_names;
mod subscriptions;
mod sweep;
mod traces;
mod usage;
mod web_function;

use support::lambda::{function, gateway_events, gateway_server, runtime_api};
