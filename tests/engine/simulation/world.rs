//! Simulated processes, each with its own runtime and clocks, and their scheduler.
//!
//! Processes affect each other through the store only. So a process runs ahead, skipping idle time, until it needs a response
//! that does not exist yet. Then the process that is furthest behind continues, after the store has executed all requests up
//! to its time.

use std::cell::Cell;
use std::fmt;
use std::sync::{Arc, Once, mpsc};
use std::time::Instant;

use leat::service::Service;
use leat::store::{Retrying, Store};
use leat::types::limits::CHUNK_BYTES_MAX;
use leat::types::machine::{Machine, simulate};
use leat::types::time::{Clock, monotonic};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;

use super::network::{Connection, Network, date_ms};
use super::plan::{Role, millis};
use super::subscriptions::Node;
use super::{DAY, HOUR, MINUTE, SECOND};
use crate::helpers::fake_store::{Bucket, FakeStore};

/// Wall time at the start: a day in 2026. All other times count from here.
pub(super) const START_MS: u64 = 1_790_000_000_000;
/// The size of a full chunk in a seed with pipelining: about two batches.
const SMALL_CHUNK_BYTES: usize = 4_096;

/// Destination of one line for each call, request and fault.
#[derive(Debug)]
pub(super) enum Trace {
    Off,
    Printed,
    Sent(mpsc::Sender<String>),
}

impl Trace {
    pub(super) fn line(&self, at_ms: u64, text: fmt::Arguments<'_>) {
        match self {
            Self::Off => {}
            #[allow(clippy::print_stdout, reason = "the output of a replay")]
            Self::Printed => println!("{} {text}", time(at_ms)),
            Self::Sent(lines) => lines
                .send(format!("{at_ms} {text}"))
                .expect("the test waits"),
        }
    }
}

pub(super) fn time(ms: u64) -> String {
    let hours = ms % DAY / HOUR;
    let minutes = ms % HOUR / MINUTE;
    let seconds = ms % MINUTE / SECOND;
    format!(
        "{}d{hours:02}:{minutes:02}:{seconds:02}.{:03}",
        ms / DAY,
        ms % SECOND
    )
}

/// The machine of a process.
#[derive(Debug)]
pub(super) struct Host {
    pub(super) name: String,
    pub(super) role: Role,
    started: Instant,
    chunk_bytes_max: usize,
    pub(super) state: Mutex<HostState>,
    /// Notified when the process must wait for the others.
    pub(super) is_ahead: Notify,
}

#[derive(Debug, Default)]
pub(super) struct HostState {
    /// Time that the monotonic clock has not counted.
    uncounted_ms: u64,
    /// How often the process was frozen.
    pub(super) freezes: u32,
    /// Error of the wall clock.
    pub(super) skew_ms: i64,
    /// Requests for keys with this prefix are lost until this time.
    pub(super) cut_off: (&'static str, u64),
    /// Requests for the weak keys wait until this time.
    pub(super) congested_ms: u64,
    /// Their responses wait until this time.
    pub(super) held_ms: u64,
    /// The store refuses its writes until this time.
    pub(super) refused_ms: u64,
    /// The number of requests that it has sent for manifests.
    pub(super) manifest_requests: u32,
    /// The key of its last submission.
    pub(super) submission: Option<String>,
    /// The number of its commits of manifests that are under way.
    pub(super) commits_under_way: u32,
    /// Whether its listings lack the submissions for a later epoch.
    pub(super) hides_early_submissions: bool,
    /// Whether its commits drop the list of erased positions.
    pub(super) earlier_release: Option<super::events::Release>,
}

impl Host {
    /// The true time. Only the tasks of the process can ask for it.
    pub(super) fn now_ms(&self) -> u64 {
        self.state.lock().uncounted_ms + (monotonic() - self.started).as_millis() as u64
    }
}

impl Machine for Host {
    fn wall_ms(&self) -> u64 {
        (START_MS + self.now_ms()).saturating_add_signed(self.state.lock().skew_ms)
    }

    fn fill(&self, bytes: &mut [u8]) {
        fastrand::fill(bytes);
    }

    fn chunk_bytes_max(&self) -> Option<usize> {
        Some(self.chunk_bytes_max)
    }
}

/// What the monotonic clock does while its process is frozen.
#[derive(Clone, Copy, Debug)]
pub(super) enum Monotonic {
    Runs,
    Stops,
}

/// A process. Dropping it is a crash: the requests that it has sent still arrive.
pub(super) struct Process {
    pub(super) host: Arc<Host>,
    pub(super) service: Service,
    pub(super) store: Arc<dyn Store>,
    pub(super) clock: Clock,
    /// Its receivers and workers, if the seed has subscriptions.
    pub(super) node: Option<Arc<Node>>,
    pub(super) runtime: Runtime,
    /// Time at which it continues.
    now_ms: u64,
    /// Time by which its monotonic clock jumps then.
    jump_ms: u64,
}

impl Process {
    /// Runs none of its tasks and timers before this time.
    pub(super) fn freeze(&mut self, until_ms: u64, monotonic: Monotonic) {
        let frozen_ms = until_ms.saturating_sub(self.now_ms);
        self.now_ms += frozen_ms;
        self.host.state.lock().freezes += 1;
        match monotonic {
            Monotonic::Runs => self.jump_ms += frozen_ms,
            Monotonic::Stops => self.host.state.lock().uncounted_ms += frozen_ms,
        }
    }

