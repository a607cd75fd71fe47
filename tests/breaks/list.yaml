# Deliberate breaks of the product. `just breaks` reports how many seeds the simulation needs to catch each.
#
# name         selects the break on the command line
# invariant    its number in docs/design/invariants.md, or `none` for a promise of the manual
# description  what the broken product does
# test         the subset that must catch it, if that is not `simulation::seeds_pass_with::streams`. A rule that no race
#              concerns, such as a permission, can name another test in tests/engine. So can a break that seeds seldom reach.
#              A break that needs real connections names the test in tests/servers/leaving_clients.
# survives     why no seed can catch it, if that is so
# edits        each replaces the expression `old` in a `file` by the expression `new`, which has the same type. `old` must occur
#              once in the file, or once in the `function` if that is given. White space and commas do not count.
#
# A break also removes the run-time checks that would report it, so that the simulation must find its consequences.

- name: forgotten-commit-ids
  invariant: I-1
  description: A version has only its own commit id, so a writer that lost a response repeats its commit.
  edits:
    - file: src/storage/cas/header.rs
      old: (self.ring.len() + 1).saturating_sub(RING_COMMITS_MAX)
      new: self.ring.len()
    - file: src/storage/cas/commit.rs
      old: current.covers_since(base_version)
      new: 'true'
    - &unchecked-commits
      file: src/storage/cas/commit.rs
      old: 'checked.map_err(|why| Error::Invariant { key: key.clone(), why })?'
      new: drop(checked)

- name: commit-repeated-after-deletion
  invariant: I-1
  description: A commit whose response was lost counts as a conflict once its stream is deleted, and is repeated.
  edits:
    - file: src/storage/cas/commit.rs
      old: current.contains(id)
      new: >-
        current.contains(id) && (current.commit_id() == id
        || current.is_live() && current.incarnation == self.commit.next.header().incarnation)
    - &conflict-after-deletion
      file: src/storage/cas/commit.rs
      old: base.is_some_and(has_ended)
      new: 'false'

- name: failed-commit-repeated-after-deletion
  invariant: I-1
  description: A commit whose id a deleted stream lacks counts as a conflict instead of an unknown outcome, and is repeated.
  survives: >-
    The commit ids continue through tombstones, so that commit has not happened and cannot happen. Its repetition is correct.
  edits: [*conflict-after-deletion]

- name: chunk-replaces-other-records
  invariant: I-2
  description: A chunk replaces the oldest inline records, although another process has already moved its own.
  # In `streams`, one seed never ends with this break.
  test: simulation::seeds_pass_with::events
  edits:
    - file: src/engine/append/uploads/roll.rs
      old: manifest.tail_base() == self.chunk.base_seq
      new: 'true'
    - &unchecked-manifests
      file: src/storage/format/manifest.rs
      old: self.tail.count() > self.log.next_seq_num
      new: return Ok(())
    - &unchecked-pages
      file: src/storage/format/index.rs
      old: debug_assert_eq!(object.base_seq, seq, "a list of refs is contiguous")
      new: ()

- name: timestamps-decrease
  invariant: I-3
  description: A record keeps a timestamp that is earlier than that of the last commit.
  edits:
    - file: src/engine/append/admission/mod.rs
      old: assign_timestamps(log.last_timestamp, self.timestamping, batch, self.now_ms)
      new: assign_timestamps(0, self.timestamping, batch, self.now_ms)
    - file: src/engine/append/batches/group_chunk.rs
      old: base.log.last_timestamp
      new: '0'
    - *unchecked-commits

- name: forgotten-data-classes
  invariant: I-4
  description: A new incarnation forgets the data classes in which the former one has chunks.
  edits:
    - file: src/storage/format/manifest.rs
      old: previous.map_or(0, |previous| previous.classes_used)
      new: '0'
    - *unchecked-commits

- name: first-commit-names-chunk
  invariant: I-5
  description: A creation uploads its first records as a chunk, which its first commit names.
  edits:
    - file: src/engine/append/commit/first.rs
      old: first.clone()
      new: |
        let mut next = first.clone();
        if next.has_marker() {
            let _ = crate::engine::append::Roller::default().roll_tail(&versions.shared, &mut next).await;
        }
        next
    - *unchecked-commits

- name: unbounded-manifest
  invariant: I-6
  description: An append does not wait for room in a full inline tail.
  edits:
    - file: src/engine/append/commit/next_version.rs
      old: tail_bytes > Some(inline_max)
      new: 'false'
    - *unchecked-commits

- name: tail-from-earlier-commit
  invariant: I-7
  description: A commit answers a tail check that arrived after the commit was sent.
  edits:
    - file: src/engine/versions/commit.rs
      old: newest.freshness.answer(sent)
      new: newest.freshness.answer(Ticket::take())

- name: tail-from-earlier-load
  invariant: I-7
  description: A load answers a tail check that arrived after the load was sent.
  edits:
    - file: src/engine/versions/mod.rs
      function: load_from
      old: self.newest.freshness.answer(sent)
      new: self.newest.freshness.answer(Ticket::take())

- name: rejection-from-cache
  invariant: I-7
  description: The cached version rejects a conditional append.
  edits:
    - file: src/engine/append/commit/mod.rs
      old: self.versions.is_known_since(group.ticket)
      new: 'true'

- name: rejection-from-version-in-doubt
  invariant: I-7
  description: A version that lacks an acknowledged commit of this process rejects the next batch of that commit's session.
  test: appends_and_reads::sessions::an_input_is_not_refused_by_a_version_from_before_the_commit_of_its_predecessor
  edits:
    - file: src/engine/versions/mod.rs
      old: '!self.newest.is_in_doubt() && self.newest.freshness.is_known_since(ticket)'
      new: self.newest.freshness.is_known_since(ticket)

- name: upload-outlives-epoch
  invariant: I-8
  description: An upload enters a manifest at any age, and under any collection epoch.
  edits:
    - file: src/engine/objects/upload.rs
      old: is_same && now_ms.saturating_sub(self.began_at_ms) <= UPLOAD_AGE_MS_MAX
      new: self.incarnation == manifest.header.incarnation && self.class == manifest.data_class()

- name: chunk-of-lost-race
  invariant: I-8
  description: A chunk that was made of a version which lost its race enters a later manifest.
  # In `streams`, one seed never ends with this break.
  test: simulation::seeds_pass_with::events
  edits:
    - file: src/engine/append/uploads/roll.rs
      old: 'if self.is_tail_ahead { self.tail.take() } else { None }'
      new: None
    - *unchecked-manifests
    - *unchecked-pages

- name: absent-in-cached-container
  invariant: I-9
  description: A stream counts as absent if the cached incarnation of its basin or bucket lacks it.
  edits:
    - file: src/service/lifecycle/container.rs
      old: current.header().incarnation == incarnation
      new: 'true'

- name: creation-in-deleted-container
  invariant: I-10
  description: A creation does not check again whether its basin or bucket accepts streams.
  edits:
    - file: src/service/lifecycle/create.rs
      old: C::accepts_streams(&self.lifecycle.containers, name, self.stream.identity.container).await
      new: >-
        Ok(crate::storage::cas::document::load::<C>(self.lifecycle.context.store(), name).await?.map(|found| found.doc.header().clone()))

- name: creation-outlives-basin
  invariant: I-10
  description: The deletion of a basin removes the entry of an unfinished creation without a tombstone.
  edits:
    - file: src/service/s2/delete_basin.rs
      old: self.lifecycle.resolve_entry(&stream, &entry, 0)
      new: self.lifecycle.resolve_entry(&stream, &entry, u64::MAX)

- name: bucket-ends-over-any-version
  invariant: I-10
  description: A bucket gets its tombstone although a creation has set it back to `Live`.
  edits:
    - file: src/service/durable/buckets.rs
      old: self.replace_bucket(&deleting, State::Tombstone).await?
      new: set_bucket_state(self.containers, name, incarnation, State::Tombstone).await.map(|_| true)?
    - *unchecked-commits

- name: chunk-key-from-content
  invariant: I-11
  description: The id of a chunk is a hash of its content, so two uploads can have one key.
  edits:
    - file: src/engine/objects/upload.rs
      function: put_chunk
      old: ObjectId::fresh()
      new: ObjectId::from_slice(&blake3::hash(&encoded.bytes).as_bytes()[..ObjectId::BYTES]).unwrap()

