//! Segments of an event index: the positions of each term in a range (*pure*).
//!
//! ```text
//! segment   := frame( index-id(16)  start  level  shard  always:positions  (hash-delta positions)* )
//! positions := count  position-delta*                      up to 64 positions
//!            | count  length  roaring-bitmap               more
//! ```
//! Numbers are protobuf varints, and positions count from `start`. A term is a type, tag, id or stream; terms are sorted by their
//! hashes. `always` has the records that are a candidate for every query, and is repeated in each shard.
//!
//! [`Entries`] builds a segment, [`Segment`] looks terms up, and [`Filter`] rules terms out without the segment. A
//! segment only names candidates, which a search checks against the records. So a hash collision costs a read, but an
//! omitted position would hide an event (I-33). See `docs/design/events.md`.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{BufMut, Bytes};
use prost::encoding::encode_varint;
use roaring::RoaringBitmap;

use crate::storage::format::record::{take_field, take_varint};
use crate::storage::frame::{self, Damaged};
use crate::storage::header_fields::event_index::{EventIndex, HASH_BITS, SegmentId, Span};
use crate::types::hash::short_hash;
use crate::types::limits::EVENT_TAGS_MAX;
use crate::types::query::Terms;

pub(crate) const KIND: u8 = b'e';
/// Most positions of a term that are stored as a list. More become a Roaring bitmap.
const LISTED_MAX: usize = 64;
/// Terms from one entry of the directory in memory to the next.
const TERMS_PER_MARK: usize = 16;
const POSITION_BITS: u32 = u64::BITS - HASH_BITS;
/// Terms in each word of a filter, which gives about one false positive in 150.
const TERMS_PER_WORD: usize = 4;

/// Kind of a term. Its number is part of the hash.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Term {
    Type = 1,
    Tag = 2,
    Id = 3,
    Stream = 4,
    BareReference = 5,
}

impl Term {
    pub(crate) fn hash(self, value: &[u8]) -> u64 {
        short_hash(&[&[self as u8], value]) >> POSITION_BITS
    }
}

/// The terms of some records of a span, in any order.
#[derive(Debug)]
pub(crate) struct Entries {
    span: Span,
    /// Terms of smaller segments are added only if they have one of these hashes.
    hashes: Range<u64>,
    /// Hashes in the upper bits, positions in the lower ones.
    packed: Vec<u64>,
    /// Further positions of some terms in `packed`, by hash. A type can have millions, which take a bit each here.
    popular: BTreeMap<u64, RoaringBitmap>,
    always: RoaringBitmap,
}

impl Entries {
    pub(crate) fn new(span: Span) -> Self {
        Self::within(span, 0..1 << HASH_BITS)
    }

    /// Entries for a merge that writes only the terms with these hashes.
    pub(crate) fn within(span: Span, hashes: Range<u64>) -> Self {
        Self {
            span,
            hashes,
            packed: Vec::new(),
            popular: BTreeMap::new(),
            always: RoaringBitmap::new(),
        }
    }

    /// Size in memory.
    pub(crate) fn bytes(&self) -> usize {
        self.packed.len() * size_of::<u64>()
            + self
                .popular
                .values()
                .map(RoaringBitmap::serialized_size)
                .sum::<usize>()
    }

    fn offset(&self, position: u64) -> u32 {
        u32::try_from(position - self.span.start).expect("a span has fewer than 2^24 positions")
    }

    pub(crate) fn add_event(&mut self, position: u64, terms: &Terms<'_>) {
        let offset = self.offset(position);
        match hashes(terms) {
            Some(hashes) => self
                .packed
                .extend(hashes.map(|hash| hash << POSITION_BITS | u64::from(offset))),
            None => self.always.extend([offset]),
        }
    }

    /// Adds the records of a smaller span that are a candidate for every query.
    pub(crate) fn add_always(&mut self, span: Span, always: &RoaringBitmap) {
        let shift = self.offset(span.start);
        self.always
            .extend(always.iter().map(|offset| offset + shift));
    }

    /// Adds the terms of a segment of a smaller span, or of one of its blocks.
    pub(crate) fn add_segment(&mut self, segment: &Segment) {
        let shift = self.offset(segment.id.span.start);
        let mut last_hash = 0;
        let mut count = 0;
        segment.for_each(|hash, offset| {
            if !self.hashes.contains(&hash) {
                return;
            }
            count = if hash == last_hash { count + 1 } else { 1 };
            last_hash = hash;
            if count > LISTED_MAX {
                self.popular.entry(hash).or_default().insert(offset + shift);
            } else {
                self.packed
                    .push(hash << POSITION_BITS | u64::from(offset + shift));
            }
        });
    }

