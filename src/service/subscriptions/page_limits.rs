//! The size of a page of parked events or waiting timers.

/// A page of events ends at the first of these limits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageLimits {
    /// Number of events.
    pub(crate) count: usize,
    /// Metered bytes. The first event of a page may be larger, because the list could not get past it otherwise.
    pub(crate) bytes: u64,
}
