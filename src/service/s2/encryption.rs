//! Encrypts records for appends, and decrypts them for reads (*pure*).
//!
//! The key of a stream is derived from the client's key and the incarnation of the stream. So a record cannot be moved to
//! another stream, and clients may use one key for many streams without using up its random nonces.
//!
//! The associated data of a record is the unencrypted beginning of its stored form: size, index in its batch, and number of
//! records in the batch. The nonces of a batch are consecutive, so that they also show which records belong together. If the
//! batch was appended with `match_seq_num`, the associated data contains this number. Other batches get their place when they
//! are committed, and a commit that loses a race is repeated without another encryption.
//!
//! The client's key is never stored, so records cannot be read without it. Timestamps and command records stay
//! unencrypted. Decryption stops at the first record that has another key, was changed, or is out of place.

use std::fmt;

use aegis::aegis256::Aegis256;
use aes_gcm::aead::{AeadInOut, KeyInit};
use aes_gcm::{Aes256Gcm, Nonce, Tag};
use bytes::{BufMut, Bytes, BytesMut};
use zeroize::{Zeroize, Zeroizing};

use crate::storage::format::encrypted_record::Prefix;
use crate::storage::format::record::{PackedRecord, RunWriter};
use crate::types::encryption::{Cipher, EncryptionKey};
use crate::types::id::{Incarnation, random};
use crate::types::record::{AppendInput, Header, Record, SequencedRecord};

const TAG_BYTES: usize = 16;
const AEGIS_NONCE_BYTES: usize = 32;
const GCM_NONCE_BYTES: usize = 12;

/// The fixed cost of encrypting one record, as the number of bytes that take equally long.
const RECORD_WORK_BYTES: usize = 512;

type Key = [u8; EncryptionKey::BYTES];

/// Cipher of a stream with the key of a client.
pub(crate) struct RecordCipher {
    algorithm: KeyedAlgorithm,
    /// A hash of the stream's key, by which a process recognises that key without keeping it.
    pub(crate) fingerprint: [u8; 32],
}

enum KeyedAlgorithm {
    Aegis256(Zeroizing<Key>),
    Aes256Gcm(Box<Aes256Gcm>),
}

/// The batch in which a record was encrypted, and where that batch must begin. Comparing these for neighbouring records
/// detects reordering.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BatchPlace {
    /// Nonce of the first record.
    nonce: [u8; AEGIS_NONCE_BYTES],
    start: u64,
    count: u16,
}

impl BatchPlace {
    /// Whether a record of `next` can follow one of this batch.
    fn may_precede(&self, next: &Self) -> bool {
        let is_later =
            self.nonce != next.nonce && next.start >= self.start.saturating_add(self.count.into());
        self == next || is_later
    }
}

/// Records that could be decrypted.
pub(crate) struct DecryptedBatch {
    /// The decrypted records, which stay packed until the reading task takes them.
    records: Vec<PackedRecord>,
    /// Batch of the last encrypted record, for the next call.
    pub(crate) last: Option<BatchPlace>,
    /// Sequence number of the first record that could not be decrypted.
    pub(crate) failed: Option<u64>,
}

impl DecryptedBatch {
    pub(crate) fn into_records(self) -> Vec<SequencedRecord> {
        self.records.into_iter().map(PackedRecord::unpack).collect()
    }
}

impl RecordCipher {
    /// The cipher of this incarnation of a stream.
    pub(crate) fn new(cipher: Cipher, incarnation: Incarnation, key: &Key) -> Self {
        let mut hasher = blake3::Hasher::new_keyed(key);
        hasher.update(&[cipher as u8]);
        hasher.update(incarnation.as_bytes());
        let mut hash = hasher.finalize();
        let key = Zeroizing::new(*hash.as_bytes());
        hash.zeroize();
        hasher.zeroize();
        let fingerprint = blake3::derive_key("leat key fingerprint", &*key);
        let algorithm = match cipher {
            Cipher::Aegis256 => KeyedAlgorithm::Aegis256(key),
            Cipher::Aes256Gcm => {
                KeyedAlgorithm::Aes256Gcm(Box::new(Aes256Gcm::new((&*key).into())))
            }
        };
        Self {
            algorithm,
            fingerprint,
        }
    }