- name: orphans-of-earlier-version
  invariant: I-12
  description: The sweeper removes all listed objects that the manifest lacked at the start of its visit.
  edits:
    - file: src/sweeper/orphans.rs
      old: Candidates::list(&*due.store, &work.newest.doc, prefixes, started_ms).await?
      new: Candidates::list(&*due.store, base, prefixes, u64::MAX).await?
    - file: src/sweeper/orphans.rs
      old: named.is_unused(&object.key).await?
      new: 'true'

- name: removal-without-commit
  invariant: I-12
  description: The sweeper removes the objects that it has replaced, although its commit has failed.
  edits:
    - file: src/sweeper/compaction.rs
      old: self.try_commit(&edit).await?
      new: drop(self.try_commit(&edit).await); true

- name: indefinite-merge-removed
  invariant: I-12
  description: The sweeper removes a merged chunk whose commit may still arrive.
  test: sweeper::progress::a_merge_whose_commit_arrives_late_is_kept
  edits:
    - file: src/sweeper/compaction.rs
      old: Uncommitted::Indefinite(self.due.failed(error))
      new: Uncommitted::Failed(self.due.failed(error))

- name: duplicated-merge-removed
  invariant: I-12
  description: The sweeper trusts a conflict that the ring of commit ids cannot confirm, and removes a committed merge.
  test: sweeper::progress::a_merge_whose_commit_is_sent_twice_and_leaves_the_ring_is_kept
  edits:
    - file: src/sweeper/due_stream.rs
      old: known.doc.header.covers_since(version)
      new: known.doc.header.version >= version

- name: sweep-loses-to-busy-writer
  invariant: none
  description: The sweeper edits only the index pages that it has found before its uploads, so a busy writer always comes first.
  test: sweeper::progress::a_busy_log_loses_its_expired_chunks_and_is_merged_without_garbage
  edits:
    - file: src/sweeper/compaction.rs
      old: IndexEdit::new(&*self.due.store, &current.doc, change).await?
      new: IndexEdit::new(&*self.due.store, self.base, change).await?

- name: interrupted-sweep-forgotten
  invariant: none
  description: The chunks that an interrupted sweep has dropped stay until the regular search for orphans.
  test: simulation::seeds_pass_with::retention
  edits:
    - file: src/sweeper/due_stream.rs
      old: self.stream.schedule_search(self.incarnation, at_ms).await?
      new: key::due_search(at_ms, &self.stream.identity.hash(), self.incarnation)

- name: spare-chunk-forgotten
  invariant: none
  description: Trimmed and expired records stay in a spare chunk until the regular search for orphans.
  test: simulation::seeds_pass_with::retention
  edits:
    - file: src/storage/format/spare_chunks.rs
      old: next.first_held() == base.first_held()
      new: 'true'

- name: express-leftover-forgotten
  invariant: none
  description: No visit is planned for the versions that earlier commits have left in the express store.
  test: simulation::seeds_pass_with::retention
  edits:
    - file: src/sweeper/leftovers.rs
      old: planned.first_held() > 0
      new: 'false'

- name: creation-without-marker
  invariant: I-13
  description: A creation writes no catalog marker.
  edits:
    - file: src/service/lifecycle/create.rs
      old: self.lifecycle.catalog_markers.get(&marker).is_none()
      new: 'false'

- name: upload-without-marker
  invariant: I-13
  description: A stream gets its first due marker with the commit that names a chunk, and not before the upload.
  edits:
    - file: src/engine/versions/due_markers.rs
      function: mark_for_upload
      old: next.has_marker()
      new: 'true'

- name: retention-keeps-marker
  invariant: I-14
  description: A change of retention keeps the due marker, so a running sweep goes on with the former retention.
  edits:
    - file: src/service/s2/streams.rs
      old: '!config.expires_like(&manifest.config)'
      new: 'false'
    - file: src/engine/versions/due_markers.rs
      old: planned_ms > at_ms.saturating_add(TOLERANCE_MS)
      new: planned_ms > at_ms.saturating_add(TOLERANCE_MS) && next.maintenance.copy.is_none()
    - *unchecked-commits

- name: closed-stream-reopens
  invariant: I-15
  description: A snapshot, a fork or a renewal opens a closed stream again.
  edits:
    - file: src/storage/format/manifest.rs
      old: Box::new(durable)
      new: 'Box::new(DurableState { is_closed: false, ..durable })'
    - *unchecked-commits

- name: used-stream-expires
  invariant: I-16
  description: A stream that was found expired ends, although it was used since.
  edits:
    - file: src/service/durable/delete.rs
      old: now.last_used_ms == then.last_used_ms
      new: 'true'

- name: deletion-ignores-new-fork
  invariant: I-16
  description: A deleted stream ends, although a fork was added since the check.
  edits:
    - file: src/service/durable/delete.rs
      old: has_no_new_fork(durable)
      new: 'true'

- name: forgotten-outcomes
  invariant: I-17
  description: An inbox keeps the outcomes of its last epoch only.
  edits:
    - file: src/storage/format/inbox.rs
      old: closed.epoch >= required || bytes <= KEPT_BYTES
      new: closed.epoch + 1 == self.epoch
    - *unchecked-commits

- name: submission-repeated-after-deletion
  invariant: I-17
  description: A submission whose outcome was lost with its deleted stream is repeated.
  edits:
    - file: src/engine/inbox/submitter.rs
      old: Err(unknown("the stream was deleted before the append was seen to be committed"))
      new: Ok(WaitOutcome::Passed)

- name: submission-expires-early-for-its-writer
  invariant: I-17
  description: A writer submits its batches again while the last epoch of their submission can still commit them.
  test: simulation::seeds_pass_with::many_functions
  edits:
    - file: src/storage/format/inbox.rs
      function: check
      old: self.epoch + SUBMISSION_EPOCHS
      new: (self.epoch + SUBMISSION_EPOCHS - 1).max(self.seen)

- name: early-epoch-counts-as-seen
  invariant: I-17
  description: A writer that names the next epoch ignores the open one, and repeats a submission whose outcome was dropped.
  test: many_writers::hurry::a_submission_that_was_taken_early_is_not_repeated_when_its_outcome_is_dropped
  edits:
    - file: src/storage/format/inbox.rs
      function: name_next_epoch
      old: self.epoch += 1
      new: '{ self.epoch += 1; self.seen += 1; }'

- name: no-pause-for-early-submission
  invariant: none
  description: A submission for the next epoch starves beside a gapless writer of 0.3.0.
  test: many_writers::hurry::an_append_gets_past_a_gapless_writer_that_takes_no_submission_early
  edits:
    - file: src/engine/inbox/submitter.rs
      old: waited > PAUSES_AFTER
      new: 'false'

- name: listing-ahead-takes-own-submission
  invariant: I-17
  description: A listing that began before the writer's upload adds that submission to the group that already has its batches.
  test: simulation::seeds_pass_with::many_functions
  edits:
    - file: src/engine/inbox/committer.rs
      function: finish_listing
      old: Some(own)
      new: None
    - file: src/engine/append/batches/group.rs
      old: Some(loaded.id.id) != own_id
      new: 'true'

- name: early-reply-acknowledges-rejection
  invariant: none
  description: A poll during the writer's own commit acknowledges a batch that another process has rejected.
  test: simulation::seeds_pass_with::many_functions
  edits:
    - file: src/engine/append/batches/early_replies.rs
      old: decision.acks()
      new: >-
        decision.acks().into_iter().map(|ack| { let tail = decision.version.doc.tail_position();
        let incarnation = decision.version.doc.header.incarnation;
        ack.or(Some(crate::types::record::AppendAck { start: tail, end: tail, tail, incarnation })) }).collect()

- name: early-replies-skip-rejection
  invariant: none
  description: After a rejected batch, the early replies go to the wrong callers.
  test: many_writers::hurry::each_caller_of_a_group_gets_its_own_outcome_during_the_commit
  edits:
    - file: src/engine/append/batches/early_replies.rs
      old: decision.acks()
      new: decision.acks().into_iter().filter(Option::is_some).collect()

- name: failed-commit-ends-stored-submission
  invariant: none
  description: A writer whose own commit fails reports a definite error, although its submission is in the inbox.
  test: simulation::seeds_pass_with::many_functions
  edits:
    - file: src/engine/append/writer/submit.rs
      old: submission.is_refused()
      new: 'true'

- name: failed-upload-counts-as-refused
  invariant: none
  description: A submission whose upload has failed counts as refused, although an attempt may have stored it.
  test: many_writers::inbox::a_refusal_is_not_definite_if_an_earlier_attempt_may_have_stored_the_submission
  edits:
    - file: src/engine/inbox/submitter.rs
      old: 'matches!(written, Err(store::Error::Refused { .. }))'
      new: written.is_err()

