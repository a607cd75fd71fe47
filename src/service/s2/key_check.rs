//! Refuses an append whose encryption key is not the key of its stream.
//!
//! A record with another key would stop every reader. Leat stores nothing about a key, so a process tries a new key on the
//! stream's newest encrypted record, and then on its oldest. The second try keeps the right key working in a stream that
//! has got a wrong record at its end. The process remembers the key that has passed, so later appends need no read.
//!
//! Only ciphertext that does not decrypt refuses a key. So any key passes if the stream has no such records, or if they are
//! damaged. Commands are not encrypted and always pass, which lets a trim remove a wrong first append.
//!
//! The check is not a part of the commit. So if it has found no encrypted record, its result holds only for the tail that it
//! has seen. The append then has that tail as its condition, and of two first appends only one can choose the key.

use std::sync::Arc;

use crate::engine::{self, Batch, ManifestVersion, Stream};
use crate::runtime::{cpu, reserve::Loan};
use crate::service::error::{Error, Result};
use crate::service::s2::encryption::{RecordCipher, is_command};
use crate::types::record::{AppendInput, ReadLimits, SequencedRecord};
use crate::types::time::Deadline;

/// Most reads that look for an encrypted record at one end of a stream. They pass over commands and erased records.
const READS_MAX: usize = 128;
/// Size of one such read, unless its first record is larger.
const READ_BYTES_MAX: u64 = 4 * 1024;

/// The check of one key on one stream.
#[derive(Clone, Copy)]
pub(super) struct KeyCheck<'a> {
    stream: &'a Stream,
    cipher: &'a Arc<RecordCipher>,
}

/// What the records of a stream say about a key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Right,
    Wrong,
    /// No encrypted record was found.
    Unknown,
}

/// An encrypted record, and the memory that it takes.
type Sample = (SequencedRecord, Loan);

impl<'a> KeyCheck<'a> {
    pub(super) fn new(stream: &'a Stream, cipher: &'a Arc<RecordCipher>) -> Self {
        Self { stream, cipher }
    }

    /// The check for the key of a batch; `None` if the batch stores no ciphertext.
    pub(super) fn of(
        stream: &'a Stream,
        cipher: Option<&'a Arc<RecordCipher>>,
        input: &AppendInput,
    ) -> Option<Self> {
        let mut records = input.records().iter();
        let cipher = cipher.filter(|_| records.any(|it| !is_command(&it.headers, &it.body)))?;
        Some(Self::new(stream, cipher))
    }

    /// Whether this process already knows that the key is right.
    pub(super) fn is_done(self) -> bool {
        *self.stream.known_key.lock() == Some(self.cipher.fingerprint)
    }

    /// Notes that the stream has a record with this key.
    pub(super) fn remember(self) {
        *self.stream.known_key.lock() = Some(self.cipher.fingerprint);
    }

    /// Tries the key on the incarnation of `version`, for which the cipher was made. The inner error is the refusal. If the
    /// key has passed only for lack of an encrypted record, returns the tail at which the batch must be appended.
    ///
    /// The `deadline` limits the waits for memory.
    pub(super) async fn run(
        self,
        version: &Arc<ManifestVersion>,
        deadline: Deadline,
    ) -> engine::Result<Result<Option<u64>>> {
        let is_same_stream = |other: &Arc<ManifestVersion>| {
            other.doc.header.incarnation == version.doc.header.incarnation
        };
        let known = self.stream.known_live().ok().filter(is_same_stream);
        let mut tried = known.unwrap_or_else(|| version.clone());
        let mut verdict = self.try_on(&tried, deadline).await;
        if !matches!(verdict, Ok(Verdict::Right)) {
            // Another process may have appended the first record, or trimmed a wrong one.
            tried = self.stream.refresh_live().await?;
            if !is_same_stream(&tried) {
                // The commit rejects a batch that was encrypted for another incarnation (I-18).
                return Ok(Ok(None));
            }
            verdict = self.try_on(&tried, deadline).await;
        }
        Ok(match (verdict?, tried.doc.cipher) {
            (Verdict::Right, _) => {
                self.remember();
                Ok(None)
            }
            (Verdict::Wrong, Some(cipher)) => Err(Error::InvalidKey {
                cipher,
                why: "this key does not decrypt its records: send the key that they were appended with, \
                      or use a new stream for a new key; if those records have the wrong key, trim them first"
                    .to_owned(),
            }),
            (Verdict::Unknown, _) | (_, None) => {
                // The records of a known key are gone, so this append chooses the key anew.
                *self.stream.known_key.lock() = None;
                Ok(Some(tried.doc.log.next_seq_num))
            }
        })
    }

