//! The interface below the library's streams.
//!
//! A server or function, reached over HTTP, is one [`Backend`]. The other is a store that the program has opened with the
//! crate `leat-server`. Only that one is also a [`StoreBackend`], which has plain records and started handlers.

mod failure;
mod pages;
mod remote;
mod remote_subscriptions;
mod store;

use std::any::Any;
use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;

pub(super) use failure::erased_position_of;
use failure::{error_of, needs_store};
pub use pages::{PageReader, PageSource};
pub(super) use remote::{RemoteBackend, connection_to};
pub use store::{DirectHandler, OpenStore, RecordSource, StoreBackend};

use crate::library::error::Result;
use crate::library::event_error::EventResult;
use crate::library::subscription::{Subscriber, Subscription};
use crate::library::subscription_status::SubscriptionStatus;
use crate::types::erasure::{Erase, Erased};
use crate::types::event::{
    Appended, AppendedBatch, Condition, EventPage, EventRead, IndexStatus, NewEvent,
};
use crate::types::state::{Fold, SavedState};
use crate::types::{name::StreamName, query::Query, secret::PublishedKey};
use crate::types::{stream_ref::StreamRef, time::Deadline};

/// Where the calls of a stream go. Each call names that stream as its `target`.
#[async_trait]
pub trait Backend: Any + Debug + Send + Sync {
    /// The backend for another stream of the basin, with the same connections.
    fn for_stream(self: Arc<Self>, name: &StreamName) -> Arc<dyn Backend>;

    /// The open store, for a `call` that cannot work without one.
    fn store(&self, call: &str) -> Result<&dyn StoreBackend>;

    /// The time of the store or server, in milliseconds since 1970.
    fn now_ms(&self) -> u64;

    /// Whether a read with a `max_age` can use a cached version of the stream.
    fn has_cached_reads(&self) -> bool;

    /// Whether [`Self::append`] gives a random id to a first event without one, so that it can retry its request.
    fn adds_event_id(&self) -> bool {
        false
    }

    /// Whether the program has closed its store.
    fn is_closed(&self) -> bool;

    /// Completes when [`Self::is_closed`] becomes true.
    fn closed(&self) -> BoxFuture<'static, ()>;

    /// Tells whoever delivers subscriptions about the appends of this process. A server does that itself.
    async fn announce_appends(&self, _target: &StreamRef) {}

    /// In a Lambda function, waits for background work, because the process is frozen after its response. Appends are
    /// durable even if the deadline cuts this wait short.
    async fn prepare_for_freeze(&self, _deadline: Deadline) {}

    /// Creates the basin and the stream with infinite retention, and leaves existing ones as they are. Returns the age in
    /// seconds at which the stream deletes events.
    async fn set_up(&self, target: &StreamRef) -> EventResult<Option<u64>>;

    /// Creates the basin and its indexed feed, as far as they are missing.
    async fn set_up_feed(&self, target: &StreamRef) -> EventResult<()>;

    /// Asks whether the stream is the feed of its basin, which its name alone does not tell.
    async fn is_feed(&self, target: &StreamRef) -> EventResult<bool>;

    /// Appends all events or none.
    async fn append(
        &self,
        target: &StreamRef,
        events: Vec<NewEvent>,
        condition: Option<Condition>,
    ) -> EventResult<Appended>;

    /// Appends the events whose ids the stream lacks.
    async fn append_skipping_stored(
        &self,
        target: &StreamRef,
        events: Vec<NewEvent>,
    ) -> EventResult<AppendedBatch>;

    /// Begins a read, without loading a page.
    async fn open_reader(&self, target: &StreamRef, read: EventRead) -> EventResult<PageReader>;

    /// Fetches the first pages of several forward reads together, if that saves round trips. The caller runs each read
    /// that gets `None` itself.
    async fn first_pages(&self, reads: &[EventRead]) -> EventResult<Vec<Option<EventPage>>>;

    /// Saves a state. A declined save is no error: it means that the events have changed, which the next read notices.
    async fn save_state(
        &self,
        target: &StreamRef,
        fold: Fold<'_>,
        state: SavedState,
    ) -> EventResult<()>;

    /// Drops all saved states of the stream.
    async fn drop_states(&self, target: &StreamRef) -> EventResult<()>;

    /// Begins or continues an erasure.
    async fn erase(&self, target: &StreamRef, request: &Erase) -> EventResult<Erased>;

    /// Begins or continues to build the event index.
    async fn build_index(&self, target: &StreamRef) -> EventResult<IndexStatus>;

    /// Loads the public keys with which Leat signs webhooks. The error is a text for the log.
    async fn webhook_keys(&self) -> std::result::Result<Vec<PublishedKey>, String>;

    /// Creates a subscription, or brings it to the wanted settings.
    async fn subscribe(&self, subscriber: &Subscriber<'_>, wanted: Subscription)
    -> EventResult<()>;

    /// Notes a call of `subscribe` for the handlers that this process starts: first without a query, and again with its
    /// query if it has succeeded.
    fn note_subscribe(&self, _subscriber: &Subscriber<'_>, _accepted: Option<Query>) {}

    /// Deletes a subscription, if it exists.
    async fn unsubscribe(&self, subscriber: &Subscriber<'_>) -> EventResult<()>;

    /// Loads the status of a subscription; `None` if it does not exist.
    async fn subscription_status(
        &self,
        subscriber: &Subscriber<'_>,
    ) -> EventResult<Option<SubscriptionStatus>>;
}
