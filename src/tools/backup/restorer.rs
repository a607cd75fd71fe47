//! Restores one stream, unless its name is taken.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, future::ready, stream};

use crate::engine::{self, Stream};
use crate::runtime::cpu;
use crate::service::{Restoration, Service};
use crate::storage::cas::header::State;
use crate::storage::format::chunk::has_unnamed_records;
use crate::storage::format::durable_state::{ForkSource, Stage, StreamId};
use crate::storage::format::erased::Form;
use crate::storage::format::erasure_rule::{ChunkEraser, Rewritten, Rule};
use crate::storage::format::expiry::{Removable, is_empty_for_too_long};
use crate::storage::format::placeholder::{Rebuilt, move_tail, rebuild, replace_objects};
use crate::storage::format::{backup, identity::Identity, index::Ref, manifest::Manifest};
use crate::tools::backup::archive::{Archive, CHUNKS_AT_ONCE, missing};
use crate::tools::backup::takeover::{Takeover, Vacancy};
use crate::tools::backup::{Error, Mode, Result, loss::StreamState};
use crate::tools::progress::Progress;
use crate::types::display::{duration, records};
use crate::types::{config::RetentionPolicy, durable::Lifetime};
use crate::types::{error::describe, id::ObjectId, name::ContainerName};

/// Attempts for one stream, and the pause between two.
const ATTEMPTS_MAX: usize = 4;
const PAUSE: Duration = Duration::from_secs(1);

/// What happens to records and streams that have expired since the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expired {
    /// They are removed, as they would have been in the store.
    Remove,
    /// Their streams lose their time limits.
    Keep,
}

/// A stream to restore.
pub(super) struct Job {
    /// Key of its row.
    pub(super) key: String,
    pub(super) container: ContainerName,
    /// `None` in a dry run, if its basin or bucket does not exist.
    pub(super) identity: Option<Identity>,
    /// Whether this restore has created its basin or bucket, which therefore has lost nothing.
    pub(super) is_in_new_container: bool,
    /// The saved stream, if it was in this store, in another basin or bucket than the last one of that name.
    pub(super) former: Option<Identity>,
    /// Whether the generation reports a problem with it.
    pub(super) has_damage: bool,
    pub(super) saved: Manifest,
    /// Keys of its chunks in the backup.
    pub(super) chunks: HashMap<ObjectId, String>,
    /// The erasures since it was saved, and the kind of its records.
    pub(super) erasures: (Vec<Rule>, Form),
}

pub(super) enum Outcome {
    Restored {
        /// `None` in a dry run.
        id: Option<StreamId>,
        /// Describes what has expired.
        expired: Option<String>,
        /// Describes what is damaged in the backup.
        losses: Vec<String>,
        /// Whether the store still has chunks of the stream that it has lost.
        has_remains: bool,
    },
    /// The store has the stream itself, or an earlier restore of it.
    Exists(StreamId),
    /// The name is taken, for this reason.
    Blocked(String),
}

/// What takes the place of a chunk that is damaged, or has erased records.
struct Mended {
    saved: ObjectId,
    /// `None` for a snapshot or producer page that is lost.
    chunk: Option<Ref>,
    losses: Vec<String>,
}

/// Restores the streams of one pass.
pub(super) struct Restorer {
    pub(super) archive: Archive,
    /// Key of the generation.
    pub(super) generation: String,
    pub(super) target: Service,
    /// Whether the generation was made of the target.
    pub(super) is_saved_store: bool,
    pub(super) expired: Expired,
    /// Whether erased records are brought back.
    pub(super) undoes_erasures: bool,
    pub(super) mode: Mode,
    pub(super) takeover: Takeover,
    pub(super) progress: Progress,
}

