//! Tests of commands, reactions and timers, on the real engine and a store in memory.
//!
//! [`given`] states the earlier events, a command and the expected events. [`TestClock`] runs reactions, and lets days
//! pass without waiting.

mod clock;
mod receiver;
mod scenario;

pub use clock::TestClock;
pub use scenario::{CommandOutcome, Scenario, given};
