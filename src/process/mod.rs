//! Opens the stores of a process, builds its [`Service`], and starts and closes its background work.
//!
//! Servers, functions, programs that embed Leat and most commands start in these steps:
//!
//! 1. A [`Checker`] validates the settings, and yields the URLs of the [`Stores`].
//! 2. [`stores::open`] connects to the stores and probes them.
//! 3. [`CheckedStores::service`] builds the service. A command that needs one calls it directly, and all others through
//!    [`Process::start`], which also starts the background work of their [`ProcessKind`]:
//!
//! | kind | sweeps | deliveries, heartbeat and takeovers | writes usage figures |
//! |---|---|---|---|
//! | server | if it has an interval | once it can send webhooks | yes |
//! | Web Function | no | no | yes |
//! | function, read-only server, test | no | no | no |
//!
//! Closing refuses new calls, stops the tasks, finishes deliveries and ends the journal. Each step has a timeout, and
//! none is needed for durability. After a crash, other processes release the journal's streams and send unfinished
//! deliveries again.

pub(crate) mod checker;
pub(crate) mod command;
mod receivers;
pub(crate) mod root_token;
pub(crate) mod stores;

use std::{sync::Arc, time::Duration};

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::{sync::watch, task::JoinSet, time::timeout};

pub(crate) use checker::Checker;
pub(crate) use receivers::AllowedReceivers;
pub(crate) use stores::{CheckedStores, Stores};

use crate::api::ApiOptions;
use crate::engine::JournalOptions;
use crate::runtime::priority::Priority;
use crate::service::{Options, Service, subscriptions::hand_over_deliveries};
use crate::storage::startup::OpenMode;
use crate::store::{BoundedStore, Retrying};
use crate::sweeper::{self, Sweeper};
use crate::types::access::Mode;

pub(crate) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The least time that deliveries get to finish at shutdown. Other processes send unfinished ones again.
pub(crate) const DELIVERY_TIMEOUT_MIN: Duration = Duration::from_secs(5);
/// Time that a process has to end its journal. If that fails, others release its streams.
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Time that a process has to write its usage when it ends.
const USAGE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a function caches an access token. It serves one request at a time, so more frequent checks would delay
/// many of them.
const FUNCTION_TOKEN_AGE_MAX: Duration = Duration::from_secs(60);
/// A Web Function has 1,024 file descriptors. Each of two stores may keep this many connections open.
const WEB_STORE_REQUESTS_MAX: usize = 256;

/// Kind of the process in which Leat runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcessKind {
    /// A long-running process. Without an interval, it never sweeps.
    Server { sweep_interval: Option<Duration> },
    /// A server that never writes to the store, and so has no background work.
    ReadOnlyServer,
    /// A classic Lambda function, which is frozen between invocations.
    Function,
    /// A Lambda Web Function. It is not frozen, but may end at any time, and leaves sweeps and deliveries to other
    /// functions.
    WebFunction,
    /// A test with its own clock, which also runs the deliveries.
    Test,
}

impl ProcessKind {
    pub(crate) fn open_mode(self) -> OpenMode {
        match self {
            Self::Server { .. } => OpenMode::Probe,
            Self::ReadOnlyServer => OpenMode::ReadOnly,
            // Another process has usually tested the store's conditional writes already, and a cold start should be
            // fast.
            Self::Function | Self::WebFunction | Self::Test => OpenMode::ReuseProbe,
        }
    }

    /// Whether the process may change the store.
    pub(crate) fn mode(self) -> Mode {
        if self == Self::ReadOnlyServer {
            Mode::Read
        } else {
            Mode::Write
        }
    }
}

/// A service with its background work.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) service: Service,
    pub(crate) kind: ProcessKind,
    /// Becomes `true` when no more calls are accepted.
    pub(crate) draining: watch::Sender<bool>,
    /// Ends the delivery of subscriptions, which then drops its receiver.
    stop_deliveries: watch::Sender<bool>,
    /// Work that can be interrupted at any point. It ends when the process is dropped.
    tasks: Mutex<JoinSet<()>>,
}

