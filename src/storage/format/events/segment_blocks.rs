//! Large segments, divided into blocks that are loaded one by one (*pure*).
//!
//! Events with many tags make segments of many megabytes, of which a lookup needs one term. A small [`Directory`] says
//! which block has the term, so one range GET is enough. A missing or damaged block makes the whole segment count as
//! damaged, and the search falls back to the level below (I-35).
//!
//! ```text
//! directory := frame( index-id(16)  start  level  shard  always:positions  (last-hash-delta length CRC32C)* )
//! blocks    := (hash-delta positions)*                     the terms, as a whole segment has them
//! ```
//! The directory lies under the key of the segment, and the blocks are one further object. Numbers are protobuf varints. The
//! directory has the checksum of each block, so blocks that were written again never mix with an earlier directory.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use prost::encoding::encode_varint;
use roaring::RoaringBitmap;

use crate::storage::format::events::segment::{
    self, Filter, Segment, head, malformed, open, put_positions, skip_positions,
};
use crate::storage::format::record::take_varint;
use crate::storage::frame::{self, Damaged};
use crate::storage::header_fields::event_index::{EventIndex, SegmentId};

const KIND: u8 = b'd';
/// Position of the kind in a frame.
const KIND_AT: usize = 4;
/// Approximate number of blocks into which an [`Outline`] divides a shard that is stored as one object.
const OUTLINE_BLOCKS: usize = 32;

/// The object under the key of a segment, in memory.
#[derive(Clone, Debug)]
pub(crate) enum StoredSegment {
    Whole(Arc<Segment>),
    Divided(Arc<Directory>),
}

/// Says which block of a segment has a term.
#[derive(Debug)]
pub(crate) struct Directory {
    pub(crate) id: SegmentId,
    pub(crate) always: RoaringBitmap,
    /// The blocks, in the order of their hashes. There is at least one.
    blocks: Vec<Block>,
}

/// What a process remembers of a whole segment for longer than the segment itself. It is computed, and never stored.
#[derive(Debug)]
pub(crate) struct Outline {
    pub(crate) filter: Filter,
    /// Byte ranges within a shard that is stored as one object, so that a lookup can load one block instead of the
    /// whole shard.
    pub(crate) directory: Option<Directory>,
}

/// Consecutive terms of a segment.
#[derive(Clone, Debug)]
pub(crate) struct Block {
    /// Hash of the last term of the block before, or 0.
    pub(crate) hash_before: u64,
    pub(crate) last_hash: u64,
    /// Byte range of this block within its object.
    pub(crate) bytes: Range<u64>,
    crc: u32,
}

/// The two objects of a divided segment.
#[derive(Debug)]
pub(crate) struct DividedSegment {
    pub(crate) directory: Bytes,
    pub(crate) blocks: Bytes,
}

impl StoredSegment {
    /// Reads the stored form, and checks that it is this segment of this index. Only a whole segment has an outline.
    pub(crate) fn decode(
        bytes: &Bytes,
        index: EventIndex,
        id: SegmentId,
    ) -> Result<(Self, Option<Outline>), Damaged> {
        if bytes.get(KIND_AT) != Some(&KIND) {
            let (segment, filter) = Segment::decode(bytes, index, id)?;
            let directory = if id.span.level > index.whole_level {
                Directory::of_whole(&segment, bytes.len())
            } else {
                None
            };
            let outline = Outline { filter, directory };
            return Ok((Self::Whole(Arc::new(segment)), Some(outline)));
        }
        let (always, rest) = open(KIND, bytes, index, id)?;
        let blocks = parse_blocks(&rest).ok_or_else(malformed)?;
        Ok((
            Self::Divided(Arc::new(Directory { id, always, blocks })),
            None,
        ))
    }

    pub(crate) fn id(&self) -> SegmentId {
        match self {
            Self::Whole(segment) => segment.id,
            Self::Divided(directory) => directory.id,
        }
    }

    /// The records that are a candidate for every query.
    pub(crate) fn always(&self) -> &RoaringBitmap {
        match self {
            Self::Whole(segment) => &segment.always,
            Self::Divided(directory) => &directory.always,
        }
    }

    /// Size in memory.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Whole(segment) => segment.bytes(),
            Self::Divided(directory) => directory.bytes(),
        }
    }
}

