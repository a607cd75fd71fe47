//! The audit log: who has deleted or changed what.
//!
//! A handler wraps a destructive operation in an [`Audit`], which logs one line with the token, the resource and the
//! outcome. A cancelled request is logged with the outcome `unknown`. The line goes to the process's log after the
//! operation, not to the store, so a crash can lose it.
//!
//! Without an access token, a line has `root=true`. These are the values of `action`, and their `detail`:
//!
//! | `action` | `detail` |
//! |---|---|
//! | `delete-basin`, `delete-bucket`, `delete-stream`, `lift-protection` | |
//! | `protect` | `allows erasure`, if it does |
//! | `trim`, also for a snapshot | the first sequence number to keep |
//! | `reconfigure-basin`, `reconfigure-stream`, `configure-feed` | the new settings, `index`, or `drop states` |
//! | `remove-feed`, `create-subscription`, `delete-subscription` | its name |
//! | `change-subscription` | its name, and for a `PATCH` the requested changes, without URLs and secrets |
//! | `erase` | how many records were erased |
//! | `issue-access-token`, `revoke-access-token` | its id |

use http::HeaderValue;

use crate::api::http::security::access::Access;
use crate::runtime::telemetry::AUDIT;
use crate::service::{DurableError, ServiceError};
use crate::types::access::Operation;
use crate::types::name::{ContainerName, StreamName, TokenId};

const UNKNOWN: &str = "unknown";

/// An error that the audit log can judge.
pub(crate) trait Failure {
    /// The error of the service in it; `None` for a refusal that has changed nothing.
    fn service_error(&self) -> Option<&ServiceError>;
}

impl Failure for ServiceError {
    fn service_error(&self) -> Option<&ServiceError> {
        Some(self)
    }
}

impl Failure for DurableError {
    fn service_error(&self) -> Option<&ServiceError> {
        if let Self::Other(error) = self {
            Some(error)
        } else {
            None
        }
    }
}

/// A line of the audit log. It is written when it is dropped, because a call can take effect although its client has
/// disconnected or its time is over.
#[derive(Clone, Debug)]
pub(crate) struct Audit {
    action: &'static str,
    token: Option<TokenId>,
    request_id: Option<HeaderValue>,
    container: Option<ContainerName>,
    stream: Option<StreamName>,
    detail: Option<String>,
    has_steps: bool,
    /// Outcome to log; `None` suppresses the line.
    outcome: Option<&'static str>,
}

impl Audit {
    pub(crate) fn new(access: &Access, action: &'static str) -> Self {
        let token = access.issuer().map(|issued| issued.token.id.clone());
        let request_id = access.request_id.clone();
        Self {
            action,
            token,
            request_id,
            container: None,
            stream: None,
            detail: None,
            has_steps: false,
            outcome: None,
        }
    }

    /// A line about a basin or bucket.
    pub(crate) fn container(
        access: &Access,
        action: &'static str,
        name: impl Into<ContainerName>,
    ) -> Self {
        let mut audit = Self::new(access, action);
        audit.container = Some(name.into());
        audit
    }

    /// A line about a stream, with its stored name.
    pub(crate) fn stream(
        access: &Access,
        operation: Operation,
        container: impl Into<ContainerName>,
        name: &StreamName,
    ) -> Self {
        Self::container(access, operation.as_str(), container).of_stream(name)
    }

    /// Adds the stored name of a stream.
    pub(crate) fn of_stream(mut self, name: &StreamName) -> Self {
        self.stream = Some(name.clone());
        self
    }

    pub(crate) fn detail(mut self, detail: String) -> Self {
        self.detail = Some(detail);
        self
    }

    /// Marks an operation of several commits, which can have begun despite a definite error.
    pub(crate) fn in_steps(mut self) -> Self {
        self.has_steps = true;
        self
    }

    /// Marks the operation as started. If the line is dropped without a result from now on, its outcome is `unknown`.
    pub(crate) fn begin(mut self) -> Self {
        self.outcome = Some(UNKNOWN);
        self
    }

    /// Logs the result of the call.
    pub(crate) fn end<T, E: Failure>(mut self, result: &Result<T, E>) {
        self.outcome = match result {
            Ok(_) => Some("done"),
            Err(error) => error
                .service_error()
                .and_then(|error| self.outcome_of(error)),
        };
    }

    /// The outcome of a failed call; `None` if it has changed nothing.
    fn outcome_of(&self, error: &ServiceError) -> Option<&'static str> {
        if error.is_protected() {
            return Some("refused");
        }
        let is_interrupted = error.is_outage()
            || error.is_damage()
            || matches!(
                error,
                ServiceError::RateLimited(_) | ServiceError::TransactionConflict(_)
            );
        (error.is_indefinite() || self.has_steps && is_interrupted).then_some(UNKNOWN)
    }

    pub(crate) fn discard(mut self) {
        self.outcome.take();
    }

    /// Runs a call and logs its result.
    pub(crate) fn run<T, E: Failure>(
        self,
        call: impl Future<Output = Result<T, E>>,
    ) -> impl Future<Output = Result<T, E>> {
        let audit = self.begin();
        futures::FutureExt::inspect(call, |result| audit.end(result))
    }

    /// Like [`Audit::run`], for a call whose result has the detail. If `change` yields none, the
    /// call has changed nothing.
    pub(crate) fn run_change<T, E: Failure>(
        self,
        call: impl Future<Output = Result<T, E>>,
        change: impl FnOnce(&T) -> Option<String>,
    ) -> impl Future<Output = Result<T, E>> {
        let audit = self.begin();
        futures::FutureExt::inspect(call, move |result| match result.as_ref().map(change) {
            Ok(None) => audit.discard(),
            Ok(Some(detail)) => audit.detail(detail).end(result),
            Err(_) => audit.end(result),
        })
    }
}

impl Drop for Audit {
    fn drop(&mut self) {
        let Some(outcome) = self.outcome else { return };
        let named = |kind| {
            self.container
                .as_ref()
                .filter(|name| name.kind() == kind)
                .map(ContainerName::as_str)
        };
        // Fields of type `str` are quoted and escaped, so that a name cannot forge a line.
        tracing::info!(
            target: AUDIT,
            action = self.action,
            outcome,
            basin = named("basin"),
            bucket = named("bucket"),
            stream = self.stream.as_ref().map(StreamName::as_str),
            token = self.token.as_ref().map(TokenId::as_str),
            root = self.token.is_none().then_some(true),
            detail = self.detail.as_deref(),
            request_id = self.request_id.as_ref().and_then(|id| id.to_str().ok()),
            "change requested"
        );
    }
}
