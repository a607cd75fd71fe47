//! Finds a stream's records in the chunks that no intact ref names.
//!
//! Sequence numbers are stored in refs, not in chunks. So after the loss of a manifest or an index page, the records
//! still exist, but their numbers are unknown. The stream's prefix also holds chunks that must not return: the inputs
//! of merges, and uploads of appends that were never committed.
//!
//! Chunks that a surviving index page names keep their numbers. The others are sorted by arrival time, freed of
//! duplicates, and fitted into the gaps, and what remains of a gap becomes placeholders. Unless the chunks fill a gap
//! exactly and in a clear order, the numbers are an estimate, which the plan reports as a loss.
//!
//! This file only writes new objects, which count once the caller commits a manifest, so a crash leaves just orphans.
//! Chunks that may hold lost records but find no place are set aside, since the sweeper would delete them.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};

use crate::service::durable::is_json_message;
use crate::storage::format::index::{Page, Ref, Target};
use crate::storage::format::manifest::Manifest;
use crate::storage::format::placeholder::metered_bytes;
use crate::storage::format::record::StampedRecord;
use crate::storage::format::salvage::{self, SalvageOutcome, Slot};
use crate::storage::key::{self, DataClass, StreamKind};
use crate::store::{Store, list_all};
use crate::tools::repair::work::{Result, Work};
use crate::tools::repair::writer::{Writer, span};
use crate::types::display::records;
use crate::types::{display::count, feed::FeedEvent, id::ObjectId};

const READS_AT_ONCE: usize = 4;

/// The chunks of a stream that no intact ref names. A chunk has a *place* once a new ref gives it sequence numbers.
#[derive(Default)]
pub(super) struct LooseChunks {
    /// Keys of the chunks that have no place yet, readable or not.
    keys: BTreeMap<ObjectId, String>,
    /// The chunks with an intact footer, in order of arrival.
    chunks: Vec<Chunk>,
    /// Refs to the chunks from index pages, in the order of their sequence numbers.
    numbered: Vec<Ref>,
    /// Whether a chunk without a place may have records that count as lost.
    has_doubts: bool,
}

#[derive(Clone, Copy)]
struct Chunk {
    /// A ref that is derived from the chunk's footer. It has no sequence number yet.
    summary: Ref,
    /// Arrival time and checksum of the first and of the last record.
    ends: [Option<(u64, u32)>; 2],
    is_json: bool,
    is_text: bool,
    is_of_feed: bool,
}

impl Chunk {
    fn read(stream: &Manifest, object: &Bytes, id: ObjectId, class: DataClass) -> Option<Self> {
        let mut summary = salvage::ref_to(object, id, class, stream.header.incarnation)?;
        let is_durable = stream.identity.as_ref()?.kind == StreamKind::Durable;
        let slots = salvage::records(object, &summary, stream.header.incarnation).ok()?;
        let all = || slots.iter().flatten().map(|(_, record)| record);
        let end = |slot: Option<&Slot>| {
            slot?
                .as_ref()
                .map(|(at_ms, record)| (*at_ms, crc32c::crc32c(&record.body)))
        };
        // Skip the snapshots and producer pages of a Durable Stream. They are stored as chunks, too, but have no
        // timestamp.
        if is_durable && summary.last_timestamp == 0 {
            return None;
        }
        summary.metered_bytes = all().map(|record| metered_bytes(stream, record)).sum();
        Some(Self {
            summary,
            ends: [end(slots.first()), end(slots.last())],
            is_json: is_durable && all().all(|record| is_json_message(&record.body)),
            is_text: is_durable && all().all(|record| std::str::from_utf8(&record.body).is_ok()),
            is_of_feed: all().next().is_some_and(is_feed_event),
        })
    }

    /// Whether the `other` chunk, which does not begin later than this one, has all records of this one.
    fn is_part_of(&self, other: &Self) -> bool {
        let own = self.summary;
        let outer = other.summary;
        let shares_end = self
            .ends
            .iter()
            .zip(other.ends)
            .any(|(own, other)| own.is_some() && *own == other);
        let is_inside = outer.first_arrival_ms < own.last_arrival_ms
            && own.first_arrival_ms < outer.last_arrival_ms;
        own.last_arrival_ms <= outer.last_arrival_ms
            && own.count <= outer.count
            && (shares_end || is_inside)
    }
}

fn is_feed_event(record: &StampedRecord) -> bool {
    FeedEvent::parse(&record.clone().at(0)).is_some()
}

