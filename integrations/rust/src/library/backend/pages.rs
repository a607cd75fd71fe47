//! The interface for reading pages of events.

use std::fmt::Debug;
use std::ops::Range;

use async_trait::async_trait;

use crate::library::copies::restore_timestamp;
use crate::library::event_error::EventResult;
use crate::types::event::{Declined, Direction, EventPage};

/// Events in a small first page, with which a program that needs only the first match loads little.
pub(super) const SMALL_PAGE_EVENTS: usize = 32;

/// One read of events, from any backend.
pub type PageReader = Box<dyn PageSource>;

/// One read of events. Its futures may be dropped at any time.
#[async_trait]
pub trait PageSource: Debug + Send + Sync {
    /// The limit for the first page, if nobody knows how many events the program will take.
    fn first_limit(&self, _direction: Direction) -> usize {
        SMALL_PAGE_EVENTS
    }

    /// The next page as it is stored, with at most `limit` events. The inner error says why the read cannot continue
    /// without a gap.
    async fn load_page(&mut self, limit: usize) -> EventResult<Result<EventPage, Declined>>;

    /// Waits until the next page may have news, but at most for a minute.
    async fn wait(&mut self) -> EventResult<()>;

    /// Keeps a busy writer from prolonging a read that will not wait.
    async fn exclude_later_events(&mut self) -> EventResult<()>;

    /// The last position of the stream; `None` if the stream is empty, or its end is unknown.
    async fn last_position(&self) -> EventResult<Option<u64>>;

    /// Lets the next pages cover this range of positions.
    fn move_to(&mut self, range: Range<u64>);

    /// Whether no event can follow the last page, because the read has reached its bound or goes backwards.
    fn has_reached_bound(&self) -> bool;
}

impl dyn PageSource {
    /// Like [`Self::load_page`], but the events of a feed have the times of their originals.
    pub(in crate::library) async fn next_page(
        &mut self,
        limit: usize,
    ) -> EventResult<Result<EventPage, Declined>> {
        let mut page = self.load_page(limit).await?;
        if let Ok(page) = &mut page {
            page.events.iter_mut().for_each(restore_timestamp);
        }
        Ok(page)
    }
}
