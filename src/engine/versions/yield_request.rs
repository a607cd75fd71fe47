//! Yield requests, which ask the writers of a stream to let slower processes commit, too.
//!
//! Writers that commit a stream again and again may win every race, above all against processes that are further from the
//! store. The losers overwrite one small object in the inbox of the stream. An *active* writer reads that object five times a
//! second, and whoever commits the inbox finds it in the listing (`inbox/yield_reader.rs`). A yield request may be lost or
//! overwritten, so only waiting times depend on it, and a process that keeps losing sends it again.

use std::time::{Duration, Instant};

use crate::engine::shared::Shared;
use crate::engine::versions::Versions;
use crate::storage::format::manifest::Manifest;
use crate::storage::key;
use crate::types::id::random_hex;
use crate::types::time::monotonic;

/// Conflicts after which a process asks active writers to let it commit, or to take its submissions.
pub(crate) const CONFLICTS_BEFORE_YIELD_REQUEST: u32 = 2;
/// Longest pause that a writer makes for one request.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(1);
const COMBINE: &str = "combine";
/// The length of [`random_hex`].
const RANDOM_HEX_BYTES: usize = 16;

/// What a process asks the other writers of a stream to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum YieldRequest {
    /// Commit the submissions in the inbox.
    Combine,
    /// Commit nothing for the time that the waiting process needs to read the manifest and to replace it.
    Pause(Pause),
}

/// How long the writers of a stream should commit nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pause {
    /// The pause of an active writer, from the time at which it finds the request.
    pub(crate) duration: Duration,
    /// The end of the pause for all who commit the inbox. They take over from each other, so their pauses must coincide.
    pub(crate) until_ms: u64,
}

impl YieldRequest {
    fn text(self) -> String {
        match self {
            Self::Combine => COMBINE.to_owned(),
            Self::Pause(Pause { duration, until_ms }) => {
                format!("pause {} until={until_ms}", duration.as_millis())
            }
        }
    }

    /// The content of the object. It must differ each time, because its ETag may be a hash.
    fn encode(self) -> String {
        format!("{} {}", self.text(), random_hex())
    }

    /// Whether an object of this size may ask for a pause. That is the longer request.
    pub(crate) fn may_be_pause(size: u64) -> bool {
        size > (COMBINE.len() + " ".len() + RANDOM_HEX_BYTES) as u64
    }

    /// Reads the content of the object. Returns `None` for a yield request that this release does not know.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let mut words = std::str::from_utf8(bytes).ok()?.split(' ');
        match words.next()? {
            COMBINE => Some(Self::Combine),
            "pause" => {
                let duration = Duration::from_millis(words.next()?.parse().ok()?);
                let until_ms = words.find_map(|word| word.strip_prefix("until=")?.parse().ok());
                Some(Self::Pause(Pause {
                    duration,
                    until_ms: until_ms.unwrap_or(0),
                }))
            }
            _ => None,
        }
    }
}

/// Counts the lost races of a commit that cannot go through the inbox, and asks for a pause after every second one.
#[derive(Debug)]
pub(crate) struct LostRaces {
    count: u32,
    attempt_began: Instant,
}

impl LostRaces {
    /// Call it when the first attempt begins.
    pub(crate) fn new() -> Self {
        Self {
            count: 0,
            attempt_began: monotonic(),
        }
    }

    /// Counts a lost race, after which the known version is that of the winner.
    pub(crate) fn count(&mut self, versions: &Versions) {
        let now = monotonic();
        let attempt = now.saturating_duration_since(self.attempt_began);
        self.attempt_began = now;
        self.count += 1;
        if !self.count.is_multiple_of(CONFLICTS_BEFORE_YIELD_REQUEST) {
            return;
        }
        let Some(winner) = versions.known() else {
            return;
        };
        // Writers read a request at different times, so a short pause may leave no gap. Each request asks for more.
        let attempt = attempt.max(versions.put_time());
        let duration = (attempt * self.count).min(PAUSE_MAX);
        // The end is given by the clock of the writers, because that of this process may be off by more than the pause. The
        // winner's records have arrived about one attempt ago.
        let after_arrival_ms = u64::try_from((attempt + duration).as_millis()).unwrap_or(u64::MAX);
        let pause = Pause {
            duration,
            until_ms: winner
                .doc
                .log
                .last_arrival_ms
                .saturating_add(after_arrival_ms),
        };
        request_yield(&versions.shared, &winner.doc, YieldRequest::Pause(pause));
    }
}

/// Writes a yield request for the other writers of a stream, in the background.
pub(crate) fn request_yield(shared: &Shared, manifest: &Manifest, request: YieldRequest) {
    let key = key::hint(&shared.places.inbox(manifest));
    let text = request.encode();
    let store = shared.store.clone();
    shared.tasks.spawn(async move {
        if let Err(error) = store.put(&key, text.into()).await {
            tracing::debug!(%error, "writing a hint for busy writers failed");
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_read_back_and_only_a_pause_has_the_size_of_one() {
        let pause = YieldRequest::Pause(Pause {
            duration: Duration::ZERO,
            until_ms: 0,
        });
        for request in [YieldRequest::Combine, pause] {
            let text = request.encode();
            assert_eq!(YieldRequest::parse(text.as_bytes()), Some(request));
            let may_be_pause = YieldRequest::may_be_pause(text.len() as u64);
            assert_eq!(may_be_pause, request == pause);
        }
    }
}
