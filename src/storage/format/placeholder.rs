//! Chunks in which placeholders stand for lost records (*pure*).
//!
//! A stream cannot have gaps (I-2), so a read stops at a damaged chunk. A repair replaces that chunk by one with all
//! salvaged records, and a *placeholder* for each lost one. Later records keep their sequence numbers. The functions here only
//! build chunks and edit a manifest in memory. The caller must upload the chunks before it commits.

use std::{collections::HashMap, ops::Range};

use bytes::Bytes;

use crate::storage::format::record::StampedRecord;
use crate::storage::format::{chunk::ChunkWriter, index::Ref, manifest::Manifest, salvage::Slot};
use crate::storage::frame::Damaged;
use crate::types::id::ObjectId;
use crate::types::record::Header;

/// A new chunk with what is left of some records.
pub(crate) struct RebuiltChunk {
    pub(crate) chunk: Ref,
    pub(crate) bytes: Bytes,
    /// Records that have got placeholders, in order.
    pub(crate) lost: Vec<Range<u64>>,
}

/// The record that stands for a lost one in this stream.
pub(crate) fn placeholder(stream: &Manifest, timestamp: u64) -> StampedRecord {
    let (headers, body) = match (&stream.log.durable, stream.cipher) {
        (Some(durable), _) if durable.content_type.is_json() => {
            (Vec::new(), r#"{"leat-lost":true}"#.into())
        }
        (Some(_), _) => (Vec::new(), Bytes::new()),
        (None, Some(_)) => empty_trim(),
        (None, None) => (
            vec![Header {
                name: "leat-lost".into(),
                value: "true".into(),
            }],
            Bytes::new(),
        ),
    };
    StampedRecord {
        timestamp,
        headers,
        body,
    }
}

/// Whether a record has the content of a [`placeholder`] of this stream.
pub(crate) fn is_placeholder(stream: &Manifest, record: &StampedRecord) -> bool {
    *record == placeholder(stream, record.timestamp)
}

/// Headers and body of a command that trims nothing. Without the key of an encrypted stream, only a command can be written.
pub(crate) fn empty_trim() -> (Vec<Header>, Bytes) {
    (
        vec![Header {
            name: Bytes::new(),
            value: "trim".into(),
        }],
        Bytes::from_static(&[0; 8]),
    )
}

pub(crate) fn metered_bytes(stream: &Manifest, record: &StampedRecord) -> u64 {
    stream.metered_bytes_of(&record.clone().at(0))
}

/// Adds sequence numbers to ascending ranges, and joins adjacent ones.
pub(crate) fn add_range(ranges: &mut Vec<Range<u64>>, more: Range<u64>) {
    match ranges.last_mut() {
        Some(last) if last.end == more.start => last.end = more.end,
        _ => ranges.push(more),
    }
}

/// Builds a chunk with the sequence numbers and time bounds of `span`. `slots` has the salvaged records in order. Each
/// empty or missing slot becomes a placeholder.
pub(crate) fn rebuild(stream: &Manifest, span: Ref, slots: Vec<Slot>) -> RebuiltChunk {
    let mut chunk = ChunkWriter::new(stream.header.incarnation);
    let mut lost = Vec::new();
    let mut timestamp = span.timestamp_floor;
    let mut arrival_ms = span.first_arrival_ms;
    let mut metered = 0;
    let mut slots = slots.into_iter();
    for seq_num in span.seq_nums() {
        let (at_ms, record) = slots.next().flatten().unwrap_or_else(|| {
            add_range(&mut lost, seq_num..seq_num + 1);
            (0, placeholder(stream, 0))
        });
        // Reads by time rely on the bounds in the ref, and on times that never decrease. So the last record gets
        // exactly the upper bounds of `span`, and no other exceeds them. The zero times of a placeholder are raised to
        // those of its predecessor below.
        let (at_ms, stamp) = if seq_num + 1 == span.end_seq() {
            (span.last_arrival_ms, span.last_timestamp)
        } else {
            (
                at_ms.min(span.last_arrival_ms),
                record.timestamp.min(span.last_timestamp),
            )
        };
        if seq_num == span.base_seq || at_ms > arrival_ms {
            arrival_ms = arrival_ms.max(at_ms);
            chunk.begin_commit(arrival_ms);
        }
        timestamp = timestamp.max(stamp);
        chunk.push(timestamp, &record.headers, &record.body);
        metered += metered_bytes(stream, &record);
    }
    let encoded = chunk.finish();
    let target = encoded.target(stream.data_class());
    let chunk = Ref {
        id: ObjectId::fresh(),
        target,
        metered_bytes: metered,
        ..span
    };
    RebuiltChunk {
        chunk,
        bytes: encoded.bytes,
        lost,
    }
}

/// Moves the inline tail, which must have records, into a new chunk. The caller must upload that.
pub(crate) fn move_tail(manifest: &mut Manifest) -> Result<(Ref, Bytes), Damaged> {
    let Manifest {
        levels, tail, log, ..
    } = &*manifest;
    let mut writer = ChunkWriter::new(manifest.header.incarnation);
    tail.0
        .iter()
        .try_for_each(|commit| writer.push_commit(commit).map(drop))?;
    let timestamp_floor = levels
        .iter()
        .find_map(|refs| refs.last())
        .map_or(0, |object| object.last_timestamp);
    let first_arrival_ms = tail.0.first().map_or(0, |first| first.arrival_ms);
    let encoded = writer.finish();
    let chunk = Ref {
        id: ObjectId::fresh(),
        target: encoded.target(manifest.data_class()),
        base_seq: manifest.tail_base(),
        count: encoded.count,
        timestamp_floor,
        last_timestamp: log.last_timestamp.max(timestamp_floor),
        first_arrival_ms,
        last_arrival_ms: log.last_arrival_ms.max(first_arrival_ms),
        metered_bytes: tail.0.iter().map(|commit| commit.metered_bytes).sum(),
    };
    manifest.tail.0.clear();
    manifest.push_chunk(chunk);
    Ok((chunk, encoded.bytes))
}

/// Replaces the refs to some objects. `None` removes a snapshot or producer page. Returns how many were found.
pub(crate) fn replace_objects(
    manifest: &mut Manifest,
    replaced: &HashMap<ObjectId, Option<Ref>>,
) -> usize {
    let mut found = 0;
    let mut keeps = |object: &mut Ref| {
        let Some(new) = replaced.get(&object.id) else {
            return true;
        };
        found += 1;
        *object = new.unwrap_or(*object);
        new.is_some()
    };
    manifest
        .levels
        .iter_mut()
        .for_each(|refs| refs.retain_mut(&mut keeps));
    if let Some(durable) = &mut manifest.log.durable {
        durable
            .snapshot_ref
            .take_if(|snapshot| !keeps(&mut snapshot.object));
        durable
            .producers
            .page
            .take_if(|page| !keeps(&mut page.object));
    }
    found
}
