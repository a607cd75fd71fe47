//! Checks that another process uses the same store as this one.
//!
//! A copy of a store has the id of its original, and its journals name the servers of the original. An append that is
//! forwarded to such a server would be acknowledged, and missing from this store. URLs decide nothing, because two stores
//! can have the same URL, and one store several.
//!
//! So this server writes a random value to its store, and the other process must read it back and sign it. The result
//! holds for that process and not for its address, at which another process can start. See `docs/design/many-writers.md`.

use std::sync::Arc;
use std::time::Duration;

use axum::response::{IntoResponse, Response};
use http::HeaderMap;
use quick_cache::sync::Cache;

use crate::api::http::error::{Code, HttpError};
use crate::api::http::forward::peer_error::PeerError;
use crate::api::http::forward::signer::{ProcessId, Signer};
use crate::service::ReadBack;

/// Path of the request that asks a process to read a value back.
pub(crate) const READ_BACK_PATH: &str = "/read-back";

/// Timeout of that request. It is generous, because the store may be slow, and no client waits.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Processes whose result is kept. Any other process is checked again.
const PROCESSES_MAX: usize = 4_096;

/// Which store another process uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    SameStore,
    OtherStore,
}

/// Runs the check once for each process, and remembers its result.
#[derive(Debug)]
pub(super) struct StoreCheck {
    http: reqwest::Client,
    signer: Arc<Signer>,
    verdicts: Cache<ProcessId, Verdict>,
}

impl StoreCheck {
    pub(super) fn new(http: reqwest::Client, signer: Arc<Signer>) -> Arc<Self> {
        Arc::new(Self {
            http,
            signer,
            verdicts: Cache::new(PROCESSES_MAX),
        })
    }

    /// Whether this process has read a value back.
    pub(super) fn has_passed(&self, process: &ProcessId) -> bool {
        self.verdicts.get(process) == Some(Verdict::SameStore)
    }

    /// Checks the process that runs at `url`, unless its result is known.
    pub(super) async fn run(
        &self,
        store: &ReadBack,
        url: &str,
        process: &ProcessId,
    ) -> Result<(), PeerError> {
        let ask = self.ask(store, url, process);
        match self.verdicts.get_or_insert_async(process, ask).await? {
            Verdict::SameStore => Ok(()),
            Verdict::OtherStore => Err(PeerError::OtherStore),
        }
    }

    async fn ask(
        &self,
        store: &ReadBack,
        url: &str,
        process: &ProcessId,
    ) -> Result<Verdict, PeerError> {
        let asked = store.with_value(|id| {
            self.http
                .get(format!("{url}{READ_BACK_PATH}"))
                .headers(self.signer.ask_to_read(&id))
                .timeout(TIMEOUT)
                .send()
        });
        let (value, response) = asked.await.map_err(PeerError::OwnStore)?;
        let response = response
            .and_then(reqwest::Response::error_for_status)
            .map_err(PeerError::NotReady)?;
        let has_read = |value| self.signer.has_read(process, value, response.headers());
        if has_read(&value) {
            Ok(Verdict::SameStore)
        } else if has_read("") {
            Ok(Verdict::OtherStore)
        } else {
            Err(PeerError::NotAServer)
        }
    }
}

/// Responds to another server's request to read a value back.
pub(super) async fn respond(
    signer: &Signer,
    store: &ReadBack,
    request: &HeaderMap,
) -> Result<Response, HttpError> {
    let id = signer.id_to_read(request).ok_or_else(|| {
        HttpError::new(
            Code::PermissionDenied,
            "only other servers of this store may ask to read a value back",
        )
    })?;
    let value = store
        .read(id)
        .await
        .map_err(|error| HttpError::new(Code::Unavailable, error.to_string()))?;
    Ok(signer.sign_value(&value).into_response())
}
