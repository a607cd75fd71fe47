//! Begins or continues the next generation of a backup.
//!
//! A run first stores its generation as unfinished. That document is its checkpoint after a crash, and tells a
//! concurrent pruning which objects it may need. A run uses only its own objects and those of its parent. It loads the
//! parent *after* its own generation was stored, and pruning removes no object while an unfinished generation lacks
//! its parent (I-23). So neither needs a lock.
//!
//! A run is refused if the backup belongs to another store, or if the clock is far behind, because its generation could
//! later cause the wrong ones to be pruned. `run.rs` does the copying. See `docs/design/backup.md`.
//!
//! | file | content |
//! |---|---|
//! | `run`, `copier` | a run over the store, and the copy of one stream |
//! | `containers`, `feed_backlog` | reads basins, buckets and their feeds ahead of a run |
//! | `earlier` | the generations with which a run compares the store |

mod containers;
pub(super) mod copier;
pub(super) mod earlier;
mod feed_backlog;
mod run;

use std::sync::atomic::Ordering;

use futures::TryStreamExt;

use crate::backup::archive::scan::{Outlines, newest_first};
use crate::backup::archive::table::{TableReader, TableWriter};
use crate::backup::report::{Findings, Saved};
use crate::backup::save::copier::Copier;
use crate::backup::save::earlier::EarlierGenerations;
use crate::backup::save::run::Run;
use crate::backup::{Backup, Error, Result};
use crate::engine::Engine;
use crate::runtime::progress::Progress;
use crate::service::walk::Container;
use crate::storage::format::backup::{self, CLOCK_ERROR_MS_MAX, Generation, Subject};
use crate::storage::{cas::document::Versioned, format::store_record::StoreRecord, key};
use crate::types::{error::describe, id::ObjectId, name::ContainerName, time::rfc3339};

/// What a run copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copies {
    /// What has changed since the last generation.
    Changes,
    /// Everything, so that the generation shares no object with earlier ones.
    Everything,
}

pub(super) async fn save(
    backup: &Backup,
    source: &Engine,
    scope: Option<&ContainerName>,
    copies: Copies,
) -> Result<Saved> {
    if let Some(name) = scope
        && let Ok(found) = Container::load(&**source.store(), name).await
        && !found.is_some_and(|found| found.is_open())
    {
        return Err(Error::Refused(format!("there is no {name}")));
    }
    let mut series = Series::find(backup, source, scope).await?;
    // An interrupted run lacks what was appended since it began, so a new run follows it. A full run shares nothing with it, and so
    // does not complete it.
    let resumed = if copies == Copies::Changes {
        series.resume().await?
    } else {
        None
    };
    let saved = series.start(copies).await?;
    let written_bytes = saved.written_bytes + resumed.map_or(0, |resumed| resumed.written_bytes);
    Ok(Saved {
        written_bytes,
        ..saved
    })
}

pub(super) async fn load_record(store: &Engine) -> Result<Option<StoreRecord>> {
    let Some(object) = store.store().get(key::STORE).await? else {
        return Ok(None);
    };
    let record =
        StoreRecord::decode(&object.bytes).map_err(|why| Error::damaged(key::STORE, why))?;
    Ok(Some(record))
}

/// The id by which generations name the store that they were made of. It is empty if the store has no record.
pub(super) fn source_id(record: Option<&StoreRecord>) -> String {
    record
        .map(|record| record.id.to_string())
        .unwrap_or_default()
}

/// Fails unless a generation was made of the store with this record.
fn check_source(generation: &Generation, record: Option<&StoreRecord>) -> Result<()> {
    let id = source_id(record);
    if generation.source == id {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "this is the backup of the store with the id {}, not of {id}: use another folder or prefix",
        generation.source
    )))
}

/// The newest generations of one scope.
pub(super) struct Series<'a> {
    backup: &'a Backup,
    source: &'a Engine,
    record: Option<StoreRecord>,
    scope: Option<&'a ContainerName>,
    pub(super) complete: Option<Generation>,
    /// The newest unfinished generation that began after the complete one.
    pub(super) unfinished: Option<Versioned<Generation>>,
}

impl<'a> Series<'a> {
    pub(super) async fn find(
        backup: &'a Backup,
        source: &'a Engine,
        scope: Option<&'a ContainerName>,
    ) -> Result<Self> {
        let record = load_record(source).await?;
        let mut series = Self {
            backup,
            source,
            record,
            scope,
            complete: None,
            unfinished: None,
        };
        let keys = backup.archive.generations().await?;
        let mut generations = newest_first(&backup.archive, &keys);
        while let Some(found) = generations.try_next().await? {
            // Backups of an empty replacement would cause those of the lost store to be pruned.
            check_source(&found.doc, series.record.as_ref())?;
            if found.doc.scope != series.scope_key() {
                continue;
            }
            if found.doc.is_complete() {
                series.complete = Some(found.doc);
                break;
            }
            series.unfinished.get_or_insert(found);
        }
        Ok(series)
    }

    /// Continues with another handle of the same backup.
    pub(super) fn through(self, backup: &'a Backup) -> Self {
        Self { backup, ..self }
    }

    fn source_id(&self) -> String {
        source_id(self.record.as_ref())
    }

    fn scope_key(&self) -> Option<String> {
        self.scope
            .map(|name| Subject::Container(name.clone()).key())
    }