- name: batch-of-former-incarnation
  invariant: I-18
  description: A batch enters another incarnation than the one for which it was encrypted.
  edits:
    - file: src/service/s2/keyed_append.rs
      old: Some(version.doc.header.incarnation)
      new: None

- name: commit-without-release
  invariant: I-19
  description: A process commits a stream without releasing it from the journal of another one.
  edits:
    - file: src/engine/versions/attachment.rs
      function: release
      old: self.shared.journals.writer_of(attached.journal).is_none()
      new: 'false'

- name: owner-after-unknown-commit
  invariant: I-19
  description: A server goes on appending to its journal after a commit of the manifest whose outcome is unknown.
  edits:
    - file: src/engine/versions/attachment.rs
      function: choose_destination
      old: self.leave()
      new: ()

- name: entry-outlives-tombstone
  invariant: I-20
  description: A creation replaces a tombstone whose catalog entry still exists.
  edits:
    - file: src/service/lifecycle/create.rs
      old: self.lifecycle.remove_entry(self.stream, tombstone.map(|tombstone| &tombstone.doc))
      new: self.lifecycle.remove_entry(self.stream, tombstone.and(None))

- name: entry-sent-twice
  invariant: I-20
  description: A catalog entry is sent again after an error, so a late copy can follow the deletion.
  edits:
    - file: src/service/lifecycle/create.rs
      old: store.create(&self.entry_key, Bytes::new())
      new: store.put(&self.entry_key, Bytes::new())

- name: journal-after-manifest
  invariant: I-21
  description: A load reads the journal after the manifest.
  edits:
    - file: src/engine/versions/mod.rs
      old: self.journal.complete(version, read, requested).await?
      new: self.journal.complete(version, self.journal.read(Some(version)).await?, requested).await?

- name: idle-owner
  invariant: I-22
  description: The sweeper removes the releases and the end of a journal, so its idle server appends into the gap.
  edits:
    - file: src/engine/stream/settle.rs
      old: '*number < last'
      new: '*number != last'
    - &releases-removed
      file: src/engine/stream/settle.rs
      old: Entry::may_be_release(id, log.written_ms(), size)
      new: 'false'

- name: releases-before-last-entry
  invariant: I-22
  description: The sweeper removes the releases that lie before the last entry of the server.
  survives: >-
    A server writes an entry only when it knows all before it, so it never needs these numbers again. To other processes they are
    like the removed entries with records.
  edits: [*releases-removed]

- name: prune-ignores-running-backup
  invariant: I-23
  description: Pruning removes the objects of an unfinished generation.
  edits:
    - file: src/backup/prune/unused.rs
      old: keeps_parent || parent.is_none()
      new: 'if keeps_parent || parent.is_none() { return Ok(Needs::Packs(generation.packs().cloned().collect())) } else { false }'

- name: feed-end-without-append
  invariant: I-7
  description: A collection whose last step has appended nothing does not load the feed again.
  edits:
    - file: src/service/feed/collection.rs
      old: self.has_appended && feed.known().is_ok_and(has_events)
      new: feed.known().is_ok_and(has_events)

- name: feed-end-without-own-events
  invariant: I-7
  description: A collection does not load the feed again, although the known version lacks the events of its last step.
  test: feeds::collections::a_read_sees_the_events_of_its_step_although_the_load_after_their_commit_fails
  edits:
    - file: src/service/feed/collection.rs
      old: known.doc.log.next_seq_num >= appended_end
      new: 'true'

- name: journal-without-feed-marker
  invariant: I-24
  description: A commit to a journal leaves no marker for its feed.
  edits:
    - file: src/engine/versions/attachment.rs
      old: writer.feeds.mark(&shared.store, writer.log.id, next).await
      new: Ok(())

- name: feed-marker-removed-early
  invariant: I-24
  description: A collector removes a marker whose commit is still under way.
  edits:
    - file: src/service/feed/cleanup.rs
      old: now.header.version > id.base_version
      new: 'true'

- name: journal-end-without-unfinished-streams
  invariant: I-24
  description: A collection leaves out a stream that has changes left before the end up to which its journal was read.
  edits:
    - file: src/service/feed/journals.rs
      old: '*newest >= end || unfinished.contains(hash)'
      new: '*newest >= end'

- name: events-at-any-position
  invariant: I-25
  description: A collector appends its events although another one came first.
  edits:
    - file: src/engine/append/admission/mod.rs
      old: expected != log.next_seq_num
      new: expected != log.next_seq_num && !batch.is_for_feed()

- name: unconfirmed-positions
  invariant: I-25
  description: A collector takes the positions of events whose append was not confirmed.
  edits:
    - file: src/service/feed/collection.rs
      function: append
      old: return Ok(false)
      new: ()

- name: cutoff-after-listing
  invariant: I-26
  description: A collection appends changes that arrived after it listed the markers.
  edits:
    - file: src/service/feed/collection.rs
      old: self.cutoff_ms - 1
      new: u64::MAX

- name: cutoff-after-first-page
  invariant: I-26
  description: A collection chooses its cutoff only when it has loaded the feed and listed the first markers.
  edits:
    - file: src/service/feed/collection.rs
      function: begin_step
      old: self.add_markers(feed, page?).await?
      new: >-
        { self.cutoff_ms = feed.engine.cutoff_ms(self.cutoff_ms - 1).await; self.add_markers(feed, page?).await? }

- name: step-ignores-waiting-streams
  invariant: I-26
  description: A step of a collection appends changes that are later than those of the streams which it has left to the next.
  edits:
    - file: src/service/feed/collection.rs
      old: self.queue.first().map_or(u64::MAX, |(at_ms, _)| *at_ms)
      new: u64::MAX

- name: merge-ignores-unread-records
  invariant: I-26
  description: A step of a collection appends changes that are later than the unread records of one of its streams.
  edits:
    - file: src/service/feed/merge.rs
      old: self.until_ms.min(from_ms)
      new: self.until_ms

- name: tombstone-before-collection
  invariant: I-27
  description: A deletion writes the tombstone of a stream whose changes the feed lacks.
  edits:
    - file: src/storage/format/feed/position.rs
      old: member.saved < end(&next)
      new: 'false'

- name: sweep-removes-uncollected-records
  invariant: I-27
  description: A sweep ignores `kept_from` of a stream whose records the feed lacks.
  edits:
    - file: src/storage/format/expiry.rs
      old: kept_from(manifest)
      new: if manifest.is_feed() { kept_from(manifest) } else { u64::MAX }

- name: sweep-removes-events-after-checkpoint
  invariant: I-27
  description: A sweep ignores `kept_from` of the stream with the events.
  edits:
    - file: src/storage/format/expiry.rs
      old: kept_from(manifest)
      new: if manifest.is_feed() { u64::MAX } else { kept_from(manifest) }

- name: tombstone-passes-for-deletion
  invariant: I-28
  description: A backup gives up a stream whose lost manifest the sweeper or a repair has replaced by a tombstone.
  test: &damage simulation::seeds_pass_with::damage
  edits:
    - file: src/backup/save/copier.rs
      old: now.doc.header.was_lost_since(header)
      new: now.doc.header.is_live() && now.doc.header.was_lost_since(header)

- name: new-stream-passes-for-deletion
  invariant: I-28
  description: A backup gives up a stream with a lost manifest once an append has created it again.
  test: *damage
  edits:
    - file: src/backup/save/copier.rs
      old: now.doc.header.incarnation != header.incarnation
      new: now.doc.header.incarnation != header.incarnation && if now.doc.header.is_live() { return true } else { true }

- name: kept-generation-is-pruned
  invariant: I-29
  description: A run names a loss, but does not keep the generation that has the records.
  test: *damage
  edits:
    - file: src/backup/save/run.rs
      old: kept.contains(&generation)
      new: 'true'

- name: unread-generation-is-forgotten
  invariant: I-29
  description: A run that cannot read an earlier generation takes it for compared.
  test: *damage
  edits:
    - file: src/backup/save/earlier.rs
      old: new.unread.retain(|key| listed.contains(key))
      new: new.unread.clear()

- name: prune-before-check
  invariant: I-29
  description: Pruning removes a generation without reading the one that takes its place.
  test: *damage
  edits:
    - file: src/backup/prune/mod.rs
      old: check_successors(archive, all, &old).await?
      new: ()

- name: restore-beside-journal
  invariant: I-30
  description: A restore leaves the lost stream in the journal of a running server.
  test: *damage
  edits:
    - file: src/backup/restore/takeover.rs
      old: '!may_be_lost'
      new: 'true'

