//! A run of a backup: walks over the store and writes a generation.
//!
//! A run uses only its own objects and those of its parent. It loads the parent *after* its own generation was stored, and
//! `prune.rs` removes no object while an unfinished generation lacks its parent (I-23).

use std::sync::{Arc, atomic::Ordering};

use futures::{StreamExt, TryStreamExt, stream::FuturesOrdered};

use crate::backup::table::{self, Parent, TableWriter};
use crate::backup::{Error, Result, Saved, archive::Archive, copier::Copier};
use crate::engine::Engine;
use crate::progress::Progress;
use crate::storage::format::backup::{self, Damage, Generation, Row, Subject};
use crate::storage::{cas::document::Versioned, format::store_record::StoreRecord, key};
use crate::types::{access::IssuedToken, error::describe, id::ObjectId, name::ContainerName};
use crate::walk::{self, Container, Found, Names, STREAMS_AT_ONCE};

/// Damaged things that a generation names.
const DAMAGE_MAX: usize = 1_000;

/// What a run copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copies {
    /// What has changed since the last generation.
    Changes,
    /// Everything, so that the generation shares no object with earlier ones.
    Everything,
}

pub(super) async fn save(
    archive: &Archive,
    source: &Engine,
    scope: Option<&ContainerName>,
    mut copies: Copies,
) -> Result<Saved> {
    if let Some(name) = scope
        && let Ok(found) = Container::load(&**source.store(), name).await
        && !found.is_some_and(|found| found.is_open())
    {
        return Err(Error::Refused(format!("there is no {name}")));
    }
    let mut series = Series::find(archive, source, scope).await?;
    if series.unfinished.as_ref().is_some_and(|run| run.doc.parent.is_none()) {
        copies = Copies::Changes;
    }
    // The interrupted run lacks what was appended since it began, so another one follows.
    let resumed = series.resume().await?.map_or(0, |saved| saved.written_bytes);
    let saved = series.start(copies).await?;
    Ok(Saved { written_bytes: saved.written_bytes + resumed, ..saved })
}

/// The newest generations of one scope.
pub(super) struct Series<'a> {
    archive: &'a Archive,
    source: &'a Engine,
    source_id: String,
    scope: Option<&'a ContainerName>,
    pub(super) complete: Option<Generation>,
    /// It began after the complete one.
    pub(super) unfinished: Option<Versioned<Generation>>,
}

