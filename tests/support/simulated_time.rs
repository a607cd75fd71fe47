//! Tests in simulated time: both clocks stand still while a task runs, and jump to the next timer when all tasks wait.
//!
//! So durations are exact, however busy the machine is. Such a test must not wait for sockets or other processes.
#![allow(clippy::disallowed_methods, reason = "replaces the clock")]

use std::sync::Arc;

use leat::types::machine::{Machine, simulate};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A time in 2026.
const START_MS: u64 = 1_790_000_000_000;

/// A machine whose wall clock follows the clock of tokio, and whose random numbers are the same in each run.
struct Paused(Instant, Mutex<fastrand::Rng>);

impl Machine for Paused {
    fn wall_ms(&self) -> u64 {
        START_MS + u64::try_from(self.0.elapsed().as_millis()).expect("a test is shorter")
    }

    fn fill(&self, bytes: &mut [u8]) {
        self.1.lock().fill(bytes);
    }
}

/// Runs a test in simulated time.
pub(crate) fn run<T>(test: impl Future<Output = T>) -> T {
    run_with_seed(1, test)
}

/// Runs a test in simulated time, with the random choices that follow from a seed.
pub(crate) fn run_with_seed<T>(seed: u64, test: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    // Otherwise, `select!` and `watch` choose another order in each run.
    #[cfg(tokio_unstable)]
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
    let runtime = builder.enable_all().start_paused(true).build();
    let runtime = runtime.expect("a runtime");
    let start = runtime.block_on(async { Instant::now() });
    simulate(
        Arc::new(Paused(start, Mutex::new(fastrand::Rng::with_seed(seed)))),
        || runtime.block_on(test),
    )
}

/// Write `#[apply(simulated_test!)]` instead of `#[tokio::test]`.
macro_rules! simulated_test {
    ($(#[$attribute:meta])* async fn $name:ident() $body:block) => {
        #[test]
        $(#[$attribute])*
        fn $name() {
            $crate::simulated_time::run(async $body);
        }
    };
}
