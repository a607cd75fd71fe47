//! Replaces damaged or missing chunks, index pages, snapshots and producer pages.
//!
//! What can be salvaged is written to new objects, as are the index pages above them. Lost records become placeholders,
//! so the others keep their sequence numbers. One commit swaps the refs, and fails if the sweeper has changed them
//! meanwhile. If a number is a guess, that commit also begins another history.
//!
//! This file also renews a wrong event index, and ends the history of a stream that was rolled back.

use std::collections::{HashMap, HashSet};

use crate::storage::cas::commit::check_writer;
use crate::storage::format::feed_position::after_loss;
use crate::storage::format::index::{Ref, Target};
use crate::storage::format::salvage::{Slot, is_whole};
use crate::storage::format::{
    identity::Identity, manifest::Manifest, placeholder::replace_objects,
};
use crate::storage::index_page::StoredPage;
use crate::tools::repair::work::{Effect, Error, NEW_HISTORY, Result, Work};
use crate::tools::repair::{chunk::complete_from_store, numbering::Numbering, saved};
use crate::tools::repair::{loose::LooseChunks, writer::Writer};
use crate::types::{display::count, event::History, id::ObjectId};

const NEW_INDEX: &str = "start a new event index; queries are slower until a sweep has built it";
const INLINE: &str = "they lie in the manifest, and a repair replaces only those in chunks";
const NO_RECORDS: &str = "the backup has no readable records for them";

/// Attempts to replace objects whose refs a busy writer keeps moving into new index pages.
const ATTEMPTS_MAX: usize = 4;

/// What is wrong with the objects that a step replaces.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Flaw {
    Damage,
    /// They are intact chunks with placeholders. The step has no effect unless a backup has some of those records.
    Placeholders,
}

/// Commits a version of a stream that names none of these objects. Appends may go on meanwhile.
pub(super) async fn replace(
    work: &mut Work<'_>,
    identity: &Identity,
    damaged: &[ObjectId],
    flaw: Flaw,
) -> Result<()> {
    if flaw == Flaw::Placeholders && damaged.is_empty() {
        work.effect.refusal = Some(INLINE.to_owned());
        return Ok(());
    }
    for _ in 1..ATTEMPTS_MAX {
        match Box::pin(try_replace(work, identity, damaged, flaw)).await {
            Err(Error::Changed) if work.may_commit().is_ok() => work.effect = Effect::default(),
            done => return done,
        }
    }
    Box::pin(try_replace(work, identity, damaged, flaw)).await
}

