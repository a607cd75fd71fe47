//! Writes the objects that take the place of damaged chunks and index pages.
//!
//! First, all damaged chunks whose records the store or the backup has in full are written concurrently. Then the index
//! is walked in order. That walk searches the unreferenced chunks for the remaining records, gives placeholders to those
//! that are lost, and writes each index page above a new object.
//!
//! The walk remembers the replacement of each object. So after further appends, another walk writes only the new pages.

use std::collections::{HashMap, HashSet};

use futures::{FutureExt, StreamExt, TryStreamExt, future::try_join, stream};

use crate::cli::repair::saved::{self, Replacement};
use crate::cli::repair::work::{Error, Result};
use crate::cli::repair::writer::{Declared, Writer};
use crate::cli::repair::{chunk::complete_from_store, numbering::Numbering};
use crate::cli::repair::{memory::REQUESTS_AT_ONCE, unreferenced::UnreferencedChunks};
use crate::storage::format::index::{Ref, Target};
use crate::storage::format::manifest::Manifest;
use crate::storage::format::salvage::{Slot, is_whole};
use crate::storage::index_page::StoredPage;
use crate::types::{display::records, id::ObjectId};

/// What is wrong with the objects that a step replaces.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Flaw {
    Damage,
    /// They are intact chunks with placeholders. The step has no effect unless a backup has some of those records.
    Placeholders,
}

/// How the refs in a manifest must change.
pub(super) struct NewIndex {
    /// The new ref for each of the manifest's own refs that changes.
    pub(super) replaced: HashMap<ObjectId, Option<Ref>>,
    /// All refs, if there are more of them than before.
    pub(super) levels: Option<Levels>,
}

pub(super) struct Levels {
    pub(super) former: Vec<Vec<Ref>>,
    pub(super) new: Vec<Vec<Ref>>,
}

/// Identifies a ref by its object, its first position and its count. A trim changes the ref, but not the object.
type RefKey = (ObjectId, u64, u64);

fn key_of(object: &Ref) -> RefKey {
    (object.id, object.base_seq, object.count)
}

/// Replaces the damaged objects of one stream.
pub(super) struct Rewrite<'a, 'w> {
    pub(super) writer: Writer<'a, 'w>,
    damaged: HashSet<ObjectId>,
    flaw: Flaw,
    /// Content of the index pages that were loaded, and are not walked yet.
    pages: HashMap<ObjectId, Vec<Ref>>,
    /// What [`Self::replace_chunks`] has found for each damaged chunk.
    prepared: HashMap<RefKey, Replacement>,
    /// What a walk has put in the place of each index page and each damaged chunk.
    replacements: HashMap<RefKey, Vec<Ref>>,
    unreferenced: UnreferencedChunks,
    /// Whether the losses are declared, so that no walk may add any.
    is_declared: bool,
}

impl<'a, 'w> Rewrite<'a, 'w> {
    pub(super) fn new(writer: Writer<'a, 'w>, damaged: &[ObjectId], flaw: Flaw) -> Self {
        Self {
            writer,
            damaged: damaged.iter().copied().collect(),
            flaw,
            pages: HashMap::new(),
            prepared: HashMap::new(),
            replacements: HashMap::new(),
            unreferenced: UnreferencedChunks::default(),
            is_declared: false,
        }
    }

    /// Replaces the damaged chunks that need no search, many at once. If others remain, it loads the unreferenced chunks.
    pub(super) async fn replace_chunks(&mut self) -> Result<()> {
        let base = self.writer.stream;
        let (damaged, intact): (Vec<_>, Vec<_>) = self
            .load_pages(base)
            .await?
            .into_iter()
            .partition(|object| self.damaged.contains(&object.id));
        let (pages, chunks): (Vec<_>, Vec<_>) = damaged.into_iter().partition(Ref::is_page);
        let this = &*self;
        let replacements = stream::iter(chunks).map(|chunk| async move {
            let replacement = this.prepare(chunk).await?;
            Ok::<_, Error>((key_of(&chunk), replacement))
        });
        let prepared = replacements.buffer_unordered(REQUESTS_AT_ONCE);
        self.prepared = prepared.try_collect().await?;

        // A damaged object is searched for records, too: an intact chunk may lie under the key of another one.
        let intact = intact.into_iter().chain(base.side_objects());
        let mut referenced: HashSet<_> = intact.map(|object| object.id).collect();
        referenced.retain(|id| !self.damaged.contains(id));
        let mut needs_search = pages.iter().any(|page| !self.pages.contains_key(&page.id));
        for replacement in self.prepared.values() {
            match replacement {
                Replacement::Uploaded(new) => {
                    referenced.extend(new.chunks.iter().map(|new| new.id));
                }
                Replacement::Contradicted | Replacement::None => needs_search = true,
            }
        }
        if needs_search && self.flaw == Flaw::Damage {
            self.unreferenced =
                UnreferencedChunks::load(self.writer.work, base, &referenced).await?;
            // The damaged chunks have positions, so they must not fill the gap of a lost page.
            self.unreferenced.placed.extend(&self.damaged);
        }
        Ok(())
    }

