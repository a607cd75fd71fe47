//! Runs: encoded records in an inline tail or in a block of a chunk (*pure*).
//!
//! ```text
//! run    := record*
//! record := timestamp-delta  header-count  (name-length name value-length value)*  body-length body
//! ```
//! Numbers are protobuf varints. The first timestamp delta counts from 0, the others from the record before. Decoding copies
//! no record: headers and bodies share the buffer of the run.
//!
//! A run has neither a checksum nor sequence numbers; the object around it supplies both. Decoders check every length,
//! and report a truncated run or trailing bytes as damage. A decoded record keeps the whole buffer alive, so a caller
//! that keeps few records of many should copy them.

use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

use crate::storage::frame::Damaged;
use crate::types::record::{Header, Record, SequencedRecord, metered_size};

/// A record with its assigned timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StampedRecord {
    /// Timestamp. Never below that of the record before it.
    pub timestamp: u64,
    /// Headers.
    pub(crate) headers: Vec<Header>,
    /// Body.
    pub body: Bytes,
}

/// Hashes the headers and the body of a record, to find its copies. The result is valid only within one process.
pub(crate) fn content_hash(headers: &[Header], body: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for header in headers {
        header.name.hash(&mut hasher);
        header.value.hash(&mut hasher);
    }
    body.hash(&mut hasher);
    hasher.finish()
}

impl StampedRecord {
    /// This record at a position of its stream.
    pub(crate) fn at(self, seq_num: u64) -> SequencedRecord {
        SequencedRecord {
            seq_num,
            timestamp: self.timestamp,
            headers: self.headers,
            body: self.body,
        }
    }
}

/// Writes a run.
#[derive(Debug, Default)]
pub struct RunWriter {
    out: BytesMut,
    last_timestamp: u64,
    count: u64,
}

impl RunWriter {
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        Self {
            out: BytesMut::with_capacity(bytes),
            ..Self::default()
        }
    }

    /// Adds a record. Its timestamp must not be below the last one.
    pub fn push(&mut self, timestamp: u64, headers: &[Header], body: &Bytes) {
        debug_assert!(
            timestamp >= self.last_timestamp,
            "timestamps never decrease"
        );
        encode_varint(timestamp - self.last_timestamp, &mut self.out);
        encode_varint(headers.len() as u64, &mut self.out);
        for header in headers {
            put_bytes(&mut self.out, &header.name);
            put_bytes(&mut self.out, &header.value);
        }
        put_bytes(&mut self.out, body);
        self.last_timestamp = timestamp;
        self.count += 1;
    }

    /// Adds all records of another run without decoding them. Yields the timestamp of the first.
    pub(crate) fn push_run(
        &mut self,
        run: &Bytes,
        count: u64,
        last_timestamp: u64,
    ) -> Result<u64, Damaged> {
        let mut rest = run.clone();
        let first = get_varint(&mut rest)?;
        if first < self.last_timestamp || last_timestamp < first {
            return Err(Damaged::new("run", "timestamps decrease"));
        }
        encode_varint(first - self.last_timestamp, &mut self.out);
        self.out.put_slice(&rest);
        self.last_timestamp = last_timestamp;
        self.count += count;
        Ok(first)
    }

    /// Encoded size so far.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.out.len()
    }

    /// Whether there are no records.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Number of records so far.
    #[must_use]
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// The encoded run.
    #[must_use]
    pub fn finish(self) -> Bytes {
        self.out.freeze()
    }
}

/// Encoded size of a record in a run, without its timestamp.
#[must_use]
pub(crate) fn encoded_len(record: &Record) -> usize {
    let field = |bytes: &Bytes| encoded_len_varint(bytes.len() as u64) + bytes.len();
    let headers: usize = record
        .headers
        .iter()
        .map(|header| field(&header.name) + field(&header.value))
        .sum();
    encoded_len_varint(record.headers.len() as u64) + headers + field(&record.body)
}

/// Encoded size of the timestamps of a run.
pub(crate) fn timestamps_len<'a>(timestamps: impl IntoIterator<Item = &'a u64>) -> usize {
    let mut last = 0;
    let delta =
        |timestamp: &u64| encoded_len_varint(timestamp - std::mem::replace(&mut last, *timestamp));
    timestamps.into_iter().map(delta).sum()
}

fn put_bytes(out: &mut BytesMut, bytes: &Bytes) {
    encode_varint(bytes.len() as u64, out);
    out.put_slice(bytes);
}

