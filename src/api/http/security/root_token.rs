//! The root token, which can be replaced while the process runs.
//!
//! Its source may have two tokens, so that clients can change from one to the other. No process has to remember a former
//! token: one that starts during the change accepts the same tokens as all others.
//!
//! The tokens are cached, so a replaced one stays valid until the next reload. If a reload fails, the known tokens stay
//! valid, and the error is logged.

use std::{fmt, sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::RwLock;
use subtle::ConstantTimeEq;
use tokio::sync::Mutex;

use crate::runtime::freeze::Stopwatch;
use crate::types::error::{ErrorWithCause, describe};
use crate::types::{id::random, secret::SigningKey, time::Clock};

/// Allowed length of a root token, in bytes.
const TOKEN_BYTES: std::ops::RangeInclusive<usize> = 16..=4_096;
/// Time limit for reading the source again. Requests may be waiting.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(3);

/// A text is not a valid root token. The message does not repeat the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a root token must be {} to {} visible ASCII characters without spaces", TOKEN_BYTES.start(), TOKEN_BYTES.end())]
pub struct InvalidToken;

/// The text of one root token.
#[derive(Clone)]
pub(crate) struct TokenText(Arc<[u8]>);

impl TokenText {
    pub(crate) fn new(text: &str) -> Result<Self, InvalidToken> {
        let is_valid =
            TOKEN_BYTES.contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic());
        if is_valid {
            Ok(Self(text.as_bytes().into()))
        } else {
            Err(InvalidToken)
        }
    }

    pub(crate) fn signing_key(&self) -> SigningKey {
        SigningKey::of_token(&self.0)
    }

    /// Compares in constant time.
    pub(crate) fn matches(&self, given: &[u8]) -> bool {
        self.0.ct_eq(given).into()
    }
}

impl PartialEq for TokenText {
    fn eq(&self, other: &Self) -> bool {
        self.matches(&other.0)
    }
}

/// The root tokens that are valid at one time. There are none if the operator has commented them all out.
#[derive(Clone, PartialEq)]
pub(crate) struct Tokens(pub(crate) Arc<[TokenText]>);

impl Tokens {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &TokenText> {
        self.0.iter()
    }

    /// The key of the first token. Without a token it is a random key, which no other process trusts.
    pub(crate) fn signing_key(&self) -> SigningKey {
        self.0.first().map_or_else(
            || SigningKey::of_token(&random::<32>()),
            TokenText::signing_key,
        )
    }

    pub(crate) fn find(&self, given: &[u8]) -> Option<TokenText> {
        self.iter().find(|token| token.matches(given)).cloned()
    }
}

/// Place where the operator keeps the root tokens.
#[async_trait]
pub(crate) trait TokenSource: Send + Sync + 'static {
    async fn read(&self) -> Result<Tokens, ErrorWithCause>;

    /// How long tokens that were read are trusted.
    fn age_max(&self) -> Duration;
}

/// The bearer token that grants access to everything. `Debug` does not show it.
#[derive(Clone)]
pub struct RootToken(Kind);

#[derive(Clone)]
enum Kind {
    Fixed(Tokens),
    Reloaded(Arc<Cache>),
}

impl RootToken {
    /// Checks the length and the characters.
    pub fn new(text: &str) -> Result<Self, InvalidToken> {
        Ok(Self(Kind::Fixed(Tokens([TokenText::new(text)?].into()))))
    }

    /// Reads the tokens of a source, and follows its changes.
    pub(crate) async fn load(
        source: impl TokenSource,
        clock: Clock,
    ) -> Result<Self, ErrorWithCause> {
        let age = Stopwatch::start(&clock);
        let known = RwLock::new(CachedTokens {
            tokens: source.read().await?,
            age,
            has_tried_renewal: false,
        });
        let cache = Cache {
            source: Box::new(source),
            clock,
            known,
            last_error: Mutex::default(),
        };
        Ok(Self(Kind::Reloaded(Arc::new(cache))))
    }

