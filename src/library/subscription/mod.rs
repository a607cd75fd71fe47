//! Creates, changes and deletes the subscriptions of a stream.
//!
//! An application subscribes at each deployment, so the call brings an existing subscription to the given settings. It
//! commits only if they differ, because each change ends the backoff after a failed delivery. A change that could lose
//! events or send them early is refused, unless the caller asks for it explicitly.
//!
//! The settings pass the validation of the HTTP API, so that both have the same limits.

mod remote;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};

use crate::api;
use crate::library::backend::Backend;
use crate::library::error::Error;
use crate::library::event_error::{EventError, EventResult};
use crate::library::subscription_status::SubscriptionStatus;
use crate::library::{Leat, Process, Stream, closed, invalid, of_basin};
use crate::service::Service;
use crate::service::subscriptions::{
    self, Change, HANDLER_URL, Settings, Subscription as Document, Tuning,
};
use crate::types::event::{Declined, History};
use crate::types::{
    config::Patch,
    name::{BasinName, ContainerName},
    query::Query,
    subscription::SubscriptionName,
};

/// Attempts to subscribe while other processes create or delete the same subscription.
const ATTEMPTS_MAX: usize = 5;
/// Stands for [`HANDLER_URL`] under a test clock, which takes all deliveries as webhooks.
const TEST_HANDLER_URL: &str = "test:handler";

/// Identifies a subscription within a store.
pub(super) type SubscriptionId = (BasinName, SubscriptionName);

/// Where the events of a subscription go.
#[derive(Clone, Copy, Debug)]
pub(super) enum Destination {
    StartedHandler,
    UrlOrQueue,
}

/// Which events Leat delivers, when, and to which receiver. Pass it to
/// [`EventStream::subscribe`](crate::typed::EventStream::subscribe).
///
/// Limits and headers that you leave out keep the values of the existing subscription.
#[derive(Clone)]
#[must_use]
#[non_exhaustive]
pub struct Subscription {
    query: Query,
    options: Options,
}

#[derive(Clone, Default)]
struct Options {
    url: Option<String>,
    queue: Option<String>,
    group_by_tag: Option<String>,
    when: Option<When>,
    /// Whether the caller has given a query.
    has_query: bool,
    may_change_query: bool,
    position: Option<u64>,
    history: Option<History>,
    delay_ms: Option<u64>,
    timeout_ms: Option<u64>,
    park_after: Option<u64>,
    batch_events: Option<u64>,
    batch_bytes: Option<u64>,
    headers: Option<BTreeMap<String, String>>,
}

/// When the timers among the events are delivered.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum When {
    Arrival,
    Due,
}

impl Options {
    fn is_for_handler(&self) -> bool {
        self.url.as_deref() == Some(HANDLER_URL)
    }
}

impl Subscription {
    /// Delivers all new events to a handler that runs inside a program, after
    /// [`Handler::start`](crate::reactions::Handler::start). While no such program runs, the events wait.
    ///
    /// A subscription can switch from a URL or queue to a handler and back. It keeps its position, its timers and its
    /// parked events, but not its headers or secret.
    pub fn to_handler() -> Self {
        Self::to_url(HANDLER_URL)
    }

    /// Delivers all new events to a webhook, at which the application serves
    /// [`Handler::route`](crate::reactions::Handler::route).
    ///
    /// The URL must be public and begin with `https://`, unless the store was opened with
    /// [`deliver_locally`](crate::Builder::deliver_locally) or [`allow_receivers`](crate::Builder::allow_receivers).
    pub fn to_url(url: impl Into<String>) -> Self {
        Self::new(Options {
            url: Some(url.into()),
            ..Options::default()
        })
    }

    /// Delivers all new events to a queue of Amazon SQS, which is given by its name, URL or ARN. The store must be opened
    /// with that queue in [`allow_receivers`](crate::Builder::allow_receivers).
    pub fn to_queue(queue: impl Into<String>) -> Self {
        Self::new(Options {
            queue: Some(queue.into()),
            ..Options::default()
        })
    }

