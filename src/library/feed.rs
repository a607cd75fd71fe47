//! The library's handle of a feed, and the reader of its events.
//!
//! A position is valid in one incarnation of a feed only, so a handle refuses reads once its feed was replaced.
//! [`Events`] checks that positions are consecutive, and reports expired or lost events as [`FeedError::Gap`], so that
//! a projection never skips them unnoticed.

use std::task::Poll;

use bytes::Bytes;
use futures::FutureExt;
use leat_events::library::matches::AtEnd;
use leat_events::{Error, Matches, ReadStream, Records, Result, Stream, typed::EventError};

use crate::library::embedded::{ServicePages, ServiceRecords};
use crate::library::{Leat, errors::of_basin};
use crate::types::erasure::{Erase, Erased};
use crate::types::event::{EventRead, IndexStatus};
use crate::types::feed::{EventKind, FeedEvent, FeedFilter, FeedInfo, OWN_HEADERS};
use crate::types::record::{Header, ReadRequest, SequencedRecord};

/// The changes of all streams of a basin, in one order.
///
/// ```
/// # use leat::{BasinConfig, FeedConfig, FeedFilter, Leat, Record, feed::EventKind};
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let basin = Leat::open("memory:").await?.basin("my-orders")?;
/// # basin.ensure(BasinConfig::event_store()).await?;
/// let feed = basin.enable_feed(&FeedConfig::default()).await?;
/// basin.stream("order-1")?.append([Record::new("placed")]).await?;
///
/// // Large, encrypted and damaged records have events without a copy.
/// let kinds = vec![EventKind::Record, EventKind::Reference, EventKind::Lost];
/// let filter = FeedFilter { prefix: "order-".to_owned(), kinds };
/// let mut events = feed.with_filter(filter).read(0).await?;
/// let event = events.next().await?.expect("the append was acknowledged");
/// assert_eq!((event.change.stream.as_str(), &event.body[..]), ("order-1", &b"placed"[..]));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Feed {
    leat: Leat,
    stream: Stream,
    info: FeedInfo,
    filter: FeedFilter,
}

impl Feed {
    pub(super) fn new(leat: Leat, stream: Stream, info: FeedInfo) -> Self {
        Self {
            leat,
            stream,
            info,
            filter: FeedFilter::default(),
        }
    }

    /// Settings, state and id at the time when this handle was made. Store the id with a position.
    #[must_use]
    pub fn info(&self) -> &FeedInfo {
        &self.info
    }

    /// Leaves out the events that do not match. Positions stay those of the whole feed.
    #[must_use]
    pub fn with_filter(self, filter: FeedFilter) -> Self {
        Self { filter, ..self }
    }

    /// The position after all changes that were acknowledged before.
    pub async fn end(&self) -> Result<u64> {
        Ok(self.stream.tail().await?.seq_num)
    }

    /// Reads from a position to the [end](Self::end). Position 0 stands for the oldest event that the feed has.
    pub async fn read(&self, position: u64) -> Result<Events> {
        self.events(ReadRequest::until_tail(position), position)
            .await
    }

    /// Like [`read`](Self::read), but then waits for new events until the store is closed.
    pub async fn follow(&self, position: u64) -> Result<Events> {
        self.events(ReadRequest::following(position), position)
            .await
    }

    async fn events(&self, request: ReadRequest, position: u64) -> Result<Events> {
        let source = ServiceRecords::open(&self.leat, &self.stream.target, request).await?;
        let role = source.session.reader().manifest().header.feed_role();
        if role.is_none_or(|role| role.feed().id != self.info.incarnation) {
            return Err(replaced());
        }
        Ok(Events {
            records: Records::new(Box::new(source)),
            filter: self.filter.clone(),
            position,
            gap: None,
        })
    }

    /// Reads the events whose records match a query, up to the [end](Self::end). The filter of this handle applies, too.
    ///
    /// The read fails if events [`after`](EventRead::after) its position have expired. Without a position, it leaves expired events
    /// out, and [`Matches::oldest`] is then above 0.
    ///
    /// ```
    /// # use leat::{BasinConfig, FeedConfig, Leat, QueryItem, Record};
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let basin = Leat::open("memory:").await?.basin("my-orders")?;
    /// # basin.ensure(BasinConfig::event_store()).await?;
    /// let feed = basin.enable_feed(&FeedConfig::default()).await?;
    /// feed.build_index().await?;
    /// basin.stream("order-1")?.append([Record::new("{}").with_header("type", "placed")]).await?;
    /// basin.stream("order-2")?.append([Record::new("{}").with_header("type", "paid")]).await?;
    ///
    /// let paid = feed.read_events(QueryItem::of_type("paid")).await?.collect().await?;
    /// assert_eq!(paid[0].stream.as_deref(), Some("order-2"));
    /// # Ok(()) }
    /// ```
    pub async fn read_events(&self, read: impl Into<EventRead>) -> Result<Matches> {
        self.matches(read.into(), AtEnd::Stop).await
    }