    /// The tokens that were read last, however old they are.
    pub(crate) fn known(&self) -> Tokens {
        match &self.0 {
            Kind::Fixed(tokens) => tokens.clone(),
            Kind::Reloaded(cache) => cache.known.read().tokens.clone(),
        }
    }

    /// The valid tokens. Reads the source first if the known ones are too old.
    pub(crate) async fn current(&self) -> Tokens {
        if let Kind::Reloaded(cache) = &self.0
            && cache.age() >= cache.source.age_max()
        {
            // A separate task survives a disconnect. Otherwise clients could cancel each reload, and so cause unlimited
            // reads of the source.
            let reload = tokio::spawn(cache.clone().reload(cache.source.age_max()));
            let _ = reload.await;
        }
        self.known()
    }

    /// Reads the source if half of the tokens' maximum age has passed, so that the next request need not wait for that.
    /// For functions. A failure does not extend the time for which the known tokens are trusted.
    pub(crate) async fn renew_early(&self) {
        if let Kind::Reloaded(cache) = &self.0
            && cache.age() >= cache.source.age_max() / 2
            && let Ok(mut last_error) = cache.last_error.try_lock()
            && cache.claim_renewal()
            && let Err(error) = cache.read_source(&mut last_error).await
        {
            tracing::debug!(error, "the root token was not renewed early");
        }
    }

    /// Reads the source often enough that no request waits for it. For servers.
    pub(crate) async fn maintain(self) {
        while let Kind::Reloaded(cache) = &self.0 {
            tokio::time::sleep(cache.source.age_max() / 2).await;
            cache.clone().reload(Duration::ZERO).await;
        }
    }
}

impl fmt::Debug for RootToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RootToken")
    }
}

struct Cache {
    source: Box<dyn TokenSource>,
    clock: Clock,
    known: RwLock<CachedTokens>,
    /// Why the last read failed, so that it is logged once. Locked during a read.
    last_error: Mutex<Option<String>>,
}

struct CachedTokens {
    tokens: Tokens,
    /// Time since the last read began, or failed.
    age: Stopwatch,
    /// Whether an early renewal has begun. One that fails is not retried, because each would keep a function busy.
    has_tried_renewal: bool,
}

impl Cache {
    fn age(&self) -> Duration {
        self.known.read().age.elapsed()
    }

    /// Reads the source, unless that was done within `age_max`. A failure keeps the known tokens, because a half-written file
    /// or an outage must not lock out all clients.
    async fn reload(self: Arc<Self>, age_max: Duration) {
        let mut last_error = self.last_error.lock().await;
        if self.age() < age_max {
            return;
        }
        let Err(error) = self.read_source(&mut last_error).await else {
            return;
        };
        self.known.write().age = Stopwatch::start(&self.clock);
        if last_error.as_ref() != Some(&error) {
            tracing::error!(
                error,
                "cannot reload the root token; the former one stays valid"
            );
        }
        *last_error = Some(error);
    }

    /// Replaces the known tokens by those of the source, or returns why that has failed.
    async fn read_source(&self, last_error: &mut Option<String>) -> Result<(), String> {
        let age = Stopwatch::start(&self.clock);
        let tokens = tokio::time::timeout(RELOAD_TIMEOUT, self.source.read())
            .await
            .map_err(|_elapsed| format!("no answer within {RELOAD_TIMEOUT:?}"))?
            .map_err(|error| describe(&error))?;
        if last_error.take().is_some() || tokens != self.known.read().tokens {
            match tokens.0.len() {
                0 => tracing::warn!("no root token is valid, because all its lines begin with `#`"),
                valid => tracing::info!(valid, "reloaded the root token"),
            }
        }
        *self.known.write() = CachedTokens {
            tokens,
            age,
            has_tried_renewal: false,
        };
        Ok(())
    }

