//! What the owner of a stream tells the servers that follow it, and how that is encoded between them.

use crate::types::id::{Incarnation, StreamHash};

/// The newest version of a stream that its owner knows. It tells another server when to load the stream, and decides nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OwnerHint {
    pub(crate) stream: StreamHash,
    /// The journal through which the sender owned the stream when it was asked.
    pub(crate) journal: Incarnation,
    /// Number of the entries in that journal.
    pub(crate) entries: u64,
    /// Version number of the manifest.
    pub(crate) version: u64,
    pub(crate) next_seq_num: u64,
}

impl OwnerHint {
    /// Size of the encoded form. Servers of different releases exchange that form, so another one needs another path.
    pub(crate) const BYTES: usize = StreamHash::BYTES + Incarnation::BYTES + 3 * size_of::<u64>();

    pub(crate) fn encode(&self) -> Vec<u8> {
        let numbers = [self.entries, self.version, self.next_seq_num].map(u64::to_be_bytes);
        [
            self.stream.as_bytes(),
            self.journal.as_bytes(),
            numbers.as_flattened(),
        ]
        .concat()
    }

    /// Decodes the hint at the start of `bytes`; `None` if it is incomplete.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (stream, rest) = bytes.split_first_chunk()?;
        let (journal, rest) = rest.split_first_chunk()?;
        let (entries, rest) = rest.split_first_chunk()?;
        let (version, rest) = rest.split_first_chunk()?;
        let next_seq_num = rest.first_chunk()?;
        Some(Self {
            stream: StreamHash::from_bytes(*stream),
            journal: Incarnation::from_bytes(*journal),
            entries: u64::from_be_bytes(*entries),
            version: u64::from_be_bytes(*version),
            next_seq_num: u64::from_be_bytes(*next_seq_num),
        })
    }

    /// Whether the owner has something that this revision lacks. The two numbers are compared separately, because a
    /// sweeper can raise the version without the owner's knowledge.
    pub(crate) fn is_ahead_of(&self, (version, next_seq_num): (u64, u64)) -> bool {
        self.version > version || self.next_seq_num > next_seq_num
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HINT: OwnerHint = OwnerHint {
        stream: StreamHash::from_bytes([1; 20]),
        journal: Incarnation::from_bytes([2; 16]),
        entries: 3,
        version: 4,
        next_seq_num: 5,
    };

    #[test]
    fn the_encoding_is_fixed_and_a_part_of_it_is_no_hint() {
        let mut bytes = [vec![1_u8; 20], vec![2; 16]].concat();
        for number in [3, 4, 5] {
            bytes.extend([0, 0, 0, 0, 0, 0, 0, number]);
        }
        assert_eq!(HINT.encode(), bytes);
        assert_eq!(OwnerHint::decode(&bytes[..OwnerHint::BYTES]), Some(HINT));
        assert_eq!(OwnerHint::decode(&bytes[..OwnerHint::BYTES - 1]), None);
    }

    #[test]
    fn a_later_manifest_of_the_sweeper_hides_no_record() {
        assert!(HINT.is_ahead_of((9, 4)) && HINT.is_ahead_of((3, 5)));
        assert!(!HINT.is_ahead_of((9, 5)) && !HINT.is_ahead_of((4, 5)));
    }
}