    async fn try_on(
        self,
        version: &Arc<ManifestVersion>,
        deadline: Deadline,
    ) -> engine::Result<Verdict> {
        let newest = self.try_record(self.newest(version, deadline).await?).await;
        if newest == Verdict::Right {
            return Ok(newest);
        }
        let oldest = self.oldest(version, deadline).await?;
        Ok(match self.try_record(oldest).await {
            Verdict::Unknown => newest,
            oldest => oldest,
        })
    }

    async fn try_record(self, sample: Option<Sample>) -> Verdict {
        let Some((record, _memory)) = sample else {
            return Verdict::Unknown;
        };
        let cipher = self.cipher.clone();
        let bytes = record.body.len();
        match cpu::run(bytes, move || cipher.decrypt(vec![record], None).failed).await {
            None => Verdict::Right,
            Some(_) => Verdict::Wrong,
        }
    }

    /// The newest encrypted record. Here and in [`KeyCheck::oldest`], a trim counts before it takes effect for readers.
    async fn newest(
        self,
        version: &Arc<ManifestVersion>,
        deadline: Deadline,
    ) -> engine::Result<Option<Sample>> {
        let log = &version.doc.log;
        for seq_num in (log.last_trim()..log.next_seq_num).rev().take(READS_MAX) {
            let memory = self
                .stream
                .hold_read(&version.doc, seq_num, deadline)
                .await?;
            let batch = self.read(version, seq_num, Some(1)).await?;
            match batch.records.into_iter().next() {
                Some(record) if is_encrypted(&record) => return Ok(Some((record, memory))),
                Some(command) if command.seq_num == seq_num => {}
                // The record is damaged, or has expired like all before it.
                _ => break,
            }
        }
        Ok(None)
    }

    async fn oldest(
        self,
        version: &Arc<ManifestVersion>,
        deadline: Deadline,
    ) -> engine::Result<Option<Sample>> {
        let mut from = version.doc.log.last_trim();
        for _ in 0..READS_MAX {
            if from >= version.doc.log.next_seq_num {
                break;
            }
            let memory = self.stream.hold_read(&version.doc, from, deadline).await?;
            let batch = self.read(version, from, None).await?;
            if let Some(record) = batch.records.into_iter().find(is_encrypted) {
                return Ok(Some((record, memory)));
            }
            from = batch.next_seq_num;
        }
        Ok(None)
    }

    /// Reads a small batch. Damaged records give an empty one, because damage does not stop appends.
    async fn read(
        self,
        version: &Arc<ManifestVersion>,
        from: u64,
        count: Option<u64>,
    ) -> engine::Result<Batch> {
        let limits = ReadLimits {
            count,
            ..ReadLimits::default()
        };
        let read = self
            .stream
            .read_sample(version, from, limits, READ_BYTES_MAX);
        match read.await {
            Err(engine::Error::Unreadable { resume_at, .. }) => Ok(Batch {
                next_seq_num: resume_at,
                ..Batch::default()
            }),
            read => read,
        }
    }
}

fn is_encrypted(record: &SequencedRecord) -> bool {
    !is_command(&record.headers, &record.body)
}