    /// Loads the index pages of a version that no walk has seen, level by level. Returns all refs that it meets.
    async fn load_pages(&mut self, version: &Manifest) -> Result<Vec<Ref>> {
        let store = self.writer.work.store();
        let memory = self.writer.work.memory;
        let mut met = Vec::new();
        let mut level: Vec<_> = version.refs().copied().collect();
        while !level.is_empty() {
            met.extend_from_slice(&level);
            level.retain(|object| {
                object.is_page()
                    && !self.pages.contains_key(&object.id)
                    && !self.replacements.contains_key(&key_of(object))
            });
            let loads = stream::iter(std::mem::take(&mut level)).map(|page| async move {
                let _memory = memory.for_object(0).await;
                let incarnation = version.header.incarnation;
                let stored = StoredPage::fetch(store, &version.hash, incarnation, &page).await?;
                Ok::<_, Error>((page.id, stored.salvage()?))
            });
            let loaded: Vec<_> = loads.buffered(REQUESTS_AT_ONCE).try_collect().await?;
            for (id, page) in loaded {
                match page {
                    Some(page) => {
                        level.extend_from_slice(&page.refs);
                        self.pages.insert(id, page.refs);
                    }
                    None if self.damaged.contains(&id) => {}
                    None => return Err(Error::Changed),
                }
            }
        }
        Ok(met)
    }

    /// Writes the replacement of a chunk, if that needs nothing but the chunk itself and the backup.
    async fn prepare(&self, chunk: Ref) -> Result<Replacement> {
        let writer = &self.writer;
        let _memory = writer.work.memory.for_records(&chunk).await;
        if self.flaw == Flaw::Placeholders {
            return saved::replace_placeholders(writer, chunk).await;
        }
        let mut slots = self.set_aside_and_salvage(&chunk).await?;
        if !is_whole(&slots, &chunk) {
            match saved::complete_without_loss(writer, &chunk, slots).await? {
                Some(completed) => slots = completed,
                None => return Ok(Replacement::None),
            }
        }
        Ok(Replacement::Uploaded(writer.upload(chunk, slots).await?))
    }

    /// Walks the index of a version, and writes the pages that lead to the new objects.
    pub(super) async fn index_of(&mut self, version: &Manifest) -> Result<NewIndex> {
        self.load_pages(version).await?;
        let mut replaced = HashMap::new();
        let mut rewritten = version.clone();
        for refs in rewritten.levels.iter_mut().rev() {
            for old in std::mem::take(refs) {
                let new = self.replace(old).await?;
                if new != [old] {
                    replaced.insert(old.id, new.first().copied());
                }
                refs.extend(new);
            }
        }
        // A chunk of very many placeholders is replaced by several, which may need index pages.
        let mut levels = None;
        if rewritten.refs().count() > version.refs().count() {
            rewritten.tail.0.clear();
            self.writer.shrink(&mut rewritten).await?;
            levels = Some(Levels {
                former: version.levels.clone(),
                new: rewritten.levels,
            });
        }
        Ok(NewIndex { replaced, levels })
    }

    /// Refs to the same records that lead to no damaged object.
    async fn replace(&mut self, object: Ref) -> Result<Vec<Ref>> {
        if let Some(known) = self.replacements.get(&key_of(&object)) {
            return Ok(known.clone());
        }
        let is_damaged = self.damaged.contains(&object.id);
        if is_damaged && self.is_declared {
            return Err(Error::Changed);
        }
        let new = match object.target {
            Target::Page { level, .. } => {
                vec![self.replace_page(object, level).await?]
            }
            Target::Chunk { .. } if is_damaged => self.replace_chunk(object).await?,
            Target::Chunk { .. } => return Ok(vec![object]),
        };
        self.replacements.insert(key_of(&object), new.clone());
        Ok(new)
    }

