//! The promises of compatibility: stores and backups that releases have written, and programs written against the library.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::disallowed_methods,
    reason = "a test may fail loudly, and reads its own environment"
)]

#[macro_use(apply)]
extern crate macro_rules_attribute;

// `simulated_time` is also a part of the library, so it needs this name.
use leat::types;

#[macro_use]
#[path = "../../src/tests/simulated_time.rs"]
mod simulated_time;
#[allow(
    dead_code,
    unused_imports,
    reason = "the tests of the engine use the rest"
)]
#[path = "../engine/helpers/fake_store/mod.rs"]
mod fake_store;
#[path = "../support/mod.rs"]
mod support;

use support::{bucket_policy, fault};

mod backups;
mod events;
mod feeds;
mod fixture;
mod folder;
mod handlers;
mod record;
mod templates;
mod timers;
mod upgrade;
mod wallets;
