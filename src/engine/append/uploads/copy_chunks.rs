//! Copies chunks from one stream into a fork that is being created, without downloading them.
//!
//! If a fork shared chunks with its source, neither could be trimmed or deleted without asking the other. So the store copies
//! each chunk to a key under the new stream. The ref of a copy names the incarnation that wrote the original, because the
//! chunk's footer does.
//!
//! The copies are committed in groups, and each commit also shows that the creation is still alive. If the sweeper replaces a
//! chunk of the source meanwhile, copying continues on a newer version. A crash leaves a half-created stream, which takes no
//! appends and is ended later (I-16). See `docs/design/lifecycle.md`.

use std::ops::Range;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};

use crate::engine::append::uploads::roll::{Roller, refs_per_roll};
use crate::engine::error::{Error, Result};
use crate::engine::objects::upload::UploadContext;
use crate::engine::read::records::RecordLoader;
use crate::engine::read::retry::ReadRetries;
use crate::engine::versions::due_markers::KeptMarkers;
use crate::engine::versions::{Change, CommitOutcome, ManifestVersion, Purpose, Versions};
use crate::storage::cas::conflict::Conflict;
use crate::storage::format::durable_state::Stage;
use crate::storage::format::index::{Ref, Target};
use crate::storage::format::manifest::Manifest;
use crate::storage::key;
use crate::types::id::{Incarnation, ObjectId};
use crate::types::overload;

/// Copy requests that are in flight at the same time.
const COPIES_AT_ONCE: usize = 16;
/// Bytes per commit. A slow store must not keep the stream without a commit for so long that it looks abandoned.
const COMMIT_BYTES: u64 = 128 * 1024 * 1024;

/// Outcome of copying some chunks.
enum CopyOutcome {
    /// The copies are part of the stream.
    Committed,
    /// The copies may no longer enter the manifest (I-8), for example after a search for orphans, and must be made again.
    Invalidated,
    /// The stream is no longer being created.
    Ended,
}

/// Copies chunks from one stream into another.
pub(crate) struct ChunkCopier<'v> {
    pub(crate) source: &'v Versions,
    pub(crate) target: &'v Versions,
    /// Incarnation of the target, which is empty and being created.
    pub(crate) into: Incarnation,
}