impl Restorer {
    pub(super) async fn restore(&self, job: &Job) -> Result<Outcome> {
        let mut failure = None;
        for _ in 0..ATTEMPTS_MAX {
            match Box::pin(self.try_restore(job)).await {
                Ok(Some(outcome)) => return Ok(outcome),
                Err(error) if error.is_damage() => return Err(error),
                failed => failure = failed.err().or(failure),
            }
            tokio::time::sleep(PAUSE).await;
        }
        let stream = backup::Subject::describe(&job.key);
        Err(failure.unwrap_or(Error::Refused(format!(
            "{stream} could not be created: run the restore again"
        ))))
    }

    /// Yields `None` if another writer came first.
    async fn try_restore(&self, job: &Job) -> Result<Option<Outcome>> {
        let now_ms = self.target.engine().clock().now_ms();
        let expired = describe_expired(&job.saved, now_ms);
        let restored = |id, losses, has_remains| {
            Ok(Some(Outcome::Restored {
                id,
                expired: expired.clone(),
                losses,
                has_remains,
            }))
        };
        let Some(identity) = &job.identity else {
            return restored(None, Vec::new(), false);
        };
        let stream = self.target.engine().stream(identity);
        let mut found = stream.reload().await?;
        if let Some(live) = found.as_ref().filter(|found| found.doc.header.is_live()) {
            let durable = live.doc.log.durable.as_deref();
            if !durable.is_some_and(|it| it.stage == Stage::Ready && it.has_expired(now_ms)) {
                return Box::pin(self.compare(job, &stream, &live.doc)).await;
            }
            if self.mode == Mode::Apply {
                let ended = self
                    .target
                    .durable()
                    .deletion()
                    .end_if_unusable(&stream, live, 0)
                    .await;
                ended.map_err(|e| Error::Creation(e.into()))?;
                found = stream.known();
            }
        }
        if self.mode == Mode::Apply
            && found
                .as_ref()
                .is_some_and(|of| of.doc.header.state == State::Deleting)
        {
            self.target
                .feeds()
                .settle_in_feed(&stream)
                .await
                .map_err(|e| Error::Creation(e.into()))?;
            found = stream.known();
        }
        let blocked = |why: &str| Ok(Some(Outcome::Blocked(why.to_owned())));
        let has_remains = match Box::pin(self.vacate(
            job,
            identity,
            found.as_ref().map(|found| &found.doc),
        ))
        .await?
        {
            Vacancy::Free { has_remains } => has_remains,
            Vacancy::Changed => return Ok(None),
            Vacancy::HasNewerRecords => {
                return blocked(
                    "the store still has newer records of the lost stream: `leat repair` saves them",
                );
            }
            Vacancy::HasLostContainer => {
                return blocked(
                    "the store still has it, in a basin or bucket without a record: run `leat repair` first",
                );
            }
        };
        if self.mode == Mode::DryRun {
            return restored(None, Vec::new(), has_remains);
        }

        let mut content = content(
            job.saved.clone(),
            expired.as_ref().map(|_| self.expired),
            now_ms,
        );
        // Erased records can be larger than the inline tail allows.
        let tail =
            (self.erases_in(job) && !content.tail.0.is_empty()).then(|| move_tail(&mut content));
        let tail = tail
            .transpose()
            .map_err(|why| Error::damaged(&job.key, why))?;
        let begun = Restoration::begin(
            self.target.restore(),
            &job.container,
            &stream,
            found,
            &content,
        )
        .await;
        let Some(mut restoration) = begun.map_err(Error::Creation)? else {
            return Ok(None);
        };
        let chunks: Vec<_> = backup::chunks(&content).collect();
        let copies = stream::iter(chunks)
            .map(|chunk| self.copy_chunk(job, &restoration, chunk, tail.as_ref()));
        let mended = copies
            .buffered(CHUNKS_AT_ONCE)
            .try_filter_map(|mended| ready(Ok(mended)))
            .try_collect();
        let mended: Vec<Mended> = match mended.await {
            Ok(mended) => mended,
            Err(error) => {
                restoration.abandon().await;
                return Err(error);
            }
        };
        replace_objects(
            restoration.manifest_mut(),
            &mended.iter().map(|of| (of.saved, of.chunk)).collect(),
        );
        let Some(manifest) = restoration.commit().await? else {
            return Ok(None);
        };
        let losses = mended
            .into_iter()
            .flat_map(|mended| mended.losses)
            .collect();
        restored(
            Some(self.link(job, &stream, &manifest).await?),
            losses,
            has_remains,
        )
    }

