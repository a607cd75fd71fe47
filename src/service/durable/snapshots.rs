//! Snapshots: objects that replace the first messages of a Durable Stream.
//!
//! The client supplies the content, which the server cannot check, and the replaced messages are gone for good. The
//! object is uploaded first. One commit then names it and raises the trim point, so a crash leaves at most an orphan. A
//! reader whose snapshot was replaced while it was loading starts over.

use bytes::Bytes;

use crate::engine::{self, ReadRetries, Reader, Updated};
use crate::service::context::Context;
use crate::service::durable::read::new_reader;
use crate::service::durable::{
    DurableRef, DurableStreams, Precondition, StreamReader, durable_state, state_tag,
};
use crate::service::error::Error as ServiceError;
use crate::service::error::durable::{Error, Result, stream_error, unusable};
use crate::service::feed::{FeedReading, Feeds};
use crate::service::lifecycle::protection::Removal;
use crate::storage::format::durable_state::{DurableState, SnapshotRef};
use crate::storage::format::{bucket::BucketRecord, manifest::Manifest};
use crate::types::{durable::ContentType, limits::DURABLE_APPEND_BYTES_MAX};

/// A client's summary of the messages before an offset, which it replaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamSnapshot {
    /// The offset of the first message that the snapshot does not replace.
    pub at: u64,
    /// The snapshot's own content type, which can differ from that of the stream.
    pub content_type: ContentType,
    /// The content, which the server does not interpret.
    pub bytes: Bytes,
}

/// Stores and loads the snapshots of Durable Streams.
#[derive(Clone, Copy)]
pub struct Snapshots<'a> {
    pub(super) context: &'a Context,
    pub(super) feeds: &'a Feeds,
    pub(super) durable: &'a DurableStreams,
}

impl Snapshots<'_> {
    /// Replaces the messages before an offset by a snapshot, if a condition holds at the commit. Returns the offset of the tail.
    pub async fn put_snapshot(
        self,
        target: &DurableRef,
        snapshot: &StreamSnapshot,
        condition: &Precondition,
    ) -> Result<u64> {
        let StreamSnapshot {
            at,
            content_type,
            bytes,
        } = snapshot;
        if bytes.len() > DURABLE_APPEND_BYTES_MAX {
            return Err(Error::TooLarge(format!(
                "a snapshot must be at most {DURABLE_APPEND_BYTES_MAX} bytes long, got {}",
                bytes.len()
            )));
        }
        Removal::Snapshot
            .check_now::<BucketRecord>(self.context.store(), &target.bucket)
            .await?;
        let not_found = || Error::StreamNotFound(target.name.to_string());
        let (stream, version) = self.durable.usable_stream(target).await?;
        if version.doc.is_feed() {
            return Err(ServiceError::read_only(&target.name).into());
        }
        let at = *at;
        let now_ms = self.context.now_ms();
        let incarnation = version.doc.header.incarnation;
        let check = |manifest: &Manifest| {
            condition
                .check(&state_tag(manifest))
                .and_then(|()| check_position(manifest, at))
        };
        check(&version.doc)?;
        let mut refused = None;
        let updated = stream.commit_side_object(bytes, |manifest, object| {
            let durable = manifest.log.durable.as_deref()?;
            refused = if manifest.header.incarnation != incarnation {
                Some(not_found())
            } else if let Err(why) = durable.check_usable(now_ms) {
                Some(unusable(&target.name, why))
            } else {
                check(manifest).err()
            };
            if refused.is_some() {
                return None;
            }
            let mut next = manifest.with_durable(DurableState {
                snapshot_ref: Some(SnapshotRef {
                    at,
                    content_type: content_type.clone(),
                    object,
                }),
                last_used_ms: durable.last_used_ms.max(now_ms),
                ..durable.clone()
            });
            next.log.trim_point = at;
            Some(next)
        });
        match updated
            .await
            .map_err(|error| stream_error(&target.name, error))?
        {
            Updated::Changed(manifest) => Ok(manifest.log.next_seq_num),
            Updated::Unchanged(_) => Err(refused.unwrap_or_else(not_found)),
        }
    }

    /// Returns the snapshot, if there is one, and a reader of the messages after it. Both belong to one version.
    pub async fn snapshot(
        self,
        target: &DurableRef,
    ) -> Result<(Option<StreamSnapshot>, StreamReader)> {
        let failed = |error| stream_error(&target.name, error);
        let mut retries = ReadRetries::default();
        loop {
            let (stream, version) = self.durable.usable_stream(target).await?;
            let snapshot = match durable_state(&version.doc)?.snapshot_ref.clone() {
                None => None,
                Some(named) => {
                    match stream.load_side_object(&version.doc, named.object).await {
                        Ok(bytes) => Some(StreamSnapshot {
                            at: named.at,
                            content_type: named.content_type,
                            bytes,
                        }),
                        // A newer snapshot has replaced the object. Nothing was returned yet, so start over.
                        Err(engine::Error::Missing(id)) => {
                            retries.count_missing(id).map_err(failed)?;
                            continue;
                        }
                        Err(error) => return Err(failed(error)),
                    }
                }
            };
            let next = version.doc.log.trim_point;
            let (version, feed) = FeedReading::begin(self.feeds, version, next).await?;
            let reader = new_reader(self.durable, Reader::new(stream, version, next), feed).await;
            return Ok((snapshot, reader));
        }
    }
}

/// Checks that a snapshot may stand at this offset: among the messages that are kept, and not before the current one.
fn check_position(manifest: &Manifest, at: u64) -> Result<()> {
    if let Some(current) = &durable_state(manifest)?.snapshot_ref
        && at < current.at
    {
        return Err(Error::OlderSnapshot {
            current: current.at,
        });
    }
    let start = manifest.log.trim_point;
    if at < start {
        return Err(Error::Trimmed { start });
    }
    let tail = manifest.log.next_seq_num;
    if at > tail {
        return Err(Error::SnapshotBeyondTail { tail });
    }
    Ok(())
}