/// Reads a run of exactly `count` records.
pub(crate) fn decode_run(run: &Bytes, count: u64) -> Result<Vec<StampedRecord>, Damaged> {
    let stamped = |packed: PackedRecord| {
        let record = packed.unpack();
        StampedRecord {
            timestamp: record.timestamp,
            headers: record.headers,
            body: record.body,
        }
    };
    let records = PackedRecord::of_run(run, 0, count)?;
    Ok(records.into_iter().map(stamped).collect())
}

/// A record whose headers are still encoded.
///
/// A header can have three bytes in a run, and needs 64 when it is decoded. So records stay packed while a read waits, and it
/// unpacks only those that it takes.
#[derive(Debug)]
pub(crate) struct PackedRecord {
    pub(crate) seq_num: u64,
    pub(crate) timestamp: u64,
    pub(crate) body: Bytes,
    /// Encoded names and values. Their lengths were checked.
    headers: Bytes,
    header_count: usize,
    metered_bytes: u64,
}

impl PackedRecord {
    /// Reads a run of exactly `count` records, and numbers them from `first` on.
    pub(crate) fn of_run(run: &Bytes, first: u64, count: u64) -> Result<Vec<Self>, Damaged> {
        let mut rest = &**run;
        let mut records = Vec::with_capacity(usize::try_from(count).unwrap_or(0).min(run.len()));
        let mut timestamp = 0;
        for index in 0..count {
            let raw = RawRecord::take(&mut rest, timestamp)
                .ok_or_else(|| Damaged::new("run", "a record is malformed"))?;
            timestamp = raw.timestamp;
            records.push(Self::new(run, raw, first + index));
        }
        if !rest.is_empty() {
            let why = format!("{} bytes after {count} records", rest.len());
            return Err(Damaged::new("run", why));
        }
        Ok(records)
    }

    fn new(run: &Bytes, raw: RawRecord<'_>, seq_num: u64) -> Self {
        let of_headers: usize = raw
            .headers()
            .map(|(name, value)| name.len() + value.len())
            .sum();
        Self {
            seq_num,
            timestamp: raw.timestamp,
            body: run.slice_ref(raw.body),
            headers: run.slice_ref(raw.headers),
            header_count: raw.header_count,
            metered_bytes: metered_size(raw.header_count, of_headers + raw.body.len()),
        }
    }

    /// Encodes the headers of a record again.
    pub(crate) fn pack(record: &SequencedRecord) -> Self {
        let mut writer = RunWriter::default();
        writer.push(record.timestamp, &record.headers, &record.body);
        let run = writer.finish();
        let raw = RawRecord::take(&mut &*run, 0).expect("it was just written");
        Self::new(&run, raw, record.seq_num)
    }

    pub(crate) fn header_count(&self) -> usize {
        self.header_count
    }

    /// Metered bytes of the record as it is stored.
    pub(crate) fn metered_bytes(&self) -> u64 {
        self.metered_bytes
    }

    /// Decodes the headers.
    pub(crate) fn unpack(self) -> SequencedRecord {
        let mut rest = &*self.headers;
        let mut headers = Vec::with_capacity(self.header_count);
        while let Some(name) = take_field(&mut rest)
            && let Some(value) = take_field(&mut rest)
        {
            headers.push(Header {
                name: self.headers.slice_ref(name),
                value: self.headers.slice_ref(value),
            });
        }
        SequencedRecord {
            seq_num: self.seq_num,
            timestamp: self.timestamp,
            headers,
            body: self.body,
        }
    }
}

/// A record in a run, which is decoded only as far as necessary.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RawRecord<'a> {
    pub(crate) timestamp: u64,
    /// Encoded names and values. Their lengths were checked.
    headers: &'a [u8],
    header_count: usize,
    pub(crate) body: &'a [u8],
}

impl<'a> RawRecord<'a> {
    /// The name and the value of each header.
    pub(crate) fn headers(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let mut rest = self.headers;
        std::iter::from_fn(move || Some((take_field(&mut rest)?, take_field(&mut rest)?)))
    }

    /// A record with its own memory. A slice would keep its whole block in memory.
    pub(crate) fn copy(self, seq_num: u64) -> SequencedRecord {
        let header = |(name, value)| Header {
            name: copy_name(name),
            value: Bytes::copy_from_slice(value),
        };
        let mut headers = Vec::with_capacity(self.header_count);
        headers.extend(self.headers().map(header));
        SequencedRecord {
            seq_num,
            timestamp: self.timestamp,
            headers,
            body: Bytes::copy_from_slice(self.body),
        }
    }

