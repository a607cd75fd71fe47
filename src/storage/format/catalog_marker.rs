//! Catalog markers: one marker for the streams that a basin gets in a week (*pure*).
//!
//! A crash during a creation can leave a catalog entry without a stream. A due marker for each new stream would find
//! those, but would cost a PUT and a visit each. A shared marker is cheaper.
//!
//! ```text
//! due/catalog/<slot>/<basin incarnation>-<step>            content: key of the last entry that was checked, or nothing
//! ```
//! It leads the sweeper to interrupted creations of S2 streams that have no due marker, or one that is a year away (I-13).
//! All processes use the same key. A large catalog is checked in steps, each of which writes the marker of the next.

use crate::storage::key::{self, DUE_CATALOGS, DUE_SLOT_MS};
use crate::types::id::Incarnation;
use crate::types::limits::REQUEST_DELAY_MS_MAX;

/// Time that one marker stands for. Each check lists the whole catalog of its basin.
const WEEK_MS: u64 = 7 * 24 * 60 * 60 * 1_000;
/// Time after which no request of a creation is expected any more.
pub(crate) const CREATION_MS_MAX: u64 = REQUEST_DELAY_MS_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CatalogMarker {
    pub(crate) basin: Incarnation,
    due_ms: u64,
    step: u64,
}

impl CatalogMarker {
    /// The marker for a stream that is created at this time.
    pub(crate) fn of(basin: Incarnation, created_at_ms: u64) -> Self {
        let due_ms =
            (created_at_ms - created_at_ms % WEEK_MS).saturating_add(WEEK_MS + CREATION_MS_MAX);
        Self {
            basin,
            due_ms,
            step: 0,
        }
    }

    /// Whether this marker covers the streams that were created at this time.
    pub(crate) fn covers(self, created_at_ms: u64) -> bool {
        Self::of(self.basin, created_at_ms).due_ms == self.due_ms
    }

    /// The marker for the rest of the catalog.
    pub(crate) fn next_step(self) -> Self {
        Self {
            step: self.step.wrapping_add(1),
            ..self
        }
    }

    pub(crate) fn key(self) -> String {
        format!(
            "{DUE_CATALOGS}{:010}/{}-{}",
            self.due_ms / DUE_SLOT_MS,
            self.basin,
            self.step
        )
    }

    /// Parses the key of a catalog marker; `None` for any other key.
    pub(crate) fn parse(key: &str) -> Option<Self> {
        let (basin, step) = key
            .strip_prefix(DUE_CATALOGS)?
            .split_once('/')?
            .1
            .split_once('-')?;
        Some(Self {
            basin: Incarnation::parse(basin)?,
            due_ms: key::visit_time_ms(key)?,
            step: step.parse().ok()?,
        })
    }
}
