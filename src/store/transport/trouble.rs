//! Tells the caller of a store why its request takes long, while that request is still running.
//!
//! A second request helps against a stalled connection, but harms a store that throttles or fails. Only the HTTP client
//! can tell these cases apart, and the `object_store` library lies between it and the caller. So the HTTP client
//! [notes](Trouble::note) the reason in a thread-local value, which a [`watched`] future collects after each poll.

use std::cell::Cell;
use std::pin::Pin;
use std::task::{Context, Poll};

thread_local! {
    static NOTED: Cell<Trouble> = const { Cell::new(Trouble::None) };
}

/// What has held up a request. Of several reasons, the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Trouble {
    None,
    /// The store has answered an attempt with a server error.
    Failed,
    /// The store has asked for fewer requests, or the request has had to wait in the limiter.
    Throttled,
}

impl Trouble {
    /// Reports this trouble to all [`watched`] futures that are being polled on this thread.
    pub(crate) fn note(self) {
        NOTED.set(NOTED.get().max(self));
    }
}

/// Runs a step, and also yields the trouble that its store requests have met meanwhile. Spawned tasks do not count.
pub(crate) fn watched<F: Future>(step: F) -> Watched<F> {
    Watched {
        step,
        trouble: Trouble::None,
    }
}

pin_project_lite::pin_project! {
    /// Future of [`watched`].
    pub(crate) struct Watched<F> {
        #[pin]
        step: F,
        trouble: Trouble,
    }
}

impl<F> Watched<F> {
    /// The trouble that the step has met so far.
    pub(crate) fn trouble(&self) -> Trouble {
        self.trouble
    }
}

impl<F: Future> Future for Watched<F> {
    type Output = (F::Output, Trouble);

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let of_outer_step = NOTED.replace(Trouble::None);
        let polled = this.step.poll(context);
        *this.trouble = NOTED.get().max(*this.trouble);
        of_outer_step.note();
        polled.map(|output| (output, *this.trouble))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn trouble_reaches_the_outer_steps_but_no_sibling() {
        let throttled = watched(async {
            Trouble::Throttled.note();
            tokio::task::yield_now().await;
        });
        let healthy = watched(tokio::task::yield_now());
        let ((throttled, healthy), both) = watched(futures::future::join(throttled, healthy)).await;
        assert_eq!(
            [throttled.1, healthy.1, both],
            [Trouble::Throttled, Trouble::None, Trouble::Throttled]
        );
    }
}
