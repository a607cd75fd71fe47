//! Runs a test with a paused clock and seeded randomness.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

use crate::types::machine::{Machine, simulate};
use crate::types::time::monotonic;

/// Runs a test in a runtime of its own, so all tasks end with the test.
pub(super) fn run<T>(seed: u64, test: impl Future<Output = T>) -> T {
    run_from(1_790_000_000_000, seed, test)
}

/// Like [`run`], with a wall clock that begins at `started_ms`.
#[allow(clippy::disallowed_methods, reason = "replaces the clock")]
pub(super) fn run_from<T>(started_ms: u64, seed: u64, test: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    // Otherwise, `select!` and `watch` choose another order in each run.
    #[cfg(tokio_unstable)]
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    let machine = SimulatedMachine {
        started: runtime.block_on(async { monotonic() }),
        started_ms,
        random: Mutex::new(fastrand::Rng::with_seed(seed)),
    };
    simulate(Arc::new(machine), || runtime.block_on(test))
}

/// A machine whose wall clock follows the paused clock of Tokio.
struct SimulatedMachine {
    started: Instant,
    started_ms: u64,
    random: Mutex<fastrand::Rng>,
}

impl Machine for SimulatedMachine {
    fn wall_ms(&self) -> u64 {
        let elapsed = monotonic() - self.started;
        self.started_ms + u64::try_from(elapsed.as_millis()).unwrap()
    }

    fn fill(&self, bytes: &mut [u8]) {
        self.random.lock().fill(bytes);
    }
}