    /// Completes the unfinished generation, if there is one.
    pub(super) async fn resume(&mut self) -> Result<Option<Saved>> {
        let Some(generation) = self.unfinished.take() else {
            return Ok(None);
        };
        let copier = Copier {
            is_resumed: true,
            ..self.copier(&generation.doc)
        };
        // A resumed run never accepts losses, because its report may not be shown. The new run after it accepts them,
        // and tells the operator what was given up.
        self.run(generation, copier, None).await.map(Some)
    }

    /// Writes a new generation.
    pub(super) async fn start(&mut self, copies: Copies) -> Result<Saved> {
        let outlines = Outlines::load(&self.backup.archive).await?;
        for (_, error) in &outlines.damaged {
            tracing::warn!(error = describe(error), "skipping a generation");
        }
        let (unread, kept) = self.needed_but_damaged(&outlines);
        let mut complete = outlines.generations;
        complete
            .retain(|generation| generation.is_complete() && generation.scope == self.scope_key());
        let now_ms = self.source.clock().now_ms();
        let last = complete.last();
        self.check_clock(now_ms, &complete)?;
        let started_ms = now_ms.max(last.map_or(0, |last| last.started_ms + 1));
        let parent = last.map(Generation::key);
        let needed = backup::needed(&complete);
        let compared = needed
            .iter()
            .filter(|key| Some(*key) != parent.as_ref())
            .cloned()
            .collect();
        let superseded = complete
            .iter()
            .map(Generation::key)
            .filter(|key| !needed.contains(key))
            .collect();
        let doc = Generation {
            run: ObjectId::fresh().to_string(),
            started_ms,
            clock_ms: (now_ms + CLOCK_ERROR_MS_MAX < started_ms).then_some(now_ms),
            source: self.source_id(),
            source_url: self.backup.source_url.clone(),
            scope: self.scope_key(),
            compared,
            superseded,
            parent,
            unread,
            kept,
            is_full: copies == Copies::Everything,
            ..Generation::default()
        };
        drop(complete);
        let etag = self.backup.archive.commit(&doc, None).await?;
        let copier = self.copier(&doc);
        let given_up = self.backup.accepts_losses.then(Findings::default);
        self.run(Versioned { doc, etag }, copier, given_up).await
    }

    /// The keys of the damaged documents with which a run would have to compare the store, and those among them that it
    /// must keep. The others stay needed because no generation names them.
    fn needed_but_damaged(&self, outlines: &Outlines) -> (Vec<String>, Vec<String>) {
        let compared = backup::compared(&outlines.generations);
        let mut newest = backup::newest(&outlines.generations);
        newest.retain(|generation| generation.scope == self.scope_key());
        let mut unread = Vec::new();
        let mut kept = Vec::new();
        for (key, _) in &outlines.damaged {
            let is_kept = newest
                .iter()
                .any(|generation| generation.kept.contains(key));
            if is_kept {
                kept.push(key.clone());
            }
            if is_kept || !compared.contains(key) {
                unread.push(key.clone());
            }
        }
        (unread, kept)
    }

    /// Fails if the clock is behind two dates: that of the last generation, and that of the generation before it or else of the
    /// creation of the store. If the clock is behind only one date, that date may be wrong instead.
    fn check_clock(&self, now_ms: u64, complete: &[Generation]) -> Result<()> {
        let mut dates = complete.iter().rev().map(Generation::began_ms);
        let created_ms = self.record.as_ref().map(|record| record.created_at_ms);
        let Some(last_ms) = dates.next() else {
            return Ok(());
        };
        let Some(earlier_ms) = dates.next().or(created_ms) else {
            return Ok(());
        };
        if now_ms + CLOCK_ERROR_MS_MAX >= last_ms.min(earlier_ms) {
            return Ok(());
        }
        Err(Error::Refused(format!(
            "the clock shows {}, but the backup has a generation of {}: set the clock. If it is right, use another folder or prefix",
            rfc3339(now_ms),
            rfc3339(last_ms)
        )))
    }

    fn copier(&self, generation: &Generation) -> Copier {
        Copier {
            archive: self.backup.archive.clone(),
            source: self.source.clone(),
            run: generation.run.clone(),
            started_ms: generation.began_ms().min(self.source.clock().now_ms()),
            expired_ms: 0,
            is_resumed: false,
            is_full: generation.is_full,
            written_bytes: 0.into(),
            progress: self
                .backup
                .archive
                .progress(|| Progress::show("Saving", "streams")),
        }
    }

    /// Writes the rest of a generation. `given_up` is `None` unless the operator accepts losses.
    async fn run(
        &mut self,
        generation: Versioned<Generation>,
        copier: Copier,
        given_up: Option<Findings>,
    ) -> Result<Saved> {
        let archive = &self.backup.archive;
        let mut earlier = EarlierGenerations::of(archive, &generation.doc).await?;
        let shared = if copier.is_full {
            Vec::new()
        } else {
            std::mem::take(&mut earlier.sections_of_parent)
        };
        let table = TableWriter::new(generation, TableReader::new(&archive.strict(), shared));
        let copier = Copier {
            expired_ms: earlier.began_ms().unwrap_or(0).min(copier.started_ms),
            ..copier
        };
        let mut run = Run::new(copier, earlier, table, given_up);
        run.save(self.scope).await?;
        let written_bytes =
            run.table.written_bytes + run.copier.written_bytes.load(Ordering::Relaxed);
        let generation = self.complete.insert(run.table.generation);
        Ok(Saved {
            generation: (&*generation).into(),
            written_bytes,
            given_up: run.given_up.unwrap_or_default(),
        })
    }
}
