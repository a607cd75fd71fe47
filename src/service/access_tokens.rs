//! Access tokens: issue, list, revoke and look up.
//!
//! A token is one object, and deleting it revokes the token. A new token may take the id of an expired one,
//! and replaces its object. Each process caches its lookups, so that a request needs no GET for its token. Other processes
//! therefore accept a revoked token until their cache entries are too old. `docs/design/access.md` has the rules.
//!
//! The store has no conditional DELETE, so the removal of an expired token could hit its successor. A removal therefore first
//! *claims* the object by compare-and-swap, and only the winner deletes it. A new token waits until a claimed object is gone.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::TryStreamExt;
use parking_lot::Mutex;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};

use crate::runtime::concurrent::each;
use crate::runtime::freeze::Stopwatch;
use crate::runtime::timeout::until;
use crate::service::context::Context;
use crate::service::error::{Error, Result};
use crate::storage::{self, key};
use crate::store::{self, ETag, Fetched, ListQuery, Object, Pages};
use crate::types::access::StoredToken;
use crate::types::error::describe;
use crate::types::limits::LIST_PAGE_NAMES_MAX;
use crate::types::name::{TokenId, TokenIdPart};
use crate::types::query::Query;
use crate::types::secret::{SigningKey, new_token};
use crate::types::stream::{ListRequest, Page};
use crate::types::time::Deadline;

/// Attempts to write a token while the store reports conflicts, and while it gives no clear response.
const ISSUE_ATTEMPTS_MAX: usize = 5;
/// How long after its expiry a listing or sweep removes a token. An ordinary renewal comes sooner, and so never waits for a removal.
const EXPIRED_KEPT_MS: u64 = 60 * 60 * 1_000;
/// Age of a claim at which its process counts as crashed. It is far longer than both steps of a removal.
const CLAIM_MS: u64 = 5 * 60 * 1_000;
/// Longest time for the claim of a removal, and for its DELETE. The store of a sweep has no timeouts of its own.
const REMOVAL_STEP_MAX: Duration = Duration::from_secs(30);
/// Interval at which a new token checks whether a claimed object is gone.
const CLAIM_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The number of tokens for which the cache sizes its tables. Its limit is in bytes.
const CACHED_USUAL: usize = 4_096;
/// The estimated memory of a cache entry, apart from the query that may limit its token.
const TOKEN_BYTES: u64 = 512;
/// The most memory that the lists of a decoded query need besides their text.
const LISTS_BYTES_MAX: u64 = 64 * 1024;
/// How many times larger than its stored form a decoded query can be.
const LISTS_FACTOR_MAX: u64 = 12;

/// The result of looking up a token id, and its age. A missing token is cached, too.
#[derive(Clone, Debug)]
struct CacheEntry {
    /// Orders the lookups of a process by their start.
    number: u64,
    /// Whether this entry has no result, and only keeps those of earlier lookups out of the cache.
    is_invalidated: bool,
    since: Stopwatch,
    found: Option<TokenObject>,
    /// Whether an early renewal has begun. One that fails is not retried, because each would keep a function busy.
    has_tried_renewal: Arc<AtomicBool>,
}

#[derive(Clone, Debug)]
struct TokenObject {
    etag: ETag,
    token: Arc<StoredToken>,
    stored_bytes: u64,
}

#[derive(Clone, Debug)]
struct ByBytes;

impl Weighter<TokenId, CacheEntry> for ByBytes {
    fn weight(&self, _id: &TokenId, known: &CacheEntry) -> u64 {
        let stored_bytes = known.found.as_ref().map_or(0, |found| found.stored_bytes);
        // A rough split: the first 128 stored bytes count as the token's ordinary fields, which `TOKEN_BYTES` covers.
        // The rest counts as a query, which grows when it is decoded.
        let in_query = stored_bytes.saturating_sub(TOKEN_BYTES / 4);
        TOKEN_BYTES + stored_bytes + LISTS_BYTES_MAX.min(in_query * LISTS_FACTOR_MAX)
    }
}

