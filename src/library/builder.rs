//! Settings for opening a store from a program.
//!
//! Opening checks the settings and the store, and fails with an [`OpenError`] if either is unusable. Inside AWS Lambda
//! it starts neither sweeps nor a journal, because the process is frozen between invocations. Some other process must
//! then sweep the store, or expired data is never removed.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures::FutureExt;

use crate::engine::{self, JournalOptions};
use crate::library::{Leat, deliveries::DeliveryConfig, testing::TestClock};
use crate::process::checker::{MEMORY_MIB, MIB};
use crate::process::{BoxError, Checker, Process, ProcessKind, stores};
use crate::runtime::executable::is_function;
use crate::service::Options;
use crate::{serve, types::time::Clock};

const SWEEP_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// A setting is invalid, or the store cannot be used.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct OpenError(BoxError);

/// Settings for opening a store. The variables `LEAT_*` have no effect on a library.
///
/// ```
/// # #[tokio::main] async fn main() -> Result<(), leat::OpenError> {
/// let leat = leat::Leat::builder("memory:").memory_mib(64).without_sweeps().open().await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Builder {
    url: String,
    express_url: Option<String>,
    memory_mib: Option<usize>,
    sweep_interval: Option<Duration>,
    deliveries: DeliveryConfig,
    receivers: Vec<String>,
    // Programs may rely on the builder being unwind safe. A panic cannot leave the clock half changed.
    test_clock: Option<Arc<AssertUnwindSafe<TestClock>>>,
}

impl Builder {
    pub(super) fn new(url: &str) -> Self {
        Self {
            url: url.to_owned(),
            express_url: None,
            memory_mib: None,
            sweep_interval: Some(SWEEP_INTERVAL),
            deliveries: DeliveryConfig::default(),
            receivers: Vec::new(),
            test_clock: None,
        }
    }

    /// Sets the URL of the express store. A store that has one cannot be opened without it.
    pub fn express_store(self, url: &str) -> Self {
        Self {
            express_url: Some(url.to_owned()),
            ..self
        }
    }

    /// Limits the memory for reads, sessions and caches. At least 32; the default is a quarter of what the machine or function has.
    pub fn memory_mib(self, mib: usize) -> Self {
        Self {
            memory_mib: Some(mib),
            ..self
        }
    }

    /// Leaves it to other processes to remove expired and deleted data. A Lambda function never sweeps.
    pub fn without_sweeps(self) -> Self {
        Self {
            sweep_interval: None,
            ..self
        }
    }

    /// Lets this program deliver the store's subscriptions to URLs and queues, also to webhooks on its own machine. A Lambda
    /// function cannot do that. For the program's own reactions, use [`Handler::start`](crate::reactions::Handler::start).
    ///
    /// The signing key then comes from the store alone, so whoever can read the store can sign requests. For
    /// that reason it excludes [`Leat::router`], which delivers with a key from its token.
    pub fn deliver_locally(mut self) -> Self {
        self.deliveries.is_local = true;
        self
    }

    /// Wakes Leat's delivery function on AWS after appends, through its queue. Give the output `DeliveryQueueArn` of
    /// Leat's template, or the queue's URL. Without it, events wait for the next sweep.
    ///
    /// An append to a stream with subscriptions then sends a message before it returns, and the appends of a busy
    /// second share one. If that fails or takes three seconds, the append still succeeds, and the error is logged. After
    /// a call that was cancelled, [`Leat::wait_until_idle`] sends the message.
    pub fn delivery_queue(mut self, queue: &str) -> Self {
        self.deliveries.queue = Some(queue.to_owned());
        self
    }

    /// Allows subscriptions to private hosts, such as `mailer.internal:8080`, and to the queues with these URLs or ARNs.
    /// The process that delivers must allow them, too.
    pub fn allow_receivers(
        mut self,
        receivers: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        self.receivers.extend(receivers.into_iter().map(Into::into));
        self
    }

    /// Gives the store `memory:` a clock that the test moves. Only [`TestClock::run_for`] then delivers subscriptions,
    /// and the other settings for deliveries have no effect.
    pub fn test_clock(mut self, clock: &TestClock) -> Self {
        self.test_clock = Some(Arc::new(AssertUnwindSafe(clock.clone())));
        self
    }

    /// Opens the store: see [`Leat::open`].
    pub async fn open(self) -> Result<Leat, OpenError> {
        let express_url = self.express_url.as_deref();
        let mut checker = Checker::of_process();
        let urls = checker.stores(["url", "express_store"], &self.url, express_url);
        let memory_bytes = check_memory(&mut checker, self.memory_mib);
        let deliveries = self.deliveries.check(&self.receivers, &mut checker);
        let checked = checker.finish(());
        checked.map_err(|problems| OpenError(problems.join("; ").into()))?;

        let (kind, journal) = if self.test_clock.is_some() {
            if urls.main.bucket().is_some() || urls.main.is_folder() || express_url.is_some() {
                let why = "test_clock needs the store `memory:`, because it would give lasting events wrong times";
                return Err(OpenError(why.into()));
            }
            (ProcessKind::Test, None)
        } else if is_function() {
            (ProcessKind::Function, None)
        } else {
            let sweep_interval = self.sweep_interval;
            let kind = ProcessKind::Server { sweep_interval };
            (kind, Some(JournalOptions::default()))
        };
        serve::install_crypto();
        let clock = Clock::system();
        let opened = stores::open(&urls, kind.open_mode(), &clock).boxed().await;
        let (mut stores, _) = opened.map_err(OpenError)?;
        let engine = engine::Options {
            journal,
            ..engine::Options::default()
        };
        let mut options = Options {
            engine: engine.with_memory(memory_bytes),
            ..Options::default()
        };
        if let Some(test) = &self.test_clock {
            // Opening has set `clock` to the time of the store, which a test clock must not follow.
            stores.clock = test.clock.clone();
            options.deliveries.webhooks = Some(test.webhooks());
            return Ok(Leat::new(Process::start(kind, stores, options), None));
        }
        options.deliveries = deliveries.options(kind);
        let process = Process::start(kind, stores, options);
        Ok(Leat::new(process, Some(deliveries)))
    }
}

/// The memory for clients and caches, in bytes.
fn check_memory(checker: &mut Checker<'_>, mib: Option<usize>) -> usize {
    let Some(mib) = mib else {
        return checker.default_memory();
    };
    if !MEMORY_MIB.contains(&mib) {
        let (min, max) = MEMORY_MIB.into_inner();
        checker.problem(format!(
            "memory_mib is {mib}; it must be a number from {min} to {max}"
        ));
    }
    mib.saturating_mul(MIB)
}
