//! The checkpoint of a read model, and its text.
//!
//! Applications store the text, so every later release must read it:
//!
//! ```text
//! 1:SOURCE:BUILD                            empty tables
//! 1:SOURCE:BUILD:POSITION:MARK              tables with events
//! 1:SOURCE:BUILD:POSITION:MARK:NEXT:MARK    the same, between the steps of a large erasure
//! ```
//!
//! Tables never have the same checkpoint twice, because each step advances it or begins a build with a random id. So
//! comparing the text is enough to refuse an outdated step.

use std::collections::BTreeSet;
use std::fmt;

use crate::types::hash::short_hash;
use crate::types::id::random;
use crate::types::mark::Mark;
use crate::types::query::Query;
use crate::types::stream_ref::StreamRef;

/// What the tables of a read model contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Checkpoint {
    /// See [`source_id`].
    pub(super) source: u64,
    /// A random id, which changes whenever the tables are emptied.
    pub(super) build: u64,
    /// `None` while the tables are empty.
    pub(super) progress: Option<Progress>,
}

/// Stands for all events up to a position, and all erasures up to a mark. The mark also identifies the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) position: u64,
    pub(super) mark: Mark,
    pub(super) partial_erasure: Option<PartialErasure>,
}

/// Says that the events before the position `next` already reflect the erasures up to a later mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PartialErasure {
    pub(super) next: u64,
    pub(super) mark: Mark,
}

/// A hash of a stream's name and a query, in which the order of items, types and tags does not matter.
pub(super) fn source_id(stream: &StreamRef, query: &Query) -> u64 {
    let items = query.items().iter().map(|item| {
        let types = BTreeSet::from_iter(&item.types);
        (types, BTreeSet::from_iter(&item.tags), &item.stream)
    });
    let items = BTreeSet::from_iter(items);
    let source = (stream.basin.to_string(), stream.name.to_string(), items);
    short_hash(&[&serde_json::to_vec(&source).expect("texts are JSON")])
}

impl Checkpoint {
    pub(super) fn of_new_build(source: u64) -> Self {
        Self {
            source,
            build: u64::from_le_bytes(random()),
            progress: None,
        }
    }

    pub(super) fn advanced_to(self, progress: Progress) -> Self {
        Self {
            progress: Some(progress),
            ..self
        }
    }

    /// Whether the tables have all events and erasures of the goal.
    pub(super) fn covers(self, goal: Progress) -> bool {
        self.progress.is_some_and(|own| {
            own.mark.index == goal.mark.index
                && own.mark.epoch >= goal.mark.epoch
                && own.position >= goal.position
        })
    }

    /// Whether the tables have only advanced since an earlier checkpoint. Empty tables must still be empty, because a
    /// slow process can fill them from a stream that was deleted.
    pub(super) fn continues(self, earlier: Self) -> bool {
        match earlier.progress {
            Some(progress) => self.build == earlier.build && self.covers(progress),
            None => self == earlier,
        }
    }

    /// Accepts only the exact text of a checkpoint, because the application compares texts.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let fields: Vec<_> = text.split(':').collect();
        let ["1", source, build, progress @ ..] = fields.as_slice() else {
            return None;
        };
        let checkpoint = Self {
            source: u64::from_str_radix(source, 16).ok()?,
            build: u64::from_str_radix(build, 16).ok()?,
            progress: match progress {
                [] => None,
                fields => Some(Progress::parse(fields)?),
            },
        };
        (checkpoint.to_string() == text).then_some(checkpoint)
    }
}

impl Progress {
    pub(super) fn new(position: u64, mark: Mark) -> Self {
        Self {
            position,
            mark,
            partial_erasure: None,
        }
    }

    fn parse(fields: &[&str]) -> Option<Self> {
        let [position, mark, partial_erasure @ ..] = fields else {
            return None;
        };
        Some(Self {
            position: position.parse().ok()?,
            mark: mark.parse().ok()?,
            partial_erasure: match partial_erasure {
                [] => None,
                [next, mark] => Some(PartialErasure {
                    next: next.parse().ok()?,
                    mark: mark.parse().ok()?,
                }),
                _ => return None,
            },
        })
    }
}

impl fmt::Display for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "1:{:016x}:{:016x}", self.source, self.build)?;
        if let Some(progress) = self.progress {
            write!(f, ":{}:{}", progress.position, progress.mark)?;
            if let Some(PartialErasure { next, mark }) = progress.partial_erasure {
                write!(f, ":{next}:{mark}")?;
            }
        }
        Ok(())
    }
}
