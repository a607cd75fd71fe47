//! Deliveries that have succeeded, but probably not as the application expects (*pure*).
//!
//! Such deliveries can point to a mistake in the settings, but are right for other applications. So the
//! document keeps a warning for the status, and the sender logs the first one of each kind.

use prost::Message;

/// For each kind of doubtful delivery, the position of the newest event that it has happened to. The status shows them.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Warnings {
    /// A timer that a subscription without `when` has sent before its due time.
    #[prost(uint64, optional, tag = "1")]
    pub(crate) early_timer: Option<u64>,
    /// An event with several tags that begin with `group_by_tag`. A FIFO queue keeps its order only for the first of them.
    #[prost(uint64, optional, tag = "2")]
    pub(crate) several_groups: Option<u64>,
}

impl Warnings {
    /// These warnings, and the `earlier` ones of the kinds that these lack.
    pub(crate) fn or(self, earlier: Self) -> Self {
        Self {
            early_timer: self.early_timer.or(earlier.early_timer),
            several_groups: self.several_groups.or(earlier.several_groups),
        }
    }

    /// The warnings of the kinds that the `earlier` ones lack.
    pub(crate) fn new_since(self, earlier: Self) -> Self {
        Self {
            early_timer: self.early_timer.filter(|_| earlier.early_timer.is_none()),
            several_groups: self
                .several_groups
                .filter(|_| earlier.several_groups.is_none()),
        }
    }

    /// One sentence for each warning.
    pub(crate) fn messages(self) -> Vec<String> {
        let early_timer = self.early_timer.map(|position| {
            format!(
                "event {position} is a timer, and was sent before its due time: \
                 only a subscription with `when` \"due\" waits for that time"
            )
        });
        let several_groups = self.several_groups.map(|position| {
            format!(
                "event {position} has several tags that begin with `group_by_tag`, but a FIFO queue keeps its order only for the \
                 first: for the order of all of them, send the events to a URL, or leave out `group_by_tag`"
            )
        });
        early_timer.into_iter().chain(several_groups).collect()
    }
}
