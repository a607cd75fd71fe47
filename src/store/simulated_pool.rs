//! The connections of a client to a [`SimulatedBucket`] that closes idle ones, as S3 does.
//!
//! The client drops idle connections by its monotonic clock, which may stop during a freeze. The bucket closes them by the
//! time that has really passed. The client never notices that until it sends a request, which is then reset and has no effect.

use std::io;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use parking_lot::Mutex;

use crate::runtime::{freeze::Stopwatch, pool::IDLE_TIMEOUT};
use crate::store::SimulatedBucket;
use crate::types::time::{Clock, monotonic};

#[derive(Debug)]
pub(super) struct SimulatedPool {
    bucket: SimulatedBucket,
    /// Idle time after which the bucket closes a connection.
    closed_after: Duration,
    /// The connection that was used last is at the end, and is used next.
    idle: Mutex<Vec<IdleConnection>>,
}

#[derive(Debug)]
struct IdleConnection {
    dropped_by_client_at: Instant,
    idle: Stopwatch,
}

impl SimulatedPool {
    pub(super) fn new(bucket: SimulatedBucket, closed_after: Duration) -> Self {
        Self {
            bucket,
            closed_after,
            idle: Mutex::default(),
        }
    }

    fn take_idle(&self) -> Option<IdleConnection> {
        let mut idle = self.idle.lock();
        idle.retain(|connection| monotonic() < connection.dropped_by_client_at);
        idle.pop()
    }
}

#[async_trait]
impl HttpService for SimulatedPool {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let connection = self.take_idle();
        if connection.is_some_and(|connection| connection.idle.elapsed() >= self.closed_after) {
            self.bucket.count_reset();
            let reset = io::Error::from(io::ErrorKind::ConnectionReset);
            return Err(HttpError::new(HttpErrorKind::Interrupted, reset));
        }
        let response = self.bucket.call(request).await?;
        self.idle.lock().push(IdleConnection {
            dropped_by_client_at: monotonic() + IDLE_TIMEOUT,
            idle: Stopwatch::start(&Clock::system()),
        });
        Ok(response)
    }
}
