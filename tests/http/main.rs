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

// `simulated_time` is also a part of the library, so it needs this name.
use leat::types;

#[macro_use]
#[path = "../../src/tests/simulated_time.rs"]
mod simulated_time;
#[path = "../engine/helpers/captured_log.rs"]
mod captured_log;
#[allow(dead_code, reason = "the tests of the engine use the rest")]
#[path = "../engine/helpers/fake_store/mod.rs"]
mod fake_store;
#[path = "../support/mod.rs"]
mod support;
use support::{bucket_policy, fault};

use support::frames;

mod access;
mod catalog;
mod durable;
mod events;
mod feeds;
mod monitoring;
mod records;
mod requests;
mod subscriptions;
