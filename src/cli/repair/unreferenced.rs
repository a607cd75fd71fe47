//! Finds the unreferenced chunks and index pages of a stream: those to which no intact manifest or page refers.
//!
//! A chunk has records, but not their sequence numbers. Those are in its ref, in an index page or the manifest. So after the
//! loss of a page or manifest, its chunks are still in the store, and a listing of the stream's prefix finds them.
//!
//! That listing also finds garbage that must not return: the inputs of merges, and uploads of appends that were never
//! committed. This file only reads and summarises all of them. `numbering.rs` decides which records get which position.
//!
//! The sweeper deletes what stays unreferenced. So if records are missing after the repair, the chunks that have got no
//! position are copied to `meta/damaged/`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use futures::future::{try_join, try_join_all};
use futures::{StreamExt, TryStreamExt, stream};

use crate::cli::repair::memory::REQUESTS_AT_ONCE;
use crate::cli::repair::overlap::is_erased;
use crate::cli::repair::piece::{Piece, PieceOrigin};
use crate::cli::repair::work::{Error, Result, Work};
use crate::cli::repair::writer::is_tentative;
use crate::service::durable::is_json_message;
use crate::storage::damage::damaged::SET_ASIDE;
use crate::storage::format::index::{Page, Ref, Target};
use crate::storage::format::placeholder::{is_placeholder, metered_bytes};
use crate::storage::format::salvage::{self, SalvageOutcome};
use crate::storage::format::{chunk::read_records, manifest::Manifest, record::StampedRecord};
use crate::storage::key::{self, DataClass, StreamKind};
use crate::store::{Listed, list_all};
use crate::types::id::{Incarnation, ObjectId};
use crate::types::{display::count, feed::FeedEvent};

/// The unreferenced chunks of a stream, and what its unreferenced index pages say about them.
#[derive(Default)]
pub(super) struct UnreferencedChunks {
    /// The keys of all these chunks, readable or not.
    keys: BTreeMap<ObjectId, String>,
    /// The chunks whose footer is intact, so that their times and the number of their records are known.
    pub(super) chunks: BTreeMap<ObjectId, Chunk>,
    /// An intact chunk for each checksum and size. It finds a copy of a chunk that is missing.
    by_content: HashMap<(u32, u64), ObjectId>,
    /// The refs in the unreferenced index pages, newest page first. They have stored sequence numbers, but their chunks may be gone.
    pub(super) numbered: Vec<Ref>,
    /// The refs in the pages that an earlier repair has written. Their numbers were guessed, and perhaps never committed.
    pub(super) tentative: Vec<Ref>,
    /// The chunks whose records all have a position in the repaired stream.
    pub(super) placed: HashSet<ObjectId>,
    /// Whether the repaired stream has placeholders or guesses, for which the chunks that are not `placed` may have the true records.
    pub(super) may_hold_lost_records: bool,
}

/// A summary of the records in an unreferenced chunk.
#[derive(Clone, Copy)]
pub(super) struct Chunk {
    /// A ref that is derived from the chunk's footer. It has no sequence number yet.
    pub(super) summary: Ref,
    /// Whether all blocks of the chunk are readable.
    pub(super) is_intact: bool,
    /// Number of the records that are damaged or placeholders.
    pub(super) lost: u64,
    /// Number of the records whose content was erased.
    pub(super) erased: u64,
    /// Whether all messages of a Durable Stream are JSON, which hints at its lost content type.
    is_json: bool,
    /// Whether all messages of a Durable Stream are UTF-8.
    is_text: bool,
    /// Whether the first record is an event of a feed.
    is_of_feed: bool,
}

/// The objects below a prefix that are not `referenced`, with their ids.
async fn list_unreferenced(
    work: &Work<'_>,
    prefix: String,
    referenced: &HashSet<ObjectId>,
) -> Result<Vec<(ObjectId, Listed)>> {
    let _memory = work.memory.for_object(0).await;
    let mut found = Vec::new();
    for listed in list_all(work.store(), prefix).await? {
        // Segments of an event index lie among the index pages, but have no object id.
        if let Some(id) = key::object_id(&listed.key)
            && !referenced.contains(&id)
        {
            found.push((id, listed));
        }
    }
    Ok(found)
}

impl Chunk {
    /// Summarises an object. Returns `None` if its footer is destroyed, or if it holds no records of the stream.
    fn read(stream: &Manifest, object: &Bytes, id: ObjectId, class: DataClass) -> Option<Self> {
        let incarnation = stream.header.incarnation;
        let summary = salvage::ref_to(object, id, class, incarnation)?;
        let is_durable = stream.identity.as_ref()?.kind == StreamKind::Durable;
        // Skip the snapshots and producer pages of a Durable Stream. They are stored as chunks, too, but have no
        // timestamp.
        if is_durable && summary.last_timestamp == 0 {
            return None;
        }
        let mut chunk = Self {
            summary,
            is_intact: true,
            lost: summary.count,
            erased: 0,
            is_json: is_durable,
            is_text: is_durable,
            is_of_feed: false,
        };
        let empty = chunk;
        let add = |_, record: StampedRecord| chunk.add(stream, &record);
        if read_records(object, &summary, incarnation, add).is_err() {
            chunk = empty;
            chunk.is_intact = false;
            let slots = salvage::records(object, &summary, incarnation).ok()?;
            for (_, record) in slots.iter().flatten() {
                chunk.add(stream, record);
            }
        }
        Some(chunk)
    }

