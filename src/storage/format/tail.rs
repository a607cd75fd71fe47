//! The inline tail: the newest records of a stream, in its manifest (*pure*).
//!
//! With its records in the manifest, a small append needs one PUT and a follower one GET. In return, every commit
//! rewrites the tail, so the writer moves it into a chunk when it reaches its limit (I-6). Successive versions share
//! their buffers in memory. The functions that exploit this are correct only for two tails of the same stream.
//!
//! ```text
//! tail   := commit*                                        oldest first
//! commit := arrival-delta  last-timestamp-delta  count  metered-bytes  run-length  run
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::encoding::{encode_varint, encoded_len_varint};

use crate::storage::format::record::get_varint;
use crate::storage::frame::Damaged;
use crate::storage::ranges::{check_at_most, check_metered_bytes, check_numbers};

/// Number and total size of small commits whose records share a buffer.
const PACKED_COMMITS: usize = 8;
const PACKED_BYTES_MAX: usize = 4 * 1024;

/// The records of one commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InlineCommit {
    /// Arrival time.
    pub arrival_ms: u64,
    /// Timestamp of the last record.
    pub last_timestamp: u64,
    /// Number of records, at least 1.
    pub count: u64,
    /// Metered bytes of the records.
    pub metered_bytes: u64,
    /// Encoded records.
    pub run: Bytes,
}

impl InlineCommit {
    /// Largest size in a tail.
    #[must_use]
    pub(crate) fn bytes_max(&self) -> usize {
        // The size is computed with two deltas of zero, which take one byte each. A varint can take nine more.
        self.bytes_after(self.arrival_ms, self.last_timestamp) + 2 * 9
    }

    /// Size in a tail, after a commit with this arrival time and last timestamp.
    fn bytes_after(&self, arrival_ms: u64, timestamp: u64) -> usize {
        let run = self.run.len();
        encoded_len_varint(self.arrival_ms.wrapping_sub(arrival_ms))
            + encoded_len_varint(self.last_timestamp.wrapping_sub(timestamp))
            + encoded_len_varint(self.count)
            + encoded_len_varint(self.metered_bytes)
            + encoded_len_varint(run as u64)
            + run
    }
}

/// The inline tail.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Tail(pub Vec<InlineCommit>);

impl Clone for Tail {
    /// Reserves room for one more commit, because most clones are appended to.
    fn clone(&self) -> Self {
        let mut commits = Vec::with_capacity(if self.0.is_empty() {
            0
        } else {
            self.0.len() + 1
        });
        commits.extend_from_slice(&self.0);
        Self(commits)
    }
}

impl Tail {
    /// Number of records.
    #[must_use]
    pub(crate) fn count(&self) -> u64 {
        self.0.iter().map(|commit| commit.count).sum()
    }

