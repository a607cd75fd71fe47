//! The part of a stream that one read needs.
//!
//! [`Bounds`] lets a read skip chunks and index pages by their refs alone, without a request. It also classifies a
//! missing object. The first time, a sweeper may have replaced it, and the read retries on a newer version. If that
//! version names the same object, its records are reported as unreadable.

use std::ops::Range;
use std::sync::Arc;

use crate::engine::error::Error;
use crate::storage;
use crate::storage::format::amount::Amount;
use crate::storage::format::index::Ref;
use crate::storage::frame::Damaged;
use crate::types::id::ObjectId;
use crate::types::limits::BATCH_METERED_BYTES_MAX;

/// Lower bounds of a read, the size of its batch, and what it knows to be missing.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub(super) seq_num: u64,
    pub(super) arrival_ms: u64,
    pub(super) timestamp: u64,
    pub(super) metered_bytes_max: u64,
    /// The amount of records to load at least, if the stream has that many.
    pub(super) amount: Amount,
    /// Within a chunk, loading may stop at the block with the first record that arrived after this time.
    pub(super) until_ms: u64,
    /// Object that was already missing before the manifest was loaded again.
    pub(super) missing: Option<ObjectId>,
    /// Whether no read of the following records is expected, so that loading a large chunk whole would be a waste.
    pub(super) is_sample: bool,
}

impl Default for Bounds {
    fn default() -> Self {
        let metered_bytes_max = BATCH_METERED_BYTES_MAX;
        let amount = Amount::BATCH;
        Self {
            seq_num: 0,
            arrival_ms: 0,
            timestamp: 0,
            metered_bytes_max,
            amount,
            until_ms: u64::MAX,
            missing: None,
            is_sample: false,
        }
    }
}

impl Bounds {
    pub(super) fn from_seq_num(seq_num: u64, until_ms: u64, missing: Option<ObjectId>) -> Self {
        Self {
            seq_num,
            until_ms,
            missing,
            ..Self::default()
        }
    }

    pub(super) fn loading(self, amount: Amount) -> Self {
        Self { amount, ..self }
    }

    pub(super) fn skips(&self, index_ref: &Ref) -> bool {
        index_ref.end_seq() <= self.seq_num
            || index_ref.last_arrival_ms < self.arrival_ms
            || index_ref.last_timestamp < self.timestamp
    }

    /// An error about the object that holds `records`. It names the records if the object is damaged, or missing although
    /// the current manifest names it.
    pub(super) fn error(&self, records: Range<u64>, error: Error) -> Error {
        let source = match error {
            Error::Storage(source) if source.is_damaged() => source,
            Error::Missing(id) if self.missing == Some(id) => {
                let why = Damaged::new("stream", "its manifest names this object, which is gone");
                Arc::new(storage::Error::damaged(id.to_string(), why))
            }
            error => return error,
        };
        Error::Unreadable {
            seq_num: records.start.max(self.seq_num),
            resume_at: records.end,
            source,
        }
    }
}
