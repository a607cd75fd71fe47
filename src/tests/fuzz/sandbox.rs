//! Runs a case, and detects panics, large allocations and endless loops.
//!
//! All tasks of a case share one thread, with simulated time, fixed random numbers and no sockets. So a case can be
//! repeated, and all allocations and panics of that thread are its own, also those that the product catches. An
//! arithmetic overflow is a panic in the profile of the tests. Memory that the C code of zstd allocates is not counted.

use std::cell::{Cell, RefCell};
use std::panic::{self, AssertUnwindSafe};
use std::sync::{Arc, Once, mpsc};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::types::machine::{self, Machine};
use crate::types::time::monotonic;

/// The wall clock at the start of a case. It is later than the times in the fixtures.
pub(super) const START_MS: u64 = 1_800_000_000_000;
/// Memory that a case may hold at once. A part of an import takes up to half of it.
const MEMORY_BYTES_MAX: u64 = 32 * 1024 * 1024;
const SIMULATED_TIME_MAX: Duration = Duration::from_secs(60 * 60);
/// Real time after which a case counts as a loop that never yields. A case takes some milliseconds.
const REAL_TIME_MAX: Duration = Duration::from_secs(120);

thread_local! {
    /// The panics of the case on this thread; `None` on the threads of other tests.
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
    /// What the wall clock has shown at some instant.
    static WALL: Cell<(u64, Instant)> = Cell::new((START_MS, monotonic()));
}

/// Sets the wall clock of the current case.
pub(super) fn set_wall_ms(ms: u64) {
    WALL.set((ms, monotonic()));
}

struct PausedMachine {
    rng: Mutex<fastrand::Rng>,
}

impl Machine for PausedMachine {
    fn wall_ms(&self) -> u64 {
        let (ms, at) = WALL.get();
        ms + u64::try_from((monotonic() - at).as_millis()).unwrap()
    }

    fn fill(&self, bytes: &mut [u8]) {
        self.rng.lock().fill(bytes);
    }
}

/// Runs a case, and returns its output or the reason why it has failed. `seed` chooses the ids that it creates.
pub(super) fn run<T: Send + 'static>(
    seed: u64,
    case: impl AsyncFnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    record_panics();
    let (sender, outcome) = mpsc::channel();
    std::thread::spawn(move || {
        PANICS.set(Some(Vec::new()));
        let mut output = None;
        let memory = allocation_counter::measure(|| {
            output = panic::catch_unwind(AssertUnwindSafe(|| simulate(seed, case))).ok();
        });
        let _ = sender.send((output, PANICS.take().unwrap(), memory.bytes_max));
    });
    let Ok((output, panics, bytes)) = outcome.recv_timeout(REAL_TIME_MAX) else {
        return Err("the case does not end".to_owned());
    };
    match panics.first() {
        Some(panic) => Err(panic.replace('\n', " ")),
        None if bytes > MEMORY_BYTES_MAX => Err(format!("the case has allocated {bytes} bytes")),
        None => Ok(output.expect("nothing has panicked")),
    }
}

fn record_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            PANICS.with_borrow_mut(|panics| {
                if let Some(panics) = panics {
                    panics.push(panic.to_string());
                }
            });
            print(panic);
        }));
    });
}

#[allow(clippy::disallowed_methods, reason = "replaces the clock")]
fn simulate<T>(seed: u64, case: impl AsyncFnOnce() -> T) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    #[cfg(tokio_unstable)]
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    let machine = Arc::new(PausedMachine {
        rng: Mutex::new(fastrand::Rng::with_seed(seed)),
    });
    let limited = async { tokio::time::timeout(SIMULATED_TIME_MAX, Box::pin(case())).await };
    machine::simulate(machine, || runtime.block_on(limited)).expect("the case does not end")
}

#[test]
fn the_sandbox_detects_each_kind_of_failure() {
    use std::hint::black_box;

    let overflow = async || drop(tokio::spawn(async { black_box(u64::MAX) + 1 }).await);
    assert!(run(1, overflow).unwrap_err().contains("overflow"));
    let allocation = async || drop(black_box(Vec::<u8>::with_capacity(64 << 20)));
    assert!(run(1, allocation).unwrap_err().contains("has allocated"));
    let wait = async || std::future::pending::<()>().await;
    assert!(run(1, wait).unwrap_err().contains("does not end"));
}