    /// Encrypts the records of a batch, except commands.
    pub(crate) fn encrypt(&self, batch: &AppendInput) -> AppendInput {
        let records = match &self.algorithm {
            KeyedAlgorithm::Aegis256(key) => {
                encrypt_batch::<AEGIS_NONCE_BYTES>(batch, |nonce, associated, text| {
                    Aegis256::new(key, nonce).encrypt_in_place(text, associated)
                })
            }
            KeyedAlgorithm::Aes256Gcm(cipher) => {
                encrypt_batch::<GCM_NONCE_BYTES>(batch, |nonce, associated, text| {
                    let tag = cipher.encrypt_inout_detached(
                        &Nonce::from(*nonce),
                        associated,
                        text.into(),
                    );
                    tag.expect("a record is far below 64 GiB").into()
                })
            }
        };
        let match_seq_num = batch.match_seq_num;
        let token = batch.fencing_token.clone();
        AppendInput::encrypted(records, batch.metered_bytes(), match_seq_num, token)
    }

    /// Decrypts the records of a read, up to the first that has another key, was changed, or is not in its place. `last` is
    /// the result of the previous call.
    pub(crate) fn decrypt(
        &self,
        records: Vec<SequencedRecord>,
        mut last: Option<BatchPlace>,
    ) -> DecryptedBatch {
        let mut decrypted = Vec::with_capacity(records.len());
        for record in records {
            if is_command(&record.headers, &record.body) {
                decrypted.push(PackedRecord::pack(&record));
                continue;
            }
            let opened = match &self.algorithm {
                KeyedAlgorithm::Aegis256(key) => {
                    decrypt_record::<AEGIS_NONCE_BYTES>(&record, |nonce, associated, text, tag| {
                        Aegis256::new(key, nonce)
                            .decrypt_in_place(text, tag, associated)
                            .is_ok()
                    })
                }
                KeyedAlgorithm::Aes256Gcm(cipher) => {
                    decrypt_record::<GCM_NONCE_BYTES>(&record, |nonce, associated, text, tag| {
                        let nonce = Nonce::from(*nonce);
                        let tag = Tag::from(*tag);
                        cipher
                            .decrypt_inout_detached(&nonce, associated, text.into(), &tag)
                            .is_ok()
                    })
                }
            };
            match opened.filter(|(_, place)| last.is_none_or(|last| last.may_precede(place))) {
                Some((opened, place)) => {
                    decrypted.push(opened);
                    last = Some(place);
                }
                None => {
                    return DecryptedBatch {
                        records: decrypted,
                        last,
                        failed: Some(record.seq_num),
                    };
                }
            }
        }
        DecryptedBatch {
            records: decrypted,
            last,
            failed: None,
        }
    }
}

impl fmt::Debug for RecordCipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RecordCipher")
    }
}

/// The cost of encrypting or decrypting these records, expressed as the size of one record that takes as long.
pub(crate) fn work_bytes(records: usize, bytes: u64) -> usize {
    usize::try_from(bytes)
        .unwrap_or(usize::MAX)
        .saturating_add(records * RECORD_WORK_BYTES)
}

/// Whether a record is a valid trim or fence command. No other record of an encrypted stream has plaintext headers.
pub(super) fn is_command(headers: &[Header], body: &Bytes) -> bool {
    let record = || Record {
        timestamp: None,
        headers: headers.to_vec(),
        body: body.clone(),
    };
    matches!(headers, [header] if header.name.is_empty())
        && matches!(record().command(), Ok(Some(_)))
}

/// The nonce that is `index` after this one. A batch has far fewer records than the last two bytes can count.
fn nonce_after<const N: usize>(mut nonce: [u8; N], index: u16) -> [u8; N] {
    if let Some(end) = nonce.last_chunk_mut() {
        *end = u16::from_be_bytes(*end).wrapping_add(index).to_be_bytes();
    }
    nonce
}

/// Associated data of a record; `start` is the sequence number of the first record of its batch.
fn associated_data(prefix: Prefix, start: u64) -> Vec<u8> {
    let start = if prefix.is_fixed {
        &start.to_be_bytes()[..]
    } else {
        &[]
    };
    [&prefix.encode(), start].concat()
}

