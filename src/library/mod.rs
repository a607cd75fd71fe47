//! Leat inside a program: an open store with its background work.
//!
//! The servers and functions of the program `leat` are built on it, too.
//!
//! What runs in the background depends on the kind of [`Process`]. A server sweeps, delivers subscriptions and writes
//! usage figures. A Lambda function starts no tasks, because it is frozen between invocations.
//!
//! Closing first lets the running reactions finish. It then refuses new calls, stops the tasks, finishes deliveries and
//! ends the journal. Each step has a timeout, and none is needed for durability. After a crash, other processes release
//! the journal's streams and send unfinished deliveries again.

mod basin;
mod builder;
mod config;
mod embedded;
mod errors;
mod feed;
#[cfg(test)]
mod full_disk;
pub mod reactions;
pub mod testing;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::{Extension, Router};
use leat_events::library::{LocalState, closed, invalid};
use leat_events::{Error, Result};
use parking_lot::Mutex;
use tokio::{sync::watch, task::JoinSet, time::timeout};

pub use basin::Basin;
pub use builder::{Builder, OpenError};
pub use feed::{Event, Events, Feed, FeedError};

use crate::api::{
    self, Allowed, ApiOptions, Auth, BrowserAccess, HttpWebhooks, Loopback, Receivers, RootToken,
};
use crate::cli::config::Stores;
use crate::engine::JournalOptions;
use crate::lambda::Queue;
use crate::library::config::DeliveryConfig;
use crate::library::embedded::HandlerRegistry;
use crate::process::stores::for_stores;
use crate::runtime::priority::Priority;
use crate::service::subscriptions::{DeliveryRole, hand_over_deliveries};
use crate::service::{Options, Service};
use crate::storage::startup::OpenMode;
use crate::store::{BoundedStore, Retrying, Store};
use crate::sweeper::{self, Sweeper};
use crate::types::{access::Mode, name::BasinName, time::Clock};

/// Time that deletions of basins have to finish when a store is closed.
const DELETION_TIMEOUT: Duration = Duration::from_secs(10);
/// The least time that deliveries get to finish at shutdown. Other processes send unfinished ones again.
const DELIVERY_TIMEOUT_MIN: Duration = Duration::from_secs(5);
/// Time that a process has to end its journal. If that fails, others release its streams.
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Time that a process has to write its usage when it ends.
pub(crate) const USAGE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a function caches an access token. It serves one request at a time, so more frequent checks would delay
/// many of them.
const FUNCTION_TOKEN_AGE_MAX: Duration = Duration::from_secs(60);
/// A Web Function has 1,024 file descriptors. Each of two stores may keep this many connections open.
const WEB_STORE_REQUESTS_MAX: usize = 256;

/// Kind of the process in which Leat runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Process {
    /// A long-running process. Without an interval, it never sweeps.
    Server { sweep_interval: Option<Duration> },
    /// A server that sends the store no write, and so has no background work.
    ReadOnlyServer,
    /// A classic Lambda function, which is frozen between invocations.
    Function,
    /// A Lambda Web Function. It is not frozen, but may end at any time, and leaves sweeps and deliveries to other
    /// functions.
    WebFunction,
    /// A test with its own clock, which also runs the deliveries.
    Test,
}

impl Process {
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

/// An open store. Open it once and clone it: clones share caches and commits.
///
/// Any number of programs, servers and functions can use one store at the same time.
#[derive(Clone, Debug)]
pub struct Leat(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    service: Service,
    process: Process,
    /// Becomes `true` when no more calls are accepted.
    draining: watch::Sender<bool>,
    /// Ends the delivery of subscriptions, which then drops its receiver.
    stop_deliveries: watch::Sender<bool>,
    /// Work that can be interrupted at any point. It ends with the last handle.
    tasks: Mutex<JoinSet<()>>,
    local: Arc<LocalState>,
    handlers: HandlerRegistry,
    /// What a [`Builder`] has set. The program `leat` sets up its deliveries itself.
    deliveries: OnceLock<DeliveryConfig>,
}

impl Leat {
    /// Opens a store, or creates it, and checks that its conditional writes work. Needs a Tokio runtime.
    ///
    /// The URL is `s3://bucket[/prefix]`, `http://host:port/bucket[/prefix]`, a folder such as `./leat-data`, or `memory:`.
    /// Credentials, region and endpoint are found as the AWS command line finds them.
    pub async fn open(url: &str) -> std::result::Result<Self, OpenError> {
        Self::builder(url).open().await
    }

