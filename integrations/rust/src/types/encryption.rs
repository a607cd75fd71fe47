//! Ciphers of streams, and keys of clients.
//!
//! A client sends its key with each request, and Leat never stores it, so a lost key means lost records.
//! [`EncryptionKey`] keeps the key out of logs and error messages, and zeroes it on drop. See `docs/design/access.md`.

use std::fmt;

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::types::error::{Invalid, check_length};
use crate::types::limits::ENCRYPTION_KEY_CHARS_MAX;

/// Cipher for the records of a stream. JSON contains the name in the S2 API; stored documents contain the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Cipher {
    /// AEGIS-256.
    #[serde(rename = "aegis-256")]
    Aegis256 = 1,
    /// AES-256-GCM.
    #[serde(rename = "aes-256-gcm")]
    Aes256Gcm = 2,
}

impl Cipher {
    /// Name in the S2 API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Aegis256 => "aegis-256",
            Self::Aes256Gcm => "aes-256-gcm",
        }
    }

    /// Parses the number in stored documents.
    #[must_use]
    pub fn from_number(number: u32) -> Option<Self> {
        [Self::Aegis256, Self::Aes256Gcm]
            .into_iter()
            .find(|cipher| *cipher as u32 == number)
    }

    /// Largest number of records in a stream with this cipher. The random nonces of AES-256-GCM are so short that two
    /// records could get the same one if there were more.
    #[must_use]
    pub fn records_max(self) -> u64 {
        match self {
            Self::Aegis256 => u64::MAX,
            Self::Aes256Gcm => 1 << 32,
        }
    }
}

impl fmt::Display for Cipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Key as the client sent it. It is decoded only if the stream is encrypted, and overwritten when it is dropped.
#[derive(Clone)]
pub struct EncryptionKey(Zeroizing<String>);

impl EncryptionKey {
    /// Size of a key.
    pub const BYTES: usize = 32;

    /// Checks the length of the text.
    pub fn new(text: &str) -> Result<Self, Invalid> {
        check_length("encryption key", text.len(), 1..=ENCRYPTION_KEY_CHARS_MAX)?;
        Ok(Self(Zeroizing::new(text.to_owned())))
    }

    /// Decodes the key. The error does not contain it.
    pub fn decode(&self) -> Result<Zeroizing<[u8; Self::BYTES]>, Invalid> {
        // The 44 characters that `new` permits can decode to 33 bytes. With the extra byte, such a key is reported as too
        // long instead of as invalid base64.
        let mut decoded = Zeroizing::new([0; Self::BYTES + 1]);
        let length = STANDARD
            .decode_slice(self.0.as_bytes(), &mut *decoded)
            .map_err(|_position| Invalid("the key is not base64".to_owned()))?;
        match decoded.split_first_chunk() {
            Some((key, _)) if length == Self::BYTES => Ok(Zeroizing::new(*key)),
            _ => Err(Invalid(format!(
                "the key must have {} bytes, got {length}",
                Self::BYTES
            ))),
        }
    }
}

impl fmt::Debug for EncryptionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EncryptionKey")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(text: &str) -> Result<[u8; 32], String> {
        let key = EncryptionKey::new(text).map_err(|Invalid(why)| why)?;
        key.decode().map(|key| *key).map_err(|Invalid(why)| why)
    }

    #[test]
    fn a_key_is_the_base64_of_32_bytes() {
        let text = STANDARD.encode([7; 32]);
        assert_eq!(text.len(), ENCRYPTION_KEY_CHARS_MAX);
        assert_eq!(decode(&text), Ok([7; 32]));
        for (bad, why) in [
            ("", "1 to 44 bytes long, got 0"),
            (&*STANDARD.encode([7; 34]), "1 to 44 bytes long, got 48"),
            (&*STANDARD.encode([7; 33]), "must have 32 bytes, got 33"),
            (&*STANDARD.encode([7; 31]), "must have 32 bytes, got 31"),
            (&*STANDARD.encode([7; 3]), "must have 32 bytes, got 3"),
            (&text[..43], "not base64"),
            ("secret!", "not base64"),
        ] {
            let error = decode(bad).expect_err(why);
            assert!(error.contains(why) && !error.contains("secret"), "{error}");
        }
        assert_eq!(
            format!("{:?}", EncryptionKey::new("secret")),
            "Ok(EncryptionKey)"
        );
    }
}
