//! Commits a group of batches: builds the next manifest and replaces the current one by it.
//!
//! Small groups go into the inline tail of the manifest. The records of a large one go into a chunk that is uploaded
//! first. The commit of the manifest decides for all batches at once.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use futures::FutureExt;

use crate::engine::Shared;
use crate::engine::append::admission::{Admission, Admitted, assign_timestamps};
use crate::engine::append::contention::Route;
use crate::engine::append::group::BatchGroup;
use crate::engine::append::producers::{log_with_producers, spill_producers};
use crate::engine::append::roll::is_worth_a_chunk;
use crate::engine::append::writer::Writer;
use crate::engine::error::{Error, Result};
use crate::engine::objects::upload::UploadContext;
use crate::engine::versions::due::mark_for_upload;
use crate::engine::versions::hint::Hint;
use crate::engine::versions::{Attempt, Change, ManifestVersion, Purpose, Ticket};
use crate::runtime::telemetry::frequent::{BATCHES_OF_COMMITS, RECORDS_OF_COMMITS};
use crate::runtime::timeout::until;
use crate::storage::format::index::Ref;
use crate::storage::format::manifest::Manifest;
use crate::storage::frame::Place;
use crate::types::limits::UPLOAD_AGE_MS_MAX;
use crate::types::record::AppendAck;
use crate::types::time::Deadline;
use crate::types::usage::Counter;

