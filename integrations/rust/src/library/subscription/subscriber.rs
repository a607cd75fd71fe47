//! The rules for creating and changing a subscription, which both backends share.

use serde_json::json;

use crate::library::error::Error;
use crate::library::event_error::{EventError, EventResult};
use crate::library::subscription::{Subscription, SubscriptionId, When, is_same_query};
use crate::library::subscription_status::SubscriptionStatus;
use crate::library::{Stream, closed, invalid};
use crate::types::{query::Query, subscription::SubscriptionName};

/// The settings of an existing subscription that limit its changes.
#[derive(Debug)]
pub struct StoredSettings {
    /// Whether the receiver is a webhook or a started handler, and no queue.
    pub has_url: bool,
    /// Whether the receiver is a started handler.
    pub is_for_handler: bool,
    /// Whether events are delivered at their due times.
    pub has_timers: bool,
    /// Whether the subscription has the format `events`.
    pub has_event_format: bool,
    /// The prefix of the tags that form the groups of a FIFO queue.
    pub group_by_tag: Option<String>,
    /// How long each event waits after its append.
    pub delay_ms: Option<u64>,
    /// The query that the events must match.
    pub query: Query,
}

/// Manages the subscription with one name, on behalf of one stream.
#[derive(Debug)]
pub struct Subscriber<'a> {
    /// The stream that the subscription must follow.
    pub stream: &'a Stream,
    /// The name of the subscription.
    pub name: SubscriptionName,
}

impl<'a> Subscriber<'a> {
    /// Fails if the name is invalid, or the store is closed.
    pub fn new(stream: &'a Stream, name: &str) -> EventResult<Self> {
        if stream.backend.is_closed() {
            return Err(closed().into());
        }
        let name = name.try_into().map_err(invalid)?;
        Ok(Self { stream, name })
    }

    /// Identifies the subscription within its store.
    pub fn id(&self) -> SubscriptionId {
        (self.stream.target.basin.clone(), self.name.clone())
    }

    /// Stores the subscription, and tells the started handlers which events this process has asked for. `expand` gives
    /// the types of a query their stored names.
    pub(in crate::library) async fn subscribe(
        &self,
        wanted: Subscription,
        expand: impl FnOnce(&Query) -> EventResult<Query>,
    ) -> EventResult<()> {
        let backend = &self.stream.backend;
        backend.note_subscribe(self, None);
        let query = expand(&wanted.query)?;
        query.check().map_err(invalid)?;
        let wanted = Subscription {
            query: query.clone(),
            ..wanted
        };
        backend.subscribe(self, wanted).await?;
        backend.note_subscribe(self, Some(query));
        Ok(())
    }

    pub(in crate::library) async fn status(&self) -> EventResult<SubscriptionStatus> {
        let status = self.stream.backend.subscription_status(self).await?;
        status.ok_or_else(|| {
            Error::Invalid(format!("subscription `{}` does not exist", self.name)).into()
        })
    }

    /// Fails unless the subscription follows this stream. `followed` is `None` for the feed.
    pub async fn check_is_own(&self, followed: Option<&str>) -> EventResult<()> {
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

    /// Fails if a change to the wanted settings could lose events, or send them early.
    pub fn check_may_change(
        &self,
        stored: &StoredSettings,
        wanted: &Subscription,
    ) -> EventResult<()> {
        let Subscription { query, options } = wanted;
        let may_switch = stored.is_for_handler || options.is_for_handler();
        let fixed = [
            (
                "the kind of its receiver",
                may_switch || stored.has_url == options.url.is_some(),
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
        if !options.has_query && !stored.query.is_unrestricted() {
            return Err(self.differs(&format!(
                "has the query {}: give its `query` in each call, or `Query::all()` with `change_query` to get all events",
                json!(stored.query)
            )));
        }
        if !options.may_change_query && !is_same_query(&stored.query, query) {
            return Err(self.differs(&format!(
                "has the query {}, and this call needs {}: confirm that with `change_query`, unless a later release of the application has added types",
                json!(stored.query),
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

    /// A paused subscription stays so. Resuming would let a trial restore call the real receivers, and would overrule an operator.
    pub fn warn_of_pause(&self) {
        tracing::warn!(
            subscription = %self.name,
            "the subscription is paused, as after a restore, and sends nothing until you resume it in the console"
        );
    }

    /// The error for an existing subscription that does not fit the call.
    pub fn differs(&self, how: &str) -> EventError {
        EventError::OtherSubscription {
            message: format!("the subscription `{}` {how}", self.name),
        }
    }
}
