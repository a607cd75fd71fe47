//! The backend of the library's streams in a program that has opened the store itself.
//!
//! Models, commands, read models and handlers are those of the crate `leat-events`. This module passes their calls to the
//! service.
//!
//! | Module | Content |
//! |---|---|
//! | `setup` | creates basins, streams and feeds for events |
//! | `pages`, `records` | reads of events; plain records |
//! | `subscriptions` | stores subscriptions |
//! | `handlers`, `handler_registry` | starts handlers; remembers which subscriptions this program serves |

mod handler_registry;
mod handlers;
mod pages;
mod records;
mod setup;
mod subscriptions;

use std::any::Any;
use std::sync::Arc;

use async_trait::async_trait;
use futures::{FutureExt, future::BoxFuture};
use leat_events::library::backend::{Backend, OpenStore, PageReader, StoreBackend};
use leat_events::library::event_error::EventResult;
use leat_events::library::subscription::{Subscriber, Subscription};
use leat_events::reactions::SubscriptionStatus;
use leat_events::{Error, Result, Stream};

pub(super) use handler_registry::HandlerRegistry;
pub(super) use handlers::answer_of;
pub(super) use pages::ServicePages;
pub(super) use records::ServiceRecords;
pub(super) use subscriptions::StoredSubscription;

use crate::client::set_up_feed;
use crate::library::{Leat, embedded::setup::Setup};
use crate::process::ProcessKind;
use crate::runtime::task::in_operation;
use crate::service::{Service, s2::StreamRef};
use crate::types::erasure::{Erase, Erased};
use crate::types::event::{
    Appended, AppendedBatch, Condition, EventPage, EventRead, IndexStatus, NewEvent,
};
use crate::types::state::{Fold, SavedState};
use crate::types::{error::describe, name::StreamName, query::Query};
use crate::types::{secret::PublishedKey, time::Deadline};

/// The service in this process, as the backend of streams.
#[derive(Debug)]
pub(super) struct Embedded(Leat);

impl Leat {
    /// The handle of a stream in this store.
    pub(super) fn stream(&self, target: StreamRef) -> Stream {
        let backend = Arc::new(Embedded(self.clone()));
        Stream::new(backend, self.0.local.clone(), target)
    }

    /// The store of a stream, for a `call` that cannot work without one.
    pub(super) fn of_stream<'a>(stream: &'a Stream, call: &str) -> Result<&'a Self> {
        stream.backend.store(call)?;
        let backend: &dyn Any = &*stream.backend;
        let Embedded(leat) = backend
            .downcast_ref()
            .expect("no other backend has a store");
        Ok(leat)
    }
}

impl OpenStore for Leat {
    fn open_stream(&self, basin: &str, stream: &str) -> Result<Stream> {
        self.basin(basin)?.stream(stream)
    }
}

#[async_trait]
impl Backend for Embedded {
    fn for_stream(self: Arc<Self>, _: &StreamName) -> Arc<dyn Backend> {
        self
    }

    fn store(&self, _call: &str) -> Result<&dyn StoreBackend> {
        Ok(self)
    }

    fn now_ms(&self) -> u64 {
        self.0.service().engine().clock().now_ms()
    }

    fn has_cached_reads(&self) -> bool {
        true
    }

    fn is_closed(&self) -> bool {
        *self.0.draining().borrow()
    }

