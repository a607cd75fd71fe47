//! The sweeper's work on feeds: it collects them, finishes enabling or removing them, and lets old events expire.
//!
//! Streams keep their records until the feed has them, so a feed that nobody reads would hold back all retention. Each
//! sweep therefore collects the feeds that have markers, and continues an interrupted enabling or removal. The feed's
//! own events may be removed only up to a stored checkpoint, because collectors replay the later ones.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt, StreamExt};

use crate::engine::Stream;
use crate::service::context::Context;
use crate::service::error::{Error, Result, durable};
use crate::service::feed::cleanup::Cleanup;
use crate::service::feed::collector::Collector;
use crate::service::feed::markers::{PAGE_KEYS, is_of_feed};
use crate::service::feed::obstacles::Naming;
use crate::service::feed::{Feed, Feeds, has_events_of};
use crate::storage::format::feed::marker::MarkerSubject;
use crate::storage::format::feed::position::{completeness, kept_from};
use crate::storage::format::manifest::Manifest;
use crate::storage::header_fields::feed_role::FeedRole;
use crate::storage::key;
use crate::store::{self, ListQuery, Pages};
use crate::types::error::describe;
use crate::types::id::{Incarnation, random_below};
use crate::types::time::Deadline;

/// Feeds that are swept at the same time.
const FEEDS_AT_ONCE: usize = 4;
/// Longest time for the feeds in a sweep without a deadline.
const SWEEP_MAX: Duration = Duration::from_secs(10 * 60);

#[derive(Clone, Copy)]
pub(crate) struct FeedSweep<'a> {
    pub(super) context: &'a Context,
    pub(super) feeds: &'a Feeds,
}

impl FeedSweep<'_> {
    /// Works on all feeds that have markers, for half of the time at most. Returns the number of failures.
    pub(crate) async fn sweep_feeds(self, deadline: Option<Deadline>) -> store::Result<u64> {
        let deadline =
            Deadline::after(deadline.map_or(SWEEP_MAX, |deadline| deadline.remaining() / 2));
        let mut pages = Pages::new(ListQuery {
            prefix: key::FEED_MARKERS.to_owned(),
            start_after: None,
            limit: PAGE_KEYS,
        });
        let mut ids = Vec::new();
        while let Some(page) = pages.next(self.context.store()).await? {
            let markers = page
                .iter()
                .filter_map(|listed| MarkerSubject::parse(&listed.key));
            ids.extend(markers.map(|(feed_id, _)| feed_id));
            ids.dedup();
            // Only the ids of feeds are needed, so skip the remaining markers of this one.
            if let Some((id, _)) = page.last().and_then(|last| MarkerSubject::parse(&last.key)) {
                pages.skip_past(MarkerSubject::prefix(id) + "z");
            }
        }
        // The order is random, so that a sweep without enough time does not always leave out the
        // same feeds.
        ids.sort_by_cached_key(|_| random_below(u64::MAX));
        let sweep = |id| async move {
            match self.sweep_feed(id, deadline).await {
                // No failure: the pending deletion of the basin will remove its feed.
                Ok(()) | Err(durable::Error::Other(Error::BasinDeletionPending(_))) => 0,
                Err(error) if error.is_outage() && deadline.has_passed() => 0,
                Err(error) => {
                    tracing::error!(feed = %id, error = %describe(&error), "sweeping a feed failed");
                    1
                }
            }
        };
        let failures: Vec<u64> = futures::stream::iter(ids)
            .map(sweep)
            .buffer_unordered(FEEDS_AT_ONCE)
            .collect()
            .await;
        Ok(failures.iter().sum())
    }

    async fn sweep_feed(self, id: Incarnation, deadline: Deadline) -> durable::Result<()> {
        if deadline.has_passed() {
            return Ok(());
        }
        let markers = self.feeds.markers().first_markers(id).await?;
        let Some(named) = self.feeds.markers().feed_of(&markers).await? else {
            return Ok(());
        };
        self.feeds.setup().continue_feed(&named, deadline).await?;
        let feed = self.feeds.open_feed(&named.container).await?;
        let Some(feed) = feed.filter(|feed| feed.id() == id) else {
            return Ok(());
        };
        for marker in markers
            .iter()
            .filter(|marker| is_of_feed(marker) && self.feeds.markers().is_old(marker))
        {
            self.context.store().delete(&marker.key).await?;
        }
        let collected = self.collect(&feed, deadline).await;
        // A client may have removed the feed meanwhile. If the feed is still active, its events are lost.
        if let Err(durable::Error::Other(Error::StreamNotFound(_))) = &collected {
            let active = self.feeds.open_feed(&named.container).await?;
            if active.is_none_or(|active| active.id() != id) {
                return Ok(());
            }
        }
        collected
    }

    /// Collects a feed, and stores its checkpoint. Fails if the feed lacks the changes of a damaged stream.
    async fn collect(self, feed: &Arc<Feed>, deadline: Deadline) -> durable::Result<()> {
        feed.obstacles.retry_all_now();
        let number = feed.collector.next_number();
        let is_needed = || !feed.collector.covers(number) && !deadline.has_passed();
        while is_needed() {
            Collector::step(self.feeds, feed, is_needed)
                .await
                .map_err(|error| error.into_error(Naming::Anonymous))?;
        }
        feed.collector.wait_for_cleanups().await;
        Cleanup::new(self.feeds, feed).save_oldest().boxed().await;
        feed.ledger.write_checkpoint(feed).await?;
        match feed.obstacles.damaged(1).first() {
            Some(obstacle) => Err(obstacle.error(Naming::Anonymous).into()),
            None => Ok(()),
        }
    }

    /// Lets the sweeper remove the records of a stream that no collector needs any more.
    pub(crate) async fn release_from_feed(self, stream: &Stream, found: &Manifest) -> Result<()> {
        let Some(FeedRole::Events { feed: named, .. }) = found.header.feed_role() else {
            return self.feeds.settle_in_feed(stream).await;
        };
        let Some(feed) = self.feeds.current_feed(named).await? else {
            return Ok(());
        };
        self.feeds.catch_up(&feed).await?;
        let end = feed.ledger.write_checkpoint(&feed).await?;
        let released = |now: &Manifest| {
            if !has_events_of(now, named) || kept_from(now) >= end {
                return None;
            }
            let mut next = now.next();
            next.header.set_feed_role(Some(FeedRole::Events {
                feed: named.clone(),
                kept_from: end,
                first_seq_num: feed.link.first_seq_num,
                completeness: completeness(now),
            }));
            Some(next)
        };
        stream
            .update_stored(released)
            .await
            .map(drop)
            .map_err(|error| feed.error(error))
    }
}