/// Issues, finds and revokes access tokens.
#[derive(Debug)]
pub struct AccessTokens {
    context: Arc<Context>,
    cache: Cache<TokenId, CacheEntry, ByBytes>,
    next_number: AtomicU64,
    /// Makes the comparison and the replacement of a cache entry one step.
    cache_update: Mutex<()>,
}

impl AccessTokens {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        let options = OptionsBuilder::new()
            .estimated_items_capacity(CACHED_USUAL)
            .weight_capacity(context.engine.options().tokens_bytes_max())
            // The cache divides its capacity among its shards. With few shards, even the largest token fits into one.
            .shards(4)
            .build()
            .expect("all required options are set");
        let hasher = DefaultHashBuilder::default();
        let cache = Cache::with_options(options, ByBytes, hasher, DefaultLifecycle::default());
        Self {
            context,
            cache,
            next_number: AtomicU64::new(0),
            cache_update: Mutex::new(()),
        }
    }

    /// Stores a new token, whose public key belongs to `text`. Returns the text of the token that was stored.
    ///
    /// After an unknown outcome, it tries again with another text. The same bytes must not be sent twice, because the
    /// first PUT could arrive after a revocation, and make the token valid again. Nobody has the text of such a late PUT.
    pub(crate) async fn issue_with_retries(
        &self,
        mut new: StoredToken,
        mut text: String,
    ) -> Result<String> {
        let mut backoff = self.context.backoff();
        let unknown = match self.issue_access_token(&new).await {
            Err(unknown @ Error::Indefinite { .. }) => unknown,
            outcome => return outcome.map(|()| text),
        };
        let mut undecided = HashMap::new();
        while undecided.len() + 1 < ISSUE_ATTEMPTS_MAX && backoff.may_start_over().await {
            undecided.insert(new.encode(), text);
            text = new_token(&new.token.id);
            new.public_key = SigningKey::of_token(text.as_bytes()).public_key();
            match self.issue_access_token(&new).await {
                Ok(()) => return Ok(text),
                Err(Error::Indefinite { .. }) => {}
                Err(exists @ Error::AlreadyExists { .. }) => {
                    // An earlier attempt may have arrived meanwhile.
                    return match self.context.store().get(&key::token(&new.token.id)).await {
                        Ok(Some(found)) => undecided.remove(&found.bytes).ok_or(exists),
                        Ok(None) | Err(_) => Err(unknown),
                    };
                }
                Err(_) => break,
            }
        }
        Err(unknown)
    }

    /// Stores a new token. Its id may be that of an expired one.
    pub async fn issue_access_token(&self, new: &StoredToken) -> Result<()> {
        let exists = Error::AlreadyExists {
            kind: "access token",
            name: new.token.id.to_string(),
        };
        let key = key::token(&new.token.id);
        let bytes = new.encode();
        let store = self.context.store();
        let mut expired: Option<ETag> = None;
        let mut attempts = 0;
        loop {
            let written = match &expired {
                None => store.create(&key, bytes.clone()).await,
                Some(etag) => store.replace(&key, bytes.clone(), etag).await,
            };
            let Err(error) = written else { return Ok(()) };
            // The PUT may have succeeded despite the error, so read the object back. Each token has a public key of its
            // own, so equal bytes prove that this call has stored it.
            let found = match store.get(&key).await {
                Ok(Some(object)) if object.bytes == bytes => return Ok(()),
                _ if !matches!(error, store::Error::Conflict { .. }) => {
                    return Err(write_error(error));
                }
                found => self.wait_for_removal(&key, found?).await?,
            };
            if let Some(object) = &found
                && !decode(&key, &object.bytes)?
                    .token
                    .has_expired(self.context.now_ms())
            {
                return Err(exists);
            }
            expired = found.map(|object| object.etag);
            attempts += 1;
            if attempts == ISSUE_ATTEMPTS_MAX {
                return Err(error.into());
            }
        }
    }

    /// Waits while a removal has claimed the object that was `found`. Returns what the key holds afterwards.
    async fn wait_for_removal(
        &self,
        key: &str,
        mut found: Option<Object>,
    ) -> Result<Option<Object>> {
        let deadline = self.context.deadline();
        while let Some(object) = &found {
            let stored = decode(key, &object.bytes)?;
            if !is_claimed(&stored, self.context.now_ms()) {
                break;
            }
            if deadline.has_passed() {
                return Err(Error::TransactionConflict(stored.token.id.to_string()));
            }
            tokio::time::sleep(CLAIM_POLL_INTERVAL).await;
            found = self.context.store().get(key).await?;
        }
        Ok(found)
    }

    /// Revokes a token. Returns whether it existed.
    pub(crate) async fn revoke_access_token(&self, id: &TokenId) -> Result<bool> {
        // Even a revocation that fails or is cancelled must end the trust in the cached token.
        self.invalidate(id);
        let existed = self.delete_token(id).await;
        self.invalidate(id);
        existed
    }

    async fn delete_token(&self, id: &TokenId) -> Result<bool> {
        let key = key::token(id);
        let store = self.context.store();
        let found = store.get(&key).await?;
        if let Some(object) = &found {
            match decode(&key, &object.bytes) {
                Ok(stored) if stored.token.has_expired(self.context.now_ms()) => {
                    self.remove_expired(stored, object.etag.clone()).await;
                }
                _ => store.delete(&key).await.map_err(write_error)?,
            }
        }
        Ok(found.is_some())
    }

    /// Claims and deletes this version of an expired token, unless it is claimed or replaced already. After a failure, the
    /// object stays for a later listing or sweep.
    async fn remove_expired(&self, expired: StoredToken, etag: ETag) {
        let now_ms = self.context.now_ms();
        if is_claimed(&expired, now_ms) {
            return;
        }
        let key = key::token(&expired.token.id);
        let claimed = claim(expired, now_ms).encode();
        let context = self.context.clone();
        let deadline = Deadline::after(REMOVAL_STEP_MAX);
        // In a task, because a client that left between the two requests would block the id until the claim lapses.
        let removal = self.context.tasks.spawn(async move {
            match until(deadline, context.store().replace(&key, claimed, &etag)).await {
                // After a freeze, the claim may be too old to hold a new token back.
                Some(Ok(_)) if deadline.has_passed() => {}
                Some(Ok(_)) => {
                    let _ =
                        tokio::time::timeout(REMOVAL_STEP_MAX, context.remove_unused(&key)).await;
                }
                Some(Err(error)) => tracing::debug!(%error, "an expired token was not claimed"),
                None => tracing::debug!("the claim of an expired token timed out"),
            }
        });
        let _ = removal.await;
    }

    /// Lists tokens by id, and removes those that expired long ago. With `within`, it lists only the tokens that are
    /// limited to the events of that query or fewer, by their setting `only_events` or `read_events`.
    pub async fn list_access_tokens(
        &self,
        request: ListRequest<TokenIdPart>,
        within: Option<&Query>,
    ) -> Result<Page<StoredToken>> {
        let ListRequest {
            prefix,
            start_after,
            limit,
        } = request;
        let start_after =
            (!start_after.as_str().is_empty()).then(|| key::tokens_after(&start_after));
        let mut pages = Pages::new(ListQuery {
            prefix: key::token_prefix(&prefix),
            start_after,
            // One more than requested shows whether more follow.
            limit: (limit + 1).min(LIST_PAGE_NAMES_MAX),
        });
        let is_wanted = |stored: &StoredToken| {
            stored.token.id.as_str().starts_with(prefix.as_str())
                && within.is_none_or(|query| stored.is_limited_within(query))
        };
        let mut items = Vec::new();
        while items.len() <= limit
            && let Some(listed) = pages.next(self.context.store()).await?
        {
            let mut loads = each(listed, |listed| self.load_or_remove(listed.key));
            while items.len() <= limit
                && let Some(found) = loads.try_next().await?
            {
                items.extend(found.filter(is_wanted));
            }
            // Later pages are larger, because many more tokens may be expired or unwanted.
            pages.set_limit(LIST_PAGE_NAMES_MAX);
        }
        Ok(Page::of_first(items, limit))
    }

    /// Removes the tokens that expired long ago, which costs a GET for each token. It loads none after the deadline.
    pub(crate) async fn sweep(&self, deadline: Option<Deadline>) -> Result<()> {
        let has_time = || deadline.is_none_or(|deadline| !deadline.has_passed());
        let mut pages = Pages::new(ListQuery {
            prefix: key::TOKENS.to_owned(),
            start_after: None,
            limit: LIST_PAGE_NAMES_MAX,
        });
        while has_time()
            && let Some(listed) = pages.next(self.context.store()).await?
        {
            let visits = each(listed, |listed| async move {
                if !has_time() {
                    return Ok(());
                }
                match self.load_or_remove(listed.key).await {
                    // A damaged token must not keep all later ones in the store.
                    Err(error @ Error::Storage { .. }) => {
                        tracing::warn!(
                            error = describe(&error),
                            "cannot check whether an access token has expired"
                        );
                        Ok(())
                    }
                    loaded => loaded.map(drop),
                }
            });
            visits.try_collect::<()>().await?;
        }
        Ok(())
    }

    /// Loads a token; `None` if it was revoked meanwhile, or has expired.
    async fn load_or_remove(&self, key: String) -> Result<Option<StoredToken>> {
        let Some(object) = self.context.store().get(&key).await? else {
            return Ok(None);
        };
        let stored = decode(&key, &object.bytes)?;
        let now_ms = self.context.now_ms();
        if !stored.token.has_expired(now_ms) {
            return Ok(Some(stored));
        }
        if stored
            .token
            .has_expired(now_ms.saturating_sub(EXPIRED_KEPT_MS))
        {
            self.remove_expired(stored, object.etag).await;
        }
        Ok(None)
    }

    /// Looks up a token that is neither revoked nor expired. A cached result is at most `age_max` old.
    pub(crate) async fn access_token(
        &self,
        id: &TokenId,
        age_max: Duration,
    ) -> Result<Option<Arc<StoredToken>>> {
        let known = match self.cache.get(id) {
            Some(known) if !known.is_invalidated && known.since.elapsed() < age_max => known,
            outdated => {
                let mut known = self.new_entry();
                let found = outdated.and_then(|known| known.found);
                known.found = self.reload_token(id, found).await.inspect_err(|error| {
                    if !error.is_outage() {
                        self.invalidate(id);
                    }
                })?;
                self.remember(id, known.clone());
                known
            }
        };
        let found = known.found.map(|found| found.token);
        Ok(found.filter(|found| !found.token.has_expired(self.context.now_ms())))
    }

    /// The token that the last lookup of this id has refused as expired. It only explains a refusal, and permits nothing.
    pub(crate) fn expired_token(&self, id: &TokenId) -> Option<Arc<StoredToken>> {
        let stored = self.cache.get(id)?.found?.token;
        stored
            .token
            .has_expired(self.context.now_ms())
            .then_some(stored)
    }

    /// Looks a cached token up again if half of `age_max` has passed, so that the next request need not wait for that.
    pub(crate) async fn renew_early(&self, id: &TokenId, age_max: Duration) {
        if let Some(known) = self.cache.get(id)
            && !age_max.is_zero()
            && known.since.elapsed() >= age_max / 2
            && !known.has_tried_renewal.swap(true, Ordering::Relaxed)
            && let Err(error) = self.access_token(id, age_max / 2).await
        {
            tracing::debug!(%error, "an access token was not renewed early");
        }
    }

    /// The token that the last completed lookup has found, unless that lookup is older than `age_max`, the token has
    /// expired, or this process has tried to revoke it. Sends no request.
    pub(crate) fn cached_token(&self, id: &TokenId, age_max: Duration) -> Option<Arc<StoredToken>> {
        let known = self.cache.get(id)?;
        let stored = known.found?.token;
        let is_valid =
            known.since.elapsed() < age_max && !stored.token.has_expired(self.context.now_ms());
        is_valid.then_some(stored)
    }

    /// The entry for a lookup that begins now.
    fn new_entry(&self) -> CacheEntry {
        CacheEntry {
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            is_invalidated: false,
            since: Stopwatch::start(self.context.engine.clock()),
            found: None,
            has_tried_renewal: Arc::default(),
        }
    }

    /// Caches an entry unless the cache has a later one. A slow lookup could otherwise bring a revoked token back.
    fn remember(&self, id: &TokenId, entry: CacheEntry) {
        let _update = self.cache_update.lock();
        if self
            .cache
            .peek(id)
            .is_none_or(|cached| cached.number < entry.number)
        {
            self.cache.insert(id.clone(), entry);
        }
    }

    /// Discards the cached result for a token, and the results of its running lookups.
    fn invalidate(&self, id: &TokenId) {
        let entry = CacheEntry {
            is_invalidated: true,
            ..self.new_entry()
        };
        self.remember(id, entry);
    }

    async fn reload_token(
        &self,
        id: &TokenId,
        known: Option<TokenObject>,
    ) -> Result<Option<TokenObject>> {
        let key = key::token(id);
        let object = match &known {
            None => self.context.store().get(&key).await?,
            Some(TokenObject { etag, .. }) => {
                match self.context.store().get_if_changed(&key, etag).await? {
                    Fetched::Unchanged => return Ok(known),
                    Fetched::Changed(object) => Some(object),
                    Fetched::Absent => None,
                }
            }
        };
        let Some(object) = object else {
            return Ok(None);
        };
        Ok(Some(TokenObject {
            token: Arc::new(decode(&key, &object.bytes)?),
            stored_bytes: object.bytes.len() as u64,
            etag: object.etag,
        }))
    }
}