    fn closed(&self) -> BoxFuture<'static, ()> {
        let mut draining = self.0.draining().subscribe();
        Box::pin(async move {
            let _ = draining.wait_for(|is_draining| *is_draining).await;
        })
    }

    async fn announce_appends(&self, target: &StreamRef) {
        if self.0.kind() == ProcessKind::Test {
            collect_feed(self.0.service(), target).boxed().await;
        }
        self.0.announce_appends().await;
    }

    async fn prepare_for_freeze(&self, deadline: Deadline) {
        if self.0.kind() == ProcessKind::Function {
            let _ = tokio::time::timeout(deadline.remaining(), self.0.wait_until_idle()).await;
        }
    }

    async fn set_up(&self, target: &StreamRef) -> EventResult<Option<u64>> {
        let service = self.0.open_service()?;
        Ok(Setup { service, target }.create_basin_and_stream().await?)
    }

    async fn set_up_feed(&self, target: &StreamRef) -> EventResult<()> {
        let service = self.0.open_service()?;
        set_up_feed(&Setup { service, target }, &target.basin).await
    }

    async fn is_feed(&self, target: &StreamRef) -> EventResult<bool> {
        let service = self.0.open_service()?;
        let feed = Setup { service, target }.find_feed().await?;
        Ok(feed.is_some_and(|feed| feed.name == target.name.as_str()))
    }

    async fn append(
        &self,
        target: &StreamRef,
        events: Vec<NewEvent>,
        condition: Option<Condition>,
    ) -> EventResult<Appended> {
        let service = self.0.open_service()?.events();
        let append = service.append_events(target, events, condition).boxed();
        Ok(in_operation(append).await.map_err(Error::from)??)
    }

    async fn append_skipping_stored(
        &self,
        target: &StreamRef,
        events: Vec<NewEvent>,
    ) -> EventResult<AppendedBatch> {
        let service = self.0.open_service()?.events();
        let append = service.append_new_among(target, events, None).boxed();
        Ok(in_operation(append).await.map_err(Error::from)??)
    }

    async fn open_reader(&self, target: &StreamRef, read: EventRead) -> EventResult<PageReader> {
        ServicePages::open(self.0.open_service()?, target, read).await
    }

    async fn first_pages(&self, reads: &[EventRead]) -> EventResult<Vec<Option<EventPage>>> {
        Ok(vec![None; reads.len()])
    }

    async fn save_state(
        &self,
        target: &StreamRef,
        fold: Fold<'_>,
        state: SavedState,
    ) -> EventResult<()> {
        let states = self.0.open_service()?.events().states();
        let _declined = states.save(target, fold, state).boxed().await?;
        Ok(())
    }

    async fn drop_states(&self, target: &StreamRef) -> EventResult<()> {
        let states = self.0.open_service()?.events().states();
        Ok(states.drop_all(target).boxed().await?)
    }

    async fn erase(&self, target: &StreamRef, request: &Erase) -> EventResult<Erased> {
        let basin = (&target.basin).into();
        let erasures = self.0.open_service()?.erasures();
        let erase = erasures.erase_records(&basin, &target.name, request);
        Ok(in_operation(erase.boxed()).await?)
    }

    async fn build_index(&self, target: &StreamRef) -> EventResult<IndexStatus> {
        let events = self.0.open_service()?.events();
        Ok(events.build_index(target).boxed().await?)
    }

    async fn webhook_keys(&self) -> std::result::Result<Vec<PublishedKey>, String> {
        let listed = self.0.service().subscriptions().listed_keys().await;
        listed.map_err(|error| describe(&error))
    }

    async fn subscribe(
        &self,
        subscriber: &Subscriber<'_>,
        wanted: Subscription,
    ) -> EventResult<()> {
        let stored = StoredSubscription::new(&self.0, subscriber);
        stored.store(wanted).await
    }

    fn note_subscribe(&self, subscriber: &Subscriber<'_>, accepted: Option<Query>) {
        self.0.handlers().note_subscribe(subscriber.id(), accepted);
    }

    async fn unsubscribe(&self, subscriber: &Subscriber<'_>) -> EventResult<()> {
        StoredSubscription::new(&self.0, subscriber).delete().await
    }

    async fn subscription_status(
        &self,
        subscriber: &Subscriber<'_>,
    ) -> EventResult<Option<SubscriptionStatus>> {
        let stored = StoredSubscription::new(&self.0, subscriber);
        Ok(stored.status().await?.map(subscriptions::public_status))
    }
}

/// Copies the new changes of a basin into its feed, if it has one. A feed orders the changes of different streams by their
/// times, which are equal while a test clock stands still. So only a collection after each append keeps their order.
async fn collect_feed(service: &Service, target: &StreamRef) {
    let basin = (&target.basin).into();
    // A failure does not concern the append, and the next read of the feed reports it.
    if let Ok(Some(feed)) = service.feeds().open_feed(&basin).boxed().await {
        let _ = service.feeds().catch_up(&feed).boxed().await;
    }
}
