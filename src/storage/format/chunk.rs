//! Chunks: immutable objects that hold records (*pure*).
//!
//! Records that do not fit into the manifest are stored in chunks. Each block has its own checksum, so a read can fetch
//! and verify a part with a range GET. A chunk is uploaded before the commit that names it. After a crash between the
//! two it is an orphan, which no reader sees and the sweeper removes.
//!
//! ```text
//! chunk   := "LEATCHK1"  block*  footer  trailer
//! block   := run  CRC32C(4, little endian)                 about 64 KiB; a larger record has a block of its own
//! footer  := incarnation(16)  block-count  (count length first-ts ts-span)*  commit-count  (count arrival-delta)*
//!            CRC32C of the checksums of all blocks(4)
//! trailer := footer-length(4)  CRC32C of the footer(4)  "LEATEND1"
//! ```
//! Records are numbered from 0 within the chunk; the ref that names the chunk gives their sequence numbers. The footer
//! lists the records, position and timestamps of each block, and the arrival time of each original commit. A read that
//! needs a damaged block fails; it never returns wrong bytes.
//!
//! The footer depends on all records, and the ref has its checksum. So a read notices if another chunk of the stream is in
//! the place of this one. Chunks of writer versions before 4 lack the last field of the footer, and their refs the checksum.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::encoding::encode_varint;

use crate::storage::format::index::{Ref, Target};
use crate::storage::format::record::{RunWriter, StampedRecord, decode_run, get_varint};
use crate::storage::format::tail::InlineCommit;
use crate::storage::ranges::{check_at_most, check_numbers};
use crate::storage::{frame::Damaged, key::DataClass};
use crate::types::{id::Incarnation, limits::BLOCK_BYTES_TARGET, record::Header};

pub(super) const HEAD: &[u8; 8] = b"LEATCHK1";
const END: &[u8; 8] = b"LEATEND1";
pub(super) const CRC_BYTES: usize = 4;
pub(super) const TRAILER_BYTES: usize = 16;

/// A block, as the footer describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Block {
    /// Index of the first record within the chunk.
    pub(crate) first: u64,
    /// Number of records, at least 1.
    pub(crate) count: u64,
    /// Position in the object.
    pub at: u64,
    /// Size in bytes, with the checksum.
    pub len: u64,
    /// Timestamp of the first record.
    pub(crate) first_timestamp: u64,
    /// Timestamp of the last record.
    pub(crate) last_timestamp: u64,
}

impl Block {
    /// Range of bytes in the object.
    #[must_use]
    pub(crate) fn range(&self) -> Range<u64> {
        self.at..self.at + self.len
    }
}

/// Footer of a chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Footer {
    /// Incarnation of the stream that wrote the chunk.
    pub(crate) incarnation: Incarnation,
    /// Blocks in order.
    pub(crate) blocks: Vec<Block>,
    /// Index of the first record and arrival time of each original commit, in order.
    pub commits: Vec<(u64, u64)>,
}

/// Writes a chunk.
#[derive(Debug)]
pub struct ChunkWriter {
    out: BytesMut,
    run: RunWriter,
    run_timestamps: (u64, u64),
    footer: Footer,
    count: u64,
    /// Checksum of the checksums of all blocks.
    blocks_crc: u32,
}

/// An encoded chunk.
#[derive(Clone, Debug)]
pub struct Encoded {
    /// Content of the object.
    pub bytes: Bytes,
    /// Position of the footer.
    pub footer_at: u64,
    /// Checksum of the footer.
    pub footer_crc: u32,
    /// Number of records.
    pub(crate) count: u64,
}

impl Encoded {
    /// Refers to the whole chunk, stored in this class.
    #[must_use]
    pub(crate) fn target(&self, class: DataClass) -> Target {
        let bytes = self.bytes.len() as u64;
        let footer_at = self.footer_at;
        let footer_crc = Some(self.footer_crc);
        Target::Chunk {
            class,
            first: 0,
            footer_at,
            footer_crc,
            bytes,
            writer: None,
        }
    }
}

impl ChunkWriter {
    /// An empty chunk for this incarnation of a stream.
    #[must_use]
    pub fn new(incarnation: Incarnation) -> Self {
        let mut out = BytesMut::new();
        out.put_slice(HEAD);
        let footer = Footer {
            incarnation,
            blocks: Vec::new(),
            commits: Vec::new(),
        };
        Self {
            out,
            run: RunWriter::default(),
            run_timestamps: (0, 0),
            footer,
            count: 0,
            blocks_crc: 0,
        }
    }

