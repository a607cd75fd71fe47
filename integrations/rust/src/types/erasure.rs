//! Requests to erase records, and their progress.
//!
//! An erasure removes the content of records, for example personal data under the GDPR, and cannot be undone. So
//! [`Erase`] has safeguards: a dry run, a confirmation for a query that matches everything, and the history in which
//! positions were read. A large erasure returns before it is complete, and a retry continues it. See
//! `docs/design/erasure.md`.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::types::due;
pub use crate::types::event::ERASED;

use crate::types::error::Invalid;
use crate::types::event::History;
use crate::types::limits::ERASED_POSITIONS_MAX;
use crate::types::query::{Query, Terms};

/// Name of the header that marks the placeholder of a lost record. Its value is `true`.
pub const LOST: &str = "leat-lost";

/// Types, and tags, that a dry run counts. It keeps the first ones that it finds.
const COUNTED_NAMES_MAX: usize = 100;
/// Size of the longest type or tag that a dry run counts.
const COUNTED_NAME_BYTES_MAX: usize = 1_024;

/// Selects records to erase. They keep their position, timestamp, type, tags and id, and lose everything else.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Erase {
    #[doc(hidden)]
    pub selector: Selector,
    /// Whether the query may match every event.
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

    /// The events that match a query. One that matches everything is refused: use [`Erase::everything`].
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
        Self {
            confirms_all: true,
            ..Self::matching(Query::all())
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

    /// Checks the limits, and that a query for everything is confirmed.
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
                if query.is_unrestricted() && !self.confirms_all && !self.is_dry_run =>
            {
                let why = "this query matches every event, because it has no item, or an item without types and tags: \
                           to erase all of them, add `\"confirm_all\":true`, or use `Erase::everything` in Rust";
                Err(Invalid(why.to_owned()))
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

/// The result of a dry run, for a caller that may read the stream.
#[derive(Debug, Serialize)]
pub struct Preview {
    /// The counts that the erasure would have.
    #[serde(flatten)]
    pub erased: Erased,
    /// The types and tags of the selected records.
    #[serde(flatten)]
    pub terms: TermCounts,
}

/// How many of the records that a dry run would erase have each type and tag. They show whom else an erasure concerns.
#[derive(Debug, Default, Serialize)]
pub struct TermCounts {
    types: BTreeMap<String, u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_more_types: bool,
    /// The tags that the query does not name.
    other_tags: BTreeMap<String, u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_more_tags: bool,
    #[serde(skip)]
    named_tags: BTreeSet<Vec<u8>>,
}

impl TermCounts {
    /// Empty counts for a query, or for an erasure by positions.
    pub fn new(query: Option<&Query>) -> Self {
        let tags = query
            .into_iter()
            .flat_map(Query::items)
            .flat_map(|item| &item.tags);
        Self {
            named_tags: tags.map(|tag| tag.as_bytes().to_vec()).collect(),
            ..Self::default()
        }
    }

    /// Counts the type and the tags of one record.
    pub fn add(&mut self, terms: &Terms<'_>) {
        if let Some(event_type) = terms.event_type {
            self.has_more_types |= !try_count(&mut self.types, event_type);
        }
        // A record can have a tag twice.
        let tags: BTreeSet<&[u8]> = terms.tags.iter().copied().collect();
        for tag in tags {
            if !self.named_tags.contains(tag) && !due::is_reserved(tag) {
                self.has_more_tags |= !try_count(&mut self.other_tags, tag);
            }
        }
    }
}

/// Counts a name once more. Returns whether there was room for it.
fn try_count(counts: &mut BTreeMap<String, u64>, name: &[u8]) -> bool {
    let text = String::from_utf8_lossy(name);
    if let Some(count) = counts.get_mut(&*text) {
        *count += 1;
        return true;
    }
    let has_room = counts.len() < COUNTED_NAMES_MAX && name.len() <= COUNTED_NAME_BYTES_MAX;
    if has_room {
        counts.insert(text.into_owned(), 1);
    }
    has_room
}
