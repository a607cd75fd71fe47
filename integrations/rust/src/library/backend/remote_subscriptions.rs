//! Stores the subscriptions of a connected stream with the HTTP API. The server validates the settings.

use serde_json::{Map, Value, json};

use crate::client::{RemoteStream, RemoteSubscription, ShownSubscription};
use crate::library::backend::{error_of, needs_store};
use crate::library::error::Error;
use crate::library::event_error::EventResult;
use crate::library::subscription::{
    ATTEMPTS_MAX, StoredSettings, Subscriber, Subscription, When, is_same_query,
};
use crate::types::subscription::HANDLER_URL;

impl Subscriber<'_> {
    pub(super) async fn store_remotely(
        &self,
        remote: &RemoteStream,
        wanted: &Subscription,
    ) -> EventResult<()> {
        if wanted.options.is_for_handler() {
            return Err(needs_store("Subscription::to_handler").into());
        }
        let stream = remote.name.as_str();
        let subscription = RemoteSubscription::new(remote, &self.name);
        for _ in 0..ATTEMPTS_MAX {
            let outcome = match self.find_remotely(remote).await? {
                None => subscription.create(wanted.to_request(stream)).await,
                Some(found) => {
                    self.check_may_change_remotely(&found, wanted)?;
                    let changes = changes_to(&found, wanted);
                    if changes.is_empty() {
                        return Ok(());
                    }
                    subscription.change(changes.into()).await
                }
            };
            // Another process can create or delete the subscription between the two requests.
            let is_race = outcome.as_ref().is_err_and(|failure| {
                matches!(
                    failure.code(),
                    "resource_already_exists" | "subscription_not_found"
                )
            });
            if !is_race {
                return outcome.map_err(error_of(remote));
            }
        }
        Err(Error::TransactionConflict(self.name.to_string()).into())
    }

    pub(super) async fn delete_remotely(&self, remote: &RemoteStream) -> EventResult<()> {
        if self.find_remotely(remote).await?.is_none() {
            return Ok(());
        }
        let deleted = RemoteSubscription::new(remote, &self.name).delete().await;
        deleted.map_err(error_of(remote))
    }

    /// Loads the subscription. Fails if it follows another stream.
    pub(super) async fn find_remotely(
        &self,
        remote: &RemoteStream,
    ) -> EventResult<Option<ShownSubscription>> {
        let found = RemoteSubscription::new(remote, &self.name).find().await;
        let found = found.map_err(error_of(remote))?;
        if let Some(found) = &found {
            self.check_is_own(found.setting("stream").as_str()).await?;
        }
        Ok(found)
    }

    fn check_may_change_remotely(
        &self,
        found: &ShownSubscription,
        wanted: &Subscription,
    ) -> EventResult<()> {
        let stored = StoredSettings {
            has_url: found.setting("url").is_string(),
            is_for_handler: found.setting("url") == HANDLER_URL,
            has_timers: found.setting("when") == "due",
            has_event_format: found.setting("format") == "events",
            group_by_tag: found.setting("group_by_tag").as_str().map(str::to_owned),
            delay_ms: found.setting("delay_ms").as_u64(),
            query: found.query.clone(),
        };
        self.check_may_change(&stored, wanted)?;
        // A switch from a handler to a queue may add this setting, but the API cannot change it.
        if stored.group_by_tag != wanted.options.group_by_tag {
            return Err(needs_store("Subscription::group_by_tag").into());
        }
        if found.is_paused() {
            self.warn_of_pause();
        }
        Ok(())
    }
}

/// The given settings that differ from the stored ones. The API hides the values of headers, so any header differs.
fn changes_to(found: &ShownSubscription, wanted: &Subscription) -> Map<String, Value> {
    let Subscription { query, options } = wanted;
    // The API shows the URL of a queue that was given by its name.
    let queue_url = found.setting("queue").as_str().unwrap_or_default();
    let queue = options
        .queue
        .as_ref()
        .filter(|name| !queue_url.ends_with(&format!("/{name}")));
    let stored_delay_ms = found.setting("delay_ms").as_u64().unwrap_or(0);
    let delay_ms = options
        .delay_ms
        .filter(|delay_ms| *delay_ms != stored_delay_ms);
    let has_headers = *found.setting("header_names") != json!([]);
    let headers = options
        .headers
        .as_ref()
        .filter(|headers| has_headers || !headers.is_empty());
    let query = (!is_same_query(&found.query, query)).then_some(query);
    // The API also shows `arrival` for a subscription that has not chosen it.
    let may_stop = query.is_some() || *found.setting("stops_at_timers") == true;
    let when = options
        .when
        .filter(|when| *when == When::Arrival && may_stop);
    let given = [
        ("url", json!(options.url)),
        ("queue", json!(queue)),
        ("query", json!(query)),
        ("delay_ms", json!(delay_ms)),
        ("timeout_ms", json!(options.timeout_ms)),
        ("park_after", json!(options.park_after)),
        ("batch_events", json!(options.batch_events)),
        ("batch_bytes", json!(options.batch_bytes)),
        ("headers", json!(headers)),
    ];
    given
        .into_iter()
        .filter(|(name, value)| !value.is_null() && value != found.setting(name))
        .chain(when.map(|when| ("when", json!(when))))
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}
