//! Leat inside a program: the API for embedding.
//!
//! A [`Leat`] is a [`Process`] with what only a program needs: streams, handlers and routers. Closing first lets the
//! running reactions finish, and then closes the process.

mod basin;
mod builder;
mod deliveries;
mod embedded;
mod errors;
mod feed;
#[cfg(test)]
mod full_disk;
pub mod reactions;
pub mod testing;

use std::sync::Arc;
use std::time::Duration;

use axum::{Extension, Router};
use leat_events::library::{LocalState, closed, invalid};
use leat_events::{Error, Result};
use tokio::{sync::watch, time::timeout};

pub use basin::Basin;
pub use builder::{Builder, OpenError};
pub use feed::{Event, Events, Feed, FeedError};

use crate::api::{self, Allowed, ApiOptions, Auth, BrowserAccess, Loopback, RootToken};
use crate::library::{deliveries::DeliveryConfig, embedded::HandlerRegistry};
use crate::process::{DELIVERY_TIMEOUT_MIN, Process, ProcessKind};
use crate::service::Service;
use crate::types::name::BasinName;

/// Time that deletions of basins have to finish when a store is closed.
const DELETION_TIMEOUT: Duration = Duration::from_secs(10);

/// An open store. Open it once and clone it: clones share caches and commits.
///
/// Any number of programs, servers and functions can use one store at the same time.
#[derive(Clone, Debug)]
pub struct Leat(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    process: Process,
    local: Arc<LocalState>,
    handlers: HandlerRegistry,
    /// What a [`Builder`] has set. `None` in tests with their own clock or service.
    deliveries: Option<DeliveryConfig>,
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

    /// The library over a service, without background work. For tests that bring their own store.
    #[doc(hidden)]
    #[must_use]
    pub fn over(service: Service) -> Self {
        Self::new(Process::without_tasks(ProcessKind::Function, service), None)
    }

    pub(crate) fn new(process: Process, deliveries: Option<DeliveryConfig>) -> Self {
        Self(Arc::new(Shared {
            process,
            local: Arc::default(),
            handlers: HandlerRegistry::default(),
            deliveries,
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
        let options = ApiOptions {
            auth: Auth::Token(token),
            ..self.0.process.api_options()
        };
        Ok(self.router_with(options, Loopback::IfNamed))
    }

    /// Like [`Leat::router`], but without authentication, for tests. Serve it on a loopback address
    /// only. It refuses web pages of other machines.
    pub fn local_router(&self) -> Router {
        let local = Allowed::LocalAnd(Vec::new());
        let browsers = BrowserAccess {
            hosts: local.clone(),
            origins: local,
        };
        let options = ApiOptions {
            auth: Auth::Open,
            browsers,
            ..self.0.process.api_options()
        };
        self.router_with(options, Loopback::Allowed)
    }

    /// Creates a router, and lets the program send webhooks that are signed with the router's root token.
    fn router_with(&self, options: ApiOptions, loopback: Loopback) -> Router {
        let config = self.0.deliveries.clone().unwrap_or_default();
        let webhooks = config.webhooks(self.kind(), &options.auth, loopback);
        self.service().subscriptions().set_webhooks(webhooks);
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
        let config = self.0.deliveries.as_ref();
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
        let process = &self.0.process;
        let was_delivering = process.is_delivering();
        self.finish_reactions().await;
        process.stop(DELETION_TIMEOUT).await;
        if was_delivering {
            // The deliveries may have ended before the last reactions.
            process.hand_over_late_appends().await;
        }
        self.announce_appends().await;
        process.hand_over(DELIVERY_TIMEOUT_MIN).await;
    }

    /// Ends all reactions while the store is still open, so that the running ones can record their results.
    async fn finish_reactions(&self) {
        let last_deliveries = timeout(DELIVERY_TIMEOUT_MIN, self.0.process.finish_deliveries());
        let routes = self.0.local.handlers.finish_routes(last_deliveries);
        tokio::join!(self.0.handlers.started_gate.close(), routes);
    }

    fn delivers_locally(&self) -> bool {
        let config = self.0.deliveries.as_ref();
        config.is_some_and(|config| config.is_local)
    }

    /// Whether a [`Builder`] has found itself in a Lambda function. [`Self::over`] only borrows that kind of process.
    fn is_opened_in_function(&self) -> bool {
        self.kind() == ProcessKind::Function && self.0.deliveries.is_some()
    }

    fn kind(&self) -> ProcessKind {
        self.0.process.kind
    }

    fn handlers(&self) -> &HandlerRegistry {
        &self.0.handlers
    }

    fn draining(&self) -> &watch::Sender<bool> {
        &self.0.process.draining
    }

    pub(crate) fn service(&self) -> &Service {
        &self.0.process.service
    }

    /// The service, unless the store is closed.
    fn open_service(&self) -> Result<&Service> {
        if *self.draining().borrow() {
            Err(closed())
        } else {
            Ok(self.service())
        }
    }
}
