//! The HTTP API of the built server, one module for each part.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::disallowed_methods,
    unreachable_pub,
    reason = "a test may fail loudly, waits on the real clock, and may be one long table"
)]

#[macro_use(apply)]
extern crate macro_rules_attribute;

#[macro_use]
#[path = "../support/simulated_time.rs"]
mod simulated_time;
#[path = "../engine/helpers/captured_log.rs"]
mod captured_log;
#[allow(dead_code, reason = "the tests of the engine use the rest")]
#[path = "../engine/helpers/faulty_store.rs"]
mod faulty;
#[path = "../support/mod.rs"]
mod support;
#[allow(dead_code, reason = "the tests of the engine use the rest")]
#[path = "../engine/helpers/timed_store.rs"]
mod timed;
use support::bucket_policy;

use support::frames;

mod access_tokens;
mod basins;
mod bodies;
mod browsers;
mod console;
mod definite_errors;
mod destructive;
mod durable;
mod durable_conditions;
mod durable_long_reads;
mod durable_text;
mod errors;
mod events;
mod feeds;
mod habits;
mod lifecycle;
mod listing;
mod long_lists;
mod metrics;
mod mistaken_settings;
mod names;
mod observability;
mod openapi;
mod other_servers;
mod protection;
mod records;
mod running_reads;
mod soak;
mod streams;
mod subscriptions;
mod time_limits;
mod token_removal;
mod traces;
mod variations;