    /// The stored form of these shards. They must have all terms that were added.
    pub(crate) fn encode(
        mut self,
        index: EventIndex,
        shards: impl Iterator<Item = SegmentId>,
    ) -> Vec<(SegmentId, Bytes)> {
        self.packed.sort_unstable();
        // An event may have a tag twice.
        self.packed.dedup();
        let mut terms = self
            .packed
            .chunk_by(|a, b| a >> POSITION_BITS == b >> POSITION_BITS)
            .peekable();
        let hash_of = |term: &[u64]| term.first().map_or(0, |packed| packed >> POSITION_BITS);
        let encode = |id: SegmentId| {
            let mut out = head(index, id);
            let mut last = 0;
            put_positions(&mut out, self.always.iter());
            while let Some(term) =
                terms.next_if(|term| index.segment_of(id.span, hash_of(term)) == id)
            {
                encode_varint(
                    hash_of(term) - std::mem::replace(&mut last, hash_of(term)),
                    &mut out,
                );
                let offsets = term
                    .iter()
                    .map(|packed| u32::try_from(packed & ((1 << POSITION_BITS) - 1)).unwrap_or(0));
                match self.popular.remove(&hash_of(term)) {
                    Some(further) => {
                        put_positions(
                            &mut out,
                            (further | RoaringBitmap::from_iter(offsets)).iter(),
                        );
                    }
                    None => put_positions(&mut out, offsets),
                }
            }
            (id, out)
        };
        let payloads: Vec<_> = shards.map(encode).collect();
        assert!(
            terms.next().is_none(),
            "every term belongs to one of the shards"
        );
        // Sealing copies the payloads, so free the memory of the entries first.
        drop(self);
        payloads
            .into_iter()
            .map(|(id, payload)| (id, frame::seal_as(KIND, &payload)))
            .collect()
    }
}

/// The hashes of an event's terms, or `None` if it is a candidate for every query. That applies to a lost record, and
/// to one with more tags than an event may have, so that segments stay small.
pub(crate) fn hashes<'a>(terms: &'a Terms<'_>) -> Option<impl Iterator<Item = u64> + 'a> {
    let bare = terms.is_bare_reference.then_some(&[][..]);
    let single = [
        (Term::Type, terms.event_type),
        (Term::Id, terms.id),
        (Term::Stream, terms.stream),
        (Term::BareReference, bare),
    ];
    let all = single
        .into_iter()
        .filter_map(|(term, value)| Some(term.hash(value?)));
    (!terms.is_lost && terms.tags.len() <= EVENT_TAGS_MAX)
        .then(|| all.chain(terms.tags.iter().map(|tag| Term::Tag.hash(tag))))
}

/// Start of the payload, which names the place of a segment.
pub(crate) fn head(index: EventIndex, SegmentId { span, shard }: SegmentId) -> Vec<u8> {
    let mut out = index.id.as_bytes().to_vec();
    for number in [span.start, span.level.cast_unsigned().into(), shard.into()] {
        encode_varint(number, &mut out);
    }
    out
}

/// Writes ascending positions.
pub(crate) fn put_positions(out: &mut Vec<u8>, offsets: impl ExactSizeIterator<Item = u32>) {
    encode_varint(offsets.len() as u64, out);
    if offsets.len() <= LISTED_MAX {
        let mut last = 0;
        return offsets.for_each(|offset| {
            encode_varint((offset - std::mem::replace(&mut last, offset)).into(), out);
        });
    }
    let bitmap = RoaringBitmap::from_sorted_iter(offsets).expect("the positions ascend");
    encode_varint(bitmap.serialized_size() as u64, out);
    bitmap
        .serialize_into(out.writer())
        .expect("a growing buffer has room");
}

/// Reads the positions of a term, and passes them to `each` in order.
fn take_positions(rest: &mut &[u8], mut each: impl FnMut(u32)) -> Option<()> {
    let count = take_varint(rest)?;
    if count > LISTED_MAX as u64 {
        RoaringBitmap::deserialize_from(take_field(rest)?)
            .ok()?
            .iter()
            .for_each(each);
        return Some(());
    }
    let mut offset = 0u32;
    for _ in 0..count {
        offset = offset.checked_add(u32::try_from(take_varint(rest)?).ok()?)?;
        each(offset);
    }
    Some(())
}

/// Reads the positions of a term as a set.
fn take_set(rest: &mut &[u8]) -> Option<RoaringBitmap> {
    let mut after_count = *rest;
    if take_varint(&mut after_count)? > LISTED_MAX as u64 {
        *rest = after_count;
        return RoaringBitmap::deserialize_from(take_field(rest)?).ok();
    }
    let mut set = RoaringBitmap::new();
    take_positions(rest, |offset| set.extend([offset]))?;
    Some(set)
}

