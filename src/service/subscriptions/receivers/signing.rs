//! Signatures of webhooks, and tokens of wakes.
//!
//! All processes must sign with the same key, but read access to the store must not reveal it. So the Ed25519 key is
//! derived from the root token and a random seed in the store. The seed is created with a conditional PUT, so racing
//! processes agree on it. Without a root token, the seed alone gives the key.
//!
//! A new root token changes the key while receivers may still verify earlier requests. A list in the store therefore
//! keeps former public keys published for a while. A subscription with its own secret is signed as Standard Webhooks
//! specifies instead. See "Keys" in `docs/design/subscriptions.md`.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD as BASE64};
use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use ring::hmac;

use crate::service::context::Context;
use crate::service::error::Error as ServiceError;
use crate::service::subscriptions::error::{Error, Result};
use crate::storage::format::subscription::{PUBLIC_KEYS, SIGNING_SEED, Subscription};
use crate::store::{self, SharedWork};
use crate::types::id::{Incarnation, random};
use crate::types::secret::{PublishedKey, short_id};
use crate::types::{error::describe, secret::SigningKey, subscription::SubscriptionName};

/// Time for which a key stays published after its root token is gone: twice the five minutes in which receivers accept a call.
const FORMER_KEY_MS: u64 = 10 * 60 * 1_000;
/// Time after which a process compares its keys with the stored list again.
const LIST_AGE_MS_MAX: u64 = 60 * 1_000;

/// The wake for which a verified token was issued. That wake may have ended since.
#[derive(Clone, Debug)]
pub(crate) struct Ticket {
    pub(crate) name: SubscriptionName,
    pub(crate) incarnation: Incarnation,
    pub(crate) generation: u64,
}

impl Ticket {
    /// The text that a token signs. The signed text of a webhook begins with a digit, so neither signature can pass for
    /// the other.
    fn message(&self) -> String {
        format!(
            "wake/{}/{}/{}",
            self.name, self.incarnation, self.generation
        )
    }
}

fn public(key: &SigningKey) -> String {
    BASE64.encode(key.public_key().0)
}

/// The signing keys of a store.
pub(crate) struct Keys {
    current: SigningKey,
    /// Keys of other valid root tokens.
    others: Vec<SigningKey>,
    /// Public keys that have signed calls which receivers may still check. Tokens of wakes with them are not valid.
    former: Vec<String>,
}

/// Remembers the public keys in the store, so that a process can publish those whose root token it never had.
#[derive(Debug, Default)]
pub(crate) struct FormerKeys {
    list: Arc<Mutex<KeyList>>,
    updates: SharedWork<(), (), !>,
}

#[derive(Clone, Debug, Default)]
struct KeyList {
    /// Keys of this process when it loaded the list.
    own: Vec<String>,
    loaded_ms: u64,
    /// Each public key, with the time at which its publication ends. That time is set once a process finds that it
    /// lacks the key.
    until_ms: BTreeMap<String, Option<u64>>,
}

impl FormerKeys {
    pub(crate) async fn add_to(&self, keys: &mut Keys, context: &Arc<Context>) {
        let own: Vec<_> = keys.all().map(public).collect();
        let known = || {
            let list = self.list.lock();
            let is_recent = list.loaded_ms.abs_diff(context.now_ms()) <= LIST_AGE_MS_MAX;
            (is_recent && list.own == own).then_some(())
        };
        let update = || {
            let update = update_list(self.list.clone(), own.clone(), context.clone());
            update.map(Ok).boxed()
        };
        let Ok(()) = self.updates.run((), known, update).await;
        let list = self.list.lock();
        let now_ms = context.now_ms();
        let published = list
            .until_ms
            .iter()
            .filter(|(_, until_ms)| until_ms.is_none_or(|until_ms| until_ms > now_ms));
        keys.former = published
            .map(|(key, _)| key.clone())
            .filter(|key| !own.contains(key))
            .collect();
    }
}

async fn update_list(cached: Arc<Mutex<KeyList>>, own: Vec<String>, context: Arc<Context>) {
    let mut list = cached.lock().clone();
    if let Err(error) = list.update(&own, &context).await {
        tracing::warn!(
            error = describe(&error),
            "cannot update the list of signing keys"
        );
    }
    list.own = own;
    list.loaded_ms = context.now_ms();
    *cached.lock() = list;
}

impl KeyList {
    /// Adds the `own` keys to the stored list, and lets all others expire. The PUT is unconditional: if another process
    /// overwrites it, the next update makes the change again.
    async fn update(&mut self, own: &[String], context: &Context) -> store::Result<()> {
        self.until_ms = load_key_list(context).await?;
        let stored = self.until_ms.clone();
        let now_ms = context.now_ms();
        self.until_ms
            .retain(|_, until_ms| *until_ms.get_or_insert(now_ms + FORMER_KEY_MS) > now_ms);
        self.until_ms
            .extend(own.iter().map(|key| (key.clone(), None)));
        if self.until_ms != stored && !context.engine.is_read_only() {
            let json = serde_json::to_vec(&self.until_ms).expect("all keys are text");
            context.store().put(PUBLIC_KEYS, json.into()).await?;
        }
        Ok(())
    }
}

