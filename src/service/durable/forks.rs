//! Forks: new streams that begin with a copy of another stream's messages.
//!
//! A fork shares nothing with its source, so either may be trimmed or deleted. The source keeps references to its forks,
//! because the protocol answers differently for a deleted stream that still has forks. Large chunks are copied by the
//! store; the messages after them are read and appended.
//!
//! The two streams cannot change in one commit. The reference is added before the fork exists, and removed after it has
//! ended. So a crash can leave a reference without a fork, which is dropped when the source is deleted or has no room
//! for another.

use std::sync::Arc;

use crate::engine::{self, ManifestVersion, Stream, Updated};
use crate::service::context::Context;
use crate::service::durable::create_request::{Creation, ForkOf};
use crate::service::durable::first_messages::{Content, UncopiedMessages, read_exactly};
use crate::service::durable::messages::has_more;
use crate::service::durable::{DurableStreams, durable_state};
use crate::service::error::Error as ServiceError;
use crate::service::error::durable::{Error, Result, stream_error};
use crate::service::lifecycle::Lifecycle;
use crate::service::lifecycle::container::Containers;
use crate::storage::format::durable_state::{DurableState, ForkSource, Stage, StreamId};
use crate::storage::format::{bucket::BucketRecord, manifest::Manifest};
use crate::types::{durable::Unusable, id::Incarnation, name::StreamName, record::Record};

/// Metered bytes that are read before the fork is created, because they may fit into its creating commit.
const READ_AHEAD_BYTES_MAX: u64 = 64 * 1024;

/// Reads the content of new forks, and updates the references in their sources.
#[derive(Clone, Copy)]
pub(crate) struct Forks<'a> {
    pub(super) context: &'a Context,
    pub(super) containers: &'a Containers,
    pub(super) lifecycle: &'a Lifecycle,
    pub(super) durable: &'a DurableStreams,
}