    /// Stops the appends to the stream that the store may have lost. `current` is the manifest of its name, which is not live.
    async fn vacate(
        &self,
        job: &Job,
        identity: &Identity,
        current: Option<&Manifest>,
    ) -> Result<Vacancy> {
        let target = self.target.engine();
        let mut vacancy = Vacancy::Free { has_remains: false };
        if let Some(former) = &job.former {
            vacancy = self
                .takeover
                .vacate_former(target, former, &job.saved, self.mode)
                .await?;
        }
        if matches!(vacancy, Vacancy::Free { .. })
            && !job.is_in_new_container
            && current.is_none_or(|of| of.header.state == State::Tombstone)
        {
            return self
                .takeover
                .vacate(
                    target,
                    (identity, current),
                    (&job.saved, job.has_damage),
                    self.mode,
                )
                .await;
        }
        Ok(vacancy)
    }

    /// Decides whether a live stream is a substitute for the saved one. Yields `None` if a sweeper may have disturbed that.
    async fn compare(
        &self,
        job: &Job,
        stream: &Stream,
        live: &Manifest,
    ) -> Result<Option<Outcome>> {
        if let Some(why) = why_blocked(&job.saved, live) {
            return Ok(Some(Outcome::Blocked(why)));
        }
        let engine = self.target.engine();
        let mut saved = StreamState::saved(&self.archive, job.saved.clone(), &job.chunks);
        let now_ms = engine.clock().now_ms();
        let lost = async {
            let later =
                &mut StreamState::live(&self.archive, &**engine.store(), live, now_ms).await?;
            saved
                .first_lost(later, (&**engine.store(), &job.key), now_ms)
                .await
        };
        let why = match lost.await {
            Ok(None) => return Ok(Some(Outcome::Exists(self.link(job, stream, live).await?))),
            Ok(Some(seq_num)) => format!("record {seq_num} is lost or replaced in it"),
            Err(error) if error.is_damage() => describe(&error),
            Err(error) => return Err(error),
        };
        let is_unswept =
            |now: &Manifest| now.header.is_live() && now.maintenance == live.maintenance;
        let why = format!(
            "it exists, but {why}: export its newer records, delete it, and restore it with --at"
        );
        Ok(stream
            .reload()
            .await?
            .filter(|now| is_unswept(&now.doc))
            .map(|_| Outcome::Blocked(why)))
    }

    /// Copies a chunk, or what is left of it. `tail` is a chunk that was made of the inline tail.
    async fn copy_chunk(
        &self,
        job: &Job,
        restoration: &Restoration<'_>,
        r: Ref,
        tail: Option<&(Ref, Bytes)>,
    ) -> Result<Option<Mended>> {
        let put = |bytes: &Bytes| self.put_chunk(job, restoration, (r, bytes.clone()), &job.saved);
        let new = match (job.chunks.get(&r.id), tail) {
            (None, Some((chunk, bytes))) if chunk.id == r.id => put(bytes).await?,
            (None, _) => return Err(missing(&r.id.to_string())),
            (Some(key), _) => match self
                .archive
                .load_chunk(&*self.archive.store, key, r, job.saved.header.incarnation)
                .await
            {
                Err(error) if error.is_damage() => {
                    return self.mend_chunk(job, restoration, (key, r)).await.map(Some);
                }
                chunk => put(&chunk?.bytes).await?,
            },
        };
        self.progress.add_bytes(r.chunk_bytes());
        Ok((new != r).then(|| Mended {
            saved: r.id,
            chunk: Some(new),
            losses: Vec::new(),
        }))
    }

    fn erases_in(&self, job: &Job) -> bool {
        !self.undoes_erasures && !job.erasures.0.is_empty()
    }

