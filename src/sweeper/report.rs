//! Result of a sweep, as text, JSON and log line.
//!
//! A failed visit does not fail the sweep, and is only counted here, so callers must check [`Report::is_successful`].
//! The AWS template derives metrics from the field names of the log line, so those must stay.

use std::fmt;

use serde::Serialize;

use crate::types::display::{count, duration, size};

/// Result of a sweep. For a dry run, what a sweep would do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// Whether this was a dry run, which changes nothing.
    pub dry_run: bool,
    /// Number of due markers found.
    pub markers: u64,
    /// Existing streams visited.
    pub streams_visited: u64,
    /// Streams deleted because they were empty for long enough or expired.
    pub streams_deleted: u64,
    /// Deleted streams whose remaining objects were removed.
    pub streams_purged: u64,
    /// Basins whose deletion was completed.
    pub basins_deleted: u64,
    /// Objects removed.
    pub objects_removed: u64,
    /// Total size of the removed chunks.
    pub bytes_removed: u64,
    /// Removed objects that no manifest referred to, for example of interrupted appends.
    pub orphans_removed: u64,
    /// Small chunks merged into larger ones.
    pub chunks_merged: u64,
    /// Chunks copied to a data class with a longer lifetime, because the retention was extended.
    pub chunks_copied: u64,
    /// Streams with chunks that have waited for such a copy for more than a day.
    pub copies_late: u64,
    /// Visits that failed, which the next sweep repeats, or that found chunks lost before they were copied.
    pub failures: u64,
    /// How long the oldest marker has been due.
    pub lag_seconds: u64,
    /// Whether more markers are due than this sweep processed.
    pub more_is_due: bool,
    /// Duration of the sweep.
    pub elapsed_ms: u64,
}

impl Report {
    /// Adds the result of one visit.
    pub(crate) fn add(&mut self, other: &Self) {
        self.streams_visited += other.streams_visited;
        self.streams_deleted += other.streams_deleted;
        self.streams_purged += other.streams_purged;
        self.basins_deleted += other.basins_deleted;
        self.objects_removed += other.objects_removed;
        self.bytes_removed += other.bytes_removed;
        self.orphans_removed += other.orphans_removed;
        self.chunks_merged += other.chunks_merged;
        self.chunks_copied += other.chunks_copied;
        self.copies_late += other.copies_late;
        self.failures += other.failures;
        self.more_is_due |= other.more_is_due;
    }

    /// Whether no visit failed and no copy is late.
    #[must_use]
    pub fn is_successful(&self) -> bool {
        self.failures == 0 && self.copies_late == 0
    }

    /// Logs the result on one line. The template for AWS derives metrics from its fields.
    pub(crate) fn log(&self) {
        tracing::info!(
            markers = self.markers,
            streams_visited = self.streams_visited,
            streams_deleted = self.streams_deleted,
            streams_purged = self.streams_purged,
            objects_removed = self.objects_removed,
            bytes_removed = self.bytes_removed,
            chunks_merged = self.chunks_merged,
            chunks_copied = self.chunks_copied,
            copies_late = self.copies_late,
            failures = self.failures,
            lag_seconds = self.lag_seconds,
            more_is_due = self.more_is_due,
            elapsed_ms = self.elapsed_ms,
            "sweep finished"
        );
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let title = if self.dry_run {
            "Dry run, nothing was changed. A sweep would have this result:"
        } else {
            "Sweep finished:"
        };
        writeln!(f, "{title}")?;
        let removed = match self.objects_removed {
            0 => "0".to_owned(),
            objects => format!(
                "{objects} ({}), {} orphans",
                size(self.bytes_removed),
                self.orphans_removed
            ),
        };
        let lines = [
            ("streams visited", self.streams_visited.to_string()),
            (
                "streams deleted",
                format!("{} (empty or expired)", self.streams_deleted),
            ),
            (
                "streams purged",
                format!("{} (deleted earlier)", self.streams_purged),
            ),
            ("basins deleted", self.basins_deleted.to_string()),
            ("objects removed", removed),
            ("chunks merged", self.chunks_merged.to_string()),
            ("chunks copied", self.chunks_copied.to_string()),
        ];
        for (name, value) in lines {
            writeln!(f, "  {name:<18}{value}")?;
        }
        if self.more_is_due {
            let lag = duration(self.lag_seconds);
            writeln!(
                f,
                "More streams are waiting, the oldest for {lag}: run `leat sweep` again."
            )?;
        }
        if self.copies_late > 0 {
            writeln!(
                f,
                "WARNING: Records of {} should have been copied more than a day ago, after their retention was extended. \
                 Lifecycle rules of the bucket may delete them: run `leat sweep` more often.",
                count(self.copies_late, "stream")
            )?;
        }
        if self.failures > 0 {
            writeln!(
                f,
                "{} failed; the next sweep tries again. The log has the errors, and says if records are lost.",
                count(self.failures, "stream")
            )?;
        }
        Ok(())
    }
}
