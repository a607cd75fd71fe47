//! Lets the simulation replace the wall clock, the source of randomness and the size of a full chunk.
//!
//! The replacement holds on one thread, for the duration of one call. No flag or variable enables it, and Clippy rejects
//! that call in the product.

use std::cell::RefCell;
use std::sync::Arc;

use crate::types::limits::CHUNK_BYTES_MAX;

/// A simulated machine.
pub trait Machine {
    /// Time of its wall clock, in milliseconds since the Unix epoch.
    fn wall_ms(&self) -> u64;

    /// Fills a buffer with its next random bytes.
    fn fill(&self, bytes: &mut [u8]);

    /// The size of the appends that fill a chunk. With a small one, a few records already fill a write window.
    fn chunk_bytes_max(&self) -> usize {
        CHUNK_BYTES_MAX
    }
}

thread_local! {
    static SIMULATED: RefCell<Option<Arc<dyn Machine>>> = const { RefCell::new(None) };
}

/// Calls `run` on a simulated machine. For tests only: ids and secrets are predictable there.
pub fn simulate<T>(machine: Arc<dyn Machine>, run: impl FnOnce() -> T) -> T {
    struct Restore(Option<Arc<dyn Machine>>);

    impl Drop for Restore {
        fn drop(&mut self) {
            SIMULATED.set(self.0.take());
        }
    }

    let _restore = Restore(SIMULATED.replace(Some(machine)));
    run()
}

/// The machine of the surrounding call of [`simulate`], if there is one.
pub fn simulated() -> Option<Arc<dyn Machine>> {
    SIMULATED
        .try_with(|machine| machine.borrow().clone())
        .ok()
        .flatten()
}

/// The size of the appends that fill a chunk: [`CHUNK_BYTES_MAX`], except in the simulation.
pub fn chunk_bytes_max() -> usize {
    simulated().map_or(CHUNK_BYTES_MAX, |machine| machine.chunk_bytes_max())
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "tests the function")]
mod tests {
    use super::*;
    use crate::types::{id::random, time::Clock};

    struct Constant;

    impl Machine for Constant {
        fn wall_ms(&self) -> u64 {
            7
        }

        fn fill(&self, bytes: &mut [u8]) {
            bytes.fill(7);
        }
    }

    #[test]
    fn a_machine_is_simulated_during_the_call_only_even_if_it_panics() {
        let seen = simulate(Arc::new(Constant), || (Clock::system().now_ms(), random()));
        assert_eq!(seen, (7, [7; 16]));
        assert!(
            std::panic::catch_unwind(|| simulate(Arc::new(Constant), || panic!("failed"))).is_err()
        );
        assert!(simulated().is_none());
    }
}