impl Writer<'_> {
    /// Commits a group and answers its callers.
    pub(crate) async fn commit(&mut self, group: &mut BatchGroup) {
        match self.memory.hints.hint().await {
            Some(Hint::Combine) => self.memory.contention.combine_next(),
            Some(Hint::Pause(time)) => tokio::time::sleep(time).await,
            None => {}
        }
        // A batch for a certain position would be rejected after the turn of another writer.
        let is_at_position = group.own().iter().any(|batch| batch.input.match_seq_num.is_some())
            || group.conditions().any(|conditions| conditions.expected.is_some());
        if !is_at_position && !self.has_several(group) && self.route(0) == Route::Direct {
            self.memory.turns.wait(self.versions).await;
        }
        if let Err(error) = self.commit_all(group).await {
            group.answer(std::iter::repeat_with(|| Err(error.clone())));
        }
        group.discard_chunk(&self.versions.shared, None);
    }

    async fn commit_all(&mut self, group: &mut BatchGroup) -> Result<()> {
        let mut conflicts = 0;
        while !group.is_empty() {
            match self.route(conflicts) {
                Route::Submit => {
                    Box::pin(self.submit(group)).await?;
                    conflicts = 0;
                    continue;
                }
                Route::Combine if !group.has_listed(self.versions) => {
                    let listed = Box::pin(self.list_submissions(group)).await;
                    Box::pin(self.take_along(group, listed)).await;
                }
                Route::Combine | Route::Direct => {}
            }
            if self.try_commit(group).await? == Attempt::Conflict {
                conflicts += 1;
            }
        }
        Ok(())
    }

    /// How to commit a group that has had this many conflicts.
    fn route(&self, conflicts: u32) -> Route {
        let Shared { clock, options, .. } = &*self.versions.shared;
        let conflicts_max = options.conflicts_before_inbox;
        let route = |known: Arc<ManifestVersion>| {
            self.memory.contention.route(&known.doc.inbox, conflicts, conflicts_max, clock.now_ms())
        };
        // Of several appends to a feed only one can succeed, so there is nothing to combine.
        self.versions.known().filter(|known| !known.doc.is_feed()).map_or(Route::Direct, route)
    }

    /// Tries once to commit a group, and answers its callers if that succeeds.
    pub(super) async fn try_commit(&mut self, group: &mut BatchGroup) -> Result<Attempt> {
        let versions = self.versions;
        let shared = versions.shared.clone();
        let deadline = group.deadline();
        let lock = versions.lock(deadline).await?;
        let mut missing = None;
        let (base, is_current, admission, mut next) = loop {
            let (base, is_current) = in_time(deadline, self.base(group)).await?;
            if !group.keep_open(&shared, &base.doc) {
                return Ok(Attempt::Conflict);
            }
            match in_time(deadline, unless_late(deadline, Box::pin(self.prepare(&base.doc, group)))).await {
                Ok((admission, Some(next))) => break (base, is_current, admission, next),
                Ok((admission, None)) if is_current => {
                    group.answer(outcomes(admission, None));
                    return Ok(Attempt::Committed);
                }
                Ok((_, None)) => drop(Box::pin(in_time(deadline, versions.refresh())).await?),
                // The sweeper may have removed the object since this version was replaced.
                Err(Error::Missing(id)) if missing != Some(id) => {
                    missing = Some(id);
                    Box::pin(in_time(deadline, versions.reload())).await?;
                }
                Err(error) => return Err(error),
            }
        };
        // Only for the next commit of this process: if others are likely to come first, the upload would be for nothing.
        if !self.refreshes_first() && (is_current || !self.was_idle(&base.doc)) {
            // Records in the express store should reach the main store soon.
            let may_fill = base.doc.place == Place::Main && versions.is_owned();
            self.memory.roller.start_ahead(versions, &next, may_fill);
        }
        let change = Change { purpose: Purpose::Append, base: Some(&base), next: &mut next, deadline };
        let attempt = self.prepare_next_during(pin!(versions.commit(&lock, change)), &base.doc).await;
        self.memory.has_failed = attempt.is_err();
        if let (Ok(attempt), false) = (&attempt, is_current) {
            self.note_stale(*attempt == Attempt::Conflict);
        }
        match attempt {
            Ok(Attempt::Committed) => {
                let records = next.log.next_seq_num - base.doc.log.next_seq_num;
                count_commit(&shared, &next, admission.accepted().count(), records);
                self.memory.turns.committed(&shared.clock, &base.doc, &next, group.taken.len());
                self.memory.roller.committed();
                if !versions.is_owned() {
                    self.memory.hints.committed(&shared, &next);
                }
                self.memory.contention.committed(&base.doc.inbox, &next.inbox);
                group.discard_chunk(&shared, Some(&next));
                // The commit proves that its base was current, so rejections by that base are valid, too.
                group.answer(outcomes(admission, Some(&next)));
                versions.recycle(base);
            }
            Ok(Attempt::Conflict) => {
                self.memory.roller.keep_applied(&shared, &base.doc);
                self.memory.turns.lost_race();
                let newest = versions.known().map(|known| known.doc.inbox.epoch);
                // The commit that came first contained submissions, so other processes wait, too.
                if newest > Some(base.doc.inbox.epoch) && self.has_several(group) {
                    self.memory.contention.combine_next();
                }
            }
            Err(_) => {
                self.memory.roller.unknown(&shared, &base.doc);
                group.forget_chunk();
            }
        }
        Ok(attempt?)
    }

    /// The version to replace, and whether it is known to be current since the group was taken. Only then may batches be
    /// rejected by it.
    async fn base(&mut self, group: &BatchGroup) -> Result<(Arc<ManifestVersion>, bool)> {
        let is_current = self.versions.is_known_since(group.ticket);
        let known = self.versions.known_live().ok();
        if let Some(known) = &known
            && (is_current || !self.refreshes_first() && !self.refreshes_for_upload(&known.doc, group))
            && !self.memory.has_failed
        {
            return Ok((known.clone(), is_current));
        }
        let current = Box::pin(self.versions.refresh_live()).await?;
        if let Some(known) = known {
            self.note_stale(known.etag != current.etag);
        }
        Ok((current, true))
    }

    /// Whether other processes write the stream so often that the known version is likely to be outdated. Not if this
    /// process owns it: the next commit shows whether another process has taken the stream.
    fn refreshes_first(&self) -> bool {
        let usual = self.versions.shared.stale_share.load(Ordering::Relaxed);
        self.memory.contention.refreshes_first(usual) && !self.versions.is_owned()
    }

    /// Whether the last append is so old that the stream may have been deleted and swept since. Nothing would ever remove an
    /// upload for it.
    fn was_idle(&self, known: &Manifest) -> bool {
        let written_ms = known.log.last_arrival_ms.max(known.created_at_ms);
        self.versions.shared.clock.now_ms().saturating_sub(written_ms) > UPLOAD_AGE_MS_MAX
    }

    /// Whether a group may need an upload for a stream that was idle.
    fn refreshes_for_upload(&self, known: &Manifest, group: &BatchGroup) -> bool {
        let limits = &self.versions.shared.options.manifest_limits;
        let has_many_producers = || {
            known.log.durable.as_ref().is_some_and(|of| of.producers.overflow(limits.producer_bytes_max / 2))
        };
        let bytes = || group.batches.iter().map(|batch| batch.encoded_bytes).sum::<usize>();
        self.was_idle(known)
            && (known.tail.bytes() + bytes() > limits.inline_bytes_max / 2
                || has_many_producers()
                || self.versions.moves_with_append(known))
    }

    /// Remembers whether the known version was outdated.
    fn note_stale(&mut self, was_stale: bool) {
        let usual = &self.versions.shared.stale_share;
        let share = self.memory.contention.observe(was_stale, usual.load(Ordering::Relaxed));
        usual.store(share, Ordering::Relaxed);
    }

    /// Whether several callers of this process write the stream, so that it is likely to commit again soon.
    pub(super) fn has_several(&self, group: &BatchGroup) -> bool {
        group.own().len() > 1 || self.queue.len() > 0
    }

    /// Admits the group to this version, and builds the next one if that changes anything.
    async fn prepare(
        &mut self,
        base: &Manifest,
        group: &mut BatchGroup,
    ) -> Result<(Admission, Option<Box<Manifest>>)> {
        let log = log_with_producers(self.versions, base, group.conditions()).await?;
        let admission = group.admit(&self.versions.shared, base, log);
        let decided = group.decided(&admission);
        if !admission.accepts_any() && decided.is_empty() {
            return Ok((admission, None));
        }
        let mut next = self.next_manifest(base, &admission, group).await?;
        let now_ms = self.versions.shared.clock.now_ms();
        if decided.is_empty() {
            next.inbox.drop_old_outcomes(now_ms);
        } else {
            next.inbox.close(now_ms, self.has_several(group), decided);
        }
        Ok((admission, Some(next)))
    }

    /// The next manifest. Every object that it names is uploaded.
    async fn next_manifest(
        &mut self,
        base: &Manifest,
        admission: &Admission,
        group: &mut BatchGroup,
    ) -> Result<Box<Manifest>> {
        let shared = self.versions.shared.clone();
        let mut next = Box::new(self.versions.next_of(base));
        // An earlier attempt may have failed before its commit.
        self.memory.roller.keep_applied(&shared, base);
        // Rare steps are boxed, and only entered if they have work: every append would pay for the size of their futures.
        if self.memory.roller.has_finished() {
            Box::pin(self.memory.roller.apply_finished(&shared, &mut next)).await?;
        }
        let inline_max = shared.options.manifest_limits.inline_bytes_max;
        let inline = group.inline(admission, inline_max);
        let tail_bytes =
            inline.as_ref().map(|commit| self.versions.tail_bytes(&next.tail) + commit.bytes_max());
        if tail_bytes.is_none_or(|bytes| is_worth_a_chunk(&shared, bytes)) {
            mark_for_upload(&shared, &self.versions.identity, &mut next).await?;
        }
        match inline {
            // Appends to Durable Streams may have no records.
            Some(commit) if commit.count == 0 => {}
            Some(commit) => {
                if tail_bytes > Some(inline_max) {
                    Box::pin(self.memory.roller.roll_tail(&shared, &mut next)).await?;
                }
                next.tail.push(commit);
            }
            None => {
                let chunk = Box::pin(self.upload_beside_tail(base, &mut next, admission, group)).await?;
                Box::pin(self.memory.roller.make_room(&shared, &mut next, 0, 1)).await?;
                next.push_chunk(chunk);
            }
        }
        next.log = admission.log.clone();
        if next.log.durable.is_some() {
            Box::pin(spill_producers(self.versions, base, &mut next)).await?;
        }
        Ok(next)
    }

    /// Uploads the accepted batches as one chunk, and the inline tail before them at the same time.
    async fn upload_beside_tail(
        &mut self,
        base: &Manifest,
        next: &mut Manifest,
        admission: &Admission,
        group: &mut BatchGroup,
    ) -> Result<Ref> {
        let (shared, roller) = (self.versions.shared.clone(), &mut self.memory.roller);
        let now_ms = shared.clock.now_ms();
        roller.start_tail(&shared, next);
        let chunk = match group.chunk_ref(base, admission, now_ms).await? {
            Some(chunk) => chunk,
            None => {
                let outcomes = admission.outcomes.iter().map(|outcome| outcome.as_ref().ok());
                let timestamps: Vec<_> =
                    outcomes.map(|admitted| Some(admitted?.timestamps.as_slice())).collect();
                group.start_chunk(&shared, base.hash, UploadContext::new(base, now_ms), &timestamps);
                let uploaded = group.chunk_ref(base, admission, now_ms).await?;
                uploaded
                    .ok_or_else(|| Error::invariant("chunk", "it lacks records that were just uploaded"))?
            }
        };
        if !next.tail.0.is_empty() {
            roller.roll_tail(&shared, next).await?;
        }
        Ok(chunk)
    }

    /// Waits for a commit. Meanwhile, takes further batches that are too large for the inline tail, and starts to upload
    /// them.
    async fn prepare_next_during<T>(
        &mut self,
        mut commit: impl Future<Output = T> + Unpin,
        base: &Manifest,
    ) -> T {
        let queue = self.queue;
        let inline_max = self.versions.shared.options.manifest_limits.inline_bytes_max;
        loop {
            if self.prepared.is_none()
                && queue.bytes() > 2 * inline_max
                && base.has_marker()
                && !self.was_idle(base)
                && !self.versions.shared.clock.is_in_doubt()
            {
                self.start_next(base);
            }
            tokio::select! {
                biased;
                outcome = &mut commit => return outcome,
                () = queue.arrival(), if self.prepared.is_none() => {}
            }
        }
    }

    /// Takes what is queued and starts to upload it, for a commit after the one over `base`.
    fn start_next(&mut self, base: &Manifest) {
        let shared = &self.versions.shared;
        let batches = self.queue.take();
        if batches.is_empty() {
            return;
        }
        let now_ms = shared.arrivals.take(Some(&base.hash));
        let mut group = BatchGroup::new(batches, now_ms, Ticket::take());
        let mut last = 0;
        let mut assigned = Vec::with_capacity(group.len());
        for batch in group.own() {
            let assign = |()| assign_timestamps(last, base.config.timestamping, &batch.input, now_ms);
            let timestamps = batch.check(base).and_then(assign).ok();
            last = timestamps.as_ref().and_then(|all| all.last().copied()).unwrap_or(last);
            assigned.push(timestamps);
        }
        let assigned: Vec<_> = assigned.iter().map(Option::as_deref).collect();
        group.start_chunk(shared, base.hash, UploadContext::new(base, shared.clock.now_ms()), &assigned);
        self.prepared = Some(Box::new(group));
    }
}

