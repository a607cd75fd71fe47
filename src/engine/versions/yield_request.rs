//! Yield requests, which ask active writers to let slower processes commit, too.
//!
//! An *active* writer commits a stream again and again, and may win every race, above all against processes that are further from
//! the store. The losers overwrite one small object in the inbox of the stream, and active writers read it five times a
//! second (`contention/yield_reader.rs`). A yield request may be lost or overwritten, so only waiting times depend on it, and a process
//! that keeps losing sends it again.

use std::time::Duration;

use crate::engine::Shared;
use crate::storage::format::manifest::Manifest;
use crate::storage::key;
use crate::types::id::random_hex;

/// Conflicts after which a process asks active writers to let it commit, or to take its submissions.
pub(crate) const CONFLICTS_BEFORE_YIELD_REQUEST: u32 = 2;
/// Longest pause that an active writer makes for another process.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// What a process asks active writers of a stream to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum YieldRequest {
    /// Commit the submissions in the inbox.
    Combine,
    /// Commit nothing for this time, which the waiting process needs to read the manifest and to replace it.
    Pause(Duration),
}

impl YieldRequest {
    fn text(self) -> String {
        match self {
            Self::Combine => "combine".to_owned(),
            Self::Pause(time) => format!("pause {}", time.as_millis()),
        }
    }

    /// Reads the content of the object. Returns `None` for a yield request that this release does not know.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        match words.next()? {
            "combine" => Some(Self::Combine),
            "pause" => Some(Self::Pause(
                Duration::from_millis(words.next()?.parse().ok()?).min(PAUSE_MAX),
            )),
            _ => None,
        }
    }
}

/// Writes a yield request for the active writers of a stream, in the background.
pub(crate) fn request_yield(shared: &Shared, manifest: &Manifest, request: YieldRequest) {
    let key = key::hint(&shared.places.inbox(manifest));
    // The content must differ each time, because its ETag may be a hash.
    let text = format!("{} {}", request.text(), random_hex());
    let store = shared.store.clone();
    shared.tasks.spawn(async move {
        if let Err(error) = store.put(&key, text.into()).await {
            tracing::debug!(%error, "writing a hint for busy writers failed");
        }
    });
}
