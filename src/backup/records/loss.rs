//! Detects saved records that a later state of a stream lacks, and saved subscriptions that a store has lost.
//!
//! A backup that simply mirrored the store would also mirror its data loss, and pruning would then remove the last good
//! copy. So a run compares each stream with its earlier rows, and a restore or repair compares an existing stream with the
//! saved one. Records that were trimmed, have expired or were erased are no loss.
//!
//! Digests of the records themselves are compared, so it does not matter what has replaced them: a new stream of that
//! name, a repair, or an old copy of the manifest. Chunks that both states share are not read. Nor is a saved chunk
//! whose size and last arrival time are found in the later state, which is the usual case after a merge.
//!
//! Nothing is written here. A concurrent sweep can make a chunk of a live stream look lost, so a caller that compares
//! with the store must check afterwards that the stream was not swept.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use bytes::Bytes;
use futures::TryStreamExt;

use crate::backup::archive::Archive;
use crate::backup::archive::part::Part;
use crate::backup::archive::table::manifest_in;
use crate::backup::erasures::erased_positions;
use crate::backup::{Error, Result};
use crate::runtime::concurrent::each_up_to;
use crate::storage::format::backup::{Row, saved_manifest};
use crate::storage::format::erasures::erased::{Form, is_accepted_loss};
use crate::storage::format::expiry::{Removable, is_empty_for_too_long};
use crate::storage::format::index::{Ref, Target};
use crate::storage::format::placeholder::{metered_bytes, placeholder};
use crate::storage::format::record::{StampedRecord, content_hash};
use crate::storage::format::subscription::parked_answer::without_answer;
use crate::storage::format::{manifest::Manifest, subscription::Subscription};
use crate::storage::{index_page::IndexWalk, subscriptions};
use crate::store::Store;
use crate::types::{id::ObjectId, record::SequencedRecord};

/// Subscriptions of one basin or bucket that are checked at the same time. Many basins are compared at once.
const SUBSCRIPTIONS_AT_ONCE: usize = 8;

/// What a comparison needs of a record.
#[derive(Clone, Copy)]
struct Summary {
    /// A hash of the record's headers and body. The timestamp is left out, because a repair may have to estimate it.
    digest: u64,
    /// The digest that the record would have after an erasure.
    erased: u64,
    metered_bytes: u64,
    arrival_ms: u64,
}

/// Consecutive records that were read together: those of one chunk, or of the inline tail.
#[derive(Default)]
struct ReadRecords {
    seq_nums: Range<u64>,
    /// One summary for each sequence number, or `None` for a damaged record. Records beyond the last summary are damaged, too.
    summaries: Vec<Option<Summary>>,
}

/// A state of a stream, in a generation or in a store.
pub(in crate::backup) struct StreamState<'a> {
    archive: &'a Archive,
    /// The store that holds the chunks: the backup, or the live store.
    store: &'a dyn Store,
    /// The stream's manifest, flattened so that it names all chunks directly, without index pages.
    pub(in crate::backup) manifest: Manifest,
    /// For an encrypted stream: the erased positions, each with the latest possible arrival time of the erased record.
    erased: BTreeMap<u64, u64>,
    /// The chunks that hold records, oldest first, with their keys.
    chunks: Vec<(Ref, String)>,
    last_read: ReadRecords,
    /// Whether placeholders and guesses may stand for saved records; see [`Self::allowing_repairs`].
    allows_repairs: bool,
}

impl<'a> StreamState<'a> {
    pub(in crate::backup) fn of_row(archive: &'a Archive, row: &Row) -> Result<Self> {
        let manifest = manifest_in(row)?;
        let keys = row.chunk_keys(&manifest);
        Ok(Self::saved(archive, manifest, &keys))
    }

    /// The state of a stream in a backup. `keys` locates its chunks there.
    pub(in crate::backup) fn saved(
        archive: &'a Archive,
        manifest: Manifest,
        keys: &HashMap<ObjectId, String>,
    ) -> Self {
        let chunks = manifest
            .levels
            .iter()
            .flatten()
            .filter_map(|chunk| Some((*chunk, keys.get(&chunk.id)?.clone())))
            .collect();
        Self {
            archive,
            store: &*archive.store,
            manifest,
            erased: BTreeMap::new(),
            chunks,
            last_read: ReadRecords::default(),
            allows_repairs: false,
        }
    }