    /// Uploads a chunk of the stream `of`. Erased content never reaches the store (I-38). Yields the ref that names the upload.
    async fn put_chunk(
        &self,
        job: &Job,
        restoration: &Restoration<'_>,
        (mut chunk, mut bytes): (Ref, Bytes),
        of: &Manifest,
    ) -> Result<Ref> {
        let (rules, form) = &job.erasures;
        let new = restoration.manifest();
        let of = of.header.incarnation;
        // A refused repeat can have the content of a record that was erased before the generation.
        if self.erases_in(job) || has_unnamed_records(&bytes, &chunk, of) {
            let rules = if self.undoes_erasures {
                Vec::new()
            } else {
                rules.clone()
            };
            let form = *form;
            let eraser = ChunkEraser {
                rules,
                form,
                into: (new.header.incarnation, new.data_class()),
            };
            let rewritten = cpu::run(bytes.len(), move || eraser.rewrite(&bytes, &chunk, of)).await;
            Rewritten { chunk, bytes, .. } =
                rewritten.map_err(|why| Error::damaged(&job.key, why))?;
        }
        restoration.put_chunk(chunk, bytes).await?;
        Ok(chunk)
    }

    /// Replaces a chunk that is damaged or missing in the backup, as a repair would in a store.
    async fn mend_chunk(
        &self,
        job: &Job,
        restoration: &Restoration<'_>,
        (key, r): (&str, Ref),
    ) -> Result<Mended> {
        let (slots, _memory) = self
            .archive
            .salvage_chunk(&*self.archive.store, key, (r, job.saved.header.incarnation))
            .await?;
        // Its objects are not lost if the generation was pruned, or the backup is not mounted.
        if self.archive.store.get(&self.generation).await?.is_none() {
            let why = "the generation has left the backup during the restore: check the backup, and run the restore again";
            return Err(Error::Refused(why.to_owned()));
        }
        let Rebuilt {
            mut chunk,
            bytes,
            mut lost,
        } = rebuild(restoration.manifest(), r, slots);
        let cause = format!("because `{key}` is damaged or missing in the backup");
        if job
            .saved
            .log
            .durable
            .iter()
            .flat_map(|durable| durable.objects())
            .any(|of| of.id == r.id)
        {
            if !lost.is_empty() {
                let losses = vec![format!(
                    "restored without its snapshot or its older producers, {cause}"
                )];
                return Ok(Mended {
                    saved: r.id,
                    chunk: None,
                    losses,
                });
            }
            chunk.metered_bytes = r.metered_bytes;
        } else {
            lost.iter_mut()
                .for_each(|lost| lost.start = lost.start.max(job.saved.log.trim_point));
        }
        let chunk = self
            .put_chunk(job, restoration, (chunk, bytes), restoration.manifest())
            .await?;
        tracing::warn!(
            key,
            "a chunk of the backup is damaged or missing; `leat backup --full` makes a new copy"
        );
        let lost = lost.iter().filter(|lost| !lost.is_empty());
        let losses = lost
            .map(|lost| format!("restored with a placeholder for {}, {cause}", records(lost)))
            .collect();
        Ok(Mended {
            saved: r.id,
            chunk: Some(chunk),
            losses,
        })
    }