/// Marks an expired token as claimed by a removal. The time of the claim, in milliseconds, takes the place of the expiry in
/// nanoseconds. So a claim reads as a token that expired in 1970.
fn claim(mut expired: StoredToken, now_ms: u64) -> StoredToken {
    expired.token.expires_at_ns = Some(now_ms);
    expired
}

/// Whether a token has a [`claim`] whose DELETE may still arrive.
fn is_claimed(stored: &StoredToken, now_ms: u64) -> bool {
    let claimed_at_ms = stored.token.expires_at_ns;
    claimed_at_ms.is_some_and(|at_ms| at_ms.abs_diff(now_ms) < CLAIM_MS)
}

/// Converts the error of a PUT or DELETE that may still take effect, unless it was refused or never sent.
fn write_error(error: store::Error) -> Error {
    match error {
        store::Error::Indefinite { .. } if !error.is_unsent() => Error::Indefinite {
            message: "it is unknown whether the access token was changed; list the tokens before trying again".to_owned(),
            source: Arc::new(error),
        },
        error => error.into(),
    }
}

fn decode(key: &str, bytes: &bytes::Bytes) -> Result<StoredToken> {
    Ok(StoredToken::decode(bytes).map_err(|source| storage::Error::damaged(key, source))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{Options, Service};
    use crate::store::{Fault, Retrying, SimulatedBucket, StoreRequest};
    use crate::types::access::AccessToken;
    use crate::types::time::Clock;

    #[tokio::test(start_paused = true)]
    async fn a_put_that_arrives_after_the_revocation_does_not_make_the_token_valid_again() {
        let bucket = SimulatedBucket::default();
        let store = Arc::new(Retrying::new(bucket.store()));
        let service = Service::new(store, Clock::system(), Options::default());
        let tokens = service.tokens();
        let id = TokenId::try_from("reader").unwrap();
        let key_of = |text: &str| SigningKey::of_token(text.as_bytes()).public_key();
        let stored_key = async || {
            let stored = tokens.access_token(&id, Duration::ZERO).await.unwrap();
            stored.unwrap().public_key
        };
        let text = new_token(&id);
        let token = AccessToken {
            id: id.clone(),
            expires_at_ns: None,
            auto_prefix_streams: false,
            scope: Default::default(),
        };
        let new = StoredToken::new(token, key_of(&text));
        let first_put = StoreRequest {
            kind: "PUT tokens".to_owned(),
            number: 1,
        };
        bucket.start_recording(Some((first_put, Fault::Held)));
        let issued = tokens.issue_with_retries(new, text).await.unwrap();
        assert_eq!(stored_key().await, key_of(&issued));

        assert!(tokens.revoke_access_token(&id).await.unwrap());
        bucket.execute_late_request();
        assert_ne!(stored_key().await, key_of(&issued));
    }
}
