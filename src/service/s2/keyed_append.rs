//! Chooses the cipher for the key of a request, and appends a batch with it.
//!
//! Encryption depends on the stream's incarnation, which this process may know only from its cache. The engine rejects
//! a batch that was prepared for another incarnation or cipher, and the batch is then prepared again. So a race never
//! stores plaintext in an encrypted stream.

use std::sync::Arc;

use futures::FutureExt;

use crate::engine::{self, ManifestVersion, Stream};
use crate::runtime::cpu;
use crate::service::error::{Error, Result};
use crate::service::s2::encryption::{RecordCipher, work_bytes};
use crate::service::s2::key_check::KeyCheck;
use crate::types::encryption::{Cipher, EncryptionKey};
use crate::types::record::{AppendAck, AppendInput, Rejection};
use crate::types::{error::Invalid, id::Incarnation, time::Deadline};

/// Attempts of a call whose stream is deleted or changed by others each time.
pub(super) const ATTEMPTS_MAX: usize = 16;

/// Appends a batch, encrypted if the stream is. Without a key, a plain batch is tried first if this process does not know the
/// stream. The engine does not store it if the stream turns out to be encrypted.
pub(super) async fn append(
    stream: Arc<Stream>,
    key: Option<EncryptionKey>,
    input: Arc<AppendInput>,
    deadline: Deadline,
) -> engine::Result<Result<AppendAck>> {
    for _ in 0..ATTEMPTS_MAX {
        let known = match stream.known_live() {
            Ok(version) if key.is_some() || version.doc.cipher.is_some() => Some(version),
            Err(_) if key.is_some() => Some(stream.refresh_live().boxed().await?),
            _ => None,
        };
        let appended = match known {
            None => stream.append_until(deadline, input.clone(), None).await,
            Some(version) => match append_cipher(&version, key.as_ref()) {
                Ok(cipher) => {
                    let cipher = cipher.as_ref();
                    match append_checking_key(&stream, &version, cipher, &input, || deadline).await
                    {
                        Ok(outcome) => return Ok(outcome),
                        Err(error) => Err(error),
                    }
                }
                // The key was checked against a cached version. Retry if the stream was recreated since, perhaps
                // with another cipher or none.
                Err(error) => match stream.refresh_live().await?.doc.header.incarnation {
                    current if current == version.doc.header.incarnation => return Ok(Err(error)),
                    _ => continue,
                },
            },
        };
        match appended {
            Err(engine::Error::Rejected(
                Rejection::OtherEncryption | Rejection::StreamRecreated,
            )) => {}
            outcome => return outcome.map(Ok),
        }
    }
    Ok(Err(Error::TransactionConflict(
        stream.identity.name.to_string(),
    )))
}

/// Encrypts a batch, and appends it to the incarnation of `version`. The inner error is the refusal of its key.
///
/// If the stream has no encrypted record to try the key on, the batch is appended only at the tail that the check has seen.
/// After a conflict the key is checked again, so the caller does not notice that condition.
pub(super) async fn append_checking_key(
    stream: &Arc<Stream>,
    version: &Arc<ManifestVersion>,
    cipher: Option<&Arc<RecordCipher>>,
    input: &Arc<AppendInput>,
    deadline: impl Fn() -> Deadline,
) -> engine::Result<Result<AppendAck>> {
    for _ in 0..ATTEMPTS_MAX {
        let check = KeyCheck::of(stream, cipher, input).filter(|check| !check.is_done());
        let checked_tail = match check {
            Some(check) => match check.run(version, deadline()).boxed().await? {
                Ok(tail) => tail,
                Err(refusal) => return Ok(Err(refusal)),
            },
            None => None,
        };
        let mut batch = encrypt(cipher, input).await;
        let own_condition = checked_tail.filter(|tail| input.match_seq_num != Some(*tail));
        if let Some(tail) = own_condition {
            // No tail meets two different conditions. The batch is still queued, because its rejection tells whether earlier
            // batches in the queue move the tail to where the caller expects it.
            let both = input.match_seq_num.map_or(tail, |_| u64::MAX);
            Arc::make_mut(&mut batch).match_seq_num = Some(both);
        }
        let appended = stream
            .append_until(deadline(), batch, Some(version.doc.header.incarnation))
            .await;
        if let Err(engine::Error::Rejected(Rejection::SeqNumMismatch { next })) = appended
            && own_condition.is_some_and(|tail| tail != next)
        {
            continue;
        }
        if let (Ok(_), Some(check)) = (&appended, check) {
            check.remember();
        }
        return appended.map(Ok);
    }
    Ok(Err(Error::TransactionConflict(
        stream.identity.name.to_string(),
    )))
}

/// The cipher for the records of a stream; `None` if it is not encrypted.
pub(crate) fn record_cipher(
    version: &ManifestVersion,
    key: Option<&EncryptionKey>,
) -> Result<Option<Arc<RecordCipher>>> {
    cipher_of(version.doc.cipher, version.doc.header.origin(), key)
}

/// The cipher with which an append encrypts its records; `None` if the stream is not encrypted.
pub(super) fn append_cipher(
    version: &ManifestVersion,
    key: Option<&EncryptionKey>,
) -> Result<Option<Arc<RecordCipher>>> {
    check_key_has_cipher(key, version.doc.cipher)?;
    record_cipher(version, key)
}

/// Refuses an append with a key if its records would be stored as plain text.
pub(super) fn check_key_has_cipher(
    key: Option<&EncryptionKey>,
    cipher: Option<Cipher>,
) -> Result<()> {
    if key.is_none() || cipher.is_some() {
        return Ok(());
    }
    let why = "the append has an encryption key, but the stream has no cipher, so its records would be stored as plain text: \
               set `stream_cipher` on the basin and append to a new stream, or leave out the key";
    Err(Error::Invalid(why.to_owned()))
}

pub(super) fn cipher_of(
    cipher: Option<Cipher>,
    origin: Incarnation,
    key: Option<&EncryptionKey>,
) -> Result<Option<Arc<RecordCipher>>> {
    let Some(cipher) = cipher else {
        return Ok(None);
    };
    let key = key
        .ok_or_else(|| Invalid("there is no key: send 32 bytes in base64".to_owned()))
        .and_then(EncryptionKey::decode);
    let key = key.map_err(|Invalid(why)| Error::InvalidKey { cipher, why })?;
    Ok(Some(Arc::new(RecordCipher::new(cipher, origin, &key))))
}

pub(super) async fn encrypt(
    cipher: Option<&Arc<RecordCipher>>,
    input: &Arc<AppendInput>,
) -> Arc<AppendInput> {
    let Some(cipher) = cipher.cloned() else {
        return input.clone();
    };
    let input = input.clone();
    let work = work_bytes(input.records().len(), input.metered_bytes());
    cpu::run(work, move || Arc::new(cipher.encrypt(&input))).await
}
