//! The handle of a basin.

use futures::FutureExt;

use crate::library::{Feed, Leat, Stream, invalid, of_basin};
use crate::service::{Result, s2::StreamRef};
use crate::types::config::BasinConfig;
use crate::types::feed::FeedConfig;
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

    /// Creates the basin, or gives an existing one exactly this configuration.
    ///
    /// With the default configuration, records expire after seven days. [`BasinConfig::event_store`] keeps them.
    pub async fn ensure(&self, config: BasinConfig) -> Result<()> {
        self.leat
            .open_service()?
            .ensure_basin(&self.name, config)
            .boxed()
            .await
            .map(drop)
    }

    /// The handle of a stream, which need not exist. Fails only if the name is invalid.
    pub fn stream(&self, name: &str) -> Result<Stream> {
        let name = StreamName::try_from(name).map_err(invalid)?;
        Ok(Stream::new(
            self.leat.clone(),
            StreamRef::new(self.name.clone(), name),
        ))
    }

    /// Enables the feed of the basin, or changes its retention.
    ///
    /// With many streams, it can fail with [`Error::Unavailable`](crate::Error::Unavailable) before it is done. The next call continues.
    pub async fn enable_feed(&self, config: &FeedConfig) -> Result<Feed> {
        let info = self
            .leat
            .open_service()?
            .enable_feed(&(&self.name).into(), config)
            .boxed()
            .await
            .map_err(of_basin)?;
        Ok(Feed::new(self.stream(info.config.name.as_str())?, info))
    }

    /// The feed of the basin, if it has one.
    pub async fn feed(&self) -> Result<Option<Feed>> {
        let info = self
            .leat
            .open_service()?
            .feed(&(&self.name).into())
            .boxed()
            .await
            .map_err(of_basin)?;
        info.map(|info| Ok(Feed::new(self.stream(info.config.name.as_str())?, info)))
            .transpose()
    }

    /// Removes the feed with all its events, and returns whether there was one. It can take several calls, like enabling.
    pub async fn remove_feed(&self) -> Result<bool> {
        self.leat
            .open_service()?
            .remove_feed(&(&self.name).into())
            .boxed()
            .await
            .map_err(of_basin)
    }
}