impl Outline {
    /// Size in memory.
    pub(crate) fn bytes(&self) -> usize {
        self.filter.bytes() + self.directory.as_ref().map_or(0, Directory::bytes)
    }
}

/// Divides stored terms, which begin at byte `start` of their object. `None` if there are none, or if they are malformed.
fn divide(mut rest: &[u8], mut start: u64, bytes_target: usize) -> Option<Vec<Block>> {
    let mut blocks = Vec::new();
    let mut last_hash = 0u64;
    while !rest.is_empty() {
        let from_start = rest;
        let hash_before = last_hash;
        while !rest.is_empty() && from_start.len() - rest.len() < bytes_target {
            last_hash = last_hash.checked_add(take_varint(&mut rest)?)?;
            skip_positions(&mut rest)?;
        }
        let terms = from_start.get(..from_start.len() - rest.len())?;
        let end = start + terms.len() as u64;
        blocks.push(Block {
            hash_before,
            last_hash,
            bytes: start..end,
            crc: crc32c::crc32c(terms),
        });
        start = end;
    }
    (!blocks.is_empty()).then_some(blocks)
}

fn parse_blocks(mut rest: &[u8]) -> Option<Vec<Block>> {
    let mut blocks: Vec<Block> = Vec::new();
    while !rest.is_empty() {
        let hash_before = blocks.last().map_or(0, |before| before.last_hash);
        let start = blocks.last().map_or(0, |before| before.bytes.end);
        let last_hash = hash_before.checked_add(take_varint(&mut rest)?)?;
        let end = start.checked_add(take_varint(&mut rest)?)?;
        let crc = u32::try_from(take_varint(&mut rest)?).ok()?;
        blocks.push(Block {
            hash_before,
            last_hash,
            bytes: start..end,
            crc,
        });
    }
    (!blocks.is_empty()).then_some(blocks)
}

impl DividedSegment {
    /// Divides the stored form of a segment. `None` unless that is an intact, whole segment with terms, and too large.
    pub(crate) fn of(whole: &Bytes, index: EventIndex, id: SegmentId) -> Option<Self> {
        let sizes = index.sizes();
        if whole.len() <= sizes.segment_bytes_max {
            return None;
        }
        let (always, blocks) = open(segment::KIND, whole, index, id).ok()?;
        let mut out = head(index, id);
        put_positions(&mut out, always.iter());
        for block in divide(&blocks, 0, sizes.block_bytes_target)? {
            let hash_delta = block.last_hash - block.hash_before;
            let length = block.bytes.end - block.bytes.start;
            for number in [hash_delta, length, block.crc.into()] {
                encode_varint(number, &mut out);
            }
        }
        Some(Self {
            directory: frame::seal_as(KIND, &out),
            blocks,
        })
    }
}

impl Directory {
    /// Blocks within the object of a whole segment, which has this size and ends with the terms.
    fn of_whole(segment: &Segment, object_bytes: usize) -> Option<Self> {
        let terms = &segment.terms;
        let start = object_bytes.checked_sub(terms.len())? as u64;
        Some(Self {
            id: segment.id,
            always: segment.always.clone(),
            blocks: divide(terms, start, terms.len().div_ceil(OUTLINE_BLOCKS))?,
        })
    }

    /// Size in memory.
    fn bytes(&self) -> usize {
        size_of_val(&*self.blocks) + self.always.serialized_size()
    }

    /// Size of the object with the blocks.
    pub(crate) fn object_bytes(&self) -> u64 {
        self.blocks.last().map_or(0, |last| last.bytes.end)
    }

    /// Copies one of the blocks of an outline from its segment.
    pub(crate) fn copy_block(&self, block: &Block, whole: &Segment) -> Option<Segment> {
        block.decode(self.id, &whole.terms, self.blocks.first()?.bytes.start)
    }

    /// The block that can have a term.
    pub(crate) fn block_with(&self, hash: u64) -> Option<&Block> {
        self.blocks_with(&(hash..hash + 1)).first()
    }

