//! Fences off the writers of a lost stream, before a restore takes its name.
//!
//! A server does not look at the manifest of a stream while it appends in its journal or in the express store, nor at
//! the record of a basin whose stream it finds. So it would go on acknowledging appends to the lost stream, which no
//! reader sees after the restore (I-30).
//!
//! The lost manifest was what named the stream's journal, so the restore ends all journals. It also sets aside and
//! removes the stream's versions in the express store. If either has newer records that `leat repair` could still save,
//! the stream is not restored. Ending a journal loses no records, so these steps can run again after a crash. If the
//! manifest changes meanwhile, the caller gets [`Vacancy::Changed`] and starts over.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};

use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::{Mutex, OnceCell};

use crate::backup::restore::job::Job;
use crate::backup::{Error, Mode, Result};
use crate::engine::Engine;
use crate::service::walk::{self, Container};
use crate::storage::damage::damaged::set_aside;
use crate::storage::damage::journal_survey::{self, READS_AT_ONCE, Survey};
use crate::storage::damage::lost_stream::LostStream;
use crate::storage::damage::unusable_manifest::UnusableManifest;
use crate::storage::format::identity::Identity;
use crate::storage::format::journal::{Content, Entry};
use crate::storage::format::manifest::{LogState, Manifest};
use crate::storage::key::{self, StreamKind};
use crate::store::{Store, list_all};
use crate::types::id::{Incarnation, StreamHash};

/// For each stream in a journal, the entry with its newest records.
type NewestEntries = BTreeMap<StreamHash, u64>;

/// What one restore has found out about the journals, basins and buckets of its store.
#[derive(Default)]
pub(super) struct Takeover {
    /// What [`walk::unowned_catalogs`] has found.
    unowned_basins: OnceCell<(Vec<Incarnation>, usize)>,
    unowned_buckets: OnceCell<(Vec<Incarnation>, usize)>,
    /// What [`walk::incarnations`] has found.
    containers: OnceCell<(HashSet<Incarnation>, usize)>,
    /// Number of the searches for journals that have begun.
    searches: AtomicU64,
    journals: Mutex<EndedJournals>,
}

#[derive(Default)]
struct EndedJournals {
    /// Number of the last complete search.
    last_search: u64,
    /// The streams in each journal. A journal whose records are all in manifests has none here.
    streams: BTreeMap<Incarnation, NewestEntries>,
}

/// Whether a name without a live stream may get a restored one.
pub(super) enum Vacancy {
    /// The name is free. `has_remains` says that chunks of the lost stream stay for a repair.
    Free { has_remains: bool },
    /// The lost stream has newer records than the backup, and the restore would destroy them.
    HasNewerRecords,
    /// The stream is still there, in a basin or bucket that has lost its record.
    HasLostContainer,
    /// The manifest of the name has changed, and must be loaded again.
    Changed,
}

impl Takeover {
    /// Fails if a basin or bucket has lost its record, and its streams are still there.
    pub(super) async fn check_container(
        &self,
        target: &Engine,
        saved: &Container,
        current: Option<&Container>,
    ) -> Result<()> {
        let store = &**target.store();
        let id = saved.header().incarnation;
        if current.is_some_and(|current| current.header().incarnation == id) {
            return Ok(());
        }
        let kind = saved.kind();
        let found = if kind == StreamKind::S2 {
            &self.unowned_basins
        } else {
            &self.unowned_buckets
        };
        let (unowned, damaged) = found
            .get_or_try_init(|| Box::pin(walk::unowned_catalogs(store, kind)))
            .await?;
        if unowned.contains(&id) || current.is_none() && unowned.len() > *damaged {
            return Err(Error::Refused(format!(
                "{} may have lost only its record, because the store has streams without one: run `leat repair` first",
                saved.name()
            )));
        }
        Ok(())
    }

    /// Stops all appends to the saved stream under its `former` identity, in an earlier basin or bucket of the same name, if it has
    /// lost its manifest there. A server may not know that the name of the basin or bucket has a new record.
    pub(super) async fn vacate_former(
        &self,
        target: &Engine,
        former: &Identity,
        saved: &Manifest,
        mode: Mode,
    ) -> Result<Vacancy> {
        let store = &**target.store();
        let free = Ok(Vacancy::Free { has_remains: false });
        let found = UnusableManifest::load(store, former).await?;
        let is_tombstone = found
            .intact
            .as_ref()
            .is_some_and(|manifest| !manifest.header.is_live());
        if found.object.is_some() && !is_tombstone {
            let (owned, _damaged) = self
                .containers
                .get_or_try_init(|| Box::pin(walk::incarnations(store)))
                .await?;
            return if owned.contains(&former.container) {
                free
            } else {
                Ok(Vacancy::HasLostContainer)
            };
        }
        let was_deleted = found
            .intact
            .is_some_and(|tombstone| !tombstone.header.was_lost_since(&saved.header));
        if mode == Mode::DryRun || was_deleted {
            return free;
        }
        self.end_journals(target, Mode::Apply).await?;
        for key in found.in_express {
            if let Some(object) = store.get(&key).await? {
                set_aside(store, &key, object.bytes).await?;
                store.delete(&key).await?;
            }
        }
        free
    }

