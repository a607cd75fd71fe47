//! How long the lease of an attempt lasts, and how much of it is left for requests to the receiver.
//!
//! Other senders take over at the stored end of a lease, however late its holder has learned of the commit. A batch that
//! began after that could overwrite the effects of later events, or pass on data that was erased meanwhile. So the
//! holder counts its time from before the commit.

use std::time::Duration;

use crate::service::context::Context;
use crate::service::subscriptions::{COMMITS_MS, TIMEOUT_MS_MAX};
use crate::storage::format::subscription::{Progress, Settings, Subscription};
use crate::types::time::{Clock, Deadline};

/// Timeout of the empty batch that tells a bad event from an outage.
pub(crate) const PROBE_TIMEOUT_MS: u64 = 3_000;
/// Requests end this long before their lease, so that the outcome can be stored before another sender takes over.
const OUTCOME_TIME: Duration = Duration::from_millis(250);

/// Whether the next batch can have only one event.
pub(crate) fn is_alone(settings: &Settings, progress: &Progress) -> bool {
    progress.batches.events_max(settings.batch_events) == 1
        || progress.batches.to_resend().is_some()
}

/// The lease of one attempt, as its holder measures it.
pub(crate) struct AttemptLease {
    clock: Clock,
    start_ms: u64,
    end_ms: u64,
    /// Ends the lease even if the `clock` is set back.
    end: Deadline,
}

impl AttemptLease {
    /// Begins a lease in `doc`, which the caller must commit. `last_commit_ms` is how long that took for the previous
    /// lease. A slow store gets a longer lease, because it would otherwise leave no attempt its timeout.
    pub(crate) fn start(context: &Context, doc: &mut Subscription, last_commit_ms: u64) -> Self {
        let Subscription {
            settings, progress, ..
        } = doc;
        let slowness_ms = last_commit_ms.saturating_sub(COMMITS_MS / 2);
        let mut length_ms = settings
            .timeout_ms
            .saturating_add(slowness_ms)
            .min(TIMEOUT_MS_MAX)
            + COMMITS_MS;
        // Only an event that is sent alone causes a probe, and a local handler answers that at once.
        if is_alone(settings, progress)
            && settings.park_after.is_some()
            && !settings.is_for_handler()
        {
            length_ms += PROBE_TIMEOUT_MS;
        }
        let end = Deadline::after(Duration::from_millis(length_ms));
        let start_ms = context.now_ms();
        let end_ms = start_ms + length_ms;
        progress.start_attempt(start_ms, end_ms);
        Self {
            clock: context.engine.clock().clone(),
            start_ms,
            end_ms,
            end,
        }
    }

    pub(crate) fn age_ms(&self) -> u64 {
        self.clock.now_ms().saturating_sub(self.start_ms)
    }

    /// The time within which all requests to the receiver must end.
    pub(crate) fn time_left(&self) -> Duration {
        let by_clock = Duration::from_millis(self.end_ms.saturating_sub(self.clock.now_ms()));
        let remaining = by_clock.min(self.end.remaining());
        remaining.saturating_sub(OUTCOME_TIME)
    }
}