- name: untrim-keeps-due-marker
  invariant: I-3
  description: An untrim keeps the due marker, so a sweeper that has seen the trim still drops the records.
  test: backup::untrim::a_sweeper_that_has_seen_the_trim_drops_nothing
  edits:
    - file: src/engine/events/rewrite.rs
      old: next.due_marker.clone_from(&self.due)
      new: >-
        if next.log.last_trim() < now.log.last_trim() { former_due = None; next.collection_epoch = now.collection_epoch }
        else { next.due_marker.clone_from(&self.due) }
    - *unchecked-commits

- name: untrim-stays-in-journal
  invariant: I-3
  description: An untrim leaves the stream in its journal, whose entries have the former trim point.
  test: backup::untrim::the_owner_of_a_journal_does_not_trim_the_stream_again
  edits:
    - file: src/engine/events/rewrite.rs
      old: Box::pin(self.stream.update_known(change)).await?
      new: >-
        if self.earlier_marks == EarlierMarks::Ended { Box::pin(self.stream.update_stored(change)).await? }
        else { Box::pin(self.stream.update_known(change)).await? }
    - *unchecked-commits

- name: untrim-keeps-event-index
  invariant: I-3
  description: An untrim keeps the event index, whose segments lack the records that return.
  test: backup::untrim::queries_conditions_and_ids_see_the_returned_events_in_the_same_history
  edits:
    - file: src/engine/events/untrim.rs
      old: next.header.renew_event_index()
      new: ()
    - *unchecked-commits

- name: untrim-revives-erased-records
  invariant: I-38
  description: An untrim takes the records of a backup without applying the erasures since.
  test: backup::untrim::records_that_were_erased_while_they_were_gone_stay_erased
  edits:
    - file: src/backup/rescue/saved_stream.rs
      old: version.erase(first, slots)
      new: slots

- name: untrim-misses-erasure
  invariant: I-38
  description: An untrim does not look for an erasure that has begun in spite of its marker.
  test: backup::untrim::an_erasure_that_has_passed_the_marker_is_reported_or_reaches_the_returned_records
  edits:
    - file: src/backup/untrim/steps.rs
      old: is_missed.then_some(Stop::MissedErasure)
      new: None

- name: feed-searched-before-tombstone
  invariant: I-53
  description: A restore searches a version of the feed that is older than the tombstone, and so misses the last records.
  test: backup::later_records::a_stream_that_is_deleted_while_the_restore_begins_gets_its_last_records
  edits:
    - file: src/backup/records/feed_copies.rs
      old: self.stream.refresh().await?
      function: load
      new: match self.stream.known() { Some(known) => Some(known), None => self.stream.refresh().await? }
    - file: src/backup/restore/feed_restore.rs
      old: newest != Some(EventKind::Deleted)
      new: 'false'

- name: later-records-shown-as-new
  invariant: I-53
  description: A restore does not note that the feed has shown the records which it has supplied.
  test: *damage
  edits:
    - file: src/backup/restore/restorer.rs
      old: restoration.note_repeats(shown)
      new: if feed.is_none() { restoration.note_repeats(shown) }

- name: difference-accepted-silently
  invariant: I-53
  description: A restore brings a stream back although its feed has later records that it cannot supply.
  test: backup::later_records::a_feed_with_references_stops_the_restore_until_the_difference_is_accepted
  edits:
    - file: src/backup/restore/restorer.rs
      old: self.feed_use == FeedUse::Complete
      new: 'false'

- name: reset-ends-the-body
  invariant: none
  description: A request that is reset with NO_ERROR counts as complete, as in hyper 1.12, so half a message is stored.
  test: leaving_clients::streams_agree_with_what_clients_saw
  edits:
    - file: src/api/http/request/body.rs
      old: frame.map_err(|error| body_error(&error))?
      new: >-
        match frame { Err(error) if format!("{error:?}").contains("NO_ERROR") => break,
        frame => frame.map_err(|error| body_error(&error))? }
    - file: src/api/http/request/body.rs
      old: sent.len() < announced
      new: 'false'

- name: draining-before-acknowledgements
  invariant: none
  description: A server that shuts down refuses the inputs of a forwarded session, although the other server commits them.
  test: leaving_clients::streams_agree_with_what_clients_saw
  edits:
    - file: src/api/s2/forwarded_session.rs
      old: session.is_acknowledged_by(acks)
      new: 'tokio::time::sleep(std::time::Duration::from_millis(500)).await; true'

- name: tail-of-outdated-version
  invariant: none
  description: After a merge, a read session sends the tail of its former version, so its client gets records twice.
  test: leaving_clients::paused_followers_get_each_record_once
  edits:
    - file: src/engine/stream/reader.rs
      old: version.doc.log.next_seq_num >= self.next_seq_num
      new: 'true'

- name: no-id-at-the-tail
  invariant: none
  description: A browser that follows from the tail gets no id before the first record, so it resumes at a later tail.
  test: leaving_clients::paused_followers_get_each_record_once
  edits:
    - file: src/api/s2/read_session.rs
      old: session.relative_start()
      new: None

- name: unconfirmed-end-of-wait
  invariant: none
  description: A wait whose polls have failed ends as if no record had come.
  test: leaving_clients::paused_followers_get_each_record_once
  edits:
    - file: src/service/feed/tail.rs
      old: reader.refresh(max_age).boxed().await
      new: reader.refresh(max_age).boxed().await.or(Ok(()))
    - file: src/service/s2/read_session.rs
      function: adopt_recent_version
      old: adopted.map_err(|error| self.stream_error(error))
      new: adopted.or(Ok(()))

- name: records-of-abandoned-session
  invariant: none
  description: A group keeps its chunk after the batch of an abandoned session has left it, so another append gets those records.
  test: leaving_clients::streams_agree_with_what_clients_saw
  edits:
    - file: src/engine/append/batches/group_chunk.rs
      old: self.has_same_indexes(batches)
      new: 'true'

- name: restored-events-delivered-twice
  invariant: none
  description: A subscription in the format of events gets the records that a feed shows again after a restore.
  test: repair::feed_folds::a_subscription_gets_a_restored_stream_again_as_records_but_not_as_events
  edits:
    - file: src/storage/format/subscription/settings.rs
      old: is_shown_again(record)
      new: 'false'

- name: restore-over-lost-record
  invariant: I-30
  description: A restore creates a basin or bucket anew that has lost only its record.
  # Seeds seldom have this loss, a restore and an append of a running server in a row.
  test: backup::restores_after_loss::a_restore_refuses_a_basin_that_has_lost_only_its_record
  edits:
    - file: src/backup/restore/takeover.rs
      old: unowned.contains(&id) || current.is_none() && unowned.len() > *damaged
      new: 'false'
    - file: src/backup/restore/takeover.rs
      old: owned.contains(&former.container)
      new: 'true'

- name: vanished-journal-passes-for-empty
  invariant: I-31
  description: The streams of a journal without any object are read without their newest records.
  test: *damage
  edits:
    - file: src/engine/journal/log.rs
      old: known.role == Role::Reader
      function: load_index
      new: 'false'

- name: unmounted-store-passes-for-lost
  invariant: I-31
  description: A repair rolls back the streams of an express store that is not mounted.
  test: *damage
  edits:
    - file: src/storage/identified.rs
      old: is_nothing(&found)
      new: 'false'

- name: date-taken-for-exact
  invariant: I-32
  description: A process takes the date of each response within two seconds for the exact time of the store.
  edits:
    - file: integrations/rust/src/types/time.rs
      old: self.add_date(date_ms, sent)
      new: if self.read().longest_ms_since(sent) < 2_000 { self.observe_store_ms(date_ms) }

- name: commit-before-arrival-time
  invariant: I-32
  description: A process that knows only bounds of its time commits a change without waiting for its arrival time.
  edits:
    - file: src/engine/versions/commit_times.rs
      old: shared.arrivals.time_until(last_ms)
      new: None

- name: segment-of-uncommitted-records
  invariant: I-33
  description: A writer builds segments from the version that it is about to commit.
  test: &events simulation::seeds_pass_with::events
  edits:
    - file: src/engine/append/tuning/mod.rs
      old: 'Stopwatch::start(&shared.clock)'
      new: |
        if let Some(known) = self.versions.known() {
            let version = ManifestVersion { doc: next.clone(), etag: known.etag.clone() };
            self.indexer.committed(shared, base.log.next_seq_num, std::sync::Arc::new(version), Stopwatch::start(&shared.clock));
        }
        Stopwatch::start(&shared.clock)

