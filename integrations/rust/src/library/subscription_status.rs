//! What a program can learn about the health of a subscription.

use std::time::Duration;

use crate::client::ShownSubscription;

/// The lag and the failures of a subscription, from
/// [`EventStream::subscription_status`](crate::typed::EventStream::subscription_status). All instances see the same status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SubscriptionStatus {
    /// How long the next event has been due. It is zero if events only wait for their delay or due time.
    pub lag: Duration,
    /// The failed attempts since the last success. Another obstacle, such as an unreadable event, counts as one.
    pub failures: u32,
    /// Leat's description of the last failure or loss, which can stay after a success. The log has the reaction's own error.
    pub last_error: Option<String>,
    /// The number of events that are parked (dead-lettered).
    pub parked_events: u64,
    /// The number of events that were gone before their delivery, including those that may have been waiting timers.
    pub expired_events: u64,
    /// Whether an operator or a restore has paused the subscription.
    pub is_paused: bool,
}

impl SubscriptionStatus {
    pub(super) fn of_shown(shown: &ShownSubscription) -> Self {
        Self {
            lag: Duration::from_millis(shown.lag_ms),
            failures: shown.failures,
            last_error: shown.last_error(),
            parked_events: shown.parked_events,
            expired_events: shown.expired_events,
            is_paused: shown.is_paused(),
        }
    }
}
