//! Reads what is left of damaged documents and chunks (*pure*).
//!
//! The ordinary decoders reject an object with any damage. Repairs use these functions to rescue the intact blocks of a
//! chunk, even without its footer. Only bytes with a matching checksum are used.
//!
//! A CRC32C also tells the position of a single flipped bit, which is then corrected. In `n` bits of data, other damage
//! is mistaken for a flipped bit in `n` of 2³² cases, so large objects are not corrected.

use std::ops::Range;

use bytes::{Buf, Bytes};

use crate::storage::format::chunk::{CRC_BYTES, Footer, HEAD, TRAILER_BYTES, open_block};
use crate::storage::format::index::{Ref, Target};
use crate::storage::format::record::{StampedRecord, decode_run, get_bytes, get_varint};
use crate::storage::format::tail::InlineCommit;
use crate::storage::frame::{CRC_AT, Damaged, FORMAT_MAX, HEADER_BYTES, WRITER_MAX};
use crate::storage::key::DataClass;
use crate::storage::ranges::{LOST_RECORDS_MAX, check_at_most};
use crate::types::id::{Incarnation, ObjectId};

/// Polynomial of CRC32C, lowest bit first.
const POLYNOMIAL: u32 = 0x82F6_3B78;
/// Largest size in which a bit is corrected. Other damage then passes for it in 1 of 4,096 cases at most.
const CORRECTED_BYTES_MAX: usize = 128 * 1024;

/// A record and its arrival time; `None` if it is lost.
pub(crate) type Slot = Option<(u64, StampedRecord)>;

/// State of a stored document.
#[derive(Debug)]
pub(crate) enum SalvageOutcome<D> {
    Intact(D),
    /// One bit was flipped. Holds the corrected document and its corrected bytes.
    Corrected(D, Bytes),
    Destroyed,
}

impl<D> SalvageOutcome<D> {
    /// Reads a document. It is an error if the document may be intact, but this process cannot read it.
    pub(crate) fn read(
        bytes: &Bytes,
        decode: impl Fn(&Bytes) -> Result<D, Damaged>,
    ) -> Result<Self, Damaged> {
        if let Ok(doc) = decode(bytes) {
            return Ok(Self::Intact(doc));
        }
        let Some(original) = original_frame(bytes) else {
            return Ok(Self::Destroyed);
        };
        let is_newer = matches!(*original, [_, _, _, _, _, format, writer, ..] if format > FORMAT_MAX || writer > WRITER_MAX);
        match decode(&original) {
            Ok(doc) => Ok(Self::Corrected(doc, original)),
            Err(error) if is_newer || error.is_in_express() => Err(error),
            Err(_) => Ok(Self::Destroyed),
        }
    }

    /// The document, unless it is destroyed.
    pub(crate) fn into_doc(self) -> Option<D> {
        match self {
            Self::Intact(doc) | Self::Corrected(doc, _) => Some(doc),
            Self::Destroyed => None,
        }
    }
}

/// A framed document as it was written, if at most one bit has changed.
pub(crate) fn original_frame(bytes: &[u8]) -> Option<Bytes> {
    let crc = bytes.get(CRC_AT..HEADER_BYTES)?.get_u32_le();
    let data = original(
        [bytes.get(..CRC_AT)?, bytes.get(HEADER_BYTES..)?].concat(),
        crc,
    )?;
    let (header, payload) = data.split_at_checked(CRC_AT)?;
    Some(
        [header, &crc32c::crc32c(&data).to_le_bytes(), payload]
            .concat()
            .into(),
    )
}

/// Data as it was written, if at most one bit of it or of its checksum has changed.
fn original(data: Vec<u8>, crc: u32) -> Option<Vec<u8>> {
    original_up_to(CORRECTED_BYTES_MAX, data, crc)
}

/// Like [`original`], with another limit for the size. The larger it is, the more the result needs a check of its own.
pub(super) fn original_up_to(bytes_max: usize, mut data: Vec<u8>, crc: u32) -> Option<Vec<u8>> {
    let difference = crc32c::crc32c(&data) ^ crc;
    if difference.count_ones() <= 1 {
        return Some(data);
    }
    if data.len() > bytes_max {
        return None;
    }
    // A CRC is linear, so the change that one flipped bit causes depends only on its distance from the end. Try each
    // distance.
    let mut caused = 1u32;
    let bit = (0..data.len() * 8).rev().find(|_| {
        caused = (caused >> 1) ^ ((caused & 1) * POLYNOMIAL);
        caused == difference
    })?;
    *data.get_mut(bit / 8)? ^= 1 << (bit % 8);
    Some(data)
}

fn part(object: &Bytes, range: Range<u64>) -> Option<Bytes> {
    let range = usize::try_from(range.start).ok()?..usize::try_from(range.end).ok()?;
    object.get(range).map(|part| object.slice_ref(part))
}

/// The footer of a chunk, its position and its checksum, found without a ref.
fn find_footer(object: &Bytes) -> Option<(Footer, u64, u32)> {
    let trailer_at = object.len().checked_sub(TRAILER_BYTES)?;
    let mut trailer = object.get(trailer_at..)?;
    let at = trailer_at.checked_sub(trailer.get_u32_le() as usize)?;
    let writer = Incarnation::from_slice(object.get(at..at + Incarnation::BYTES)?)?;
    let footer = Footer::decode(&object.slice(at..), writer, None).ok()?;
    footer.check_covers(at as u64, 1).ok()?;
    Some((footer, at as u64, trailer.get_u32_le()))
}

