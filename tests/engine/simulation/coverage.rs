//! Counts how often seeds reach shared commits, hints and the inbox.
//!
//! Each needs a narrow course of events, so a change of the tuning could keep all seeds from reaching it. The seeds would
//! then still pass.

use std::collections::HashMap;
use std::ops::AddAssign;

use leat::storage::format::manifest::Manifest;
use leat::store::ETag;

use super::ledger::Erasure;

/// What some seeds have reached. A shared commit is one that adds the chunks of several groups.
#[derive(Debug, Default)]
pub(super) struct Coverage {
    pub(super) shared_commits: usize,
    pub(super) with_conflict: usize,
    pub(super) with_lost_response: usize,
    pub(super) with_freeze: usize,
    pub(super) during_erasure: usize,
    /// The hints that followers have received.
    pub(super) hints: usize,
    pub(super) inbox: InboxCoverage,
}

/// The uploads of submissions, and the steps that overlap with them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct InboxCoverage {
    pub(super) submissions: usize,
    /// Uploads by a new process that has loaded the manifest once, and has not tried to commit.
    pub(super) after_first_load: usize,
    /// Uploads that the store has refused.
    pub(super) refused: usize,
    /// Listings that began before the last upload of their own process, and show it.
    pub(super) own_upload_listed: usize,
    /// Submissions that a process has not seen, because it takes none for a later epoch.
    pub(super) hidden_early: usize,
    /// Polls that have found a new version during a commit of their own process.
    pub(super) news_during_commit: usize,
}

impl AddAssign for InboxCoverage {
    fn add_assign(&mut self, other: Self) {
        self.submissions += other.submissions;
        self.after_first_load += other.after_first_load;
        self.refused += other.refused;
        self.own_upload_listed += other.own_upload_listed;
        self.hidden_early += other.hidden_early;
        self.news_during_commit += other.news_during_commit;
    }
}

/// One PUT of a shared commit.
#[derive(Debug, Default)]
pub(super) struct SharedCommit {
    sent_ms: u64,
    is_stored: bool,
    has_lost_race: bool,
    pub(super) is_confirmed: bool,
    /// Whether its process was frozen before the response.
    pub(super) was_frozen: bool,
}

/// Finds the shared commits among the PUTs of manifests.
#[derive(Debug, Default)]
pub(super) struct CommitLog {
    /// The next sequence number of each stored version, by its ETag. Versions in a journal are left out, because the
    /// chunk with the records from there would look like that of a group.
    tails: HashMap<String, u64>,
    pub(super) shared: Vec<SharedCommit>,
}

impl CommitLog {
    /// Notes a PUT that should replace the version `base`. Returns its index if it is a shared commit.
    pub(super) fn sent(&mut self, base: &ETag, next: &Manifest, sent_ms: u64) -> Option<usize> {
        let tail = *self.tails.get(base.as_str())?;
        let chunks = next.levels.first()?.iter();
        if chunks.filter(|chunk| chunk.base_seq >= tail).count() < 2 {
            return None;
        }
        self.shared.push(SharedCommit {
            sent_ms,
            ..SharedCommit::default()
        });
        Some(self.shared.len() - 1)
    }

    /// Notes what the store has done with a PUT. `index` is the result of [`CommitLog::sent`], and `stored` the new ETag, if the PUT has won.
    pub(super) fn executed(
        &mut self,
        index: Option<usize>,
        next: &Manifest,
        stored: Option<&ETag>,
    ) {
        if let Some(etag) = stored
            && next.journal.is_none()
        {
            self.tails
                .insert(etag.as_str().to_owned(), next.log.next_seq_num);
        }
        if let Some(index) = index {
            self.shared[index].is_stored = stored.is_some();
            self.shared[index].has_lost_race = stored.is_none();
        }
    }

    pub(super) fn add_to(&self, coverage: &mut Coverage, erasures: &[Erasure]) {
        for commit in &self.shared {
            let overlaps =
                |erasure: &Erasure| (erasure.sent_ms..erasure.bound_ms).contains(&commit.sent_ms);
            coverage.shared_commits += 1;
            coverage.with_conflict += usize::from(commit.has_lost_race);
            coverage.with_lost_response += usize::from(commit.is_stored && !commit.is_confirmed);
            coverage.with_freeze += usize::from(commit.was_frozen);
            coverage.during_erasure += usize::from(erasures.iter().any(overlaps));
        }
    }
}