- name: segment-without-unreadable-records
  invariant: I-33
  description: A segment is written although some of its records cannot be read.
  test: *events
  edits:
    - file: src/engine/query/builder.rs
      function: add_records
      old: 'Err(StopReason::Unreadable)'
      new: 'Ok(())'

- name: segment-without-expired-records
  invariant: I-33
  description: A segment lacks the records that have expired.
  test: *events
  edits:
    - file: src/engine/query/builder.rs
      function: add_records
      old: 'Terms::parse(record.headers(), manifest.source())'
      new: |
        let age_ms = manifest.config.retention_policy.age_secs().map_or(u64::MAX, |secs| secs * 1_000);
        Terms::parse(record.headers(), manifest.source()).filter(|_| shared.clock.now_ms().saturating_sub(record.timestamp) < age_ms)

- name: index-survives-recovery
  invariant: I-34
  description: A stream that is recovered from an earlier copy keeps the id of its index.
  test: *events
  edits:
    - file: src/storage/header/mod.rs
      function: restored
      old: 'self.features.event_index.map(EventIndex::renewed)'
      new: 'self.features.event_index'

- name: index-survives-repair
  invariant: I-34
  description: A repair that writes placeholders keeps the id of the index.
  test: *events
  edits:
    - file: src/storage/header/mod.rs
      function: renew_event_index
      old: 'self.features.event_index.map(EventIndex::renewed)'
      new: 'self.features.event_index'

- name: missing-segment-has-no-match
  invariant: I-35
  description: A search takes a missing or damaged segment for one without a match.
  test: *events
  edits:
    - file: src/engine/query/search.rs
      old: 'Part { candidates: Candidates::All, ..part }'
      new: 'Part { candidates: Candidates::Listed(span.start, RoaringBitmap::new()), ..part }'

- name: search-skips-rest-of-scan
  invariant: I-35
  description: A search goes on to the next range before it has scanned all records of one without a segment.
  test: *events
  edits:
    - file: src/engine/query/search.rs
      old: 'matches!(part.candidates, Candidates::All) && next.first() != Some(&part.range)'
      new: 'false'

- name: page-from-outdated-version
  invariant: I-42
  description: A read with a maximum age uses a version that ends before its bound.
  test: *events
  edits:
    - file: src/service/events/open_stream.rs
      old: 'read.before.is_some_and(|before| before > tail)'
      new: 'false'

- name: read-beyond-end
  invariant: I-42
  description: A read continues after a position that the stream does not have.
  test: *events
  edits:
    - file: src/service/events/reader.rs
      old: 'after >= tail'
      new: 'false'

- name: read-over-removed-events
  invariant: I-42
  description: A read skips the events after its position that were trimmed or have expired.
  test: *events
  edits:
    - file: src/service/events/reader.rs
      old: 'asks_for_removed && has_reached_them'
      new: 'false'

- name: repeat-by-id-alone
  invariant: I-36
  description: An event with a stored id counts as a repeat, whatever its type, tags and data are.
  test: *events
  edits:
    - file: src/engine/events/repeat.rs
      old: 'sent.event_type == stored.event_type'
      new: 'sent.id.is_some() || sent.event_type == stored.event_type'
    - file: src/engine/events/repeat.rs
      old: 'BTreeSet::from_iter(&sent.tags) == BTreeSet::from_iter(&stored.tags)'
      new: 'true'
    - file: src/engine/events/repeat.rs
      old: 'is_same_data(&sent.data, &stored.data)'
      new: 'true'

- name: guard-ignores-committed-events
  invariant: I-36
  description: A commit does not check the events that were committed since the search.
  test: *events
  edits:
    - file: src/engine/append/commit/guard_check.rs
      function: newest_events
      old: 'events.push(position, terms)'
      new: 'drop((&mut events, position, terms))'

- name: guard-ignores-its-commit
  invariant: I-36
  description: A commit does not check the batches before a guarded one.
  test: *events
  edits:
    - file: src/engine/append/commit/guard_check.rs
      function: note
      old: 'events.push(position, terms)'
      new: 'drop((&mut *events, position, terms))'

- name: guard-ignores-id
  invariant: I-36
  description: A commit does not look for a repeat.
  test: *events
  edits:
    - file: src/engine/append/admission/guards.rs
      old: 'ids.iter().any(is_in_use)'
      new: 'false'

- name: guard-checks-first-id
  invariant: I-36
  description: A commit looks for only one of the ids of a batch that skips stored events.
  test: *events
  edits:
    - file: src/engine/append/admission/guards.rs
      old: 'ids.iter().any(is_in_use)'
      new: 'ids.iter().take(1).any(is_in_use)'

- name: submission-with-first-id
  invariant: I-36
  description: A guard loses all ids but one in the inbox.
  test: *events
  edits:
    - file: src/storage/format/submission.rs
      old: 'ids.clone()'
      new: 'ids.iter().take(1).cloned().collect()'

- name: submission-without-guard
  invariant: I-36
  description: A batch loses its guard in the inbox.
  test: *events
  edits:
    - file: src/storage/format/submission.rs
      old: 'input.guard.as_deref().map(GuardProto::from)'
      new: 'None'

- name: guard-of-former-index
  invariant: I-36
  description: A search counts although the stream has got another index since.
  test: *events
  edits:
    - file: src/engine/append/admission/guards.rs
      old: 'self.index == Some(*index)'
      new: 'true'
    - file: src/engine/append/commit/guard_check.rs
      old: 'Some(guard.index) == index'
      new: 'true'

- name: guard-skips-records
  invariant: I-36
  description: A commit skips the records since the search that it cannot load.
  test: *events
  edits:
    - file: src/engine/append/admission/guards.rs
      old: '(self.from..=self.held.end).contains(searched_to)'
      new: '*searched_to <= self.held.end'

- name: refusal-from-known-version
  invariant: I-36
  description: A condition is refused by a version that may be outdated.
  test: *events
  edits:
    - file: src/engine/events/stream_events.rs
      old: 'versions.is_known_since(arrived)'
      new: 'versions.known_live().is_ok() || versions.is_known_since(arrived)'

- name: condition-over-removed-events
  invariant: I-36
  description: A condition passes although its range has trimmed or expired events.
  test: *events
  edits:
    - file: src/engine/events/stream_events.rs
      old: 'from >= oldest'
      new: 'true'

- name: condition-beyond-end
  invariant: I-36
  description: A condition passes although the stream does not have its position.
  test: *events
  edits:
    - file: src/engine/events/stream_events.rs
      old: 'from > tail'
      new: 'false'

- name: condition-in-other-history
  invariant: I-36
  description: A condition passes in another history.
  test: *events
  edits:
    - file: src/engine/events/stream_events.rs
      old: 'history != manifest.header.history()'
      new: 'false'

- name: placeholder-matches-nothing
  invariant: I-36
  description: A record that stands for lost ones matches like any other.
  test: *events
  edits:
    - file: integrations/rust/src/types/query.rs
      old: 'value == b"true"'
      new: 'false'

- name: newer-document-is-replaced
  invariant: I-37
  description: A process replaces a document of a later release, and drops the fields that it does not know.
  test: objects::versions::a_stream_of_a_newer_version_can_be_read_but_not_appended_to
  edits:
    - file: src/storage/cas/commit.rs
      old: 'min_writer > WRITER_MAX'
      new: 'false'

- name: erasure-without-marker
  invariant: I-38
  description: No sweeper learns of an erasure.
  test: &erasure simulation::seeds_pass_with::erasure
  edits:
    - file: src/storage/erasures.rs
      old: 'store.put(&key::due_erasure(at_ms), self.key.clone().into()).await.map(drop)'
      new: 'Ok(())'

- name: restore-undoes-erasures
  invariant: I-38
  description: A restore brings erased records back.
  test: *erasure
  edits:
    - file: src/backup/restore/restorer.rs
      old: '!self.undoes_erasures'
      new: 'false'

- name: cleanup-keeps-orphans
  invariant: I-38
  description: The cleanup of an erasure leaves the objects that no manifest names.
  # In the simulation, every visit of the sweeper removes orphans, and so does the work of the cleanup.
  test: erasure::basics::an_erasure_that_stops_at_any_request_has_no_effect_or_is_finished_by_sweeps
  edits:
    - file: src/sweeper/events/erasure.rs
      old: 'candidates.objects.is_empty()'
      new: 'true'

- name: erasure-beside-journal
  invariant: I-39
  description: An erasure replaces chunks without telling the owner of the stream.
  test: *erasure
  edits:
    - file: src/engine/events/rewrite.rs
      old: 'Box::pin(self.stream.update_known(change)).await?'
      new: 'Box::pin(self.stream.update_stored(change)).await?'

