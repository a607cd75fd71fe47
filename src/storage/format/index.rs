//! The index of a stream: refs to chunks and to index pages (*pure*).
//!
//! This tree finds records by sequence number or time, and is unrelated to the event index. Every commit rewrites the
//! manifest, so the manifest must stay small however long the stream grows (I-6). Pages are immutable, and count only
//! once a commit names them. A [`Ref`] also describes its object, so a read notices another object in its place.
//!
//! A level 0 ref names a chunk; a level k ref names a page of level k − 1 refs. A manifest keeps few refs per level. When a
//! level is full, its oldest refs move into the newest page of the level above.
//!
//! ```text
//! list := count  base_seq  ref*                            refs are contiguous
//! ref  := id(16)  kind  (chunk | refs)  count  floor-delta  span  arrival-delta  arrival-span  metered
//! chunk := [writer(16)]  first  footer_at  bytes  [footer_crc(4)]
//! page := frame( incarnation(16)  level  list )
//! ```
//! `kind` is the data class of a chunk, plus 4 if the checksum of its footer is known, plus 8 if it was copied from another
//! stream, its `writer`. For a page it is 16 + level.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::encoding::encode_varint;

use crate::storage::format::record::get_varint;
use crate::storage::frame::{self, Damaged, Kind};
use crate::storage::key::{self, DataClass};
use crate::storage::ranges::{
    METERED_BYTES_MAX, check_at_most, check_metered_bytes, check_numbers,
};
use crate::types::id::{Incarnation, ObjectId, StreamHash};

const CHECKED_KIND: u64 = 4;
const COPIED_KIND: u64 = 8;
const PAGE_KIND: u64 = 16;

/// The object that a ref names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// A chunk or a part of one.
    Chunk {
        /// Data class of the object.
        class: DataClass,
        /// Index of the first record within the chunk.
        first: u64,
        /// Position of the footer.
        footer_at: u64,
        /// Checksum of the footer; `None` for chunks of writer versions before 4.
        footer_crc: Option<u32>,
        /// Size of the object.
        bytes: u64,
        /// Incarnation that wrote the chunk, if it was copied from another stream.
        writer: Option<Incarnation>,
    },
    /// An index page.
    Page {
        /// Level of its refs.
        level: u8,
        /// Number of its refs.
        refs: u32,
    },
}

/// Names the object that holds a contiguous range of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ref {
    /// Id of the object.
    pub id: ObjectId,
    /// Kind and properties of the object.
    pub target: Target,
    /// Sequence number of the first record.
    pub base_seq: u64,
    /// Number of records, at least 1.
    pub count: u64,
    /// Lower bound of timestamps: smaller stored ones are read as this. It is the last timestamp before the range.
    pub timestamp_floor: u64,
    /// Timestamp of the last record.
    pub last_timestamp: u64,
    /// Arrival time of the first record, and lower bound of stored arrival times.
    pub first_arrival_ms: u64,
    /// Arrival time of the last record.
    pub last_arrival_ms: u64,
    /// Metered bytes of the records.
    pub metered_bytes: u64,
}

impl Target {
    /// Incarnation that wrote the chunk; `incarnation` is that of the stream.
    #[must_use]
    pub(crate) fn written_by(&self, incarnation: Incarnation) -> Incarnation {
        match self {
            Self::Chunk {
                writer: Some(writer),
                ..
            } => *writer,
            Self::Chunk { .. } | Self::Page { .. } => incarnation,
        }
    }
}

impl Ref {
    /// Key of the object. `hash` and `incarnation` are those of the stream.
    #[must_use]
    pub fn key(&self, hash: &StreamHash, incarnation: Incarnation) -> String {
        match self.target {
            Target::Chunk { class, .. } => key::chunk(class, hash, incarnation, self.id),
            Target::Page { .. } => key::page(hash, incarnation, self.id),
        }
    }

    /// Size of the chunk; 0 for a page.
    #[must_use]
    pub(crate) fn chunk_bytes(&self) -> u64 {
        match self.target {
            Target::Chunk { bytes, .. } => bytes,
            Target::Page { .. } => 0,
        }
    }

    /// Sequence number after the last record.
    #[must_use]
    pub fn end_seq(&self) -> u64 {
        self.base_seq + self.count
    }

