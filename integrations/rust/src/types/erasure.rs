//! Requests to erase records, and their progress.
//!
//! An erasure removes the content of records, for example personal data under the GDPR, and cannot be undone. So
//! [`Erase`] has safeguards: a dry run, a confirmation for a query that names no tag, and the history in which
//! positions were read. A large erasure returns before it is complete, and a retry continues it. See
//! `docs/design/erasure.md`.

use std::collections::BTreeSet;

use serde::Serialize;

pub use crate::types::event::ERASED;

use crate::types::error::Invalid;
use crate::types::event::History;
use crate::types::limits::ERASED_POSITIONS_MAX;
use crate::types::query::Query;

/// Selects records to erase. They keep their position, timestamp, type, tags and id, and lose everything else.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Erase {
    #[doc(hidden)]
    pub selector: Selector,
    /// Whether the query may have items that name neither a tag nor a stream.
    #[doc(hidden)]
    pub confirms_all: bool,
    #[doc(hidden)]
    pub is_dry_run: bool,
    /// Whether the caller accepts that the originals stay, as they do after an erasure in a feed.
    #[doc(hidden)]
    pub is_copies_only: bool,
    /// History in which the positions were read.
    #[doc(hidden)]
    pub history: Option<History>,
}

/// The two ways to select records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selector {
    /// The records at these positions.
    Positions(BTreeSet<u64>),
    /// The records that match this query.
    Query(Query),
}

impl Erase {
    /// The records at up to 1,000 positions.
    #[must_use]
    pub fn positions(positions: impl IntoIterator<Item = u64>) -> Self {
        let selector = Selector::Positions(positions.into_iter().collect());
        Self {
            selector,
            history: None,
            confirms_all: false,
            is_dry_run: false,
            is_copies_only: false,
        }
    }

    /// The events that match a query. Each item must name a tag or a stream, unless you add [`Erase::confirm_all`].
    #[must_use]
    pub fn matching(query: impl Into<Query>) -> Self {
        Self {
            selector: Selector::Query(query.into()),
            history: None,
            confirms_all: false,
            is_dry_run: false,
            is_copies_only: false,
        }
    }

    /// All events that the stream has.
    #[must_use]
    pub fn everything() -> Self {
        Self::matching(Query::all()).confirm_all()
    }

    /// Allows items that name neither a tag nor a stream. Such an item selects all events of its types, whoever they are
    /// about.
    #[must_use]
    pub fn confirm_all(self) -> Self {
        Self {
            confirms_all: true,
            ..self
        }
    }

    /// Demands that the stream still has the history in which the positions were read.
    #[must_use]
    pub fn in_history(self, history: impl Into<Option<History>>) -> Self {
        Self {
            history: history.into(),
            ..self
        }
    }

    /// Only counts the records, and changes nothing.
    #[must_use]
    pub fn dry_run(self) -> Self {
        Self {
            is_dry_run: true,
            ..self
        }
    }

    /// Erases only copies, and leaves the originals in their streams. An erasure in a basin's feed or parked events needs this,
    /// and a stream that holds originals refuses it.
    #[must_use]
    pub fn copies_only(self) -> Self {
        Self {
            is_copies_only: true,
            ..self
        }
    }

    /// Checks the limits, and that a query with an item without a tag or a stream is confirmed.
    #[doc(hidden)]
    pub fn check(&self) -> Result<(), Invalid> {
        match &self.selector {
            Selector::Positions(positions)
                if (1..=ERASED_POSITIONS_MAX).contains(&positions.len()) =>
            {
                Ok(())
            }
            Selector::Positions(positions) => Err(Invalid(format!(
                "an erasure needs 1 to {ERASED_POSITIONS_MAX} positions, got {}",
                positions.len()
            ))),
            Selector::Query(query)
                if !query.is_narrowed_by_tags_or_streams()
                    && !self.confirms_all
                    && !self.is_dry_run =>
            {
                let matched = if query.is_unrestricted() {
                    "matches every event, because it has no item, or an item without types and tags"
                } else {
                    "matches every event of a type, because one of its items has no tag"
                };
                Err(Invalid(format!(
                    "this query {matched}: name a tag in each item, or, to erase all these events, add \
                     `\"confirm_all\":true` (`confirmAll` in TypeScript, `Erase::confirm_all` in Rust)"
                )))
            }
            Selector::Query(query) => query.check(),
        }
    }
}

/// How far an erasure has got; a typed read shows an erased event as an [`ErasedEvent`](crate::typed::ErasedEvent).
///
/// In a dry run, the numbers say what it would erase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Erased {
    /// Records of the stream that this erasure has erased. Those that were erased before do not count.
    pub records: u64,
    /// Copies that were erased in feeds and among parked events.
    pub copies: u64,
    /// Positions that were searched, in the stream and then among the copies.
    pub searched: u64,
    /// Whether no read returns the content any more. Otherwise the same call continues the erasure.
    pub is_complete: bool,
}
