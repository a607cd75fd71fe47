//! Subscriptions: deliver the new events of feeds and streams to receivers and workers.
//!
//! No process owns a subscription. Its whole state is one document, which any server or function may advance by
//! compare-and-swap. A *sender* first *scans* for the next due event. It then commits a *wake*, which is the lease for
//! one delivery, sends the request, and commits the outcome. Subscriptions of basins send batches of events to a URL, a
//! queue or a handler in the process. Those of buckets only notify a worker, which reads the streams itself.
//!
//! Delivery is at least once. Of two racing senders, one loses the commit and sends nothing. If a sender crashes, its
//! lease expires, and another one retries. Writers ask for a delivery after their commits, and each sweep replaces the
//! requests that were lost.
//!
//! Words in this module: a *topic* names the followed feed or stream, and a *source* is that feed or stream once it is
//! opened. An *answer* is a receiver's HTTP response. The start of a failed one is stored for the status, and may quote
//! events, so erasures must remove it.
//!
//! `docs/design/subscriptions.md` has the rules.
//!
//! | file | content |
//! |---|---|
//! | `manage`, `change`, `status`, `workers` | requests of operators, and of workers |
//! | `documents` | creates, changes and ends the stored documents |
//! | `scan`, `work`, `timers` | finds the next work of a subscription, and when it is due |
//! | `lag` | how long the oldest event has waited |
//! | `history` | keeps the positions of a subscription in one history |
//! | `copy_check` | keeps the copy of a store from delivering |
//! | `empty_streams` | keeps delete-on-empty from deleting a stream that has a subscription |
//! | `liveness` | the heartbeats that show which servers are alive |
//! | `wake_streams` | marks the streams that get wake events |
//! | `parking` | stores and reads the copies of parked events |
//! | `overlooked_answers` | removes the answers of receivers that erasures have left in data up to 0.1.7 |
//! | `sweep`, `swept_container` | finds work that is left, and subscriptions without a feed |
//! | `worst` | names the subscriptions with the highest lag, and the most parked or lost events |
//! | `receivers/` | the kinds of receivers, what they are sent, and what their responses mean |
//! | `reading/` | reads the feed or stream that a subscription follows |
//! | `sending/` | runs deliveries: schedulers, senders, leases and attempts |

mod change;
mod copy_check;
mod documents;
mod empty_streams;
mod error;
mod history;
mod lag;
mod liveness;
mod manage;
mod overlooked_answers;
mod parking;
mod reading;
mod receivers;
mod scan;
mod sending;
mod status;
mod sweep;
mod swept_container;
mod timers;
mod wake_streams;
mod work;
mod workers;
mod worst;

use std::fmt;
use std::sync::{Arc, OnceLock, atomic::AtomicBool};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use quick_cache::sync::Cache;
use tokio::sync::{Semaphore, SetOnce};

pub(crate) use crate::types::secret::PublishedKey;
pub(crate) use change::{Change, ParkedSelection, Tuning};
pub(crate) use copy_check::{DeliveryRole, record_store_url};
pub(crate) use error::{Error, Result};
pub(crate) use receivers::local_handler::{LocalHandler, Reactions};
pub(crate) use receivers::payload::{listed_streams, woken_streams};
pub(crate) use receivers::signing::{Keys, Ticket};
pub use receivers::webhooks::{Answer, Call, CallError, Webhooks};
pub use sending::scheduler::Remaining;
pub(crate) use sending::scheduler::deliver_topic;
pub(crate) use sending::{schedulers::run_handler, takeover::hand_over_deliveries};
pub(crate) use status::Status;
pub(crate) use workers::{Lease, Report};

use crate::engine::Stream;
use crate::runtime::{memory::Share, reserve::Reserve};
use crate::service::context::Context;
use crate::service::durable::{DurableRef, DurableStreams, MissingBucket};
use crate::service::error::Result as ServiceResult;
use crate::service::feed::Feeds;
use crate::service::lifecycle::Lifecycle;
use crate::service::lifecycle::container::{CONTAINERS_CACHED_MAX, Containers};
use crate::service::subscriptions::documents::{Documents, Listing};
use crate::service::subscriptions::empty_streams::FollowedStreams;
use crate::service::subscriptions::manage::Management;
use crate::service::subscriptions::parking::Parking;
use crate::service::subscriptions::reading::source::TopicSource;
use crate::service::subscriptions::receivers::secrets::Secrets;
use crate::service::subscriptions::receivers::signing::{FormerKeys, SigningSeed};
use crate::service::subscriptions::sending::announcements::Announcements;
use crate::service::subscriptions::sending::idle_scans::IdleScans;
use crate::service::subscriptions::workers::Workers;
use crate::service::subscriptions::worst::WorstSubscriptions;
use crate::storage::format::basin::BasinRecord;
pub(crate) use crate::storage::format::subscription::{Delivery, Settings, Subscription, Topic};
use crate::storage::header_fields::feed_role::parked_name;
use crate::store::{ETag, SharedWork};
use crate::types::id::{Incarnation, StreamHash};
use crate::types::name::ContainerName;
pub(crate) use crate::types::subscription::TIMEOUT_MS_MAX;
use crate::types::time::Deadline;

