//! Creates or prepares a stream for its first event. Concurrent appends share that work, and the next append completes it
//! after a crash.
//!
//! The first manifest of a new stream already has the event index and the retention for events, which saves the commits
//! that would add them.

use std::sync::Arc;

use futures::future::{FutureExt, try_join};

use crate::engine::{FirstBatch, Stream, StreamIndex};
use crate::service::error::{Error, Result, stream_error};
use crate::service::events::checks::encrypted;
use crate::service::lifecycle::{PendingNote, absence::check_nothing_lost, create::NewStream};
use crate::service::s2::Streams;
use crate::storage::format::{basin::BasinRecord, manifest::Manifest};
use crate::types::name::{BasinName, StreamName};
use crate::types::{
    config::StreamConfigLayer, event::EventRead, feed::FeedConfig, id::Incarnation,
};

/// The record of the basin in which an append has missed its stream.
#[derive(Clone)]
pub(super) enum KnownBasin {
    /// The append has loaded the record.
    Current(Arc<BasinRecord>),
    /// The record may be outdated, so a creation must load it again (I-9).
    Cached(Arc<BasinRecord>),
}

/// Creates a stream with its event index and its retention for events, for a caller that has just missed the stream in an
/// unencrypted basin. `is_wanted` runs while the marker is written, and nothing is created unless it yields true.
///
/// Returns the first manifest, for which the caller must call [`StreamIndex::note_events`]. If the attempt loses a
/// race, this is [`Streams::provision`] and returns `None`, so the stream may still lack both.
async fn provision_for_events(
    streams: &Streams,
    basin: &BasinRecord,
    stream: &Stream,
    config: StreamConfigLayer,
    is_wanted: impl Future<Output = Result<bool>> + Send,
) -> Result<Option<Manifest>> {
    let known = stream.known();
    if known.as_ref().is_some_and(|it| it.doc.header.is_live()) {
        return Ok(None);
    }
    let new = NewStream::in_basin(basin, stream, known.as_deref());
    let fill = |first: &mut Manifest| {
        streams.configure_for_events(basin, config, first);
        StreamIndex(stream).add_to(first);
        FirstBatch::Absent
    };
    let is_wanted = async {
        let is_wanted = is_wanted.await?;
        // With an outdated record of the basin, the stream may exist, and then its class does not matter.
        if is_wanted {
            streams.context.check_class(config.storage_class)?;
        }
        Ok(is_wanted)
    };
    let is_wanted = is_wanted.shared();
    let created =
        streams
            .feeds
            .try_create_if::<BasinRecord>(&basin.name, new, fill, is_wanted.clone());
    if let Some(first) = created.boxed().await? {
        return Ok(Some(first));
    }
    if is_wanted.await? {
        let name = &stream.identity.name;
        streams.provision(&basin.name, name, config, None).await?;
    }
    Ok(None)
}

/// Creates a stream that was not found, unless that would hide lost events. Appends that wait meanwhile find it.
/// Each of them gets the stream's note, and must complete it before it responds.
///
/// Creates nothing if a cached record of the basin turns out to be outdated, so the caller must look again.
pub(super) async fn create(
    streams: &Streams,
    basin: &KnownBasin,
    name: &StreamName,
    config: StreamConfigLayer,
) -> Result<Option<PendingNote>> {
    let (KnownBasin::Current(record) | KnownBasin::Cached(record)) = basin;
    let stream = streams
        .containers
        .stream_in::<BasinRecord>(record.header.incarnation, name);
    let exists = || stream.known_live().ok().map(|_| None);
    let create = || {
        let streams = streams.clone();
        let basin = basin.clone();
        let stream = stream.clone();
        let record = record.clone();
        async move {
            let is_wanted = may_create(&streams, &basin, &stream).boxed();
            let created = provision_for_events(&streams, &record, &stream, config, is_wanted);
            let Some(first) = created.await? else {
                return Ok(None);
            };
            let note = async move { StreamIndex(&stream).note_events(&first).await };
            Ok(Some(note.boxed().shared()))
        }
        .boxed()
    };
    let key = (stream.identity.hash(), config);
    streams.lifecycle.creations.run(key, exists, create).await
}

/// Whether the known record of the basin is current. If so, fails if the missing stream has lost its events.
async fn may_create(streams: &Streams, basin: &KnownBasin, stream: &Stream) -> Result<bool> {
    let identity = &stream.identity;
    let check = check_never_stored(streams, identity.container, &identity.name);
    let (is_current, checked) = try_join(is_current(streams, basin), check.map(Ok)).await?;
    if is_current {
        checked?;
    }
    Ok(is_current)
}

async fn is_current(streams: &Streams, basin: &KnownBasin) -> Result<bool> {
    match basin {
        KnownBasin::Current(_) => Ok(true),
        KnownBasin::Cached(cached) => streams.is_current(cached).await,
    }
}

/// Prepares a stream for events: it gets an index, and infinite retention unless somebody has chosen another one.
pub(super) async fn prepare(streams: &Streams, basin: &BasinName, name: &StreamName) -> Result<()> {
    let (stream, _) = streams.live_stream(basin, name).await?;
    let prepare = || {
        let streams = streams.clone();
        let basin = basin.clone();
        let stream = stream.clone();
        async move {
            let name = &stream.identity.name;
            let failed = |error| stream_error(name, error);
            // Check the latest known version, because a concurrent append may have prepared the stream already.
            let version = stream.known_live().map_err(failed)?;
            check_nothing_lost(&streams.lifecycle, &stream.identity, Some(&version.doc)).await?;
            if version.doc.header.has_default_retention() {
                streams.keep_events(&basin, name).await?;
            }
            StreamIndex(&stream).start().await.map_err(failed)
        }
        .boxed()
    };
    let key = (stream.identity.hash(), ());
    streams
        .lifecycle
        .preparations
        .run(key, || None, prepare)
        .await
}

/// Fails if a stream that was not found has events that a repair or a running restore would bring back.
pub(super) async fn check_never_stored(
    streams: &Streams,
    basin: Incarnation,
    name: &StreamName,
) -> Result<()> {
    let stream = streams.containers.stream_in::<BasinRecord>(basin, name);
    let known = stream.known();
    check_nothing_lost(
        &streams.lifecycle,
        &stream.identity,
        known.as_ref().map(|known| &known.doc),
    )
    .await
}

/// Fails unless an append of events would create this stream.
pub(super) fn check_creatable(
    streams: &Streams,
    basin: &BasinRecord,
    name: &StreamName,
) -> Result<()> {
    if !basin.config.create_stream_on_append || !streams.feeds.view().has_streams() {
        return Err(Error::StreamNotFound(name.to_string()));
    }
    if basin.config.stream_cipher.is_some() {
        Err(encrypted(name))
    } else {
        Ok(())
    }
}

/// Fails unless a read may take a stream that does not exist for an empty one.
pub(super) fn check_counts_as_empty(
    streams: &Streams,
    basin: &BasinRecord,
    name: &StreamName,
    read: &EventRead,
) -> Result<()> {
    let is_feed = basin
        .header
        .feed_link()
        .is_some_and(|link| link.config.name == *name);
    // A missing feed must be an error: its reader would take an empty page to mean that the basin has no events.
    if is_feed || *name == FeedConfig::default().name || read.query.names_stream() {
        return Err(Error::StreamNotFound(name.to_string()));
    }
    check_creatable(streams, basin, name)
}