/// Counts the batches and records that a commit has added.
pub(super) fn count_commit(shared: &Shared, committed: &Manifest, batches: usize, records: u64) {
    BATCHES_OF_COMMITS.with(|histogram| histogram.record(batches as f64));
    RECORDS_OF_COMMITS.with(|histogram| histogram.record(records as f64));
    shared.meter.count(&[(Counter::appends(committed.config.storage_class), batches as i64)]);
}

/// Runs a step before the PUT of a commit. If it takes too long, nothing was committed, and nothing will be.
pub(super) fn in_time<T>(
    deadline: Deadline,
    step: impl Future<Output = Result<T>>,
) -> impl Future<Output = Result<T>> {
    until(deadline, step).map(|done| done.unwrap_or(Err(too_slow())))
}

/// Does not continue a step after its deadline. A timeout does that once more, so that a process that was frozen for days would
/// start uploads that nothing removes.
async fn unless_late<T>(deadline: Deadline, step: impl Future<Output = Result<T>>) -> Result<T> {
    let mut step = pin!(step);
    poll_fn(|cx| if deadline.has_passed() { Poll::Ready(Err(too_slow())) } else { step.as_mut().poll(cx) })
        .await
}

fn too_slow() -> Error {
    Error::Overloaded("the store was too slow to send the append in time")
}

/// Outcomes for the callers. `committed` is the manifest that contains the accepted batches.
pub(super) fn outcomes(admission: Admission, committed: Option<&Manifest>) -> Vec<Result<AppendAck>> {
    let outcome = |outcome| match (outcome, committed) {
        (Ok(Admitted { start, end, .. }), Some(manifest)) => {
            let (tail, incarnation) = (manifest.tail_position(), manifest.header.incarnation);
            Ok(AppendAck { start, end, tail, incarnation })
        }
        (Ok(_), None) => Err(Error::Indefinite { why: "accepted, but not committed", source: None }),
        (Err(rejection), _) => Err(Error::Rejected(rejection)),
    };
    admission.outcomes.into_iter().map(outcome).collect()
}
