//! Stores the subscriptions of a stream with the service. [`Subscriber`] decides what may change.

use std::time::Duration;

use futures::FutureExt;
use leat_events::library::subscription::{
    ATTEMPTS_MAX, Options, StoredSettings, Subscriber, Subscription, is_same_query,
};
use leat_events::library::{event_error::EventResult, invalid};
use leat_events::{Error, reactions::SubscriptionStatus};

use crate::api;
use crate::library::Leat;
use crate::library::embedded::handler_registry::Destination;
use crate::process::ProcessKind;
use crate::service::subscriptions::{
    self, Change, Settings, Status, Subscription as Document, Tuning,
};
use crate::types::{config::Patch, name::ContainerName, subscription::HANDLER_URL};

/// Stands for [`HANDLER_URL`] under a test clock, which takes all deliveries as webhooks.
const TEST_HANDLER_URL: &str = "test:handler";

/// The subscription with one name in an open store, which need not exist.
pub(in crate::library) struct StoredSubscription<'a> {
    leat: &'a Leat,
    subscriber: &'a Subscriber<'a>,
    basin: ContainerName,
}

impl<'a> StoredSubscription<'a> {
    pub(in crate::library) fn new(leat: &'a Leat, subscriber: &'a Subscriber<'a>) -> Self {
        Self {
            leat,
            subscriber,
            basin: (&subscriber.stream.target.basin).into(),
        }
    }

    pub(super) async fn store(&self, mut wanted: Subscription) -> EventResult<()> {
        use subscriptions::Error::{NotFound, Taken};
        // A test clock passes all deliveries to its handler as webhooks.
        if self.leat.kind() == ProcessKind::Test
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
            let (settings, tuning) = self.check(wanted)?;
            let outcome = match self.find().await? {
                None => {
                    self.create(settings, &tuning, &wanted.options)
                        .boxed()
                        .await
                }
                Some(found) => {
                    let stored = stored_settings(&found.settings);
                    self.subscriber.check_may_change(&stored, wanted)?;
                    self.change(&found, tuning, wanted).boxed().await
                }
            };
            if !matches!(outcome, Err(Taken(_) | NotFound(_))) {
                outcome?;
                self.leat.expect_delivery(self.subscriber.id(), destination);
                return Ok(());
            }
        }
        Err(Error::TransactionConflict(self.subscriber.name.to_string()).into())
    }

    /// Validates the options as the HTTP API does, so that both have the same limits. Returns the settings of a new
    /// subscription, and the tuning that they still lack.
    fn check(&self, wanted: &Subscription) -> EventResult<(Settings, Tuning)> {
        let request = wanted.to_request(self.subscriber.stream.target.name.as_str());
        Ok(api::check_subscription(&request.to_string()).map_err(invalid)?)
    }

    pub(super) async fn delete(&self) -> EventResult<()> {
        if self.find().await?.is_some() {
            let manage = self.leat.service().subscriptions().manage();
            manage
                .unsubscribe(&self.basin, &self.subscriber.name)
                .boxed()
                .await?;
        }
        self.leat.handlers().forget(&self.subscriber.id());
        Ok(())
    }

    /// `None` if the subscription does not exist.
    pub(in crate::library) async fn status(&self) -> EventResult<Option<Status>> {
        let Some(found) = self.find().await? else {
            return Ok(None);
        };
        let manage = self.leat.service().subscriptions().manage();
        Ok(Some(manage.subscription_status(found).boxed().await?))
    }

    /// The URL that this process stores for [`Subscription::to_handler`].
    fn handler_url(&self) -> &'static str {
        if self.leat.kind() == ProcessKind::Test {
            TEST_HANDLER_URL
        } else {
            HANDLER_URL
        }
    }

    /// Loads the subscription for a handler that is being started. Fails if that handler would get no events.
    pub(super) async fn find_for_handler(&self) -> EventResult<Document> {
        let problem = match self.find().await? {
            Some(found) if found.settings.url() == self.handler_url() => return Ok(found),
            Some(_) => "sends to a URL or queue",
            None => "does not exist",
        };
        Err(self.subscriber.differs(&format!(
            "{problem}: call `subscribe` with `Subscription::to_handler` before you start its handler"
        )))
    }

    /// Loads the subscription, unless it has ended with its stream. Fails if it follows another stream.
    async fn find(&self) -> EventResult<Option<Document>> {
        let manage = self.leat.service().subscriptions().manage();
        let found = match manage
            .subscription(&self.basin, &self.subscriber.name)
            .await
        {
            Err(subscriptions::Error::NotFound(_)) => return Ok(None),
            found => found?,
        };
        if manage.has_ended(&found).boxed().await? {
            return Ok(None);
        }
        self.subscriber
            .check_is_own(found.settings.stream.as_deref())
            .await?;
        Ok(Some(found))
    }

    async fn create(
        &self,
        mut settings: Settings,
        tuning: &Tuning,
        options: &Options,
    ) -> subscriptions::Result<()> {
        let service = self.leat.service();
        let subscriptions = service.subscriptions();
        tuning.apply(subscriptions, &mut settings).await?;
        let manage = subscriptions.manage();
        let unindexed = manage
            .stream_to_index(&self.basin, &self.subscriber.name, &settings)
            .boxed()
            .await?;
        if unindexed.is_some() {
            service
                .events()
                .build_index(&self.subscriber.stream.target)
                .boxed()
                .await?;
        }
        let Options {
            position, history, ..
        } = *options;
        manage
            .subscribe(
                &self.basin,
                &self.subscriber.name,
                settings,
                position,
                history,
            )
            .boxed()
            .await?;
        Ok(())
    }

    async fn change(
        &self,
        found: &Document,
        tuning: Tuning,
        wanted: &Subscription,
    ) -> subscriptions::Result<()> {
        if found.progress.is_paused {
            self.subscriber.warn_of_pause();
        }
        let subscriptions = self.leat.service().subscriptions();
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
        let delivers_to_itself = self.leat.delivers_locally() || options.is_for_handler();
        let ends_backoff = delivers_to_itself && found.progress.failures > 0;
        if tuned == *stored && change.url == stored.url && !has_new_query && !ends_backoff {
            return Ok(());
        }
        if tuned.delay_ms == stored.delay_ms {
            change.tuning.delay_ms = Patch::Keep;
        }
        subscriptions
            .manage()
            .change_subscription(found, &change)
            .boxed()
            .await?;
        Ok(())
    }
}

fn stored_settings(settings: &Settings) -> StoredSettings {
    StoredSettings {
        has_url: settings.url.is_some(),
        is_for_handler: settings.is_for_handler(),
        has_timers: settings.has_timers,
        has_event_format: settings.has_event_format,
        group_by_tag: settings.group_by_tag.clone(),
        delay_ms: settings.delay_ms,
        query: settings.to_query(),
    }
}

pub(super) fn public_status(status: Status) -> SubscriptionStatus {
    let progress = status.doc.progress;
    let mut public = SubscriptionStatus::default();
    public.lag = Duration::from_millis(status.lag_ms);
    public.failures = progress.failures;
    public.last_error = progress.last_error.map(|error| error.message);
    public.parked_events = progress.batches.parked.len() as u64;
    public.expired_events = progress.expired_events;
    public.is_paused = progress.is_paused;
    public
}
