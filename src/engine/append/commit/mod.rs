//! One attempt to commit a group of batches.
//!
//! The [`Committer`] picks the version to replace, admits the batches to it, builds the next version, commits that, and
//! answers the callers. To save a GET it usually starts from the cached version, which may be outdated. A successful commit
//! proves that it was current. If it rejects all batches there is no commit, so the stream is loaded before they fail (I-7).
//! On a fast stream, later groups whose chunks are uploaded join the commit (`joined.rs`).
//!
//! After a lost race nobody is answered, and the uploads that still fit are kept for the next attempt. After an error or an
//! unconfirmed [`Conflict`] they are left to the sweeper, because the manifest may name them. See `docs/design/commits.md`.

pub(super) mod admit;
pub(super) mod first;
mod joined;
mod next_version;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use crate::engine::Shared;
use crate::engine::append::admission::Admission;
use crate::engine::append::batches::group::BatchGroup;
use crate::engine::append::batches::prepared::{PreparedGroups, Preparer, was_idle};
use crate::engine::append::batches::queue::{Queue, WriterMemory};
use crate::engine::append::commit::admit::{Facts, admit, outcomes};
use crate::engine::append::commit::joined::JoinedGroups;
use crate::engine::append::commit::next_version::NextVersion;
use crate::engine::append::tuning::route::Route;
use crate::engine::append::uploads::roll::is_worth_a_chunk;
use crate::engine::deadline::{in_time, unless_late};
use crate::engine::error::{Error, Result};
use crate::engine::query::Indexer;
use crate::engine::versions::{
    Attempt, Change, CommitOutcome, ManifestVersion, Purpose, Start, Versions,
};
use crate::runtime::beside::beside;
use crate::runtime::freeze::Stopwatch;
use crate::runtime::telemetry::frequent::{BATCHES_OF_COMMITS, RECORDS_OF_COMMITS};
use crate::storage::cas::conflict::Conflict;
use crate::storage::format::draft::Draft;
use crate::storage::format::manifest::Manifest;
use crate::storage::frame::Place;
use crate::types::time::monotonic;
use crate::types::usage::Counter;

/// Commits groups for the writer of a stream.
pub(super) struct Committer<'a> {
    pub(super) versions: &'a Versions,
    pub(super) queue: &'a Queue,
    pub(super) memory: &'a mut WriterMemory,
    pub(super) prepared: &'a PreparedGroups,
}

/// The version that a commit tries to replace.
struct Base {
    version: Arc<ManifestVersion>,
    /// Whether the version was current at some time after the group was taken. Only then may it reject batches (I-7).
    is_current: bool,
}

