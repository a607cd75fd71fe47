//! Rebuilds a feed after a restore or loss.
//!
//! The former feed may have had any number of events that are gone. If the new one used their sequence numbers, a reader with a
//! stored position would skip events. So it begins above all of them, where that reader finds its position expired.

use futures::FutureExt;

use crate::service::error::{Error, durable::Result};
use crate::service::feed::enable::Beginning;
use crate::service::feed::refill::{FormerFeed, refill};
use crate::service::feed::{Feeds, LinkedFeed};
use crate::storage::header_fields::feed_role::{EVENTS_PER_MS_MAX, FeedLink};
use crate::types::feed::{FeedConfig, FeedState};
use crate::types::{id::Incarnation, name::ContainerName};

/// Rounds that may find a feed unchanged. The creation of the stream for its events takes a few.
const IDLE_ROUNDS_MAX: usize = 32;

/// The feed that a new one replaces.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Predecessor<'a> {
    /// A backup has the former feed. The new feed begins with its events.
    Saved(&'a FormerFeed),
    /// The former events are not restored. The new feed has only what its streams have, and is incomplete.
    Absent,
    /// The feed with this id has lost its events, although its basin or bucket still names it.
    Lost(Incarnation),
}

/// Creates a feed for a basin or bucket that has none, or still names the lost one. Returns the active feed. There is
/// no deadline, because a container can have any number of streams, but it fails if its rounds make no progress.
pub(crate) async fn rebuild_feed(
    feeds: &Feeds,
    container: &ContainerName,
    config: &FeedConfig,
    predecessor: Predecessor<'_>,
) -> Result<FeedLink> {
    let (former, lost) = match predecessor {
        Predecessor::Saved(former) => (Some(former), None),
        Predecessor::Absent => (None, None),
        Predecessor::Lost(id) => (None, Some(id)),
    };
    let mut previous = None;
    let mut idle_rounds = 0;
    loop {
        let (header, _) = feeds.setup().open_header(container).await?;
        let link = header.feed_link().cloned();
        idle_rounds = if link == previous { idle_rounds + 1 } else { 0 };
        previous = link;
        if idle_rounds > IDLE_ROUNDS_MAX {
            return Err(Error::Unfinished(format!(
                "the feed of {container} could not be created in {IDLE_ROUNDS_MAX} attempts: run `leat inspect --verify`"
            ))
            .into());
        }
        match LinkedFeed::of(&header) {
            // The lost feed is replaced below. A marker lets the sweeper remove its checkpoint and its other markers.
            Some(linked) if Some(linked.link.feed.id) == lost => {
                feeds.markers().mark_feed(&linked.link.feed).await?;
            }
            Some(linked) if linked.link.state == FeedState::Active => return Ok(linked.link),
            Some(linked) if linked.link.is_being_restored() => {
                feeds.setup().give_up(&linked).boxed().await?;
                continue;
            }
            Some(linked) => {
                feeds.setup().advance_feed(&linked).boxed().await?;
                continue;
            }
            None => {}
        }
        let beginning = Beginning {
            first_seq_num: feeds.context.now_ms() * EVENTS_PER_MS_MAX,
            has_saved_events: former.is_some(),
        };
        let enabling = feeds
            .setup()
            .begin_enabling(container, header, config.clone(), beginning)
            .boxed()
            .await?;
        if let Some(former) = former
            && let Some(linked) = enabling.begun
        {
            refill(feeds, &linked, former).boxed().await?;
        }
    }
}
