//! Reads all objects and records that a manifest refers to.

use std::collections::HashSet;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};

use crate::storage::format::index::{Page, Ref, Target};
use crate::storage::format::{chunk::read_records, manifest::Manifest, record::decode_run};
use crate::store;
use crate::tools::inspect::verify::Shared;
use crate::types::id::{Incarnation, ObjectId};

/// Bytes that all streams read at the same time.
pub(super) const READ_BYTES_MAX: u32 = 48 * 1024 * 1024;
/// Least that an object counts for, which limits the number of requests.
const READ_BYTES_MIN: u32 = READ_BYTES_MAX / 128;
/// Chunks of one stream that are read at the same time.
const CHUNKS_AT_ONCE: usize = 16;

pub(super) struct ObjectCheck<'a> {
    shared: &'a Shared,
    /// Chunks that need not be read for another version.
    intact: HashSet<ObjectId>,
    /// Objects that have failed for an earlier version.
    failed: HashSet<ObjectId>,
}

/// Result for one version.
#[derive(Default)]
pub(super) struct Read {
    pub(super) objects: u64,
    pub(super) records: u64,
    pub(super) damaged: Vec<(ObjectId, String)>,
    pub(super) inconsistent: Vec<String>,
}

impl<'a> ObjectCheck<'a> {
    pub(super) fn new(shared: &'a Shared) -> Self {
        Self {
            shared,
            intact: HashSet::new(),
            failed: HashSet::new(),
        }
    }

    /// Reads a version. `None` if an object fails for the first time, because a sweeper may have replaced it.
    pub(super) async fn read(&mut self, manifest: &Manifest) -> store::Result<Option<Read>> {
        let mut read = Read::default();
        // The oldest is the last.
        let mut open: Vec<Ref> = manifest
            .levels
            .iter()
            .flat_map(|refs| refs.iter().rev())
            .copied()
            .collect();
        let mut previous: Option<Ref> = None;
        while !open.is_empty() {
            let mut chunks = Vec::new();
            while let Some(r) = open.pop_if(|r| matches!(r.target, Target::Chunk { .. })) {
                let is_later = |of: Ref| {
                    of.last_timestamp > r.last_timestamp || of.last_arrival_ms > r.first_arrival_ms
                };
                if previous.replace(r).is_some_and(is_later) {
                    read.inconsistent
                        .push(format!("times decrease at record {}", r.base_seq));
                }
                chunks.push(r);
            }
            self.read_chunks(manifest, chunks, &mut read).await?;
            let Some(r) = open.pop() else { break };
            read.objects += 1;
            match read_object(self.shared, manifest, r).await? {
                Ok(refs) => open.extend(refs.into_iter().rev()),
                Err(problem) => read.damaged.push((r.id, problem)),
            }
        }
        let side_objects = manifest
            .log
            .durable
            .iter()
            .flat_map(|durable| durable.objects())
            .collect();
        self.read_chunks(manifest, side_objects, &mut read).await?;
        check_inline_records(manifest, &mut read);
        let failed_before = self.failed.len();
        self.failed.extend(read.damaged.iter().map(|(id, _)| *id));
        Ok((self.failed.len() == failed_before).then_some(read))
    }

    async fn read_chunks(
        &mut self,
        manifest: &Manifest,
        chunks: Vec<Ref>,
        read: &mut Read,
    ) -> store::Result<()> {
        read.objects += chunks.len() as u64;
        read.records += chunks.iter().map(|r| r.count).sum::<u64>();
        let unread: Vec<_> = chunks
            .into_iter()
            .filter(|r| !self.intact.contains(&r.id))
            .collect();
        let shared = self.shared;
        let check = move |r| async move {
            read_object(shared, manifest, r)
                .await
                .map(|found| (r, found))
        };
        let mut checks = stream::iter(unread)
            .map(check)
            .buffered(CHUNKS_AT_ONCE)
            .boxed();
        while let Some((r, found)) = checks.try_next().await? {
            if let Err(problem) = found {
                read.records -= r.count;
                read.damaged.push((r.id, problem));
            } else {
                self.intact.insert(r.id);
            }
        }
        Ok(())
    }
}

/// Reads a chunk or an index page. Yields the refs in it, or its problem.
async fn read_object(
    shared: &Shared,
    manifest: &Manifest,
    r: Ref,
) -> store::Result<Result<Vec<Ref>, String>> {
    let bytes = u32::try_from(r.chunk_bytes())
        .unwrap_or(u32::MAX)
        .clamp(READ_BYTES_MIN, READ_BYTES_MAX);
    let _memory = shared.memory.acquire_many(bytes).await;
    let incarnation = manifest.header.incarnation;
    let key = r.key(&manifest.hash, incarnation);
    let Some(object) = shared.store().get(&key).await? else {
        return Ok(Err(format!("object `{key}` is missing")));
    };
    shared.progress.add_bytes(object.bytes.len() as u64);
    let refs = match r.target {
        Target::Chunk { .. } => check_chunk(&object.bytes, &r, incarnation).map(|()| Vec::new()),
        Target::Page { .. } => Page::decode_named(&object.bytes, incarnation, &r)
            .map(|page| page.refs)
            .map_err(|e| e.to_string()),
    };
    Ok(refs.map_err(|why| format!("object `{key}`: {why}")))
}

fn check_chunk(object: &Bytes, r: &Ref, incarnation: Incarnation) -> Result<(), String> {
    if object.len() as u64 != r.chunk_bytes() {
        return Err(format!(
            "it has {} bytes instead of {}",
            object.len(),
            r.chunk_bytes()
        ));
    }
    let mut last = r.timestamp_floor;
    let mut is_sorted = true;
    let read = read_records(object, r, incarnation, |_, record| {
        is_sorted &= record.timestamp >= last;
        last = record.timestamp;
    });
    match read {
        Err(damaged) => Err(damaged.to_string()),
        Ok(()) if !is_sorted => Err("timestamps decrease".to_owned()),
        Ok(()) if last == r.last_timestamp => Ok(()),
        Ok(()) => Err(format!(
            "it ends with timestamp {last} instead of {}",
            r.last_timestamp
        )),
    }
}

fn check_inline_records(manifest: &Manifest, read: &mut Read) {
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