    /// Returns whether the caller is the first to renew the known tokens early.
    fn claim_renewal(&self) -> bool {
        !std::mem::replace(&mut self.known.write().has_tried_renewal, true)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::join_all;

    use super::*;

    const OLD: &str = "the-old-root-token";
    const NEW: &str = "the-new-root-token";
    const NO_ANSWER: &str = "no answer";

    /// Source that has the next text at each read.
    struct Versions(&'static [&'static str], Arc<AtomicUsize>);

    #[async_trait]
    impl TokenSource for Versions {
        async fn read(&self) -> Result<Tokens, ErrorWithCause> {
            let text = self.0[self.1.fetch_add(1, Ordering::SeqCst)];
            tokio::time::sleep(Duration::from_millis(if text == NO_ANSWER {
                3_600_000
            } else {
                50
            }))
            .await;
            let first = TokenText::new(text)
                .map_err(|error| ErrorWithCause::new("invalid".to_owned(), error))?;
            Ok(Tokens([first].into()))
        }

        fn age_max(&self) -> Duration {
            Duration::from_secs(60)
        }
    }

    async fn load(versions: &'static [&'static str]) -> (RootToken, Clock, Arc<AtomicUsize>) {
        let clock = Clock::manual(0);
        let reads = Arc::<AtomicUsize>::default();
        (
            RootToken::load(Versions(versions, reads.clone()), clock.clone())
                .await
                .unwrap(),
            clock,
            reads,
        )
    }

    async fn accepts(root: &RootToken, text: &str) -> bool {
        root.current().await.find(text.as_bytes()).is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_requests_after_a_freeze_wait_for_one_read() {
        let (root, clock, reads) = load(&[OLD, NEW]).await;
        clock.step_ms(59_000);
        assert!(accepts(&root, OLD).await && !accepts(&root, NEW).await);
        clock.step_ms(1_000);
        assert_eq!(
            join_all([OLD, OLD, NEW].map(|text| accepts(&root, text))).await,
            [false, false, true]
        );
        assert_eq!(reads.load(Ordering::SeqCst), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn the_token_stays_valid_while_its_source_fails() {
        let (root, clock, reads) = load(&[OLD, "", NO_ANSWER, NEW]).await;
        for (valid, reads_so_far) in [(OLD, 2), (OLD, 3), (NEW, 4)] {
            clock.step_ms(60_000);
            let waited = Stopwatch::start(&clock);
            assert!(accepts(&root, valid).await && !accepts(&root, "").await);
            assert!(waited.elapsed() <= RELOAD_TIMEOUT);
            assert_eq!(reads.load(Ordering::SeqCst), reads_so_far);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_early_renewal_is_tried_once_and_its_failure_extends_nothing() {
        let (root, clock, reads) = load(&[OLD, OLD, "", NEW]).await;
        for (step_ms, reads_so_far) in [(29_000, 1), (1_000, 2), (30_000, 3), (1_000, 3)] {
            clock.step_ms(step_ms);
            root.renew_early().await;
            assert!(accepts(&root, OLD).await);
            assert_eq!(reads.load(Ordering::SeqCst), reads_so_far);
        }
        clock.step_ms(29_000);
        assert!(!accepts(&root, OLD).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_reloads_without_requests() {
        let (root, ..) = load(&[OLD, NEW]).await;
        tokio::spawn(root.clone().maintain());
        tokio::time::sleep(Duration::from_secs(59)).await;
        assert!(root.known().find(NEW.as_bytes()).is_some());
    }

    #[test]
    fn a_root_token_has_16_to_4096_visible_ascii_characters() {
        for good in [
            "0123456789abcdef",
            "s3cr3t/+=-._~very-long",
            &"x".repeat(4_096),
        ] {
            assert!(RootToken::new(good).is_ok(), "{good}");
        }
        for bad in [
            "",
            "short",
            "0123456789abcde",
            "0123456789 abcdef",
            "0123456789abcdef\n",
            "0123456789abcdéf",
            &"x".repeat(4_097),
        ] {
            assert_eq!(RootToken::new(bad).err(), Some(InvalidToken), "{bad}");
        }
    }
}
