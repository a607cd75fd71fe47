//! Creates a basin with an indexed feed, as far as they are missing, and warns about settings that differ.
//!
//! Each step reads first. So the setup changes nothing that an operator has chosen, a complete one costs no write, and
//! the next call finishes an interrupted one. The library runs the same steps on a store of its own.

use async_trait::async_trait;

use crate::types::error::Invalid;
use crate::types::feed::FeedState;
use crate::types::name::BasinName;

/// The default name of a feed. An ordinary stream can have it too, and a feed can have another.
pub const FEED_NAME: &str = "$all";

/// The settings and the state of a basin's feed.
pub struct FoundFeed {
    /// The name of the feed's stream.
    pub name: String,
    /// Whether the feed is complete, or still being enabled or removed.
    pub state: FeedState,
    /// Whether the feed has the records from before it was enabled.
    pub has_history: bool,
    /// Whether the feed copies the bodies of records.
    pub has_bodies: bool,
    /// The age at which the feed deletes events; `None` if it keeps them.
    pub retention_secs: Option<u64>,
}

/// How a basin treats new streams.
pub struct FoundBasin {
    /// Whether the first append creates its stream.
    pub creates_on_append: bool,
    /// The default retention; `None` if it is infinite or not set.
    pub retention_secs: Option<u64>,
}

/// The steps of [`set_up_feed`], on the stream [`FEED_NAME`] of one basin.
#[async_trait]
pub trait FeedSteps: Sync {
    /// The error of a step.
    type Error: Send;

    /// The error for an existing stream or feed that is in the way.
    fn refusal(why: Invalid) -> Self::Error;
    /// Loads the feed. If the basin is missing, creates one for events.
    async fn find_feed_or_create_basin(&self) -> Result<Option<FoundFeed>, Self::Error>;
    /// Whether a stream has the name of the feed.
    async fn has_stream(&self) -> Result<bool, Self::Error>;
    /// Finishes a feed that has `begun`, or else enables one with history and infinite retention.
    async fn enable_feed(&self, begun: Option<FoundFeed>) -> Result<FoundFeed, Self::Error>;
    /// Loads the settings of the basin.
    async fn load_basin(&self) -> Result<FoundBasin, Self::Error>;
    /// Starts an event index, unless the feed has one.
    async fn ensure_index(&self) -> Result<(), Self::Error>;
}

/// Fails without a change if an ordinary stream or a feed with another name is in the way.
pub async fn set_up_feed<S: FeedSteps>(steps: &S, basin: &BasinName) -> Result<(), S::Error> {
    let mut found = steps.find_feed_or_create_basin().await?;
    if found.is_none() && steps.has_stream().await? {
        // Another process may just have enabled the feed.
        found = steps.find_feed_or_create_basin().await?;
        if found.is_none() {
            return Err(S::refusal(ordinary_stream(basin)));
        }
    }
    let feed = match found.filter(|feed| feed.state != FeedState::Removing) {
        Some(FoundFeed { name, .. }) if name != FEED_NAME => {
            return Err(S::refusal(Invalid(format!(
                "the feed of the basin `{basin}` is named `{name}`, so `set_up` cannot create `$all`: open that name instead"
            ))));
        }
        Some(feed) if feed.state == FeedState::Active => feed,
        begun => steps.enable_feed(begun).await?,
    };
    feed.warn_of_differences(basin);
    steps.load_basin().await?.warn_of_differences(basin);
    steps.ensure_index().await
}

pub(super) fn ordinary_stream(basin: &BasinName) -> Invalid {
    Invalid(format!(
        "`$all` is an ordinary stream of the basin `{basin}`, so `set_up` cannot enable the feed: \
         to get the events of all streams, delete that stream, and call `set_up` again"
    ))
}

impl FoundFeed {
    fn warn_of_differences(&self, basin: &BasinName) {
        if let Some(seconds) = self.retention_secs {
            tracing::warn!(%basin, "the feed deletes events after {seconds} seconds: give it an infinite `retention_policy`");
        }
        if !self.has_history {
            tracing::warn!(%basin, "the feed was enabled without history, so it lacks the events from before that: to get them, remove the feed, and call `set_up` again");
        }
        if !self.has_bodies {
            tracing::warn!(%basin, "the feed was enabled without bodies, so its events have no data: to get it, remove the feed, and call `set_up` again");
        }
    }
}

impl FoundBasin {
    fn warn_of_differences(&self, basin: &BasinName) {
        if !self.creates_on_append {
            tracing::warn!(%basin, "the basin does not create streams on append: set its `create_stream_on_append`, or call `set_up` for each stream");
        }
        if let Some(seconds) = self.retention_secs {
            tracing::warn!(%basin, "new streams of the basin delete events after {seconds} seconds: give its `default_stream_config` an infinite `retention_policy`");
        }
    }
}