/// Checks the frame of a stored object and that it belongs to this place. Returns `always`, and the bytes after it.
pub(crate) fn open(
    kind: u8,
    bytes: &Bytes,
    index: EventIndex,
    id: SegmentId,
) -> Result<(RoaringBitmap, Bytes), Damaged> {
    let payload = frame::open_as(kind, "segment", bytes)?.payload;
    let rest = payload.strip_prefix(&*head(index, id));
    let mut rest = rest.ok_or_else(|| Damaged::new("segment", "it belongs to another place"))?;
    let always =
        take_set(&mut rest).filter(|always| always.max().is_none_or(|last| is_in_span(id, last)));
    Ok((always.ok_or_else(malformed)?, payload.slice_ref(rest)))
}

pub(crate) fn malformed() -> Damaged {
    Damaged::new("segment", "its terms are malformed")
}

fn is_in_span(id: SegmentId, offset: u32) -> bool {
    u64::from(offset) < id.span.end - id.span.start
}

pub(crate) fn skip_positions(rest: &mut &[u8]) -> Option<()> {
    match take_varint(rest)? {
        count if count > LISTED_MAX as u64 => take_field(rest).map(drop),
        count => (0..count).try_for_each(|_| take_varint(rest).map(drop)),
    }
}

/// A whole segment or one block in memory. Its stored form was checked, so lookups cannot fail.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) id: SegmentId,
    pub(crate) always: RoaringBitmap,
    /// Stored form of the terms.
    pub(crate) terms: Bytes,
    /// A sparse index into `terms`: for every [`TERMS_PER_MARK`] terms, the hash of the preceding term and the byte
    /// offset.
    marks: Vec<(u64, usize)>,
}

/// A Bloom filter of a segment's terms. It has a tenth to a fifth of the segment's size, and stays in memory longer.
#[derive(Debug)]
pub(crate) struct Filter {
    words: Vec<u64>,
    pub(crate) always: RoaringBitmap,
}

impl Segment {
    /// Reads the stored form, and checks that it is this segment of this index.
    pub(crate) fn decode(
        bytes: &Bytes,
        index: EventIndex,
        id: SegmentId,
    ) -> Result<(Self, Filter), Damaged> {
        let (always, terms) = open(KIND, bytes, index, id)?;
        let (segment, filter) = Self::parse(id, 0, &terms).ok_or_else(malformed)?;
        Ok((
            Self {
                always: always.clone(),
                ..segment
            },
            Filter { always, ..filter },
        ))
    }

    /// Reads stored terms that follow the one with this hash. `always` stays empty.
    pub(crate) fn parse(id: SegmentId, mut hash: u64, mut rest: &[u8]) -> Option<(Self, Filter)> {
        // A copy, because a slice may keep a larger response in memory.
        let terms = Bytes::copy_from_slice(rest);
        let mut marks = Vec::new();
        let mut hashes = Vec::new();
        let mut highest = 0;
        while !rest.is_empty() {
            if hashes.len() % TERMS_PER_MARK == 0 {
                marks.push((hash, terms.len() - rest.len()));
            }
            hash = hash.checked_add(take_varint(&mut rest)?)?;
            take_positions(&mut rest, |offset| highest = highest.max(offset))?;
            hashes.push(hash);
        }
        marks.shrink_to_fit();
        let words = vec![0; hashes.len() / TERMS_PER_WORD + 1];
        let mut filter = Filter {
            words,
            always: RoaringBitmap::new(),
        };
        for hash in hashes {
            let (word, bits) = filter.bits(hash);
            *filter.words.get_mut(word)? |= bits;
        }
        is_in_span(id, highest).then_some((
            Self {
                id,
                always: RoaringBitmap::new(),
                terms,
                marks,
            },
            filter,
        ))
    }

    /// The positions of a term, counted from the start of the span.
    pub(crate) fn positions(&self, wanted: u64) -> RoaringBitmap {
        let find = || {
            let mark = self
                .marks
                .partition_point(|(before, _)| *before < wanted)
                .saturating_sub(1);
            let (mut hash, offset) = *self.marks.get(mark)?;
            let mut rest = self.terms.get(offset..)?;
            loop {
                hash += take_varint(&mut rest)?;
                if hash == wanted {
                    return take_set(&mut rest);
                }
                if hash > wanted {
                    return None;
                }
                skip_positions(&mut rest)?;
            }
        };
        find().unwrap_or_default()
    }

    /// Passes the hash of each term and each of its positions to `each`.
    pub(crate) fn for_each(&self, mut each: impl FnMut(u64, u32)) {
        let mut rest = &*self.terms;
        let mut hash = self.marks.first().map_or(0, |(before, _)| *before);
        while let Some(delta) = take_varint(&mut rest) {
            hash += delta;
            take_positions(&mut rest, |offset| each(hash, offset));
        }
    }