    /// Reads the record at the start of `rest`, which follows one with this timestamp. It allocates nothing.
    #[inline]
    pub(crate) fn take(rest: &mut &'a [u8], last_timestamp: u64) -> Option<Self> {
        let timestamp = last_timestamp.checked_add(take_varint(rest)?)?;
        let header_count = usize::try_from(take_varint(rest)?).ok()?;
        let start = *rest;
        for _ in 0..header_count.checked_mul(2)? {
            take_field(rest)?;
        }
        let headers = start.get(..start.len() - rest.len())?;
        Some(Self {
            timestamp,
            headers,
            header_count,
            body: take_field(rest)?,
        })
    }
}

/// A record in a run at which decoding can begin. The default is the first record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RecordStart {
    /// Number of the records before it.
    pub(crate) index: u64,
    /// Number of the bytes before it.
    pub(crate) offset: usize,
    /// Timestamp of the record before it, from which its own counts.
    pub(crate) last_timestamp: u64,
}

/// The starts of evenly spaced records in a run. A search for one record would otherwise decode all records before it.
#[derive(Debug)]
pub(crate) struct RecordStarts(Vec<RecordStart>);

impl RecordStarts {
    /// Number of records from one start to the next.
    pub(crate) const SPACING: u64 = 8;

    /// Finds the starts up to the end of a run, or up to its first malformed record.
    pub(crate) fn of(run: &[u8]) -> Self {
        let mut starts = Vec::new();
        let mut rest = run;
        let mut next = RecordStart::default();
        while let Some(record) = RawRecord::take(&mut rest, next.last_timestamp) {
            if next.index.is_multiple_of(Self::SPACING) {
                starts.push(next);
            }
            next = RecordStart {
                index: next.index + 1,
                offset: run.len() - rest.len(),
                last_timestamp: record.timestamp,
            };
        }
        starts.shrink_to_fit();
        Self(starts)
    }

    /// The last start that is not after the record with this index.
    pub(crate) fn nearest(&self, index: u64) -> RecordStart {
        let nearest = usize::try_from(index / Self::SPACING).unwrap_or(usize::MAX);
        let start = self.0.get(nearest).or(self.0.last());
        start.copied().unwrap_or_default()
    }

    /// Size in memory.
    pub(crate) fn bytes(&self) -> usize {
        size_of_val(self.0.as_slice())
    }
}

/// Copies the name of a header. The names that all events have need no allocation.
fn copy_name(name: &[u8]) -> Bytes {
    match name {
        b"type" => Bytes::from_static(b"type"),
        b"tag" => Bytes::from_static(b"tag"),
        b"id" => Bytes::from_static(b"id"),
        _ => Bytes::copy_from_slice(name),
    }
}

/// Reads a varint from a slice. A search reads thousands, of which most have one byte, and the length of a body two.
#[inline(always)]
pub(crate) fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let (number, after) = match *rest {
        [low @ 0..0x80, after @ ..] => (u64::from(*low), after),
        [low, high @ 0..0x80, after @ ..] => (u64::from(low & 0x7f) | u64::from(*high) << 7, after),
        // Each walk through the headers of a record ends here, and `decode_varint` would allocate an error.
        [] => return None,
        long => take_long_varint(long)?,
    };
    *rest = after;
    Some(number)
}

#[cold]
fn take_long_varint(mut bytes: &[u8]) -> Option<(u64, &[u8])> {
    Some((decode_varint(&mut bytes).ok()?, bytes))
}

/// Reads a length and as many bytes.
#[inline(always)]
pub(crate) fn take_field<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(take_varint(rest)?).ok()?;
    let (field, after) = rest.split_at_checked(length)?;
    *rest = after;
    Some(field)
}

pub(crate) fn get_varint(rest: &mut Bytes) -> Result<u64, Damaged> {
    decode_varint(rest).map_err(|error| Damaged::new("number", error.to_string()))
}

