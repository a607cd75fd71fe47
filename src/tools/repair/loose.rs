//! Lists the chunks and index pages of a stream that no intact ref names.
//!
//! Sequence numbers are stored in refs, not in chunks. So after the loss of a manifest or an index page, the records
//! still exist, but their numbers are unknown. The stream's prefix also holds chunks that must not return: the inputs
//! of merges, and uploads of appends that were never committed. `numbering.rs` decides which records go where.
//!
//! Chunks that may hold lost records but find no place are set aside, since the sweeper would delete them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};

use crate::service::durable::is_json_message;
use crate::storage::damaged::SET_ASIDE;
use crate::storage::format::index::{Page, Ref, Target};
use crate::storage::format::placeholder::{is_placeholder, metered_bytes};
use crate::storage::format::salvage::{self, SalvageOutcome};
use crate::storage::format::{chunk::read_records, manifest::Manifest, record::StampedRecord};
use crate::storage::key::{self, DataClass, StreamKind};
use crate::store::{Listed, Store, list_all};
use crate::tools::repair::overlap::is_erased;
use crate::tools::repair::piece::{Piece, Source};
use crate::tools::repair::work::{Result, Work};
use crate::tools::repair::writer::is_tentative;
use crate::types::id::{Incarnation, ObjectId};
use crate::types::{display::count, feed::FeedEvent};

const READS_AT_ONCE: usize = 4;

/// The chunks of a stream that no intact ref names.
#[derive(Default)]
pub(super) struct LooseChunks {
    /// Keys of all these chunks, readable or not.
    keys: BTreeMap<ObjectId, String>,
    /// The chunks with an intact footer.
    pub(super) chunks: BTreeMap<ObjectId, Chunk>,
    /// One intact chunk for each content.
    by_content: HashMap<(u32, u64), ObjectId>,
    /// The refs in the surviving index pages, newest page first. Their chunks may be gone.
    pub(super) numbered: Vec<Ref>,
    /// The refs in the pages that a repair has written for guesses, and perhaps never committed.
    pub(super) tentative: Vec<Ref>,
    /// The chunks whose records all have a place in the repaired stream.
    pub(super) placed: HashSet<ObjectId>,
    /// Whether a chunk without a place may have records that count as lost.
    pub(super) has_doubts: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Chunk {
    /// A ref that is derived from the chunk's footer. It has no sequence number yet.
    pub(super) summary: Ref,
    pub(super) is_intact: bool,
    /// Number of the records that are damaged or placeholders.
    pub(super) lost: u64,
    pub(super) erased: u64,
    is_json: bool,
    is_text: bool,
    is_of_feed: bool,
}

impl Chunk {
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

    pub(super) fn is_all_lost(&self) -> bool {
        self.lost == self.summary.count
    }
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
        let unused = async |prefix| -> Result<Vec<(ObjectId, Listed)>> {
            let mut unused = Vec::new();
            for listed in list_all(store, prefix).await? {
                if let Some(id) = key::object_id(&listed.key)
                    && !used.contains(&id)
                {
                    unused.push((id, listed));
                }
            }
            Ok(unused)
        };
        for class in DataClass::ALL {
            let keys = unused(key::chunks(class, hash, incarnation)).await?;
            let reads = stream::iter(&keys).map(|(id, listed)| async move {
                store
                    .get(&listed.key)
                    .await
                    .map(|found| Chunk::read(stream, &found?.bytes, *id, class))
            });
            let chunks: Vec<_> = reads.buffered(READS_AT_ONCE).try_collect().await?;
            for chunk in chunks.into_iter().flatten() {
                let id = chunk.summary.id;
                let content = chunk.summary.content().filter(|_| chunk.is_intact);
                loose.by_content.extend(content.zip(Some(id)));
                loose.chunks.insert(id, chunk);
            }
            let keys = keys.into_iter().map(|(id, listed)| (id, listed.key));
            loose.keys.extend(keys);
        }
        let mut pages = unused(key::pages(hash, incarnation)).await?;
        pages.sort_by_key(|(_, listed)| Reverse(listed.last_modified_ms));
        for (id, Listed { key, .. }) in pages {
            let Some(object) = store.get(&key).await? else {
                continue;
            };
            let page = SalvageOutcome::read(&object.bytes, |bytes| {
                Page::decode_checked(bytes, incarnation)
            });
            let page = page
                .map_err(|why| crate::storage::Error::damaged(key, why))?
                .into_doc();
            let refs = page.into_iter().flat_map(|page| page.refs);
            let chunks = refs.filter(|object| !object.is_page());
            if is_tentative(id) {
                loose.tentative.extend(chunks);
            } else {
                loose.numbered.extend(chunks);
            }
        }
        Ok(loose)
    }