    /// A version in a store, without what is trimmed or expired at this time.
    pub(in crate::backup) async fn live(
        archive: &'a Archive,
        store: &'a dyn Store,
        version: &Manifest,
        at_ms: u64,
    ) -> Result<Self> {
        let manifest = flatten(store, version, at_ms).await?;
        let with_key = |chunk: &Ref| (*chunk, version.key_of(chunk));
        let chunks = manifest.levels.iter().flatten().map(with_key).collect();
        Ok(Self {
            archive,
            store,
            manifest,
            erased: BTreeMap::new(),
            chunks,
            last_read: ReadRecords::default(),
            allows_repairs: false,
        })
    }

    /// Lets the results of a repair count as the saved records at their positions: placeholders, and records that had
    /// arrived when the stream was saved. Only a guess can have moved those, so they need not be read.
    pub(in crate::backup) fn allowing_repairs(self) -> Self {
        Self {
            allows_repairs: true,
            ..self
        }
    }

    /// The end of the records from `seq_num` on that [`Self::allowing_repairs`] accepts in the place of the `saved` ones,
    /// if there are any.
    async fn end_of_accepted(&mut self, seq_num: u64, saved: &Manifest) -> Result<Option<u64>> {
        if !self.allows_repairs || self.manifest.created_at_ms != saved.created_at_ms {
            return Ok(None);
        }
        let saved_ms = saved.log.last_arrival_ms;
        if let Some((chunk, _)) = self.chunk_of(seq_num)
            && chunk.last_arrival_ms <= saved_ms
        {
            return Ok(Some(chunk.end_seq()));
        }
        let record = self.record(seq_num).await?;
        let is_accepted = record.is_some_and(|record| {
            record.arrival_ms <= saved_ms
                || record.digest == digest(&placeholder(&self.manifest, 0))
        });
        Ok(is_accepted.then_some(seq_num + 1))
    }

    /// Whether the stream's lifetime or retention leaves nothing of it at `at_ms`.
    pub(in crate::backup) fn has_expired(&self, at_ms: u64) -> bool {
        let saved = &self.manifest;
        saved
            .log
            .durable
            .as_deref()
            .is_some_and(|durable| durable.has_expired(at_ms))
            || is_empty_for_too_long(saved, at_ms)
            || saved.log.next_seq_num > 0 && Removable::new(saved, at_ms).is_all_of(saved)
    }

    /// The sequence number of the first record that `later` lacks, among those that have not expired at `at_ms`.
    /// `store` holds the stream's erasures, and `key` is the key of its row.
    pub(in crate::backup) async fn first_lost(
        &mut self,
        later: &mut Self,
        store: &dyn Store,
        key: &str,
        at_ms: u64,
    ) -> Result<Option<u64>> {
        let lost = self.first_lacking(later, at_ms).await?;
        if lost.is_none() || later.manifest.cipher.is_none() {
            return Ok(lost);
        }
        // In an encrypted stream, only the erasures tell an erased record from a lost one.
        later.erased = erased_positions(store, key, &self.manifest).await?;
        self.first_lacking(later, at_ms).await
    }