/// A ref to a whole chunk whose ref is lost, without sequence number and metered bytes.
pub(crate) fn ref_to(
    object: &Bytes,
    id: ObjectId,
    class: DataClass,
    incarnation: Incarnation,
) -> Option<Ref> {
    let (footer, footer_at, crc) = find_footer(object)?;
    let bytes = object.len() as u64;
    let writer = Some(footer.incarnation).filter(|by| *by != incarnation);
    Some(Ref {
        id,
        target: Target::Chunk {
            class,
            first: 0,
            footer_at,
            footer_crc: Some(crc),
            bytes,
            writer,
        },
        base_seq: 0,
        count: footer.count(),
        timestamp_floor: footer.blocks.first()?.first_timestamp,
        last_timestamp: footer.blocks.last()?.last_timestamp,
        first_arrival_ms: footer.commits.first()?.1,
        last_arrival_ms: footer.commits.last()?.1,
        metered_bytes: 0,
    })
}

/// Whether the slots from [`records`] have every record that the ref names.
pub(crate) fn is_whole(slots: &[Slot], chunk: &Ref) -> bool {
    slots.iter().flatten().count() as u64 == chunk.count
}

/// The slots of the records that a ref names in a chunk. They end where the object ends, and all later records are lost.
/// The bounds of the ref are not applied to their times.
///
/// It is an error if the ref names more records than the chunk can have had, because their placeholders need memory.
pub(crate) fn records(
    object: &Bytes,
    chunk: &Ref,
    incarnation: Incarnation,
) -> Result<Vec<Slot>, Damaged> {
    let Target::Chunk {
        first,
        footer_at,
        footer_crc,
        ..
    } = chunk.target
    else {
        return Err(Damaged::new(
            "ref",
            "it names an index page in the place of a chunk",
        ));
    };
    let records_max = LOST_RECORDS_MAX.max(object.len() as u64);
    check_at_most(
        "the number of records in a chunk",
        first + chunk.count,
        records_max,
    )
    .map_err(|why| Damaged::new("ref", why))?;
    let all = match find_footer(object) {
        Some((footer, at, crc)) => {
            let named = (
                chunk.target.written_by(incarnation),
                footer_at,
                footer_crc.unwrap_or(crc),
            );
            if named == (footer.incarnation, at, crc) {
                by_footer(object, &footer)
            } else {
                Vec::new()
            }
        }
        // The arrival times were lost with the footer. Assume the latest one, so that no record expires early.
        None => without_footer(object)
            .into_iter()
            .map(|record| Some((chunk.last_arrival_ms, record)))
            .collect(),
    };
    let numbered = (0..first + chunk.count).zip(all);
    Ok(numbered
        .filter(|(index, _)| *index >= first)
        .map(|(_, slot)| slot)
        .collect())
}

/// Raises the times in some slots to the lower bounds of their ref, as a read does.
pub(crate) fn bounded(mut slots: Vec<Slot>, chunk: &Ref) -> Vec<Slot> {
    for (arrival_ms, record) in slots.iter_mut().flatten() {
        *arrival_ms = chunk.first_arrival_ms.max(*arrival_ms);
        record.timestamp = record.timestamp.max(chunk.timestamp_floor);
    }
    slots
}

/// The records of consecutive inline commits. Those of a commit that cannot be decoded are lost.
pub(crate) fn inline_records(commits: &[InlineCommit]) -> Vec<Slot> {
    let mut slots = Vec::new();
    for commit in commits {
        let mut records = decode_run(&commit.run, commit.count).into_iter().flatten();
        slots.extend((0..commit.count).map(|_| Some((commit.arrival_ms, records.next()?))));
    }
    slots
}

/// Takes the records that `slots` lacks from `others`, which begin at the same position.
pub(crate) fn fill_gaps(slots: &mut Vec<Slot>, others: Vec<Slot>) {
    slots.resize(slots.len().max(others.len()), None);
    for (slot, other) in slots.iter_mut().zip(others) {
        *slot = slot.take().or(other);
    }
}

fn by_footer(object: &Bytes, footer: &Footer) -> Vec<Slot> {
    let open = |bytes: Bytes| {
        let (run, crc) = bytes.split_last_chunk::<CRC_BYTES>()?;
        open_block(&bytes)
            .ok()
            .or_else(|| original(run.to_vec(), u32::from_le_bytes(*crc)).map(Bytes::from))
    };
    let mut slots = Vec::new();
    for block in &footer.blocks {
        let run = part(object, block.range()).and_then(open);
        let mut records = run
            .and_then(|run| decode_run(&run, block.count).ok())
            .into_iter()
            .flatten();
        let indexes = block.first..block.first + block.count;
        slots.extend(indexes.map(|index| Some((footer.arrival_ms(index), records.next()?))));
    }
    slots
}

/// Records of the blocks before the first damaged one.
fn without_footer(object: &Bytes) -> Vec<StampedRecord> {
    let mut rest = object.slice(HEAD.len().min(object.len())..);
    std::iter::from_fn(|| next_block(&mut rest).ok())
        .flatten()
        .collect()
}

/// Reads records until their checksum follows.
fn next_block(rest: &mut Bytes) -> Result<Vec<StampedRecord>, Damaged> {
    let block = rest.clone();
    let mut crc = 0;
    let mut count = 0;
    loop {
        let start = block.len() - rest.len();
        get_varint(rest)?;
        // Names and values of the headers, then the body.
        for _ in 0..=get_varint(rest)?.saturating_mul(2) {
            get_bytes(rest)?;
        }
        let end = block.len() - rest.len();
        crc = crc32c::crc32c_append(crc, &block.slice(start..end));
        count += 1;
        if rest.starts_with(&crc.to_le_bytes()) {
            rest.advance(CRC_BYTES);
            return decode_run(&block.slice(..end), count);
        }
    }
}