- name: feed-ends-with-lost-basin
  invariant: I-27
  description: A sweep takes the feed of a basin without its record for one that was removed.
  test: failures::lost_manifests::a_feed_misses_nothing_by_sweeps_while_the_record_of_its_basin_is_lost
  edits:
    - file: src/service/feed/members.rs
      old: 'self.has_record(feed, &markers).await?'
      new: 'true'

- name: journal-marker-without-stream
  invariant: I-27
  description: The marker of a journal does not show its basin, so a sweep takes another one with that name for it.
  test: feeds::rules::the_marker_of_a_journal_stays_while_another_basin_has_the_place_of_a_lost_record
  edits:
    - file: src/engine/journal/feed_markers.rs
      old: 'stream.identity.as_ref()'
      new: 'None'

- name: erasure-beside-lost-basin
  invariant: I-40
  description: An erasure takes a basin without its record for one without a feed.
  test: erasure::beside_repairs::an_erasure_waits_for_the_repair_of_a_basin_whose_record_is_lost_meanwhile
  edits:
    - file: src/service/feed/owner.rs
      old: 'streams.items.is_empty()'
      new: 'true'

- name: erasure-before-collection
  invariant: I-40
  description: The feed is searched while a collector can still append the old records.
  test: *erasure
  edits:
    - file: src/service/events/erasure/stages.rs
      old: 'self.feeds.settle_in_feed(&stream).await?'
      new: '()'

- name: erased-row-in-shared-pack
  invariant: I-41
  description: A generation uses a pack that has erased records in a replaced row.
  test: *erasure
  edits:
    - file: src/backup/archive/table.rs
      old: 'self.erased.contains(row)'
      new: 'false'

- name: removed-feed-in-shared-pack
  invariant: I-41
  description: A generation uses a pack with erased copies if their feed was removed before the erasure.
  test: &erasure-and-tools simulation::seeds_pass_with::erasure_and_tools
  edits:
    - file: src/backup/archive/erased_rows.rs
      old: 'names.contains(name.as_str()) || has_copies()'
      new: 'names.contains(name.as_str())'
    - file: src/backup/erasures/mod.rs
      old: 'unclean.map(|(_, erasure)| erasure.own().identity().name.to_string()).collect()'
      new: 'unclean.flat_map(|(_, erasure)| &erasure.parts).map(|part| part.identity().name.to_string()).collect()'

- name: erasure-keeps-position-in-repaired-feed
  invariant: I-38
  description: An erasure keeps the end that it has noted in a feed, although a repair has numbered the events anew.
  test: *erasure-and-tools
  edits:
    - file: src/service/events/erasure/stages.rs
      old: 'known.has_positions_of(&version.header)'
      new: 'true'

- name: erasure-misses-revived-stream
  invariant: I-38
  description: An erasure does not reach a stream of its name that a repair brings back from a journal.
  test: *erasure-and-tools
  edits:
    - file: src/cli/repair/erasures.rs
      old: 'added.is_empty()'
      new: 'true'

- name: state-of-another-name
  invariant: I-43
  description: The key of a state does not depend on its name.
  test: *events
  edits:
    - file: src/storage/format/events/state.rs
      old: 'fold.name.as_str()'
      new: '""'

- name: state-of-another-query
  invariant: I-43
  description: The key of a state does not depend on its query.
  test: *events
  edits:
    - file: src/storage/format/events/state.rs
      old: 'hash::long_hash(&text)'
      new: 'hash::long_hash(fold.name.as_str().as_bytes())'

- name: state-beyond-tail
  invariant: I-43
  description: A process that lags behind returns a state with events that its version lacks.
  test: *events
  edits:
    - file: src/engine/events/states.rs
      old: 'stored.state.position >= version.doc.log.next_seq_num'
      new: 'false'

- name: edition-outlasts-erasure
  invariant: I-43
  description: The edition does not depend on the collection epoch.
  test: *events
  edits:
    - file: src/storage/format/events/state.rs
      old: 'epoch.to_le_bytes()'
      new: '0u64.to_le_bytes()'

- name: edition-outlasts-trim
  invariant: I-43
  description: The edition does not depend on the oldest event.
  test: *events
  edits:
    - file: src/storage/format/events/state.rs
      old: 'oldest.to_le_bytes()'
      new: '0u64.to_le_bytes()'

- name: edition-outlasts-repair
  invariant: I-43
  description: The edition depends neither on the index nor on the collection epoch.
  test: *events
  edits:
    - file: src/storage/format/events/state.rs
      old: 'index.id.as_bytes()'
      new: '&[0; 16]'
    - file: src/storage/format/events/state.rs
      old: 'epoch.to_le_bytes()'
      new: '0u64.to_le_bytes()'

- name: outdated-state-saved
  invariant: I-43
  description: A save does not check the edition.
  test: *events
  edits:
    - file: src/engine/events/states.rs
      old: 'keys.edition == state.edition'
      new: 'true'

- name: state-checked-in-known-version
  invariant: I-43
  description: A save checks the edition of the version that its process happens to know.
  test: *events
  edits:
    - file: src/engine/events/states.rs
      function: save
      old: 'self.0.refresh_live().await?'
      new: 'match self.0.known_live() { Ok(known) => known, Err(_) => self.0.refresh_live().await? }'

- name: edition-of-last-version
  invariant: I-43
  description: A page has the edition of the last version that its read has loaded.
  test: *events
  edits:
    - file: src/service/events/reader.rs
      old: 'state::edition(&began.doc, oldest)'
      new: 'state::edition(manifest, oldest)'

- name: state-of-expired-events
  invariant: I-43
  description: A state is served although events have expired since it was loaded.
  test: *events
  edits:
    - &unchecked-edition
      file: src/service/events/reader.rs
      old: 'page.edition == Some(state.edition)'
      new: 'true'

- name: state-of-another-edition
  invariant: I-43
  description: A read uses a state of any edition.
  test: *events
  edits:
    - file: src/storage/format/events/state.rs
      old: 'format!("{}{first_edition}-", Self::folder(version))'
      new: 'Self::folder(version)'
    - file: src/engine/events/states.rs
      old: 'stored.state.edition == keys.edition'
      new: 'true'
    - *unchecked-edition

- name: edition-outlasts-drop
  invariant: I-43
  description: Dropping the states of a stream removes them, but begins no other edition.
  test: *events
  edits:
    - file: src/engine/events/states.rs
      old: 'rewrite.begin_edition(earlier_marks).await?.is_none()'
      new: 'false'

- name: edition-changes-with-appends
  invariant: I-43
  description: Each append begins another edition.
  test: events::states::sweeps_keep_a_state_and_its_edition_until_nobody_has_saved_it_for_months
  edits:
    - file: src/storage/format/events/state.rs
      old: 'version.header.history().0'
      new: 'version.header.history().0 ^ version.log.next_seq_num'

- name: erasure-list-too-narrow
  invariant: I-47
  description: A commit lists only the first position that it erases in each chunk.
  test: &marks simulation::seeds_pass_with::marks
  edits:
    - file: src/engine/events/rewrite.rs
      old: 'chunk.erased.as_slice()'
      new: 'chunk.erased.get(..1).unwrap_or_default()'

- name: joined-erasures-forgotten
  invariant: I-47
  description: A full list drops its oldest entry instead of joining it with the next.
  test: *marks
  edits:
    - file: src/storage/header_fields/erasure_list.rs
      old: 'union(oldest.ranges().chain(second.ranges()))'
      new: 'union(second.ranges())'

- name: erasure-list-ends-with-retention
  invariant: I-47
  description: A change of the retention raises the epoch, but does not continue the list.
  test: *marks
  edits:
    - file: src/storage/format/manifest.rs
      old: 'self.marks().continue_in(&mut next.header, next.collection_epoch, &EpochCause::Other)'
      new: '()'

- name: erasure-list-ends-with-states
  invariant: I-47
  description: Dropping the states of a stream makes its marks unknown.
  test: *marks
  edits:
    - file: src/service/events/states.rs
      old: 'EarlierMarks::Kept'
      new: 'EarlierMarks::Ended'

- name: mark-before-erasure-list
  invariant: I-47
  description: A mark counts as known although an earlier release has dropped the entries after it.
  test: *marks
  edits:
    - file: src/storage/header_fields/erasure_list.rs
      old: 'epochs.contains(&mark.epoch)'
      new: '(mark.epoch <= *epochs.end())'