    /// Begins a commit. The arrival time must not be before that of the last one.
    pub fn begin_commit(&mut self, arrival_ms: u64) {
        self.footer.commits.push((self.count, arrival_ms));
    }

    /// Begins a commit, unless the last one has this arrival time.
    pub(crate) fn continue_at(&mut self, arrival_ms: u64) {
        if self
            .footer
            .commits
            .last()
            .is_none_or(|(_, last_ms)| *last_ms != arrival_ms)
        {
            self.begin_commit(arrival_ms);
        }
    }

    /// Adds a record. Its timestamp must not be below the last one.
    pub fn push(&mut self, timestamp: u64, headers: &[Header], body: &Bytes) {
        if self.run.is_empty() {
            self.run_timestamps.0 = timestamp;
        }
        self.run.push(timestamp, headers, body);
        self.run_timestamps.1 = timestamp;
        self.count += 1;
        if self.run.len() >= BLOCK_BYTES_TARGET {
            self.close_block();
        }
    }

    /// Adds a commit of an inline tail without decoding it. Yields the timestamp of its first record.
    pub(crate) fn push_commit(&mut self, commit: &InlineCommit) -> Result<u64, Damaged> {
        self.begin_commit(commit.arrival_ms);
        let is_new_block = self.run.is_empty();
        let first = self
            .run
            .push_run(&commit.run, commit.count, commit.last_timestamp)?;
        if first < self.run_timestamps.1 {
            return Err(Damaged::new("run", "timestamps decrease"));
        }
        if is_new_block {
            self.run_timestamps.0 = first;
        }
        self.run_timestamps.1 = commit.last_timestamp;
        self.count += commit.count;
        if self.run.len() >= BLOCK_BYTES_TARGET {
            self.close_block();
        }
        Ok(first)
    }

    fn close_block(&mut self) {
        if self.run.is_empty() {
            return;
        }
        let run = std::mem::take(&mut self.run);
        let count = run.count();
        let at = self.out.len() as u64;
        let run = run.finish();
        self.out.put_slice(&run);
        let crc = crc32c::crc32c(&run).to_le_bytes();
        self.out.put_slice(&crc);
        self.blocks_crc = crc32c::crc32c_append(self.blocks_crc, &crc);
        self.footer.blocks.push(Block {
            first: self.count - count,
            count,
            at,
            len: (run.len() + CRC_BYTES) as u64,
            first_timestamp: self.run_timestamps.0,
            last_timestamp: self.run_timestamps.1,
        });
    }

    /// Writes the footer.
    #[must_use]
    pub fn finish(mut self) -> Encoded {
        self.close_block();
        let footer_at = self.out.len();
        self.footer.encode(&mut self.out);
        self.out.put_u32_le(self.blocks_crc);
        let footer = self
            .out
            .get(footer_at..)
            .expect("the footer was just written");
        let len = footer.len();
        let crc = crc32c::crc32c(footer);
        self.out
            .put_u32_le(u32::try_from(len).expect("a footer is far below 4 GiB"));
        self.out.put_u32_le(crc);
        self.out.put_slice(END);
        let footer_at = footer_at as u64;
        Encoded {
            bytes: self.out.freeze(),
            footer_at,
            footer_crc: crc,
            count: self.count,
        }
    }
}

impl Footer {
    fn encode(&self, out: &mut BytesMut) {
        out.put_slice(self.incarnation.as_bytes());
        encode_varint(self.blocks.len() as u64, out);
        let mut timestamp = 0u64;
        for block in &self.blocks {
            encode_varint(block.count, out);
            encode_varint(block.len, out);
            encode_varint(block.first_timestamp - timestamp, out);
            encode_varint(block.last_timestamp - block.first_timestamp, out);
            timestamp = block.last_timestamp;
        }
        encode_varint(self.commits.len() as u64, out);
        let mut first = 0u64;
        let mut arrival = 0u64;
        for (commit_first, commit_arrival) in &self.commits {
            encode_varint(commit_first - first, out);
            encode_varint(commit_arrival.saturating_sub(arrival), out);
            first = *commit_first;
            arrival = arrival.max(*commit_arrival);
        }
    }

