//! The library's handle of a basin, which creates the basin and leads to its streams and its feed.
//!
//! A handle is only a name, so a missing basin is noticed by the first call that uses it. Note that [`Basin::ensure`]
//! replaces the whole configuration of an existing basin.

use futures::FutureExt;
use leat_events::{Result, Stream, library::invalid};

use crate::library::{Feed, Leat, errors::of_basin};
use crate::service::s2::StreamRef;
use crate::types::config::BasinConfig;
use crate::types::feed::{FeedConfig, FeedInfo};
use crate::types::name::{BasinName, StreamName};

/// A basin: a group of streams with common defaults.
#[derive(Clone, Debug)]
pub struct Basin {
    leat: Leat,
    name: BasinName,
}

impl Basin {
    pub(super) fn new(leat: Leat, name: BasinName) -> Self {
        Self { leat, name }
    }

    /// Creates the basin, or gives an existing one this configuration. If `config` has no cipher or no retention, the basin
    /// keeps its own.
    ///
    /// In a new basin with the default configuration, records expire after seven days. [`BasinConfig::event_store`] keeps them.
    pub async fn ensure(&self, config: BasinConfig) -> Result<()> {
        let service = self.leat.open_service()?;
        service
            .basins()
            .ensure_basin(&self.name, config)
            .boxed()
            .await?;
        Ok(())
    }

    /// The handle of a stream, which need not exist. Fails only if the name is invalid.
    pub fn stream(&self, name: &str) -> Result<Stream> {
        let name = StreamName::try_from(name).map_err(invalid)?;
        let target = StreamRef::new(self.name.clone(), name);
        Ok(self.leat.stream(target))
    }

    /// Enables the feed of the basin, or changes its retention. A new feed needs a `retention_policy`, unless the basin has a default retention.
    ///
    /// If the basin has streams, a new feed also needs [`FeedConfig::history`], which cannot change later.
    ///
    /// With many streams, it can fail with [`Error::Unavailable`](crate::Error::Unavailable) before it is done. The next call continues.
    pub async fn enable_feed(&self, config: &FeedConfig) -> Result<Feed> {
        let service = self.leat.open_service()?;
        let basin = (&self.name).into();
        let info = service
            .feeds()
            .setup()
            .enable_feed(&basin, config)
            .boxed()
            .await;
        self.feed_of(info.map_err(of_basin)?)
    }

    /// The feed of the basin, if it has one.
    pub async fn feed(&self) -> Result<Option<Feed>> {
        let service = self.leat.open_service()?;
        let basin = (&self.name).into();
        let info = service
            .feeds()
            .setup()
            .feed(&basin)
            .boxed()
            .await
            .map_err(of_basin)?;
        info.map(|info| self.feed_of(info)).transpose()
    }

    /// Removes the feed with all its events, and returns whether there was one. It can take several calls, like enabling.
    pub async fn remove_feed(&self) -> Result<bool> {
        let service = self.leat.open_service()?;
        let basin = (&self.name).into();
        service
            .feeds()
            .setup()
            .remove_feed(&basin)
            .boxed()
            .await
            .map_err(of_basin)
    }

    fn feed_of(&self, info: FeedInfo) -> Result<Feed> {
        let stream = self.stream(info.config.name.as_str())?;
        Ok(Feed::new(self.leat.clone(), stream, info))
    }
}