/// The times by which chunks are ordered.
fn times(chunk: &Ref) -> [u64; 4] {
    [
        chunk.first_arrival_ms,
        chunk.timestamp_floor,
        chunk.last_arrival_ms,
        chunk.last_timestamp,
    ]
}

/// Whether the times of chunks leave no doubt about their order.
fn is_ordered(chunks: &[Ref]) -> bool {
    chunks.is_sorted_by(|a, b| times(a) < times(b))
}

/// Puts a chunk at the start of a span, and removes its records from the span.
fn place(chunk: Ref, rest: &mut Ref) -> Ref {
    let placed = Ref {
        base_seq: rest.base_seq,
        timestamp_floor: rest.timestamp_floor,
        last_timestamp: chunk.last_timestamp.max(rest.timestamp_floor),
        first_arrival_ms: chunk.first_arrival_ms.max(rest.first_arrival_ms),
        last_arrival_ms: chunk.last_arrival_ms.max(rest.first_arrival_ms),
        ..chunk
    };
    *rest = after(&placed, rest);
    placed
}

/// The part of a span that follows a ref.
fn after(earlier: &Ref, all: &Ref) -> Ref {
    span(
        earlier.end_seq()..all.end_seq(),
        earlier.last_timestamp..=all.last_timestamp,
        earlier.last_arrival_ms..=all.last_arrival_ms,
    )
}

impl LooseChunks {
    /// Reads all objects of a stream but the `used` ones.
    pub(super) async fn load(
        store: &dyn Store,
        stream: &Manifest,
        used: &HashSet<ObjectId>,
    ) -> Result<Self> {
        let hash = &stream.hash;
        let incarnation = stream.header.incarnation;
        let mut loose = Self::default();
        // Segments of an event index lie among the index pages, but have no object id.
        let unused = async |prefix| -> Result<Vec<(ObjectId, String)>> {
            let mut unused = Vec::new();
            for listed in list_all(store, prefix).await? {
                if let Some(id) = key::object_id(&listed.key)
                    && !used.contains(&id)
                {
                    unused.push((id, listed.key));
                }
            }
            Ok(unused)
        };
        for class in DataClass::ALL {
            let keys = unused(key::chunks(class, hash, incarnation)).await?;
            let reads = stream::iter(&keys).map(|(id, key)| async move {
                store
                    .get(key)
                    .await
                    .map(|found| Chunk::read(stream, &found?.bytes, *id, class))
            });
            let chunks: Vec<_> = reads.buffered(READS_AT_ONCE).try_collect().await?;
            loose.chunks.extend(chunks.into_iter().flatten());
            loose.keys.extend(keys);
        }
        for (_, key) in unused(key::pages(hash, incarnation)).await? {
            let Some(object) = store.get(&key).await? else {
                continue;
            };
            let page = SalvageOutcome::read(&object.bytes, |bytes| {
                Page::decode_checked(bytes, incarnation)
            });
            let page = page
                .map_err(|why| crate::storage::Error::damaged(key, why))?
                .into_doc();
            loose.numbered.extend(
                page.into_iter()
                    .flat_map(|page| page.refs)
                    .filter(|chunk| loose.keys.contains_key(&chunk.id)),
            );
        }
        loose.forget_copies();
        loose.chunks.sort_by_key(|chunk| {
            (
                chunk.summary.first_arrival_ms,
                u64::MAX - chunk.summary.count,
            )
        });
        loose
            .numbered
            .sort_by_key(|chunk| (chunk.base_seq, u64::MAX - chunk.count));
        Ok(loose)
    }

    /// Keeps one of each set of equal chunks, because an earlier repair may have made copies. A chunk that a page names always stays.
    fn forget_copies(&mut self) {
        let content = |chunk: &Ref| match chunk.target {
            Target::Chunk {
                footer_crc, bytes, ..
            } => Some((footer_crc, bytes, chunk.last_arrival_ms)),
            Target::Page { .. } => None,
        };
        let numbered: HashSet<_> = self.numbered.iter().map(|chunk| chunk.id).collect();
        let mut seen: HashSet<_> = self
            .chunks
            .iter()
            .filter(|chunk| numbered.contains(&chunk.summary.id))
            .map(|chunk| content(&chunk.summary))
            .collect();
        let is_copy = |chunk: &mut Chunk| {
            if numbered.contains(&chunk.summary.id) {
                return false;
            }
            let is_first = seen.insert(content(&chunk.summary));
            !is_first
        };
        for copy in self.chunks.extract_if(.., is_copy) {
            self.keys.remove(&copy.summary.id);
        }
    }