impl<'a> Series<'a> {
    pub(super) async fn find(
        archive: &'a Archive,
        source: &'a Engine,
        scope: Option<&'a ContainerName>,
    ) -> Result<Self> {
        let record = source.store().get(key::STORE).await?.map(|object| StoreRecord::decode(&object.bytes));
        let record = record.transpose().map_err(|why| Error::damaged(key::STORE, why))?;
        let source_id = record.map(|record| record.id.to_string()).unwrap_or_default();
        let mut series = Self { archive, source, source_id, scope, complete: None, unfinished: None };
        for key in archive.generations().await?.iter().rev() {
            match archive.load(key).await {
                // The generations of a new, empty store would push out those of the lost one.
                Ok(Some(found)) if found.doc.source != series.source_id => {
                    return Err(Error::Refused(format!(
                        "this is the backup of the store with the id {}, not of {}: use another folder or prefix",
                        found.doc.source, series.source_id
                    )));
                }
                Ok(Some(found)) if found.doc.scope != scope.map(container_key) => {}
                Ok(Some(found)) if found.doc.is_complete() => {
                    return Ok(Self { complete: Some(found.doc), ..series });
                }
                Ok(found) => series.unfinished = series.unfinished.or(found),
                Err(error) if error.is_damage() => {
                    tracing::warn!(error = describe(&error), "skipping a generation");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(series)
    }

    /// Completes the unfinished generation, if there is one.
    pub(super) async fn resume(&mut self) -> Result<Option<Saved>> {
        let Some(generation) = self.unfinished.take() else { return Ok(None) };
        let copier = Copier { is_resumed: true, ..self.copier(&generation.doc) };
        self.run(generation, copier).await.map(Some)
    }

    /// Writes a new generation.
    pub(super) async fn start(&mut self, copies: Copies) -> Result<Saved> {
        let last = self.complete.as_ref();
        let doc = Generation {
            run: ObjectId::fresh().to_string(),
            started_ms: self.source.clock().now_ms().max(last.map_or(0, |last| last.started_ms + 1)),
            source: self.source_id.clone(),
            scope: self.scope.map(container_key),
            parent: last.filter(|_| copies == Copies::Changes).map(Generation::key),
            ..Generation::default()
        };
        let (etag, copier) = (self.archive.commit(&doc, None).await?, self.copier(&doc));
        self.run(Versioned { doc, etag }, copier).await
    }

    fn copier(&self, generation: &Generation) -> Copier {
        Copier {
            archive: self.archive.clone(),
            source: self.source.clone(),
            run: generation.run.clone(),
            started_ms: generation.started_ms.min(self.source.clock().now_ms()),
            is_resumed: false,
            written_bytes: 0.into(),
            progress: self.archive.progress(|| Progress::show("Saving", "streams")),
        }
    }

    async fn run(&mut self, generation: Versioned<Generation>, copier: Copier) -> Result<Saved> {
        let parent = match &generation.doc.parent {
            Some(key) => {
                self.archive.load(key).await.or_else(|e| if e.is_damage() { Ok(None) } else { Err(e) })?
            }
            None => None,
        };
        let parent = Parent::new(self.archive, parent.map(|parent| parent.doc.sections).unwrap_or_default());
        let table = TableWriter::new(generation, parent.clone());
        let mut run = Run { source: self.source, copier: Arc::new(copier), parent, table };
        run.save(self.scope).await?;
        let written_bytes = run.table.written_bytes + run.copier.written_bytes.load(Ordering::Relaxed);
        let generation = self.complete.insert(run.table.generation);
        Ok(Saved { generation: (&*generation).into(), written_bytes })
    }
}

fn container_key(name: &ContainerName) -> String {
    Subject::Container(name.clone()).key()
}

struct Run<'a> {
    source: &'a Engine,
    copier: Arc<Copier>,
    parent: Parent,
    table: TableWriter,
}

impl Run<'_> {
    /// Saves everything after the last row.
    async fn save(&mut self, scope: Option<&ContainerName>) -> Result<()> {
        let done = self.table.last_key().to_owned();
        self.table.generation.damage.retain(|damage| damage.key <= done);
        self.table.generation.deleted.retain(|key| *key <= done);
        let names = match scope {
            Some(name) => vec![name.clone()],
            None => Container::names(&**self.source.store()).await?,
        };
        for name in names {
            let key = container_key(&name);
            let (row, streams) = if key > done {
                let found = Container::load(&**self.source.store(), &name).await.map_err(Error::from);
                let row = |found: Container| found.is_open().then(|| Row::new(key.clone(), &found.encode()));
                (self.add(&key, found.map(|found| found.and_then(row))).await?, Names::All)
            } else if let Some(last) = done.strip_prefix(&key) {
                let row = table::load_row(&self.copier.archive, &self.table.generation, &key).await?;
                (row, last.try_into().map_or(Names::All, Names::After))
            } else {
                continue;
            };
            if let Some(row) = row {
                let container =
                    Container::decode(&row.document(), &name).map_err(|e| Error::damaged(&key, e))?;
                self.save_streams(&container, streams).await?;
            }
        }
        if scope.is_none() {
            self.save_tokens(Some(done).filter(|done| done.starts_with(key::TOKENS))).await?;
        }
        self.table.finish(self.source.clock().now_ms()).await
    }

    async fn save_streams(&mut self, container: &Container, names: Names) -> Result<()> {
        let (name, mut copies) = (container.name(), FuturesOrdered::new());
        let mut streams = walk::streams(self.source, container, names);
        while let Some(found) = streams.try_next().await? {
            let found = match found {
                Found::Stream(found) => found,
                Found::DamagedEntry(entry) => {
                    self.note_damage(
                        &container_key(&name),
                        format!("catalog entry `{entry}` names no stream"),
                    );
                    continue;
                }
            };
            let key = Subject::Stream(name.clone(), found.identity.name.clone()).key();
            let is_inline =
                matches!(&found.version, Ok(Some(it)) if backup::chunks(&it.doc).next().is_none());
            let previous = if is_inline { None } else { self.parent.row(&key).await? };
            let copier = self.copier.clone();
            copies.push_back(walk::spawned(async move {
                let row = copier.copy(&key, found, previous.as_ref()).await;
                copier.progress.add(1);
                (key, row)
            }));
            if copies.len() == STREAMS_AT_ONCE
                && let Some((key, row)) = copies.next().await
            {
                self.add(&key, row).await?;
            }
        }
        while let Some((key, row)) = copies.next().await {
            self.add(&key, row).await?;
        }
        // What a deletion has left must not pass for the whole basin.
        match Container::load(&**self.source.store(), &name).await.map_err(Error::from) {
            Ok(Some(now)) if !now.is_open() || now.header().incarnation != container.header().incarnation => {
                self.table.generation.deleted.push(container_key(&name));
            }
            Err(error) if !error.is_damage() => return Err(error),
            Ok(_) | Err(_) => {}
        }
        Ok(())
    }

    async fn save_tokens(&mut self, after: Option<String>) -> Result<()> {
        let store = self.source.store();
        let loads = walk::objects(&**store, key::TOKENS, after).map_ok(|listed| {
            let store = store.clone();
            walk::spawned(async move { Ok((store.get(&listed.key).await, listed.key)) })
        });
        let mut tokens = loads.try_buffered(STREAMS_AT_ONCE);
        while let Some((found, key)) = tokens.try_next().await? {
            let row = found.map_err(Error::from).and_then(|found| {
                let Some(object) = found else { return Ok(None) };
                IssuedToken::decode(&object.bytes).map_err(|why| Error::damaged(&key, why))?;
                Ok(Some(Row::new(key.clone(), &object.bytes)))
            });
            self.add(&key, row).await?;
        }
        Ok(())
    }

    /// Adds a row, and returns it. What is damaged in the store keeps its row of the parent.
    async fn add(&mut self, key: &str, row: Result<Option<Row>>) -> Result<Option<Row>> {
        let row = match row {
            Err(error) if error.is_damage() => {
                let previous = self.parent.row(key).await?;
                let outcome = if previous.is_some() { "an earlier state is kept" } else { "it is left out" };
                self.note_damage(key, format!("{}; {outcome}", describe(&error)));
                previous
            }
            row => row?,
        };
        if let Some(row) = &row {
            self.table.push(row.clone()).await?;
        }
        Ok(row)
    }

    fn note_damage(&mut self, key: &str, message: String) {
        let damage = &mut self.table.generation.damage;
        if damage.len() < DAMAGE_MAX {
            damage.push(Damage { key: key.to_owned(), message });
        }
    }
}