    fn new(options: Options) -> Self {
        let query = Query::all();
        Self { query, options }
    }

    /// Delivers only the events that match a query.
    pub fn query(mut self, query: impl Into<Query>) -> Self {
        self.query = query.into();
        self.options.has_query = true;
        self
    }

    /// Gives an existing subscription the new query, for the events after its position. Without this, another query
    /// fails the call. Remove it after the deployment, so that a rollback cannot narrow the query again.
    ///
    /// To remove the query, give [`Query::all`].
    pub fn change_query(mut self) -> Self {
        self.options.may_change_query = true;
        self
    }

    /// Delivers each event at its [due time](crate::typed::DomainEvent::due_at), or at once if it has none. This cannot
    /// change later.
    pub fn when_due(mut self) -> Self {
        self.options.when = Some(When::Due);
        self
    }

    /// Delivers each event after its append, also a timer that is not yet due. Without this or
    /// [`when_due`](Self::when_due), a subscription whose query names the type of such a timer stops there until it is due.
    pub fn on_arrival(mut self) -> Self {
        self.options.when = Some(When::Arrival);
        self
    }

    /// Delivers each event this long after its append. Once a subscription has a delay, each call must give one.
    /// [`Duration::ZERO`] removes it, so that all waiting events come at once.
    pub fn delay(mut self, delay: Duration) -> Self {
        self.options.delay_ms = Some(millis(delay));
        self
    }

    /// Lets a new subscription begin at this position instead of the end of the stream. 0 is the first event.
    pub fn start_at(mut self, position: u64) -> Self {
        self.options.position = Some(position);
        self
    }

    /// Demands that the stream still has the history in which the position of [`start_at`](Self::start_at) was read.
    pub fn in_history(mut self, history: impl Into<Option<History>>) -> Self {
        self.options.history = history.into();
        self
    }

    /// Parks (dead-letters) an event after it has failed this often. By default, it blocks all later events.
    ///
    /// With a started handler, a crash during the reaction counts, too, except for the first in a row.
    pub fn park_after(mut self, failures: u64) -> Self {
        self.options.park_after = Some(failures);
        self
    }

    /// Lets a FIFO queue keep the order only among the events whose first tag with this prefix is equal. This cannot
    /// change later.
    pub fn group_by_tag(mut self, prefix: impl Into<String>) -> Self {
        self.options.group_by_tag = Some(prefix.into());
        self
    }

    /// Sets how long Leat waits for a webhook or handler to finish a batch: 1 to 30 seconds. The default is 30.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.options.timeout_ms = Some(millis(timeout));
        self
    }

    /// Limits the number of events in one request.
    pub fn batch_events(mut self, events: u64) -> Self {
        self.options.batch_events = Some(events);
        self
    }

    /// Limits the size of one request. The handler reads a larger event from the stream.
    pub fn batch_bytes(mut self, bytes: u64) -> Self {
        self.options.batch_bytes = Some(bytes);
        self
    }

    /// Sets the further headers of each request, such as the key for a gateway. An empty list removes them.
    pub fn headers<'a>(mut self, headers: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let owned = headers
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        self.options.headers = Some(owned.collect());
        self
    }

    /// Validates the options. Returns the settings of a new subscription, and the tuning that they still lack.
    fn check(&self, stream: &str) -> EventResult<(Settings, Tuning)> {
        self.query.check().map_err(invalid)?;
        let request = self.to_request(stream).to_string();
        Ok(api::check_subscription(&request).map_err(invalid)?)
    }

    /// The body of the request that would create this subscription. It has only the settings that the caller has given.
    fn to_request(&self, stream: &str) -> Value {
        let options = &self.options;
        let mut request = json!({
            "stream": stream,
            "format": "events",
            "query": self.query,
            "url": options.url,
            "queue": options.queue,
            "group_by_tag": options.group_by_tag,
            "when": options.when,
            "delay_ms": options.delay_ms,
            "timeout_ms": options.timeout_ms,
            "park_after": options.park_after,
            "batch_events": options.batch_events,
            "batch_bytes": options.batch_bytes,
            "headers": options.headers,
            "position": options.position,
            "history": options.history.map(|history| history.to_string()),
        });
        if let Some(settings) = request.as_object_mut() {
            settings.retain(|_, value| !value.is_null());
        }
        request
    }
}