    /// Like [`open`](Self::open), with settings.
    pub fn builder(url: &str) -> Builder {
        Builder::new(url)
    }

    /// Starts the service and its background work on a store that was checked.
    pub(crate) fn start(
        store: Arc<dyn Store>,
        stores: &Stores,
        clock: Clock,
        options: Options,
        process: Process,
    ) -> Self {
        let mut options = for_stores(options, stores);
        if stores.main.bucket().is_none() {
            // A journal saves writes in a local folder, but would only slow down a store in memory.
            let is_used = options.engine.journal.is_some() && stores.main.is_folder();
            options.engine.journal = is_used.then(JournalOptions::for_folder);
        }
        let store: Arc<dyn Store> = match process {
            Process::WebFunction => Arc::new(BoundedStore::new(store, WEB_STORE_REQUESTS_MAX)),
            Process::Server { .. }
            | Process::ReadOnlyServer
            | Process::Function
            | Process::Test => store,
        };
        let service = Service::with_mode(
            Arc::new(Retrying::new(store)),
            clock,
            options,
            process.mode(),
        );
        // A read-only server may serve a replica, whose original delivers the subscriptions.
        if !matches!(process, Process::ReadOnlyServer) {
            service.subscriptions().copy_check().set_url(&stores.main);
        }
        let versioning = service.erasures().versioning;
        versioning.set_stores(&stores.main, stores.separate_express());
        let mut tasks = JoinSet::new();
        let stop_deliveries = watch::Sender::new(false);
        if let Process::Server { sweep_interval } = process {
            if let Some(interval) = sweep_interval {
                let sweeper = Sweeper::new(service.clone(), sweeper::Options::default())
                    .for_store(&stores.main);
                tasks.spawn(async move { sweeper.run(interval).await });
            }
            let stop = stop_deliveries.subscribe();
            let deliveries = service.subscriptions().clone().run_deliveries(stop);
            tokio::spawn(Priority::Background.scope(deliveries));
            let stop = stop_deliveries.subscribe();
            tokio::spawn(service.subscriptions().clone().run_heartbeat(stop));
            let takeovers = service.subscriptions().clone().take_over_deliveries();
            tasks.spawn(Priority::Background.scope(takeovers));
        }
        if matches!(process, Process::Server { .. } | Process::WebFunction) {
            let usage = service.metering().writer().clone();
            let writes = async move { usage.write_usage_regularly().await };
            tasks.spawn(Priority::Background.scope(writes));
        }
        Self::assemble(service, process, stop_deliveries, tasks)
    }

    /// The library over a service, without background work. For tests that bring their own store.
    #[doc(hidden)]
    #[must_use]
    pub fn over(service: Service) -> Self {
        let stop_deliveries = watch::Sender::new(false);
        Self::assemble(service, Process::Function, stop_deliveries, JoinSet::new())
    }

    fn assemble(
        service: Service,
        process: Process,
        stop_deliveries: watch::Sender<bool>,
        tasks: JoinSet<()>,
    ) -> Self {
        Self(Arc::new(Shared {
            service,
            process,
            local: Arc::default(),
            handlers: HandlerRegistry::default(),
            deliveries: OnceLock::new(),
            draining: watch::Sender::new(false),
            stop_deliveries,
            tasks: tasks.into(),
        }))
    }

    /// The handle of a basin, which need not exist. Fails only if the name is invalid.
    pub fn basin(&self, name: &str) -> Result<Basin> {
        let name = BasinName::try_from(name).map_err(invalid)?;
        Ok(Basin::new(self.clone(), name))
    }

