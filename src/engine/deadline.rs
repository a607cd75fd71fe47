//! Deadlines of the steps that come before the PUT of an append.
//!
//! Until its commit is sent, an append can be given up safely, so a timeout here is the definite error
//! [`Error::Overloaded`]. These functions must not wrap the commit itself: a cancelled PUT may still take effect, and a
//! client that believed the error would append twice.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use futures::FutureExt;

use crate::engine::error::{Error, Result};
use crate::runtime::timeout::until;
use crate::types::overload;
use crate::types::time::Deadline;

/// Runs a step before the PUT of a commit. If it takes too long, nothing was committed, and nothing will be.
pub(super) fn in_time<T>(
    deadline: Deadline,
    step: impl Future<Output = Result<T>>,
) -> impl Future<Output = Result<T>> {
    until(deadline, step).map(|done| done.unwrap_or(Err(too_slow())))
}

/// Runs a step, but never polls it after its deadline. An ordinary timeout polls once more, so a process that was
/// frozen for days could start uploads that nothing removes.
pub(super) async fn unless_late<T>(
    deadline: Deadline,
    step: impl Future<Output = Result<T>>,
) -> Result<T> {
    let mut step = pin!(step);
    poll_fn(|cx| {
        if deadline.has_passed() {
            Poll::Ready(Err(too_slow()))
        } else {
            step.as_mut().poll(cx)
        }
    })
    .await
}

fn too_slow() -> Error {
    Error::Overloaded(overload::SLOW_APPEND)
}