pub(super) fn get_bytes(rest: &mut Bytes) -> Result<Bytes, Damaged> {
    let length = usize::try_from(get_varint(rest)?).unwrap_or(usize::MAX);
    if length > rest.remaining() {
        return Err(Damaged::new("run", "a length reaches beyond its end"));
    }
    Ok(rest.split_to(length))
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Any record list with non-decreasing timestamps.
    pub(crate) fn stamped_records(max: usize) -> impl Strategy<Value = Vec<StampedRecord>> {
        let bytes = || prop::collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from);
        let header = (bytes(), bytes()).prop_map(|(name, value)| Header { name, value });
        let record = (any::<u64>(), prop::collection::vec(header, 0..3), bytes()).prop_map(
            |(timestamp, headers, body)| StampedRecord {
                timestamp,
                headers,
                body,
            },
        );
        prop::collection::vec(record, 1..max).prop_map(|mut records| {
            let mut last = 0;
            for record in &mut records {
                last = record.timestamp.max(last);
                record.timestamp = last;
            }
            records
        })
    }

    /// Encodes records as one run.
    pub(crate) fn run_of(records: &[StampedRecord]) -> Bytes {
        let mut writer = RunWriter::default();
        for record in records {
            writer.push(record.timestamp, &record.headers, &record.body);
        }
        writer.finish()
    }

    proptest! {
        #[test]
        fn runs_are_joined_as_if_their_records_were_pushed(records in stamped_records(20), at in any::<prop::sample::Index>()) {
            let (first, second) = records.split_at(at.index(records.len()));
            let mut joined = RunWriter::default();
            for part in [first, second].into_iter().filter(|part| !part.is_empty()) {
                let last = part.last().expect("not empty").timestamp;
                let begin = joined.push_run(&run_of(part), part.len() as u64, last).expect("whole");
                prop_assert_eq!(begin, part[0].timestamp);
            }
            prop_assert_eq!(joined.count(), records.len() as u64);
            prop_assert_eq!(joined.finish(), run_of(&records));
        }

        #[test]
        fn a_run_round_trips(records in stamped_records(20)) {
            let run = run_of(&records);
            let timestamps: Vec<_> = records.iter().map(|record| record.timestamp).collect();
            let plain = |record: &StampedRecord| Record { timestamp: None, headers: record.headers.clone(), body: record.body.clone() };
            let len: usize = records.iter().map(|record| encoded_len(&plain(record))).sum();
            prop_assert_eq!(len + timestamps_len(&timestamps), run.len());
            prop_assert_eq!(decode_run(&run, records.len() as u64).expect("whole"), records);
        }

        #[test]
        fn a_packed_record_knows_its_sizes_and_unpacks_whole(records in stamped_records(20)) {
            let packed = PackedRecord::of_run(&run_of(&records), 7, records.len() as u64).unwrap();
            prop_assert_eq!(packed.len(), records.len());
            for ((seq_num, record), packed) in (7..).zip(records).zip(packed) {
                let record = record.at(seq_num);
                prop_assert_eq!(packed.header_count(), record.headers.len());
                prop_assert_eq!(packed.metered_bytes(), record.metered_bytes());
                prop_assert_eq!(&PackedRecord::pack(&record).unpack(), &record);
                prop_assert_eq!(packed.unpack(), record);
            }
        }

        #[test]
        fn each_record_is_reached_from_its_nearest_start(records in stamped_records(50)) {
            let run = run_of(&records);
            let starts = RecordStarts::of(&run);
            for (index, record) in (0..).zip(records) {
                let start = starts.nearest(index);
                prop_assert!(index - start.index < RecordStarts::SPACING);
                let mut rest = &run[start.offset..];
                let mut raw = RawRecord::take(&mut rest, start.last_timestamp).unwrap();
                for _ in start.index..index {
                    raw = RawRecord::take(&mut rest, raw.timestamp).unwrap();
                }
                prop_assert_eq!(raw.copy(index), record.at(index));
            }
        }

        #[test]
        fn a_cut_run_is_refused(records in stamped_records(6), cut in any::<prop::sample::Index>()) {
            let run = run_of(&records);
            let cut = cut.index(run.len());
            prop_assert!(decode_run(&run.slice(..cut), records.len() as u64).is_err());
            prop_assert!(decode_run(&run, records.len() as u64 - 1).is_err());
            prop_assert!(decode_run(&run, records.len() as u64 + 1).is_err());
        }

        #[test]
        fn any_bytes_are_read_without_panic(bytes in prop::collection::vec(any::<u8>(), 0..200), count in any::<u64>()) {
            let _ = decode_run(&Bytes::from(bytes), count);
        }
    }
}