    /// Reads the footer, given the end of the object from the footer's position on. `footer_crc` is the checksum in the
    /// ref.
    pub fn decode(
        bytes: &Bytes,
        incarnation: Incarnation,
        footer_crc: Option<u32>,
    ) -> Result<Self, Damaged> {
        let damaged = |why: &str| Damaged::new("chunk footer", why);
        let len = bytes
            .len()
            .checked_sub(TRAILER_BYTES)
            .ok_or_else(|| damaged("it is cut off"))?;
        let mut rest = bytes.slice(..len);
        let mut trailer = bytes.slice(len..);
        if trailer.get_u32_le() as usize != len {
            return Err(damaged("it is not at the position that its ref names"));
        }
        let crc = trailer.get_u32_le();
        if crc != crc32c::crc32c(&rest) || *trailer != *END {
            return Err(damaged("checksum mismatch"));
        }
        if footer_crc.is_some_and(|expected| expected != crc) {
            return Err(damaged("it belongs to another chunk"));
        }
        if rest.remaining() < Incarnation::BYTES
            || Incarnation::from_slice(&rest.split_to(Incarnation::BYTES)) != Some(incarnation)
        {
            return Err(damaged("it belongs to another stream"));
        }
        let blocks = Self::decode_blocks(&mut rest)?;
        let mut commits = Vec::new();
        let mut first = 0u64;
        let mut arrival = 0u64;
        for _ in 0..get_varint(&mut rest)? {
            first = first
                .checked_add(get_varint(&mut rest)?)
                .ok_or_else(|| damaged("overflow"))?;
            arrival = arrival
                .checked_add(get_varint(&mut rest)?)
                .ok_or_else(|| damaged("overflow"))?;
            commits.push((first, arrival));
        }
        check_numbers(&[
            ("the start of a commit", first),
            ("an arrival time", arrival),
        ])
        .map_err(|why| damaged(&why))?;
        // Older chunks lack the checksum of the blocks.
        if !matches!(rest.remaining(), 0 | CRC_BYTES) {
            return Err(damaged("it has an unexpected length"));
        }
        Ok(Self {
            incarnation,
            blocks,
            commits,
        })
    }

    /// Checks that the blocks lie before the footer, and have the first `records` records. A read would otherwise pass
    /// over the missing ones without an error.
    pub(crate) fn check_covers(&self, footer_at: u64, records: u64) -> Result<(), Damaged> {
        let damaged = |why| Damaged::new("chunk footer", why);
        let end = self.blocks.last().map_or(0, |block| block.range().end);
        check_at_most("the end of the blocks", end, footer_at).map_err(damaged)?;
        check_at_most("the end of the records in its ref", records, self.count()).map_err(damaged)
    }

    fn decode_blocks(rest: &mut Bytes) -> Result<Vec<Block>, Damaged> {
        let damaged = |why: &str| Damaged::new("chunk footer", why);
        let mut blocks = Vec::new();
        let mut first = 0u64;
        let mut at = HEAD.len() as u64;
        let mut timestamp = 0u64;
        for _ in 0..get_varint(rest)? {
            let count = get_varint(rest)?;
            let len = get_varint(rest)?;
            check_at_most("the number of records in a block", count, len)
                .map_err(|why| damaged(&why))?;
            let first_timestamp = timestamp.checked_add(get_varint(rest)?);
            let first_timestamp = first_timestamp.ok_or_else(|| damaged("timestamp overflow"))?;
            let last_timestamp = first_timestamp.checked_add(get_varint(rest)?);
            let last_timestamp = last_timestamp.ok_or_else(|| damaged("timestamp overflow"))?;
            blocks.push(Block {
                first,
                count,
                at,
                len,
                first_timestamp,
                last_timestamp,
            });
            first = first
                .checked_add(count)
                .ok_or_else(|| damaged("count overflow"))?;
            at = at
                .checked_add(len)
                .ok_or_else(|| damaged("position overflow"))?;
            timestamp = last_timestamp;
        }
        Ok(blocks)
    }

    /// Blocks that hold any of these records, with their index.
    pub fn blocks_of(&self, records: Range<u64>) -> impl Iterator<Item = (usize, &Block)> {
        let from = self
            .blocks
            .partition_point(move |block| block.first + block.count <= records.start);
        self.blocks
            .iter()
            .enumerate()
            .skip(from)
            .take_while(move |(_, b)| b.first < records.end)
    }

