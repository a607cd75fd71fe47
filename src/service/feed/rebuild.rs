//! Rebuilds a feed from its streams after a restore or loss.
//!
//! The former feed may have had any number of events that are gone. If the new one used their sequence numbers, a reader with a
//! stored position would skip events. So it begins above all of them, where that reader finds its position expired.

use futures::FutureExt;

use crate::service::error::durable::Result;
use crate::service::feed::{Feeds, Linked};
use crate::storage::feed_role::FeedLink;
use crate::types::feed::{FeedConfig, FeedState};
use crate::types::{id::Incarnation, name::ContainerName};

/// No feed gets this many events, on average. The numbers stay exact in JavaScript until the year 2255.
const EVENTS_PER_MS_MAX: u64 = 1_000;

/// Gives a basin or bucket a feed with all that its streams have, if it has none or the `lost` one. Yields its active feed.
/// Each round makes progress, and there is no deadline.
pub(crate) async fn rebuild_feed(
    feeds: &Feeds,
    container: &ContainerName,
    config: &FeedConfig,
    lost: Option<Incarnation>,
) -> Result<FeedLink> {
    loop {
        let (header, _) = feeds.setup().open_header(container).await?;
        match Linked::of(&header) {
            // The sweeper removes its checkpoint and its markers.
            Some(linked) if Some(linked.link.feed.id) == lost => {
                feeds.markers().mark_feed(&linked.link.feed).await?;
            }
            Some(linked) if linked.link.state == FeedState::Active => return Ok(linked.link),
            Some(linked) => {
                feeds.setup().advance_feed(&linked).boxed().await?;
                continue;
            }
            None => {}
        }
        let first_seq_num = feeds.context.now_ms() * EVENTS_PER_MS_MAX;
        feeds
            .setup()
            .begin_enabling(container, header, config.clone(), first_seq_num)
            .boxed()
            .await?;
    }
}