    /// Encoded size.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes_from(0)
    }

    /// Encoded size of the commits from this index on.
    fn bytes_from(&self, first: usize) -> usize {
        let before = first.checked_sub(1).and_then(|index| self.0.get(index));
        let mut arrival = before.map_or(0, |commit| commit.arrival_ms);
        let mut timestamp = before.map_or(0, |commit| commit.last_timestamp);
        let mut bytes = 0;
        for commit in self.0.iter().skip(first) {
            bytes += commit.bytes_after(arrival, timestamp);
            arrival = commit.arrival_ms;
            timestamp = commit.last_timestamp;
        }
        bytes
    }

    /// Encoded size, given that of another tail of the same stream. Commits that both begin with are not visited.
    pub(crate) fn bytes_given(&self, other: &Self, other_bytes: usize) -> usize {
        match self.shared_commits(&other.0) {
            0 => self.bytes(),
            shared => other_bytes - other.bytes_from(shared) + self.bytes_from(shared),
        }
    }

    /// Number of commits at the beginning that are copies of those in another tail of the same stream.
    fn shared_commits(&self, other: &[InlineCommit]) -> usize {
        // Runs are never empty, and commits leave at the front only. So the same buffer at the same position is the same
        // commit, and so are all before it.
        let is_shared =
            |(old, new): (&InlineCommit, &InlineCommit)| std::ptr::eq(&*old.run, &*new.run);
        other
            .iter()
            .zip(&self.0)
            .rposition(is_shared)
            .map_or(0, |last| last + 1)
    }

    /// A copy in the memory of `earlier`, a tail of the same stream. Commits that both begin with are not copied again.
    pub(crate) fn clone_into_earlier(&self, Self(mut earlier): Self) -> Self {
        let kept = self.shared_commits(&earlier);
        earlier.truncate(kept);
        if earlier.capacity() <= self.0.len() {
            earlier.reserve_exact(self.0.len() - kept + 1 + self.0.len() / 4);
        }
        earlier.extend(self.0.iter().skip(kept).cloned());
        Self(earlier)
    }

    /// Adds a commit. Cloning a tail updates the reference count of every buffer, so groups of small commits are packed
    /// into one buffer.
    pub(crate) fn push(&mut self, commit: InlineCommit) {
        self.0.reserve_exact(1);
        self.0.push(commit);
        let ([.., newest], []) = self.0.as_chunks_mut::<PACKED_COMMITS>() else {
            return;
        };
        if newest.iter().map(|commit| commit.run.len()).sum::<usize>() <= PACKED_BYTES_MAX {
            let mut packed = Bytes::from(newest.each_ref().map(|commit| &commit.run[..]).concat());
            for commit in newest {
                commit.run = packed.split_to(commit.run.len());
            }
        }
    }

    /// Copies the records out of the buffer that they were decoded from, which may be much larger, so that it can be freed.
    pub(crate) fn detach(&mut self) {
        for commit in &mut self.0 {
            commit.run = Bytes::copy_from_slice(&commit.run);
        }
    }

    /// Checks the [ranges](crate::storage::ranges) of a decoded tail.
    pub(super) fn check_ranges(&self) -> Result<(), String> {
        for commit in &self.0 {
            check_at_most(
                "the number of records in a commit",
                commit.count,
                commit.run.len() as u64,
            )?;
            check_numbers(&[("an arrival time", commit.arrival_ms)])?;
        }
        check_metered_bytes(self.0.iter().map(|commit| commit.metered_bytes))
    }

    /// Writes the stored form.
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        let mut arrival = 0u64;
        let mut timestamp = 0u64;
        for commit in &self.0 {
            // Deltas wrap, so that any order of values survives the round trip.
            encode_varint(commit.arrival_ms.wrapping_sub(arrival), out);
            encode_varint(commit.last_timestamp.wrapping_sub(timestamp), out);
            encode_varint(commit.count, out);
            encode_varint(commit.metered_bytes, out);
            encode_varint(commit.run.len() as u64, out);
            out.put_slice(&commit.run);
            arrival = commit.arrival_ms;
            timestamp = commit.last_timestamp;
        }
    }

    /// Reads the stored form.
    pub(crate) fn decode(mut rest: Bytes) -> Result<Self, Damaged> {
        let mut commits = Vec::new();
        let mut arrival = 0u64;
        let mut timestamp = 0u64;
        while rest.has_remaining() {
            arrival = arrival.wrapping_add(get_varint(&mut rest)?);
            timestamp = timestamp.wrapping_add(get_varint(&mut rest)?);
            let count = get_varint(&mut rest)?;
            let metered_bytes = get_varint(&mut rest)?;
            let length = usize::try_from(get_varint(&mut rest)?).unwrap_or(usize::MAX);
            if count == 0 || length > rest.remaining() {
                return Err(Damaged::new(
                    "inline tail",
                    "a commit has an invalid length or count",
                ));
            }
            let run = rest.split_to(length);
            commits.push(InlineCommit {
                arrival_ms: arrival,
                last_timestamp: timestamp,
                count,
                metered_bytes,
                run,
            });
        }
        Ok(Self(commits))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_tail_round_trips(list in prop::collection::vec(
            (any::<u64>(), any::<u64>(), 1u64..100, any::<u64>(), prop::collection::vec(any::<u8>(), 0..40)), 0..6)) {
            let tail = Tail(list.into_iter().map(|(arrival_ms, last_timestamp, count, metered_bytes, run)|
                InlineCommit { arrival_ms, last_timestamp, count, metered_bytes, run: run.into() }).collect());
            let mut encoded = BytesMut::new();
            tail.encode(&mut encoded);
            prop_assert_eq!(tail.bytes(), encoded.len());
            for commit in &tail.0 {
                prop_assert!(commit.bytes_max() >= Tail(vec![commit.clone()]).bytes());
            }
            prop_assert_eq!(Tail::decode(encoded.freeze()).expect("whole"), tail);
        }

        #[test]
        fn any_earlier_tail_gives_the_same_copy_and_size(steps in prop::collection::vec(0u8..20, 1..60)) {
            let mut tails = vec![Tail::default()];
            for (step, arrival_ms) in steps.into_iter().zip((0..).map(|n| n * 50)) {
                let mut tail = tails.last().expect("not empty").clone();
                match step {
                    0 => { tail.0.drain(..tail.0.len() / 2); }
                    1 => tail.detach(),
                    _ => {
                        let run = vec![7; 3].into();
                        tail.push(InlineCommit { arrival_ms, last_timestamp: 0, count: 1, metered_bytes: 3, run });
                    }
                }
                for earlier in &tails {
                    prop_assert_eq!(&tail.clone_into_earlier(earlier.clone()), &tail);
                    prop_assert_eq!(tail.bytes_given(earlier, earlier.bytes()), tail.bytes());
                }
                tails.push(tail);
            }
        }

        #[test]
        fn any_bytes_are_read_without_panic(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            let _ = Tail::decode(bytes.into());
        }
    }
}