    /// Both HTTP APIs and the web console, for clients with this root token or an access token. Serve it at the root path.
    ///
    /// From now on, a program that is no Lambda function delivers subscriptions, signed with a key derived from this token.
    pub fn router(&self, root_token: &str) -> Result<Router> {
        let token =
            RootToken::new(root_token).map_err(|error| Error::Invalid(error.to_string()))?;
        if self.delivers_locally() {
            let why = "`deliver_locally` signs without a token: use `local_router`, or name the local receiver in `allow_receivers` instead";
            return Err(Error::Invalid(why.to_owned()));
        }
        let auth = Auth::Token(token);
        self.allow_receivers(&auth, self.receivers(), Loopback::IfNamed);
        let options = ApiOptions {
            auth,
            ..self.api_options()
        };
        Ok(api::router(self.service().clone(), options).layer(Extension(self.clone())))
    }

    /// Like [`Leat::router`], but without authentication, for tests. Serve it on a loopback address
    /// only. It refuses web pages of other machines.
    pub fn local_router(&self) -> Router {
        self.allow_receivers(&Auth::Open, self.receivers(), Loopback::Allowed);
        let local = Allowed::LocalAnd(Vec::new());
        let browsers = BrowserAccess {
            hosts: local.clone(),
            origins: local,
        };
        let options = ApiOptions {
            browsers,
            ..self.api_options()
        };
        api::router(self.service().clone(), options).layer(Extension(self.clone()))
    }

    /// Waits for the work that earlier calls have left in the background. A Lambda function calls this before it answers,
    /// because it is frozen afterwards. Drop all followers first. Appends are durable without it.
    pub async fn wait_until_idle(&self) {
        self.service().metering().writer().write_usage_if_due();
        self.service().wait_until_idle().await;
        self.announce_appends().await;
    }

    /// Wakes the delivery function for the appends of this process, if the builder has named its queue.
    async fn announce_appends(&self) {
        let config = self.0.deliveries.get();
        if config.is_some_and(|config| config.queue.is_some()) {
            let subscriptions = self.service().subscriptions().clone();
            // Other appends share this announcement, so it needs a task that no caller can stall or cancel.
            let _ = tokio::spawn(async move { subscriptions.announce_appends().await }).await;
        }
    }

    /// Ends followers and background work, and hands the streams over to other processes. Later calls fail, also those of clones
    /// and routers. A program that ends without it loses no acknowledged record.
    ///
    /// It first waits for the running [reactions], which can take their whole [timeout](reactions::Subscription::timeout). They
    /// can still use the store, but must not wait for this call.
    pub async fn close(&self) {
        let was_delivering = !self.0.stop_deliveries.is_closed();
        self.finish_reactions().await;
        self.stop(DELETION_TIMEOUT).await;
        if was_delivering && *self.0.stop_deliveries.borrow() {
            // Deliveries have ended before the last reactions, whose appends are left to the other servers.
            let handed_over = hand_over_deliveries(self.service().subscriptions().clone());
            let _ = timeout(DELIVERY_TIMEOUT_MIN, handed_over).await;
        }
        self.announce_appends().await;
        self.hand_over(DELIVERY_TIMEOUT_MIN).await;
    }

    /// Ends all reactions while the store is still open, so that the running ones can record their results.
    async fn finish_reactions(&self) {
        let last_deliveries = timeout(DELIVERY_TIMEOUT_MIN, self.finish_deliveries());
        let routes = self.0.local.handlers.finish_routes(last_deliveries);
        tokio::join!(self.0.handlers.started_gate.close(), routes);
    }

    /// First step of closing: stops the background work.
    pub(crate) async fn stop(&self, deletion_timeout: Duration) {
        self.0.draining.send_replace(true);
        self.0.tasks.lock().abort_all();
        if timeout(deletion_timeout, self.service().finish())
            .await
            .is_err()
        {
            tracing::warn!(
                "the deletion of a basin did not finish; delete the basin again to continue"
            );
        }
    }

    /// Lets the deliveries that begin from now on end within this time, and tells the other servers.
    pub(crate) fn limit_deliveries(&self, time: Duration) {
        let subscriptions = self.service().subscriptions();
        subscriptions.end_calls_within(time.max(DELIVERY_TIMEOUT_MIN));
    }