    /// The content type that all messages of a Durable Stream fit.
    pub(super) fn content_type(&self) -> &'static str {
        if self.chunks.iter().all(|chunk| chunk.is_json) {
            "application/json"
        } else if self.chunks.iter().all(|chunk| chunk.is_text) {
            "text/plain"
        } else {
            "application/octet-stream"
        }
    }

    /// Whether a chunk begins with an event of a feed.
    pub(super) fn has_feed_events(&self) -> bool {
        self.chunks.iter().any(|chunk| chunk.is_of_feed)
    }

    /// Number of the records in chunks that were complete at this time.
    pub(super) fn records_until(&self, arrival_ms: u64) -> u64 {
        self.select(|chunk| chunk.last_arrival_ms <= arrival_ms)
            .iter()
            .map(|chunk| chunk.count)
            .sum()
    }

    /// Chunks without a place, in order and without duplicates.
    fn select(&self, is_wanted: impl Fn(&Ref) -> bool) -> Vec<Ref> {
        let mut chunks: Vec<_> = self
            .chunks
            .iter()
            .filter(|chunk| self.keys.contains_key(&chunk.summary.id) && is_wanted(&chunk.summary))
            .collect();
        chunks.dedup_by(|later, earlier| later.is_part_of(earlier));
        chunks.sort_by_key(|chunk| times(&chunk.summary));
        chunks.into_iter().map(|chunk| chunk.summary).collect()
    }

    /// Selects the chunks that lie within the times of a span and have no sequence number.
    fn within(&self, span: &Ref) -> Vec<Ref> {
        let numbered: HashSet<_> = self.numbered.iter().map(|chunk| chunk.id).collect();
        self.select(|chunk| {
            let has_arrived = chunk.first_arrival_ms >= span.first_arrival_ms
                && chunk.last_arrival_ms <= span.last_arrival_ms;
            has_arrived
                && chunk.last_timestamp <= span.last_timestamp
                && !numbered.contains(&chunk.id)
        })
    }

    /// Finds the records of a lost chunk in the chunks into which or from which it was merged. Their number, size and times must agree
    /// with its ref.
    pub(super) async fn copy_of(
        &mut self,
        writer: &Writer<'_, '_>,
        lost: &Ref,
    ) -> Result<Option<Vec<Slot>>> {
        let arrivals = lost.first_arrival_ms..=lost.last_arrival_ms;
        let chunks = self.select(|chunk| {
            chunk.first_arrival_ms <= lost.last_arrival_ms
                && chunk.last_arrival_ms >= lost.first_arrival_ms
                && chunk.id != lost.id
        });
        let mut found = Vec::new();
        for chunk in &chunks {
            let slots = writer.remains(chunk).await?;
            found.extend(
                slots
                    .into_iter()
                    .flatten()
                    .filter(|(at_ms, _)| arrivals.contains(at_ms)),
            );
        }
        let metered: u64 = found
            .iter()
            .map(|(_, record)| metered_bytes(writer.stream, record))
            .sum();
        let last = found
            .last()
            .map_or(0, |(_, record)| record.timestamp)
            .max(lost.timestamp_floor);
        let agrees = found.len() as u64 == lost.count
            && metered == lost.metered_bytes
            && last == lost.last_timestamp
            && is_ordered(&chunks);
        self.has_doubts |= !agrees && !found.is_empty();
        Ok(agrees.then(|| found.into_iter().map(Some).collect()))
    }

    /// Refs of chunks for all records of a span.
    pub(super) async fn cover(
        &mut self,
        writer: &mut Writer<'_, '_>,
        mut rest: Ref,
    ) -> Result<Vec<Ref>> {
        let mut refs = self.cover_numbered(writer, &mut rest).await?;
        refs.extend(self.fill(writer, rest).await?);
        Ok(refs)
    }

    /// Refs of all chunks of a stream without a manifest. They begin at `first`, unless an index page knows better.
    pub(super) async fn cover_all(
        &mut self,
        writer: &mut Writer<'_, '_>,
        first: u64,
    ) -> Result<Vec<Ref>> {
        let first = self.numbered.first().map_or(first, |chunk| chunk.base_seq);
        let mut rest = span(first..u64::MAX, 0..=u64::MAX, 0..=u64::MAX);
        let mut refs = self.cover_numbered(writer, &mut rest).await?;
        let estimated = rest.base_seq;
        let chunks = self.within(&rest);
        refs.extend(self.take(writer, chunks, &mut rest).await?);
        note_estimate(writer.work, &(estimated..rest.base_seq));
        let readable: HashSet<_> = self.chunks.iter().map(|chunk| chunk.summary.id).collect();
        let others = self.keys.keys().filter(|id| !readable.contains(id)).count() as u64;
        if others > 0 {
            writer.work.loses(format!(
                "the content of {}: later records may get its numbers",
                count(others, "unusable chunk")
            ));
        }
        self.has_doubts = true;
        Ok(refs)
    }

    /// Covers a span up to its last chunk with a sequence number.
    async fn cover_numbered(
        &mut self,
        writer: &mut Writer<'_, '_>,
        rest: &mut Ref,
    ) -> Result<Vec<Ref>> {
        let mut refs = Vec::new();
        for chunk in self.numbered.clone() {
            if chunk.base_seq >= rest.base_seq && chunk.end_seq() <= rest.end_seq() {
                let gap = span(
                    rest.base_seq..chunk.base_seq,
                    rest.timestamp_floor..=chunk.timestamp_floor,
                    rest.first_arrival_ms..=chunk.first_arrival_ms,
                );
                refs.extend(self.fill(writer, gap).await?);
                refs.push(chunk);
                self.keys.remove(&chunk.id);
                *rest = after(&chunk, rest);
            }
        }
        Ok(refs)
    }

    /// Fills a span with the chunks that arrived in its time, then with placeholders.
    async fn fill(&mut self, writer: &mut Writer<'_, '_>, gap: Ref) -> Result<Vec<Ref>> {
        if gap.count == 0 {
            return Ok(Vec::new());
        }
        let mut chunks = self.within(&gap);
        let count_of = |chunks: &[Ref]| chunks.iter().map(|chunk| chunk.count).sum::<u64>();
        let all_count = count_of(&chunks);
        let all_bytes: u64 = chunks.iter().map(|chunk| chunk.metered_bytes).sum();
        // The chunk of a failed append is recognised if the others fill the gap exactly, and no other chunk has its size.
        let is_surplus = |chunk: &Ref| {
            gap.count + chunk.count == all_count
                && gap.metered_bytes + chunk.metered_bytes == all_bytes
        };
        if chunks.iter().filter(|chunk| is_surplus(chunk)).count() == 1 {
            chunks.retain(|chunk| !is_surplus(chunk));
        }
        let is_exact = count_of(&chunks) == gap.count && is_ordered(&chunks);
        let mut taken = 0;
        chunks.retain(|chunk| {
            taken += chunk.count;
            taken <= gap.count
        });
        let mut rest = gap;
        let mut refs = self.take(writer, chunks, &mut rest).await?;
        if !is_exact {
            note_estimate(writer.work, &(gap.base_seq..rest.base_seq));
            self.has_doubts = true;
        }
        refs.extend(writer.lost_chunks(rest).await?);
        Ok(refs)
    }

    /// Puts copies of chunks at the start of a span. They are copied because a running server may have uploaded one in advance, and
    /// may still remove it.
    async fn take(
        &mut self,
        writer: &Writer<'_, '_>,
        chunks: Vec<Ref>,
        rest: &mut Ref,
    ) -> Result<Vec<Ref>> {
        let placed = chunks.into_iter().filter_map(|chunk| {
            self.keys.remove(&chunk.id)?;
            Some(place(chunk, rest))
        });
        let copy = |chunk: Ref| async move {
            let copy = Ref {
                id: ObjectId::fresh(),
                ..chunk
            };
            writer
                .work
                .copy(&writer.key(&chunk), &writer.key(&copy))
                .await
                .map(|()| copy)
        };
        stream::iter(placed)
            .map(copy)
            .buffered(READS_AT_ONCE)
            .try_collect()
            .await
    }

    /// Keeps copies of the chunks that may have lost records, because the sweeper removes what nothing names.
    pub(super) async fn set_aside(self, work: &mut Work<'_>) -> Result<()> {
        if self.has_doubts && !self.keys.is_empty() {
            work.does(format!(
                "set {} without a known place aside",
                count(self.keys.len() as u64, "chunk")
            ));
            for key in self.keys.values() {
                work.set_aside(key).await?;
            }
        }
        Ok(())
    }
}

fn note_estimate(work: &mut Work<'_>, range: &std::ops::Range<u64>) {
    if !range.is_empty() {
        work.loses(format!("the sequence numbers of {}: they are counted in order of arrival, and may differ from the former ones", records(range)));
    }
}
