//! Caches credentials from the AWS SDK for requests to S3.
//!
//! Temporary credentials are renewed shortly before they expire. One request does this, while the others continue with
//! the current ones. A failed renewal is retried later, and requests fail only once the credentials have expired.
//! [`credentials_expired`] reports that S3 has rejected them as expired.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use async_trait::async_trait;
use aws_credential_types::provider::{
    ProvideCredentials as _, SharedCredentialsProvider, error::CredentialsError,
};
use futures::{FutureExt, TryFutureExt};
use object_store::{CredentialProvider, aws::AwsCredential};
use parking_lot::Mutex;
use tokio::sync::SetOnce;

use crate::runtime::priority::Priority;
use crate::runtime::task::keep_polling;
use crate::store::SharedWork;
use crate::types::error::{describe, root_cause};
use crate::types::time::Clock;

/// Credentials are renewed this long before they expire, but not before half of their lifetime has passed.
const RENEWAL_MARGIN_MS: u64 = 5 * 60 * 1_000;
/// Pause after a failed renewal of credentials that are still valid.
const RENEWAL_PAUSE_MS: u64 = 30 * 1_000;
/// Time for the renewal of credentials that are still valid.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for the renewal of expired credentials while clients wait.
const EXPIRED_RENEWAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Codes with which S3 refuses a session token that is no longer valid. Retries cannot help.
const EXPIRY_CODES: [&str; 4] = [
    "ExpiredToken",
    "ExpiredTokenException",
    "TokenRefreshRequired",
    "InvalidToken",
];

/// The first of the [`EXPIRY_CODES`] that this process has received.
static EXPIRY: SetOnce<&str> = SetOnce::const_new();

/// Completes [`credentials_expired`] if this error code of S3 says that the credentials have expired.
pub(crate) fn note_error_code(code: &str) {
    if let Some(code) = EXPIRY_CODES.into_iter().find(|known| *known == code) {
        let _ = EXPIRY.set(code);
    }
}

/// Completes when S3 has refused the credentials of this process as expired. Yields the error code.
pub(crate) async fn credentials_expired() -> &'static str {
    EXPIRY.wait().await
}

/// Error when there are no credentials. The request was not sent.
#[derive(Debug, thiserror::Error)]
#[error("no AWS credentials: {why}")]
pub(crate) struct NoCredentials {
    why: String,
}

impl NoCredentials {
    pub(crate) fn new(error: &CredentialsError) -> Self {
        let details = describe(error);
        tracing::debug!(details, "no AWS credentials");
        let why = if details.contains("SSO token") || details.contains("sso/cache") {
            format!("sign in with `aws sso login` ({})", root_cause(error))
        } else if details.contains("Login token") || details.contains("login/cache") {
            format!("sign in with `aws login` ({})", root_cause(error))
        } else if matches!(error, CredentialsError::CredentialsNotLoaded(_))
            || details.contains("IMDS")
        {
            // The SDK asks the metadata service (IMDS) last. On a machine without a role, it is missing or refuses.
            "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, set AWS_PROFILE to an existing profile with credentials, \
             or use a machine with a role"
                .to_owned()
        } else {
            details
        };
        Self { why }
    }
}

/// Credentials with the times that decide their renewal.
#[derive(Clone)]
struct CachedCredentials {
    credential: Arc<AwsCredential>,
    /// Time from which the next request renews the credentials.
    renew_ms: u64,
    /// Time at which the credentials expire; `u64::MAX` if never.
    expires_ms: u64,
}

/// Credentials provider of the SDK with a cache. Clones share the cache.
#[derive(Clone)]
pub(crate) struct CredentialCache {
    provider: SharedCredentialsProvider,
    clock: Clock,
    cached: Arc<Mutex<Option<CachedCredentials>>>,
    /// Held during a renewal. All requests may need this lock, so it is held and awaited only within [`keep_polling`].
    renewal: Arc<tokio::sync::Mutex<()>>,
    /// The renewal of expired credentials, for which all requests wait.
    awaited: Arc<SharedWork<(), Arc<AwsCredential>, Arc<CredentialsError>>>,
}

impl std::fmt::Debug for CredentialCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The fields contain secrets.
        f.debug_struct("CredentialCache").finish_non_exhaustive()
    }
}

impl CredentialCache {
    pub(crate) fn new(provider: SharedCredentialsProvider, clock: Clock) -> Self {
        Self {
            provider,
            clock,
            cached: Arc::default(),
            renewal: Arc::default(),
            awaited: Arc::new(SharedWork::taking_earlier_success()),
        }
    }

    /// The cached credentials, unless they have expired.
    fn unexpired(&self) -> Option<CachedCredentials> {
        let cached = self.cached.lock().clone();
        cached.filter(|cached| self.clock.local_ms() < cached.expires_ms)
    }