    /// Adds a fork to its source, if that exists. Yields the id of the stream.
    async fn link(&self, job: &Job, stream: &Stream, manifest: &Manifest) -> Result<StreamId> {
        let Identity {
            kind,
            container: bucket,
            name,
        } = stream.identity.clone();
        let id = StreamId {
            bucket,
            name,
            incarnation: manifest.header.incarnation,
        };
        // They differ if the source was restored after the fork, which goes on naming the former incarnation (I-15).
        let sources =
            [manifest, &job.saved].map(|it| it.log.durable.as_deref()?.fork_source.clone());
        let mut sources: Vec<_> = sources
            .into_iter()
            .flatten()
            .filter(|_| self.mode == Mode::Apply)
            .collect();
        sources.dedup();
        for ForkSource { stream: source, .. } in sources {
            let add = |now: &Manifest| {
                let mut durable = now.log.durable.as_deref()?.clone();
                let is_new =
                    now.header.incarnation == source.incarnation && !durable.forks.contains(&id);
                (is_new && durable.add_fork(id.clone())).then(|| now.with_durable(durable))
            };
            let identity = Identity {
                kind,
                container: source.bucket,
                name: source.name.clone(),
            };
            match self.target.engine().stream(&identity).update(add).await {
                Ok(_) | Err(engine::Error::NoStream) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(id)
    }

    /// Fails if a deleted stream has ended, because the sweeper came before its forks were restored.
    pub(super) async fn check_is_kept(&self, key: &str, identity: &Identity) -> Result<()> {
        if self
            .target
            .engine()
            .load_stream(identity)
            .await?
            .is_some_and(|found| found.doc.header.is_live())
        {
            return Ok(());
        }
        let stream = backup::Subject::describe(key);
        Err(Error::Refused(format!(
            "{stream} was removed before its forks were back: run the restore again"
        )))
    }
}

/// Why a live stream is no substitute for the saved one.
fn why_blocked(saved: &Manifest, live: &Manifest) -> Option<String> {
    let stage = |manifest: &Manifest| manifest.log.durable.as_deref().map(|durable| durable.stage);
    let saved_end = saved.log.next_seq_num;
    let end = live.log.next_seq_num;
    if live.created_at_ms != saved.created_at_ms {
        Some("another stream has its name".to_owned())
    } else if stage(live) > stage(saved) {
        Some("the deleted stream keeps its name while it has forks".to_owned())
    } else {
        (end < saved_end).then(|| format!("it exists, with the tail {end} instead of {saved_end}"))
    }
}

/// Describes what the time limits of a stream remove at this time.
fn describe_expired(saved: &Manifest, now_ms: u64) -> Option<String> {
    if saved
        .log
        .durable
        .as_deref()
        .is_some_and(|it| it.stage == Stage::Ready && it.has_expired(now_ms))
    {
        return Some("the whole stream, because its lifetime is over".to_owned());
    }
    if is_empty_for_too_long(saved, now_ms) {
        return Some("the whole stream, because it is deleted when it is empty".to_owned());
    }
    let secs = saved.config.retention_policy.age_secs()?;
    let before_ms = now_ms.saturating_sub(secs.saturating_mul(1_000));
    let chunks = saved
        .levels
        .iter()
        .flatten()
        .map(|r| (r.count, r.first_arrival_ms, r.last_arrival_ms));
    let inline = saved
        .tail
        .0
        .iter()
        .map(|commit| (commit.count, commit.arrival_ms, commit.arrival_ms));
    let first = saved.log.last_trim();
    let mut end = saved.first_held();
    let mut to = "to";
    for (count, _, last_ms) in chunks
        .chain(inline)
        .take_while(|(_, first_ms, _)| *first_ms < before_ms)
    {
        (end, to) = (
            end + count,
            if last_ms < before_ms {
                "to"
            } else {
                "to at most"
            },
        );
    }
    (end > first).then(|| {
        format!(
            "records {first} {to} {}, which are older than {}",
            end - 1,
            duration(secs)
        )
    })
}

/// The stream as it is restored. `expired` is `None` if nothing has expired.
fn content(mut saved: Manifest, expired: Option<Expired>, now_ms: u64) -> Manifest {
    let keeps = expired == Some(Expired::Keep);
    if keeps {
        (
            saved.config.retention_policy,
            saved.config.delete_on_empty_min_age_secs,
        ) = (RetentionPolicy::Infinite, 0);
    }
    if let Some(durable) = &mut saved.log.durable {
        // Each fork adds itself when it is restored.
        durable.forks.clear();
        durable.lifetime = if keeps {
            Lifetime::Unlimited
        } else {
            durable.lifetime
        };
    }
    Removable::new(&saved, now_ms).remove_saved(&mut saved);
    saved
}