/// Shows only the query, because the URL and the headers can be secrets.
impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription")
            .field("query", &self.query)
            .finish_non_exhaustive()
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Manages the subscription with one name, on behalf of one stream.
pub(super) struct Subscriber<'a> {
    stream: &'a Stream,
    basin: ContainerName,
    name: SubscriptionName,
}

impl<'a> Subscriber<'a> {
    pub(super) fn new(stream: &'a Stream, name: &str) -> EventResult<Self> {
        if stream.backend.is_closed() {
            return Err(closed().into());
        }
        Ok(Self {
            stream,
            basin: (&stream.target.basin).into(),
            name: name.try_into().map_err(invalid)?,
        })
    }

    /// Stores the subscription, and tells the started handlers which events this process has asked for. `expand` gives
    /// the types of a query their stored names.
    pub(super) async fn subscribe(
        &self,
        wanted: Subscription,
        expand: impl FnOnce(&Query) -> EventResult<Query>,
    ) -> EventResult<()> {
        let handlers = &self.stream.local.handlers;
        handlers.note_subscribe(self.id(), None);
        let query = expand(&wanted.query)?;
        let wanted = Subscription {
            query: query.clone(),
            ..wanted
        };
        match &self.stream.backend {
            Backend::Embedded(leat) => self.store(leat, wanted).await?,
            Backend::Remote(remote) => self.store_remotely(remote, &wanted).await?,
        }
        handlers.note_subscribe(self.id(), Some(query));
        Ok(())
    }

    async fn store(&self, leat: &Leat, mut wanted: Subscription) -> EventResult<()> {
        use subscriptions::Error::{NotFound, Taken};
        // A test clock passes all deliveries to its handler as webhooks.
        if leat.0.process == Process::Test
            && let Some(queue) = wanted.options.queue.take()
        {
            wanted.options.url = Some(queue);
            wanted.options.group_by_tag = None;
        }
        let destination = if wanted.options.is_for_handler() {
            wanted.options.url = Some(self.handler_url().to_owned());
            Destination::StartedHandler
        } else {
            Destination::UrlOrQueue
        };
        let wanted = &wanted;
        for _ in 0..ATTEMPTS_MAX {
            let (settings, tuning) = wanted.check(self.stream.target.name.as_str())?;
            let outcome = match self.find().await? {
                None => {
                    Box::pin(self.create(leat.service(), settings, &tuning, &wanted.options)).await
                }
                Some(found) => {
                    self.check_may_change(&found.settings, wanted)?;
                    Box::pin(self.change(leat, &found, tuning, wanted)).await
                }
            };
            if !matches!(outcome, Err(Taken(_) | NotFound(_))) {
                outcome?;
                self.stream
                    .local
                    .handlers
                    .expect_delivery(leat, self.id(), destination);
                return Ok(());
            }
        }
        Err(Error::TransactionConflict(self.name.to_string()).into())
    }

    pub(super) async fn unsubscribe(&self) -> EventResult<()> {
        if let Backend::Remote(remote) = &self.stream.backend {
            return self.delete_remotely(remote).await;
        }
        if self.find().await?.is_some() {
            let manage = self.service()?.subscriptions().manage();
            Box::pin(manage.unsubscribe(&self.basin, &self.name)).await?;
        }
        self.stream.local.handlers.forget(&self.id());
        Ok(())
    }