impl Process {
    /// Builds the service, and starts its background work.
    pub(crate) fn start(
        kind: ProcessKind,
        mut stores: CheckedStores,
        mut options: Options,
    ) -> Self {
        let url = &stores.urls.main;
        options.mode = kind.mode();
        if url.bucket().is_none() {
            // A journal saves writes in a local folder, but would only slow down a store in memory.
            let is_used = options.engine.journal.is_some() && url.is_folder();
            options.engine.journal = is_used.then(JournalOptions::for_folder);
        }
        if kind == ProcessKind::WebFunction {
            stores.combined = Arc::new(BoundedStore::new(stores.combined, WEB_STORE_REQUESTS_MAX));
        }
        stores.combined = Arc::new(Retrying::new(stores.combined));
        let service = stores.service(options);

        let mut process = Self::without_tasks(kind, service.clone());
        let tasks = process.tasks.get_mut();
        if let ProcessKind::Server { sweep_interval } = kind {
            if let Some(interval) = sweep_interval {
                let sweeper = Sweeper::new(service.clone(), sweeper::Options::default());
                tasks.spawn(async move { sweeper.run(interval).await });
            }
            let stop = process.stop_deliveries.subscribe();
            let deliveries = service.subscriptions().clone().run_deliveries(stop);
            tokio::spawn(Priority::Background.scope(deliveries));
            let stop = process.stop_deliveries.subscribe();
            tokio::spawn(service.subscriptions().clone().run_heartbeat(stop));
            let takeovers = service.subscriptions().clone().take_over_deliveries();
            tasks.spawn(Priority::Background.scope(takeovers));
        }
        if matches!(kind, ProcessKind::Server { .. } | ProcessKind::WebFunction) {
            let usage = service.metering().writer().clone();
            let writes = async move { usage.write_usage_regularly().await };
            tasks.spawn(Priority::Background.scope(writes));
        }
        process
    }

    pub(crate) fn without_tasks(kind: ProcessKind, service: Service) -> Self {
        Self {
            service,
            kind,
            draining: watch::Sender::new(false),
            stop_deliveries: watch::Sender::new(false),
            tasks: Mutex::default(),
        }
    }

    /// The options of the HTTP API that follow from the process.
    pub(crate) fn api_options(&self) -> ApiOptions {
        let mut options = ApiOptions {
            draining: self.draining.subscribe(),
            clock: self.service.engine().clock().clone(),
            ..ApiOptions::default()
        };
        if matches!(self.kind, ProcessKind::Function | ProcessKind::WebFunction) {
            options.scheme = "https";
        }
        if self.kind == ProcessKind::Function {
            options.token_age_max = FUNCTION_TOKEN_AGE_MAX;
        }
        options
    }

    /// The first step of closing: stops the background work.
    pub(crate) async fn stop(&self, deletion_timeout: Duration) {
        self.draining.send_replace(true);
        self.tasks.lock().abort_all();
        let finished = timeout(deletion_timeout, self.service.finish()).await;
        if finished.is_err() {
            tracing::warn!(
                "the deletion of a basin did not finish; delete the basin again to continue"
            );
        }
    }

    /// The second step of closing: completes deliveries, ends the journal and writes the usage figures.
    pub(crate) async fn hand_over(&self, delivery_timeout: Duration) {
        self.limit_deliveries(delivery_timeout);
        let delivery_timeout = delivery_timeout.max(DELIVERY_TIMEOUT_MIN);
        let delivered = timeout(delivery_timeout, self.finish_deliveries()).await;
        if delivered.is_err() {
            tracing::warn!(
                "a delivery did not finish in time, so its events will be sent again; a server waits longer with --drain-timeout-ms"
            );
        }
        let _ = timeout(JOURNAL_TIMEOUT, self.service.close_journal().boxed()).await;
        write_last_usage(&self.service).await;
    }

    /// Whether the deliveries to URLs and queues have begun or wait to begin, and have not ended.
    pub(crate) fn is_delivering(&self) -> bool {
        !self.stop_deliveries.is_closed()
    }

    /// Lets the deliveries that begin from now on end within this time, and tells the other servers.
    pub(crate) fn limit_deliveries(&self, time: Duration) {
        let subscriptions = self.service.subscriptions();
        subscriptions.end_calls_within(time.max(DELIVERY_TIMEOUT_MIN));
    }

    /// Makes the last deliveries to URLs and queues, and waits until their outcomes are stored.
    pub(crate) async fn finish_deliveries(&self) {
        self.stop_deliveries.send_replace(true);
        self.stop_deliveries.closed().await;
    }

    /// Asks the other servers to deliver what was appended after [`Self::finish_deliveries`], if that was called.
    pub(crate) async fn hand_over_late_appends(&self) {
        if *self.stop_deliveries.borrow() {
            let handed_over = hand_over_deliveries(self.service.subscriptions().clone());
            let _ = timeout(DELIVERY_TIMEOUT_MIN, handed_over).await;
        }
    }
}

/// Writes the usage figures of a process that is about to end.
pub(crate) async fn write_last_usage(service: &Service) {
    let write = service.metering().writer().write_usage();
    let _ = timeout(USAGE_TIMEOUT, write.boxed()).await;
}