impl Forks<'_> {
    pub(crate) async fn fork_content(self, fork: &ForkOf, creation: &Creation) -> Result<Content> {
        let ForkOf {
            source: target,
            at,
            beyond,
        } = fork;
        let (stream, version) = self.durable.existing_stream(target).await?;
        if version.doc.is_feed() {
            return Err(ServiceError::read_only(&target.name).into());
        }
        let state = durable_state(&version.doc)?;
        let usable = state.check_usable(self.context.now_ms());
        usable.map_err(|why| unusable_source(&target.name, why))?;
        if let Some(wanted) = &creation.content_type
            && !wanted.matches(&state.content_type)
        {
            return Err(Error::OtherTypeThanSource(
                state.content_type.as_str().to_owned(),
            ));
        }
        let start = version.doc.log.trim_point;
        let tail = version.doc.log.next_seq_num;
        let at = at.unwrap_or(tail);
        if at > tail || (*beyond > 0 && at == tail) {
            return Err(Error::BeyondTail { tail });
        }
        if at < start {
            return Err(Error::Trimmed { start });
        }
        let (end, partial) = self.fork_end(&stream, &version, at, *beyond).await?;
        let content_type = creation
            .content_type
            .clone()
            .unwrap_or_else(|| state.content_type.clone());
        let lifetime = creation.lifetime.unwrap_or(state.lifetime);
        let mut durable = DurableState::new(content_type, lifetime, self.context.now_ms());
        durable.fork_source = Some(ForkSource {
            stream: StreamId {
                bucket: stream.identity.container,
                name: target.name.clone(),
                incarnation: version.doc.header.incarnation,
            },
            at,
            beyond: *beyond,
        });
        let mut source = UncopiedMessages {
            stream,
            version,
            next: start,
            end,
            partial,
        };
        let mut copied = Vec::new();
        let mut bytes = source.chunk_bytes();
        while !source.is_done() && bytes < READ_AHEAD_BYTES_MAX {
            let more = source.next().await?;
            bytes += more.iter().map(Record::metered_bytes).sum::<u64>();
            copied.extend(more);
        }
        let source = (!source.is_done()).then_some(source);
        Ok(Content::new(durable, start, copied, source))
    }

    /// Resolves a fork's offset `at` and sub-offset `beyond`, which counts JSON messages or the bytes of one message.
    /// Returns the offset after the last whole message to copy, and any leading bytes of the next one.
    async fn fork_end(
        self,
        stream: &Arc<Stream>,
        version: &Arc<ManifestVersion>,
        at: u64,
        beyond: u64,
    ) -> Result<(u64, Option<Record>)> {
        let tail = version.doc.log.next_seq_num;
        if beyond == 0 {
            return Ok((at, None));
        }
        if durable_state(&version.doc)?.content_type.is_json() {
            let end = at.saturating_add(beyond);
            if end > tail {
                return Err(Error::BeyondTail { tail });
            }
            self.check_same_append(stream, version, at, end).await?;
            return Ok((end, None));
        }
        let batch = read_exactly(stream, version, at, 1).await?;
        let message = batch.records.into_iter().next();
        let body = message.map(|record| record.body).unwrap_or_default();
        match usize::try_from(beyond) {
            Ok(beyond) if beyond <= body.len() => {
                let partial = Record {
                    body: body.slice(..beyond),
                    ..Record::default()
                };
                Ok((at, Some(partial)))
            }
            _ => Err(Error::Invalid(format!(
                "the message at the fork offset has {} bytes, but the fork asks for {beyond} of them",
                body.len()
            ))),
        }
    }

    /// Checks that the messages from `at` to `end` belong to one append.
    async fn check_same_append(
        self,
        stream: &Arc<Stream>,
        version: &Arc<ManifestVersion>,
        at: u64,
        end: u64,
    ) -> Result<()> {
        let mut next = at;
        while next + 1 < end {
            let batch = read_exactly(stream, version, next, end - 1 - next).await?;
            if let Some(last) = batch.records.iter().find(|message| !has_more(message)) {
                return Err(Error::Invalid(format!(
                    "the append at the fork offset has {} more messages, but the fork asks for {}",
                    last.seq_num + 1 - at,
                    end - at
                )));
            }
            next = batch.next_seq_num;
        }
        Ok(())
    }

    /// Whether a stream with this source is the requested fork. A request without an offset matches any offset.
    pub(crate) async fn is_fork_source(
        self,
        fork: &ForkOf,
        fork_source: &ForkSource,
    ) -> Result<bool> {
        let bucket: BucketRecord = match self.containers.open_container(&fork.source.bucket).await {
            Err(Error::BucketNotFound(_)) => return Ok(false),
            found => found?,
        };
        Ok(fork_source.stream.bucket == bucket.header.incarnation
            && fork_source.stream.name == fork.source.name
            && fork.at.is_none_or(|at| at == fork_source.at)
            && fork.beyond == fork_source.beyond)
    }

    /// Adds a fork to its source, before the fork exists. If the source has no room for one more, references to forks that
    /// have ended are removed first.
    pub(crate) async fn add_fork(self, fork_source: &ForkSource, fork: &StreamId) -> Result<()> {
        match self.try_add_fork(&fork_source.stream, fork).await {
            Err(Error::TooManyForks(_)) if self.remove_ended_forks(&fork_source.stream).await? => {
                self.try_add_fork(&fork_source.stream, fork).await
            }
            outcome => outcome,
        }
    }

    async fn try_add_fork(self, source: &StreamId, fork: &StreamId) -> Result<()> {
        let StreamId {
            bucket,
            name,
            incarnation,
        } = source;
        let stream = self.containers.stream_in::<BucketRecord>(*bucket, name);
        let now_ms = self.context.now_ms();
        let mut refused = None;
        let change = |manifest: &Manifest| {
            let mut durable = manifest.log.durable.as_deref()?.clone();
            refused = match durable.check_usable(now_ms) {
                Ok(()) if manifest.header.incarnation != *incarnation => {
                    Some(Error::StreamNotFound(name.to_string()))
                }
                Ok(()) if !durable.add_fork(fork.clone()) => {
                    Some(Error::TooManyForks(name.to_string()))
                }
                Ok(()) => None,
                Err(why) => Some(unusable_source(name, why)),
            };
            refused.is_none().then(|| manifest.with_durable(durable))
        };
        match stream
            .update(change)
            .await
            .map_err(|error| stream_error(name, error))?
        {
            Updated::Changed(_) => Ok(()),
            Updated::Unchanged(_) => {
                Err(refused.unwrap_or_else(|| Error::StreamNotFound(name.to_string())))
            }
        }
    }

    /// Removes references to forks that have ended. Returns whether there were any.
    async fn remove_ended_forks(self, source: &StreamId) -> Result<bool> {
        let stream = self
            .containers
            .stream_in::<BucketRecord>(source.bucket, &source.name);
        let found = stream
            .refresh_live()
            .await
            .map_err(|error| stream_error(&source.name, error))?;
        let forks = &durable_state(&found.doc)?.forks;
        let ended = self.durable.deletion().ended_forks(forks).await?;
        self.retain_forks(&stream, source.incarnation, |fork| !ended.contains(fork))
            .await?;
        Ok(!ended.is_empty())
    }

    async fn retain_forks(
        self,
        stream: &Stream,
        incarnation: Incarnation,
        keep: impl Fn(&StreamId) -> bool + Send + Sync,
    ) -> Result<()> {
        let change = |manifest: &Manifest| {
            let mut durable = manifest.log.durable.as_deref()?.clone();
            let count = durable.forks.len();
            durable.forks.retain(&keep);
            let is_changed =
                manifest.header.incarnation == incarnation && durable.forks.len() < count;
            is_changed.then(|| manifest.with_durable(durable))
        };
        match stream.update(change).await {
            Ok(_) | Err(engine::Error::NoStream) => Ok(()),
            Err(error) => Err(stream_error(&stream.identity.name, error)),
        }
    }

    /// Removes a fork from its source. A deleted source ends with its last fork, and so on upward.
    pub(crate) async fn remove_fork(self, fork_source: &ForkSource, fork: &StreamId) -> Result<()> {
        let mut source = fork_source.stream.clone();
        let mut fork = fork.clone();
        loop {
            let stream = self
                .containers
                .stream_in::<BucketRecord>(source.bucket, &source.name);
            self.retain_forks(&stream, source.incarnation, |other| *other != fork)
                .await?;
            // A source that was restored after its fork has another incarnation.
            if let Some(restored) = stream.known()
                && restored.doc.header.incarnation != source.incarnation
                && let Some(durable) = &restored.doc.log.durable
                && durable.forks.contains(&fork)
            {
                source.incarnation = restored.doc.header.incarnation;
                continue;
            }
            let has_no_use = |manifest: &Manifest| {
                let durable = manifest.log.durable.as_deref();
                durable.is_some_and(|durable| {
                    durable.stage == Stage::DeletedWithForks && durable.forks.is_empty()
                })
            };
            let found = stream.known().filter(|found| {
                found.doc.header.is_live()
                    && found.doc.header.incarnation == source.incarnation
                    && has_no_use(&found.doc)
            });
            let Some(found) = found else { return Ok(()) };
            self.lifecycle
                .end_stream(&stream, source.incarnation, has_no_use)
                .await?;
            let Some(next) = durable_state(&found.doc)?.fork_source.clone() else {
                return Ok(());
            };
            fork = source;
            source = next.stream;
        }
    }
}

/// The error for a stream that cannot be used as the source of a fork.
fn unusable_source(name: &StreamName, why: Unusable) -> Error {
    match why {
        Unusable::Deleted => Error::SourceDeleted(name.to_string()),
        Unusable::BeingCreated | Unusable::Expired => Error::StreamNotFound(name.to_string()),
    }
}