    pub(super) async fn status(&self) -> EventResult<SubscriptionStatus> {
        let missing = || subscriptions::Error::NotFound(self.name.clone());
        if let Backend::Remote(remote) = &self.stream.backend {
            let found = self.find_remotely(remote).await?.ok_or_else(missing)?;
            return Ok(SubscriptionStatus::of_shown(&found));
        }
        let found = self.find().await?.ok_or_else(missing)?;
        let manage = self.service()?.subscriptions().manage();
        let status = Box::pin(manage.subscription_status(found)).await?;
        Ok(SubscriptionStatus::of(status))
    }

    fn service(&self) -> EventResult<&'a Service> {
        Ok(self.stream.backend.leat("Handler::start")?.service())
    }

    fn id(&self) -> SubscriptionId {
        (self.stream.target.basin.clone(), self.name.clone())
    }

    /// The URL that this process stores for [`Subscription::to_handler`].
    fn handler_url(&self) -> &'static str {
        match &self.stream.backend {
            Backend::Embedded(leat) if leat.0.process == Process::Test => TEST_HANDLER_URL,
            _ => HANDLER_URL,
        }
    }

    /// Loads the subscription for a handler that is being started. Fails if that handler would get no events.
    pub(super) async fn find_for_handler(&self) -> EventResult<Document> {
        let problem = match self.find().await? {
            Some(found) if found.settings.url() == self.handler_url() => return Ok(found),
            Some(_) => "sends to a URL or queue",
            None => "does not exist",
        };
        Err(self.differs(&format!(
            "{problem}: call `subscribe` with `Subscription::to_handler` before you start its handler"
        )))
    }

    /// Loads the subscription, unless it has ended with its stream. Fails if it follows another stream.
    pub(super) async fn find(&self) -> EventResult<Option<Document>> {
        let manage = self.service()?.subscriptions().manage();
        let found = match manage.subscription(&self.basin, &self.name).await {
            Err(subscriptions::Error::NotFound(_)) => return Ok(None),
            found => found?,
        };
        if Box::pin(manage.has_ended(&found)).await? {
            return Ok(None);
        }
        self.check_is_own(found.settings.stream.as_deref()).await?;
        Ok(Some(found))
    }

    /// Fails unless the subscription follows this stream. `followed` is `None` for the feed.
    async fn check_is_own(&self, followed: Option<&str>) -> EventResult<()> {
        let Stream {
            backend, target, ..
        } = self.stream;
        let own = target.name.as_str();
        match followed {
            Some(stream) if stream == own => Ok(()),
            Some(other) => Err(self.differs(&format!("follows `{other}`, and not `{own}`"))),
            None if backend.is_feed(target).await? => Ok(()),
            None => Err(self.differs(&format!("follows the feed, and not `{own}`"))),
        }
    }

    async fn create(
        &self,
        service: &Service,
        mut settings: Settings,
        tuning: &Tuning,
        options: &Options,
    ) -> subscriptions::Result<()> {
        let subscriptions = service.subscriptions();
        tuning.apply(subscriptions, &mut settings).await?;
        let manage = subscriptions.manage();
        let unindexed = Box::pin(manage.stream_to_index(&self.basin, &settings)).await?;
        if unindexed.is_some() {
            Box::pin(service.events().build_index(&self.stream.target)).await?;
        }
        let Options {
            position, history, ..
        } = *options;
        Box::pin(manage.subscribe(&self.basin, &self.name, settings, position, history)).await?;
        Ok(())
    }

    fn check_may_change(&self, stored: &Settings, wanted: &Subscription) -> EventResult<()> {
        let Subscription { query, options } = wanted;
        let may_switch = stored.is_for_handler() || options.is_for_handler();
        let fixed = [
            (
                "the kind of its receiver",
                may_switch || stored.url.is_some() == options.url.is_some(),
            ),
            (
                "`when_due`",
                stored.has_timers == (options.when == Some(When::Due)),
            ),
            (
                "`group_by_tag`",
                stored.group_by_tag == options.group_by_tag
                    || may_switch && (options.group_by_tag.is_none() || options.queue.is_some()),
            ),
            ("its format", stored.has_event_format),
        ];
        if let Some((setting, _)) = fixed.iter().find(|(_, is_equal)| !is_equal) {
            return Err(self.differs(&format!(
                "differs in {setting}, which cannot change: choose a new name, and keep this subscription until it has sent its waiting events"
            )));
        }
        if !options.has_query && !stored.to_query().is_unrestricted() {
            return Err(self.differs(&format!(
                "has the query {}: give its `query` in each call, or `Query::all()` with `change_query` to get all events",
                json!(stored.to_query())
            )));
        }
        if !options.may_change_query && !is_same_query(&stored.to_query(), query) {
            return Err(self.differs(&format!(
                "has the query {}, and this call needs {}: confirm that with `change_query`, unless a later release of the application has added types",
                json!(stored.to_query()),
                json!(query)
            )));
        }
        if let (Some(delay_ms), None) = (stored.delay_ms, options.delay_ms) {
            return Err(self.differs(&format!(
                "has a delay of {delay_ms} ms: give its `delay` in each call, or a delay of zero to send all waiting events now"
            )));
        }
        Ok(())
    }

    async fn change(
        &self,
        leat: &Leat,
        found: &Document,
        tuning: Tuning,
        wanted: &Subscription,
    ) -> subscriptions::Result<()> {
        if found.progress.is_paused {
            self.warn_of_pause();
        }
        let subscriptions = leat.service().subscriptions();
        let stored = &found.settings;
        let options = &wanted.options;
        let has_new_query = !is_same_query(&stored.to_query(), &wanted.query);
        let mut change = Change {
            url: options.url.clone(),
            group_by_tag: options.group_by_tag.clone(),
            query: has_new_query.then(|| wanted.query.clone()),
            tuning,
            ..Change::default()
        };
        let mut tuned = stored.clone();
        change.switch_receiver(&mut tuned);
        change.tuning.apply(subscriptions, &mut tuned).await?;
        // A program that delivers to itself subscribes when it starts, probably with a corrected reaction.
        let delivers_to_itself = leat.delivers_locally() || options.is_for_handler();
        let ends_backoff = delivers_to_itself && found.progress.failures > 0;
        if tuned == *stored && change.url == stored.url && !has_new_query && !ends_backoff {
            return Ok(());
        }
        if tuned.delay_ms == stored.delay_ms {
            change.tuning.delay_ms = Patch::Keep;
        }
        Box::pin(subscriptions.manage().change_subscription(found, &change)).await?;
        Ok(())
    }

    /// A paused subscription stays so. Resuming would let a trial restore call the real receivers, and would overrule an operator.
    fn warn_of_pause(&self) {
        tracing::warn!(
            subscription = %self.name,
            "the subscription is paused, as after a restore, and sends nothing until you resume it in the console"
        );
    }

    fn differs(&self, how: &str) -> EventError {
        EventError::OtherSubscription {
            message: format!("the subscription `{}` {how}", self.name),
        }
    }
}

/// Whether two queries are equal apart from the order of their items, types and tags.
fn is_same_query(one: &Query, other: &Query) -> bool {
    let unordered = |query: &Query| -> BTreeSet<_> {
        let items = query.items().iter().cloned();
        items
            .map(|item| {
                (
                    [item.types, item.tags].map(BTreeSet::from_iter),
                    item.stream,
                )
            })
            .collect()
    };
    (one.is_unrestricted() && other.is_unrestricted()) || unordered(one) == unordered(other)
}

impl From<subscriptions::Error> for EventError {
    fn from(error: subscriptions::Error) -> Self {
        match error {
            subscriptions::Error::OtherHistory => Declined::OtherHistory.into(),
            subscriptions::Error::UrlRejected(_) => Self::Store(Error::Invalid(format!(
                "{error} (reactions in this program need no URL with `Subscription::to_handler`; the library allows private hosts with `Builder::deliver_locally` or `Builder::allow_receivers`)"
            ))),
            error => of_basin(error.into()).into(),
        }
    }
}