impl<'a> Committer<'a> {
    /// Tries once to commit a group, and answers its callers if that succeeds.
    pub(super) async fn try_commit(
        &mut self,
        group: &mut BatchGroup,
        route: &Route,
    ) -> Result<Attempt> {
        let versions = self.versions;
        let shared = &self.versions.shared;
        let deadline = group.deadline();
        let lock = versions.lock(deadline).await?;
        let mut missing = None;
        let (base, is_current, admission, mut next) = loop {
            let Base {
                version: base,
                is_current,
            } = in_time(deadline, self.base(group, route.start())).await?;
            if !group.keep_open(shared, &base.doc) {
                return Ok(Attempt::Conflict);
            }
            let prepare = Box::pin(self.prepare(&base.doc, group));
            match in_time(deadline, unless_late(deadline, prepare)).await {
                Ok((admission, Some(next))) => break (base, is_current, admission, next),
                Ok((admission, None)) if is_current => {
                    group.answer(outcomes(&admission, None));
                    return Ok(Attempt::Committed);
                }
                // All batches were rejected, but by a version that may be outdated.
                Ok((_, None)) => {
                    Box::pin(in_time(deadline, versions.refresh())).await?;
                }
                // The sweeper may have removed the object since this version was replaced.
                Err(Error::Missing(id)) if missing != Some(id) => {
                    missing = Some(id);
                    Box::pin(in_time(deadline, versions.reload())).await?;
                }
                Err(error) => return Err(error),
            }
        };
        let joined = JoinedGroups::add(shared, self.prepared, group, &admission, &mut next);

        // Uploads that start ahead serve the next commit of this process. They are wasted if other processes come first.
        if route.start() == Start::Known
            && (is_current || !was_idle(shared, &base.doc))
            && !self.leaves_roll_to_others(&base.doc, &next)
        {
            // Records in the express store should reach the main store soon.
            let may_fill = base.doc.place == Place::Main && matches!(route, Route::Owned(_));
            self.memory.roller.start_ahead(versions, &next, may_fill);
        }
        // Other processes can take a stream from its journal at any time, and need no hint for that.
        if base.doc.journal.is_none() {
            self.memory.hints.read_if_busy(shared, &base.doc);
        }
        let index_age = next
            .header
            .event_index()
            .map(|_| Stopwatch::start(&shared.clock));
        let preparer = self.preparer(&base.doc, &next);
        let change = Change {
            purpose: Purpose::Append,
            base: Some(&base),
            next: &mut next,
            deadline,
        };
        let began = monotonic();
        let attempt = beside(pin!(lock.commit(change)), preparer.during_commit()).await;

        // A load after each commit that the limiter has shed would add to the overload.
        self.memory.has_failed = attempt.as_ref().is_err_and(|error| !error.is_unsent());
        let is_guess = !is_current && route.start() == Start::Known;
        if is_guess && let Ok(attempt) = &attempt {
            self.note_stale(*attempt != CommitOutcome::Committed);
        }
        let attempt = attempt.map_err(Error::from);
        match &attempt {
            Ok(CommitOutcome::Committed) => {
                let records = next.log.next_seq_num - base.doc.log.next_seq_num;
                let batches = admission.accepted().count() + joined.batches();
                count_commit(shared, &next, batches, records);
                self.memory.committed(&base.doc, &next);
                self.resize_window(group, began);
                group.chunk.discard(shared, Some(&next));
                if let Some(age) = index_age
                    && let Some(committed) = versions.known()
                {
                    Indexer::committed(shared, base.doc.log.next_seq_num, committed, age);
                }
                // The commit proves that its base was current, so rejections by that base are valid, too.
                group.answer(outcomes(&admission, Some(&next)));
                joined.acknowledge(&next);
                versions.recycle(base);
            }
            Ok(CommitOutcome::Conflict(conflict)) => {
                match conflict {
                    Conflict::Confirmed => self.memory.roller.keep_applied(shared, &base.doc),
                    Conflict::Unconfirmed => {
                        self.memory.roller.unknown(shared, &base.doc);
                        group.chunk.discard(shared, Some(&next));
                        joined.forget_chunks();
                    }
                }
                let contention = &mut self.memory.contention;
                // A version from before a pause may have been replaced long ago, which shows no competition.
                if !is_guess || contention.follows_at_once(versions.latency().estimate()) {
                    contention.turns.competed();
                }
                let newest = versions.known().map(|known| known.doc.inbox.epoch);
                // The commit that came first contained submissions, so other processes wait, too.
                if newest > Some(base.doc.inbox.epoch) && self.has_several(group) {
                    self.memory.contention.combine_next();
                }
            }
            Err(error) => {
                self.memory.roller.unknown(shared, &base.doc);
                group.chunk.forget();
                joined.fail_if_indefinite(error);
            }
        }
        Ok(attempt?.attempt())
    }

    /// The version to replace: the known one if that is worth a try, or else the current one.
    async fn base(&mut self, group: &BatchGroup, start: Start) -> Result<Base> {
        let is_current = self.versions.is_known_since(group.ticket);
        let known = self.versions.known_live().ok();
        if let Some(known) = &known
            && (is_current
                || start == Start::Current && self.was_just_loaded(&known.doc)
                || start == Start::Known
                    && !self.versions.may_be_far_behind()
                    && !self.needs_upload_after_idleness(&known.doc, group))
            && !self.memory.has_failed
        {
            return Ok(Base {
                version: known.clone(),
                is_current,
            });
        }
        let current = Box::pin(self.versions.refresh_live()).await?;
        if let Some(known) = known {
            self.note_stale(known.etag != current.etag);
        }
        Ok(Base {
            version: current,
            is_current: true,
        })
    }

    /// Whether a version has only just arrived, as for the search of a condition. Another load would be no more likely to win the race.
    fn was_just_loaded(&self, known: &Manifest) -> bool {
        let about_a_get = self.versions.latency().estimate() * 2 / 3;
        self.versions.is_known_within(about_a_get) && !was_idle(&self.versions.shared, known)
    }

    /// Whether a group may need an upload for a stream that was idle.
    fn needs_upload_after_idleness(&self, known: &Manifest, group: &BatchGroup) -> bool {
        let limits = &self.versions.shared.options.manifest_limits;
        let has_many_producers = || match &known.log.durable {
            Some(durable) => durable.producers.overflow(limits.producer_bytes_max / 2),
            None => false,
        };
        was_idle(&self.versions.shared, known)
            && (known.tail.bytes() + group.bytes() > limits.inline_bytes_max / 2
                || has_many_producers()
                || self.versions.moves_with_append(known))
    }

