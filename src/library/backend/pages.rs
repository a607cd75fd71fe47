//! Reads pages of events from the service or over HTTP.

use std::ops::Range;
use std::time::Duration;

use futures::FutureExt;

use crate::client::RemoteReader;
use crate::library::backend::failure::error_of;
use crate::library::copies::restore_timestamp;
use crate::library::event_error::EventResult;
use crate::service::{Service, events::EventReader, s2::StreamRef};
use crate::types::event::{Declined, Direction, EventPage, EventRead};
use crate::types::limits::BATCH_RECORDS_MAX;

/// Longest single wait of a follower.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Events in a small first page, with which a program that needs only the first match loads little.
const SMALL_PAGE_EVENTS: usize = 32;

/// One read of events. Its futures may be dropped at any time.
#[derive(Debug)]
pub(in crate::library) enum PageReader {
    Embedded(Box<EventReader>),
    Remote(Box<RemoteReader>),
}

impl PageReader {
    pub(in crate::library) async fn of_service(
        service: &Service,
        target: &StreamRef,
        read: EventRead,
    ) -> EventResult<Self> {
        let reader = service.events().open_reader(target, read).boxed().await?;
        Ok(Self::Embedded(Box::new(reader)))
    }

    /// The limit for the first page, if nobody knows how many events the program will take. A forward read usually takes
    /// all, and over HTTP each page costs a round trip.
    pub(in crate::library) fn first_limit(&self, direction: Direction) -> usize {
        match (self, direction) {
            (Self::Remote(_), Direction::Forwards) => BATCH_RECORDS_MAX,
            _ => SMALL_PAGE_EVENTS,
        }
    }

    /// The next page, with at most `limit` events. The inner error says why the read cannot continue without a gap.
    pub(in crate::library) async fn next_page(
        &mut self,
        limit: usize,
    ) -> EventResult<Result<EventPage, Declined>> {
        let mut page = match self {
            Self::Embedded(reader) => reader.try_next_page(limit).boxed().await?,
            Self::Remote(reader) => {
                let page = reader.next_page(limit).boxed().await;
                page.map_err(error_of(&reader.stream))?
            }
        };
        if let Ok(page) = &mut page {
            page.events.iter_mut().for_each(restore_timestamp);
        }
        Ok(page)
    }

    /// Waits until the next page may have news, but at most for a minute.
    pub(in crate::library) async fn wait(&mut self) -> EventResult<()> {
        match self {
            Self::Embedded(reader) => {
                reader.wait_for_change(WAIT_MAX).boxed().await?;
                Ok(())
            }
            Self::Remote(reader) => {
                let waited = reader.wait().boxed().await;
                waited.map_err(error_of(&reader.stream))
            }
        }
    }

    /// Keeps a busy writer from prolonging a read that will not wait.
    pub(in crate::library) async fn exclude_later_events(&mut self) -> EventResult<()> {
        match self {
            // Only a wait moves the end of this reader.
            Self::Embedded(_) => Ok(()),
            Self::Remote(reader) => {
                let excluded = reader.exclude_later_events().boxed().await;
                excluded.map_err(error_of(&reader.stream))
            }
        }
    }

    /// The last position of the stream; `None` if the stream is empty, or its end is unknown.
    pub(in crate::library) async fn last_position(&self) -> EventResult<Option<u64>> {
        match self {
            Self::Embedded(reader) => Ok(reader.last_position()),
            Self::Remote(reader) => {
                let position = reader.last_position().boxed().await;
                position.map_err(error_of(&reader.stream))
            }
        }
    }

    /// Lets the next pages cover this range of positions.
    pub(in crate::library) fn move_to(&mut self, range: Range<u64>) {
        match self {
            Self::Embedded(reader) => reader.move_to(range),
            Self::Remote(reader) => reader.move_to(range),
        }
    }

    /// Whether no event can follow the last page, because the read has reached its bound or goes backwards.
    pub(in crate::library) fn has_reached_bound(&self) -> bool {
        match self {
            Self::Embedded(reader) => reader.has_reached_bound(),
            Self::Remote(reader) => reader.has_reached_bound(),
        }
    }
}
