//! Several servers on one store: concurrent appends, crashes, lost and late responses of the bucket.
//!
//! The tests in `tests/engine` cover the same in one process with far more cases; these go through HTTP and S3.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::disallowed_methods,
    reason = "a test may fail loudly, waits on the real clock, and may be one long story"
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

mod access_tokens;
mod concurrent_appends;
mod copies;
mod crashes;
mod events;
mod folder_journal;
mod followers;
mod forwarding;
mod leaving_clients;
mod measurements;
mod outages;
mod read_only;
mod recreation;
mod shared_store;
mod shutdown;
mod store_quirks;
mod subscriptions;
mod unreliable_bucket;
mod usage;