async fn try_replace(
    work: &mut Work<'_>,
    identity: &Identity,
    damaged: &[ObjectId],
    flaw: Flaw,
) -> Result<()> {
    let stream = work.engine.stream(identity);
    let base = &stream.refresh_live().await?.doc;
    check_writer(base, identity)?;
    work.load_saved(base, Some(base.header.history())).await?;
    let mut index = Rewrite::load(
        Writer::new(work, base),
        damaged.iter().copied().collect(),
        flaw,
    )
    .await?;
    let mut replaced = HashMap::new();
    let mut rewritten = base.clone();
    for refs in rewritten.levels.iter_mut().rev() {
        for old in std::mem::take(refs) {
            let new = Box::pin(index.rewrite(old)).await?;
            if new != [old] {
                replaced.insert(old.id, new.first().copied());
            }
            refs.extend(new);
        }
    }
    if flaw == Flaw::Placeholders && replaced.is_empty() {
        let work = index.writer.work;
        let why = work.backup_obstacle().or(work.effect.refusal.as_deref());
        let refusal = Some(why.unwrap_or(NO_RECORDS).to_owned());
        work.effect = Effect {
            refusal,
            ..Effect::default()
        };
        return Ok(());
    }
    // A chunk of very many placeholders is replaced by several, which may need index pages.
    let has_more_refs = rewritten.refs().count() > base.refs().count();
    if has_more_refs {
        rewritten.tail.0.clear();
        index.writer.shrink(&mut rewritten).await?;
    }
    if let Some(durable) = &base.log.durable {
        if let Some(snapshot) = &durable.snapshot_ref
            && damaged.contains(&snapshot.object.id)
        {
            let loss = format!("the snapshot at offset {:016x}", snapshot.at);
            let new = index.rewrite_side_object(snapshot.object, loss).await?;
            replaced.insert(snapshot.object.id, new);
        }
        if let Some(page) = durable.producers.page
            && damaged.contains(&page.object.id)
        {
            let loss = "the state of older producers: their repeated appends are not recognised";
            let new = index
                .rewrite_side_object(page.object, loss.to_owned())
                .await?;
            replaced.insert(page.object.id, new);
        }
    }
    let Rewrite { writer, loose, .. } = index;
    let all = base.log.next_seq_num - base.log.trim_point;
    let declared = writer.finish().await?;
    let kept = all.saturating_sub(declared.lost);
    work.does(format!(
        "replace {}, and keep {kept} of {}",
        count(damaged.len() as u64, "object"),
        count(all, "record")
    ));
    loose.set_aside(work).await?;
    if declared.has_guess {
        work.does(NEW_HISTORY);
    }
    let edit = |now: &Manifest| {
        let mut next = if declared.has_guess {
            after_loss(now)
        } else {
            now.next()
        };
        let has_refs = replace_objects(&mut next, &replaced) == replaced.len()
            && (!has_more_refs || now.levels == base.levels);
        if has_more_refs {
            next.levels.clone_from(&rewritten.levels);
        }
        next.header.renew_event_index();
        next.classes_used |= base.data_class().bit();
        // Under another epoch, the sweeper may have collected the new objects (I-8).
        let may_name_new_objects = now.header.history() == base.header.history()
            && now.collection_epoch == base.collection_epoch;
        (has_refs && may_name_new_objects).then_some(next)
    };
    work.update(&stream, edit).await
}

/// Replaces the event index with this id by one without segments. Queries and the sweeper build them from the records.
pub(super) async fn renew_event_index(
    work: &mut Work<'_>,
    identity: &Identity,
    id: ObjectId,
) -> Result<()> {
    let stream = work.engine.stream(identity);
    check_writer(&stream.refresh_live().await?.doc, identity)?;
    work.does(NEW_INDEX);
    let renew = |now: &Manifest| {
        if now.header.event_index()?.id != id {
            return None;
        }
        let mut next = now.next();
        next.header.renew_event_index();
        Some(next)
    };
    work.update(&stream, renew).await
}

/// Ends a history in which a stream has lost its newest records, because their positions are used again (I-34).
pub(super) async fn end_history(
    work: &mut Work<'_>,
    identity: &Identity,
    history: History,
    lost_from: u64,
) -> Result<()> {
    let stream = work.engine.stream(identity);
    let base = &stream.refresh_live().await?.doc;
    check_writer(base, identity)?;
    work.does(NEW_HISTORY);
    if base.header.event_index().is_some() {
        work.does(NEW_INDEX);
    }
    work.ignores_backup("other records may already have the positions of the lost ones");
    work.loses_from(lost_from);
    let end = |now: &Manifest| (now.header.history() == history).then(|| after_loss(now));
    work.update(&stream, end).await
}

/// Rewrites the index of one version.
struct Rewrite<'a, 'w> {
    writer: Writer<'a, 'w>,
    damaged: HashSet<ObjectId>,
    /// Content of the index pages that can be read.
    pages: HashMap<ObjectId, Vec<Ref>>,
    loose: LooseChunks,
    flaw: Flaw,
}

