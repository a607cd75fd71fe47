//! Verifies all chunks, index pages and inline records that a manifest refers to.
//!
//! It checks sizes, checksums and the order of timestamps, within a memory budget that all streams share. The sweeper
//! may just have replaced an object, so a first failure only asks the caller for a newer manifest. An object is damaged
//! if that manifest still names it and it fails again. A missing chunk is no damage if the sweeper could remove it,
//! and a lifecycle rule of the bucket may have done so instead.

use std::collections::HashSet;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};

use crate::cli::inspect::verify::CheckContext;
use crate::storage::format::expiry::Removable;
use crate::storage::format::index::{Page, Ref, Target};
use crate::storage::format::placeholder::{is_placeholder, placeholder};
use crate::storage::format::{chunk::read_records, manifest::Manifest, record::decode_run};
use crate::store;
use crate::types::id::ObjectId;

/// Bytes that all streams read at the same time.
pub(super) const READ_BYTES_MAX: u32 = 48 * 1024 * 1024;
/// The least memory that an object reserves, which limits the number of concurrent requests.
const READ_BYTES_MIN: u32 = READ_BYTES_MAX / 128;
/// Chunks of one stream that are read at the same time.
const CHUNKS_AT_ONCE: usize = 64;

pub(super) struct ObjectCheck<'a> {
    shared: &'a CheckContext,
    /// Chunks that need not be read for another version.
    intact: HashSet<ObjectId>,
    /// Objects that have failed for an earlier version.
    failed: HashSet<ObjectId>,
    /// The intact chunks with placeholders that a repair could replace.
    pub(super) with_placeholders: Vec<ObjectId>,
    pub(super) has_inline_placeholder: bool,
}

/// What the check of one manifest version has read and found.
#[derive(Default)]
pub(super) struct VersionReport {
    pub(super) objects: u64,
    pub(super) records: u64,
    /// Number of missing chunks whose records are all expired or trimmed.
    pub(super) expired: u64,
    pub(super) damaged: Vec<(ObjectId, String)>,
    pub(super) inconsistent: Vec<String>,
}

/// What an intact object has.
#[derive(Default)]
struct Content {
    refs: Vec<Ref>,
    has_placeholder: bool,
}

/// Why an object cannot be read.
enum Flaw {
    Missing,
    Damaged(String),
}

impl VersionReport {
    fn add_damage(&mut self, manifest: &Manifest, object: &Ref, flaw: Flaw) {
        let key = manifest.key_of(object);
        let problem = match flaw {
            Flaw::Missing => format!("object `{key}` is missing"),
            Flaw::Damaged(why) => format!("object `{key}`: {why}"),
        };
        self.damaged.push((object.id, problem));
    }
}

impl<'a> ObjectCheck<'a> {
    pub(super) fn new(shared: &'a CheckContext) -> Self {
        Self {
            shared,
            intact: HashSet::new(),
            failed: HashSet::new(),
            with_placeholders: Vec::new(),
            has_inline_placeholder: false,
        }
    }

    /// Reads a version. `None` if an object fails for the first time, because a sweeper may have replaced it.
    pub(super) async fn read(
        &mut self,
        manifest: &Manifest,
    ) -> store::Result<Option<VersionReport>> {
        let mut read = VersionReport::default();
        // A stack of the refs to check, with the oldest on top.
        let mut open: Vec<Ref> = manifest.refs().rev().copied().collect();
        let mut previous: Option<Ref> = None;
        while !open.is_empty() {
            let mut chunks = Vec::new();
            while let Some(chunk) = open.pop_if(|chunk| !chunk.is_page()) {
                let is_later = |previous: Ref| {
                    previous.last_timestamp > chunk.last_timestamp
                        || previous.last_arrival_ms > chunk.first_arrival_ms
                };
                if previous.replace(chunk).is_some_and(is_later) {
                    read.inconsistent
                        .push(format!("times decrease at record {}", chunk.base_seq));
                }
                chunks.push(chunk);
            }
            self.read_chunks(manifest, chunks, &mut read).await?;
            let Some(page) = open.pop() else { break };
            read.objects += 1;
            match read_object(self.shared, manifest, page).await? {
                Ok(content) => open.extend(content.refs.into_iter().rev()),
                Err(flaw) => read.add_damage(manifest, &page, flaw),
            }
        }
        let side_objects = manifest.side_objects().collect();
        self.read_chunks(manifest, side_objects, &mut read).await?;
        check_inline_records(manifest, &mut read);
        self.has_inline_placeholder = has_inline_placeholder(manifest);
        let failed_before = self.failed.len();
        self.failed.extend(read.damaged.iter().map(|(id, _)| *id));
        Ok((self.failed.len() == failed_before).then_some(read))
    }