    /// Like [`read_events`](Self::read_events), but then waits for new events until the store is closed.
    pub async fn follow_events(&self, read: impl Into<EventRead>) -> Result<Matches> {
        self.matches(read.into(), AtEnd::Wait).await
    }

    /// Gives the feed an event index, like [`Stream::build_index`].
    pub async fn build_index(&self) -> Result<IndexStatus> {
        self.check_is_current().await?;
        self.stream.build_index().await
    }

    /// Erases copies in the feed, like [`Stream::erase`]. The records stay in their streams. The handle must have no filter.
    pub async fn erase(&self, request: Erase) -> Result<Erased> {
        if self.filter != FeedFilter::default() {
            return Err(Error::Invalid(
                "a filter cannot restrict an erasure: name the stream in its query".to_owned(),
            ));
        }
        self.check_is_current().await?;
        self.stream.erase(request).await
    }

    async fn matches(&self, read: EventRead, at_end: AtEnd) -> Result<Matches> {
        let service = self.leat.open_service()?;
        let service = service.with_feed_filter(self.filter.clone());
        let reader = ServicePages::open(&service, &self.stream.target, read.clone()).await;
        let reader = reader.map_err(EventError::into_untyped)?;
        let opened = Matches::of_reader(&self.stream, reader, read, at_end).await;
        let matches = opened.map_err(EventError::into_untyped)?;
        // Check after opening: if the feed has not been replaced by now, the read has opened the right one.
        self.check_is_current().await?;
        Ok(matches)
    }

    async fn check_is_current(&self) -> Result<()> {
        let basin = (&self.stream.target.basin).into();
        let feeds = self.leat.open_service()?.feeds();
        let current = feeds.setup().feed(&basin).boxed().await;
        match current.map_err(of_basin)? {
            Some(current) if current.incarnation == self.info.incarnation => Ok(()),
            _ => Err(replaced()),
        }
    }
}

fn replaced() -> Error {
    let why = "the feed was removed or replaced, so its positions do not apply: get the current one from the basin";
    Error::Invalid(why.to_owned())
}

/// A change in a [`Feed`]; an application's own event is a [`DomainEvent`](crate::typed::DomainEvent), and is read as a
/// [`RecordedEvent`](crate::typed::RecordedEvent).
///
/// It says what has happened to a stream, and has the copy of the record if there is one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// What has happened, and to which stream.
    pub change: FeedEvent,
    /// Headers of the record.
    pub headers: Vec<Header>,
    /// Body of the record.
    pub body: Bytes,
}

/// Why the next event cannot be read.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FeedError {
    /// Events have expired or were lost, or a restore has built the feed again. What was made of the earlier ones is incomplete.
    #[error(
        "the feed lacks events before position {resume_at}: they have expired or are lost, or it was restored"
    )]
    Gap {
        /// Position from which the feed can be read.
        resume_at: u64,
    },
    /// An error that any read can have.
    #[error(transparent)]
    Read(#[from] Error),
}

/// A reader of the changes in a [`Feed`], in their order; typed events come from an [`EventReader`](crate::typed::EventReader).
#[derive(Debug)]
pub struct Events {
    records: Records,
    filter: FeedFilter,
    position: u64,
    /// End of the gap at which the read has stopped.
    gap: Option<u64>,
}

impl Events {
    /// The next event, or `None` at the end. Dropping the future loses no event. An error is final.
    pub async fn next(&mut self) -> std::result::Result<Option<Event>, FeedError> {
        loop {
            if let Some(resume_at) = self.gap {
                return Err(FeedError::Gap { resume_at });
            }
            let next = self.records.next_or_pending().await?;
            let reached = self.records.loaded_until();
            let record = match next {
                Poll::Ready(Some(record)) => record,
                // The reader has advanced without returning an event, so the last events of the feed are gone.
                _ if self.position != 0 && reached > self.position => {
                    self.gap = Some(reached);
                    continue;
                }
                Poll::Ready(None) => return Ok(None),
                Poll::Pending => continue,
            };
            let change = FeedEvent::parse(&record);
            let SequencedRecord {
                seq_num,
                mut headers,
                body,
                ..
            } = record;
            match change {
                _ if self.position != 0 && seq_num != self.position => self.gap = Some(seq_num),
                None => self.gap = Some(seq_num + 1),
                Some(change) => {
                    self.position = seq_num + 1;
                    if self.filter.matches(&change) {
                        // Remove the headers that the feed has added, which are already parsed into `change`.
                        let own = OWN_HEADERS + usize::from(change.kind == EventKind::Lost);
                        headers.drain(..own.min(headers.len()));
                        return Ok(Some(Event {
                            change,
                            headers,
                            body,
                        }));
                    }
                }
            }
        }
    }

    /// The remaining events as a [`futures::Stream`], each with the [position](Self::position) that follows it.
    pub fn into_stream(self) -> ReadStream<(Event, u64), FeedError> {
        ReadStream::new(self, |mut reader| async move {
            let next = reader.next().await?;
            Ok(next.map(|event| ((event, reader.position), reader)))
        })
    }

    /// The position from which a later read continues. It also advances over events that do not match.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.position
    }
}