    /// Gets new credentials from the provider. The caller must hold the lock `renewal`.
    async fn renew(&self) -> Result<Arc<AwsCredential>, CredentialsError> {
        let new = self.provider.provide_credentials().await?;
        let now_ms = self.clock.local_ms();
        let since_epoch = new
            .expiry()
            .and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let expires_ms = since_epoch.map_or(u64::MAX, |at| {
            u64::try_from(at.as_millis()).unwrap_or(u64::MAX)
        });
        let margin_ms = RENEWAL_MARGIN_MS.min(expires_ms.saturating_sub(now_ms) / 2);
        let credential = Arc::new(AwsCredential {
            key_id: new.access_key_id().to_owned(),
            secret_key: new.secret_access_key().to_owned(),
            token: new.session_token().map(str::to_owned),
        });
        let cached = CachedCredentials {
            credential: credential.clone(),
            renew_ms: expires_ms - margin_ms,
            expires_ms,
        };
        *self.cached.lock() = Some(cached);
        Ok(credential)
    }

    /// Renews credentials that are still valid. Returns the `current` ones if this fails.
    async fn renew_early(self, current: Arc<AwsCredential>) -> Arc<AwsCredential> {
        let Ok(_guard) = self.renewal.try_lock() else {
            // Another request is renewing the credentials.
            return current;
        };
        let why = match tokio::time::timeout(RENEWAL_TIMEOUT, self.renew()).await {
            Ok(Ok(renewed)) => return renewed,
            Ok(Err(error)) => describe(&error),
            Err(_) => "timeout".to_owned(),
        };
        tracing::warn!(
            why,
            "could not renew the AWS credentials; the current ones are still valid"
        );
        if let Some(cached) = self.cached.lock().as_mut() {
            cached.renew_ms = self.clock.local_ms().saturating_add(RENEWAL_PAUSE_MS);
        }
        current
    }

    /// Renews credentials that are missing or have expired.
    async fn renew_expired(self) -> Result<Arc<AwsCredential>, CredentialsError> {
        let _guard = self.renewal.lock().await;
        // Another request may have renewed them while this one waited.
        if let Some(cached) = self.unexpired() {
            return Ok(cached.credential);
        }
        // At the start or in a command, a `credential_process` may be waiting for a person.
        let is_first = self.cached.lock().is_none();
        if is_first || !Priority::of_task().serves_client() {
            return self.renew().await;
        }
        let renewed = tokio::time::timeout(EXPIRED_RENEWAL_TIMEOUT, self.renew()).await;
        renewed.unwrap_or_else(|_| {
            Err(CredentialsError::provider_timed_out(
                EXPIRED_RENEWAL_TIMEOUT,
            ))
        })
    }
}