    /// Compares the records, with the erased positions that `later` knows so far.
    async fn first_lacking(&mut self, later: &mut Self, at_ms: u64) -> Result<Option<u64>> {
        let mut left = self.manifest.clone();
        if later.manifest.created_at_ms == left.created_at_ms {
            left.config.retention_policy = later.manifest.config.retention_policy;
        } else if self.has_expired(at_ms) {
            return Ok(None);
        }
        Removable::new(&left, at_ms).remove_saved(&mut left);
        let mut seq_num = left.log.last_trim();
        let held = later.manifest.log.last_trim()..later.manifest.log.next_seq_num;
        if has_own_trim_point(&later.manifest, &self.manifest) {
            seq_num = seq_num.max(held.start);
        }
        let shared: HashMap<_, _> = later
            .chunks
            .iter()
            .map(|(chunk, _)| (position(chunk), chunk.end_seq()))
            .collect();
        let placeholder = digest(&placeholder(&later.manifest, 0));
        while seq_num < self.manifest.log.next_seq_num {
            if !held.contains(&seq_num) {
                return Ok(Some(seq_num));
            }
            if let Some(end) = later.end_of_accepted(seq_num, &self.manifest).await? {
                seq_num = end;
                continue;
            }
            if let Some(&(chunk, _)) = self.chunk_of(seq_num) {
                let is_shared = shared
                    .get(&position(&chunk))
                    .is_some_and(|end| *end >= chunk.end_seq());
                if is_shared
                    || chunk.base_seq == seq_num && later.has_merged(&chunk, placeholder).await?
                {
                    seq_num = chunk.end_seq();
                    continue;
                }
            }
            let found = later.record(seq_num).await?.map(|record| record.digest);
            let is_kept = match self.record(seq_num).await? {
                Some(saved) => {
                    found == Some(saved.digest)
                        || saved.digest == placeholder
                        || later.is_erased_in_one(seq_num, saved).await?
                }
                // The saved record is damaged. An even earlier generation may have it, so it counts as kept only if the later state
                // has a real record there and has not lost its manifest.
                None => {
                    found.is_some_and(|found| found != placeholder)
                        && !later.manifest.header.was_lost_since(&self.manifest.header)
                }
            };
            if !is_kept {
                return Ok(Some(seq_num));
            }
            seq_num += 1;
        }
        Ok(None)
    }

    /// Whether the record at `seq_num` differs from the `saved` one only because one of the two was erased.
    async fn is_erased_in_one(&mut self, seq_num: u64, saved: Summary) -> Result<bool> {
        let erased_until_ms = self.erased.get(&seq_num);
        let is_possible = self.manifest.cipher.is_none()
            || erased_until_ms.is_some_and(|until_ms| saved.arrival_ms <= *until_ms);
        Ok(self.record(seq_num).await?.is_some_and(|own| {
            is_possible && (own.digest == saved.erased || own.erased == saved.digest)
        }))
    }

    /// Whether this state seems to hold the records of `chunk` in merged form: the same range has the same size and
    /// last arrival time, and contains no placeholder.
    async fn has_merged(&mut self, chunk: &Ref, placeholder: u64) -> Result<bool> {
        let mut metered_bytes = 0;
        let mut arrival_ms = 0;
        for seq_num in chunk.seq_nums() {
            let record = match self.record(seq_num).await? {
                Some(record) if record.digest != placeholder => record,
                _ => return Ok(false),
            };
            metered_bytes += record.metered_bytes;
            arrival_ms = record.arrival_ms;
        }
        Ok(metered_bytes == chunk.metered_bytes && arrival_ms == chunk.last_arrival_ms)
    }

    fn chunk_of(&self, seq_num: u64) -> Option<&(Ref, String)> {
        let index = self
            .chunks
            .partition_point(|(chunk, _)| chunk.end_seq() <= seq_num);
        self.chunks.get(index)
    }

    /// Summarises the record at `seq_num`. Returns `None` if it is damaged or beyond the tail.
    async fn record(&mut self, seq_num: u64) -> Result<Option<Summary>> {
        if !self.last_read.seq_nums.contains(&seq_num) {
            self.last_read = self.read_around(seq_num).await?;
        }
        let index = seq_num
            .checked_sub(self.last_read.seq_nums.start)
            .and_then(|index| usize::try_from(index).ok());
        Ok(index.and_then(|index| *self.last_read.summaries.get(index)?))
    }