/// Time that a lease allows for the two commits of an attempt, beyond the timeout of the request.
const COMMITS_MS: u64 = 2_000;

/// Subscriptions for which a process reads their feeds at the same time.
const SCANS_AT_ONCE: usize = 16;
/// Senders that load their documents and commit attempts at the same time, so that clients still reach the store.
const LOADS_AT_ONCE: usize = 32;

/// Asks for deliveries: a server asks its own background task, and a function sends a message to the delivery function.
#[async_trait]
pub(crate) trait DeliveryQueue: fmt::Debug + Send + Sync {
    /// Asks for a delivery of the subscriptions of a feed or stream. If the request is lost, the next sweep repeats it.
    async fn request(&self, topic: &Topic);

    /// Asks for a delivery after an append. The appends of a busy stream may share a request.
    async fn request_after_append(&self, topic: &Topic) {
        self.request(topic).await;
    }

    /// Asks for a delivery after a change of a subscription that could not be announced in the store. The delivery
    /// function announces it first, because warm functions would otherwise go on with their idle scans.
    async fn request_announcement(&self, topic: &Topic) {
        self.request(topic).await;
    }

    /// Asks for a delivery as one of all the topics of the store. A server loads only some of those at a time.
    async fn request_among_all(&self, topic: &Topic) {
        self.request(topic).await;
    }

    /// Reports a topic whose next work is far away. A server begins to watch it, and a function has its reminders.
    fn watch(&self, _topic: &Topic) {}
}

/// How a process takes part in deliveries. By default, it neither sends events nor asks another process to.
#[derive(Clone, Debug, Default)]
pub struct DeliveryOptions {
    pub(crate) role: Option<DeliveryRole>,
    /// The queue of the delivery function.
    pub(crate) queue: Option<Arc<dyn DeliveryQueue>>,
    /// URLs of the queues to which subscriptions may send.
    pub(crate) allowed_queues: Vec<String>,
    /// Signs and sends webhooks.
    pub(crate) webhooks: Option<Arc<dyn Webhooks>>,
    /// Checks the URLs of new subscriptions in a process that sends no webhooks.
    pub(crate) url_check: Option<Arc<dyn Webhooks>>,
}

/// The configuration, caches and concurrency limits that all subscriptions of a process share.
#[derive(Debug)]
struct ProcessState {
    role: Option<DeliveryRole>,
    /// The queue of the delivery function, or else that of this process once it delivers.
    queue: OnceLock<Arc<dyn DeliveryQueue>>,
    allowed_queues: Vec<String>,
    webhooks: SetOnce<Arc<dyn Webhooks>>,
    url_check: Option<Arc<dyn Webhooks>>,
    /// Whether the store has passed the check for a copy.
    is_no_copy: AtomicBool,
    /// Time by which the calls of a server that stops must end.
    calls_end: SetOnce<Deadline>,
    followed_streams: FollowedStreams,
    signing_seed: SigningSeed,
    former_keys: FormerKeys,
    listings: Cache<String, Arc<Listing>>,
    /// Running listings, by the key and ETag of their announcement. All schedulers of a container need the same one.
    listing_loads: SharedWork<(String, ETag), Arc<Listing>, Error>,
    idle_scans: IdleScans,
    names: Cache<Incarnation, ContainerName>,
    announcements: Announcements,
    /// The rankings of the last sweep.
    worst: parking_lot::Mutex<WorstSubscriptions>,
    scans: Semaphore,
    loads: Semaphore,
    /// Lets one attempt at a time retry an event whose lease has expired. Otherwise a reaction that ends the process would
    /// also get the events of other subscriptions parked.
    crash_retries: Semaphore,
    /// Serialises the erasures that `overlooked_answers.rs` begins.
    answer_removal: tokio::sync::Mutex<()>,
    /// Memory for batches. All subscriptions use one share of the budget, so together they take at most half of it.
    memory: Share,
    /// Fallback memory for batches, for when client requests have exhausted the budget.
    reserve: Reserve,
}