    /// Counts a readable record. Until then, it counts as lost.
    fn add(&mut self, stream: &Manifest, record: &StampedRecord) {
        if self.summary.metered_bytes == 0 {
            self.is_of_feed = FeedEvent::parse(&record.clone().at(0)).is_some();
        }
        self.summary.metered_bytes += metered_bytes(stream, record);
        self.is_json = self.is_json && is_json_message(&record.body);
        self.is_text = self.is_text && std::str::from_utf8(&record.body).is_ok();
        let is_placeholder = is_placeholder(stream, record);
        let is_erased = is_erased(stream, record);
        self.erased += u64::from(is_erased);
        self.lost -= u64::from(is_erased || !is_placeholder);
    }

    /// Whether the chunk has no readable record but placeholders.
    pub(super) fn has_only_placeholders(&self) -> bool {
        self.lost == self.summary.count
    }
}

impl UnreferencedChunks {
    /// Reads all objects of a stream but the `referenced` ones. The step first reserves the memory to compare their records.
    pub(super) async fn load(
        work: &mut Work<'_>,
        stream: &Manifest,
        referenced: &HashSet<ObjectId>,
    ) -> Result<Self> {
        let incarnation = stream.header.incarnation;
        let list = |prefix| list_unreferenced(work, prefix, referenced);
        let classes =
            DataClass::ALL.map(|class| list(key::chunks(class, &stream.hash, incarnation)));
        let pages = list(key::pages(&stream.hash, incarnation));
        let (chunks, pages) = try_join(try_join_all(classes), pages).await?;
        let sizes = chunks.iter().flatten().map(|(_, listed)| listed.size);
        let bytes = sizes.fold(work.saved_bytes(), u64::saturating_add);
        work.reserve(bytes).await;
        let mut found = Self::default();
        for (class, chunks) in DataClass::ALL.into_iter().zip(chunks) {
            found.read_chunks(work, stream, class, chunks).await?;
        }
        found.read_pages(work, incarnation, pages).await?;
        Ok(found)
    }

    async fn read_chunks(
        &mut self,
        work: &Work<'_>,
        stream: &Manifest,
        class: DataClass,
        listed: Vec<(ObjectId, Listed)>,
    ) -> Result<()> {
        let reads = stream::iter(&listed).map(|(id, listed)| async move {
            let _memory = work.memory.for_object(listed.size).await;
            let object = work.store().get(&listed.key).await?;
            Ok::<_, Error>(object.and_then(|object| Chunk::read(stream, &object.bytes, *id, class)))
        });
        let chunks: Vec<_> = reads.buffered(REQUESTS_AT_ONCE).try_collect().await?;
        for chunk in chunks.into_iter().flatten() {
            let id = chunk.summary.id;
            let content = chunk.summary.content().filter(|_| chunk.is_intact);
            self.by_content.extend(content.zip(Some(id)));
            self.chunks.insert(id, chunk);
        }
        let keys = listed.into_iter().map(|(id, listed)| (id, listed.key));
        self.keys.extend(keys);
        Ok(())
    }

    /// Collects the refs to chunks in the readable pages.
    async fn read_pages(
        &mut self,
        work: &Work<'_>,
        incarnation: Incarnation,
        mut listed: Vec<(ObjectId, Listed)>,
    ) -> Result<()> {
        listed.sort_by_key(|(_, listed)| Reverse(listed.last_modified_ms));
        let reads = stream::iter(listed).map(|(id, Listed { key, size, .. })| async move {
            let _memory = work.memory.for_object(size).await;
            let Some(object) = work.store().get(&key).await? else {
                return Ok::<_, Error>((id, None));
            };
            let page = SalvageOutcome::read(&object.bytes, |bytes| {
                Page::decode_checked(bytes, incarnation)
            });
            let page = page.map_err(|why| crate::storage::Error::damaged(key, why))?;
            Ok((id, page.into_doc()))
        });
        let mut pages = reads.buffered(REQUESTS_AT_ONCE);
        while let Some((id, page)) = pages.try_next().await? {
            let refs = page.into_iter().flat_map(|page| page.refs);
            let chunks = refs.filter(|object| !object.is_page());
            if is_tentative(id) {
                self.tentative.extend(chunks);
            } else {
                self.numbered.extend(chunks);
            }
        }
        Ok(())
    }