/// Loads each listed public key with the end of its publication. A damaged list counts as empty, and is written again.
async fn load_key_list(context: &Context) -> store::Result<BTreeMap<String, Option<u64>>> {
    let object = context.store().get(PUBLIC_KEYS).await?;
    let list = object.and_then(|object| serde_json::from_slice(&object.bytes).ok());
    Ok(list.unwrap_or_default())
}

pub(crate) async fn listed_keys(context: &Context) -> store::Result<Vec<PublishedKey>> {
    let mut list = load_key_list(context).await?;
    list.retain(|_, until_ms| until_ms.is_none_or(|until_ms| until_ms > context.now_ms()));
    Ok(list.into_keys().map(PublishedKey::from).collect())
}

/// Signs a body as the Standard Webhooks specification says, and returns the signature with the headers that it covers.
/// The message id is the same for a retry of the body, but changes when a client sets the position.
pub(crate) fn sign_standard(
    doc: &Subscription,
    secret: &[u8],
    body: &[u8],
    now_ms: u64,
) -> (String, [(String, String); 2]) {
    let call = format!(
        "{}-{}-{}",
        doc.header.incarnation,
        doc.progress.moves,
        short_id(body)
    );
    let id = format!("msg_{}", short_id(call.as_bytes()));
    let seconds = now_ms / 1_000;
    let mut signer = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, secret));
    signer.update(format!("{id}.{seconds}.").as_bytes());
    signer.update(body);
    let headers = [
        ("webhook-id".to_owned(), id),
        ("webhook-timestamp".to_owned(), seconds.to_string()),
    ];
    (
        format!("v1,{}", BASE64_STANDARD.encode(signer.sign())),
        headers,
    )
}

/// The random seed of the store's signing keys, which a process loads once.
#[derive(Debug)]
pub(crate) struct SigningSeed {
    known: OnceLock<Bytes>,
    loads: SharedWork<(), Bytes, Error>,
}

impl SigningSeed {
    pub(crate) fn new() -> Self {
        Self {
            known: OnceLock::new(),
            loads: SharedWork::taking_earlier_success(),
        }
    }

    /// Returns the seed, and creates it if the store has none.
    pub(crate) async fn ensure(&self, context: &Arc<Context>) -> Result<&Bytes> {
        let load = || ensure_signing_seed(context.clone()).boxed();
        let seed = self
            .loads
            .run((), || self.known.get().cloned(), load)
            .await?;
        Ok(self.known.get_or_init(|| seed))
    }
}

async fn ensure_signing_seed(context: Arc<Context>) -> Result<Bytes> {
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
    pub(crate) fn derive(seed: &[u8], roots: &[SigningKey]) -> Self {
        let message = [b"leat webhooks\0", seed].concat();
        let mut keys = roots
            .iter()
            .map(|root| SigningKey::of_token(&root.sign(&message)));
        let current = keys
            .next()
            .unwrap_or_else(|| SigningKey::of_token(&message));
        Self {
            current,
            others: keys.collect(),
            former: Vec::new(),
        }
    }

    fn all(&self) -> impl Iterator<Item = &SigningKey> {
        std::iter::once(&self.current).chain(&self.others)
    }

    /// Id of the key that signs.
    pub(crate) fn current_id(&self) -> String {
        PublishedKey::from(public(&self.current)).id
    }

    pub(crate) fn published(&self) -> impl Iterator<Item = PublishedKey> {
        self.all()
            .map(public)
            .chain(self.former.clone())
            .map(PublishedKey::from)
    }

    /// Value of the header `webhook-signature`.
    pub(crate) fn sign(&self, body: &[u8], now_ms: u64) -> String {
        let seconds = now_ms / 1_000;
        let signature = self
            .current
            .sign(&[format!("{seconds}.").as_bytes(), body].concat());
        format!(
            "t={seconds},kid={},ed25519={}",
            self.current_id(),
            BASE64.encode(signature)
        )
    }

    /// The bearer token with which a worker reports on the current wake.
    pub(crate) fn token(&self, doc: &Subscription) -> String {
        let incarnation = doc.header.incarnation;
        let generation = doc.progress.generation;
        let message = Ticket {
            name: doc.name.clone(),
            incarnation,
            generation,
        }
        .message();
        format!(
            "{incarnation}.{generation}.{}",
            BASE64.encode(self.current.sign(message.as_bytes()))
        )
    }

    /// Checks that a token was issued for a subscription of this name.
    pub(crate) fn verify(&self, name: &SubscriptionName, token: &[u8]) -> Result<Ticket> {
        let verify = || {
            let mut parts = std::str::from_utf8(token).ok()?.splitn(3, '.');
            let incarnation = Incarnation::parse(parts.next()?)?;
            let generation = parts.next()?.parse().ok()?;
            let ticket = Ticket {
                name: name.clone(),
                incarnation,
                generation,
            };
            let message = ticket.message();
            let signature = BASE64.decode(parts.next()?).ok()?;
            self.all()
                .any(|key| key.public_key().has_signed(message.as_bytes(), &signature))
                .then_some(ticket)
        };
        verify().ok_or(Error::InvalidToken)
    }
}
