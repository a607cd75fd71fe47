//! Commits a version of a stream, to its manifest or to a journal.
//!
//! Every change of a stream passes [`CommitLock::commit`], so the rules that hold for all commits are kept here. Before the
//! write come the markers by which the sweeper and the feed find the change (I-13, I-24). A crash after them leaves a marker
//! without a change, which is harmless. After the write, usage is counted and replaced objects are removed.
//!
//! The lock only keeps the tasks of one process from racing each other. Between processes the conditional PUT decides, and
//! the loser knows the current version when it returns. See `docs/design/commits.md`.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use metrics::counter;
use tokio::sync::MutexGuard;

use crate::engine::Shared;
use crate::engine::error::StorageResult;
use crate::engine::freshness::Ticket;
use crate::engine::objects::upload::discard;
use crate::engine::places;
use crate::engine::versions::attachment::{Base, Destination, keeps_journal};
use crate::engine::versions::commit_times::CommitTimes;
use crate::engine::versions::{Change, CommitOutcome, ManifestVersion, Purpose, Versions, due};
use crate::runtime::freeze::Stopwatch;
use crate::runtime::telemetry::{COMMITS, frequent};
use crate::storage::cas::commit::{Commit, Outcome};
use crate::storage::cas::conflict::Conflict;
use crate::storage::cas::document::Versioned;
use crate::storage::cas::header::State;
use crate::storage::format::{draft::Draft, manifest::Manifest};
use crate::store::{Trouble, watched};
use crate::types::time::Deadline;

/// The right to commit a stream, which one task of a process has at a time.
pub(crate) struct CommitLock<'a> {
    versions: &'a Versions,
    _guard: MutexGuard<'a, ()>,
}

/// What the store says about a commit.
struct WriteOutcome {
    attempt: CommitOutcome,
    /// The stream's version after the attempt, whoever has won. It is `None` if that version must be loaded first.
    current: Option<Arc<ManifestVersion>>,
}

impl<'a> CommitLock<'a> {
    pub(super) async fn acquire(versions: &'a Versions) -> Self {
        Self {
            versions,
            _guard: versions.committing.lock().await,
        }
    }

    /// Tries once to commit a version. Every change of a stream goes through here. An error that is not indefinite means that
    /// nothing was written.
    pub(crate) async fn commit(&self, change: Change<'_>) -> StorageResult<CommitOutcome> {
        let Change {
            purpose,
            base,
            next,
            deadline,
        } = change;
        let versions @ Versions {
            shared,
            identity,
            newest,
            journal,
            ..
        } = self.versions;
        let number = |version: &ManifestVersion| version.doc.header.version;
        if versions.known().as_deref().map(number) > base.map(number) {
            return Ok(CommitOutcome::Conflict(Conflict::Confirmed));
        }

        // Before: the place, the due marker (I-13), the times (I-32), the journal and the feed marker (I-24) of the next version.
        let live = base
            .map(|base| &base.doc)
            .filter(|base| base.header.is_live());
        if (purpose == Purpose::Append || live.is_none()) && shared.places.is_express(next) {
            next.set_express();
        }
        // A stream in the state `Deleting` keeps its marker, too. Otherwise each failed tombstone would leave a marker
        // that is due at once, and make the sweeper try again.
        let with_marker = base
            .map(|base| &base.doc)
            .filter(|base| base.header.state != State::Tombstone);
        versions
            .in_time(
                deadline,
                due::renew_marker(shared, identity, with_marker, next),
            )
            .await?;
        let may_advance = live.is_some_and(|base| !keeps_journal(purpose, base));
        let has_advanced = may_advance
            && versions
                .in_time(deadline, due::advance_visit(shared, next))
                .await?;
        let times = versions
            .in_time(deadline, CommitTimes::reach(shared, live, next, deadline))
            .await?;
        let destination = journal.destination(purpose, live, next);
        if let Some(at_ms) = times.changed_ms {
            Box::pin(versions.in_time(deadline, destination.mark(shared, next, at_ms))).await?;
        }

        let sent = Ticket::take();
        let age = Stopwatch::start(&shared.clock);
        let written = self.write(&destination, base, next, deadline).await;
        count(&destination, &written);
        let WriteOutcome { attempt, current } = written.inspect_err(|_| newest.doubt())?;

        // After: usage, objects that nothing names any more, and the known version.
        if attempt == CommitOutcome::Committed {
            versions.is_last_writer.store(true, Ordering::Relaxed);
            let committed = current.as_ref().map_or(&**next, |current| &current.doc);
            match destination {
                Destination::Journal(..) => shared.meter.count_newest_commit(committed),
                _ => shared.meter.count_change(live, committed),
            }
            times
                .committed(shared, identity.container, &versions.hash)
                .await;
        }
        if let Some(base) = live {
            match attempt {
                CommitOutcome::Committed => {
                    if has_advanced && base.has_marker() {
                        discard(shared, base.due.clone());
                    }
                    places::discard_replaced(shared, base, next);
                    versions.copies.committed(shared, base, next);
                }
                CommitOutcome::Conflict(Conflict::Confirmed) if has_advanced => {
                    discard(shared, next.due.clone());
                }
                // The sweeper writes a search marker of its own before it uploads.
                CommitOutcome::Conflict(Conflict::Unconfirmed)
                    if purpose != Purpose::Maintenance && names_uploads(base, next) =>
                {
                    due::leave_to_search(shared, identity, base.header.incarnation);
                }
                CommitOutcome::Conflict(_) => {}
            }
        }
        if current.is_some_and(|current| newest.offer(current)) {
            // This version is fresh only for calls that arrived before the PUT was sent. Another process may have committed
            // since.
            newest.freshness.answer(sent);
            newest.set_age(age);
            if attempt == CommitOutcome::Committed {
                journal.committed(destination);
            }
            return Ok(attempt);
        }
        newest.doubt();
        match Box::pin(versions.in_time(deadline, versions.load())).await {
            // The known version is still the base, by which the sweeper would take its uploads for unused.
            Err(error)
                if attempt == CommitOutcome::Conflict(Conflict::Unconfirmed)
                    && purpose == Purpose::Maintenance =>
            {
                tracing::debug!(%error, "loading the version after a conflict failed");
                return Err(Conflict::indefinite(versions.key()));
            }
            Err(error) if attempt != CommitOutcome::Committed => return Err(error),
            Err(error) => tracing::debug!(%error, "loading the version after a commit failed"),
            Ok(()) => {}
        }
        Ok(attempt)
    }

