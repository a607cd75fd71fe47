//! Replaces damaged or missing chunks, index pages, snapshots and producer pages.
//!
//! `rewrite.rs` writes what can be salvaged to new objects, and then the index pages above them. One commit swaps the refs.
//! If a number is a guess, that commit also begins another history.
//!
//! Appends go on meanwhile, and move refs into new index pages. The commit then fails, and only those pages are written
//! again. The step starts over only if the new objects may be gone, or the damaged ones have changed.
//!
//! This file also renews a wrong event index, and ends the history of a stream that was rolled back.

use std::collections::HashMap;

use crate::cli::repair::rewrite::{Flaw, NewIndex, Rewrite};
use crate::cli::repair::work::{Error, Result, Work};
use crate::cli::repair::{effect::Effect, writer::Writer};
use crate::engine::Stream;
use crate::storage::cas::commit::check_writer;
use crate::storage::format::feed::position::after_loss;
use crate::storage::format::{
    identity::Identity, index::Ref, manifest::Manifest, placeholder::replace_objects,
};
use crate::types::{display::count, event::History, id::ObjectId};

const NEW_INDEX: &str = "start a new event index; queries are slower until a sweep has built it";
const INLINE: &str = "they lie in the manifest, and a repair replaces only those in chunks";
const NO_RECORDS: &str = "the backup has no readable records for them";

/// How often a step starts over.
const ATTEMPTS_MAX: usize = 4;
/// How often the new objects are linked into the index of a busy stream.
const COMMITS_MAX: usize = 32;
/// Bytes of records for each byte of memory that their refs need, if all chunks are small.
const BYTES_PER_INDEX_BYTE: u64 = 64;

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
        match try_replace(work, identity, damaged, flaw).await {
            Err(Error::Changed) if work.may_commit().is_ok() => work.effect = Effect::default(),
            done => return done,
        }
    }
    try_replace(work, identity, damaged, flaw).await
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
    work.reserve(base.metered_bytes() / BYTES_PER_INDEX_BYTE)
        .await;
    work.load_saved(base, Some(base.header.history())).await?;
    let mut rewrite = Rewrite::new(Writer::new(work, base), damaged, flaw);
    rewrite.replace_chunks().await?;
    let index = rewrite.index_of(base).await?;
    if flaw == Flaw::Placeholders && index.replaced.is_empty() {
        let work = rewrite.writer.work;
        let why = work.backup_obstacle().or(work.effect.refusal.as_deref());
        let refusal = Some(why.unwrap_or(NO_RECORDS).to_owned());
        work.effect = Effect {
            refusal,
            ..Effect::default()
        };
        return Ok(());
    }
    let side_objects = rewrite.replace_side_objects().await?;
    let declared = rewrite.declare().await?;
    let work = &mut *rewrite.writer.work;
    let all = base.log.next_seq_num - base.log.trim_point;
    work.does_with_records(format!(
        "replace {}, and keep {} of {}",
        count(damaged.len() as u64, "object"),
        all.saturating_sub(declared.lost),
        count(all, "record")
    ));
    if declared.has_guess {
        work.begins_history();
    }
    if !work.may_commit()? {
        return Ok(());
    }
    let swap = Swap {
        base,
        side_objects,
        has_guess: declared.has_guess,
    };
    swap.commit(&stream, &mut rewrite, index).await
}

/// The commit that puts new objects in the place of damaged ones.
struct Swap<'a> {
    /// The version that was current when the first new object was written.
    base: &'a Manifest,
    /// The replacement of each damaged snapshot and producer page; `None` if its content is lost.
    side_objects: HashMap<ObjectId, Option<Ref>>,
    has_guess: bool,
}

impl Swap<'_> {
    /// Commits the new objects. After a conflict, it links them into the index of the current version.
    async fn commit(
        &self,
        stream: &Stream,
        rewrite: &mut Rewrite<'_, '_>,
        mut index: NewIndex,
    ) -> Result<()> {
        for _ in 0..COMMITS_MAX {
            let edit = |now: &Manifest| self.apply_to(now, &index);
            match rewrite.writer.work.update(stream, edit).await {
                Err(Error::Changed) => {}
                done => return done,
            }
            let current = stream.refresh_live().await?;
            if !self.may_name_new_objects(&current.doc) {
                break;
            }
            index = rewrite.index_of(&current.doc).await?;
        }
        Err(Error::Changed)
    }

    /// Under another epoch, the sweeper may have collected the new objects (I-8).
    fn may_name_new_objects(&self, version: &Manifest) -> bool {
        version.header.history() == self.base.header.history()
            && version.collection_epoch == self.base.collection_epoch
    }

    /// The version after `now`; `None` if `now` no longer has the refs that the new index replaces.
    fn apply_to(&self, now: &Manifest, index: &NewIndex) -> Option<Manifest> {
        let mut next = if self.has_guess {
            after_loss(now)
        } else {
            now.next()
        };
        if replace_objects(&mut next, &index.replaced) != index.replaced.len() {
            return None;
        }
        // A client may have replaced a damaged snapshot or producer page meanwhile, which is just as good.
        replace_objects(&mut next, &self.side_objects);
        if let Some(levels) = &index.levels {
            if now.levels != levels.former {
                return None;
            }
            next.levels.clone_from(&levels.new);
        }
        next.header.renew_event_index();
        next.classes_used |= self.base.data_class().bit();
        self.may_name_new_objects(now).then_some(next)
    }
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
    work.begins_history();
    if base.header.event_index().is_some() {
        work.does(NEW_INDEX);
    }
    work.ignores_backup("other records may already have the positions of the lost ones");
    work.loses_from(lost_from);
    let end = |now: &Manifest| (now.header.history() == history).then(|| after_loss(now));
    work.update(&stream, end).await
}
