//! The library's reader of the events that match a query.
//!
//! [`Matches`] loads pages on demand, and can wait for new events. Its head never passes a match that the program has
//! not received, so the condition that it builds is safe even after a partial read. An error is sticky, so that a
//! failed read never looks complete.

use std::sync::Arc;
use std::vec;

use crate::library::backend::{Backend, PageReader};
use crate::library::command_id::{unmark, warn_of_copied_tags};
use crate::library::error::{Error, Result};
use crate::library::event_error::{EventError, EventResult};
use crate::library::{ReadStream, Stream, closed};
use crate::types::event::{Condition, Direction, EventPage, EventRead, History, StoredEvent};
use crate::types::{limits::BATCH_RECORDS_MAX, query::Query};

/// What a read does when it has returned all stored events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AtEnd {
    /// The read ends.
    Stop,
    /// The read waits for new events.
    Wait,
}

/// A reader of untyped events; typed events come from an [`EventReader`](crate::typed::EventReader).
///
/// It returns the events of a stream or feed that match a query, and loads them in pages.
#[derive(Debug)]
pub struct Matches {
    backend: Arc<dyn Backend>,
    reader: PageReader,
    query: Query,
    direction: Direction,
    at_end: AtEnd,
    /// Events that are loaded, but not returned yet.
    page: vec::IntoIter<StoredEvent>,
    /// The limit of the next page, which grows with each one.
    page_events_max: usize,
    has_more: bool,
    /// Position up to which pages were loaded.
    head: Option<u64>,
    oldest: u64,
    history: Option<History>,
    /// The error that ended the read. Every later call returns it again, so that a failed read never looks complete.
    failure: Option<EventError>,
}

impl Matches {
    /// Begins a read, and loads its first page.
    pub(super) async fn open(stream: &Stream, read: EventRead, at_end: AtEnd) -> EventResult<Self> {
        let reader = stream.pages(read.clone()).await?;
        Self::of_reader(stream, reader, read, at_end).await
    }

    /// Loads the first page of a reader that was opened for this read.
    #[doc(hidden)]
    pub async fn of_reader(
        stream: &Stream,
        reader: PageReader,
        read: EventRead,
        at_end: AtEnd,
    ) -> EventResult<Self> {
        if let Some(name) = read.time_bound().filter(|_| at_end == AtEnd::Wait) {
            return Err(Error::Invalid(format!(
                "a follower cannot have the bound `{name}`: read with it, and follow after the `head` of that read"
            ))
            .into());
        }
        warn_of_copied_tags(&read.query);
        let mut matches = Self {
            backend: stream.backend.clone(),
            page_events_max: reader.first_limit(read.direction),
            reader,
            query: read.query,
            direction: read.direction,
            at_end,
            page: vec::IntoIter::default(),
            has_more: true,
            head: None,
            oldest: 0,
            history: None,
            failure: None,
        };
        matches.load().await?;
        if matches.has_more && at_end == AtEnd::Stop {
            matches.reader.exclude_later_events().await?;
        }
        Ok(matches)
    }

    /// The next event, or `None` at the end. Dropping the future loses no event.
    ///
    /// An error is final. To continue, read again after [`head`](Self::head). [`Error::Invalid`] says that this is not possible,
    /// because the next events have expired or the stream has another history.
    pub async fn next(&mut self) -> Result<Option<StoredEvent>> {
        let next = self.next_with_command().await;
        let mut event = next.map_err(EventError::into_untyped)?;
        event.iter_mut().for_each(unmark);
        Ok(event)
    }

    /// Like [`next`](Self::next), but the event keeps the metadata of its command.
    pub(super) async fn next_with_command(&mut self) -> EventResult<Option<StoredEvent>> {
        loop {
            if let Some(event) = self.page.next() {
                return Ok(Some(event));
            }
            if let Some(failure) = &self.failure {
                return Err(failure.clone());
            }
            if !self.has_more && (self.at_end == AtEnd::Stop || self.reader.has_reached_bound()) {
                return Ok(None);
            }
            let loaded = tokio::select! {
                biased;
                () = self.backend.closed() => None,
                loaded = self.load() => Some(loaded),
            };
            self.failure = match loaded {
                Some(loaded) => loaded.err(),
                None if self.at_end == AtEnd::Wait => return Ok(None),
                None => Some(closed().into()),
            };
        }
    }

    /// Loads the next page. At the end, it first waits for a change.
    async fn load(&mut self) -> EventResult<()> {
        // `has_more` is set before the wait, so that a change is not missed if the future is dropped.
        if !std::mem::replace(&mut self.has_more, true) {
            self.reader.wait().await?;
        }
        let EventPage {
            events,
            head,
            has_more,
            oldest,
            history,
            ..
        } = self.reader.next_page(self.page_events_max).await??;
        self.page_events_max = (4 * self.page_events_max).min(BATCH_RECORDS_MAX);
        // `max`, because in a backward read the first page has the highest head.
        self.head = self.head.max(head);
        self.page = events.into_iter();
        self.has_more = has_more;
        self.oldest = oldest;
        self.history = history;
        Ok(())
    }

    /// All remaining events. [`condition`](Self::condition) can be called afterwards.
    ///
    /// Dropping the future loses the events that it has collected.
    pub async fn collect(&mut self) -> Result<Vec<StoredEvent>> {
        let mut all = Vec::new();
        while let Some(event) = self.next().await? {
            all.push(event);
        }
        Ok(all)
    }

    /// The remaining events as a [`futures::Stream`].
    pub fn into_stream(self) -> ReadStream<StoredEvent, Error> {
        ReadStream::new(self, |mut reader| async move {
            Ok(reader.next().await?.map(|item| (item, reader)))
        })
    }

    /// The position up to which all matches were returned, or `None` before the first position. It also advances over events
    /// that do not match. In a backward read, it is the position at which the read began.
    #[must_use]
    pub fn head(&self) -> Option<u64> {
        match (self.direction, self.page.as_slice().first()) {
            (Direction::Forwards, Some(unread)) => unread.position.checked_sub(1),
            _ => self.head,
        }
    }

    /// The history to which the positions belong, or `None` if the stream does not exist yet. Store it with a position,
    /// so that a later read notices if the stream was restored or created again.
    #[must_use]
    pub fn history(&self) -> Option<History> {
        self.history
    }

    /// The first position that the stream keeps. Earlier events were trimmed or have expired, and a read without `after` leaves
    /// them out. It is 0 if there were none, also in a feed that begins at a later position.
    #[must_use]
    pub fn oldest(&self) -> u64 {
        self.oldest
    }

    /// The condition that no event after [`head`](Self::head) matches the query of this read, in the same history.
    #[must_use]
    pub fn condition(&self) -> Condition {
        Condition::no_match(self.query.clone())
            .after(self.head())
            .in_history(self.history)
    }
}
