//! Layout of encrypted records, and what can be read without the key (*pure*).
//!
//! Clients supply the key with each request, so the engine and the sweeper must handle records without it. The plain
//! [`Prefix`] gives them the size that counts for limits. A changed prefix is noticed only when the record is
//! decrypted.
//!
//! ```text
//! record := no headers  body
//! body   := format  metered-bytes(4)  index(2)  count(2)  nonce  ciphertext  tag(16)
//! ```
//! The numbers are big endian. The ciphertext is a run of one record without a timestamp. Commands are not encrypted, and no
//! other record of an encrypted stream has headers.

use crate::types::record::SequencedRecord;

/// The authenticated, but not encrypted, beginning of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prefix {
    /// Whether the batch was appended with `match_seq_num`. Then the tag also depends on its position in the stream.
    pub(crate) is_fixed: bool,
    /// Metered bytes of the plain record.
    pub(crate) metered_bytes: u32,
    /// Index of the record in its batch.
    pub(crate) index: u16,
    /// Number of records in the batch.
    pub(crate) count: u16,
}

impl Prefix {
    /// Encoded size.
    pub(crate) const BYTES: usize = 9;

    /// Stored form.
    #[must_use]
    pub(crate) fn encode(self) -> [u8; Self::BYTES] {
        let [m0, m1, m2, m3] = self.metered_bytes.to_be_bytes();
        let [i0, i1] = self.index.to_be_bytes();
        let [c0, c1] = self.count.to_be_bytes();
        [1 + u8::from(self.is_fixed), m0, m1, m2, m3, i0, i1, c0, c1]
    }

    /// Reads the stored form; `None` if the format is unknown.
    #[must_use]
    pub(crate) fn decode(
        [format, m0, m1, m2, m3, i0, i1, c0, c1]: [u8; Self::BYTES],
    ) -> Option<Self> {
        matches!(format, 1 | 2).then_some(Self {
            is_fixed: format == 2,
            metered_bytes: u32::from_be_bytes([m0, m1, m2, m3]),
            index: u16::from_be_bytes([i0, i1]),
            count: u16::from_be_bytes([c0, c1]),
        })
    }
}

/// Metered bytes that a record of an encrypted stream has for clients. Correct only if the record can be decrypted.
#[must_use]
pub(crate) fn metered_bytes(record: &SequencedRecord) -> u64 {
    plain_metered_bytes(record.headers.len(), &record.body)
        .unwrap_or_else(|| record.metered_bytes())
}

/// Metered bytes of a record before its encryption, or `None` if it is not encrypted.
pub(crate) fn plain_metered_bytes(header_count: usize, body: &[u8]) -> Option<u64> {
    let prefix = Prefix::decode(*body.first_chunk()?)?;
    (header_count == 0).then_some(prefix.metered_bytes.into())
}
