//! Creates what a stream or feed of events needs, in the store of this process.

use async_trait::async_trait;
use futures::FutureExt;
use leat_events::library::event_error::{EventError, EventResult};
use leat_events::{Error, Result, library::invalid};

use crate::client::{FeedSteps, FoundBasin, FoundFeed};
use crate::library::{embedded::pages::ServicePages, errors::of_basin};
use crate::service::{Service, ServiceError, s2::StreamRef};
use crate::types::config::{BasinConfig, RetentionPolicy};
use crate::types::error::Invalid;
use crate::types::event::EventRead;
use crate::types::feed::{FeedConfig, FeedInfo};

/// The setup of one stream with the service.
pub(super) struct Setup<'a> {
    pub(super) service: &'a Service,
    pub(super) target: &'a StreamRef,
}

impl Setup<'_> {
    /// Creates what is missing, and returns the age in seconds at which the stream deletes events.
    pub(super) async fn create_basin_and_stream(&self) -> Result<Option<u64>> {
        let StreamRef { basin, name, .. } = self.target;
        self.create_basin().await?;
        let forever = BasinConfig::event_store().default_stream_config;
        let streams = self.service.streams();
        let created = streams.create_stream(basin, name, forever, None);
        unless_existing(created.boxed().await)?;
        self.retention_secs().await
    }

    pub(super) async fn find_feed(&self) -> Result<Option<FoundFeed>> {
        let basin = (&self.target.basin).into();
        let info = self.service.feeds().setup().feed(&basin).boxed().await;
        Ok(info.map_err(of_basin)?.as_ref().map(found_feed))
    }

    async fn create_basin(&self) -> Result<()> {
        let basins = self.service.basins();
        let created = basins.create_basin(&self.target.basin, BasinConfig::event_store(), None);
        unless_existing(created.boxed().await)
    }

    async fn retention_secs(&self) -> Result<Option<u64>> {
        let StreamRef { basin, name, .. } = self.target;
        let streams = self.service.streams();
        let config = streams.stream_config(basin, name).boxed().await?;
        Ok(config.retention_policy.age_secs())
    }
}

#[async_trait]
impl FeedSteps for Setup<'_> {
    type Error = EventError;

    fn refusal(why: Invalid) -> EventError {
        invalid(why).into()
    }

    async fn find_feed_or_create_basin(&self) -> EventResult<Option<FoundFeed>> {
        match self.find_feed().await {
            Err(Error::BasinNotFound(_)) => Ok(self.create_basin().await.map(|()| None)?),
            found => Ok(found?),
        }
    }

    async fn has_stream(&self) -> EventResult<bool> {
        match self.retention_secs().await {
            Ok(_) => Ok(true),
            Err(Error::StreamNotFound(_)) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    async fn enable_feed(&self, begun: Option<FoundFeed>) -> EventResult<FoundFeed> {
        let mut config = FeedConfig::default();
        if let Some(begun) = begun {
            config.history = Some(begun.has_history);
            config.bodies = begun.has_bodies;
        } else {
            config.history = Some(true);
            config.retention_policy = Some(RetentionPolicy::Infinite);
        }
        let basin = (&self.target.basin).into();
        let enabled = self.service.feeds().setup().enable_feed(&basin, &config);
        Ok(found_feed(&enabled.boxed().await.map_err(of_basin)?))
    }

    async fn load_basin(&self) -> EventResult<FoundBasin> {
        let basins = self.service.basins();
        let config = basins.basin_config(&self.target.basin).boxed().await?;
        let retention = config.default_stream_config.retention_policy;
        Ok(FoundBasin {
            creates_on_append: config.create_stream_on_append,
            retention_secs: retention.and_then(RetentionPolicy::age_secs),
        })
    }

    async fn ensure_index(&self) -> EventResult<()> {
        let nothing = EventRead::default().before(0);
        let mut reader = ServicePages::open(self.service, self.target, nothing).await?;
        // Only an indexed stream has an edition.
        if reader.load_page(1).await??.edition.is_none() {
            let events = self.service.events();
            events.build_index(self.target).boxed().await?;
        }
        Ok(())
    }
}

fn found_feed(FeedInfo { config, state, .. }: &FeedInfo) -> FoundFeed {
    FoundFeed {
        name: config.name.to_string(),
        state: *state,
        has_history: config.has_history(),
        has_bodies: config.bodies,
        retention_secs: config.retention_policy.and_then(RetentionPolicy::age_secs),
    }
}

fn unless_existing<T>(created: std::result::Result<T, ServiceError>) -> Result<()> {
    match created {
        Ok(_) | Err(ServiceError::AlreadyExists { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