    pub(crate) fn seq_nums(&self) -> Range<u64> {
        self.base_seq..self.end_seq()
    }

    /// Identifies the bytes of a chunk, whatever its key is. Refs in data of 0.1.0 lack the checksum for that.
    pub(crate) fn content(&self) -> Option<(u32, u64)> {
        match self.target {
            Target::Chunk {
                footer_crc, bytes, ..
            } => Some((footer_crc?, bytes)),
            Target::Page { .. } => None,
        }
    }

    pub(crate) fn is_page(&self) -> bool {
        matches!(self.target, Target::Page { .. })
    }

    /// Checks the [ranges](crate::storage::ranges) of a decoded ref.
    pub(crate) fn check_ranges(&self) -> Result<(), String> {
        if let Target::Chunk {
            first,
            footer_at,
            bytes,
            ..
        } = self.target
        {
            check_at_most("the size of a chunk", bytes, METERED_BYTES_MAX)?;
            // Each record takes some of the bytes before the footer.
            check_at_most(
                "the number of records in a chunk",
                first.saturating_add(self.count),
                footer_at,
            )?;
        }
        check_numbers(&[
            ("the end of a ref", self.end_seq()),
            (
                "an arrival time",
                self.first_arrival_ms.max(self.last_arrival_ms),
            ),
        ])
    }

    /// A ref to a page that holds these refs.
    #[must_use]
    pub fn over(id: ObjectId, level: u8, refs: &[Ref]) -> Option<Ref> {
        let first = refs.first()?;
        let last = refs.last()?;
        Some(Ref {
            id,
            target: Target::Page {
                level,
                refs: u32::try_from(refs.len()).ok()?,
            },
            base_seq: first.base_seq,
            count: last.end_seq() - first.base_seq,
            timestamp_floor: first.timestamp_floor,
            last_timestamp: last.last_timestamp,
            first_arrival_ms: first.first_arrival_ms,
            last_arrival_ms: last.last_arrival_ms,
            metered_bytes: refs.iter().map(|object| object.metered_bytes).sum(),
        })
    }
}

/// Writes a list of contiguous refs.
pub(crate) fn encode_refs(refs: &[Ref], out: &mut BytesMut) {
    encode_varint(refs.len() as u64, out);
    let Some(first) = refs.first() else { return };
    encode_varint(first.base_seq, out);
    let mut seq = first.base_seq;
    let mut timestamp = 0;
    let mut arrival = 0;
    for object in refs {
        debug_assert_eq!(object.base_seq, seq, "a list of refs is contiguous");
        out.put_slice(object.id.as_bytes());
        match object.target {
            Target::Chunk {
                class,
                first,
                footer_at,
                footer_crc,
                bytes,
                writer,
            } => {
                let checked = footer_crc.map_or(0, |_| CHECKED_KIND);
                encode_varint(
                    class as u64 + checked + writer.map_or(0, |_| COPIED_KIND),
                    out,
                );
                if let Some(writer) = writer {
                    out.put_slice(writer.as_bytes());
                }
                encode_varint(first, out);
                encode_varint(footer_at, out);
                encode_varint(bytes, out);
                if let Some(footer_crc) = footer_crc {
                    out.put_u32_le(footer_crc);
                }
            }
            Target::Page { level, refs } => {
                encode_varint(PAGE_KIND + u64::from(level), out);
                encode_varint(u64::from(refs), out);
            }
        }
        encode_varint(object.count, out);
        // Deltas wrap, so that any order of values survives the round trip.
        encode_varint(object.timestamp_floor.wrapping_sub(timestamp), out);
        encode_varint(
            object.last_timestamp.wrapping_sub(object.timestamp_floor),
            out,
        );
        encode_varint(object.first_arrival_ms.wrapping_sub(arrival), out);
        encode_varint(
            object.last_arrival_ms.wrapping_sub(object.first_arrival_ms),
            out,
        );
        encode_varint(object.metered_bytes, out);
        seq = object.end_seq();
        timestamp = object.last_timestamp;
        arrival = object.last_arrival_ms;
    }
}