impl ProcessState {
    fn new(context: &Context, options: DeliveryOptions) -> Self {
        Self {
            role: options.role,
            queue: options.queue.map(OnceLock::from).unwrap_or_default(),
            allowed_queues: options.allowed_queues,
            webhooks: SetOnce::new_with(options.webhooks),
            url_check: options.url_check,
            is_no_copy: AtomicBool::new(false),
            calls_end: SetOnce::new(),
            followed_streams: FollowedStreams::default(),
            signing_seed: SigningSeed::new(),
            former_keys: FormerKeys::default(),
            listings: Cache::new(CONTAINERS_CACHED_MAX),
            listing_loads: SharedWork::taking_earlier_success(),
            idle_scans: IdleScans::new(&context.engine.options().memory),
            names: Cache::new(CONTAINERS_CACHED_MAX),
            announcements: Announcements::new(context.engine.followed_appends()),
            worst: parking_lot::Mutex::default(),
            scans: Semaphore::new(SCANS_AT_ONCE),
            loads: Semaphore::new(LOADS_AT_ONCE),
            crash_retries: Semaphore::new(1),
            answer_removal: tokio::sync::Mutex::new(()),
            memory: context.engine.options().memory.share(),
            reserve: Reserve::default(),
        }
    }
}

/// The subscriptions of a store. Clones share their state.
#[derive(Clone, Debug)]
pub struct Subscriptions {
    context: Arc<Context>,
    containers: Arc<Containers>,
    feeds: Feeds,
    durable: DurableStreams,
    shared: Arc<ProcessState>,
    /// The only receiver to which this handle delivers. Without it, the handle delivers to URLs and queues.
    handler: Option<Arc<LocalHandler>>,
}

impl Subscriptions {
    pub(crate) fn new(
        lifecycle: &Lifecycle,
        feeds: Feeds,
        durable: DurableStreams,
        options: DeliveryOptions,
    ) -> Self {
        let context = lifecycle.context.clone();
        let containers = lifecycle.containers.clone();
        Self {
            shared: Arc::new(ProcessState::new(&context, options)),
            context,
            containers,
            feeds,
            durable,
            handler: None,
        }
    }

    /// Sets the gauges that name the worst subscriptions of the last sweep.
    pub(crate) fn set_worst_gauges(&self) {
        self.shared.worst.lock().set_gauges();
    }

    /// A handle that shares the state of this one, and reads feeds and streams with the rights of another caller.
    pub(crate) fn with_readers(&self, feeds: Feeds, durable: DurableStreams) -> Self {
        Self {
            feeds,
            durable,
            ..self.clone()
        }
    }

    /// Does the part of a sweep that concerns subscriptions, for the work that is due within `lookahead`. Returns the number of failures.
    pub(crate) async fn sweep(&self, deadline: Option<Deadline>, lookahead: Duration) -> u64 {
        sweep::sweep_subscriptions(self, deadline, lookahead).await
    }