fn encrypt_batch<const NONCE_BYTES: usize>(
    batch: &AppendInput,
    encrypt: impl Fn(&[u8; NONCE_BYTES], &[u8], &mut [u8]) -> [u8; TAG_BYTES],
) -> Vec<Record> {
    let short = |number: usize| u16::try_from(number).expect("a batch has at most 1,000 records");
    let count = short(batch.records().len());
    let first = random::<NONCE_BYTES>();
    let encrypt = |(index, record): (usize, &Record)| {
        if is_command(&record.headers, &record.body) {
            return record.clone();
        }
        let mut run = RunWriter::default();
        run.push(0, &record.headers, &record.body);
        let run = run.finish();
        let prefix = Prefix {
            is_fixed: batch.match_seq_num.is_some(),
            metered_bytes: u32::try_from(record.metered_bytes())
                .expect("a record has at most 1 MiB"),
            index: short(index),
            count,
        };
        let nonce = nonce_after(first, prefix.index);
        let mut body = BytesMut::with_capacity(Prefix::BYTES + NONCE_BYTES + run.len() + TAG_BYTES);
        body.put_slice(&prefix.encode());
        body.put_slice(&nonce);
        body.put_slice(&run);
        let (_, text) = body.split_at_mut(Prefix::BYTES + NONCE_BYTES);
        let tag = encrypt(
            &nonce,
            &associated_data(prefix, batch.match_seq_num.unwrap_or(0)),
            text,
        );
        body.put_slice(&tag);
        Record {
            timestamp: record.timestamp,
            headers: Vec::new(),
            body: body.freeze(),
        }
    };
    batch.records().iter().enumerate().map(encrypt).collect()
}

