//! Translates the positions of saved subscriptions for a feed that replaces the saved one.
//!
//! A restored feed begins with consecutive copies of the saved events, so all their positions move by the same amount.
//! In any other feed, a saved position means nothing. The subscription then starts over, because it must skip no event.

use std::ops::Range;

use bytes::Bytes;

use crate::storage::format::subscription::Subscription;
use crate::storage::header::DocumentHeader;
use crate::types::id::Incarnation;

/// A feed that replaces the saved one.
pub(super) struct NewFeed {
    /// Position of its first event.
    pub(super) first: u64,
    /// The position in the saved feed before which events had expired, and so were not restored.
    pub(super) kept_from: u64,
    /// The saved feed, if this one begins with its events from `kept_from` on.
    pub(super) original: Option<OriginalFeed>,
}

/// A saved feed whose events were copied.
pub(super) struct OriginalFeed {
    pub(super) id: Incarnation,
    /// The header of its stream, which has its history.
    pub(super) header: DocumentHeader,
    /// The positions of all events that it has ever had.
    pub(super) positions: Range<u64>,
}

/// A saved subscription, prepared for the new feed.
pub(super) struct MovedSubscription {
    pub(super) document: Bytes,
    pub(super) position: u64,
    pub(super) starts_over: bool,
}

impl NewFeed {
    /// Moves a saved subscription into this feed. `None` if it is damaged, which its creation reports.
    pub(super) fn translate(&self, saved: &Bytes) -> Option<MovedSubscription> {
        let mut doc = Subscription::decode_any(saved).ok()?;
        let original = self
            .original
            .as_ref()
            .filter(|original| doc.feed == original.id && doc.is_in_history_of(&original.header));
        let new_position = |saved: u64| {
            original.map_or(self.first, |OriginalFeed { positions, .. }| {
                let saved = saved.max(positions.start).min(positions.end);
                (self.first + saved).saturating_sub(self.kept_from)
            })
        };
        let saved_position = doc.progress.lost_from.unwrap_or(doc.progress.position);
        // Just before the first event, the receiver is told that it has missed some.
        let position = if saved_position < self.kept_from {
            self.first.saturating_sub(1)
        } else {
            new_position(saved_position)
        };
        if let Some(timers) = &mut doc.progress.timers {
            timers.translate(new_position);
        }
        Some(MovedSubscription {
            document: doc.encode_saved(),
            position,
            starts_over: original.is_none(),
        })
    }
}
