//! Signatures of webhooks, and tokens of wakes.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use ring::digest::{SHA256, digest};

use crate::service::context::Context;
use crate::service::error::Error as ServiceError;
use crate::service::subscriptions::error::{Error, Result};
use crate::storage::format::subscription::{SIGNING_SEED, Subscription};
use crate::store;
use crate::types::id::{Incarnation, random};
use crate::types::{secret::SigningKey, subscription::SubscriptionName};

/// What a valid token says.
#[derive(Clone, Debug)]
pub(crate) struct Ticket {
    pub(super) name: SubscriptionName,
    pub(super) incarnation: Incarnation,
    pub(super) generation: u64,
}

impl Ticket {
    /// The signed text. That of a webhook begins with a digit.
    fn message(&self) -> String {
        format!("wake/{}/{}/{}", self.name, self.incarnation, self.generation)
    }
}

/// The public part of a key, in base64url, and its id.
#[derive(Debug)]
pub(crate) struct PublishedKey {
    pub(crate) id: String,
    pub(crate) key: String,
}

impl From<&SigningKey> for PublishedKey {
    fn from(key: &SigningKey) -> Self {
        let key = BASE64.encode(key.public_key().0);
        // The thumbprint of RFC 7638.
        let thumbprint =
            digest(&SHA256, format!(r#"{{"crv":"Ed25519","kty":"OKP","x":"{key}"}}"#).as_bytes());
        Self { id: format!("ds_{}", BASE64.encode(thumbprint)), key }
    }
}

/// The signing keys of a store.
pub(crate) struct Keys {
    current: SigningKey,
    /// Keys of other valid root tokens.
    others: Vec<SigningKey>,
}

pub(super) async fn ensure_signing_seed(context: &Context) -> Result<Bytes> {
    for _ in 0..3 {
        if let Some(object) = context.store().get(SIGNING_SEED).await? {
            return Ok(object.bytes);
        }
        let seed = Bytes::copy_from_slice(&random::<32>());
        match context.store().create(SIGNING_SEED, seed.clone()).await {
            Ok(_) => return Ok(seed),
            Err(store::Error::Conflict { .. } | store::Error::Indefinite { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(ServiceError::TransactionConflict("signing key".to_owned()).into())
}

impl Keys {
    /// Derives one key from each root key and the seed of the store.
    pub(super) fn derive(seed: &[u8], roots: &[SigningKey]) -> Self {
        let message = [b"leat webhooks\0", seed].concat();
        let mut keys = roots.iter().map(|root| SigningKey::of_token(&root.sign(&message)));
        let current = keys.next().unwrap_or_else(|| SigningKey::of_token(&message));
        Self { current, others: keys.collect() }
    }

    fn all(&self) -> impl Iterator<Item = &SigningKey> {
        std::iter::once(&self.current).chain(&self.others)
    }

    /// Id of the key that signs.
    pub(crate) fn current_id(&self) -> String {
        PublishedKey::from(&self.current).id
    }

    pub(crate) fn published(&self) -> impl Iterator<Item = PublishedKey> {
        self.all().map(PublishedKey::from)
    }

    /// Value of the header `webhook-signature`.
    pub(super) fn sign(&self, body: &[u8], now_ms: u64) -> String {
        let seconds = now_ms / 1_000;
        let signature = self.current.sign(&[format!("{seconds}.").as_bytes(), body].concat());
        format!("t={seconds},kid={},ed25519={}", self.current_id(), BASE64.encode(signature))
    }

    /// Token of the current wake.
    pub(super) fn token(&self, doc: &Subscription) -> String {
        let (incarnation, generation) = (doc.header.incarnation, doc.progress.generation);
        let message = Ticket { name: doc.name.clone(), incarnation, generation }.message();
        format!("{incarnation}.{generation}.{}", BASE64.encode(self.current.sign(message.as_bytes())))
    }

    /// Checks that a token was issued for a subscription of this name.
    pub(crate) fn verify(&self, name: &SubscriptionName, token: &[u8]) -> Result<Ticket> {
        let verify = || {
            let mut parts = std::str::from_utf8(token).ok()?.splitn(3, '.');
            let (incarnation, generation) = (Incarnation::parse(parts.next()?)?, parts.next()?.parse().ok()?);
            let ticket = Ticket { name: name.clone(), incarnation, generation };
            let (message, signature) = (ticket.message(), BASE64.decode(parts.next()?).ok()?);
            self.all()
                .any(|key| key.public_key().has_signed(message.as_bytes(), &signature))
                .then_some(ticket)
        };
        verify().ok_or(Error::InvalidToken)
    }
}
