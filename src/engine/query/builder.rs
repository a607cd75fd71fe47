//! Builds segments from records and from smaller segments.
//!
//! One step writes one whole segment, or four shards. It needs a few MiB, however large the span is.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, try_join_all};

use crate::engine::error::{Error, Result};
use crate::engine::query::segments::Segments;
use crate::engine::read::runs::RunLoader;
use crate::runtime::cpu;
use crate::runtime::freeze::Stopwatch;
use crate::storage::event_index::{LEVEL_MAX, SegmentId, Span};
use crate::storage::format::segment::{Entries, Segment};
use crate::storage::format::segment_set::SegmentSet;
use crate::types::event::Direction;
use crate::types::query::Terms;
use crate::types::time::Deadline;

/// Size of the records that one step reads, unless 256 of them are larger.
const STEP_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// Builds segments of a committed version (I-33).
pub(crate) struct Builder<'a> {
    segments: Segments<'a>,
    /// Segments that are known to exist.
    pub(crate) existing: SegmentSet,
    /// Whole segments that end before this position probably exist, too.
    built_to: u64,
    /// No step begins after it.
    deadline: Deadline,
    /// Time since the version was current.
    age: Stopwatch,
    /// Spans with a record that cannot be read, and the first such error.
    unreadable: BTreeSet<Span>,
    damage: Option<Error>,
}

/// Why a segment was not built.
enum Stopped {
    /// One of its records cannot be read. Other segments may still be built.
    Unreadable,
    OutOfTime,
    Failed(Error),
}

impl From<Error> for Stopped {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

type Step<T> = std::result::Result<T, Stopped>;

impl<'a> Builder<'a> {
    /// `age` has run since the version was current.
    pub(crate) fn new(
        segments: Segments<'a>,
        existing: SegmentSet,
        age: Stopwatch,
        deadline: Deadline,
    ) -> Self {
        Self { segments, existing, built_to: 0, deadline, age, unreadable: BTreeSet::new(), damage: None }
    }

    /// Builds the whole segments that the records from `built_to` on have completed. It lists nothing.
    pub(super) async fn build_newest(&mut self, built_to: u64) -> Result<bool> {
        self.built_to = built_to;
        self.build_cover(self.segments.index.whole_level, built_to).await
    }

    /// Builds what is missing of the largest segments from a position on. Returns whether the time was enough. If records cannot
    /// be read, it builds all other segments before it fails.
    pub(crate) async fn build_from(&mut self, position: u64) -> Result<bool> {
        self.build_cover(LEVEL_MAX, position).await
    }

    async fn build_cover(&mut self, level_max: u8, from: u64) -> Result<bool> {
        let Segments { index, manifest, .. } = self.segments;
        let cover = index.cover(level_max, from.max(manifest.first_held())..manifest.log.next_seq_num);
        for id in cover.into_iter().flat_map(|span| index.segments(span)) {
            match if self.existing.contains(id) { Ok(()) } else { self.build(id).await.map(drop) } {
                Ok(()) | Err(Stopped::Unreadable) => {}
                Err(Stopped::OutOfTime) => return Ok(false),
                Err(Stopped::Failed(error)) => return Err(error),
            }
        }
        self.damage.take().map_or(Ok(true), Err)
    }

    /// Builds a segment, and the other shards that are made of the same smaller ones.
    fn build(&mut self, id: SegmentId) -> BoxFuture<'_, Step<Arc<Segment>>> {
        async move {
            let (index, span) = (self.segments.index, id.span);
            if self.unreadable.contains(&span) {
                return Err(Stopped::Unreadable);
            }
            if self.deadline.has_passed() {
                return Err(Stopped::OutOfTime);
            }
            let mut entries = Entries::new(span);
            let added = match span.level > index.whole_level || self.is_heavy(span) {
                true => self.add_built_children(id, &mut entries).await,
                false => self.add_children(span, &mut entries).await,
            };
            if let Err(Stopped::Unreadable) = added {
                self.unreadable.insert(span);
            }
            added?;
            let siblings = index.segments(span).filter(move |other| other.shard / 4 == id.shard / 4);
            let encoded = cpu::run(entries.bytes(), move || entries.encode(index, siblings)).await;
            // The stream may have been deleted and swept since. Nothing would remove the segment.
            if self.age.is_overdue() {
                return Err(Stopped::OutOfTime);
            }
            let segments = self.segments;
            let built = try_join_all(encoded.into_iter().map(|(id, bytes)| segments.put(id, bytes))).await?;
            built.iter().for_each(|segment| self.existing.insert(segment.id, segments.shared.clock.now_ms()));
            Ok(built.into_iter().find(|segment| segment.id == id).expect("a shard is one of its siblings"))
        }
        .boxed()
    }