    /// Whether another process is probably uploading the inline tail already. Among several writers, only the one
    /// whose commit makes the tail worth a chunk uploads it, and swaps the chunk in with its next commit.
    fn leaves_roll_to_others(&self, base: &Manifest, next: &Manifest) -> bool {
        let is_due =
            |version: &Manifest| is_worth_a_chunk(&self.versions.shared, version.tail.bytes());
        let makes_roll_due =
            || is_due(next) && (!is_due(base) || next.tail_base() > base.tail_base());
        let has_others =
            self.memory.contention.has_turn() || !self.memory.roller.is_sole_writer(base);
        has_others && !makes_roll_due()
    }

    /// Remembers whether the known version was outdated.
    fn note_stale(&mut self, was_stale: bool) {
        let usual = &self.versions.shared.stale_share;
        let share = self
            .memory
            .contention
            .observe(was_stale, usual.load(Ordering::Relaxed));
        usual.store(share, Ordering::Relaxed);
    }

    /// Whether several callers of this process write the stream, so that it is likely to commit again soon.
    pub(super) fn has_several(&self, group: &BatchGroup) -> bool {
        group.own().len() > 1 || self.queue.len() > 0
    }

    /// Admits the group to this version, and builds the next one if that changes anything. A large group also waits for the
    /// gap of the write window here, so that its own upload and those of later groups run during the gap.
    async fn prepare(
        &mut self,
        base: &Manifest,
        group: &mut BatchGroup,
    ) -> Result<(Admission, Option<Draft>)> {
        let versions = self.versions;
        let facts = Facts::load(versions, base, group).await?;
        let admission = admit(&versions.shared, base, facts, group);
        let decided = group.decided(&admission);
        if !admission.accepts_any() && decided.is_empty() {
            return Ok((admission, None));
        }
        let preparer = self.preparer(base, base);
        let roller = &mut self.memory.roller;
        let window = self.queue.window();
        let deadline = group.deadline();
        let is_large = group.bytes() > versions.shared.options.manifest_limits.inline_bytes_max;
        let next = NextVersion {
            versions,
            roller,
            base,
            admission: &admission,
            group,
        };
        let building = async {
            let next = next.build().await?;
            if is_large {
                Box::pin(window.wait_for_gap(deadline)).await;
            }
            Result::Ok(next)
        };
        let mut next = beside(pin!(building), preparer.fill_window()).await?;
        let now_ms = versions.shared.clock.now_ms();
        if !decided.is_empty() {
            // A writer that takes turns does not list the inbox again unless it is asked to.
            let continues = self.has_several(group) && !self.memory.contention.has_turn();
            next.edit().inbox.close(now_ms, continues, decided);
        } else if next.inbox.has_old_outcomes(now_ms) {
            next.edit().inbox.drop_old_outcomes(now_ms);
        }
        let turns = &mut self.memory.contention.turns;
        turns.note_base(base.header.version);
        if !group.taken.is_empty() {
            turns.competed();
        }
        if let Some(id) = turns.commit_id() {
            next.set_commit_id(id);
        }
        Ok((admission, Some(next)))
    }

    /// Prepares later groups beside a commit over `base`. `newest` is the next version once that is built, and else `base`.
    fn preparer<'b>(&self, base: &'b Manifest, newest: &Manifest) -> Preparer<'b>
    where
        'a: 'b,
    {
        Preparer {
            shared: &self.versions.shared,
            queue: self.queue,
            prepared: self.prepared,
            base,
            has_marker: newest.has_marker(),
        }
    }

    /// Adapts the write window to a group whose commit `began` at this time, and has just ended.
    fn resize_window(&self, group: &BatchGroup, began: Instant) {
        let Some(upload) = group.chunk.speed() else {
            return;
        };
        let options = &self.versions.shared.options;
        let window = self.queue.window();
        let took = monotonic().saturating_duration_since(group.ticket.taken);
        if self.memory.contention.turns.is_contended()
            || group.has_small_append_of_other_caller(options.manifest_limits.inline_bytes_max)
        {
            window.yield_to_others();
        } else if took > options.write_timeout / 2 {
            // More groups would wait too long behind such slow commits.
            window.reset();
        } else {
            let mut uploads = vec![upload];
            uploads.extend(self.prepared.map_while(|later| later.chunk.speed()));
            window.resize(&uploads, self.versions.latency().estimate(), options);
            let backlog_bytes = group.bytes() + self.prepared.bytes() + self.queue.bytes();
            let put = monotonic().saturating_duration_since(began);
            window.begin_gap(backlog_bytes, put, options);
        }
    }
}

/// Counts the batches and records that a commit has added.
pub(super) fn count_commit(shared: &Shared, committed: &Manifest, batches: usize, records: u64) {
    BATCHES_OF_COMMITS.with(|histogram| histogram.record(batches as f64));
    RECORDS_OF_COMMITS.with(|histogram| histogram.record(records as f64));
    shared.meter.count(&[(
        Counter::appends(committed.config.storage_class),
        batches as i64,
    )]);
}