fn decrypt_record<const NONCE_BYTES: usize>(
    record: &SequencedRecord,
    decrypt: impl Fn(&[u8; NONCE_BYTES], &[u8], &mut [u8], &[u8; TAG_BYTES]) -> bool,
) -> Option<(PackedRecord, BatchPlace)> {
    if !record.headers.is_empty() {
        return None;
    }
    let (prefix, rest) = record.body.split_first_chunk::<{ Prefix::BYTES }>()?;
    let (nonce, rest) = rest.split_first_chunk::<NONCE_BYTES>()?;
    let (text, tag) = rest.split_last_chunk::<TAG_BYTES>()?;
    let prefix = Prefix::decode(*prefix)?;
    let start = record.seq_num.checked_sub(prefix.index.into())?;
    let mut text = BytesMut::from(text);
    if !decrypt(nonce, &associated_data(prefix, start), &mut text, tag) {
        return None;
    }
    let mut plain = PackedRecord::of_run(&text.freeze(), record.seq_num, 1)
        .ok()?
        .pop()?;
    plain.timestamp = record.timestamp;
    let mut first = [0; AEGIS_NONCE_BYTES];
    let nonce = nonce_after(*nonce, prefix.index.wrapping_neg());
    for (to, from) in first.iter_mut().zip(nonce) {
        *to = from;
    }
    let place = BatchPlace {
        nonce: first,
        start,
        count: prefix.count,
    };
    (plain.metered_bytes() == u64::from(prefix.metered_bytes)).then_some((plain, place))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::format::encrypted_record::metered_bytes;
    use crate::types::record::FencingToken;

    const CIPHERS: [Cipher; 2] = [Cipher::Aegis256, Cipher::Aes256Gcm];
    const STREAM: Incarnation = Incarnation::from_bytes([1; 16]);

    fn cipher(cipher: Cipher) -> RecordCipher {
        RecordCipher::new(cipher, STREAM, &[7; 32])
    }

    fn record(body: &'static str) -> Record {
        let header = Header {
            name: "kind".into(),
            value: Bytes::from_static(&[0xff; 3]),
        };
        Record {
            timestamp: Some(5),
            headers: vec![header],
            body: body.into(),
        }
    }

    fn batch(bodies: &[&'static str], match_seq_num: Option<u64>) -> AppendInput {
        let records = bodies.iter().map(|body| record(body)).collect();
        AppendInput::new(records, match_seq_num, None).expect("valid")
    }

    /// The records of a batch as the stream has them from this sequence number on.
    fn stored(batch: &AppendInput, start: u64) -> Vec<SequencedRecord> {
        let stored = |(seq_num, record): (u64, &Record)| SequencedRecord {
            seq_num,
            timestamp: 9,
            headers: record.headers.clone(),
            body: record.body.clone(),
        };
        (start..).zip(batch.records()).map(stored).collect()
    }

    /// These records with other sequence numbers.
    fn renumbered(
        records: impl IntoIterator<Item = SequencedRecord>,
        start: u64,
    ) -> Vec<SequencedRecord> {
        (start..)
            .zip(records)
            .map(|(seq_num, record)| SequencedRecord { seq_num, ..record })
            .collect()
    }

    /// Index of the first record that cannot be decrypted.
    fn failed(cipher: &RecordCipher, records: Vec<SequencedRecord>) -> Option<usize> {
        let decrypted = cipher.decrypt(records, None);
        decrypted.failed.map(|_| decrypted.records.len())
    }

    #[test]
    fn records_are_encrypted_except_commands() {
        let name = Header {
            name: Bytes::new(),
            value: "fence".into(),
        };
        let fence = Record {
            timestamp: None,
            headers: vec![name],
            body: "writer-1".into(),
        };
        let large = Record {
            body: vec![b'x'; 1024 * 512].into(),
            ..Record::default()
        };
        let records = vec![record("secret"), fence.clone(), Record::default(), large];
        let token = FencingToken::new("t".to_owned()).expect("short");
        let plain = AppendInput::new(records, Some(3), Some(token)).expect("valid");
        for cipher in CIPHERS.map(cipher) {
            let encrypted = cipher.encrypt(&plain);
            assert_eq!(encrypted.records()[1], fence);
            assert_eq!(encrypted.metered_bytes(), plain.metered_bytes());
            assert_eq!(
                (encrypted.match_seq_num, &encrypted.fencing_token),
                (Some(3), &plain.fencing_token)
            );
            for (stored, plain) in stored(&encrypted, 3).iter().zip(stored(&plain, 3)) {
                assert_eq!(metered_bytes(stored), plain.metered_bytes());
                let find = |text: &[u8]| stored.body.windows(text.len()).any(|part| part == text);
                assert!(!find(b"secret") && !find(b"kind") && !find(b"xxxx"));
            }
            let decrypted = cipher.decrypt(stored(&encrypted, 3), None);
            assert_eq!(
                (decrypted.failed, decrypted.into_records()),
                (None, stored(&plain, 3))
            );
        }
    }

    #[test]
    fn equal_records_have_different_ciphertexts() {
        for cipher in CIPHERS.map(cipher) {
            let first = cipher.encrypt(&batch(&["a", "a"], None));
            let second = cipher.encrypt(&batch(&["a"], None));
            let bodies = || {
                first
                    .records()
                    .iter()
                    .chain(second.records())
                    .map(|record| &record.body)
            };
            for (index, body) in bodies().enumerate() {
                assert_eq!(bodies().position(|other| other == body), Some(index));
            }
        }
    }

    #[test]
    fn a_changed_or_truncated_record_is_not_decrypted() {
        for cipher in CIPHERS.map(cipher) {
            for match_seq_num in [None, Some(4)] {
                let whole = stored(&cipher.encrypt(&batch(&["body"], match_seq_num)), 4);
                assert_eq!(failed(&cipher, whole.clone()), None);
                let with = |body: Bytes| {
                    vec![SequencedRecord {
                        body,
                        ..whole[0].clone()
                    }]
                };
                for at in 0..whole[0].body.len() {
                    let mut changed = whole[0].body.to_vec();
                    changed[at] ^= 1;
                    assert_eq!(failed(&cipher, with(changed.into())), Some(0), "byte {at}");
                    assert_eq!(
                        failed(&cipher, with(whole[0].body.slice(..at))),
                        Some(0),
                        "cut at {at}"
                    );
                }
            }
        }
    }

    #[test]
    fn plain_records_do_not_belong_into_an_encrypted_stream() {
        let header = |name: &'static str| Header {
            name: name.into(),
            value: "seal".into(),
        };
        for cipher in CIPHERS.map(cipher) {
            for headers in [
                vec![],
                vec![header("a")],
                vec![header("")],
                vec![header(""), header("a")],
            ] {
                let plain = SequencedRecord {
                    seq_num: 0,
                    timestamp: 0,
                    headers,
                    body: "forged".into(),
                };
                assert_eq!(failed(&cipher, vec![plain]), Some(0));
            }
        }
    }

    #[test]
    fn a_record_belongs_to_its_key_cipher_and_stream() {
        for algorithm in CIPHERS {
            let records = stored(&cipher(algorithm).encrypt(&batch(&["body"], None)), 0);
            for other in [
                RecordCipher::new(algorithm, STREAM, &[8; 32]),
                RecordCipher::new(algorithm, Incarnation::from_bytes([2; 16]), &[7; 32]),
                cipher(if algorithm == Cipher::Aegis256 {
                    Cipher::Aes256Gcm
                } else {
                    Cipher::Aegis256
                }),
            ] {
                assert_eq!(failed(&other, records.clone()), Some(0));
            }
        }
    }

    #[test]
    fn moved_and_missing_records_of_a_batch_are_noticed() {
        for cipher in CIPHERS.map(cipher) {
            let one = stored(&cipher.encrypt(&batch(&["a", "b", "c"], None)), 0);
            let two = stored(&cipher.encrypt(&batch(&["d", "e", "f"], None)), 3);
            let from =
                |records: &[&SequencedRecord]| renumbered(records.iter().copied().cloned(), 0);
            let [a, b, c] = &one[..] else { panic!("three") };
            let [d, e, f] = &two[..] else { panic!("three") };
            assert_eq!(failed(&cipher, from(&[a, b, c, d, e, f])), None);
            for (what, records, at) in [
                ("swapped", from(&[a, c, b]), 1),
                ("repeated", from(&[a, a]), 1),
                ("left out", from(&[a, c]), 1),
                ("exchanged between batches", from(&[a, e, c]), 1),
                ("cut off at the end of a batch", from(&[a, b, d, e, f]), 2),
                ("cut off at the start of a batch", from(&[a, b, c, e, f]), 3),
            ] {
                assert_eq!(failed(&cipher, records), Some(at), "{what}");
            }
            // The next read continues where the last one ended.
            let last = cipher.decrypt(from(&[a, b]), None).last;
            assert!(cipher.decrypt(vec![c.clone()], last).failed.is_none());
            assert!(
                cipher
                    .decrypt(renumbered([d.clone()], 2), last)
                    .failed
                    .is_some()
            );
        }
    }

    /// A known limit of the encryption, which SECURITY.md documents.
    #[test]
    fn whole_batches_can_be_moved_only_if_they_were_appended_without_a_sequence_number() {
        for cipher in CIPHERS.map(cipher) {
            let free = stored(&cipher.encrypt(&batch(&["a", "b"], None)), 10);
            let fixed = stored(&cipher.encrypt(&batch(&["c", "d"], Some(12))), 12);
            assert_eq!(
                failed(&cipher, [free.clone(), fixed.clone()].concat()),
                None
            );
            assert_eq!(failed(&cipher, renumbered(free, 20)), None);
            assert_eq!(failed(&cipher, renumbered(fixed, 20)), Some(0));
        }
    }

    #[test]
    fn nonces_of_a_batch_are_consecutive() {
        let first = [0xff; 12];
        assert_eq!(nonce_after(first, 0), first);
        assert_eq!(nonce_after(first, 2)[9..], [0xff, 0, 1]);
        assert_eq!(
            nonce_after(nonce_after(first, 999), 999_u16.wrapping_neg()),
            first
        );
    }

    /// CPU time of encryption and decryption: run it in a release build.
    #[test]
    #[ignore = "a measurement"]
    #[allow(
        clippy::print_stdout,
        clippy::disallowed_methods,
        reason = "prints measurements"
    )]
    fn measure_encryption() {
        const BATCHES: u32 = 32;
        for (algorithm, bytes) in CIPHERS
            .into_iter()
            .flat_map(|algorithm| [100, 1_024, 64 * 1_024].map(|bytes| (algorithm, bytes)))
        {
            let cipher = cipher(algorithm);
            let record = Record {
                body: vec![7; bytes - 8].into(),
                ..Record::default()
            };
            let count = (1024 * 1024 / bytes).min(1_000);
            let plain = AppendInput::new(vec![record; count], None, None).expect("valid");
            let mib = plain.metered_bytes() as f64 / 1024.0 / 1024.0 * f64::from(BATCHES);
            let began = std::time::Instant::now();
            let encrypted: Vec<_> = (0..BATCHES)
                .map(|_| stored(&cipher.encrypt(&plain), 0))
                .collect();
            let encryption = began.elapsed();
            let began = std::time::Instant::now();
            for records in encrypted {
                assert_eq!(failed(&cipher, records), None);
            }
            let ms = |time: std::time::Duration| time.as_secs_f64() * 1_000.0 / mib;
            let encryption = ms(encryption);
            let decryption = ms(began.elapsed());
            println!(
                "{algorithm}, records of {bytes} bytes: {encryption:.2} ms/MiB, and {decryption:.2} ms/MiB to decrypt"
            );
        }
    }
}
