//! Decides when a streamed response ends before its read is complete.
//!
//! A live read could go on for ever, but servers shut down and functions time out. A buffering gateway even delivers
//! nothing until the response ends. A response that was simply cut off could look complete, so [`EarlyEnd`] ends it in
//! time with an error that tells the client to reconnect.

use std::time::Duration;

use tokio::sync::watch;

use crate::api::http::error::HttpError;
use crate::api::http::gateway::{GatewayLimits, response_ends, response_too_large, wait_deadline};
use crate::api::http::response::throttle::Throttle;
use crate::api::state::{Api, drained};

/// Time without new records after which a buffered response with records ends.
const PAUSE: Duration = Duration::from_millis(50);

/// Ends a response when the server shuts down or the function runs out of time. A buffered response also ends when it is full,
/// or has records and reaches the tail. The error tells the client to reconnect.
#[derive(Debug)]
pub(crate) struct EarlyEnd {
    pub(crate) draining: watch::Receiver<bool>,
    pub(crate) gateway: Option<GatewayLimits>,
    pub(crate) throttle: Option<Throttle>,
    pub(crate) buffer: Option<Buffer>,
}

/// Content of a buffered response so far.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Buffer {
    bytes_max: usize,
    bytes: usize,
    content: Content,
}

/// What a part of a response contains.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Content {
    pub(crate) has_records: bool,
    pub(crate) is_at_tail: bool,
}

impl Buffer {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            bytes: 0,
            content: Content::default(),
        }
    }
}

impl EarlyEnd {
    pub(crate) fn new(
        api: &Api,
        gateway: Option<GatewayLimits>,
        throttle: Option<Throttle>,
    ) -> Self {
        let buffer = gateway
            .and_then(|gateway| gateway.body_bytes_max())
            .map(Buffer::new);
        Self {
            draining: api.options.draining.clone(),
            gateway,
            throttle,
            buffer,
        }
    }

    /// Waits for the next part, unless the response must end first.
    pub(crate) async fn wait_for<T>(
        &mut self,
        next: impl Future<Output = T>,
    ) -> Result<T, HttpError> {
        let may_pause = self
            .buffer
            .is_some_and(|buffer| buffer.content.has_records && buffer.content.is_at_tail);
        // Check shutdown and deadline first. A reader that is far behind always has a next part, which would starve
        // them.
        tokio::select! {
            biased;
            () = drained(&mut self.draining) => Err(HttpError::draining()),
            () = wait_deadline(self.gateway) => Err(response_ends()),
            next = next => Ok(next),
            () = tokio::time::sleep(PAUSE), if may_pause => Err(response_ends()),
        }
    }

    /// Counts a part, whose size is `streamed_bytes` in a streamed response and `buffered_bytes` in a buffered one. Fails
    /// if the response must end without it.
    pub(crate) fn add(
        &mut self,
        part: Content,
        streamed_bytes: usize,
        buffered_bytes: impl FnOnce() -> usize,
    ) -> Result<(), HttpError> {
        if let (Some(throttle), Some(gateway)) = (&mut self.throttle, &self.gateway) {
            throttle.admit(streamed_bytes, gateway)?;
        }
        let Some(Buffer {
            bytes_max,
            bytes,
            content,
        }) = &mut self.buffer
        else {
            return Ok(());
        };
        *bytes += buffered_bytes();
        if *bytes <= *bytes_max {
            *content = Content {
                has_records: content.has_records || part.has_records,
                ..part
            };
            return Ok(());
        }
        if content.has_records {
            Err(response_ends())
        } else {
            // The part is too large even for a response of its own.
            Err(response_too_large(*bytes, *bytes_max))
        }
    }
}