    /// Stops all appends to an earlier stream of a name, if its manifest may have been lost. `current` is the tombstone of the
    /// name, which this call may replace.
    pub(super) async fn vacate(
        &self,
        target: &Engine,
        job: &Job,
        identity: &Identity,
        current: Option<&Manifest>,
        mode: Mode,
    ) -> Result<Vacancy> {
        let store = &**target.store();
        let saved = &job.saved;
        let hash = identity.hash();
        let may_be_lost = match current {
            // The saved stream may itself have taken the place of a lost one.
            _ if job.has_damage => true,
            Some(tombstone) => tombstone.header.was_lost_since(&saved.header),
            None if saved.hash == hash => true,
            None => {
                let entries = key::catalog_name(identity.container, &identity.name);
                !list_all(store, entries).await?.is_empty()
            }
        };
        if !may_be_lost {
            return Ok(Vacancy::Free { has_remains: false });
        }
        self.end_journals(target, mode).await?;
        let found = UnusableManifest::load(store, identity).await?;
        let found_header = found.intact.as_ref().map(|manifest| &manifest.header);
        if found_header != current.map(|manifest| &manifest.header) {
            return Ok(Vacancy::Changed);
        }
        let mut logs = self.in_journals(store, &hash).await?;
        for key in &found.in_express {
            let Some(object) = store.get(key).await? else {
                continue;
            };
            logs.extend(Manifest::decode_any(&object.bytes).map(|version| version.log));
            if mode == Mode::Apply {
                set_aside(store, key, object.bytes).await?;
            }
        }
        let is_newer = |log: &LogState| {
            let end = (log.last_arrival_ms, log.next_seq_num);
            let saved_end = (saved.log.last_arrival_ms, saved.log.next_seq_num);
            let is_of_listed_stream = found
                .entries
                .last()
                .is_some_and(|entry| entry.created_at_ms <= log.last_arrival_ms);
            end > saved_end && is_of_listed_stream
        };
        // Leave the name free if newer records survive: a repair can recover them only while the name has no manifest.
        if found.object.is_none() && logs.iter().any(is_newer) {
            return Ok(Vacancy::HasNewerRecords);
        }
        if mode == Mode::Apply && !found.in_express.is_empty() {
            found.end(&[], target.clock().now_ms()).await?;
            return Ok(Vacancy::Changed);
        }
        let lost = LostStream::find_among(store, identity, &found.entries, current).await?;
        Ok(Vacancy::Free {
            has_remains: lost.is_some(),
        })
    }

    /// Ends the journals that exist at the time of this call. Calls that wait for each other share one search.
    async fn end_journals(&self, target: &Engine, mode: Mode) -> Result<()> {
        let store = &**target.store();
        let begun = self.searches.load(Ordering::SeqCst);
        let mut ended = self.journals.lock().await;
        if ended.last_search > begun {
            return Ok(());
        }
        let search = self.searches.fetch_add(1, Ordering::SeqCst) + 1;
        let mut ids = journal_survey::ids(store).await?;
        ids.retain(|id| !ended.streams.contains_key(id));
        let end = move |id| async move {
            if mode == Mode::Apply {
                journal_survey::end(store, id, target.clock().now_ms()).await?;
            }
            let newest = Survey::of(store, id).await?.newest;
            let last = match newest.values().max() {
                Some(number) => journal_survey::entry(store, id, *number).await?,
                None => None,
            };
            // The sweeper empties the last entry of a journal once all its records are in manifests (I-22).
            let is_settled = matches!(last, Some(Entry { content: Content::Append(portions), .. }) if portions.is_empty());
            Ok::<_, Error>((
                id,
                if is_settled {
                    NewestEntries::new()
                } else {
                    newest
                },
            ))
        };
        let mut ends = stream::iter(ids).map(end).buffered(READS_AT_ONCE).boxed();
        while let Some((id, newest)) = ends.try_next().await? {
            ended.streams.insert(id, newest);
        }
        ended.last_search = search;
        Ok(())
    }

    /// The last state of a stream in each journal that has records of it.
    async fn in_journals(&self, store: &dyn Store, hash: &StreamHash) -> Result<Vec<LogState>> {
        let entries: Vec<_> = {
            let ended = self.journals.lock().await;
            ended
                .streams
                .iter()
                .filter_map(|(id, newest)| Some((*id, *newest.get(hash)?)))
                .collect()
        };
        let mut logs = Vec::new();
        for (id, number) in entries {
            let entry = journal_survey::entry(store, id, number).await?;
            logs.extend(entry.and_then(|entry| Some(entry.portion(hash)?.log.clone())));
        }
        Ok(logs)
    }
}
