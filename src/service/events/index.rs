//! Builds the event index of a stream or feed on request.

use std::sync::Arc;

use futures::FutureExt;

use crate::engine::{self, Limit, ManifestVersion, Stream, StreamIndex};
use crate::service::error::{Result, stream_error};
use crate::service::events::{checks::check_queryable, provision::prepare};
use crate::service::s2::Streams;
use crate::types::event::{Direction, IndexStatus};
use crate::types::name::{BasinName, StreamName};
use crate::types::{query::Pattern, time::Deadline};

/// Begins or continues the index, for half the time that an append may take.
pub(super) async fn build(
    streams: &Streams,
    basin: &BasinName,
    name: &StreamName,
) -> Result<IndexStatus> {
    let deadline = Deadline::after(streams.context.deadline().remaining() / 2);
    let (stream, version) = streams.live_stream(basin, name).await?;
    streams.feeds.view().check(&version.doc)?;
    check_queryable(&version, name)?;
    if version.doc.header.event_index().is_none() {
        prepare(streams, basin, name).boxed().await?;
    }
    let work = async {
        let completed = StreamIndex(&stream)
            .complete(deadline)
            .await?
            .ok_or(engine::Error::NoStream)?;
        let is_complete = match completed.outcome {
            // If the sweeper has replaced a chunk, the next call continues with the new one.
            Err(engine::Error::Missing(_))
                if stream
                    .reload()
                    .await?
                    .is_some_and(|now| now.doc.levels != completed.version.doc.levels) =>
            {
                false
            }
            outcome => outcome?,
        };
        let version = &completed.version;
        let indexed_to = completed.indexed_to;
        let has_references = is_complete && version.doc.is_feed();
        let last_bare_reference = if has_references {
            last_bare_reference(&stream, version).await?
        } else {
            None
        };
        let mut status = IndexStatus::default();
        status.indexed_to = indexed_to;
        status.tail = version.doc.log.next_seq_num;
        status.is_complete = is_complete;
        status.last_bare_reference = last_bare_reference;
        Ok(status)
    };
    work.boxed()
        .await
        .map_err(|error| stream_error(name, error))
}

async fn last_bare_reference(
    stream: &Arc<Stream>,
    version: &Arc<ManifestVersion>,
) -> engine::Result<Option<u64>> {
    let mut rest = 0..version.doc.log.next_seq_num;
    while !rest.is_empty() {
        let page = engine::StreamEvents(stream)
            .read(
                version,
                Pattern::BareReference,
                Direction::Backwards,
                rest,
                Limit { count: 1, bytes: 0 },
            )
            .await?;
        if let Some(last) = page.records.first() {
            return Ok(Some(last.seq_num));
        }
        rest = page.rest;
    }
    Ok(None)
}