    /// Calls a function with the clocks of this process, between two of its steps.
    pub(super) fn enter<T>(&self, call: impl FnOnce() -> T) -> T {
        let _entered = self.runtime.enter();
        simulate(self.host.clone(), call)
    }

    /// Runs until this time, or until it must wait for the others.
    fn run(&mut self, until_ms: u64) {
        let host = &self.host;
        let jump_ms = std::mem::take(&mut self.jump_ms);
        let run = async {
            if jump_ms > 0 {
                tokio::time::advance(millis(jump_ms)).await;
            }
            let _ =
                tokio::time::timeout(millis(until_ms - host.now_ms()), host.is_ahead.notified())
                    .await;
            host.now_ms()
        };
        self.now_ms = simulate(host.clone(), || self.runtime.block_on(run));
        assert!(!HAS_PANICKED.get(), "a task of {} has panicked", host.name);
    }
}

thread_local! {
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// Notices the panics of this thread from now on, including those in tasks that nothing waits for.
fn watch_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            HAS_PANICKED.set(true);
            print(panic);
        }));
    });
    HAS_PANICKED.set(false);
}

/// A runtime with a paused clock, whose random choices follow from the seed.
pub(super) fn seeded_runtime() -> Runtime {
    let mut builder = Builder::new_current_thread();
    #[cfg(tokio_unstable)]
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(
        &fastrand::u64(..).to_le_bytes(),
    ));
    builder
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime")
}

pub(super) struct World {
    pub(super) network: Arc<Network>,
    pub(super) processes: Vec<Process>,
    pub(super) now_ms: u64,
    started: usize,
}

impl World {
    pub(super) fn new(network: Network) -> Self {
        watch_panics();
        Self {
            network: Arc::new(network),
            processes: Vec::new(),
            now_ms: 0,
            started: 0,
        }
    }

    /// Starts a process, and returns its index.
    pub(super) fn start(&mut self, role: Role) -> usize {
        let plan = &self.network.plan;
        let mut options = plan.options(role);
        let runtime = seeded_runtime();
        let entered = runtime.enter();
        self.started += 1;
        let skew_ms = plan.skew_ms;
        let host = Arc::new(Host {
            name: format!("{role:?}{}", self.started),
            role,
            started: monotonic(),
            chunk_bytes_max: if plan.has_pipelining {
                SMALL_CHUNK_BYTES
            } else {
                CHUNK_BYTES_MAX
            },
            state: Mutex::new(HostState {
                uncounted_ms: self.now_ms,
                skew_ms,
                hides_early_submissions: plan.hides_early_submissions
                    && self.started.is_multiple_of(3),
                ..HostState::default()
            }),
            is_ahead: Notify::new(),
        });
        if let Some(journal) = &mut options.engine.journal {
            journal.address = plan.has_hints.then(|| host.name.clone());
        }
        let (service, store, clock) = simulate(host.clone(), || {
            let clock = Clock::system();
            // A process reads the record of the store when it starts.
            clock.expect_date()(date_ms(self.now_ms));
            let connection = Connection {
                network: self.network.clone(),
                host: host.clone(),
                clock: clock.clone(),
            };
            let store = FakeStore::new(Bucket::of(self.network.store.clone()), connection);
            let store = Arc::new(Retrying::new(store.into_store()));
            (
                Service::new(store.clone(), clock.clone(), options),
                store,
                clock,
            )
        });
        drop(entered);
        self.processes.push(Process {
            host,
            service,
            store,
            clock,
            node: None,
            runtime,
            now_ms: self.now_ms,
            jump_ms: 0,
        });
        self.processes.len() - 1
    }

    /// Time until a process continues; 0 unless it is frozen.
    pub(super) fn frozen_ms(&self, process: usize) -> u64 {
        self.processes[process].now_ms - self.now_ms
    }

    /// The processes that are not frozen.
    pub(super) fn running(&self) -> impl Iterator<Item = &Process> {
        let processes = self.processes.iter();
        processes.filter(|process| process.now_ms == self.now_ms)
    }

    /// A random one of the processes that are not frozen and have no task.
    pub(super) fn any_idle_process(&self) -> Option<usize> {
        let is_idle = |index: &usize| {
            let tasks = self.processes[*index].runtime.metrics().num_alive_tasks();
            tasks == 0 && self.frozen_ms(*index) == 0
        };
        let idle: Vec<_> = (0..self.network.plan.roles.len()).filter(is_idle).collect();
        fastrand::choice(idle)
    }

    pub(super) fn run_for(&mut self, ms: u64) {
        self.now_ms += ms;
        while let Some(last) = self
            .processes
            .iter_mut()
            .min_by_key(|process| process.now_ms)
            && last.now_ms < self.now_ms
        {
            self.network.execute_until(last.now_ms);
            last.run(self.now_ms);
        }
        self.network.execute_until(self.now_ms);
    }

    /// Runs until a task of a process is complete.
    pub(super) fn complete<T: Send + 'static>(
        &mut self,
        process: usize,
        task: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let task = self.processes[process].runtime.spawn(task);
        for ms in [SECOND, 10 * SECOND, 5 * MINUTE, 30 * MINUTE] {
            if !task.is_finished() {
                self.run_for(ms);
            }
        }
        futures::FutureExt::now_or_never(task)
            .expect("the task does not hang")
            .expect("no panic")
    }
}