    /// Finds the records of a ref from an index page or a backup: in its own chunk, in an identical copy, or else in what
    /// is left of its own chunk. Returns `None` if the store has none of these.
    pub(super) fn find(&self, named: &Ref) -> Option<Piece> {
        let content = named.content();
        let is_usable = |chunk: &&Chunk| {
            chunk.is_intact && content.is_none_or(|_| content == chunk.summary.content())
        };
        if self.chunks.get(&named.id).filter(is_usable).is_some() {
            return Some(Piece::new(PieceOrigin::Indexed, *named));
        }
        let copy = content.and_then(|content| self.chunks.get(self.by_content.get(&content)?));
        // The checksum has only 32 bits, so the time must fit, too.
        let copy = copy.filter(|copy| copy.summary.last_arrival_ms == named.last_arrival_ms);
        if let Some(Chunk { summary, .. }) = copy.filter(is_usable)
            && let Target::Chunk { class, .. } = summary.target
        {
            return Some(Piece::new(
                PieceOrigin::Unreferenced,
                moved(named, summary.id, class),
            ));
        }
        let exists = self.keys.contains_key(&named.id);
        exists.then(|| Piece::new(PieceOrigin::Damaged, *named))
    }

    /// Whether the chunk of a piece is intact and has no placeholder, so that no other source can add anything.
    pub(super) fn is_complete(&self, piece: &Piece) -> bool {
        let chunk = self.chunks.get(&piece.chunk.id);
        !matches!(piece.source, PieceOrigin::Damaged) && chunk.is_some_and(|chunk| chunk.lost == 0)
    }

    /// Whether nothing shows that the stream had records.
    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty() && self.numbered.is_empty() && self.tentative.is_empty()
    }

    /// The content type that all messages of a Durable Stream fit.
    pub(super) fn content_type(&self) -> &'static str {
        if self.chunks.values().all(|chunk| chunk.is_json) {
            "application/json"
        } else if self.chunks.values().all(|chunk| chunk.is_text) {
            "text/plain"
        } else {
            "application/octet-stream"
        }
    }

    /// Whether a chunk begins with an event of a feed.
    pub(super) fn has_feed_events(&self) -> bool {
        self.chunks.values().any(|chunk| chunk.is_of_feed)
    }

    /// The incarnation for which the oldest restored chunk was written. Its encryption key depends on that incarnation.
    pub(super) fn first_foreign_writer(&self, own: Incarnation) -> Option<Incarnation> {
        let summaries = self.chunks.values().map(|chunk| &chunk.summary);
        let oldest = summaries
            .filter(|chunk| chunk.target.written_by(own) != own)
            .min_by_key(|chunk| chunk.first_arrival_ms)?;
        Some(oldest.target.written_by(own))
    }

    /// Number of the objects that have got no position, and cannot be read as chunks of records.
    pub(super) fn unusable(&self) -> u64 {
        let is_known = |id: &ObjectId| self.chunks.contains_key(id) || self.placed.contains(id);
        self.keys.keys().filter(|id| !is_known(id)).count() as u64
    }

    /// Copies the chunks without a position to `meta/damaged/`, if they may have lost records. The keys of the copies have
    /// the incarnation, by which the cleanup of an erasure finds them.
    pub(super) async fn set_aside(mut self, work: &mut Work<'_>) -> Result<()> {
        self.keys.retain(|id, _| !self.placed.contains(id));
        if !self.may_hold_lost_records {
            return Ok(());
        }
        let mut kept = Vec::new();
        for (id, key) in &self.keys {
            let chunk = self.chunks.get(id);
            let content = match chunk {
                Some(chunk) if chunk.is_intact && chunk.has_only_placeholders() => continue,
                Some(chunk) => count(chunk.summary.count, "record"),
                None => "an unreadable chunk".to_owned(),
            };
            work.does_with_records(format!(
                "keep {content} of unknown position in `{SET_ASIDE}{key}.*`"
            ));
            kept.push((key, chunk.map_or(0, |chunk| chunk.summary.chunk_bytes())));
        }
        if !kept.is_empty() {
            work.does("leave the records of unknown position out of the stream; they are often duplicates or refused appends");
        }
        let work = &*work;
        let copies = stream::iter(kept).map(|(key, bytes)| async move {
            let _memory = work.memory.for_object(bytes).await;
            work.set_aside(key).await
        });
        copies
            .buffer_unordered(REQUESTS_AT_ONCE)
            .try_collect()
            .await
    }
}

/// A ref to the same records in a copy of their chunk.
pub(super) fn moved(chunk: &Ref, id: ObjectId, to: DataClass) -> Ref {
    let mut moved = Ref { id, ..*chunk };
    if let Target::Chunk { class, .. } = &mut moved.target {
        *class = to;
    }
    moved
}
