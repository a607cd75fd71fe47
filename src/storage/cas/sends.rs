//! The requests of one conditional PUT, which a commit may send several times.
//!
//! A request makes progress only while its future is polled, and may hold a permit that other requests need. So
//! whatever else a commit waits for goes through [`Sends::during`], which also notices a response that decides it.

use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use crate::runtime::priority::Priority;
use crate::runtime::timeout::{until, within};
use crate::store::{self, ETag, Store, Trouble, resent_by_caller, send_by, watched};
use crate::types::time::Deadline;

/// Requests of one PUT that may be unanswered at the same time.
const SENDS_AT_ONCE_MAX: usize = 3;

/// A response that decides a commit without a load of its document.
pub(super) enum Decision {
    Stored(ETag),
    /// The only request was refused, or has never left the process.
    NotStored(store::Error),
}

/// A response that decides nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Response {
    /// None has arrived in time.
    Missing,
    /// This request has written nothing, but another one may have.
    Rejected,
    /// A server error, or a broken connection.
    Unclear,
    /// An unclear response while the store throttles. The request has probably written nothing.
    Throttled,
}

pub(super) struct Sends<'a> {
    store: &'a dyn Store,
    key: &'a str,
    bytes: Bytes,
    base: Option<&'a ETag>,
    deadline: Deadline,
    running: FuturesUnordered<BoxFuture<'a, store::Result<ETag>>>,
    sent: u32,
    has_any_conflict: bool,
    pub(super) last_error: Option<store::Error>,
}

impl<'a> Sends<'a> {
    /// Starts the first request, which replaces the version `base` or creates the object.
    pub(super) fn start(
        store: &'a dyn Store,
        key: &'a str,
        bytes: Bytes,
        base: Option<&'a ETag>,
        deadline: Deadline,
    ) -> Self {
        let mut sends = Self {
            store,
            key,
            bytes,
            base,
            deadline,
            running: FuturesUnordered::new(),
            sent: 0,
            has_any_conflict: false,
            last_error: None,
        };
        sends.send();
        sends
    }

    /// Starts a request, unless too many are unanswered. All have the same bytes, so together they are one commit.
    pub(super) fn send(&mut self) {
        if self.running.len() >= SENDS_AT_ONCE_MAX {
            return;
        }
        let bytes = self.bytes.clone();
        let request = match self.base {
            None => self.store.create(self.key, bytes),
            Some(base) => self.store.replace(self.key, bytes, base),
        };
        let latest = Deadline::after(self.queue_time_max());
        let request = send_by(latest, resent_by_caller(request));
        self.running.push(match self.sent {
            0 => request.boxed(),
            _ => Priority::Deciding.scope(request).boxed(),
        });
        self.sent += 1;
    }

    pub(super) fn has_resent(&self) -> bool {
        self.sent > 1
    }

    /// Longest wait in the limiter. A PUT that left it just before the deadline would have an unknown outcome.
    fn queue_time_max(&self) -> Duration {
        self.deadline.remaining() / 2
    }

    /// Whether the store has answered the only request with a conflict. A second one may conflict with the first.
    pub(super) fn has_conflict(&self) -> bool {
        self.has_any_conflict && !self.has_resent()
    }

    /// Waits this long for the next response, or longer if the request has to wait in the limiter.
    pub(super) async fn wait(&mut self, time: Duration) -> ControlFlow<Decision, Response> {
        let time = time.min(self.deadline.remaining());
        let (mut next, trouble) = watched(within(time, self.running.next())).await;
        if next.is_none() && trouble == Trouble::Throttled {
            next = within(self.queue_time_max(), self.running.next()).await;
        }
        let Some(response) = next.flatten() else {
            return Continue(Response::Missing);
        };
        Continue(match self.note(response)? {
            Response::Unclear if trouble == Trouble::Throttled => Response::Throttled,
            other => other,
        })
    }

    /// Waits for all responses, at most until the deadline.
    pub(super) async fn wait_for_all(&mut self) -> ControlFlow<Decision> {
        while let Some(Some(response)) = until(self.deadline, self.running.next()).await {
            self.note(response)?;
        }
        Continue(())
    }

    /// Runs a step while the requests go on. Cancels it if a response decides the commit.
    pub(super) async fn during<F: Future>(&mut self, step: F) -> ControlFlow<Decision, F::Output> {
        let mut step = pin!(step);
        loop {
            let response = tokio::select! {
                biased;
                Some(response) = self.running.next() => response,
                output = &mut step => return Continue(output),
            };
            self.note(response)?;
        }
    }

    fn note(&mut self, response: store::Result<ETag>) -> ControlFlow<Decision, Response> {
        let error = match response {
            Ok(etag) => return Break(Decision::Stored(etag)),
            Err(error) => error,
        };
        let is_refused = matches!(error, store::Error::Refused { .. });
        if !self.has_resent() && (is_refused || error.is_unsent()) {
            return Break(Decision::NotStored(error));
        }
        let is_conflict = matches!(error, store::Error::Conflict { .. });
        self.has_any_conflict |= is_conflict;
        self.last_error = Some(error);
        if is_refused || is_conflict {
            Continue(Response::Rejected)
        } else {
            Continue(Response::Unclear)
        }
    }
}