    async fn replace_page(&mut self, page: Ref, level: u8) -> Result<Ref> {
        let is_damaged = self.damaged.contains(&page.id);
        let mut refs = Vec::new();
        if let Some(old) = self.pages.remove(&page.id) {
            for child in &old {
                refs.extend(self.replace(*child).boxed_local().await?);
            }
            if refs == old && !is_damaged {
                return Ok(page);
            }
        } else {
            let saved = saved::pieces(self.writer.work, &self.unreferenced, &page);
            let numbering = Numbering::load(&mut self.writer, &mut self.unreferenced, page, saved);
            let mut numbering = numbering.await?;
            let pieces = numbering.lay_out();
            refs = numbering.write(pieces).await?;
            for below in 0..level {
                refs = self.writer.pages(below, &refs).await?;
            }
        }
        if is_damaged {
            self.writer.work.set_aside(&self.writer.key(&page)).await?;
        }
        self.writer.page(level, refs).await
    }

    async fn replace_chunk(&mut self, chunk: Ref) -> Result<Vec<Ref>> {
        let prepared = self.prepared.remove(&key_of(&chunk));
        let work = &mut *self.writer.work;
        match (prepared.ok_or(Error::Changed)?, self.flaw) {
            (Replacement::Uploaded(new), Flaw::Damage) => Ok(self.writer.accept(new)),
            (Replacement::Uploaded(new), Flaw::Placeholders) => {
                let records = records(&chunk.seq_nums());
                work.does_with_records(format!(
                    "replace placeholders in {records} by the saved records"
                ));
                work.does("keep the history, so readers and feeds that have passed the placeholders do not get the saved records");
                Ok(self.writer.accept(new))
            }
            (Replacement::Contradicted, Flaw::Placeholders) => {
                work.effect.refusal = Some("the store contradicts the saved records".to_owned());
                Ok(vec![chunk])
            }
            (Replacement::None, Flaw::Placeholders) => Ok(vec![chunk]),
            (_, Flaw::Damage) => self.search_and_replace(chunk).await,
        }
    }

    /// Replaces a chunk with what all sources together have of its records.
    async fn search_and_replace(&mut self, chunk: Ref) -> Result<Vec<Ref>> {
        let mut slots = self.salvage(&chunk).await?;
        if !is_whole(&slots, &chunk) {
            slots = saved::complete_by_numbers(&mut self.writer, &chunk, slots).await?;
        }
        if !is_whole(&slots, &chunk) {
            let completed =
                complete_from_store(&mut self.writer, &mut self.unreferenced, &chunk, slots);
            slots = completed.await?;
        }
        let uploaded = self.writer.upload(chunk, slots).await?;
        Ok(self.writer.accept(uploaded))
    }

    /// Writes a damaged snapshot and producer page again. The replacement is `None` if the content is lost.
    pub(super) async fn replace_side_objects(&mut self) -> Result<HashMap<ObjectId, Option<Ref>>> {
        let mut replaced = HashMap::new();
        let base = self.writer.stream;
        let Some(durable) = &base.log.durable else {
            return Ok(replaced);
        };
        let snapshot = durable.snapshot_ref.as_ref().map(|snapshot| {
            let loss = format!("the snapshot at offset {:016x}", snapshot.at);
            (snapshot.object, loss)
        });
        let producers = durable.producers.page.map(|page| {
            let loss = "the state of older producers: their repeated appends are not recognised";
            (page.object, loss.to_owned())
        });
        for (object, loss) in snapshot.into_iter().chain(producers) {
            if !self.damaged.contains(&object.id) {
                continue;
            }
            let slots = self.set_aside_and_salvage(&object).await?;
            let mut new = None;
            if is_whole(&slots, &object) {
                let uploaded = self.writer.upload_chunk(object, slots).await?;
                new = uploaded.chunks.first().map(|chunk| Ref {
                    metered_bytes: object.metered_bytes,
                    ..*chunk
                });
            } else {
                self.writer.work.loses(loss);
            }
            replaced.insert(object.id, new);
        }
        Ok(replaced)
    }

    /// Declares the losses and guesses, and keeps copies of the chunks that may have lost records.
    pub(super) async fn declare(&mut self) -> Result<Declared> {
        self.is_declared = true;
        let declared = self.writer.finish().await?;
        let unreferenced = std::mem::take(&mut self.unreferenced);
        unreferenced.set_aside(self.writer.work).await?;
        Ok(declared)
    }

    async fn set_aside_and_salvage(&self, chunk: &Ref) -> Result<Vec<Slot>> {
        let key = self.writer.key(chunk);
        let kept = self.writer.work.set_aside(&key);
        let ((), slots) = try_join(kept, self.salvage(chunk)).await?;
        Ok(slots)
    }

    /// Reads what is left of a chunk in the store and in the backup.
    async fn salvage(&self, chunk: &Ref) -> Result<Vec<Slot>> {
        let remains = self.writer.remains(chunk).await?;
        saved::complete_from_copy(self.writer.work, chunk, remains).await
    }
}