    pub(crate) fn manage(&self) -> Management<'_> {
        Management {
            context: &self.context,
            feeds: &self.feeds,
            durable: &self.durable,
            subscriptions: self,
        }
    }

    pub(crate) fn workers(&self) -> Workers<'_> {
        Workers {
            context: &self.context,
            subscriptions: self,
        }
    }

    /// Lets a process without [`DeliveryOptions::webhooks`] send them from now on. A program that embeds Leat names its
    /// root token, from which the signing key is derived, only when it creates a router. Only the first call counts.
    pub fn set_webhooks(&self, webhooks: Arc<dyn Webhooks>) {
        let _ = self.shared.webhooks.set(webhooks);
    }

    /// Whether the appends of this process lead to a delivery to URLs and queues, by itself or by the delivery function.
    pub(crate) fn asks_for_deliveries(&self) -> bool {
        self.shared.queue.get().is_some()
    }

    /// For a shutdown: shortens later requests to receivers, so that their outcomes are stored within `time`. Calling
    /// it again has no effect.
    pub(crate) fn end_calls_within(&self, time: Duration) {
        let for_calls = time.saturating_sub(Duration::from_millis(COMMITS_MS / 2));
        let _ = self.shared.calls_end.set(Deadline::after(for_calls));
    }

    pub(crate) fn parking(&self) -> Parking<'_> {
        Parking(self)
    }

    /// Loads the stream with the copies of a basin's parked events. The list is empty if there is none, and for a
    /// bucket.
    pub(crate) async fn parked_streams(
        &self,
        container: &ContainerName,
    ) -> ServiceResult<Vec<Arc<Stream>>> {
        let ContainerName::Basin(basin) = container else {
            return Ok(Vec::new());
        };
        let load = |stream: Arc<Stream>| async move { stream.refresh_live().await.map(|_| stream) };
        let found = self
            .containers
            .call_stream::<BasinRecord, _, _>(basin, &parked_name(), load)
            .await?;
        Ok(found.done().into_iter().collect())
    }

    /// Asks for a delivery of the followed streams to which this process has appended. For a process that does not deliver.
    pub(crate) async fn announce_appends(&self) {
        let Some(queue) = self.shared.queue.get() else {
            return;
        };
        let announce = |(container, stream)| async move {
            if let Some(topic) = self.topic_of(container, Some(stream)) {
                queue.request_after_append(&topic).await;
            }
        };
        self.shared.announcements.announce(announce).await;
    }

    /// Makes all processes load the subscriptions of a container again: see [`DeliveryQueue::request_announcement`].
    pub(crate) async fn announce_change(&self, container: &ContainerName) -> Result<()> {
        Documents(self).invalidate_caches(container).await
    }

    /// The topic for the feed or a stream of the container with the incarnation `id`. `None` if no cache has the
    /// container's name.
    fn topic_of(&self, id: Incarnation, stream: Option<StreamHash>) -> Option<Topic> {
        let find = || {
            self.containers
                .all_cached()
                .find(|(_, cached)| *cached == id)
                .map(|(name, _)| name)
                .ok_or(())
        };
        Some(Topic {
            container: self.shared.names.get_or_insert_with(&id, find).ok()?,
            stream,
        })
    }

    fn webhooks(&self) -> Result<&dyn Webhooks> {
        let webhooks = self.shared.webhooks.get().map(|webhooks| &**webhooks);
        webhooks.ok_or_else(|| Error::invalid("this process is not set up for webhooks"))
    }

    /// Checks that this process may call a URL, if there is one, for a subscription with these settings.
    async fn check_url(&self, url: Option<&str>, settings: &Settings) -> Result<()> {
        let Some(url) = url.filter(|url| !settings.names_handler(url)) else {
            return Ok(());
        };
        let webhooks = match (self.webhooks(), &self.shared.url_check) {
            (Err(_), Some(url_check)) => &**url_check,
            (webhooks, _) => webhooks?,
        };
        webhooks.check(url).await.map_err(Error::UrlRejected)
    }

    async fn request_delivery(&self, topic: &Topic) {
        if let Some(queue) = self.shared.queue.get() {
            queue.request(topic).await;
        }
    }

    /// Derives the keys that sign webhooks and the tokens of wakes. Neither the store nor the root token alone is
    /// enough for that.
    pub(crate) async fn webhook_keys(&self) -> Result<Keys> {
        let seed = self.signing_seed().await?;
        let mut keys = Keys::derive(seed, &self.webhooks()?.root_keys().await);
        let former_keys = &self.shared.former_keys;
        former_keys.add_to(&mut keys, &self.context).await;
        Ok(keys)
    }

    /// Loads the public keys that the signing processes have listed in the store. It needs no root token.
    pub(crate) async fn listed_keys(&self) -> Result<Vec<PublishedKey>> {
        Ok(receivers::signing::listed_keys(&self.context).await?)
    }

    async fn signing_seed(&self) -> Result<&Bytes> {
        self.shared.signing_seed.ensure(&self.context).await
    }

    async fn secrets(&self) -> Result<Secrets> {
        Ok(Secrets::derive(self.signing_seed().await?))
    }

    /// Opens the feed or stream of a topic, bypassing caches. `None` if it or its container does not exist.
    async fn source(&self, topic: &Topic) -> Result<Option<TopicSource>> {
        TopicSource::open(self, topic).boxed().await
    }

    /// Opens the feed or stream that a subscription follows. `None` if that incarnation is gone, which ends the
    /// subscription.
    async fn source_of(&self, doc: &Subscription) -> Result<Option<TopicSource>> {
        let source = self.source(&doc.topic()).await?;
        Ok(source.filter(|source| source.id == doc.feed))
    }

    /// The feed or stream of a subscription, after an attempt to collect all changes that were acknowledged until now.
    async fn collected_source(&self, doc: &Subscription) -> Result<TopicSource> {
        self.source_of(doc)
            .await?
            .ok_or_else(|| Error::NotFound(doc.name.clone()))?
            .collected()
            .await
    }
}

/// The stream that gets the wake events of a subscription.
pub(crate) fn wake_stream(settings: &Settings) -> Option<DurableRef> {
    durable_ref(&settings.wake_bucket, settings.wake_stream.as_ref()?)
}

fn durable_ref(bucket: &str, name: &str) -> Option<DurableRef> {
    let bucket = bucket.try_into().ok()?;
    let name = name.try_into().ok()?;
    Some(DurableRef {
        bucket,
        name,
        missing_bucket: MissingBucket::Refuse,
    })
}