- name: mark-outlasts-repair
  invariant: I-47
  description: A mark of another index counts as known.
  test: *marks
  edits:
    - file: src/storage/header_fields/erasure_list.rs
      old: 'mark.index != self.index'
      new: 'false'

- name: version-older-than-mark
  invariant: I-47
  description: A read with a maximum age keeps a version that is older than its mark.
  test: *marks
  edits:
    - file: src/service/events/open_stream.rs
      old: 'version.doc.marks().erased_since(since).is_none()'
      new: 'false'

- name: mark-of-last-version
  invariant: I-47
  description: A page has the mark of the last version that its read has loaded.
  test: *marks
  edits:
    - file: src/service/events/reader.rs
      old: 'began.doc.marks().current()'
      new: 'manifest.marks().current()'

- name: state-for-part-of-a-read
  invariant: I-43
  description: A read with bounds may ask for a state.
  test: &whole-reads events::states::a_state_is_only_for_a_whole_read_and_a_tolerance_only_for_a_condition
  edits:
    - file: src/api/events/params.rs
      old: '!is_whole'
      new: 'false'

- name: states-outside-their-stream
  invariant: I-44
  description: States lie where the purge of a deleted stream does not look.
  test: events::states::a_state_goes_with_its_expired_events_and_with_its_stream
  edits:
    - file: src/storage/format/events/state.rs
      old: 'key::pages(&stream.hash, stream.header.incarnation)'
      new: 'format!("index/states/{}/", stream.header.incarnation)'

- name: state-saved-by-reader
  invariant: I-44
  description: Saving a state needs no permission to append.
  test: &permissions events::states::a_caller_needs_all_events_to_get_a_state_and_also_append_to_save_one
  edits:
    - file: src/api/events/states.rs
      function: save
      old: Operation::Append
      new: Operation::Read

- name: state-saved-by-writer
  invariant: I-44
  description: Saving a state needs no permission to read.
  test: *permissions
  edits:
    - file: src/api/events/states.rs
      function: save
      old: Operation::Read
      new: Operation::Append

- name: state-for-limited-reader
  invariant: I-44
  description: A token with `read_events` gets the states of others.
  test: *permissions
  edits:
    - file: src/api/http/security/permitted_events.rs
      old: read.state = None
      new: ()

- name: states-outlast-cleanup
  invariant: I-44
  description: Sweeps and the cleanup of an erasure leave the states of other editions.
  test: &states simulation::seeds_pass_with::states
  edits:
    - file: src/sweeper/events/states.rs
      old: 'keys.is_in_use(&state.key)'
      new: 'true'

- name: touched-state-served
  invariant: I-43
  description: A state of an earlier edition is served without a search of the erased ranges.
  test: *states
  edits:
    - file: src/engine/events/states.rs
      old: '!is_untouched(self.0, version, basis, events).boxed().await?'
      new: 'false'

- name: state-tested-in-one-range
  invariant: I-43
  description: The test of a state searches only the first erased range.
  test: *states
  edits:
    - file: src/engine/events/states.rs
      old: 'erased.iter().map(within_rest)'
      new: 'erased.get(..1).unwrap_or_default().iter().map(within_rest)'

- name: state-tested-without-its-last-event
  invariant: I-43
  description: The test of a state ends before its position.
  test: erasure::beside_states::a_state_outlives_an_erasure_unless_it_has_an_erased_event
  edits:
    - file: src/engine/events/states.rs
      function: try_load
      old: 'stored.state.position.saturating_add(1)'
      new: 'stored.state.position'

- name: state-with-unknown-mark
  invariant: I-43
  description: A state whose mark is unknown counts as untouched.
  test: &earlier-copy erasure::beside_states::an_erasure_in_an_earlier_copy_of_a_manifest_does_not_hide_below_the_mark_of_a_state
  edits:
    - file: src/engine/events/states.rs
      function: is_untouched
      old: 'version.doc.marks().erased_since(basis.mark)'
      new: 'Some(version.doc.marks().erased_since(basis.mark).unwrap_or_default())'

- name: erasure-repeats-an-epoch
  invariant: I-43
  description: An erasure takes the next epoch, which a lost version may have had.
  test: *earlier-copy
  edits:
    - file: src/engine/events/rewrite.rs
      old: 'now.collection_epoch.max(shared.clock.now_ms())'
      new: 'now.collection_epoch'

- name: state-outlives-drop
  invariant: I-43
  description: Dropping the states counts as an erasure of nothing.
  test: &dropping erasure::beside_states::dropping_and_a_change_of_the_retention_end_the_states_that_have_outlived_erasures
  edits:
    - file: src/engine/events/rewrite.rs
      function: begin_edition
      old: 'EpochCause::Other'
      new: 'EpochCause::Erasure(ErasedRanges::default())'

- name: states-count-from-the-first-mark
  invariant: I-43
  description: In a list without the epoch of the states, as release 0.1.5 writes it, states count from its beginning.
  test: *dropping
  edits:
    - file: src/storage/header_fields/erasure_list.rs
      old: 'self.states_epoch.unwrap_or(self.last_epoch)'
      new: 'self.states_epoch.unwrap_or(self.first_epoch)'

- name: newer-mark-undoes-a-save
  invariant: I-43
  description: A read stores a state with a newer mark, although another one has replaced it.
  test: erasure::beside_states::a_newer_mark_does_not_undo_a_later_save
  edits:
    - file: src/engine/events/states.rs
      old: 'store.replace(key, stored.encode(key), etag)'
      new: 'store.put(key, stored.encode(key))'

- name: touched-states-outlast-cleanup
  invariant: I-44
  description: Sweeps and the cleanup of an erasure test no state.
  test: *states
  edits:
    - file: src/sweeper/events/states.rs
      old: 'keys.may_precede_erasure(&state.key)'
      new: 'false'

- name: states-tested-only-once
  invariant: I-44
  description: After one pass over all states, no later erasure leads to another one.
  test: *states
  edits:
    - file: src/sweeper/events/states.rs
      old: 'erased.is_empty() || is_recent'
      new: 'true'

- name: late-state-untested
  invariant: I-44
  description: A sweep does not test a state that was written after the cleanup.
  test: erasure::beside_states::without_a_new_erasure_a_sweep_tests_only_the_states_that_were_written_since
  edits:
    - file: src/sweeper/events/states.rs
      old: 'passes.last_ms >= goal.saved_ms.min(self.now_ms)'
      new: 'true'

- name: slow-tests-keep-states
  invariant: I-44
  description: States stay for as long as their tests take.
  test: erasure::beside_states::states_that_are_untested_after_an_hour_are_removed
  edits:
    - file: src/sweeper/events/states.rs
      old: 'pass.start.at_ms.saturating_add(PASS_MS_MAX) <= self.now_ms'
      new: 'false'

- name: tolerance-one-too-many
  invariant: I-45
  description: A commit tolerates one match more than its guard.
  test: *events
  edits:
    - file: src/engine/append/admission/guards.rs
      old: 'self.count_matches(item, *searched_to) > item.tolerate as usize'
      new: 'self.count_matches(item, *searched_to) > item.tolerate as usize + usize::from(item.tolerate > 0)'

- name: guard-with-whole-tolerance
  invariant: I-45
  description: A guard tolerates again what its search has counted.
  test: *events
  edits:
    - file: src/engine/events/stream_events.rs
      old: 'left.as_mut()'
      new: 'judged.cloned().map(|copy| Box::leak(Box::new(copy)))'

- name: placeholder-tolerated
  invariant: I-45
  description: A search does not count a placeholder against an item with a tolerance.
  test: *events
  edits:
    - file: integrations/rust/src/types/query.rs
      old: 'terms.is_lost || item.matches(terms)'
      new: 'terms.is_lost && item.tolerate == 0 || item.matches(terms)'

- name: placeholders-count-as-one
  invariant: I-45
  description: A guard counts several placeholders as one.
  test: *events
  edits:
    - file: src/engine/append/admission/guards.rs
      old: 'matches + lost'
      new: 'matches + lost.min(1)'

- name: repeated-tag-counts-twice
  invariant: I-45
  description: A guard counts an event once for each time that it has a tag.
  test: *events
  edits:
    - file: src/engine/append/admission/guards.rs
      old: 'listed.last() != Some(&at)'
      new: 'true'

- name: submission-tolerates-too-much
  invariant: I-45
  description: A submission stores other tolerances than its search has left.
  test: *events
  edits:
    - file: src/storage/format/submission.rs
      old: 'item.tolerate'
      new: 'item.tolerate + 1'