    /// The records of a ref, in its own chunk or in a copy of it. `None` if the store has neither.
    pub(super) fn find(&self, named: &Ref) -> Option<Piece> {
        let content = named.content();
        let is_usable = |chunk: &&Chunk| {
            chunk.is_intact && content.is_none_or(|_| content == chunk.summary.content())
        };
        if self.chunks.get(&named.id).filter(is_usable).is_some() {
            return Some(Piece::new(Source::Named, *named));
        }
        let copy = content.and_then(|content| self.chunks.get(self.by_content.get(&content)?));
        // The checksum has only 32 bits, so the time must fit, too.
        let copy = copy.filter(|copy| copy.summary.last_arrival_ms == named.last_arrival_ms);
        if let Some(Chunk { summary, .. }) = copy.filter(is_usable)
            && let Target::Chunk { class, .. } = summary.target
        {
            return Some(Piece::new(Source::Loose, moved(named, summary.id, class)));
        }
        let exists = self.keys.contains_key(&named.id);
        exists.then(|| Piece::new(Source::Damaged, *named))
    }

    /// Whether the chunk of a piece is intact and has no placeholder, so that no other source can add anything.
    pub(super) fn is_complete(&self, piece: &Piece) -> bool {
        let chunk = self.chunks.get(&piece.chunk.id);
        !matches!(piece.source, Source::Damaged) && chunk.is_some_and(|chunk| chunk.lost == 0)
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

    /// The incarnation that has written the oldest of the chunks which came from another incarnation.
    pub(super) fn first_foreign_writer(&self, own: Incarnation) -> Option<Incarnation> {
        let summaries = self.chunks.values().map(|chunk| &chunk.summary);
        let oldest = summaries
            .filter(|chunk| chunk.target.written_by(own) != own)
            .min_by_key(|chunk| chunk.first_arrival_ms)?;
        Some(oldest.target.written_by(own))
    }

    /// Number of the objects without a place that cannot be read as chunks of records.
    pub(super) fn unusable(&self) -> u64 {
        let is_known = |id: &ObjectId| self.chunks.contains_key(id) || self.placed.contains(id);
        self.keys.keys().filter(|id| !is_known(id)).count() as u64
    }

    /// Keeps copies of the chunks that may have lost records, because the sweeper removes what nothing names. The keys
    /// of the copies have the incarnation, by which the cleanup of an erasure finds them.
    pub(super) async fn set_aside(mut self, work: &mut Work<'_>) -> Result<()> {
        self.keys.retain(|id, _| !self.placed.contains(id));
        if !self.has_doubts {
            return Ok(());
        }
        for (id, key) in &self.keys {
            let content = match self.chunks.get(id) {
                Some(chunk) if chunk.is_intact && chunk.is_all_lost() => continue,
                Some(chunk) => count(chunk.summary.count, "record"),
                None => "an object".to_owned(),
            };
            work.does(format!(
                "set {content} without a certain place aside, as `{SET_ASIDE}{key}.*`; they may only be copies"
            ));
            work.set_aside(key).await?;
        }
        Ok(())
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
