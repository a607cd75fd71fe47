//! Subscriptions: deliver the new events of feeds to receivers and workers.
//!
//! `docs/design/subscriptions.md` has the rules.
//!
//! | file | content |
//! |---|---|
//! | `manage`, `workers` | requests of operators, and of workers |
//! | `documents` | creates, changes and ends the stored documents |
//! | `source` | reads a feed for a subscription |
//! | `sender` | delivers one subscription |
//! | `scheduler` | runs the senders of one basin or bucket |
//! | `server` | runs schedulers after the commits of a server |
//! | `sweep` | finds work that is left, and subscriptions without a feed |
//! | `payload`, `signing` | what receivers get, and its signature |

mod documents;
mod error;
mod manage;
mod payload;
mod scheduler;
mod sender;
mod server;
mod signing;
mod source;
mod sweep;
mod workers;

use std::fmt;
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::{OnceCell, Semaphore, SetOnce};

pub(crate) use error::{Error, Result};
pub(crate) use manage::{Change, Status};
pub(crate) use payload::{listed_streams, woken_streams};
pub use scheduler::Remaining;
pub(super) use scheduler::deliver;
pub(super) use server::run_deliveries;
pub(crate) use signing::{Keys, Ticket};
pub(crate) use workers::{Lease, Report};

use crate::service::context::Context;
use crate::service::durable::{DurableRef, DurableStreams, MissingBucket};
use crate::service::feed::Feeds;
use crate::service::lifecycle::Lifecycle;
use crate::service::lifecycle::container::Containers;
use crate::service::subscriptions::manage::Management;
use crate::service::subscriptions::signing::ensure_signing_seed;
use crate::service::subscriptions::source::Source;
use crate::service::subscriptions::workers::Workers;
pub(crate) use crate::storage::format::subscription::{Delivery, Settings, Subscription};
use crate::types::time::Deadline;
use crate::types::{name::ContainerName, secret::SigningKey};

/// Longest time for the answer of a receiver.
pub(crate) const TIMEOUT_MS_MAX: u64 = 30_000;

/// Subscriptions for which a process reads their feeds at the same time.
const SCANS_AT_ONCE: usize = 16;
/// Senders that load their documents and commit attempts at the same time, so that clients still reach the store.
const LOADS_AT_ONCE: usize = 32;
/// Large batches that a process holds at the same time. Further ones are small, so that slow receivers delay no others.
const LARGE_BATCHES_AT_ONCE: usize = 16;
/// Size of all further batches that cannot be small, because a single event is not.
const OVERSIZED_BYTES_MAX: u32 = 64 * 1_024 * 1_024;

/// How a process reaches the receivers of webhooks. Errors are texts for the operator.
#[async_trait]
pub trait Webhooks: fmt::Debug + Send + Sync {
    /// Secret keys from which the signing keys are derived. The first signs; all are published.
    async fn root_keys(&self) -> Vec<SigningKey>;

    /// Checks that a URL may be called.
    async fn check(&self, url: &str) -> std::result::Result<(), String>;

    /// Sends JSON with the header `webhook-signature`. Yields the body of a successful answer. The caller limits the time.
    async fn post(&self, url: &str, signature: &str, body: Bytes) -> std::result::Result<Bytes, String>;
}

/// Lets some process deliver soon.
#[async_trait]
pub(crate) trait DeliveryQueue: fmt::Debug + Send + Sync {
    /// Asks for a delivery of the subscriptions of a container. If the request is lost, the next sweep repeats it.
    async fn request(&self, container: &ContainerName);
}

/// What the subscriptions of a process share.
#[derive(Debug)]
struct Shared {
    webhooks: SetOnce<Arc<dyn Webhooks>>,
    queue: OnceLock<Arc<dyn DeliveryQueue>>,
    signing_seed: OnceCell<Bytes>,
    scans: Semaphore,
    loads: Semaphore,
    large_batches: Semaphore,
    oversized_bytes: Semaphore,
}

impl Default for Shared {
    fn default() -> Self {
        Self {
            webhooks: SetOnce::new(),
            queue: OnceLock::new(),
            signing_seed: OnceCell::new(),
            scans: Semaphore::new(SCANS_AT_ONCE),
            loads: Semaphore::new(LOADS_AT_ONCE),
            large_batches: Semaphore::new(LARGE_BATCHES_AT_ONCE),
            oversized_bytes: Semaphore::new(OVERSIZED_BYTES_MAX as usize),
        }
    }
}

