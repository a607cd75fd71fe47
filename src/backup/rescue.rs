//! Finds in a backup what a repair needs: the saved versions of a stream, and the erasures that came after them.
//!
//! It looks at the newest generations, and at those that they keep for records which the store has lost (I-29).
//!
//! Like a restore, a repair applies only the erasures that it has loaded. So it first writes the marker that keeps
//! further ones from beginning (I-38). The next repair from a backup removes the marker of an interrupted one, which
//! also expires after a day. So only one may run at a time. See `docs/design/repairs.md`.

use std::collections::BTreeSet;

use tokio::sync::Mutex;

use crate::backup::saved_stream::{SavedStream, SavedVersion};
use crate::backup::table::{Rows, container_in, load_section, section_of};
use crate::backup::{Backup, Mode, Result, archive::Archive, erasures::Erasures};
use crate::engine::Engine;
use crate::service::walk::Container;
use crate::storage::format::backup::{CLOCK_ERROR_MS_MAX, Generation, RestoreMarker, Row, Subject};
use crate::storage::format::erasure_rule::{ChunkEraser, Rule};
use crate::storage::format::{erased::Form, erasure::Erasure, manifest::Manifest};
use crate::storage::{damaged::SET_ASIDE, key, stream_notes::noted_history};
use crate::store::{Store, list_all};
use crate::types::name::{ContainerName, StreamName};
use crate::types::{event::History, id::Incarnation, time::rfc3339};

/// How many of the newest generations are searched. Earlier ones help if the newest is damaged.
const GENERATIONS_MAX: usize = 4;
/// Age at which a long repair writes its marker and loads the erasures again.
const RENEWED_MS: u64 = RestoreMarker::AGE_MS_MAX / 24;
/// What the marker of a repair has in the place of a generation.
const REPAIR: &str = "repair";

/// Reads a backup for the steps of one plan.
pub(crate) struct Rescue {
    archive: Archive,
    target: Engine,
    mode: Mode,
    /// The basin or bucket of the last step. Steps come in the order of their names, so they share its rows.
    open: Mutex<Option<OpenContainer>>,
}

struct OpenContainer {
    name: ContainerName,
    opened_ms: u64,
    /// Newest first.
    tables: Vec<Table>,
}

/// What one generation has of a basin or bucket.
struct Table {
    generation: Generation,
    /// The index and the rows of the last section that was needed.
    section: Option<(usize, Rows)>,
    erasures: Erasures,
    /// The erasures that cannot be read: the keys and dates of their damaged records.
    unreadable: Vec<(String, u64)>,
}

impl Rescue {
    pub(crate) fn new(backup: &Backup, target: &Engine, mode: Mode) -> Self {
        Self {
            archive: backup.archive.clone(),
            target: target.clone(),
            mode,
            open: Mutex::new(None),
        }
    }

    /// The saved versions of the incarnation that `stream` describes; `None` if there are none. Only those of `history`
    /// give numbers to records. If the history is unknown, that of the newest version counts, unless a later note
    /// names another.
    pub(crate) async fn stream(
        &self,
        container: &ContainerName,
        stream: &Manifest,
        history: Option<History>,
    ) -> Result<Option<SavedStream>> {
        let Some(identity) = &stream.identity else {
            return Ok(None);
        };
        let now_ms = self.target.clock().now_ms();
        let mut last = self.open.lock().await;
        let open = match last.take() {
            Some(open)
                if open.name == *container && now_ms.abs_diff(open.opened_ms) < RENEWED_MS =>
            {
                open
            }
            _ => Box::pin(self.open_container(container, now_ms)).await?,
        };
        let key = Subject::Stream(container.clone(), identity.name.clone()).key();
        let mut versions = Vec::new();
        let mut saved_ms = 0;
        for table in &mut last.insert(open).tables {
            // A stream that a repair has listed again has another time of creation. It may have been deleted.
            if let Some(row) = table.load_row(&self.archive, &key).await?
                && let Ok(saved) = row.manifest()
                && saved.header.incarnation == stream.header.incarnation
                && saved.created_at_ms == stream.created_at_ms
            {
                saved_ms = table.saved_ms(&row, &saved).max(saved_ms);
                versions.push(table.version(&row, saved, &identity.name));
            }
        }
        // An older note must not overrule the backup, because the note of a later history may be missing.
        let since_ms = saved_ms.saturating_sub(CLOCK_ERROR_MS_MAX);
        let history = match history {
            None => noted_history(&**self.target.store(), stream, since_ms).await?,
            known => known,
        };
        Ok(SavedStream::new(&self.archive, versions, history))
    }