    /// Whether reading the records of a span probably takes too long for one step. Its children then get segments first.
    fn is_heavy(&self, span: Span) -> bool {
        let manifest = self.segments.manifest;
        let record_bytes =
            manifest.metered_bytes() / (manifest.log.next_seq_num - manifest.first_held()).max(1);
        span.level > 0 && record_bytes.saturating_mul(span.end - span.start) > STEP_BYTES_MAX
    }

    /// The children of a span that have records.
    fn held_children(&self, span: Span) -> impl Iterator<Item = Span> + use<> {
        let first_held = self.segments.manifest.first_held();
        span.children().filter(move |child| child.end > first_held)
    }

    /// Loads those of these segments that probably exist.
    async fn load(&mut self, ids: &[SegmentId]) -> Result<Vec<Option<Arc<Segment>>>> {
        let (segments, this) = (self.segments, &*self);
        // A listing may lack the small segments of an interrupted build.
        let is_unlisted = |span: Span| {
            span.level < segments.index.whole_level
                && this.is_heavy(segments.index.span(span.level + 1, span.start))
        };
        let load = |id: &SegmentId| {
            let (id, may_exist) =
                (*id, id.span.end <= this.built_to || this.existing.contains(*id) || is_unlisted(id.span));
            async move { if may_exist { segments.load_again(id).await } else { Ok(None) } }
        };
        let loaded = try_join_all(ids.iter().map(load)).await?;
        ids.iter()
            .zip(&loaded)
            .filter(|(_, found)| found.is_none())
            .for_each(|(id, _)| self.existing.remove(*id));
        Ok(loaded)
    }

    /// Adds the four segments of the level below that have the terms of a segment. Builds those that are missing.
    async fn add_built_children(&mut self, id: SegmentId, entries: &mut Entries) -> Step<()> {
        let ids: Vec<_> =
            self.held_children(id.span).map(|span| SegmentId { span, shard: id.shard / 4 }).collect();
        let (mut children, mut outcome) = (Vec::new(), Ok(()));
        for (loaded, id) in self.load(&ids).await?.into_iter().zip(ids) {
            match if let Some(loaded) = loaded { Ok(loaded) } else { self.build(id).await } {
                Ok(child) => children.push(child),
                // Searches can use the other three.
                Err(Stopped::Unreadable) => outcome = Err(Stopped::Unreadable),
                Err(stopped) => return Err(stopped),
            }
        }
        children.iter().for_each(|child| entries.add_segment(child));
        outcome
    }

    /// Adds all terms of a whole span: from smaller segments if they exist, otherwise from the records.
    fn add_children<'b>(&'b mut self, span: Span, entries: &'b mut Entries) -> BoxFuture<'b, Step<()>> {
        async move {
            let ids: Vec<_> = self.held_children(span).map(|span| SegmentId { span, shard: 0 }).collect();
            let loaded = self.load(&ids).await?;
            if loaded.iter().all(Option::is_none)
                && (span.level == 0 || !(span.start + 1..span.end).contains(&self.built_to))
            {
                return self.add_records(span.start..span.end, entries).await;
            }
            for (loaded, id) in loaded.into_iter().zip(ids) {
                match loaded {
                    Some(child) => entries.add_segment(&child),
                    None => self.add_children(id.span, entries).await?,
                }
            }
            Ok(())
        }
        .boxed()
    }

    /// Adds all records of a range that the version holds, also expired ones: a longer retention would bring them back.
    async fn add_records(&mut self, range: Range<u64>, entries: &mut Entries) -> Step<()> {
        let Segments { shared, manifest, .. } = self.segments;
        let loader = RunLoader::new(shared, manifest, Direction::Forwards);
        let mut rest = range.start.max(manifest.first_held())..range.end;
        while !rest.is_empty() {
            let loaded = match loader.load(std::slice::from_ref(&rest)).await {
                Err(error @ (Error::Unreadable { .. } | Error::Missing(_))) => {
                    self.damage.get_or_insert(error);
                    return Err(Stopped::Unreadable);
                }
                loaded => loaded?,
            };
            for run in &loaded.runs {
                run.for_each(manifest, &rest, |position, record| {
                    Terms::parse(record.headers(), manifest.source())
                        .iter()
                        .for_each(|terms| entries.add_event(position, terms));
                })?;
                rest.start = run.positions.end;
            }
            // Cached blocks would keep the thread.
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}
