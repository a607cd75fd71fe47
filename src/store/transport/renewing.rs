//! Replaces connections and sessions that may have ended without notice.
//!
//! While a function is frozen, its idle connections can be dropped, and the session of a directory bucket can expire. A
//! request on a dead connection is reset or hangs until its timeout, and leaves a write indefinite. So both are rebuilt
//! after a freeze. The connections are also replaced after a reset (see [`RenewablePool`]), and after a request has gone
//! unanswered while few others got a response.
//!
//! Nothing is retried here.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{sync::Arc, time::Duration};

use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
};

use crate::runtime::freeze::RenewableClient;
use crate::runtime::pool::{Pool, RenewablePool};
use crate::runtime::{notice::warn_once, proxy::describe_route};
use crate::store::{Error, Operation, Result, Store, delegate};
use crate::types::error::Invalid;
use crate::types::time::{Clock, Deadline};

/// If a request ends without a response after this time, its connection counts as dead.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(1);

/// Responses during a silent request which show that the other connections are alive. Its own hedges get fewer.
const SIGNS_OF_LIFE_MIN: u64 = 8;

/// Pool of connections that is emptied after a freeze, and when its connections seem dead.
///
/// Connections usually die together. Otherwise each of them would cost one request its whole time limit. But a busy
/// process must not open hundreds of connections because of one slow request.
#[derive(Debug)]
pub(crate) struct Connections {
    pool: RenewablePool<HttpClient, object_store::Error>,
    responses: AtomicU64,
    /// Whether the connections have seemed dead since the last response.
    is_silent: AtomicBool,
}

impl Connections {
    pub(crate) fn new(
        network: Arc<dyn HttpConnector>,
        options: ClientOptions,
        clock: Clock,
    ) -> object_store::Result<Self> {
        let pool = RenewablePool::new(clock, move || network.connect(&options))?;
        Ok(Self {
            pool,
            responses: AtomicU64::new(0),
            is_silent: AtomicBool::new(false),
        })
    }

    /// Chooses the pool for a request to this URL.
    pub(crate) fn begin(
        &self,
        url: &http::Uri,
    ) -> std::result::Result<PendingRequest<'_>, HttpError> {
        let pool = self
            .pool
            .current()
            .map_err(|error| HttpError::new(HttpErrorKind::Connect, error))?;
        Ok(PendingRequest {
            connections: self,
            pool,
            url: url.clone(),
            responses_before: self.responses.load(Ordering::Relaxed),
            response_due: Some(Deadline::after(SILENCE_MAX)),
        })
    }
}

/// A running request. Its caller gives up by dropping it.
pub(crate) struct PendingRequest<'a> {
    connections: &'a Connections,
    pool: Arc<Pool<HttpClient>>,
    url: http::Uri,
    /// Number of responses that the pool had received when this request was sent.
    responses_before: u64,
    /// Time after which a missing response marks the connection as dead; `None` once the response has arrived.
    response_due: Option<Deadline>,
}

impl PendingRequest<'_> {
    /// Sends the request once. If its connection is reset, later requests may get a new pool.
    pub(crate) async fn send(
        &self,
        request: HttpRequest,
    ) -> std::result::Result<HttpResponse, HttpError> {
        let response = self.pool.client.execute(request).await;
        if response.as_ref().is_err_and(is_reset) {
            self.connections.pool.discard_after_reset(&self.pool);
        }
        response
    }

    /// Counts the response as a sign that the connections are alive.
    pub(crate) fn finish(mut self, response: &HttpResponse) {
        self.response_due.take();
        self.pool.note_response();
        self.connections.responses.fetch_add(1, Ordering::Relaxed);
        self.connections.is_silent.store(false, Ordering::Relaxed);
        // A proxy that cannot reach the store responds like a store that throttles, but without a request id.
        if response.status() == http::StatusCode::SERVICE_UNAVAILABLE
            && !response.headers().contains_key("x-amz-request-id")
            && let Some(route) = describe_route(&self.url.to_string())
        {
            warn_once(&format!(
                "a response with the status 503 may not come from the store; {route}"
            ));
        }
    }

    /// Gives later requests a new pool, if the response is overdue and few other requests have got one.
    pub(crate) fn discard_dead_connections(&self) {
        let Connections {
            pool,
            responses,
            is_silent,
        } = self.connections;
        let signs_of_life = responses.load(Ordering::Relaxed) - self.responses_before;
        if self.response_due.is_some_and(|due| due.has_passed())
            && signs_of_life < SIGNS_OF_LIFE_MIN
        {
            pool.discard(&self.pool);
            // The caller reports only a timeout, and knows nothing of a proxy.
            if signs_of_life == 0
                && !is_silent.swap(true, Ordering::Relaxed)
                && let Some(route) = describe_route(&self.url.to_string())
            {
                tracing::warn!("no response from the store; {route}");
            }
        }
    }
}

/// Whether an open connection has ended before the response. The library reports an orderly close as `Request`.
fn is_reset(error: &HttpError) -> bool {
    matches!(
        error.kind(),
        HttpErrorKind::Interrupted | HttpErrorKind::Request
    )
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.discard_dead_connections();
    }
}

/// Store that is built again after a freeze. `object_store` has no other way to end the session of a directory bucket.
#[derive(Debug)]
pub(crate) struct Sessions<S>(pub(crate) RenewableClient<S, Invalid>);

impl<S> Sessions<S> {
    fn store(&self, operation: Operation, key: &str) -> Result<Arc<S>> {
        let current = self.0.current();
        current.map_err(|error| Error::refused(operation, key, error))
    }
}

impl<S: Store> Store for Sessions<S> {
    delegate!(get, get_if_changed, get_range, put, create, replace, copy, delete, list => self.store(operation, key)?);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Outage, SimulatedBucket};

    #[tokio::test(start_paused = true)]
    async fn a_silent_request_discards_the_connections_unless_others_get_responses() {
        for (responses, pools) in [(1, 2), (SIGNS_OF_LIFE_MIN, 1)] {
            let bucket = SimulatedBucket::default();
            let store = bucket.store();
            bucket.set_outage(Outage::STALLS);
            let mut silent = store.get("key");
            tokio::time::timeout(SILENCE_MAX * 2, &mut silent)
                .await
                .unwrap_err();
            bucket.set_outage(Outage::None);
            for _ in 0..responses {
                store.get("key").await.unwrap();
            }
            drop(silent);
            store.get("key").await.unwrap();
            assert_eq!(bucket.take_traffic().connection_pools, pools);
        }
    }
}
