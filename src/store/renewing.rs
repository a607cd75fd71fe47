//! Replaces connections and sessions that may have ended without notice.
//!
//! While a function is frozen, its idle connections can be dropped, and the session of a directory bucket can expire. A
//! request on a dead connection hangs until its timeout, and leaves a write indefinite. So both are rebuilt after a
//! freeze, and the connections also after a request has gone unanswered. Nothing is retried here.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};

use crate::runtime::freeze::RenewableClient;
use crate::store::{Error, Operation, Result, Store, delegate, sockets::Sockets};
use crate::types::error::Invalid;
use crate::types::time::{Clock, Deadline};

/// If a request ends without a response after this time, its connection counts as dead.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(1);

/// Pool of connections that is emptied after a freeze, and when one of them is dead.
///
/// Connections usually die together. Otherwise each of them would cost one request its whole time limit.
#[derive(Debug)]
pub(super) struct Connections(RenewableClient<HttpClient, object_store::Error>);

impl Connections {
    pub(super) fn client(options: ClientOptions, clock: Clock) -> object_store::Result<HttpClient> {
        let pool = RenewableClient::new(clock, move || Sockets.connect(&options))?;
        Ok(HttpClient::new(Self(pool)))
    }
}

#[async_trait]
impl HttpService for Connections {
    async fn call(&self, request: HttpRequest) -> std::result::Result<HttpResponse, HttpError> {
        let client = self
            .0
            .current()
            .map_err(|error| HttpError::new(HttpErrorKind::Connect, error))?;
        let mut sent = PendingRequest {
            connections: self,
            client,
            response_due: Some(Deadline::after(SILENCE_MAX)),
        };
        let response = sent.client.execute(request).await?;
        sent.response_due.take();
        Ok(response)
    }
}

/// A running request. Its caller gives up by dropping it.
struct PendingRequest<'a> {
    connections: &'a Connections,
    client: Arc<HttpClient>,
    /// Time after which a missing response marks the connection as dead; `None` once the response has arrived.
    response_due: Option<Deadline>,
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        if self.response_due.is_some_and(|due| due.has_passed()) {
            self.connections.0.discard(&self.client);
        }
    }
}

/// Store that is built again after a freeze. `object_store` has no other way to end the session of a directory bucket.
#[derive(Debug)]
pub(super) struct Sessions<S>(pub(super) RenewableClient<S, Invalid>);

impl<S> Sessions<S> {
    fn store(&self, operation: Operation, key: &str) -> Result<Arc<S>> {
        let current = self.0.current();
        current.map_err(|error| Error::refused(operation, key, error))
    }
}

impl<S: Store> Store for Sessions<S> {
    delegate!(get, get_if_changed, get_range, put, create, replace, copy, delete, list => self.store(operation, key)?);
}