impl<'a, 'w> Rewrite<'a, 'w> {
    async fn load(writer: Writer<'a, 'w>, damaged: HashSet<ObjectId>, flaw: Flaw) -> Result<Self> {
        let store = writer.work.store();
        let stream = writer.stream;
        let mut open = stream.levels.concat();
        open.extend(stream.side_objects());
        let mut used = HashSet::new();
        let mut pages = HashMap::new();
        while let Some(object) = open.pop() {
            // A damaged object is searched for records, too: an intact chunk may lie under the key of another one.
            if !damaged.contains(&object.id) {
                used.insert(object.id);
            }
            if !object.is_page() {
                continue;
            }
            let stored =
                StoredPage::fetch(store, &stream.hash, stream.header.incarnation, &object).await?;
            match stored.salvage()? {
                Some(page) => {
                    open.extend(&page.refs);
                    pages.insert(object.id, page.refs);
                }
                None if damaged.contains(&object.id) => {}
                None => return Err(Error::Changed),
            }
        }
        let mut loose = match flaw {
            Flaw::Damage => LooseChunks::load(store, stream, &used).await?,
            Flaw::Placeholders => LooseChunks::default(),
        };
        // The damaged chunks have positions, so they must not fill the gap of a lost page.
        loose.placed.extend(&damaged);
        Ok(Self {
            loose,
            flaw,
            writer,
            damaged,
            pages,
        })
    }

    /// Refs to the same records that lead to no damaged object.
    async fn rewrite(&mut self, object: Ref) -> Result<Vec<Ref>> {
        let is_damaged = self.damaged.contains(&object.id);
        let Target::Page { level, .. } = object.target else {
            return if is_damaged {
                self.rewrite_chunk(object).await
            } else {
                Ok(vec![object])
            };
        };
        let mut refs = Vec::new();
        if let Some(old) = self.pages.remove(&object.id) {
            for child in &old {
                refs.extend(Box::pin(self.rewrite(*child)).await?);
            }
            if refs == old && !is_damaged {
                return Ok(vec![object]);
            }
        } else {
            let saved = saved::pieces(self.writer.work, &self.loose, &object);
            let numbering = Numbering::load(&mut self.writer, &mut self.loose, object, saved);
            let mut numbering = Box::pin(numbering).await?;
            let pieces = numbering.lay_out();
            refs = Box::pin(numbering.write(pieces)).await?;
            for below in 0..level {
                refs = self.writer.pages(below, &refs).await?;
            }
        }
        if is_damaged {
            self.writer
                .work
                .set_aside(&self.writer.key(&object))
                .await?;
        }
        Ok(vec![self.writer.page(level, refs).await?])
    }

    async fn rewrite_chunk(&mut self, chunk: Ref) -> Result<Vec<Ref>> {
        if self.flaw == Flaw::Placeholders {
            return Ok(vec![
                Box::pin(saved::replace_placeholders(&mut self.writer, chunk)).await?,
            ]);
        }
        let mut slots = self.salvage(&chunk).await?;
        if !is_whole(&slots, &chunk) {
            slots = Box::pin(saved::complete_by_numbers(&mut self.writer, &chunk, slots)).await?;
        }
        if !is_whole(&slots, &chunk) {
            let completed = complete_from_store(&mut self.writer, &mut self.loose, &chunk, slots);
            slots = Box::pin(completed).await?;
        }
        self.writer.chunks(chunk, slots).await
    }

    /// Writes a snapshot or producer page again. If its content is lost, this reports the `loss` and returns `None`.
    async fn rewrite_side_object(&mut self, object: Ref, loss: String) -> Result<Option<Ref>> {
        let slots = self.salvage(&object).await?;
        if !is_whole(&slots, &object) {
            self.writer.work.loses(loss);
            return Ok(None);
        }
        Ok(Some(Ref {
            metered_bytes: object.metered_bytes,
            ..self.writer.chunk(object, slots).await?
        }))
    }

    /// Sets a chunk aside, and reads what is left of it in the store and in the backup.
    async fn salvage(&self, chunk: &Ref) -> Result<Vec<Slot>> {
        self.writer.work.set_aside(&self.writer.key(chunk)).await?;
        let remains = self.writer.remains(chunk).await?;
        saved::complete_from_copy(self.writer.work, chunk, remains).await
    }
}
