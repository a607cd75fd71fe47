//! Checks that a stream can be read after its untrim, and that its feed agrees with it.
//!
//! The mistake that has hidden the oldest records can have done more. A lifecycle rule may have deleted newer chunks
//! under a wrong retention, and a feed that was enabled meanwhile has left the hidden records out. No records are compared.

use std::ops::Range;

use futures::{StreamExt, TryStreamExt, future::ready};

use crate::backup::records::feed_copies::ActiveFeed;
use crate::backup::untrim::report::{Problem, Untrimmed};
use crate::backup::untrim::request::Run;
use crate::backup::{Error, Result};
use crate::engine::Engine;
use crate::runtime::concurrent::ITEMS_AT_ONCE;
use crate::service::walk::Container;
use crate::storage::format::placeholder::add_range;
use crate::storage::format::{index::Ref, manifest::Manifest};
use crate::storage::index_page::IndexWalk;
use crate::store::exists;
use crate::types::error::describe;
use crate::types::event::Direction;

/// How often the chunks are checked while sweeps or erasures keep replacing them.
const ATTEMPTS_MAX: usize = 8;

/// The chunks with any of these positions that the store lacks, oldest first.
pub(super) async fn missing_chunks(
    engine: &Engine,
    version: &Manifest,
    positions: &Range<u64>,
) -> Result<Vec<Ref>> {
    let store = &**engine.store();
    let Range { start, end } = *positions;
    let skips = move |object: &Ref| object.end_seq() <= start || object.base_seq >= end;
    let walk = IndexWalk::new(store, version, version.refs().copied().collect());
    let objects = futures::stream::try_unfold(walk, move |mut walk| async move {
        let next = walk.next_skipping(skips).await?;
        Ok::<_, Error>(next.map(|object| (object, walk)))
    });
    let checks = objects.map_ok(move |object: Ref| async move {
        let is_missing = !object.is_page() && !exists(store, &version.key_of(&object)).await?;
        Ok::<_, Error>(is_missing.then_some(object))
    });
    let checks = checks.try_buffered(ITEMS_AT_ONCE).boxed();
    checks
        .try_filter_map(|missing| ready(Ok(missing)))
        .try_collect()
        .await
}

/// Finds the damage among the records that were readable before the untrim. Its steps have checked the others.
pub(super) async fn find_damage(run: Run<'_>, report: &Untrimmed) -> Result<Option<Problem>> {
    let returned = report.returned();
    let mut last = None;
    for _ in 0..ATTEMPTS_MAX {
        let current = run.stream.reload().await?;
        let Some(current) = current.filter(|current| current.doc.header.is_live()) else {
            return Ok(None);
        };
        let positions = returned.end.max(current.doc.log.last_trim())..u64::MAX;
        let problem = match missing_chunks(run.engine, &current.doc, &positions).await {
            Err(error) if error.is_damage() => Problem::Damaged(describe(&error)),
            missing => {
                let mut lost = Vec::new();
                for chunk in missing? {
                    // A dry run has not written the chunks of returned records again.
                    if returned.is_empty() || chunk.base_seq >= returned.end {
                        add_range(&mut lost, chunk.seq_nums());
                    }
                }
                if lost.is_empty() {
                    return Ok(None);
                }
                Problem::MissingChunks(lost)
            }
        };
        // A sweep or an erasure may have replaced the objects, so only the same result twice in a row counts.
        if last.as_ref() == Some(&problem) {
            return Ok(last);
        }
        last = Some(problem);
    }
    let why = "other processes keep replacing its chunks";
    Err(Error::Refused(why.to_owned()))
}

/// Finds the readable records that a feed with history lacks, because they were hidden when the stream joined it.
pub(super) async fn find_absent_from_feed(
    run: Run<'_>,
    report: &Untrimmed,
) -> Result<Option<Problem>> {
    let current = run.stream.known_live()?;
    let start = report.returned().start;
    let Some(member) = current
        .doc
        .header
        .membership()
        .filter(|member| member.first_seq_num > start)
    else {
        return Ok(None);
    };
    let basin = Container::load(&**run.engine.store(), &run.request.container()).await?;
    let Some(basin) = basin.filter(|basin| {
        let link = basin.header().feed_link();
        link.is_some_and(|link| link.feed == member.feed && link.has_history())
    }) else {
        return Ok(None);
    };
    let mut end = member.first_seq_num;
    // After a restore or repair, the feed may have the records under an earlier incarnation.
    if let Some(feed) = ActiveFeed::of(run.engine, &basin) {
        let mut reader = feed
            .read_all(&run.request.stream, Direction::Forwards)
            .await?;
        while let Some(copy) = reader.next().await? {
            if copy.event.incarnation.is_related_to(member.shown_as) {
                end = end.min(copy.event.seq_num);
                break;
            }
        }
    }
    Ok((start < end).then_some(Problem::AbsentFromFeed(start..end)))
}
