//! Another server, and whether it can handle requests.
//!
//! A request that fails or takes long starts a probe in the background, which asks whether the server can use the store. If it
//! cannot, it gets no requests until a later probe succeeds.
//!
//! This is a circuit breaker. While it is open, this server handles the peer's streams itself. A peer that has been
//! silent gets a health check before a request, because an append to a dead server would have an unknown outcome.
//!
//! Requests go only to a process that has passed the [`StoreCheck`]. The probe runs that check for each new process at the
//! peer's URL, and this server handles the requests until then.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::api::http::forward::peer_error::PeerError;
use crate::api::http::forward::signer::{ProcessId, Signer};
use crate::api::http::forward::store_check::StoreCheck;
use crate::service::ReadBack;
use crate::types::error::describe;
use crate::types::{id::random_hex, time::monotonic};

/// Time in which a server must accept a connection and say that it is healthy.
pub(super) const HEALTH_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout of a readiness probe, in which the other server must complete a write to the store.
const READY_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for which a server counts as reachable after a response.
const REACHABLE_FOR: Duration = Duration::from_secs(1);
/// Shortest time between two probes.
const PROBE_PAUSE: Duration = Duration::from_secs(1);
/// Probes in a row that do not reach a server, after which it is forgotten.
const FAILURES_MAX: u32 = 60;
/// Time without any request after which a server is forgotten.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60 * 60);

/// What a server needs to check its peers.
#[derive(Clone, Debug)]
pub(super) struct Checks {
    pub(super) http: reqwest::Client,
    pub(super) signer: Arc<Signer>,
    pub(super) store_check: Arc<StoreCheck>,
}

/// Another server that a journal names, or that has introduced itself.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) url: String,
    checks: Checks,
    store: ReadBack,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    health: Health,
    /// The process that has answered the last health check.
    process: Option<ProcessId>,
    /// Time of the last response, or of the first mention of the server.
    seen: Instant,
    /// Whether the last request got a response.
    has_answered: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Health {
    /// The server gets requests.
    Up,
    /// The server gets requests, and is being probed.
    Suspected,
    /// The server gets no requests, and is being probed.
    Down,
    /// The server gets neither requests nor probes.
    Gone,
}

impl Peer {
    pub(super) fn new(url: String, checks: Checks, store: ReadBack) -> Self {
        let state = State {
            health: Health::Up,
            process: None,
            seen: monotonic(),
            has_answered: false,
        };
        Self {
            url,
            checks,
            store,
            state: Mutex::new(state),
        }
    }

    /// Whether the server may get requests, as far as is known.
    pub(super) fn is_up(&self) -> bool {
        matches!(self.state.lock().health, Health::Up | Health::Suspected)
    }

    /// Whether the server has been silent for so long that it can be forgotten.
    pub(super) fn is_gone(&self) -> bool {
        let state = self.state.lock();
        state.health == Health::Gone || monotonic() > state.seen + FORGOTTEN_AFTER
    }

    /// Confirms that a server which is up still runs, unless it has just answered. An append that is sent to a dead server has
    /// an unknown outcome. Returns the process to which a request may be sent.
    pub(super) async fn confirm(self: &Arc<Self>) -> Option<ProcessId> {
        let has_just_answered = {
            let state = self.state.lock();
            state.has_answered && monotonic() < state.seen + REACHABLE_FOR
        };
        if self.is_up()
            && !has_just_answered
            && let Err(error) = self.check_health().await
        {
            self.set_down(&error);
        }
        self.checked_process().filter(|_| self.is_up())
    }

    /// The server's process, if that has passed the check of its store. Otherwise this starts a probe, which checks it.
    pub(super) fn checked_process(self: &Arc<Self>) -> Option<ProcessId> {
        let process = self.state.lock().process.clone();
        let checked = process.filter(|process| self.checks.store_check.has_passed(process));
        if checked.is_none() {
            self.suspect();
        }
        checked
    }

    pub(super) fn note_answer(&self) {
        let mut state = self.state.lock();
        state.seen = monotonic();
        state.has_answered = true;
    }

    /// Notes that a response was lost. Perhaps only this request has failed.
    pub(super) fn note_loss(self: &Arc<Self>) {
        self.state.lock().has_answered = false;
        self.suspect();
    }

    /// Starts a probe, unless one is running.
    pub(super) fn suspect(self: &Arc<Self>) {
        if self.change(Health::Up, Health::Suspected) {
            tokio::spawn(self.clone().probe());
        }
    }

    /// Sends the server no more requests until a probe succeeds.
    pub(super) fn set_down(self: &Arc<Self>, error: &PeerError) {
        self.suspect();
        if self.change(Health::Suspected, Health::Down) {
            let error = describe(error);
            tracing::warn!(
                server = self.url,
                error,
                "another server fails; its streams are taken over"
            );
        }
    }

    /// Changes the health if it is `from`. Returns whether it did.
    fn change(&self, from: Health, to: Health) -> bool {
        let mut state = self.state.lock();
        let is_expected = state.health == from;
        if is_expected {
            state.health = to;
        }
        is_expected
    }

    /// Probes the server until it is up or gone.
    async fn probe(self: Arc<Self>) {
        let mut failures = 0;
        while failures < FAILURES_MAX {
            let checked = self.check_store().await;
            failures = if matches!(checked, Ok(()) | Err(PeerError::NotReady(_))) {
                0
            } else {
                failures + 1
            };
            if let Err(error) = checked {
                self.set_down(&error);
            } else if self.change(Health::Down, Health::Suspected) {
                tracing::info!(server = self.url, "another server works again");
            }
            tokio::time::sleep(PROBE_PAUSE).await;
            if self.change(Health::Suspected, Health::Up) {
                return;
            }
        }
        self.change(Health::Down, Health::Gone);
    }

    /// Checks that the server runs and has the root token. Returns its process.
    async fn check_health(&self) -> Result<ProcessId, PeerError> {
        let Checks { http, signer, .. } = &self.checks;
        let challenge = random_hex();
        let request = http
            .get(format!("{}/health", self.url))
            .headers(signer.ask(&challenge));
        let response = request.timeout(HEALTH_TIMEOUT).send().await;
        let response = response
            .and_then(reqwest::Response::error_for_status)
            .map_err(PeerError::Unreachable)?;
        let process = signer
            .proven_process(&self.url, &challenge, response.headers())
            .ok_or(PeerError::NotAServer)?;
        self.state.lock().process = Some(process.clone());
        self.note_answer();
        Ok(process)
    }

    /// Checks that the server also has this store, and can use it.
    async fn check_store(&self) -> Result<(), PeerError> {
        let Checks {
            http,
            signer,
            store_check,
        } = &self.checks;
        let process = self.check_health().await?;
        store_check.run(&self.store, &self.url, &process).await?;
        let request = http
            .get(format!("{}/ready", self.url))
            .headers(signer.probe());
        let response = request.timeout(READY_TIMEOUT).send().await;
        response
            .and_then(reqwest::Response::error_for_status)
            .map(drop)
            .map_err(PeerError::NotReady)
    }
}
