//! Tests in simulated time: both clocks stand still while a task runs, and jump to the next timer when all tasks wait.
//!
//! So durations are exact, however busy the machine is. Such a test must not wait for sockets or other processes.
//! The test binaries in the top-level folder `tests` include this file, too.
#![allow(clippy::disallowed_methods, reason = "replaces the clock")]
#![allow(dead_code, unused_macros, reason = "each test binary uses a part")]

use std::{cell::Cell, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::types::machine::{Machine, simulate};

/// A time in 2026.
const START_MS: u64 = 1_790_000_000_000;

thread_local! {
    /// Time by which [`freeze`] has put the wall clock of the running test ahead.
    static FROZEN: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// A machine whose wall clock follows the clock of tokio, and whose random numbers are the same in each run.
struct PausedMachine {
    started: Instant,
    started_ms: u64,
    random: Mutex<fastrand::Rng>,
}

impl Machine for PausedMachine {
    fn wall_ms(&self) -> u64 {
        let elapsed_ms = (self.started.elapsed() + FROZEN.get()).as_millis();
        self.started_ms + u64::try_from(elapsed_ms).expect("a test is shorter")
    }

    fn fill(&self, bytes: &mut [u8]) {
        self.random.lock().fill(bytes);
    }
}

/// Runs a test in simulated time. It gets a runtime of its own, so all tasks end with the test.
pub(crate) fn run<T>(test: impl Future<Output = T>) -> T {
    run_with_seed(1, test)
}

/// Like [`run`], with the random choices that follow from a seed.
pub(crate) fn run_with_seed<T>(seed: u64, test: impl Future<Output = T>) -> T {
    run_from(START_MS, seed, test)
}

/// Like [`run_with_seed`], with a wall clock that begins at `started_ms`.
pub(crate) fn run_from<T>(started_ms: u64, seed: u64, test: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    // Otherwise, `select!` and `watch` choose another order in each run.
    #[cfg(tokio_unstable)]
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
    let runtime = builder.enable_all().start_paused(true).build();
    let runtime = runtime.expect("a runtime");
    let machine = PausedMachine {
        started: runtime.block_on(async { Instant::now() }),
        started_ms,
        random: Mutex::new(fastrand::Rng::with_seed(seed)),
    };
    FROZEN.set(Duration::ZERO);
    simulate(Arc::new(machine), || runtime.block_on(test))
}

/// Lets time pass as for a frozen function whose monotonic clock stops: only the wall clock advances, and no task runs.
pub(crate) fn freeze(time: Duration) {
    FROZEN.set(FROZEN.get() + time);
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