    /// The newest saved record of this incarnation of a basin or bucket.
    pub(crate) async fn container(
        &self,
        name: &ContainerName,
        id: Incarnation,
    ) -> Result<Option<Container>> {
        let key = Subject::Container(name.clone()).key();
        for mut table in self.tables(&key).await? {
            if let Some(row) = table.load_row(&self.archive, &key).await?
                && let Ok(saved) = container_in(&row, name)
                && saved.header().incarnation == id
            {
                return Ok(Some(saved));
            }
        }
        Ok(None)
    }

    /// Removes the markers that repairs have written for one basin or bucket, or for all.
    pub(crate) async fn remove_markers(
        store: &dyn Store,
        only: Option<&ContainerName>,
    ) -> Result<()> {
        for listed in list_all(store, key::RESTORE.to_owned()).await? {
            if only.is_none_or(|name| listed.key == RestoreMarker::key_of_streams(name))
                && let Some(object) = store.get(&listed.key).await?
                && RestoreMarker::decode(&object.bytes, 0).generation == REPAIR
            {
                store.delete(&listed.key).await?;
            }
        }
        Ok(())
    }

    async fn write_marker(&self, name: &ContainerName, now_ms: u64) -> Result<()> {
        let store = self.target.store();
        let key = RestoreMarker::key_of_streams(name);
        let found = store.get(&key).await?;
        // The marker of a running restore stays that restore's, so that the end of the repair does not remove it.
        let generation = found
            .map(|object| RestoreMarker::decode(&object.bytes, object.last_modified_ms))
            .filter(|marker| marker.is_recent(now_ms))
            .map_or_else(|| REPAIR.to_owned(), |marker| marker.generation);
        let marker = RestoreMarker {
            generation,
            written_ms: now_ms,
        };
        store.put(&key, marker.encode()).await?;
        Ok(())
    }

    async fn open_container(&self, name: &ContainerName, now_ms: u64) -> Result<OpenContainer> {
        if self.mode == Mode::Apply {
            self.write_marker(name, now_ms).await?;
        }
        let store = &**self.target.store();
        let row_key = Subject::Container(name.clone()).key();
        let mut tables = self.tables(&row_key).await?;
        for table in &mut tables {
            let row = table.load_row(&self.archive, &row_key).await?;
            let saved = Erasures::new(row.as_ref())
                .with_later(&self.archive, name, &table.generation.key())
                .await?;
            table.erasures = saved.with_stored(store, name).await?;
            // A repair sets a destroyed record aside before it removes it, so one of the two listings has it.
            let set_aside =
                list_all(store, format!("{SET_ASIDE}{}", key::erasures(name, None))).await?;
            let set_aside = set_aside
                .into_iter()
                .map(|listed| (listed.key, listed.last_modified_ms));
            let damaged = table
                .erasures
                .damaged
                .iter()
                .map(|key| (key.clone(), u64::MAX));
            let is_saved = |key: &str| table.erasures.all.keys().any(|known| key.contains(known));
            table.unreadable = damaged
                .chain(set_aside)
                .filter(|(key, _)| !is_saved(key))
                .collect();
        }
        Ok(OpenContainer {
            name: name.clone(),
            opened_ms: now_ms,
            tables,
        })
    }

