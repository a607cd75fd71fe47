//! Collects the feeds that have obstacles again, so that the metric of an obstacle follows its cause.
//!
//! Only a collection finds out that an obstacle has ended, and usually only a reader or a sweep makes one. If the last
//! reader left during an outage, or another process collected a stream after its repair, this process would report the
//! obstacle for ever. So a server repeats the collections of such feeds on its own. A feed without obstacles costs no
//! request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;

use crate::runtime::priority::Priority;
use crate::service::feed::{FEEDS_CACHED_MAX, Feed, Feeds};
use crate::types::id::Incarnation;

/// Pause between two rounds. It is well below the five minutes after which an obstacle raises its alert.
const PAUSE: Duration = Duration::from_secs(60);
/// Feeds that are collected at the same time.
const FEEDS_AT_ONCE: usize = 16;
/// Largest number of feeds that stay in memory because of their obstacles.
const FEEDS_MAX: usize = 4 * FEEDS_CACHED_MAX;

/// The feeds that have obstacles. They are kept here, because the cache of feeds would drop an obstacle with its feed.
#[derive(Debug, Default)]
pub(super) struct ObstructedFeeds(Mutex<BTreeMap<Incarnation, Arc<Feed>>>);

impl ObstructedFeeds {
    /// Adds or removes a feed after its obstacles may have changed.
    pub(super) fn update(&self, feed: &Arc<Feed>) {
        let mut feeds = self.0.lock();
        if feed.obstacles.is_empty() {
            feeds.remove(&feed.id());
        } else if feeds.len() < FEEDS_MAX {
            feeds.insert(feed.id(), feed.clone());
        }
    }

    pub(super) fn get(&self, id: Incarnation) -> Option<Arc<Feed>> {
        self.0.lock().get(&id).cloned()
    }
}

/// Collects the feeds that have obstacles once a minute. Never completes.
pub(crate) async fn recheck_obstacles(feeds: Feeds) {
    loop {
        tokio::time::sleep(PAUSE).await;
        let obstructed: Vec<_> = feeds.obstructed.0.lock().values().cloned().collect();
        let round = futures::stream::iter(obstructed)
            .for_each_concurrent(FEEDS_AT_ONCE, |feed| recheck(&feeds, feed).boxed());
        Priority::Background.scope(round).await;
    }
}

async fn recheck(feeds: &Feeds, feed: Arc<Feed>) {
    match feeds.open_feed(feed.container()).await {
        Ok(Some(active)) if active.id() == feed.id() => {
            // The collection notes each obstacle that it meets, so its error adds nothing.
            let _ = feeds.catch_up_within(&feed, PAUSE).await;
        }
        // The feed has ended.
        Ok(_) => {
            feed.obstacles.clear();
            feeds.obstructed.update(&feed);
        }
        // The store still fails, so the obstacles stay.
        Err(_) => {}
    }
}
