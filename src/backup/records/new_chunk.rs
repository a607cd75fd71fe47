//! Collects records that come one by one into a chunk of a moderate size.

use std::collections::VecDeque;

use crate::storage::format::index::{Ref, Target};
use crate::storage::format::manifest::Manifest;
use crate::storage::format::manifest_limits::ManifestLimits;
use crate::storage::format::placeholder::{RebuiltChunk, rebuild};
use crate::storage::format::record::StampedRecord;
use crate::types::erasure::ERASED;
use crate::types::id::ObjectId;
use crate::types::record::metered_bytes;

/// Size of a full chunk as a multiple of a full inline tail: 1 MiB.
const INLINE_TAILS_MAX: u64 = 32;

/// A record with its arrival time.
#[derive(Clone, Debug)]
pub(in crate::backup) struct ArrivedRecord {
    pub(in crate::backup) arrival_ms: u64,
    pub(in crate::backup) record: StampedRecord,
}

impl ArrivedRecord {
    pub(in crate::backup) fn metered_bytes(&self) -> u64 {
        metered_bytes(&self.record.headers, &self.record.body)
    }

    pub(in crate::backup) fn is_erased(&self) -> bool {
        let StampedRecord { headers, body, .. } = &self.record;
        body.is_empty() && headers.iter().any(|header| header.name == ERASED)
    }
}

/// Consecutive records whose times do not decrease.
#[derive(Default)]
pub(in crate::backup) struct NewChunk {
    records: VecDeque<ArrivedRecord>,
    metered_bytes: u64,
}

impl NewChunk {
    pub(in crate::backup) fn push_older(&mut self, record: ArrivedRecord) {
        self.metered_bytes += record.metered_bytes();
        self.records.push_front(record);
    }

    pub(in crate::backup) fn push_newer(&mut self, record: ArrivedRecord) {
        self.metered_bytes += record.metered_bytes();
        self.records.push_back(record);
    }

    /// Whether the chunk has 1 MiB or 4,096 records. With the small limits of a test, it has far less.
    pub(in crate::backup) fn is_full(&self, limits: &ManifestLimits) -> bool {
        self.metered_bytes >= INLINE_TAILS_MAX * limits.inline_bytes_max as u64
            || self.records.len() >= limits.refs_max * limits.refs_max
    }

    /// Encodes the records for a stream, in which the first has the position `first`. Returns `None` if there are none.
    pub(in crate::backup) fn encode(self, stream: &Manifest, first: u64) -> Option<RebuiltChunk> {
        let oldest = self.records.front()?;
        let newest = self.records.back()?;
        let span = Ref {
            id: ObjectId::fresh(),
            target: Target::Page { level: 0, refs: 0 },
            base_seq: first,
            count: self.records.len() as u64,
            timestamp_floor: oldest.record.timestamp,
            last_timestamp: newest.record.timestamp,
            first_arrival_ms: oldest.arrival_ms,
            last_arrival_ms: newest.arrival_ms,
            metered_bytes: 0,
        };
        Some(self.encode_as(stream, span))
    }

    /// Encodes the records with the positions and the time bounds of a ref.
    pub(in crate::backup) fn encode_as(self, stream: &Manifest, span: Ref) -> RebuiltChunk {
        let slots = self
            .records
            .into_iter()
            .map(|arrived| Some((arrived.arrival_ms, arrived.record)));
        rebuild(stream, span, slots.collect())
    }
}