/// Reads a list of refs from the start of `rest`.
pub(crate) fn decode_refs(rest: &mut Bytes) -> Result<Vec<Ref>, Damaged> {
    let count = get_varint(rest)?;
    if count > rest.remaining() as u64 {
        return Err(Damaged::new("refs", "more refs than bytes"));
    }
    let mut refs = Vec::with_capacity(usize::try_from(count).unwrap_or(0));
    if count == 0 {
        return Ok(refs);
    }
    let mut seq = get_varint(rest)?;
    let mut timestamp = 0u64;
    let mut arrival = 0u64;
    for _ in 0..count {
        let id = get_id(rest, ObjectId::from_slice)?;
        let target = decode_target(rest)?;
        let count = get_varint(rest)?;
        let timestamp_floor = timestamp.wrapping_add(get_varint(rest)?);
        let last_timestamp = timestamp_floor.wrapping_add(get_varint(rest)?);
        let first_arrival_ms = arrival.wrapping_add(get_varint(rest)?);
        let last_arrival_ms = first_arrival_ms.wrapping_add(get_varint(rest)?);
        let metered_bytes = get_varint(rest)?;
        if count == 0 {
            return Err(Damaged::new("refs", "a ref has no records"));
        }
        let object = Ref {
            id,
            target,
            base_seq: seq,
            count,
            timestamp_floor,
            last_timestamp,
            first_arrival_ms,
            last_arrival_ms,
            metered_bytes,
        };
        seq = seq
            .checked_add(count)
            .ok_or_else(|| Damaged::new("refs", "sequence number overflow"))?;
        timestamp = last_timestamp;
        arrival = last_arrival_ms;
        refs.push(object);
    }
    Ok(refs)
}

/// Reads an id. All ids have the same length.
fn get_id<T>(rest: &mut Bytes, read: impl Fn(&[u8]) -> Option<T>) -> Result<T, Damaged> {
    if rest.remaining() < ObjectId::BYTES {
        return Err(cut_off());
    }
    read(&rest.split_to(ObjectId::BYTES)).ok_or_else(cut_off)
}

fn cut_off() -> Damaged {
    Damaged::new("refs", "it is cut off")
}

fn decode_target(rest: &mut Bytes) -> Result<Target, Damaged> {
    let kind = get_varint(rest)?;
    if kind < PAGE_KIND
        && let Some(class) = DataClass::from_number(kind % CHECKED_KIND)
    {
        let writer = match kind & COPIED_KIND {
            0 => None,
            _ => Some(get_id(rest, Incarnation::from_slice)?),
        };
        let first = get_varint(rest)?;
        let footer_at = get_varint(rest)?;
        let bytes = get_varint(rest)?;
        let footer_crc = match kind & CHECKED_KIND {
            0 => None,
            _ => Some(rest.try_get_u32_le().map_err(|_short| cut_off())?),
        };
        if footer_at > bytes {
            return Err(Damaged::new("refs", "a footer lies beyond its object"));
        }
        return Ok(Target::Chunk {
            class,
            first,
            footer_at,
            footer_crc,
            bytes,
            writer,
        });
    }
    let level = kind
        .checked_sub(PAGE_KIND)
        .and_then(|level| u8::try_from(level).ok());
    let level = level.ok_or_else(|| Damaged::new("refs", format!("unknown kind {kind}")))?;
    let refs = u32::try_from(get_varint(rest)?)
        .map_err(|error| Damaged::new("refs", error.to_string()))?;
    Ok(Target::Page { level, refs })
}

/// An index page: an immutable list of refs of one level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// Incarnation of the stream.
    pub incarnation: Incarnation,
    /// Level of its refs.
    pub level: u8,
    /// Contiguous refs.
    pub refs: Vec<Ref>,
}