    /// Arrival time of a record.
    #[must_use]
    pub(crate) fn arrival_ms(&self, record: u64) -> u64 {
        let after = self.commits.partition_point(|(first, _)| *first <= record);
        after
            .checked_sub(1)
            .and_then(|at| self.commits.get(at))
            .map_or(0, |(_, arrival)| *arrival)
    }

    /// Index of the first record that arrived at or after this time, or the number of records if there is none.
    #[must_use]
    pub(crate) fn first_arrived_at(&self, arrival_ms: u64) -> u64 {
        let at = self
            .commits
            .partition_point(|(_, arrival)| *arrival < arrival_ms);
        self.commits
            .get(at)
            .map_or_else(|| self.count(), |(first, _)| *first)
    }

    /// Number of records.
    #[must_use]
    pub(crate) fn count(&self) -> u64 {
        self.blocks
            .last()
            .map_or(0, |block| block.first + block.count)
    }
}

/// Checks the checksum of a block and returns its run.
pub fn open_block(bytes: &Bytes) -> Result<Bytes, Damaged> {
    let len = bytes
        .len()
        .checked_sub(CRC_BYTES)
        .ok_or_else(|| Damaged::new("chunk block", "it is cut off"))?;
    let run = bytes.slice(..len);
    if bytes.slice(len..).get_u32_le() != crc32c::crc32c(&run) {
        return Err(Damaged::new("chunk block", "checksum mismatch"));
    }
    Ok(run)
}

/// Reads the records of a block.
pub fn decode_block(run: &Bytes, block: &Block) -> Result<Vec<StampedRecord>, Damaged> {
    decode_run(run, block.count)
}

/// Reads the records that a reference names from a whole chunk, and passes them to `each` with their arrival times. Neither
/// time is below the lower bound in the reference.
pub(crate) fn read_records(
    object: &Bytes,
    chunk: &Ref,
    incarnation: Incarnation,
    mut each: impl FnMut(u64, StampedRecord),
) -> Result<(), Damaged> {
    let damaged = |why: String| Damaged::new("chunk", why);
    let Target::Chunk {
        first,
        footer_at,
        footer_crc,
        ..
    } = chunk.target
    else {
        return Err(damaged("the reference names an index page".to_owned()));
    };
    let part = |from: u64, to: u64| {
        let from = usize::try_from(from).ok()?;
        let to = usize::try_from(to).ok()?;
        (from <= to && to <= object.len()).then(|| object.slice(from..to))
    };
    let too_short = || damaged("it is shorter than the index says".to_owned());
    let footer = part(footer_at, object.len() as u64).ok_or_else(too_short)?;
    let footer = Footer::decode(&footer, chunk.target.written_by(incarnation), footer_crc)?;
    let wanted = first..first + chunk.count;
    let mut count = 0;
    let mut last_timestamp = 0;
    for (_, block) in footer.blocks_of(wanted.clone()) {
        let bytes = part(block.range().start, block.range().end).ok_or_else(too_short)?;
        for (index, record) in (block.first..).zip(decode_block(&open_block(&bytes)?, block)?) {
            if wanted.contains(&index) {
                let timestamp = record.timestamp.max(chunk.timestamp_floor);
                if timestamp < last_timestamp {
                    return Err(damaged("timestamps decrease".to_owned()));
                }
                last_timestamp = timestamp;
                each(
                    footer.arrival_ms(index).max(chunk.first_arrival_ms),
                    StampedRecord {
                        timestamp,
                        ..record
                    },
                );
                count += 1;
            }
        }
    }
    if count == chunk.count {
        Ok(())
    } else {
        Err(damaged(format!(
            "it has {count} records instead of {}",
            chunk.count
        )))
    }
}