    /// Size in memory.
    pub(crate) fn bytes(&self) -> usize {
        self.terms.len()
            + self.marks.len() * size_of::<(u64, usize)>()
            + self.always.serialized_size()
    }
}

impl Filter {
    /// The index of the Bloom filter's word for a term, and a mask of up to five bits in that word.
    fn bits(&self, hash: u64) -> (usize, u64) {
        // The terms of a shard share the upper bits of their hashes, so Fibonacci hashing spreads them over the words.
        let mixed = hash.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let word = usize::try_from(((mixed >> 32) * self.words.len() as u64) >> 32).unwrap_or(0);
        (
            word,
            (0..5).fold(0, |bits, n| bits | 1 << ((hash >> (6 * n)) & 63)),
        )
    }

    pub(crate) fn may_have(&self, hash: u64) -> bool {
        let (word, bits) = self.bits(hash);
        self.words.get(word).is_none_or(|word| word & bits == bits)
    }

    /// Size in memory.
    pub(crate) fn bytes(&self) -> usize {
        self.words.len() * size_of::<u64>() + self.always.serialized_size()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A segment of 1,024 events. Each has its own id, every third the tag `third`, and one is lost.
    fn example(index: EventIndex) -> (SegmentId, Bytes) {
        let span = index.span(1, 2_048);
        let mut entries = Entries::new(span);
        for position in span.start..span.end {
            let id = position.to_string();
            let tags = if position % 3 == 0 {
                vec![&b"third"[..]; 2]
            } else {
                Vec::new()
            };
            entries.add_event(
                position,
                &Terms {
                    id: Some(id.as_bytes()),
                    tags,
                    is_lost: position == 2_050,
                    ..Terms::default()
                },
            );
        }
        entries.encode(index, index.segments(span)).remove(0)
    }

    #[test]
    fn a_segment_has_the_positions_of_each_term_and_its_filter_few_others() {
        let index = EventIndex::new(0);
        let (id, bytes) = example(index);
        let (segment, filter) = Segment::decode(&bytes, index, id).unwrap();
        assert_eq!(segment.always.iter().collect::<Vec<_>>(), [2]);
        assert!(
            segment
                .positions(Term::Tag.hash(b"third"))
                .iter()
                .eq((1..1_024).step_by(3))
        );
        let hash = |position: u32| Term::Id.hash(position.to_string().as_bytes());
        for offset in (0..1_024).filter(|offset| *offset != 2) {
            assert!(
                filter.may_have(hash(2_048 + offset))
                    && segment.positions(hash(2_048 + offset)).iter().eq([offset])
            );
        }
        assert!((0..2_000).all(|other| segment.positions(hash(other)).is_empty()));
        assert!(
            (0..2_000)
                .filter(|other| filter.may_have(hash(*other)))
                .count()
                < 40
        );
    }

    #[test]
    fn a_merge_equals_a_segment_of_the_events_and_needs_little_memory_for_a_popular_term() {
        let index = EventIndex::new(0);
        let of_events = |span: Span| {
            let mut entries = Entries::new(span);
            for position in span.start..span.end {
                // The first tag is popular in one child only, and the second in none, but in all together.
                let tags = [
                    (&b"early"[..], position < 4_100),
                    (b"spread", position % 64 == 0),
                ];
                let tags = tags
                    .into_iter()
                    .filter_map(|(tag, has_it)| has_it.then_some(tag))
                    .collect();
                entries.add_event(
                    position,
                    &Terms {
                        event_type: Some(b"all"),
                        tags,
                        ..Terms::default()
                    },
                );
            }
            entries
        };
        let span = index.span(3, 0);
        let mut merged = Entries::new(span);
        for child in span.children() {
            let (id, bytes) = of_events(child)
                .encode(index, index.segments(child))
                .remove(0);
            merged.add_segment(&Segment::decode(&bytes, index, id).unwrap().0);
        }
        assert!(
            merged.bytes() * 5 < of_events(span).bytes(),
            "{} bytes",
            merged.bytes()
        );
        assert_eq!(
            merged.encode(index, index.segments(span)),
            of_events(span).encode(index, index.segments(span))
        );
    }

    #[test]
    fn a_segment_that_is_cut_flipped_or_in_another_place_is_damaged() {
        let index = EventIndex::new(0);
        let (id, bytes) = example(index);
        assert!(Segment::decode(&bytes, index.renewed(), id).is_err());
        assert!(
            Segment::decode(
                &bytes,
                index,
                SegmentId {
                    span: index.span(1, 0),
                    shard: 0
                }
            )
            .is_err()
        );
        for at in (0..bytes.len()).step_by(37) {
            let mut flipped = bytes.to_vec();
            flipped[at] ^= 4;
            assert!(
                Segment::decode(&flipped.into(), index, id).is_err()
                    && Segment::decode(&bytes.slice(..at), index, id).is_err()
            );
        }
    }
}
