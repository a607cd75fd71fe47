//! Checks that Leat has signed the request of a webhook.
//!
//! Each process that delivers lists its public key in the store before it signs. So a handler needs no root token, and
//! gets the keys from its store or server. Anybody can send an unknown key id, so the list is loaded only every few seconds. A
//! genuine request that is refused meanwhile counts as an outage, and comes again.

use std::time::Duration;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use http::StatusCode;
use tokio::sync::Mutex;

use crate::library::backend::Backend;
use crate::library::reactions::response::Reply;
use crate::types::secret::{PublicKey, PublishedKey};
use crate::types::time::Deadline;

/// How far the time of a signature may be from the present, in either direction.
pub(super) const SIGNATURE_AGE_MS_MAX: u64 = 300_000;
/// After this time, a key that Leat has withdrawn is no longer accepted.
const KEYS_AGE_MAX: Duration = Duration::from_secs(300);
const RELOAD_PAUSE: Duration = Duration::from_secs(5);

/// The header `webhook-signature`.
pub(super) struct Signature<'a> {
    pub(super) signed_at_ms: u64,
    key_id: &'a str,
    bytes: Vec<u8>,
}

impl<'a> Signature<'a> {
    /// Parses the header, and checks that the signature is recent.
    pub(super) fn new(header: Option<&'a str>, now_ms: u64) -> Result<Self, Reply> {
        let header =
            header.ok_or_else(|| refusal("the request has no header `webhook-signature`"))?;
        if header.starts_with("v1,") {
            return Err(refusal(
                "the subscription has a secret: remove it, or check its requests with a library for Standard Webhooks",
            ));
        }
        let signature = Self::parse(header).ok_or_else(|| {
            refusal("the header `webhook-signature` does not have the form t=…,kid=…,ed25519=…")
        })?;
        if signature.signed_at_ms.abs_diff(now_ms) > SIGNATURE_AGE_MS_MAX {
            return Err(refusal(
                "the time of the signature differs from this clock by more than five minutes",
            ));
        }
        Ok(signature)
    }

    fn parse(header: &'a str) -> Option<Self> {
        let (seconds, rest) = header.strip_prefix("t=")?.split_once(",kid=")?;
        let (key_id, encoded) = rest.split_once(",ed25519=")?;
        Some(Self {
            signed_at_ms: seconds.parse::<u64>().ok()?.checked_mul(1_000)?,
            key_id,
            bytes: BASE64_URL_SAFE_NO_PAD.decode(encoded).ok()?,
        })
    }

    pub(super) fn verify(&self, key: PublicKey, body: &[u8]) -> Result<(), Reply> {
        let signed = [format!("{}.", self.signed_at_ms / 1_000).as_bytes(), body].concat();
        if key.has_signed(&signed, &self.bytes) {
            Ok(())
        } else {
            Err(refusal(
                "the signature does not fit the body, which must be passed on unchanged",
            ))
        }
    }
}

/// The public keys of a store. Concurrent requests share one load.
#[derive(Debug, Default)]
pub(super) struct KeyCache(Mutex<LoadedKeys>);

#[derive(Debug, Default)]
struct LoadedKeys {
    keys: Vec<PublishedKey>,
    valid_until: Option<Deadline>,
    next_load: Option<Deadline>,
}

impl LoadedKeys {
    fn find(&self, id: &str) -> Option<PublicKey> {
        if self.valid_until?.has_passed() {
            return None;
        }
        let published = self.keys.iter().find(|key| key.id == id)?;
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(&published.key).ok()?;
        bytes.try_into().ok().map(PublicKey)
    }
}

impl KeyCache {
    /// Finds the key that a signature names.
    pub(super) async fn key_of(
        &self,
        signature: &Signature<'_>,
        backend: &dyn Backend,
    ) -> Result<PublicKey, Reply> {
        let mut loaded = self.0.lock().await;
        let may_load = loaded.next_load.is_none_or(|next| next.has_passed());
        if loaded.find(signature.key_id).is_none() && may_load {
            let listed = backend.webhook_keys().await;
            loaded.next_load = Some(Deadline::after(RELOAD_PAUSE));
            loaded.keys = listed.map_err(|error| {
                tracing::error!(error, "cannot load the keys that sign webhooks");
                // The caller can be anybody, so it does not get the cause.
                let text =
                    "the request could not be checked; the log of the receiver has the cause";
                Reply::new(StatusCode::SERVICE_UNAVAILABLE, text)
            })?;
            loaded.valid_until = Some(Deadline::after(KEYS_AGE_MAX));
        }
        let key = loaded.find(signature.key_id);
        key.ok_or_else(|| {
            refusal("the key of the signature is not among those that Leat has published")
        })
    }
}

fn refusal(text: &str) -> Reply {
    Reply::new(StatusCode::UNAUTHORIZED, text)
}
