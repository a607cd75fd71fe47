//! What a subscription has to do next, and when (*pure*).
//!
//! A scan returns a [`Work`]. From it, the sender derives how long to sleep, and the status derives the lag. A scan is
//! bounded, so [`Work::None`] means that nothing waits only if the position has reached the tail.

/// What a scan has found for a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    None,
    /// An event or message has waited for its delivery since this time.
    Due {
        since_ms: u64,
    },
    /// The next event must wait for the delay of the subscription. No new event can overtake it.
    Delayed {
        due_ms: u64,
    },
    /// The next event is a timer that is due at this time, and the subscription has not chosen `when`. It counts as
    /// failed until then.
    Stopped {
        due_ms: u64,
    },
    /// The next timer is due at this time. A new event may be due earlier.
    Scheduled {
        due_ms: u64,
    },
    /// No timer is known to wait, and the search for one continues at this time.
    Search {
        at_ms: u64,
    },
}

impl Work {
    pub(super) fn since_ms(self) -> Option<u64> {
        match self {
            Self::Due { since_ms } => Some(since_ms),
            Self::None
            | Self::Delayed { .. }
            | Self::Stopped { .. }
            | Self::Scheduled { .. }
            | Self::Search { .. } => None,
        }
    }

    /// The time from which on the work can be done, or `None` if there is no work.
    pub(super) fn start_ms(self) -> Option<u64> {
        match self {
            Self::None => None,
            Self::Due { .. } => Some(0),
            Self::Delayed { due_ms } | Self::Stopped { due_ms } | Self::Scheduled { due_ms } => {
                Some(due_ms)
            }
            Self::Search { at_ms } => Some(at_ms),
        }
    }

    /// Whichever of the two can be done first; `self` in a tie.
    pub(super) fn or_earlier(self, other: Self) -> Self {
        std::cmp::min_by_key(self, other, |work| work.start_ms().unwrap_or(u64::MAX))
    }
}