    async fn read_chunks(
        &mut self,
        manifest: &Manifest,
        chunks: Vec<Ref>,
        read: &mut VersionReport,
    ) -> store::Result<()> {
        read.objects += chunks.len() as u64;
        read.records += chunks.iter().map(|chunk| chunk.count).sum::<u64>();
        let unread: Vec<_> = chunks
            .into_iter()
            .filter(|chunk| !self.intact.contains(&chunk.id))
            .collect();
        let shared = self.shared;
        let check = move |chunk| async move {
            read_object(shared, manifest, chunk)
                .await
                .map(|found| (chunk, found))
        };
        let mut checks = stream::iter(unread)
            .map(check)
            .buffered(CHUNKS_AT_ONCE)
            .boxed();
        while let Some((chunk, found)) = checks.try_next().await? {
            if found.as_ref().is_ok_and(|content| content.has_placeholder) {
                self.with_placeholders.push(chunk.id);
            }
            let Err(flaw) = found else {
                self.intact.insert(chunk.id);
                continue;
            };
            read.records -= chunk.count;
            let now_ms = shared.engine.clock().now_ms();
            if matches!(flaw, Flaw::Missing) && may_have_expired(manifest, &chunk, now_ms) {
                read.objects -= 1;
                read.expired += 1;
            } else {
                read.add_damage(manifest, &chunk, flaw);
            }
        }
        Ok(())
    }
}

/// Whether a lifecycle rule covers a chunk, and nobody needs its records any more.
fn may_have_expired(manifest: &Manifest, chunk: &Ref, now_ms: u64) -> bool {
    let has_records = manifest.side_objects().all(|side| side.id != chunk.id);
    has_records && Removable::new(manifest, now_ms).may_be_missing(chunk)
}

/// Reads a chunk or an index page. Yields its content, or its problem.
async fn read_object(
    shared: &CheckContext,
    manifest: &Manifest,
    named_by: Ref,
) -> store::Result<Result<Content, Flaw>> {
    let bytes = u32::try_from(named_by.chunk_bytes())
        .unwrap_or(u32::MAX)
        .clamp(READ_BYTES_MIN, READ_BYTES_MAX);
    let _memory = shared.memory.acquire_many(bytes).await;
    let incarnation = manifest.header.incarnation;
    let key = manifest.key_of(&named_by);
    let Some(object) = shared.store().get(&key).await? else {
        return Ok(Err(Flaw::Missing));
    };
    shared.progress.add_bytes(object.bytes.len() as u64);
    let content = match named_by.target {
        Target::Chunk { .. } => check_chunk(&object.bytes, &named_by, manifest),
        Target::Page { .. } => Page::decode_named(&object.bytes, incarnation, &named_by)
            .map(|page| Content {
                refs: page.refs,
                has_placeholder: false,
            })
            .map_err(|error| error.to_string()),
    };
    Ok(content.map_err(Flaw::Damaged))
}

fn check_chunk(object: &Bytes, chunk: &Ref, manifest: &Manifest) -> Result<Content, String> {
    if object.len() as u64 != chunk.chunk_bytes() {
        return Err(format!(
            "it has {} bytes instead of {}",
            object.len(),
            chunk.chunk_bytes()
        ));
    }
    let mut last = chunk.timestamp_floor;
    // In an encrypted stream, an erased record looks like a placeholder. A feed may have collected its lost events again.
    let is_replaceable = manifest.cipher.is_none()
        && !manifest.is_feed()
        && manifest.side_objects().all(|side| side.id != chunk.id);
    let lost = placeholder(manifest, 0);
    let mut content = Content::default();
    let read = read_records(object, chunk, manifest.header.incarnation, |_, record| {
        content.has_placeholder |=
            is_replaceable && record.body == lost.body && record.headers == lost.headers;
        last = record.timestamp;
    });
    match read {
        Err(damaged) => Err(damaged.to_string()),
        Ok(()) if last == chunk.last_timestamp => Ok(content),
        Ok(()) => Err(format!(
            "it ends with timestamp {last} instead of {}",
            chunk.last_timestamp
        )),
    }
}

/// Whether the inline tail has a placeholder that cannot be an erased record.
fn has_inline_placeholder(manifest: &Manifest) -> bool {
    let commits = manifest.tail.0.iter();
    let mut records =
        commits.flat_map(|commit| decode_run(&commit.run, commit.count).unwrap_or_default());
    manifest.cipher.is_none() && records.any(|record| is_placeholder(manifest, &record))
}

fn check_inline_records(manifest: &Manifest, read: &mut VersionReport) {
    let mut at = manifest.tail_base();
    for commit in &manifest.tail.0 {
        match decode_run(&commit.run, commit.count) {
            Ok(_) => read.records += commit.count,
            Err(error) => read
                .inconsistent
                .push(format!("the records from {at} in the manifest: {error}")),
        }
        at += commit.count;
    }
}
