//! A receiver inside this process, which senders call without a network.
//!
//! A subscription whose URL is [`HANDLER_URL`](crate::service::subscriptions::HANDLER_URL) names no address, so any process that has a reaction
//! for it may take its lease. Each [`LocalHandler`] gets a scheduler of its own, whose senders serve only its
//! subscriptions. All other senders leave those alone. See "Handlers in the process" in `docs/design/subscriptions.md`.

use std::{fmt, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::watch;

use crate::service::lifecycle::container::Containers;
use crate::service::subscriptions::error::Result;
use crate::service::subscriptions::receivers::webhooks::Answer;
use crate::storage::format::subscription::{Entry, Subscription};
use crate::storage::key::stream_hash;
use crate::storage::{format::basin::BasinRecord, key::StreamKind};
use crate::types::id::{Incarnation, StreamHash};
use crate::types::name::{BasinName, StreamName};
use crate::types::{query::Query, subscription::SubscriptionName};

/// The application's code for the batches of a [`LocalHandler`].
#[async_trait]
pub(crate) trait Reactions: fmt::Debug + Send + Sync {
    /// Takes the body of a webhook request, and responds as a webhook would. `attempt` counts the deliveries of the
    /// first event.
    async fn react(&self, body: Bytes, timeout: Duration, attempt: u32) -> Answer;

    /// The query of this process's last successful `subscribe` under that name, if any.
    fn subscribed_query(&self, name: &SubscriptionName) -> Option<Query>;
}

/// The reactions of this process for some subscriptions of one stream or feed.
#[derive(Debug)]
pub(crate) struct LocalHandler {
    pub(crate) basin: BasinName,
    pub(crate) stream: StreamName,
    pub(crate) names: Vec<SubscriptionName>,
    /// Time between two checks for the events and leases of other processes.
    pub(crate) poll_interval: Duration,
    /// Becomes `true` when no further attempt may begin. It is dropped after the last outcome is stored.
    pub(crate) stop: watch::Receiver<bool>,
    pub(crate) reactions: Box<dyn Reactions>,
}

impl LocalHandler {
    /// The hash that the handler's stream has in this incarnation of a basin.
    pub(crate) fn stream_in(&self, basin: Incarnation) -> StreamHash {
        stream_hash(StreamKind::S2, basin, self.stream.as_str())
    }

    /// The hash that the handler's stream has now. It changes when the basin is restored or created again.
    pub(crate) async fn find_stream(&self, containers: &Containers) -> Result<Option<StreamHash>> {
        let basin = containers.load_existing::<BasinRecord>(&self.basin).await?;
        Ok(basin.map(|basin| self.stream_in(basin.header.incarnation)))
    }

    /// Warns about each of the handler's subscriptions that is not among the existing ones.
    pub(crate) fn warn_of_missing(&self, existing: &[Entry]) {
        for name in &self.names {
            if !existing.iter().any(|entry| entry.name == *name) {
                tracing::warn!(
                    container = %self.basin,
                    subscription = %name,
                    "the started handler gets no events, because its subscription or stream was deleted: subscribe with `to_handler` again"
                );
            }
        }
    }

    /// The query that this process has subscribed with, if the stored one differs. The handler must get no event outside it.
    pub(crate) fn differing_query(&self, doc: &Subscription) -> Option<Query> {
        let own = self.reactions.subscribed_query(&doc.name);
        own.filter(|own| *own != doc.settings.to_query())
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.stop.borrow()
    }
}
