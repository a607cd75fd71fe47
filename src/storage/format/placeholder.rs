//! Chunks in which placeholders stand for lost records (*pure*).
//!
//! So sequence numbers stay dense, and every version of Leat reads the stream.

use std::{collections::HashMap, ops::Range};

use bytes::Bytes;

use crate::storage::format::record::StampedRecord;
use crate::storage::format::{chunk::ChunkWriter, index::Ref, manifest::Manifest, salvage::Slot};
use crate::types::id::ObjectId;
use crate::types::record::{Header, SequencedRecord};

/// A new chunk with what is left of some records.
pub(crate) struct Rebuilt {
    pub(crate) chunk: Ref,
    pub(crate) bytes: Bytes,
    /// Records that have got placeholders, in order.
    pub(crate) lost: Vec<Range<u64>>,
}

/// The record that stands for a lost one in this stream.
pub(crate) fn placeholder(stream: &Manifest, timestamp: u64) -> StampedRecord {
    let header =
        |name: &'static str, value: &'static str| vec![Header { name: name.into(), value: value.into() }];
    let (headers, body): (_, &[u8]) = match (&stream.log.durable, stream.cipher) {
        (Some(durable), _) if durable.content_type.is_json() => (Vec::new(), br#"{"leat-lost":true}"#),
        (Some(_), _) => (Vec::new(), b""),
        // Without the key, only a command can be written. This one trims nothing.
        (None, Some(_)) => (header("", "trim"), &[0; 8]),
        (None, None) => (header("leat-lost", "true"), b""),
    };
    StampedRecord { timestamp, headers, body: Bytes::from_static(body) }
}

/// Metered bytes that a record has in this stream.
pub(crate) fn metered_bytes(stream: &Manifest, record: &StampedRecord) -> u64 {
    let StampedRecord { timestamp, headers, body } = record.clone();
    stream.metered_bytes_of(&SequencedRecord { seq_num: 0, timestamp, headers, body })
}

/// Adds sequence numbers to ascending ranges, and joins adjacent ones.
pub(crate) fn add_range(ranges: &mut Vec<Range<u64>>, more: Range<u64>) {
    match ranges.last_mut() {
        Some(last) if last.end == more.start => last.end = more.end,
        _ => ranges.push(more),
    }
}

/// Makes a chunk of a stream with the numbers and times of `span`. Records beyond the slots are lost.
pub(crate) fn rebuild(stream: &Manifest, span: Ref, slots: Vec<Slot>) -> Rebuilt {
    let (mut chunk, mut lost) = (ChunkWriter::new(stream.header.incarnation), Vec::new());
    let (mut timestamp, mut arrival_ms, mut metered) = (span.timestamp_floor, span.first_arrival_ms, 0);
    let mut slots = slots.into_iter();
    for seq_num in span.base_seq..span.end_seq() {
        let (at_ms, record) = slots.next().flatten().unwrap_or_else(|| {
            add_range(&mut lost, seq_num..seq_num + 1);
            (0, placeholder(stream, 0))
        });
        let (at_ms, stamp) = match seq_num + 1 == span.end_seq() {
            true => (span.last_arrival_ms, span.last_timestamp),
            false => (at_ms.min(span.last_arrival_ms), record.timestamp.min(span.last_timestamp)),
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
    let chunk = Ref { id: ObjectId::fresh(), target, metered_bytes: metered, ..span };
    Rebuilt { chunk, bytes: encoded.bytes, lost }
}

/// Replaces the refs to some objects. `None` removes a snapshot or producer page. Returns how many were found.
pub(crate) fn replace_objects(manifest: &mut Manifest, replaced: &HashMap<ObjectId, Option<Ref>>) -> usize {
    let mut found = 0;
    let mut keeps = |r: &mut Ref| {
        let Some(new) = replaced.get(&r.id) else { return true };
        found += 1;
        *r = new.unwrap_or(*r);
        new.is_some()
    };
    manifest.levels.iter_mut().for_each(|refs| refs.retain_mut(&mut keeps));
    if let Some(durable) = &mut manifest.log.durable {
        durable.snapshot_ref.take_if(|snapshot| !keeps(&mut snapshot.object));
        durable.producers.page.take_if(|page| !keeps(&mut page.object));
    }
    found
}
