//! Events: appends with conditions, reads by query, saved states and erasures.
//!
//! An event is a record with a type and tags. An append condition is optimistic concurrency control: the append fails
//! if an event that matches a query was stored after the client's read. The engine decides that, and recognises
//! idempotent retries. This file validates the requests. `append` has the attempts of an append, and `provision`
//! prepares a stream for its first event: it creates the stream, keeps the default retention from deleting events, and
//! starts the event index. `index` completes that index on request, and `open_stream` and `reader` serve reads.
//!
//! A stream that the first append would create reads as empty. A client would make wrong decisions if that stream had
//! only lost its manifest, so reads and appends check for such a loss first. See `docs/design/events.md`.

mod append;
mod checks;
pub(crate) mod erasure;
mod index;
mod missing;
mod open_stream;
mod provision;
mod reader;
mod states;

pub use reader::EventReader;
pub(crate) use reader::PageSize;

use futures::FutureExt;
use metrics::counter;

use crate::engine::{EventAppend, Selection};
use crate::runtime::telemetry::EVENT_APPENDS;
use crate::service::error::{Error, Result};
use crate::service::events::checks::{check_no_stream, check_query, check_time};
use crate::service::events::open_stream::{OpenStream, open};
use crate::service::events::provision::{check_counts_as_empty, check_never_stored};
use crate::service::events::{append::append_input, states::SavedStates};
use crate::service::lifecycle::{absence::check_nothing_lost, container::StreamCallOutcome};
use crate::service::s2::{StreamRef, Streams};
use crate::types::event::{
    Appended, AppendedBatch, Condition, Declined, EventRead, IndexStatus, NewEvent,
};
use crate::types::query::{Query, check_as_condition};
use crate::types::record::{AppendInput, Record, check_record_count};
use crate::types::{error::Invalid, limits::ESCAPES_ADVICE};

/// Appends and reads the events of S2 streams and feeds.
#[derive(Clone, Debug)]
pub struct Events(pub(crate) Streams);

impl Events {
    /// Appends events atomically, unless the call is an idempotent retry or the append condition fails. The inner error
    /// says why nothing was stored.
    ///
    /// The first append gives the stream its index, and infinite retention unless somebody has chosen another one.
    pub async fn append_events(
        &self,
        target: &StreamRef,
        events: Vec<NewEvent>,
        condition: Option<Condition>,
    ) -> Result<std::result::Result<Appended, Declined>> {
        self.append_among(target, events, condition, None).await
    }

    /// Like [`Events::append_events`]. With `ids_among`, the id of the first event is looked for only among the events of that query.
    pub(crate) async fn append_among(
        &self,
        target: &StreamRef,
        events: Vec<NewEvent>,
        condition: Option<Condition>,
        ids_among: Option<&Query>,
    ) -> Result<std::result::Result<Appended, Declined>> {
        let input =
            to_input(events, condition.as_ref()).map_err(|Invalid(why)| Error::Invalid(why))?;
        let request = EventAppend {
            input: &input,
            condition: condition.as_ref(),
            selection: None,
            ids_among,
        };
        let outcome = append_input(&self.0, target, request).await;
        report(target, &outcome);
        Ok(outcome?.map(|batch| batch.summary))
    }

    /// Appends the events whose id neither the stream nor an earlier event of the batch has, atomically. With
    /// `ids_among`, only the stored events of that query count.
    pub async fn append_new_among(
        &self,
        target: &StreamRef,
        events: Vec<NewEvent>,
        ids_among: Option<&Query>,
    ) -> Result<std::result::Result<AppendedBatch, Declined>> {
        if let Some(index) = events.iter().position(|event| event.id.is_none()) {
            return Err(Error::Invalid(format!(
                "with `skip_stored`, each event needs an `id`, but event {index} has none"
            )));
        }
        let input = to_input(events, None).map_err(|Invalid(why)| Error::Invalid(why))?;
        let outcome = match Selection::new(input.records(), self.0.context.now_ms()) {
            Ok(selection) => {
                let request = EventAppend {
                    input: &input,
                    condition: None,
                    selection: Some(&selection),
                    ids_among,
                };
                append_input(&self.0, target, request).await
            }
            Err(why) => Ok(Err(why)),
        };
        report(target, &outcome);
        outcome
    }

