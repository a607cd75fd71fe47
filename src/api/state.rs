//! Options of the HTTP API, and the state that its handlers share.
//!
//! A handler that waits for records must stop at [`Api::end_of_wait`]. Otherwise it delays the shutdown of a server, or
//! is cut off by its gateway without a response.

use std::{ops::Deref, sync::Arc, time::Duration};

use metrics_exporter_prometheus::PrometheusHandle;
use tokio::sync::{Semaphore, watch};

use crate::api::http::forward::Forwarder;
use crate::api::http::gateway::{GatewayLimits, wait_deadline};
use crate::api::http::request::body::BodyLimits;
use crate::api::http::response::shared_events::SharedEvents;
use crate::api::http::security::auth::Auth;
use crate::api::http::security::browser::BrowserAccess;
use crate::api::http::security::protected::ProtectedService;
use crate::service::Service;
use crate::types::time::Clock;

/// Options of the HTTP API.
#[derive(Clone, Debug)]
pub struct ApiOptions {
    /// Source of `/metrics`. Without it, the path answers 404.
    pub metrics: Option<PrometheusHandle>,
    /// Becomes `true` when the server shuts down. From then on, requests are rejected and sessions end.
    pub draining: watch::Receiver<bool>,
    /// Clock for heartbeats and cursors.
    pub clock: Clock,
    /// Longest gap between two pieces of a request body.
    pub body_idle_timeout: Duration,
    /// Longest time for a whole request body.
    pub body_total_timeout: Duration,
    /// Location name reported to clients.
    pub location: String,
    /// Who may send requests.
    pub auth: Auth,
    /// How long a process trusts what it knows of an access token. A revocation takes effect after this time.
    pub token_age_max: Duration,
    /// Which web pages may send requests, and under which names.
    pub browsers: BrowserAccess,
    /// Scheme of URLs in responses, if the request does not contain one: `http` or `https`.
    pub scheme: &'static str,
    /// Longest wait of a long-poll.
    pub long_poll: Duration,
    /// Forwards requests to other servers. Without it, this process handles all requests itself.
    pub forwarder: Option<Forwarder>,
}

impl Default for ApiOptions {
    fn default() -> Self {
        Self {
            metrics: None,
            draining: watch::channel(false).1,
            clock: Clock::system(),
            body_idle_timeout: Duration::from_secs(15),
            body_total_timeout: Duration::from_secs(60),
            location: "local".to_owned(),
            auth: Auth::Open,
            token_age_max: Duration::from_secs(1),
            browsers: BrowserAccess::default(),
            scheme: "http",
            long_poll: Duration::from_secs(20),
            forwarder: None,
        }
    }
}

impl ApiOptions {
    /// Limits for reading a request body of this size.
    pub(crate) fn body_limits(&self, bytes_max: usize) -> BodyLimits {
        BodyLimits {
            idle_timeout: self.body_idle_timeout,
            total_timeout: self.body_total_timeout,
            bytes_max,
        }
    }
}

/// Handle on the state that all handlers share. It is one pointer, because axum clones it four times for each request.
#[derive(Clone, Debug)]
pub(crate) struct Api(Arc<ApiState>);

impl Deref for Api {
    type Target = ApiState;

    fn deref(&self) -> &ApiState {
        &self.0
    }
}

#[derive(Debug)]
pub(crate) struct ApiState {
    pub(crate) service: ProtectedService,
    pub(crate) options: Arc<ApiOptions>,
    pub(crate) events: Arc<SharedEvents>,
    /// Lets one append at a time exceed the memory budget. Waiting for the budget could last for ever, because the
    /// bodies of the waiting appends may hold all of it.
    pub(crate) beyond_budget: Arc<Semaphore>,
}

impl Api {
    pub(crate) fn new(service: Service, options: ApiOptions) -> Self {
        let events = Arc::new(SharedEvents::new(service.memory()));
        let beyond_budget = Arc::new(Semaphore::new(1));
        Self(Arc::new(ApiState {
            service: ProtectedService::new(service),
            options: Arc::new(options),
            events,
            beyond_budget,
        }))
    }

    /// Completes when a request must stop waiting: at its gateway's deadline, or when the server shuts down.
    pub(crate) async fn end_of_wait(&self, gateway: Option<GatewayLimits>) {
        let mut draining = self.options.draining.clone();
        tokio::select! {
            () = drained(&mut draining) => {}
            () = wait_deadline(gateway) => {}
        }
    }
}

/// Completes when the server shuts down; never if the sender is gone.
pub(crate) async fn drained(draining: &mut watch::Receiver<bool>) {
    if draining.wait_for(|draining| *draining).await.is_err() {
        std::future::pending::<()>().await;
    }
}