    /// Reads the chunk with this record, or else the inline tail.
    async fn read_around(&self, seq_num: u64) -> Result<ReadRecords> {
        let form = Form::of(&self.manifest);
        let lost = digest(&placeholder(&self.manifest, 0));
        let summary = |arrival_ms, record: &StampedRecord| Summary {
            // An erased placeholder still counts as lost, so that the backup keeps the original record.
            digest: if is_accepted_loss(&record.headers) {
                lost
            } else {
                lasting_digest(form, record)
            },
            erased: erased_digest(form, record),
            metered_bytes: metered_bytes(&self.manifest, record),
            arrival_ms,
        };
        let part = match self.chunk_of(seq_num) {
            Some((chunk, key)) => Part::Chunk(*chunk, key),
            None => Part::InlineTail,
        };
        let read = self.archive.read_part(self.store, &self.manifest, part);
        let (slots, _memory) = read.await?;
        let summaries = slots
            .iter()
            .map(|slot| slot.as_ref().map(|(at_ms, record)| summary(*at_ms, record)));
        Ok(ReadRecords {
            seq_nums: part.seq_nums(&self.manifest),
            summaries: summaries.collect(),
        })
    }
}

/// The subscriptions in the row of a basin or bucket that a store has lost.
pub(in crate::backup) async fn lost_subscriptions(
    store: &dyn Store,
    row: &Row,
) -> Result<Vec<Subscription>> {
    let mut saved = Vec::new();
    for document in row.subscriptions.values() {
        let decoded = Subscription::decode_any(&Bytes::copy_from_slice(document));
        saved.push(decoded.map_err(|why| Error::damaged(&row.key, why))?);
    }
    let checks = each_up_to(saved, SUBSCRIPTIONS_AT_ONCE, |saved| async move {
        let is_lost = subscriptions::is_lost(store, &saved.entry()).await?;
        Ok::<_, Error>(is_lost.then_some(saved))
    });
    let lost: Vec<_> = checks.try_collect().await?;
    Ok(lost.into_iter().flatten().collect())
}

/// A version as a backup keeps it: without index pages, and without what is trimmed or expired at this time.
pub(in crate::backup) async fn flatten(
    store: &dyn Store,
    version: &Manifest,
    at_ms: u64,
) -> Result<Manifest> {
    let removable = Removable::new(version, at_ms);
    let mut walk = IndexWalk::new(store, version, version.refs().copied().collect());
    let mut chunks = Vec::new();
    loop {
        let is_gone = |object: &Ref| chunks.is_empty() && removable.contains_all(object);
        match walk.next_skipping(is_gone).await? {
            Some(page) if page.is_page() => {}
            Some(chunk) => chunks.push(chunk),
            None => break,
        }
    }
    let mut saved = saved_manifest(version, chunks);
    removable.remove_inline(&mut saved);
    Ok(saved)
}

/// Whether the trim point of a later state is the work of users and of the retention. The trim point of a rebuilt manifest is a guess.
fn has_own_trim_point(later: &Manifest, saved: &Manifest) -> bool {
    let is_rebuilt = later.header.incarnation == saved.header.incarnation
        && later.header.was_lost_since(&saved.header);
    later.created_at_ms == saved.created_at_ms && !is_rebuilt
}

/// The id of a chunk, and the sequence number that the first record in its object has, or had before a trim.
fn position(chunk: &Ref) -> (ObjectId, u64) {
    let skipped = if let Target::Chunk { first, .. } = chunk.target {
        first
    } else {
        0
    };
    (chunk.id, chunk.base_seq.wrapping_sub(skipped))
}

/// The digest of a record, without the receiver's response if it is a parked (dead-lettered) event. Any erasure removes
/// that response, which is no loss.
fn lasting_digest(form: Form, record: &StampedRecord) -> u64 {
    if form != Form::Copies {
        return digest(record);
    }
    digest_after(record, without_answer)
}

/// The digest that a record has after an erasure.
fn erased_digest(form: Form, record: &StampedRecord) -> u64 {
    digest_after(record, |record| form.erase(record))
}

/// The digest of a record after a change, which returns `None` if it leaves the record as it is.
fn digest_after(
    record: &StampedRecord,
    change: impl Fn(&SequencedRecord) -> Option<SequencedRecord>,
) -> u64 {
    let Some(changed) = change(&record.clone().at(0)) else {
        return digest(record);
    };
    content_hash(&changed.headers, &changed.body)
}

fn digest(record: &StampedRecord) -> u64 {
    content_hash(&record.headers, &record.body)
}
