//! The result of a command: its positions, and its events as a read returns them.
//!
//! The events of a first call are built from the receipt of its append, so they need no further request. Those of a retry
//! are read, because the first call may have had other metadata, and an erasure may have followed.

use std::fmt;
use std::ops::Deref;

use crate::library::Stream;
use crate::library::event_error::{EventError, EventResult};
use crate::library::matches::{AtEnd, Matches};
use crate::library::model::as_stored;
use crate::types::event::{Appended, Declined, EventRead, History, NewEvent, StoredEvent};

/// The result of a command that has stored events. It dereferences to [`Appended`], as in `decided.is_repeat`.
///
/// Comparisons and `Debug` leave out the events, so a log gets no personal data.
#[derive(Clone)]
#[non_exhaustive]
pub struct Decided<T = StoredEvent> {
    /// The positions of the events.
    pub appended: Appended,
    /// The stored events, as a read returns them. A retry gets those of the first call, which may be erased by now.
    ///
    /// An error means only that they could not be read or decoded, as when a later release has stored them. The command
    /// has still succeeded.
    pub events: Result<Vec<T>, EventError>,
}

impl Decided {
    /// The result of a command that has sent these events, after a read of this history.
    pub(super) async fn of_append(
        stream: &Stream,
        sent: &[NewEvent],
        appended: Appended,
        history: Option<History>,
    ) -> Self {
        let events = match appended.timestamp {
            Some(timestamp) if !appended.is_repeat => {
                let placed = sent.iter().zip(appended.first..);
                Ok(placed
                    .map(|(event, position)| as_stored(event, position, timestamp))
                    .collect())
            }
            _ => Box::pin(read_events(stream, appended, history)).await,
        };
        Self { appended, events }
    }

    /// Converts the events, which still have the metadata of their command, to the form that the caller reads.
    pub(super) fn decode<T>(self, decode: impl FnMut(StoredEvent) -> EventResult<T>) -> Decided<T> {
        Decided {
            appended: self.appended,
            events: self
                .events
                .and_then(|events| events.into_iter().map(decode).collect()),
        }
    }
}

async fn read_events(
    stream: &Stream,
    appended: Appended,
    history: Option<History>,
) -> EventResult<Vec<StoredEvent>> {
    let read = EventRead::default()
        .after(appended.first.checked_sub(1))
        .before(appended.last + 1)
        .in_history(history.or(appended.history));
    let mut matches = Matches::open(stream, read, AtEnd::Stop).await?;
    let mut events = Vec::new();
    while let Some(event) = matches.next_with_command().await? {
        events.push(event);
    }
    let positions = events.iter().map(|event| event.position);
    if !positions.eq(appended.first..=appended.last) {
        let oldest = matches.oldest();
        return Err(Declined::EventsGone { oldest }.into());
    }
    Ok(events)
}

impl<T> Deref for Decided<T> {
    type Target = Appended;

    fn deref(&self) -> &Appended {
        &self.appended
    }
}

impl<T> PartialEq for Decided<T> {
    fn eq(&self, other: &Self) -> bool {
        self.appended == other.appended
    }
}

impl<T> Eq for Decided<T> {}

impl<T> fmt::Debug for Decided<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Decided")
            .field("appended", &self.appended)
            .finish_non_exhaustive()
    }
}
