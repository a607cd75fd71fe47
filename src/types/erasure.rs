//! Requests to erase records, and their progress.

use std::collections::BTreeSet;

use serde::Serialize;

use crate::types::error::Invalid;
use crate::types::limits::ERASED_POSITIONS_MAX;
use crate::types::query::Query;

/// Name of the header that marks an erased record. Its value is `true`.
pub(crate) const ERASED: &str = "leat-erased";

/// Selects records to erase. They keep their position, timestamp, type, tags and id, and lose everything else.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Erase {
    pub(crate) selector: Selector,
    /// Whether the query may match every event.
    pub(crate) confirms_all: bool,
    pub(crate) is_dry_run: bool,
}

/// The two ways to select records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Selector {
    Positions(BTreeSet<u64>),
    Query(Query),
}

impl Erase {
    /// The records at up to 1,000 positions.
    #[must_use]
    pub fn positions(positions: impl IntoIterator<Item = u64>) -> Self {
        let selector = Selector::Positions(positions.into_iter().collect());
        Self { selector, confirms_all: false, is_dry_run: false }
    }

    /// The events that match a query. One that matches everything is refused: use [`Erase::everything`].
    #[must_use]
    pub fn matching(query: impl Into<Query>) -> Self {
        Self { selector: Selector::Query(query.into()), confirms_all: false, is_dry_run: false }
    }

    /// All events that the stream has.
    #[must_use]
    pub fn everything() -> Self {
        Self { confirms_all: true, ..Self::matching(Query::all()) }
    }

    /// Only counts the records, and changes nothing.
    #[must_use]
    pub fn dry_run(self) -> Self {
        Self { is_dry_run: true, ..self }
    }

    /// Checks the limits, and that a query for everything is confirmed.
    pub(crate) fn check(&self) -> Result<(), Invalid> {
        match &self.selector {
            Selector::Positions(positions) if (1..=ERASED_POSITIONS_MAX).contains(&positions.len()) => Ok(()),
            Selector::Positions(positions) => Err(Invalid(format!(
                "an erasure needs 1 to {ERASED_POSITIONS_MAX} positions, got {}",
                positions.len()
            ))),
            Selector::Query(query) if query.is_unrestricted() && !self.confirms_all && !self.is_dry_run => {
                let why = "this query matches every event, because it has no item, or an item without types and tags: \
                           to erase all of them, add `\"confirm_all\":true`, or use `Erase::everything` in Rust";
                Err(Invalid(why.to_owned()))
            }
            Selector::Query(query) => query.check(),
        }
    }
}

/// How far an erasure has got. In a dry run, the numbers say what it would erase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Erased {
    /// Records of the stream that it has erased. Those that were erased before do not count.
    pub records: u64,
    /// Copies that it has erased in feeds and among parked events.
    pub copies: u64,
    /// Positions that it has searched, in the stream and then among the copies.
    pub searched: u64,
    /// Whether no read returns the content any more. Otherwise the same call continues the erasure.
    pub is_complete: bool,
}