/// The subscriptions of a store. Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct Subscriptions {
    context: Arc<Context>,
    containers: Arc<Containers>,
    feeds: Feeds,
    durable: DurableStreams,
    shared: Arc<Shared>,
}

impl Subscriptions {
    pub(crate) fn new(lifecycle: &Lifecycle, feeds: Feeds, durable: DurableStreams) -> Self {
        let (context, containers) = (lifecycle.context.clone(), lifecycle.containers.clone());
        Self { context, containers, feeds, durable, shared: Arc::default() }
    }

    /// A handle that shares the state of this one, and reads feeds and streams with the rights of another caller.
    pub(crate) fn with_readers(&self, feeds: Feeds, durable: DurableStreams) -> Self {
        Self { feeds, durable, ..self.clone() }
    }

    /// Does the part of a sweep that concerns subscriptions. Yields the number of failures.
    pub(crate) async fn sweep(&self, deadline: Option<Deadline>) -> u64 {
        sweep::sweep_subscriptions(self, deadline).await
    }

    pub(crate) fn manage(&self) -> Management<'_> {
        Management { context: &self.context, feeds: &self.feeds, durable: &self.durable, subscriptions: self }
    }

    pub(crate) fn workers(&self) -> Workers<'_> {
        Workers { context: &self.context, subscriptions: self }
    }

    /// Sets how webhooks are sent. Only the first call counts, and `api::router` makes one, for public addresses.
    pub(crate) fn set_webhooks(&self, webhooks: Arc<dyn Webhooks>) {
        drop(self.shared.webhooks.set(webhooks));
    }

    /// Sets where this process asks for deliveries. Only the first call counts.
    pub(crate) fn set_delivery_queue(&self, queue: Arc<dyn DeliveryQueue>) {
        self.shared.queue.get_or_init(|| queue);
    }

    fn webhooks(&self) -> Result<&dyn Webhooks> {
        let webhooks = self.shared.webhooks.get().map(|webhooks| &**webhooks);
        webhooks.ok_or_else(|| Error::invalid("this process is not set up for webhooks"))
    }

    async fn request_delivery(&self, container: &ContainerName) {
        if let Some(queue) = self.shared.queue.get() {
            queue.request(container).await;
        }
    }

    /// Derives the keys. Neither the store nor the root token alone is enough for that.
    pub(crate) async fn webhook_keys(&self) -> Result<Keys> {
        let seed = self.shared.signing_seed.get_or_try_init(|| ensure_signing_seed(&self.context)).await?;
        Ok(Keys::derive(seed, &self.webhooks()?.root_keys().await))
    }

    /// The feed of a container, by a request sent now. `None` also if the container does not exist.
    async fn source(&self, container: &ContainerName) -> Result<Option<Source>> {
        Ok(self.feeds.open_feed(container).await?.map(|feed| Source {
            subscriptions: self.clone(),
            id: feed.id(),
            feed,
            failure: None,
        }))
    }

    /// The feed of a subscription. Without it, the subscription has ended.
    async fn subscribed_feed(&self, doc: &Subscription) -> Result<Option<Source>> {
        Ok(self.source(&doc.container).await?.filter(|source| source.id == doc.feed))
    }

    /// The feed of a subscription, after an attempt to collect all changes that were acknowledged until now.
    async fn collected_feed(&self, doc: &Subscription) -> Result<Source> {
        self.subscribed_feed(doc).await?.ok_or_else(|| Error::NotFound(doc.name.clone()))?.collected().await
    }
}

/// The stream that gets the wake events of a subscription.
pub(crate) fn wake_stream(settings: &Settings) -> Option<DurableRef> {
    durable_ref(&settings.wake_bucket, settings.wake_stream.as_ref()?)
}

fn durable_ref(bucket: &str, name: &str) -> Option<DurableRef> {
    let (bucket, name) = (bucket.try_into().ok()?, name.try_into().ok()?);
    Some(DurableRef { bucket, name, missing_bucket: MissingBucket::Refuse })
}
