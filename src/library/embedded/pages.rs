//! Reads pages of events from the service.

use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use leat_events::library::backend::{PageReader, PageSource};
use leat_events::library::event_error::EventResult;

use crate::service::{Service, events::EventReader, s2::StreamRef};
use crate::types::event::{Declined, EventPage, EventRead};

/// Longest single wait of a follower.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// One read of events from the service.
#[derive(Debug)]
pub(in crate::library) struct ServicePages(EventReader);

impl ServicePages {
    pub(in crate::library) async fn open(
        service: &Service,
        target: &StreamRef,
        read: EventRead,
    ) -> EventResult<PageReader> {
        let reader = service.events().open_reader(target, read).boxed().await?;
        Ok(Box::new(Self(reader)))
    }
}

#[async_trait]
impl PageSource for ServicePages {
    async fn load_page(&mut self, limit: usize) -> EventResult<Result<EventPage, Declined>> {
        Ok(self.0.try_next_page(limit).await?)
    }

    async fn wait(&mut self) -> EventResult<()> {
        self.0.wait_for_change(WAIT_MAX).await?;
        Ok(())
    }

    /// Only a wait moves the end of this reader.
    async fn exclude_later_events(&mut self) -> EventResult<()> {
        Ok(())
    }

    async fn last_position(&self) -> EventResult<Option<u64>> {
        Ok(self.0.last_position())
    }

    fn move_to(&mut self, range: Range<u64>) {
        self.0.move_to(range);
    }

    fn has_reached_bound(&self) -> bool {
        self.0.has_reached_bound()
    }
}
