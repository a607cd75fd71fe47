//! Takes a stream from the owner of its journal.
//!
//! A process that wants to change an attached stream writes a *release* under the next free number of the journal. The
//! owner cannot skip that number, so it sees the release before it can append again (I-19). That fences the owner off
//! without a lease.
//!
//! If a busy owner wins every race, the release is written further ahead. If the owner has crashed and never gets there,
//! the releasing process fills the gap itself. See `docs/design/journals.md`.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;

use crate::engine::error::StorageResult as Result;
use crate::engine::journal::gaps::CheckedReader;
use crate::engine::journal::known::Role;
use crate::engine::journal::log::Log;
use crate::storage::cas::commit::Outcome;
use crate::storage::format::journal::Content;
use crate::storage::{Error, key};
use crate::types::id::StreamHash;
use crate::types::time::Deadline;

/// Time for which a release ahead of the log waits for the owner, in durations of a PUT.
const PATIENCE_PUTS: u32 = 4;

/// The release of one stream from a journal.
#[derive(Clone)]
pub(crate) struct Release {
    pub(crate) log: Arc<Log>,
    pub(crate) hash: StreamHash,
    /// Entry since which the stream is attached. An earlier release does not count.
    pub(crate) from: u64,
}

impl Release {
    /// Makes sure that the owner appends nothing more to the stream, and reads the journal up to there. Tasks that wait for
    /// each other release their streams together, in runs that each have `time_limit`.
    pub(crate) async fn ensure(self, deadline: Deadline, time_limit: Duration) -> Result<()> {
        let _wanted = PendingRelease::new(&self.log, &self.hash);
        // After its deadline, a caller starts no run, because it may have been frozen for days.
        let is_over = || self.is_done() || deadline.has_passed();
        let run = || {
            let release = self.clone();
            let deadline = Deadline::after(time_limit);
            async move { Ok(release.write(deadline).await?) }.boxed()
        };
        while !is_over() {
            let shared_run = self.log.releases.run((), || is_over().then_some(()), run);
            shared_run.await.map_err(Error::unshare)?;
        }
        if self.is_done() {
            Ok(())
        } else {
            Err(Error::Expired {
                key: key::journal(self.log.id),
            })
        }
    }

    fn is_done(&self) -> bool {
        self.log.has_released(&self.hash, self.from)
    }

    /// Releases the stream, and with it all others for which tasks wait.
    ///
    /// Only the first missing number is the end of the journal. A busy owner often writes it first. Then the release goes
    /// further ahead, where the owner will meet it: at least as far as the journal has grown during the lost round.
    async fn write(&self, deadline: Deadline) -> Result<()> {
        if !self.is_done() {
            CheckedReader::new(&self.log)
                .catch_up_for_release(self.from)
                .await?;
        }
        let mut ahead = 0;
        while !self.is_done() {
            let (next, content) = self.next_entry();
            let outcome = self.log.write(next + ahead, content, deadline).await?;
            if ahead > 0 && matches!(outcome, Outcome::Committed(_)) {
                self.wait_for(next + ahead, deadline).await?;
            }
            if !self.is_done() {
                self.log.catch_up().await?;
            }
            let grown = self.log.next().saturating_sub(next);
            ahead = match outcome {
                // If the owner has not reached the release, the next rounds fill the entry numbers before it.
                Outcome::Committed(_) => 0,
                Outcome::Conflict(_) => (ahead * 2).max(grown).max(1),
            };
        }
        Ok(())
    }

    /// The next number, and a release of this stream and all for which tasks wait. If nobody uses the journal, it ends.
    fn next_entry(&self) -> (u64, Content) {
        let known = self.log.known();
        let content = if known.is_quiet(self.log.now_ms()) || known.role == Role::FormerOwner {
            Content::End
        } else {
            let mut streams = known.wanted.clone();
            if !streams.contains(&self.hash) {
                streams.push(self.hash);
            }
            Content::Release(streams)
        };
        (known.next, content)
    }

    /// Waits for a moment until the owner has reached an entry.
    async fn wait_for(&self, number: u64, deadline: Deadline) -> Result<()> {
        let put = self.log.latency().estimate();
        for _ in 0..PATIENCE_PUTS {
            tokio::time::sleep(put.min(deadline.remaining())).await;
            self.log.catch_up().await?;
            if self.log.next() > number || self.log.has_ended() {
                break;
            }
        }
        Ok(())
    }
}

/// Keeps a stream in the list of wanted releases while its task waits, so that one entry can release the streams of
/// several tasks.
struct PendingRelease<'a>(&'a Log, StreamHash);

impl<'a> PendingRelease<'a> {
    fn new(log: &'a Log, hash: &StreamHash) -> Self {
        log.known().wanted.push(*hash);
        Self(log, *hash)
    }
}

impl Drop for PendingRelease<'_> {
    fn drop(&mut self) {
        let mut known = self.0.known();
        if let Some(at) = known.wanted.iter().position(|hash| *hash == self.1) {
            known.wanted.swap_remove(at);
        }
    }
}
