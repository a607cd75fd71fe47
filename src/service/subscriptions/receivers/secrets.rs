//! Encrypts the headers and the secret of a subscription (*pure*).
//!
//! They are the credentials for a receiver, and should not be readable in a backup. The key is derived from a random
//! seed in the store, which backups leave out. So after a restore into another store, a client must set them again. The
//! key does not depend on the root token, which may be replaced.

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;

/// The keys with which one store encrypts the credentials of its receivers.
pub(crate) struct Secrets {
    cipher: LessSafeKey,
    nonces: hmac::Key,
}

impl Secrets {
    pub(crate) fn derive(seed: &[u8]) -> Self {
        let derive = |purpose: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, seed), purpose.as_bytes())
        };
        let key = UnboundKey::new(&AES_256_GCM, derive("leat secrets").as_ref())
            .expect("the key has 32 bytes");
        Self {
            cipher: LessSafeKey::new(key),
            nonces: hmac::Key::new(hmac::HMAC_SHA256, derive("leat nonces").as_ref()),
        }
    }

    /// Encrypts a secret, and returns the nonce followed by the ciphertext. The nonce is derived from the secret, so a
    /// retried creation has equal settings and is recognised.
    pub(crate) fn seal(&self, secret: &[u8]) -> Vec<u8> {
        let nonce = *hmac::sign(&self.nonces, secret)
            .as_ref()
            .first_chunk::<NONCE_LEN>()
            .expect("it has 32 bytes");
        let unique = Nonce::assume_unique_for_key(nonce);
        let mut sealed = secret.to_vec();
        self.cipher
            .seal_in_place_append_tag(unique, Aad::empty(), &mut sealed)
            .expect("a secret is short");
        [&nonce, &*sealed].concat()
    }

    /// Decrypts the result of [`Secrets::seal`]. Returns `None` if another store has encrypted it, as after a restore.
    pub(crate) fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_first_chunk()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let mut buffer = rest.to_vec();
        let secret = self.cipher.open_in_place(nonce, Aad::empty(), &mut buffer);
        Some(secret.ok()?.to_vec())
    }
}