    /// Begins a read. A stream that the first append would create counts as empty until then.
    pub async fn open_reader(&self, target: &StreamRef, read: EventRead) -> Result<EventReader> {
        check_query(&read)?;
        let check_missing = |basin| check_never_stored(&self.0, basin, &target.name);
        let opened = match open(&self.0, target, &read, check_missing).await? {
            StreamCallOutcome::Done(opened) => {
                let manifest = opened.reader.manifest();
                // The S2 API may have created this stream in place of a lost one. A stream with an event index has
                // passed this check already.
                if manifest.header.event_index().is_none() && !manifest.is_feed() {
                    let identity = &opened.reader.stream().identity;
                    check_nothing_lost(&self.0.lifecycle, identity, Some(manifest))
                        .boxed()
                        .await?;
                }
                Some(opened)
            }
            StreamCallOutcome::NoStream(basin) => {
                check_counts_as_empty(&self.0, &basin, &target.name, &read)?;
                None
            }
        };
        self.reader_of(target, read, opened).await
    }

    /// The reader of a stream that is open, or that counts as empty.
    async fn reader_of(
        &self,
        target: &StreamRef,
        mut read: EventRead,
        opened: Option<OpenStream>,
    ) -> Result<EventReader> {
        let last_timestamp = opened.as_ref().and_then(OpenStream::last_timestamp);
        for (name, time) in [("from_time", read.from_time), ("until", read.until)] {
            if let Some(time) = time {
                check_time(name, time, last_timestamp)?;
            }
        }
        let mut gap = None;
        if let (Some(opened), Some(name)) = (&opened, read.time_bound()) {
            gap = opened
                .turn_times_into_positions(name, &mut read)
                .boxed()
                .await?;
        }
        if let Some(selection) = self.0.feeds.view().selection() {
            read.query.prefix_streams(selection.hidden_prefix());
        }
        let has_start_time = read.from_time.is_some();
        let mut reader = EventReader::new(self.clone(), target.clone(), read, opened);
        if has_start_time {
            reader.begin_at_time(gap);
        }
        Ok(reader)
    }

    pub(crate) fn states(&self) -> SavedStates<'_> {
        SavedStates(&self.0)
    }

    /// Gives a stream or feed an index, and builds it for a few seconds. A repeated call continues, and so does the sweeper.
    ///
    /// As with its first event, a stream gets infinite retention unless somebody has chosen another one.
    pub async fn build_index(
        &self,
        StreamRef { basin, name, .. }: &StreamRef,
    ) -> Result<IndexStatus> {
        index::build(&self.0, basin, name).await
    }
}

/// Counts the outcome of an append, and logs if it has ignored a due time.
fn report(target: &StreamRef, outcome: &Result<std::result::Result<AppendedBatch, Declined>>) {
    let label = match outcome {
        Ok(Ok(batch)) if batch.summary.is_repeat => "repeated",
        Ok(Ok(_)) => "stored",
        Ok(Err(Declined::ConditionFailed { .. })) => "condition_failed",
        Ok(Err(_)) => "conflict",
        Err(_) => "failed",
    };
    counter!(EVENT_APPENDS, "outcome" => label).increment(1);
    if let Ok(Ok(batch)) = outcome
        && let Some((_, position)) = batch.event_with_other_due_time()
    {
        tracing::warn!(
            basin = %target.basin,
            stream = %target.name,
            position,
            "an append with another due time counts as a retry, so the stored time stays"
        );
    }
}

fn to_input(
    events: Vec<NewEvent>,
    condition: Option<&Condition>,
) -> std::result::Result<AppendInput, Invalid> {
    check_record_count(events.len())
        .map_err(|Invalid(why)| Invalid(why.replace("records", "events")))?;
    if let Some(condition) = condition {
        check_as_condition(&condition.fail_if_events_match)?;
        let has_id = events.first().is_some_and(|first| first.id.is_some());
        if condition.fail_if_events_match.tolerated() > 0 && !has_id {
            return Err(Invalid(
                "with `tolerate`, the first event needs an `id`: otherwise a repeat of the append would tolerate its own first copy"
                    .to_owned(),
            ));
        }
        check_no_stream(&condition.fail_if_events_match)?;
    }
    let mut records = Vec::with_capacity(events.len());
    for (index, event) in events.into_iter().enumerate() {
        let record = Record::try_from(event)
            .map_err(|Invalid(why)| Invalid(format!("event {index}: {why}")))?;
        records.push(record);
    }
    // Only the size can be wrong here, and `data` is stored as it was written.
    AppendInput::new(records, None, None)
        .map_err(|Invalid(why)| Invalid(format!("{why}; in `data`, {ESCAPES_ADVICE}")))
}