    /// The generations that are searched for the basin or bucket with this row key, newest first.
    async fn tables(&self, container: &str) -> Result<Vec<Table>> {
        let mut tables = Vec::new();
        let mut kept = BTreeSet::new();
        for key in self.archive.generations().await?.iter().rev() {
            if (tables.len() < GENERATIONS_MAX || kept.contains(key))
                && let Some(found) = self.archive.load_readable(key).await?
                && found.doc.is_complete()
                && found
                    .doc
                    .scope
                    .as_deref()
                    .is_none_or(|scope| scope == container)
            {
                kept.extend(found.doc.kept.iter().cloned());
                tables.push(Table {
                    generation: found.doc,
                    section: None,
                    erasures: Erasures::default(),
                    unreadable: Vec::new(),
                });
            }
        }
        Ok(tables)
    }
}

impl Table {
    /// Loads a row; `None` if the generation lacks it, or its section is damaged.
    async fn load_row(&mut self, archive: &Archive, key: &str) -> Result<Option<Row>> {
        let index = section_of(&self.generation.sections, key);
        if self
            .section
            .as_ref()
            .is_none_or(|(loaded, _)| *loaded != index)
            && let Some(section) = self.generation.sections.get(index)
        {
            let rows = match load_section(archive, section).await {
                Err(error) if error.is_damage() => Rows::new(),
                rows => rows?,
            };
            self.section = Some((index, rows));
        }
        Ok(self
            .section
            .as_ref()
            .and_then(|(_, rows)| rows.get(key).cloned()))
    }

    fn version(&self, row: &Row, mut saved: Manifest, name: &StreamName) -> SavedVersion {
        let eraser = ChunkEraser {
            rules: self.erasures.rules(&self.generation, row, &saved),
            form: Form::of(&saved),
            into: (saved.header.incarnation, saved.data_class()),
        };
        // The history depends on the version number, which only the row has.
        saved.header.version = row.version;
        let is_unfinished = |erasure: &Erasure| {
            erasure.finished_ms.is_none()
                && Rule::for_saved(erasure, &saved, &saved.header).is_some()
        };
        SavedVersion {
            generation: rfc3339(self.generation.began_ms()),
            keys: row.chunk_keys(&saved),
            obstacle: self.obstacle(row, &saved, name),
            has_unfinished_erasure: self.erasures.all.values().any(is_unfinished),
            eraser,
            manifest: saved,
        }
    }

    /// The earliest time at which a row can have been saved.
    fn saved_ms(&self, row: &Row, saved: &Manifest) -> u64 {
        if self.generation.may_have_older_row(&row.key) {
            saved.log.last_arrival_ms
        } else {
            self.generation.began_ms()
        }
    }

    /// Why the records of a row may have erased content that no rule finds.
    fn obstacle(&self, row: &Row, saved: &Manifest, name: &StreamName) -> Option<String> {
        let saved_ms = self.saved_ms(row, saved);
        let is_unreadable = self.unreadable.iter().any(|(key, at_ms)| {
            at_ms.saturating_add(CLOCK_ERROR_MS_MAX) >= saved_ms
                && (Form::of(saved).has_copies() || key::may_be_erasure_of(key, name))
        });
        if is_unreadable {
            return Some(
                "the record of an erasure is lost, so that erasure must be requested again"
                    .to_owned(),
            );
        }
        let renumbered = self.erasures.all.values().find(|erasure| {
            !erasure.positions.is_empty()
                && !erasure.only_accepts_losses()
                && erasure.started_ms.saturating_add(CLOCK_ERROR_MS_MAX) >= saved_ms
                && erasure.own().incarnation() == saved.header.incarnation
                && erasure
                    .origin
                    .history
                    .is_some_and(|history| History(history) != saved.header.history())
        })?;
        Some(format!(
            "the erasure from {} lists positions of another history",
            rfc3339(renumbered.started_ms)
        ))
    }
}