    /// Makes the last deliveries to URLs and queues, and waits until their outcomes are stored.
    async fn finish_deliveries(&self) {
        self.0.stop_deliveries.send_replace(true);
        self.0.stop_deliveries.closed().await;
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
        let _ = timeout(JOURNAL_TIMEOUT, Box::pin(self.service().close_journal())).await;
        let _ = timeout(
            USAGE_TIMEOUT,
            Box::pin(self.service().metering().writer().write_usage()),
        )
        .await;
    }

    /// Sets the key for webhooks, and allows private hosts and the URLs of queues. Call it before a router is created.
    pub(crate) fn allow_receivers(&self, auth: &Auth, receivers: Vec<String>, loopback: Loopback) {
        let webhooks = self.allow(auth, receivers, loopback);
        let subscriptions = self.service().subscriptions();
        if matches!(self.0.process, Process::Server { .. }) {
            subscriptions.copy_check().set_role(DeliveryRole::Deliverer);
        }
        subscriptions.set_webhooks(webhooks);
    }

    /// Allows the queues among the receivers, and returns a sender of webhooks that may call the hosts among them.
    fn allow(&self, auth: &Auth, receivers: Vec<String>, loopback: Loopback) -> Arc<HttpWebhooks> {
        let (queues, hosts) = receivers
            .into_iter()
            .partition(|receiver| receiver.contains('/'));
        self.service().subscriptions().allow_queues(queues);
        let loopback = match self.0.process {
            Process::Server { .. } | Process::Test => loopback,
            Process::ReadOnlyServer | Process::Function | Process::WebFunction => Loopback::Never,
        };
        Arc::new(HttpWebhooks::new(
            auth.clone(),
            Receivers { hosts, loopback },
        ))
    }

    /// Applies the settings of a [`Builder`] for subscriptions.
    fn set_up_deliveries(&self, config: DeliveryConfig) {
        let config = self.0.deliveries.get_or_init(|| config);
        let subscriptions = self.service().subscriptions();
        if config.queue.is_some() {
            subscriptions.set_delivery_queue(Arc::new(Queue(config.queue.clone())));
        }
        if config.is_local {
            self.allow_receivers(&Auth::Open, self.receivers(), Loopback::Allowed);
        } else {
            subscriptions.set_url_check(self.allow(
                &Auth::Open,
                self.receivers(),
                Loopback::IfNamed,
            ));
        }
    }

    /// The private hosts and the queues that the builder has allowed.
    fn receivers(&self) -> Vec<String> {
        let config = self.0.deliveries.get();
        config
            .map(|config| config.receivers.clone())
            .unwrap_or_default()
    }

    fn delivers_locally(&self) -> bool {
        let config = self.0.deliveries.get();
        config.is_some_and(|config| config.is_local)
    }

    /// Whether a [`Builder`] has found itself in a Lambda function. [`Self::over`] only borrows that kind of process.
    fn is_opened_in_function(&self) -> bool {
        self.0.process == Process::Function && self.0.deliveries.get().is_some()
    }

    fn process(&self) -> Process {
        self.0.process
    }

    fn handlers(&self) -> &HandlerRegistry {
        &self.0.handlers
    }

    /// The options of the HTTP API that follow from the process.
    pub(crate) fn api_options(&self) -> ApiOptions {
        let draining = self.0.draining.subscribe();
        let clock = self.service().engine().clock().clone();
        let options = ApiOptions {
            draining,
            clock,
            ..ApiOptions::default()
        };
        match self.0.process {
            Process::Server { .. } | Process::ReadOnlyServer | Process::Test => options,
            Process::Function => ApiOptions {
                scheme: "https",
                token_age_max: FUNCTION_TOKEN_AGE_MAX,
                ..options
            },
            Process::WebFunction => ApiOptions {
                scheme: "https",
                ..options
            },
        }
    }

    pub(crate) fn draining(&self) -> &watch::Sender<bool> {
        &self.0.draining
    }

    pub(crate) fn service(&self) -> &Service {
        &self.0.service
    }

    /// The service, unless the store is closed.
    fn open_service(&self) -> Result<&Service> {
        if *self.0.draining.borrow() {
            Err(closed())
        } else {
            Ok(self.service())
        }
    }
}