    /// Writes a version to the journal or to the manifest.
    async fn write(
        &self,
        destination: &Destination,
        base: Option<&ManifestVersion>,
        next: &mut Draft,
        deadline: Deadline,
    ) -> StorageResult<WriteOutcome> {
        let versions @ Versions {
            shared, journal, ..
        } = self.versions;
        let keeps_journal = matches!(destination, Destination::ManifestKeepingJournal);
        if let Some(base) = base.filter(|base| !keeps_journal && base.doc.journal.is_some()) {
            // No other process may append to the journal, and the next version must have all records from there (I-19).
            let released = shared
                .places
                .unless_moved(Some(base), journal.release(&base.doc, deadline));
            if versions.in_time(deadline, released).await? != Some(Base::Complete) {
                return Ok(WriteOutcome {
                    attempt: CommitOutcome::Conflict(Conflict::Confirmed),
                    current: None,
                });
            }
            if let Destination::Journal(own, addition) = destination {
                let current = journal
                    .append((own, addition.clone()), base, next, deadline)
                    .await?;
                let attempt = if current.is_some() {
                    CommitOutcome::Committed
                } else {
                    CommitOutcome::Conflict(Conflict::Confirmed)
                };
                return Ok(WriteOutcome { attempt, current });
            }
        }
        Box::pin(self.write_manifest(destination, base, next, deadline)).await
    }

    /// Replaces the manifest.
    async fn write_manifest(
        &self,
        destination: &Destination,
        base: Option<&ManifestVersion>,
        next: &Manifest,
        deadline: Deadline,
    ) -> StorageResult<WriteOutcome> {
        let versions @ Versions {
            identity,
            newest,
            journal,
            ..
        } = self.versions;
        versions.spare.clear();
        let Shared {
            store,
            places,
            options,
            ..
        } = &*versions.shared;
        let latency = places.latency(next.place);
        let sent = Ticket::take();
        let commit = Commit {
            id: identity,
            base,
            next,
            limits: &options.manifest_limits,
            deadline,
        };
        let (outcome, trouble) = watched(commit.send(&**store, latency)).await;
        Ok(match outcome? {
            Outcome::Committed(etag) => {
                // Pauses follow from this estimate, and must not stay long after the trouble has ended.
                if trouble == Trouble::None {
                    latency.observe(sent.taken);
                }
                // Only the owner knows the records that remain in its journal.
                let is_owner = || {
                    journal.is_own(next)
                        && versions.own_journal().is_some()
                        && !newest.is_in_doubt()
                };
                let keeps_journal = matches!(destination, Destination::ManifestKeepingJournal);
                let current = match etag {
                    Some(etag) if !keeps_journal || is_owner() => Some(Arc::new(Versioned {
                        doc: next.clone(),
                        etag,
                    })),
                    _ => None,
                };
                WriteOutcome {
                    attempt: CommitOutcome::Committed,
                    current,
                }
            }
            Outcome::Conflict(found) => {
                let base = base.map(|base| &base.doc);
                if let Some(base) = base {
                    newest.forget_if_lost(base, Some(&found.doc));
                }
                let conflict = Conflict::check(identity, base, next, &found.doc)?;
                let current = Some(Arc::new(versions.accept(found)))
                    .filter(|found| found.doc.journal.is_none());
                WriteOutcome {
                    attempt: CommitOutcome::Conflict(conflict),
                    current,
                }
            }
        })
    }
}

/// Whether `next` names a chunk, an index page or a side object that `base` does not.
fn names_uploads(base: &Manifest, next: &Manifest) -> bool {
    let ids = |version: &Manifest| -> HashSet<_> {
        let objects = version.refs().copied().chain(version.side_objects());
        objects.map(|object| object.id).collect()
    };
    !ids(next).is_subset(&ids(base))
}

/// Counts the outcome of a commit.
fn count(destination: &Destination, written: &StorageResult<WriteOutcome>) {
    let outcome = match written.as_ref().map(|written| written.attempt) {
        Ok(CommitOutcome::Committed) if matches!(destination, Destination::Journal(..)) => {
            return frequent::JOURNALED_COMMITS.with(|counter| counter.increment(1));
        }
        Ok(CommitOutcome::Committed) => "committed",
        Ok(CommitOutcome::Conflict(_)) => "conflict",
        Err(error) if error.is_indefinite() => "indefinite",
        Err(_) => "failed",
    };
    counter!(COMMITS, "outcome" => outcome).increment(1);
}
