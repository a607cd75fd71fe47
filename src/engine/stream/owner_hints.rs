//! Hints from the owner of a stream, which save other servers the polls of its manifest.
//!
//! One read of a journal shows the small appends to all its streams, and their releases by other writers. But the
//! owner itself commits large appends, deletions and other changes to the manifest, without a trace in the journal.
//! So a server asks the owner again and again to watch the streams that it follows. The owner sends an [`OwnerHint`]
//! for each of them that it owns, and another one after each commit.
//!
//! A hint only says when to load a stream: all that a follower gets comes from the store. A hint expires a second
//! after its request, so the usual polls resume if the owner crashes, freezes or loses the stream. The owner keeps no
//! state between requests. See `docs/design/followers.md`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::{BoxStream, select_all, unfold};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::engine::stream::Stream;
use crate::engine::stream::pollers::Pollers;
use crate::engine::versions::ManifestVersion;
use crate::types::id::{StreamHash, random_below};
use crate::types::owner_hint::OwnerHint;
use crate::types::time::monotonic;

/// How long after its request a hint confirms that the owner watches the stream.
const VALID_FOR: Duration = Duration::from_secs(1);
/// Time over which the polls are spread when the hints for many streams expire together.
const JITTER_MS: u64 = 250;

/// On the owner: yields a hint for each of these streams that this process owns, and then one for each new version.
pub(crate) fn watch_owned(
    streams: impl Iterator<Item = Arc<Stream>>,
) -> BoxStream<'static, OwnerHint> {
    select_all(streams.filter_map(watch_if_owned)).boxed()
}

fn watch_if_owned(stream: Arc<Stream>) -> Option<BoxStream<'static, OwnerHint>> {
    let log = stream.versions.own_journal()?.log.clone();
    let mut versions = stream.versions.watch();
    versions.mark_changed();
    // The handle is kept, because commits after its eviction would go through another one.
    let hints = unfold(
        (stream, log, versions),
        |(stream, log, mut versions)| async move {
            versions.changed().await.ok()?;
            let (version, next_seq_num) = stream.known()?.doc.revision();
            let hint = OwnerHint {
                stream: stream.versions.hash,
                journal: log.id,
                entries: log.next(),
                version,
                next_seq_num,
            };
            Some((hint, (stream, log, versions)))
        },
    );
    Some(hints.boxed())
}

/// One request for hints: streams that this process follows, and that the same other server owns.
#[derive(Debug)]
pub(crate) struct HintRequest {
    /// URL of the owner.
    pub(crate) owner: String,
    streams: BTreeMap<StreamHash, Arc<Stream>>,
    expires: Instant,
}

impl HintRequest {
    /// Streams in one request.
    pub(crate) const STREAMS_MAX: usize = 2_048;
    /// Time between two requests for the same stream. The rest of [`VALID_FOR`] is left for the next response to begin.
    pub(crate) const INTERVAL: Duration = Duration::from_millis(500);
    /// Time for which the owner sends hints. The responses overlap, so that no hint has to wait for the next request.
    pub(crate) const DURATION: Duration = Duration::from_millis(600);

    /// The requests for all polled streams that other servers own.
    pub(crate) fn for_all(pollers: &Pollers) -> Vec<Self> {
        let mut by_owner = BTreeMap::<String, Vec<_>>::new();
        for stream in pollers.streams() {
            if let Some(owner) = stream.owner_address() {
                by_owner
                    .entry(owner)
                    .or_default()
                    .push((stream.versions.hash, stream));
            }
        }
        let expires = monotonic() + VALID_FOR;
        let mut requests = Vec::new();
        for (owner, streams) in by_owner {
            requests.extend(streams.chunks(Self::STREAMS_MAX).map(|streams| Self {
                owner: owner.clone(),
                streams: streams.iter().cloned().collect(),
                expires,
            }));
        }
        requests
    }

    pub(crate) fn hashes(&self) -> impl Iterator<Item = &StreamHash> {
        self.streams.keys()
    }

    /// Passes a hint to the poller of its stream, unless that has one from a later request.
    pub(crate) fn accept(&self, hint: OwnerHint) {
        let Some(stream) = self.streams.get(&hint.stream) else {
            return;
        };
        stream.versions.expect_entries(&hint);
        let expires = self.expires;
        stream.last_hint.0.send_if_modified(|last| {
            let is_newest = last.is_none_or(|last| last.expires <= expires);
            if is_newest {
                *last = Some(ReceivedHint { hint, expires });
            }
            is_newest
        });
    }

    /// Lets the usual polls resume at once, because the request has failed.
    pub(crate) fn revoke_hints(&self) {
        for stream in self.streams.values() {
            stream
                .last_hint
                .0
                .send_if_modified(|last| last.take().is_some());
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct ReceivedHint {
    hint: OwnerHint,
    expires: Instant,
}

impl ReceivedHint {
    fn time_left(&self) -> Duration {
        self.expires.saturating_duration_since(monotonic())
    }

    fn is_valid(&self) -> bool {
        !self.time_left().is_zero()
    }
}

/// The newest hint for a stream.
#[derive(Debug, Default)]
pub(super) struct LastHint(watch::Sender<Option<ReceivedHint>>);

impl LastHint {
    /// The hint, unless it has expired.
    pub(super) fn valid(&self) -> Option<OwnerHint> {
        let last = *self.0.borrow();
        Some(last.filter(ReceivedHint::is_valid)?.hint)
    }
}

/// Wakes the poller of a stream, without keeping the stream's handle alive.
pub(super) struct HintWatch {
    hints: watch::Receiver<Option<ReceivedHint>>,
    versions: watch::Receiver<Option<Arc<ManifestVersion>>>,
}

impl HintWatch {
    pub(super) fn new(stream: &Stream) -> Self {
        Self {
            hints: stream.last_hint.0.subscribe(),
            versions: stream.versions.watch(),
        }
    }

    /// Waits until the owner reports something that the known version lacks.
    pub(super) async fn until_change(&mut self) {
        while !self
            .take_valid()
            .is_some_and(|last| self.is_behind(&last.hint))
        {
            self.next_hint().await;
        }
    }

    /// Like [`Self::until_change`], but also ends when the owner no longer confirms that it watches the stream.
    pub(super) async fn until_change_or_expiry(&mut self) {
        while let Some(last) = self.take_valid() {
            if self.is_behind(&last.hint) {
                return;
            }
            let _ = timeout(last.time_left(), self.next_hint()).await;
        }
        tokio::time::sleep(Duration::from_millis(random_below(JITTER_MS))).await;
    }

    fn take_valid(&mut self) -> Option<ReceivedHint> {
        let last = *self.hints.borrow_and_update();
        last.filter(ReceivedHint::is_valid)
    }

    fn is_behind(&self, hint: &OwnerHint) -> bool {
        let known = self.versions.borrow();
        known
            .as_ref()
            .is_some_and(|known| hint.is_ahead_of(known.doc.revision()))
    }

    async fn next_hint(&mut self) {
        if self.hints.changed().await.is_err() {
            // The stream handle is gone, so there will be no further hint.
            std::future::pending::<()>().await;
        }
    }
}