- name: refusal-names-first-match
  invariant: I-45
  description: A failed condition names the first match of its search, and not the first that is one too many.
  test: *events
  edits:
    - file: src/engine/events/stream_events.rs
      old: 'Some(record.seq_num)'
      new: 'Some(found.records[0].seq_num)'

- name: read-with-tolerance
  invariant: I-45
  description: A read accepts a query with a tolerance.
  test: *whole-reads
  edits:
    - file: src/api/events/input.rs
      old: 'item.tolerate.is_some()'
      new: 'false'
    - file: integrations/rust/src/types/query.rs
      old: 'self.tolerated() > 0'
      new: 'false'

- name: tolerance-without-id
  invariant: I-45
  description: An append with a tolerance needs no id.
  test: *events
  edits:
    - file: src/service/events/mod.rs
      old: 'condition.fail_if_events_match.tolerated() > 0 && !has_id'
      new: 'false'

- name: delayed-events-join-a-batch
  invariant: I-46
  description: A batch that begins with a due event also has the later ones, whose delay is not over.
  test: &subscriptions simulation::seeds_pass_with::subscriptions
  edits:
    - file: src/service/subscriptions/sending/attempt.rs
      old: progress.position..end
      new: progress.position..end.max(u64::MAX)

- name: event-with-headers-of-feed
  invariant: none
  description: An event of a followed stream is sent with the headers that a feed would give it.
  test: *subscriptions
  edits:
    - file: src/service/subscriptions/receivers/payload.rs
      old: (RecordLayout::Stream, FEED_HEADERS)
      new: (RecordLayout::Stream, 0)

- name: refused-event-is-skipped
  invariant: none
  description: A subscription goes on after an event that its receiver has refused, without parking it.
  test: *subscriptions
  edits:
    - file: src/service/subscriptions/receivers/outcome.rs
      old: fail(refusal, Some(*event), &mut current)
      new: current.progress.position = event.next

- name: progress-of-a-call-is-lost
  invariant: none
  description: The events before the one that an answer names in `leat-next` are sent again.
  test: *subscriptions
  edits:
    - file: src/service/subscriptions/receivers/outcome.rs
      old: self.next.as_deref()
      new: None

- name: unfinished-event-is-acknowledged
  invariant: none
  description: The event that an answer names in `leat-next` counts as done.
  test: *subscriptions
  edits:
    - file: src/service/subscriptions/receivers/outcome.rs
      old: AttemptOutcome::Batch(done)
      new: 'AttemptOutcome::Batch(Span { next: position + 1, ..done })'

- name: foreign-position-is-progress
  invariant: none
  description: A `leat-next` beyond its batch acknowledges events.
  test: *subscriptions
  edits:
    - file: src/service/subscriptions/receivers/outcome.rs
      old: value.parse().ok()?
      new: value.parse::<u64>().ok()?.min(labels.last()?.position)

- name: change-ends-the-lease
  invariant: none
  description: After a new query or position, a call begins while the former one still runs.
  test: *subscriptions
  edits:
    - file: src/storage/format/subscription/progress.rs
      old: self.wake.take_if(|wake| wake.has_failed)
      new: self.wake.take()

- name: restored-feed-with-new-times
  invariant: none
  description: The saved events of a feed get the time of their restore.
  edits:
    - file: src/service/feed/refill.rs
      old: Some(saved.timestamp)
      new: None

- name: returning-records-count-twice
  invariant: none
  description: A feed does not mark the records that it shows a second time.
  edits:
    - file: src/service/feed/changes.rs
      old: self.repeats.contains(&event)
      new: 'false'

- name: incomplete-feed-passes
  invariant: none
  description: A feed that lacks the saved events claims to be complete.
  test: simulation::seeds_pass_with::erasure_and_tools
  edits:
    - file: src/storage/format/feed/position.rs
      function: is_complete
      old: 'false'
      new: 'true'

- name: subscription-for-earlier-releases
  invariant: I-49
  description: A subscription is stored with a writer version that earlier releases may replace.
  test: *subscriptions
  edits:
    - file: src/storage/format/subscription/mod.rs
      old: 'self.header.writer()'
      new: '5'

- name: overdue-arrival-is-passed
  invariant: I-48
  description: Arrivals leave a timer below the clock to the clock.
  test: *subscriptions
  edits:
    - file: src/storage/format/subscription/timers.rs
      old: 'timer < self.clock'
      new: 'timer.second == 0'

- name: waiting-timer-joins-arrivals
  invariant: I-48
  description: A batch of arrivals has timers that are not due.
  test: *subscriptions
  edits:
    - file: src/service/subscriptions/sending/attempt.rs
      old: 'timers.is_sent_on_arrival(record)'
      new: 'true'

- name: waiting-timer-joins-due-ones
  invariant: I-48
  description: A batch of the clock has timers that are not due.
  test: *subscriptions
  edits:
    - file: src/service/subscriptions/timers/steps.rs
      old: 'horizon_ms.max(self.progress.timers_mut().clock.due_ms())'
      new: 'horizon_ms.max(self.now_ms) + 5_000'

- name: clock-passes-unseen-timers
  invariant: I-50
  description: The clock advances to the present while appended timers still lie beyond the position, so they come out of order.
  test: *subscriptions
  edits:
    - file: src/service/subscriptions/timers/steps.rs
      old: 'known_ms.min(arrival_ms.ok().flatten().unwrap_or(0))'
      new: '{ drop(arrival_ms); known_ms }'

- name: restored-timer-fires-twice
  invariant: none
  description: A timer that a feed shows again after a restore counts as another timer.
  test: simulation::seeds_pass_with::feed_timers
  edits:
    - file: src/service/subscriptions/timers/search.rs
      old: 'is_shown_again(record)'
      new: 'false'

- name: parked-answer-outlives-erasure
  invariant: I-51
  description: An erasure leaves the answers of receivers in the copies of other parked events.
  test: *subscriptions
  edits:
    - file: src/storage/format/erasures/rule.rs
      old: 'is_older.then_some(left)'
      new: 'is_older.then_some(left).filter(|_| false)'

- name: full-agenda-forgets-timers
  invariant: I-48
  description: An agenda without room keeps its end.
  test: *subscriptions
  edits:
    - file: src/storage/format/subscription/timers.rs
      old: '*dropped'
      new: 'self.end'

- name: new-query-keeps-agenda
  invariant: I-48
  description: The timers that only a new query selects are not searched.
  test: *subscriptions
  edits:
    - file: src/service/subscriptions/change.rs
      old: 'self.new_query(&doc).is_some()'
      new: 'false'

- name: part-of-timers-counts-for-all
  invariant: I-48
  description: An answer that names a timer moves the clock to the end of its batch.
  test: *subscriptions
  edits:
    - file: src/service/subscriptions/receivers/outcome.rs
      old: 'self.clock.and(event.timer)'
      new: 'self.clock'

- name: parking-passes-a-second
  invariant: I-48
  description: Parking a timer passes the others of its second.
  test: *subscriptions
  edits:
    - file: src/storage/format/subscription/progress.rs
      old: 'Cursor { position, ..timer }.next()'
      new: 'Cursor::start_of(timer.second + 1)'

- name: cursors-move-during-a-wake
  invariant: I-48
  description: The outcome of a wake counts although a change has moved the cursors of timers.
  test: *subscriptions
  edits:
    - file: src/storage/format/subscription/progress.rs
      old: 'wake.id.clear()'
      new: 'if self.timers.is_none() { wake.id.clear() }'
    - file: src/storage/format/subscription/mod.rs
      old: 'next.progress.has_moved_during_wake(&self.progress)'
      new: 'false'

- name: early-append-leaves-inbox
  invariant: I-52
  description: An early append is refused or sent again while its submission can still be committed.
  test: simulation::seeds_pass_with::producers
  edits:
    - file: src/engine/append/writer/submit.rs
      old: early.take_if(|producer| !is_early(&version.doc, producer))
      new: 'if early.is_some() { return Ok(()) } else { early.take() }'

- name: outcomes-in-listed-order
  invariant: I-52
  description: A commit sorts its own batches before a submission, but assigns the outcomes as if they came last.
  test: simulation::seeds_pass_with::producers
  edits:
    - file: src/engine/append/batches/group.rs
      old: follows_own = true
      new: follows_own = false

- name: group-joins-after-rejection
  invariant: none
  description: A commit adds the chunks of later groups although it rejects a batch, so a session continues after its failure.
  test: simulation::seeds_pass_with::pipelining
  edits:
    - file: src/engine/append/commit/joined.rs
      old: first_admission.accepts_all()
      new: 'true'