impl Page {
    /// Content of the object.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(32 + self.refs.len() * 48);
        out.put_slice(self.incarnation.as_bytes());
        out.put_u8(self.level);
        encode_refs(&self.refs, &mut out);
        frame::seal(Kind::Page, &out)
    }

    /// Reads the content of the object and checks that it belongs to this incarnation.
    pub fn decode(bytes: &Bytes, incarnation: Incarnation) -> Result<Self, Damaged> {
        let damaged = |why: &str| Damaged::new("index page", why);
        let mut rest = frame::open(Kind::Page, "index page", bytes)?.payload;
        if rest.remaining() < Incarnation::BYTES + 1 {
            return Err(damaged("it is cut off"));
        }
        if Incarnation::from_slice(&rest.split_to(Incarnation::BYTES)) != Some(incarnation) {
            return Err(damaged("it belongs to another stream"));
        }
        let level = rest.get_u8();
        let refs = decode_refs(&mut rest)?;
        if rest.has_remaining() {
            return Err(damaged("bytes follow the refs"));
        }
        Ok(Self {
            incarnation,
            level,
            refs,
        })
    }

    /// Like [`Page::decode`], but also checks the [ranges](crate::storage::ranges) of the refs.
    pub(crate) fn decode_checked(bytes: &Bytes, incarnation: Incarnation) -> Result<Self, Damaged> {
        let damaged = |why: String| Damaged::new("index page", why);
        let page = Self::decode(bytes, incarnation)?;
        for object in &page.refs {
            object.check_ranges().map_err(damaged)?;
            // Otherwise a page could lead back to itself, and a read would descend for ever.
            if let Target::Page { level, .. } = object.target
                && level >= page.level
            {
                return Err(damaged(format!(
                    "it has level {}, but names a page of level {level}",
                    page.level
                )));
            }
        }
        check_metered_bytes(page.refs.iter().map(|object| object.metered_bytes))
            .map_err(damaged)?;
        Ok(page)
    }

    /// Reads the page that `named_by` names. It is an error if another page of the stream is in its place.
    pub(crate) fn decode_named(
        bytes: &Bytes,
        incarnation: Incarnation,
        named_by: &Ref,
    ) -> Result<Self, Damaged> {
        let page = Self::decode_checked(bytes, incarnation)?;
        if Ref::over(named_by.id, page.level, &page.refs) != Some(*named_by) {
            return Err(Damaged::new(
                "index page",
                "it has other records than its ref says",
            ));
        }
        Ok(page)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Any list of consecutive refs.
    pub(crate) fn refs() -> impl Strategy<Value = Vec<Ref>> {
        let one = (
            any::<[u8; 16]>(),
            0u64..24,
            1u64..5_000,
            any::<u64>(),
            any::<u64>(),
            any::<u64>(),
        );
        (0u64..1_000_000, prop::collection::vec(one, 0..8)).prop_map(|(mut seq, list)| {
            list.into_iter()
                .map(|(id, kind, count, a, b, c)| {
                    let target = match DataClass::from_number(kind) {
                        Some(class) => {
                            let writer = (c % 3 == 0).then(Incarnation::fresh);
                            Target::Chunk {
                                class,
                                first: a >> 32,
                                footer_at: b >> 40,
                                footer_crc: (b % 2 == 0).then_some((b >> 32) as u32),
                                bytes: b >> 39,
                                writer,
                            }
                        }
                        None => Target::Page {
                            level: (kind % 5) as u8,
                            refs: (a >> 40) as u32,
                        },
                    };
                    let base_seq = seq;
                    seq += count;
                    Ref {
                        id: ObjectId::from_slice(&id).expect("16 bytes"),
                        target,
                        base_seq,
                        count,
                        timestamp_floor: a,
                        last_timestamp: b,
                        first_arrival_ms: c,
                        last_arrival_ms: a ^ c,
                        metered_bytes: b,
                    }
                })
                .collect()
        })
    }

    proptest! {
        #[test]
        fn refs_and_pages_round_trip(refs in refs(), level in 0u8..4) {
            let incarnation = Incarnation::fresh();
            let page = Page { incarnation, level, refs };
            let bytes = page.encode();
            prop_assert_eq!(Page::decode(&bytes, incarnation).expect("whole"), page);
            prop_assert!(Page::decode(&bytes, Incarnation::fresh()).is_err());
        }

        #[test]
        fn cut_or_random_refs_are_refused_without_panic(refs in refs(), cut in any::<prop::sample::Index>(),
                                                        noise in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut out = BytesMut::new();
            encode_refs(&refs, &mut out);
            let whole = out.freeze();
            let mut cut = whole.slice(..cut.index(whole.len()));
            prop_assert!(decode_refs(&mut cut).is_err());
            let _ = decode_refs(&mut Bytes::from(noise));
        }
    }
}