impl ChunkCopier<'_> {
    /// Copies the whole chunks of a version of the source that lie before `end`. Yields the sequence number after the last copied
    /// record, or `None` if the creation has ended.
    pub(crate) async fn copy(
        &self,
        version: &Arc<ManifestVersion>,
        end: u64,
    ) -> Result<Option<u64>> {
        let mut version = version.clone();
        let mut next = version.doc.log.trim_point;
        let mut retries = ReadRetries::default();
        loop {
            let refs = self.copyable_refs(&version.doc, next..end).await?;
            let group = self.refs_per_commit(&refs);
            let Some(last) = group.last() else {
                return Ok(Some(next));
            };
            let mut markers = KeptMarkers::default();
            let copied = self.copy_group(&version.doc, group, &mut markers).await;
            markers.discard_unused(&self.target.shared);
            match copied {
                Ok(CopyOutcome::Committed) => {
                    next = last.end_seq();
                    retries = ReadRetries::default();
                }
                Ok(CopyOutcome::Invalidated) => {}
                Ok(CopyOutcome::Ended) => return Ok(None),
                // The sweeper has replaced the chunk. The current version names one with the same records.
                Err(Error::Missing(id)) => {
                    version = retries.next_version(self.source, &version, id).await?;
                    if version.doc.log.trim_point > next {
                        return Ok(Some(next));
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Chunks within `records`, up to the last one that is large enough for a copy. The first may be a part of a chunk.
    async fn copyable_refs(&self, manifest: &Manifest, records: Range<u64>) -> Result<Vec<Ref>> {
        let mut refs = RecordLoader::of(self.source)
            .refs_from(manifest, records.start)
            .await?;
        let whole = refs
            .iter()
            .take_while(|chunk_ref| chunk_ref.end_seq() <= records.end)
            .count();
        refs.truncate(whole);
        let bytes_min = self.target.shared.options.manifest_limits.copied_bytes_min;
        let large = refs
            .iter()
            .rposition(|chunk_ref| chunk_ref.chunk_bytes() >= bytes_min)
            .map_or(0, |last| last + 1);
        refs.truncate(large);
        if let Some(first) = refs.first_mut() {
            skip_records_before(first, records.start);
        }
        Ok(refs)
    }

    /// The first refs, as many as one commit takes.
    fn refs_per_commit<'a>(&self, refs: &'a [Ref]) -> &'a [Ref] {
        let count_max = refs_per_roll(&self.target.shared.options.manifest_limits);
        let mut count = 0;
        let mut bytes = 0;
        for chunk_ref in refs {
            if count == count_max || bytes >= COMMIT_BYTES {
                break;
            }
            count += 1;
            bytes += chunk_ref.chunk_bytes();
        }
        refs.get(..count).unwrap_or_default()
    }

    /// Copies some chunks and commits them.
    async fn copy_group(
        &self,
        from: &Manifest,
        group: &[Ref],
        markers: &mut KeptMarkers,
    ) -> Result<CopyOutcome> {
        let Some(mut base) = self.target.refresh().await? else {
            return Ok(CopyOutcome::Ended);
        };
        let context = UploadContext::new(&base.doc, self.target.shared.clock.now_ms());
        let copies: Vec<_> = group
            .iter()
            .map(|chunk_ref| self.copy_chunk(from, *chunk_ref, context))
            .collect();
        let copies: Vec<Ref> = futures::stream::iter(copies)
            .buffered(COPIES_AT_ONCE)
            .try_collect()
            .await?;
        let deadline = self.target.shared.deadline();
        let lock = self.target.lock(deadline).await?;
        let mut roller = Roller::default();
        loop {
            let now_ms = self.target.shared.clock.now_ms();
            let durable = base.doc.log.durable.as_deref();
            if base.doc.header.incarnation != self.into
                || durable.is_none_or(|durable| durable.stage != Stage::Creating)
            {
                return Ok(CopyOutcome::Ended);
            }
            if !context.permits(&base.doc, now_ms) {
                return Ok(CopyOutcome::Invalidated);
            }
            let mut next = self
                .with_copies(&base.doc, &copies, now_ms, &mut roller)
                .await?
                .into();
            let change = Change {
                purpose: Purpose::Other,
                base: Some(&base),
                next: &mut next,
                deadline,
            };
            match lock.commit(change, markers).await? {
                CommitOutcome::Committed => return Ok(CopyOutcome::Committed),
                // Another attempt could add the copies twice.
                CommitOutcome::Conflict(Conflict::Unconfirmed) => {
                    return Err(Conflict::indefinite(key::manifest(&base.doc.hash)).into());
                }
                CommitOutcome::Conflict(Conflict::Confirmed) if deadline.has_passed() => {
                    return Err(Error::OTHERS_CAME_FIRST);
                }
                CommitOutcome::Conflict(Conflict::Confirmed) => {
                    roller.keep_applied(&self.target.shared, &base.doc);
                    let Some(newer) = self.target.known() else {
                        return Ok(CopyOutcome::Ended);
                    };
                    base = newer;
                }
            }
        }
    }

    async fn with_copies(
        &self,
        base: &Manifest,
        copies: &[Ref],
        now_ms: u64,
        roller: &mut Roller,
    ) -> Result<Manifest> {
        let mut next = base.next();
        roller
            .make_room(&self.target.shared, &mut next, 0, copies.len())
            .await?;
        for copy in copies {
            next.push_chunk(*copy);
            next.log.next_seq_num = copy.end_seq();
            next.log.last_timestamp = copy.last_timestamp;
            next.log.last_arrival_ms = copy.last_arrival_ms;
        }
        if let Some(durable) = &mut next.log.durable {
            durable.last_used_ms = durable.last_used_ms.max(now_ms);
        }
        Ok(next)
    }

    async fn copy_chunk(
        &self,
        from: &Manifest,
        chunk_ref: Ref,
        context: UploadContext,
    ) -> Result<Ref> {
        let mut target = chunk_ref.target;
        let Target::Chunk { class, writer, .. } = &mut target else {
            return Err(Error::invariant("index", "level 0 names a page"));
        };
        *class = context.class;
        *writer = Some(chunk_ref.target.written_by(from.header.incarnation));
        let id = ObjectId::fresh();
        let old = chunk_ref.key(&self.source.hash, from.header.incarnation);
        let new = key::chunk(context.class, &self.target.hash, context.incarnation, id);
        let copy = self.target.shared.store.copy(&old, &new);
        match tokio::time::timeout(self.target.shared.options.write_timeout, copy).await {
            Ok(Ok(true)) => {}
            Ok(Ok(false)) => return Err(Error::Missing(chunk_ref.id)),
            Ok(Err(error)) => return Err(error.into()),
            Err(_elapsed) => {
                return Err(Error::Overloaded(overload::SLOW_COPY));
            }
        }

        Ok(Ref {
            id,
            target,
            ..chunk_ref
        })
    }
}

/// Lets a ref begin at `seq_num`, if it begins before.
fn skip_records_before(chunk_ref: &mut Ref, seq_num: u64) {
    let skipped = seq_num
        .saturating_sub(chunk_ref.base_seq)
        .min(chunk_ref.count - 1);
    if let Target::Chunk { first, .. } = &mut chunk_ref.target {
        *first += skipped;
    }
    // An estimate: the ref does not know the size of each record.
    chunk_ref.metered_bytes -= chunk_ref.metered_bytes / chunk_ref.count * skipped;
    chunk_ref.base_seq += skipped;
    chunk_ref.count -= skipped;
}