    /// The blocks that can have terms with these hashes. They are none if the segment has no hash that is as large.
    pub(crate) fn blocks_with(&self, hashes: &Range<u64>) -> &[Block] {
        let first = self
            .blocks
            .partition_point(|block| block.last_hash < hashes.start);
        let last = self
            .blocks
            .partition_point(|block| block.last_hash < hashes.end - 1);
        self.blocks
            .get(first..self.blocks.len().min(last + 1))
            .unwrap_or_default()
    }
}

impl Block {
    /// Checks and reads this block of a segment. `part` is a part of the object with the blocks, which begins at byte `from`.
    pub(crate) fn decode(&self, id: SegmentId, part: &[u8], from: u64) -> Option<Segment> {
        let start = usize::try_from(self.bytes.start.checked_sub(from)?).ok()?;
        let end = usize::try_from(self.bytes.end - from).ok()?;
        let terms = part
            .get(start..end)
            .filter(|terms| crc32c::crc32c(terms) == self.crc)?;
        Segment::parse(id, self.hash_before, terms).map(|(segment, _)| segment)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::format::events::segment::Entries;
    use crate::types::query::Terms;

    /// A whole segment of eight events with nine tags each. One of them is lost.
    fn example(index: EventIndex) -> (SegmentId, Bytes) {
        let span = index.span(1, 8);
        let mut entries = Entries::new(span);
        for position in span.start..span.end {
            let tags: Vec<_> = (0..9).map(|n| (position * 4 + n).to_string()).collect();
            let tags = tags.iter().map(String::as_bytes).collect();
            entries.add_event(
                position,
                &Terms {
                    tags,
                    is_lost: position == 10,
                    ..Terms::default()
                },
            );
        }
        entries.encode(index, index.segments(span)).remove(0)
    }

    fn directory(divided: &DividedSegment, index: EventIndex, id: SegmentId) -> Arc<Directory> {
        match StoredSegment::decode(&divided.directory, index, id).unwrap() {
            (StoredSegment::Divided(directory), None) => directory,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn one_block_answers_for_a_hash_as_the_whole_segment_does() {
        let index = EventIndex::tiny(0);
        let (id, bytes) = example(index);
        let (whole, _) = Segment::decode(&bytes, index, id).unwrap();
        let divided = DividedSegment::of(&bytes, index, id).unwrap();
        let directory = directory(&divided, index, id);
        assert!(directory.blocks.len() > 4);
        assert!(directory.always.iter().eq([2]));
        let mut hashes = vec![0];
        whole.for_each(|hash, _| hashes.extend([hash - 1, hash, hash + 1]));
        for hash in hashes {
            let found = match directory.blocks_with(&(hash..hash + 1)) {
                [] => RoaringBitmap::new(),
                [block] => block
                    .decode(id, &divided.blocks, 0)
                    .unwrap()
                    .positions(hash),
                several => panic!("{several:?}"),
            };
            assert_eq!(found, whole.positions(hash));
        }
        assert!(DividedSegment::of(&divided.directory, index, id).is_none());
    }

    #[test]
    fn a_directory_or_block_that_is_cut_flipped_or_in_another_place_is_damaged() {
        let index = EventIndex::tiny(0);
        let (id, bytes) = example(index);
        let divided = DividedSegment::of(&bytes, index, id).unwrap();
        let directory = directory(&divided, index, id);
        let flipped = |bytes: &Bytes, at: usize| {
            let mut flipped = bytes.to_vec();
            flipped[at] ^= 1;
            Bytes::from(flipped)
        };
        assert!(StoredSegment::decode(&divided.directory, index.renewed(), id).is_err());
        assert!(
            Segment::decode(&divided.directory, index, id).is_err(),
            "a directory is no whole segment"
        );
        for at in 0..divided.directory.len() {
            assert!(StoredSegment::decode(&flipped(&divided.directory, at), index, id).is_err());
            assert!(StoredSegment::decode(&divided.directory.slice(..at), index, id).is_err());
        }
        let is_damaged = |part: &[u8]| {
            directory
                .blocks
                .iter()
                .any(|block| block.decode(id, part, 0).is_none())
        };
        assert!(!is_damaged(&divided.blocks));
        for at in 0..divided.blocks.len() {
            assert!(is_damaged(&flipped(&divided.blocks, at)) && is_damaged(&divided.blocks[..at]));
        }
    }
}
