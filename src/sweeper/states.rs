//! Removes the saved states that are outdated, or that may contain erased content (I-44).
//!
//! A saved state (a snapshot) is a client's fold over events. No commit names a state, and clients can compute it
//! again, so removing one is always safe. Keeping one that includes an erased event is not.
//!
//! Outdated states are recognised by their keys. The others are *tested* in a *pass*: a state stays only if its query
//! matches no event that was erased since it was saved. A pass stores its progress, so it survives a crash and can span
//! several visits. After an hour it removes all states that it could not test. See `docs/design/events.md`.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use crate::engine::{self, ManifestVersion, States, Stream};
use crate::storage::format::erasure::{CLEANUP_AFTER_MS, Erasure};
use crate::storage::format::manifest::Manifest;
use crate::storage::format::state::StateKeys;
use crate::storage::format::state_passes::{Pass, Passes, Start};
use crate::store::{Listed, Store};
use crate::sweeper::garbage::{self, GRACE_MS, UnusedObject};
use crate::sweeper::{Error, Result, report::Report};
use crate::types::error::ErrorWithCause;
use crate::types::mark::Mark;
use crate::types::time::Deadline;

/// Time for which a state stays after it was saved.
const STATE_KEPT_MS: u64 = 180 * 24 * 60 * 60 * 1_000;
/// Time for which one visit tests states. The same sweep continues, if it has time left.
const TEST_TIME_MAX: Duration = Duration::from_secs(20);
/// Time after which a pass removes the states that it has not reached or cannot test, so that erased bytes leave in time.
const PASS_MS_MAX: u64 = 60 * 60 * 1_000;
const TESTS_AT_ONCE: usize = 32;

/// Whether trims or expiry can make states outdated, which must then go with their records.
pub(super) fn may_lose_events(version: &Manifest) -> bool {
    let forgets =
        version.log.trim_point > 0 || version.config.retention_policy.age_secs().is_some();
    forgets && version.header.event_index().is_some()
}

/// The states in a listing, sorted by what a version says about their keys.
#[derive(Debug, Default)]
pub(super) struct ListedStates<'a> {
    /// States that no read uses, or that nobody has saved for months.
    pub(super) outdated: Vec<UnusedObject>,
    /// States that may be older than an erasure and must be tested, in the order of their keys.
    doubtful: Vec<&'a Listed>,
    /// Key of the object that stores the progress of the passes.
    note: String,
}

impl<'a> ListedStates<'a> {
    pub(super) async fn new(
        stream: &Stream,
        version: &Manifest,
        listed: &'a [Listed],
        now_ms: u64,
    ) -> Self {
        let folder = StateKeys::folder(version);
        let mut states: Vec<_> = listed
            .iter()
            .filter(|listed| listed.key.starts_with(&folder))
            .collect();
        let mut sorted = Self::default();
        // If the edition is unknown, every state may have erased content.
        if !states.is_empty()
            && let Ok(Some(keys)) = Box::pin(States(stream).keys(version)).await
        {
            sorted.note = keys.note();
            let is_kept = |state: &mut &Listed| {
                let is_old = state.last_modified_ms.saturating_add(STATE_KEPT_MS) < now_ms;
                !is_old && keys.is_in_use(&state.key)
            };
            let kept: Vec<_> = states.extract_if(.., is_kept).collect();
            let is_doubtful = |state: &&Listed| keys.may_precede_erasure(&state.key);
            sorted.doubtful = kept.into_iter().filter(is_doubtful).collect();
        }
        sorted.outdated = states.into_iter().cloned().map(Into::into).collect();
        sorted
    }
}

/// Which states must have been tested.
#[derive(Clone, Copy, Debug)]
pub(super) struct Goal {
    /// All states that were saved before this time must be tested.
    saved_ms: u64,
    /// The test must know the erasures that were finished before this time.
    erased_ms: u64,
}

impl Goal {
    /// The goal of a search for orphans. It leaves recent erasures to their cleanups, and is content with a pass that it has begun
    /// in an earlier visit.
    pub(super) fn of_collection(now_ms: u64) -> Self {
        Self {
            saved_ms: now_ms.saturating_sub(PASS_MS_MAX),
            erased_ms: now_ms.saturating_sub(CLEANUP_AFTER_MS),
        }
    }

    pub(super) fn of_cleanup(erasure: &Erasure) -> Self {
        Self {
            saved_ms: erasure.cleanup_ms().unwrap_or(u64::MAX),
            erased_ms: erasure.finished_ms.unwrap_or(u64::MAX),
        }
    }
}

/// Tests saved states against erasures, during one visit of the sweeper.
pub(super) struct StateTests<'a> {
    pub(super) stream: &'a Stream,
    pub(super) store: &'a dyn Store,
    pub(super) version: Arc<ManifestVersion>,
    /// The version was loaded, and the states were listed, after this time.
    pub(super) now_ms: u64,
    pub(super) report: &'a mut Report,
}

