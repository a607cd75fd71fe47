//! The backend of a connected stream, which sends each call to a server or function.

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::{BoxFuture, pending};

use crate::client::{Address, Connection, Redirects, RemoteReader, RemoteStream};
use crate::library::backend::pages::{PageReader, PageSource, SMALL_PAGE_EVENTS};
use crate::library::backend::{Backend, StoreBackend, error_of, needs_store};
use crate::library::error::{Error, Result};
use crate::library::subscription::{Subscriber, Subscription};
use crate::library::subscription_status::SubscriptionStatus;
use crate::library::{copies::restore_timestamp, event_error::EventResult, invalid};
use crate::types::erasure::{Erase, Erased};
use crate::types::event::{
    Appended, AppendedBatch, Condition, Declined, Direction, EventPage, EventRead, IndexStatus,
    NewEvent,
};
use crate::types::state::{Fold, SavedState};
use crate::types::{error::describe, limits::BATCH_RECORDS_MAX, name::StreamName};
use crate::types::{secret::PublishedKey, stream_ref::StreamRef};

/// A stream on a server or function. It is bound to the stream that each call names as its `target`.
#[derive(Debug)]
pub(in crate::library) struct RemoteBackend(pub(in crate::library) Arc<RemoteStream>);

/// Checks the URL and the token that a program has given. No error repeats them.
pub(in crate::library) fn connection_to(url: &str, token: Option<&str>) -> Result<Connection> {
    let address = Address::parse(url)
        .ok_or_else(|| Error::Invalid(format!("the URL of Leat must be {}", Address::FORM)))?;
    let token = token.map(str::trim).filter(|token| !token.is_empty());
    if token.is_some_and(|token| !token.bytes().all(|byte| byte.is_ascii_graphic())) {
        let why = "the token must consist of visible ASCII characters, without spaces";
        return Err(Error::Invalid(why.to_owned()));
    }
    Connection::new(address, token.map(str::to_owned), Redirects::Safe).map_err(|error| {
        Error::Invalid(format!(
            "cannot set up the HTTP client: {}",
            describe(&error)
        ))
    })
}

#[async_trait]
impl Backend for RemoteBackend {
    fn for_stream(self: Arc<Self>, name: &StreamName) -> Arc<dyn Backend> {
        Arc::new(Self(self.0.for_stream(name.clone())))
    }

    fn store(&self, call: &str) -> Result<&dyn StoreBackend> {
        Err(needs_store(call))
    }

    fn now_ms(&self) -> u64 {
        self.0.now_ms()
    }

    fn has_cached_reads(&self) -> bool {
        false
    }

    fn adds_event_id(&self) -> bool {
        true
    }

    fn is_closed(&self) -> bool {
        false
    }

    fn closed(&self) -> BoxFuture<'static, ()> {
        pending().boxed()
    }

    async fn set_up(&self, _: &StreamRef) -> EventResult<Option<u64>> {
        self.0.set_up().await.map_err(error_of(&self.0))
    }

    async fn set_up_feed(&self, _: &StreamRef) -> EventResult<()> {
        self.0.set_up_feed().await.map_err(error_of(&self.0))
    }

    async fn is_feed(&self, _: &StreamRef) -> EventResult<bool> {
        self.0.is_feed().await.map_err(error_of(&self.0))
    }

    async fn append(
        &self,
        _: &StreamRef,
        events: Vec<NewEvent>,
        condition: Option<Condition>,
    ) -> EventResult<Appended> {
        let appended = self.0.append(events, condition).await;
        appended.map_err(error_of(&self.0))
    }

    async fn append_skipping_stored(
        &self,
        _: &StreamRef,
        events: Vec<NewEvent>,
    ) -> EventResult<AppendedBatch> {
        let batch = self.0.append_skipping_stored(&events).await;
        batch.map_err(error_of(&self.0))
    }

    async fn open_reader(&self, _: &StreamRef, read: EventRead) -> EventResult<PageReader> {
        let reader = RemoteReader::new(self.0.clone(), read).map_err(invalid)?;
        Ok(Box::new(RemotePages(reader)))
    }

    async fn first_pages(&self, reads: &[EventRead]) -> EventResult<Vec<Option<EventPage>>> {
        let pages = self.0.first_pages(reads).await;
        let mut pages = pages.map_err(error_of(&self.0))?;
        for page in pages.iter_mut().flatten() {
            page.events.iter_mut().for_each(restore_timestamp);
        }
        Ok(pages)
    }

    async fn save_state(
        &self,
        _: &StreamRef,
        fold: Fold<'_>,
        state: SavedState,
    ) -> EventResult<()> {
        let saved = self.0.save_state(fold, &state).await;
        saved.map_err(error_of(&self.0))
    }

    async fn drop_states(&self, _: &StreamRef) -> EventResult<()> {
        self.0.drop_states().await.map_err(error_of(&self.0))
    }

    async fn erase(&self, _: &StreamRef, request: &Erase) -> EventResult<Erased> {
        self.0.erase(request).await.map_err(error_of(&self.0))
    }

    async fn build_index(&self, _: &StreamRef) -> EventResult<IndexStatus> {
        self.0.build_index().await.map_err(error_of(&self.0))
    }

    async fn webhook_keys(&self) -> std::result::Result<Vec<PublishedKey>, String> {
        match self.0.webhook_keys().await {
            Ok(keys) => Ok(keys.into_iter().map(PublishedKey::from).collect()),
            Err(failure) => Err(failure.to_string()),
        }
    }

    async fn subscribe(
        &self,
        subscriber: &Subscriber<'_>,
        wanted: Subscription,
    ) -> EventResult<()> {
        subscriber.store_remotely(&self.0, &wanted).await
    }

    async fn unsubscribe(&self, subscriber: &Subscriber<'_>) -> EventResult<()> {
        subscriber.delete_remotely(&self.0).await
    }

    async fn subscription_status(
        &self,
        subscriber: &Subscriber<'_>,
    ) -> EventResult<Option<SubscriptionStatus>> {
        let found = subscriber.find_remotely(&self.0).await?;
        Ok(found.as_ref().map(SubscriptionStatus::of_shown))
    }
}

#[derive(Debug)]
struct RemotePages(RemoteReader);

#[async_trait]
impl PageSource for RemotePages {
    /// A forward read usually takes all events, and each page costs a round trip.
    fn first_limit(&self, direction: Direction) -> usize {
        match direction {
            Direction::Forwards => BATCH_RECORDS_MAX,
            Direction::Backwards => SMALL_PAGE_EVENTS,
        }
    }

    async fn load_page(
        &mut self,
        limit: usize,
    ) -> EventResult<std::result::Result<EventPage, Declined>> {
        let page = self.0.next_page(limit).await;
        page.map_err(error_of(&self.0.stream))
    }

    async fn wait(&mut self) -> EventResult<()> {
        self.0.wait().await.map_err(error_of(&self.0.stream))
    }

    async fn exclude_later_events(&mut self) -> EventResult<()> {
        let excluded = self.0.exclude_later_events().await;
        excluded.map_err(error_of(&self.0.stream))
    }

    async fn last_position(&self) -> EventResult<Option<u64>> {
        let position = self.0.last_position().await;
        position.map_err(error_of(&self.0.stream))
    }

    fn move_to(&mut self, range: Range<u64>) {
        self.0.move_to(range);
    }

    fn has_reached_bound(&self) -> bool {
        self.0.has_reached_bound()
    }
}
