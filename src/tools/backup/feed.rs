//! The feed of a basin or bucket in a backup.
//!
//! The events of a feed and its streams are saved at different times, so they do not agree. A restore therefore builds a new feed from the
//! streams, and keeps the saved events as an ordinary stream.

use std::borrow::Cow;

use crate::service::{self, durable};
use crate::storage::feed_role::{FeedLink, FeedRole, former_feed_name};
use crate::storage::format::{backup::Row, manifest::Manifest};
use crate::tools::backup::job::Job;
use crate::tools::backup::restorer::Restorer;
use crate::tools::backup::subscriptions::SavedSubscriptions;
use crate::tools::backup::table::container_in;
use crate::tools::backup::{Error, Mode, Restored, Result};
use crate::tools::walk::Container;
use crate::types::{feed::FeedState, name::ContainerName};

/// A manifest without the progress of its feed. That progress would change the row of the stream, and keep its trimmed records.
pub(super) fn without_progress(version: &Manifest) -> Cow<'_, Manifest> {
    let role = match version.header.feed_role() {
        None => return Cow::Borrowed(version),
        Some(FeedRole::Events { feed, .. }) => Some(FeedRole::Events {
            feed: feed.clone(),
            kept_from: u64::MAX,
            // The row of the basin or bucket has this number.
            first_seq_num: 0,
        }),
        Some(_) => None,
    };
    let mut plain = version.clone();
    plain.header.set_feed_role(role);
    Cow::Owned(plain)
}

/// A feed that is restored after all streams.
pub(super) struct SavedFeed {
    link: FeedLink,
    /// The feed that its basin or bucket had in the store before the restore.
    current: Option<FeedLink>,
    /// Whether the store gets a feed if it has none.
    pub(super) is_wanted: bool,
    /// Whether the saved events are restored as an ordinary stream.
    has_events: bool,
    has_index: bool,
    subscriptions: SavedSubscriptions,
}

impl SavedFeed {
    /// The feed in the row of a basin or bucket. `current` is its record in the store.
    pub(super) fn of(
        name: &ContainerName,
        row: &Row,
        current: Option<&Container>,
    ) -> Result<Option<Self>> {
        let link_of = |record: &Container| {
            record
                .header()
                .feed_link()
                .filter(|link| link.state != FeedState::Removing)
                .cloned()
        };
        let saved = container_in(row, name)?;
        let current = current.and_then(link_of);
        Ok(link_of(&saved).map(|link| Self {
            link,
            current,
            is_wanted: true,
            has_events: false,
            has_index: false,
            subscriptions: SavedSubscriptions::of_feed(name, row),
        }))
    }

    /// Makes an ordinary stream of saved events. `None` if there is nothing to restore.
    pub(super) fn keep_events(&mut self, mut job: Job) -> Option<Job> {
        if *job.saved.header.feed_role()?.feed() != self.link.feed {
            return None;
        }
        self.is_wanted = true;
        self.has_index = job.saved.header.event_index().is_some();
        self.link.config.retention_policy = Some(job.saved.config.retention_policy);
        self.has_events = !self.exists() && job.saved.first_held() < job.saved.log.next_seq_num;
        job.saved.header.set_feed_role(None);
        if let Some(identity) = &mut job.identity {
            identity.name = former_feed_name(self.link.feed.id);
        }
        self.has_events.then_some(job)
    }

    /// Whether the store still has the very feed that was saved.
    fn exists(&self) -> bool {
        self.current
            .as_ref()
            .is_some_and(|current| current.feed == self.link.feed)
    }

    /// Builds the feed, unless the store has one, and then its subscriptions.
    pub(super) async fn restore(&self, restorer: &Restorer, report: &mut Restored) -> Result<()> {
        let container = &self.link.feed.container;
        let mut current = self.current.clone();
        if !self.is_wanted {
            if current.is_none() {
                let name = &self.link.config.name;
                report.changed_feeds.add(format!(
                    "{container}: it has no feed; restore the stream {name:?} to get one"
                ));
            }
            return Ok(());
        }
        if restorer.mode == Mode::Apply {
            let feeds = restorer.target.feeds();
            match Box::pin(feeds.rebuild(container, &self.link.config, None)).await {
                Err(durable::Error::Other(
                    why @ (service::Error::AlreadyExists { .. } | service::Error::Storage { .. }),
                )) => {
                    let why = why.to_string().escape_debug().to_string();
                    report.problems.add(format!(
                        "{container}: its feed is not restored, because {why}"
                    ));
                    return Ok(());
                }
                rebuilt => current = Some(rebuilt.map_err(|error| Error::Creation(error.into()))?),
            }
            if self.has_index && current.as_ref().is_some_and(FeedLink::is_rebuilt) {
                let started = feeds.start_index(container).await;
                started.map_err(|error| Error::Creation(durable::Error::from(error).into()))?;
            }
        }
        report.feeds += u64::from(self.current.is_none());
        if !self.exists() {
            report.changed_feeds.add(self.describe(current.as_ref()));
        }
        // The saved positions of subscriptions mean nothing in another feed, so there the subscriptions begin at the first event.
        let position = current
            .as_ref()
            .filter(|link| link.feed != self.link.feed)
            .map(|link| link.first_seq_num);
        self.subscriptions
            .restore(restorer, current.map(|link| link.feed.id), position, report)
            .await
    }

    /// Tells the operator what has become of the saved feed.
    fn describe(&self, current: Option<&FeedLink>) -> String {
        let how = match current {
            None => "its feed is built again from the streams".to_owned(),
            Some(link) if link.is_rebuilt() => {
                format!(
                    "its feed is built again from the streams, and begins at {}",
                    link.first_seq_num
                )
            }
            Some(_) => {
                "it has got another feed, in which earlier positions mean other events".to_owned()
            }
        };
        let name = former_feed_name(self.link.feed.id);
        let events = if self.has_events {
            format!("; the stream {name:?} has the saved events")
        } else {
            String::new()
        };
        format!("{}: {how}{events}", self.link.feed.container)
    }
}
