//! Appends a validated batch of events, and creates or prepares its stream first if the engine asks for that.

use std::sync::Arc;

use futures::future::{FutureExt, OptionFuture, join};

use crate::engine::{self, EventAppend, EventOutcome, Stream};
use crate::service::error::{Error, Result};
use crate::service::events::checks::encrypted;
use crate::service::events::provision::{
    KnownBasin, check_creatable, check_never_stored, create, prepare,
};
use crate::service::lifecycle::{PendingNote, container::StreamCallOutcome};
use crate::service::s2::{StreamRef, Streams};
use crate::storage::format::basin::BasinRecord;
use crate::types::event::{AppendedBatch, Condition, Declined};
use crate::types::{name::StreamName, overload::SLOW_ID_SEARCH, record::Rejection};

/// Attempts of an append whose stream is deleted after it was created for the append.
const ATTEMPTS_MAX: usize = 16;

/// What one attempt of an append has found.
enum AppendAttempt {
    Found(EventOutcome),
    /// The stream is missing, and this cached record of its basin allows its creation.
    Missing(Arc<BasinRecord>),
}

pub(super) async fn append_input(
    streams: &Streams,
    target: &StreamRef,
    request: EventAppend<'_>,
) -> Result<std::result::Result<AppendedBatch, Declined>> {
    let StreamRef {
        basin,
        name,
        config,
        key,
    } = target;
    if key.is_some() {
        let why = "events cannot be encrypted, because queries must see their types and tags: \
                   leave out the encryption key, or append records to a stream with a cipher";
        return Err(Error::Invalid(why.to_owned()));
    }
    let declined = request.condition.and_then(decline_without_events);
    let mut note: Option<PendingNote> = None;
    for _ in 0..ATTEMPTS_MAX {
        let deadline = streams.context.deadline();
        // If this append would create a missing stream, the creation loads the basin instead of `call_stream`.
        let cached = streams.containers.cached_record::<BasinRecord>(basin);
        let creates_in = &cached
            .filter(|cached| declined.is_none() && check_creatable(streams, cached, name).is_ok());
        // The inner error has a message for the client, in place of the one that `call_stream` would choose.
        let append = |stream| async move {
            let append = engine::StreamEvents(&stream).append(request, deadline);
            match append.boxed().await {
                Err(engine::Error::Rejected(Rejection::OtherEncryption)) => {
                    Ok(Err(encrypted(name)))
                }
                Err(engine::Error::Overloaded(why))
                    if why != SLOW_ID_SEARCH && is_being_indexed(&stream) =>
                {
                    Ok(Err(being_indexed(name)))
                }
                Err(engine::Error::NoStream) => match creates_in {
                    Some(cached) => Ok(Ok(AppendAttempt::Missing(cached.clone()))),
                    None => Err(engine::Error::NoStream),
                },
                outcome => outcome.map(|outcome| Ok(AppendAttempt::Found(outcome))),
            }
        };
        let call = streams
            .containers
            .call_stream::<BasinRecord, _, _>(basin, name, append);
        // The note of a new stream tells its loss from an interrupted creation, so any response must wait for it.
        let (_, called) = join(OptionFuture::from(note.take()), call).await;
        let record = match called? {
            StreamCallOutcome::Done(outcome) => match outcome? {
                AppendAttempt::Found(EventOutcome::Appended(appended)) => {
                    return Ok(Ok(appended));
                }
                AppendAttempt::Found(EventOutcome::Declined(why)) => return Ok(Err(why)),
                AppendAttempt::Found(EventOutcome::NotReady) => {
                    match prepare(streams, basin, name).boxed().await {
                        Ok(()) | Err(Error::StreamNotFound(_)) => continue,
                        Err(error) => return Err(error),
                    }
                }
                AppendAttempt::Missing(cached) => KnownBasin::Cached(cached),
            },
            StreamCallOutcome::NoStream(record) => {
                let creatable = check_creatable(streams, &record, name);
                if creatable.is_err() || declined.is_some() {
                    check_never_stored(streams, record.header.incarnation, name)
                        .boxed()
                        .await?;
                }
                creatable?;
                if let Some(why) = declined {
                    return Ok(Err(why));
                }
                KnownBasin::Current(Arc::new(record))
            }
        };
        note = create(streams, &record, name, *config).boxed().await?;
    }
    Err(Error::TransactionConflict(name.to_string()))
}

/// Why a condition fails on a stream that does not exist, if it names something that only a stream with events has.
fn decline_without_events(condition: &Condition) -> Option<Declined> {
    if condition.history.is_some() {
        return Some(Declined::OtherHistory);
    }
    let after = condition.after?;
    Some(Declined::BeyondEnd { after, events: 0 })
}

/// Whether the stream's event index is incomplete, so that searches must still read many records.
fn is_being_indexed(stream: &Stream) -> bool {
    stream
        .known()
        .and_then(|known| known.doc.header.event_index())
        .is_some_and(|index| index.is_incomplete)
}

fn being_indexed(name: &StreamName) -> Error {
    Error::contended(format!(
        "the append took too long, probably because the index of stream `{name}` is still being built: \
         try again, or repeat `PUT /v1/streams/{{stream}}/index` until it is complete"
    ))
}