impl StateTests<'_> {
    /// Removes the states that erasures have touched. Returns whether the goal is reached; otherwise the next call continues.
    pub(super) async fn run(mut self, states: &ListedStates<'_>, goal: Goal) -> Result<bool> {
        let Some(mark) = self.version.doc.mark() else {
            return Ok(true);
        };
        if states.doubtful.is_empty() {
            return Ok(true);
        }
        let deadline = Deadline::after(TEST_TIME_MAX);
        let note = self.store.get(&states.note).await?;
        let stored = note.and_then(|note| Passes::from_stored(&note.bytes).ok());
        let stored = stored.unwrap_or_default();
        let mut passes = stored.clone();
        let mut outcome = Ok(true);
        while matches!(outcome, Ok(true))
            && let Some(mut pass) = passes
                .running
                .take()
                .or_else(|| self.next_pass(&passes, mark, goal))
        {
            outcome = self.advance(&mut pass, &states.doubtful, deadline).await;
            match outcome {
                Ok(true) => passes.finish(&pass),
                // Store the unfinished pass after a failure, too, so that its start time is not lost.
                Ok(false) | Err(_) => passes.running = Some(pass),
            }
        }
        if passes != stored {
            self.store.put(&states.note, passes.to_stored()).await?;
        }
        outcome
    }

    /// The pass that the goal needs. It reads all states only if an erasure has followed the last pass that did.
    fn next_pass(&self, passes: &Passes, mark: Mark, goal: Goal) -> Option<Pass> {
        let knows_erasures = passes.whole.is_some_and(|Start { at_ms, epoch }| {
            let erased = self.version.doc.erased_since(Mark { epoch, ..mark });
            // The grace period allows for a difference between the clocks of the erasing process and the sweeper.
            let is_recent = at_ms > goal.erased_ms.saturating_add(GRACE_MS);
            erased.is_some_and(|erased| erased.is_empty() || is_recent)
        });
        if knows_erasures && passes.last_ms >= goal.saved_ms.min(self.now_ms) {
            return None;
        }
        Some(Pass {
            start: Start {
                at_ms: self.now_ms,
                epoch: mark.epoch,
            },
            // Go back by the grace period, because a store may date an object by the start of its upload.
            written_from_ms: knows_erasures.then(|| passes.last_ms.saturating_sub(GRACE_MS)),
            done_to: String::new(),
        })
    }

    /// Tests some states of a pass, and further ones until the deadline. Returns whether it is finished.
    async fn advance(
        &mut self,
        pass: &mut Pass,
        states: &[&Listed],
        deadline: Deadline,
    ) -> Result<bool> {
        let is_left = |state: &&Listed| {
            state.key > pass.done_to && Some(state.last_modified_ms) >= pass.written_from_ms
        };
        let left: Vec<_> = states.iter().copied().filter(is_left).collect();
        let is_late = pass.start.at_ms.saturating_add(PASS_MS_MAX) <= self.now_ms;
        let mut batches = left.chunks(TESTS_AT_ONCE);
        for batch in batches.by_ref() {
            let (failing, error) = self.test(batch).await;
            self.remove(&failing).await?;
            match error {
                Some(error) if !is_late => return Err(error),
                Some(_) => self.remove(batch).await?,
                None => {}
            }
            let last = batch.last().map(|last| last.key.clone());
            pass.done_to = last.unwrap_or_default();
            if deadline.has_passed() {
                break;
            }
        }
        let untested: Vec<_> = batches.flatten().copied().collect();
        if is_late {
            self.remove(&untested).await?;
        }
        Ok(untested.is_empty() || is_late)
    }

    /// The states that fail the test, and why one could not be tested.
    async fn test<'b>(&self, states: &[&'b Listed]) -> (Vec<&'b Listed>, Option<Error>) {
        let mut tests = Vec::new();
        for state in states {
            tests.push(States(self.stream).may_stay(&self.version, state));
        }
        let mut failing = Vec::new();
        let mut failure = None;
        for (state, outcome) in states.iter().zip(join_all(tests).await) {
            match outcome {
                Ok(true) => {}
                Ok(false) => failing.push(*state),
                // Another erasure or a sweep may have replaced the chunk. The visit then starts over.
                Err(engine::Error::Missing(id)) => failure = Some(Error::Missing(id.to_string())),
                Err(error) => {
                    let what = format!("cannot test the saved state `{}`", state.key);
                    failure = Some(ErrorWithCause::new(what, error).into());
                }
            }
        }
        (failing, failure)
    }

    async fn remove(&mut self, states: &[&Listed]) -> Result<()> {
        let unused: Vec<_> = states.iter().copied().cloned().map(Into::into).collect();
        garbage::remove(self.store, &unused, self.report).await
    }
}