#[async_trait]
impl CredentialProvider for CredentialCache {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        if let Some(CachedCredentials {
            credential,
            renew_ms,
            ..
        }) = self.unexpired()
        {
            if self.clock.local_ms() < renew_ms {
                return Ok(credential);
            }
            return Ok(keep_polling(self.clone().renew_early(credential)).await);
        }
        let known = || self.unexpired().map(|cached| cached.credential);
        let renew = || self.clone().renew_expired().map_err(Arc::new).boxed();
        let renewed = self.awaited.run((), known, renew).await;
        renewed.map_err(|error| {
            let source = Box::new(NoCredentials::new(&error));
            object_store::Error::Unauthenticated {
                path: String::new(),
                source,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use aws_credential_types::Credentials;
    use aws_credential_types::provider::{self, ProvideCredentials, future};
    use futures::future::join_all;

    use super::*;

    const MINUTE_MS: u64 = 60 * 1_000;

    /// Provider of numbered credentials, which are valid for `lifetime_ms`.
    #[derive(Debug)]
    struct NumberedProvider {
        clock: Clock,
        lifetime_ms: u64,
        calls: Arc<AtomicU64>,
        /// Number of the first call that fails.
        fails_from: u64,
    }

    impl ProvideCredentials for NumberedProvider {
        fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
        where
            Self: 'a,
        {
            future::ProvideCredentials::new(self.provide())
        }
    }

    impl NumberedProvider {
        async fn provide(&self) -> provider::Result {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let number = self.calls.fetch_add(1, Ordering::SeqCst);
            if number >= self.fails_from {
                return Err(CredentialsError::provider_error("the service is down"));
            }
            let expires =
                UNIX_EPOCH + Duration::from_millis(self.clock.local_ms() + self.lifetime_ms);
            let credentials = Credentials::builder()
                .access_key_id(number.to_string())
                .secret_access_key("hush");
            Ok(credentials
                .session_token("hush")
                .expiry(expires)
                .provider_name("numbered")
                .build())
        }
    }

    fn cache(lifetime_ms: u64, fails_from: u64) -> (CredentialCache, Clock, Arc<AtomicU64>) {
        let clock = Clock::manual(1_000_000_000);
        let calls = Arc::new(AtomicU64::new(0));
        let provider = NumberedProvider {
            clock: clock.clone(),
            lifetime_ms,
            calls: calls.clone(),
            fails_from,
        };
        (
            CredentialCache::new(SharedCredentialsProvider::new(provider), clock.clone()),
            clock,
            calls,
        )
    }

    async fn number(cache: &CredentialCache) -> String {
        cache.get_credential().await.unwrap().key_id.clone()
    }

    #[tokio::test(start_paused = true)]
    async fn credentials_are_cached_and_renewed_before_they_expire() {
        let (cache, clock, calls) = cache(60 * MINUTE_MS, u64::MAX);
        assert_eq!(number(&cache).await, "0");
        clock.advance_ms(54 * MINUTE_MS);
        assert_eq!(number(&cache).await, "0");
        clock.advance_ms(2 * MINUTE_MS);
        assert_eq!(number(&cache).await, "1", "four minutes before they expire");
        clock.advance_ms(300 * MINUTE_MS);
        assert_eq!(number(&cache).await, "2", "long after they expired");
        assert_eq!(calls.load(Ordering::SeqCst), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_requests_renew_credentials_once() {
        let (cache, clock, calls) = cache(60 * MINUTE_MS, u64::MAX);
        let all = join_all((0..20).map(|_| number(&cache))).await;
        assert_eq!(
            (all, calls.load(Ordering::SeqCst)),
            (vec!["0".to_owned(); 20], 1)
        );
        clock.advance_ms(57 * MINUTE_MS);
        let mut all = join_all((0..20).map(|_| number(&cache))).await;
        all.sort();
        let mut expected = vec!["0".to_owned(); 19];
        expected.push("1".to_owned());
        assert_eq!(
            all, expected,
            "one request renews them, the others use the current ones"
        );
        clock.advance_ms(61 * MINUTE_MS);
        let all = join_all((0..20).map(|_| number(&cache))).await;
        assert_eq!(
            (all, calls.load(Ordering::SeqCst)),
            (vec!["2".to_owned(); 20], 3)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn requests_that_nobody_polls_block_no_renewal() {
        // The first renewal begins before the expiry, or after it.
        for age_minutes in [57, 61] {
            let (cache, clock, _) = cache(60 * MINUTE_MS, u64::MAX);
            assert_eq!(number(&cache).await, "0");
            clock.advance_ms(age_minutes * MINUTE_MS);
            let mut renewing = cache.get_credential();
            assert!(futures::poll!(&mut renewing).is_pending());
            clock.advance_ms(4 * MINUTE_MS);
            let mut waiting = cache.get_credential();
            assert!(futures::poll!(&mut waiting).is_pending());
            let other = tokio::time::timeout(Duration::from_secs(1), number(&cache)).await;
            assert_eq!(other.unwrap(), "1");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn valid_credentials_are_used_if_the_renewal_fails() {
        let (cache, clock, calls) = cache(60 * MINUTE_MS, 1);
        assert_eq!(number(&cache).await, "0");
        clock.advance_ms(57 * MINUTE_MS);
        assert_eq!(number(&cache).await, "0");
        assert_eq!(number(&cache).await, "0");
        assert_eq!(
            calls.load(Ordering::SeqCst),
            2,
            "there is a pause before the next attempt"
        );
        clock.advance_ms(4 * MINUTE_MS);
        let error = cache.get_credential().await.unwrap_err();
        assert!(
            matches!(error, object_store::Error::Unauthenticated { .. }),
            "{error}"
        );
        assert!(error.to_string().contains("the service is down"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn short_lived_credentials_are_renewed_after_half_of_their_lifetime() {
        let (cache, clock, calls) = cache(4 * MINUTE_MS, u64::MAX);
        assert_eq!(number(&cache).await, "0");
        clock.advance_ms(MINUTE_MS);
        assert_eq!(number(&cache).await, "0");
        clock.advance_ms(2 * MINUTE_MS);
        assert_eq!(number(&cache).await, "1");
        assert_eq!(calls.load(Ordering::SeqCst), 2);
    }

    #[tokio::test]
    async fn credentials_that_never_expire_are_never_renewed() {
        let fixed = Credentials::builder()
            .access_key_id("id")
            .secret_access_key("hush")
            .provider_name("fixed");
        let clock = Clock::manual(1_000);
        let cache =
            CredentialCache::new(SharedCredentialsProvider::new(fixed.build()), clock.clone());
        let first = cache.get_credential().await.unwrap();
        clock.advance_ms(u64::MAX / 2);
        let later = cache.get_credential().await.unwrap();
        assert!(Arc::ptr_eq(&first, &later));
        assert!(!format!("{cache:?} {first:?}").contains("hush"));
    }
}
