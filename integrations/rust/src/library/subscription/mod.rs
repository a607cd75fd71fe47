//! Creates, changes and deletes the subscriptions of a stream.
//!
//! An application subscribes at each deployment, so the call brings an existing subscription to the given settings. It
//! commits only if they differ, because each change ends the backoff after a failed delivery. A change that could lose
//! events or send them early is refused, unless the caller asks for it explicitly.

mod subscriber;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};

pub use subscriber::{StoredSettings, Subscriber};

use crate::types::subscription::{HANDLER_URL, SubscriptionName};
use crate::types::{event::History, name::BasinName, query::Query};

/// Attempts to subscribe while other processes create or delete the same subscription.
pub const ATTEMPTS_MAX: usize = 5;

/// Identifies a subscription within a store.
pub type SubscriptionId = (BasinName, SubscriptionName);

/// Which events Leat delivers, when, and to which receiver. Pass it to
/// [`EventStream::subscribe`](crate::typed::EventStream::subscribe).
///
/// Limits and headers that you leave out keep the values of the existing subscription.
#[derive(Clone)]
#[must_use]
#[non_exhaustive]
pub struct Subscription {
    #[doc(hidden)]
    pub query: Query,
    #[doc(hidden)]
    pub options: Options,
}

/// The settings that the caller has given, apart from the query.
#[derive(Clone, Default)]
pub struct Options {
    /// The URL of a webhook, or [`HANDLER_URL`].
    pub url: Option<String>,
    /// The name, URL or ARN of a queue.
    pub queue: Option<String>,
    /// The prefix of the tags that form the groups of a FIFO queue.
    pub group_by_tag: Option<String>,
    /// The position at which a new subscription begins.
    pub position: Option<u64>,
    /// The history in which `position` was read.
    pub history: Option<History>,
    pub(super) when: Option<When>,
    /// Whether the caller has given a query.
    has_query: bool,
    may_change_query: bool,
    pub(super) delay_ms: Option<u64>,
    pub(super) timeout_ms: Option<u64>,
    pub(super) park_after: Option<u64>,
    pub(super) batch_events: Option<u64>,
    pub(super) batch_bytes: Option<u64>,
    pub(super) headers: Option<BTreeMap<String, String>>,
}

/// When the timers among the events are delivered.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum When {
    Arrival,
    Due,
}

impl Options {
    /// Whether the receiver is a started handler.
    pub fn is_for_handler(&self) -> bool {
        self.url.as_deref() == Some(HANDLER_URL)
    }
}

impl Subscription {
    /// Delivers all new events to a handler that runs inside a program, after
    /// [`Handler::start`](crate::reactions::Handler::start). While no such program runs, the events wait.
    /// A connected stream cannot use it, and needs [`to_url`](Self::to_url) or [`to_queue`](Self::to_queue).
    ///
    /// A subscription can switch from a URL or queue to a handler and back. It keeps its position, its timers and its
    /// parked events, but not its headers or secret.
    pub fn to_handler() -> Self {
        Self::to_url(HANDLER_URL)
    }

    /// Delivers all new events to a webhook, at which the application serves
    /// [its handler](crate::reactions::Handler::handle_webhook).
    ///
    /// The URL must be public and begin with `https://`, unless the server allows its host with `--webhook-hosts`. A server
    /// on loopback without a root token also calls loopback. An embedded store needs `leat::Builder::deliver_locally` or
    /// `leat::Builder::allow_receivers` instead.
    pub fn to_url(url: impl Into<String>) -> Self {
        Self::new(Options {
            url: Some(url.into()),
            ..Options::default()
        })
    }

    /// Delivers all new events to a queue of Amazon SQS, which is given by its name, URL or ARN. The server must allow
    /// that queue with `--subscription-queues`, or an embedded store with `leat::Builder::allow_receivers`.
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

    /// The body of the request that would create this subscription. It has only the settings that the caller has given.
    #[doc(hidden)]
    pub fn to_request(&self, stream: &str) -> Value {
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

/// Whether two queries are equal apart from the order of their items, types and tags.
pub fn is_same_query(one: &Query, other: &Query) -> bool {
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