/// Whether an intact chunk has more records than its ref names, such as those of refused batches.
pub(crate) fn has_unnamed_records(object: &Bytes, chunk: &Ref, incarnation: Incarnation) -> bool {
    let Target::Chunk {
        footer_at,
        footer_crc,
        ..
    } = chunk.target
    else {
        return false;
    };
    let Some(at) = usize::try_from(footer_at)
        .ok()
        .filter(|at| *at <= object.len())
    else {
        return false;
    };
    Footer::decode(
        &object.slice(at..),
        chunk.target.written_by(incarnation),
        footer_crc,
    )
    .is_ok_and(|footer| footer.count() > chunk.count)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::record::tests::stamped_records;
    use super::*;

    fn encode(commits: &[(u64, Vec<StampedRecord>)], incarnation: Incarnation) -> Encoded {
        let mut writer = ChunkWriter::new(incarnation);
        for (arrival, records) in commits {
            writer.begin_commit(*arrival);
            for record in records {
                writer.push(record.timestamp, &record.headers, &record.body);
            }
        }
        writer.finish()
    }

    fn read_all(
        encoded: &Encoded,
        incarnation: Incarnation,
    ) -> Result<Vec<StampedRecord>, Damaged> {
        let at = usize::try_from(encoded.footer_at).expect("small");
        let footer = Footer::decode(
            &encoded.bytes.slice(at..),
            incarnation,
            Some(encoded.footer_crc),
        )?;
        let mut all = Vec::new();
        for (_, block) in footer.blocks_of(0..footer.count()) {
            let range = usize::try_from(block.at).expect("small")
                ..usize::try_from(block.at + block.len).expect("small");
            all.extend(decode_block(
                &open_block(&encoded.bytes.slice(range))?,
                block,
            )?);
        }
        Ok(all)
    }

    #[test]
    fn large_records_make_blocks_of_their_own() {
        let incarnation = Incarnation::fresh();
        let record = |n: u8| StampedRecord {
            timestamp: n.into(),
            headers: vec![],
            body: Bytes::from(vec![n; 50_000]),
        };
        let commits = vec![
            (5, (0..3).map(record).collect()),
            (9, (3..7).map(record).collect()),
        ];
        let encoded = encode(&commits, incarnation);
        assert_eq!(encoded.count, 7);
        let at = usize::try_from(encoded.footer_at).expect("small");
        let footer = Footer::decode(&encoded.bytes.slice(at..), incarnation, None).expect("whole");
        assert_eq!(footer.blocks.len(), 4);
        assert_eq!(
            (
                footer.arrival_ms(2),
                footer.arrival_ms(3),
                footer.arrival_ms(6)
            ),
            (5, 9, 9)
        );
        assert_eq!(
            (
                footer.first_arrived_at(0),
                footer.first_arrived_at(6),
                footer.first_arrived_at(10)
            ),
            (0, 3, 7)
        );
        assert_eq!(
            footer
                .blocks_of(1..2)
                .map(|(index, _)| index)
                .collect::<Vec<_>>(),
            [0]
        );
        assert_eq!(
            footer
                .blocks_of(1..3)
                .map(|(index, _)| index)
                .collect::<Vec<_>>(),
            [0, 1]
        );
        let all: Vec<_> = commits
            .into_iter()
            .flat_map(|(_, records)| records)
            .collect();
        assert_eq!(read_all(&encoded, incarnation).expect("whole"), all);
    }

    #[test]
    fn the_footer_of_another_chunk_with_equal_sizes_and_times_is_refused() {
        let incarnation = Incarnation::fresh();
        let chunk = |body: &'static str| {
            encode(
                &[(
                    5,
                    vec![StampedRecord {
                        timestamp: 1,
                        headers: vec![],
                        body: body.into(),
                    }],
                )],
                incarnation,
            )
        };
        let one = chunk("one");
        let other = chunk("two");
        assert_eq!(
            (one.footer_at, one.bytes.len()),
            (other.footer_at, other.bytes.len())
        );
        assert!(
            read_all(
                &Encoded {
                    bytes: other.bytes,
                    ..one
                },
                incarnation
            )
            .is_err()
        );
    }

    proptest! {
        #[test]
        fn a_chunk_round_trips_and_damage_never_yields_wrong_records(
            records in stamped_records(12), flip in any::<prop::sample::Index>(), bit in 0u8..8,
        ) {
            let incarnation = Incarnation::fresh();
            let encoded = encode(&[(3, records.clone())], incarnation);
            prop_assert_eq!(&read_all(&encoded, incarnation).expect("whole"), &records);
            prop_assert!(read_all(&encoded, Incarnation::fresh()).is_err());
            let mut bytes = encoded.bytes.to_vec();
            let at = flip.index(bytes.len());
            bytes[at] ^= 1 << bit;
            let damaged = Encoded { bytes: bytes.into(), ..encoded };
            // The head is the only part no read depends on.
            match read_all(&damaged, incarnation) {
                Ok(read) => { prop_assert!(at < HEAD.len()); prop_assert_eq!(read, records); }
                Err(_) => prop_assert!(at >= HEAD.len()),
            }
        }
    }
}
