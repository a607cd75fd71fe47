//! One stream that a restore brings back, and the outcome.

use std::collections::HashMap;

use crate::storage::feed_role::Shown;
use crate::storage::format::durable_state::StreamId;
use crate::storage::format::erased::Form;
use crate::storage::format::erasure_rule::Rule;
use crate::storage::format::{identity::Identity, manifest::Manifest};
use crate::types::{id::ObjectId, name::ContainerName};

/// A stream to restore.
pub(super) struct Job {
    /// Key of its row.
    pub(super) key: String,
    pub(super) container: ContainerName,
    /// `None` in a dry run, if its basin or bucket does not exist.
    pub(super) identity: Option<Identity>,
    /// Whether this restore has created its basin or bucket, which therefore has lost nothing.
    pub(super) is_in_new_container: bool,
    /// The identity under which it was saved, if that was in this store, and its basin or bucket has since got another incarnation or
    /// lost its record.
    pub(super) former: Option<Identity>,
    /// Whether the generation reports a problem with it.
    pub(super) has_damage: bool,
    pub(super) saved: Manifest,
    /// Keys of its chunks in the backup.
    pub(super) chunks: HashMap<ObjectId, String>,
    /// The rules of the erasures since it was saved.
    pub(super) erasures: Vec<Rule>,
    /// The kind of its records, which decides what an erasure leaves of them.
    pub(super) form: Form,
    /// What the feed in the store has shown of the saved streams; `None` if it has nothing to do with them.
    pub(super) shown: Option<Shown>,
}

impl Job {
    /// What the feed in the store has shown of this stream, whose name may have a tombstone.
    pub(super) fn shown_before(&self, tombstone: Option<&Manifest>) -> Option<Shown> {
        let Some(Manifest { header, .. }) = tombstone else {
            return self.shown;
        };
        let saved = &self.saved.header;
        let is_deleted = header.incarnation == saved.incarnation && !header.was_lost_since(saved);
        match self.shown {
            // A tombstone follows the last event of its stream (I-27).
            Some(Shown::IfCollected) if is_deleted => Some(Shown::Certainly),
            shown => shown.or(Some(Shown::Unknown)),
        }
    }
}

/// What has become of a job.
pub(super) enum Outcome {
    Restored {
        /// `None` in a dry run.
        id: Option<StreamId>,
        /// Describes what has expired.
        expired: Option<String>,
        /// Describes what is damaged in the backup.
        losses: Vec<String>,
        /// Whether the store still has chunks of the stream that it has lost.
        has_remains: bool,
    },
    /// The store has the stream itself, or an earlier restore of it.
    Exists(StreamId),
    /// The name is taken, for this reason.
    Blocked(String),
}
