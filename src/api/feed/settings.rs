//! The JSON of a feed's settings, in requests and responses (*pure*).
//!
//! Omitted fields keep their current values. Unknown fields are refused, because a misspelled `bodies` could make the
//! feed copy records that must not be copied.

use serde::{Deserialize, Serialize};

use crate::api::v1::error::{Code, Error, Result};
use crate::api::v1::{config::RetentionPolicy, object::Object};
use crate::types::feed::{FeedConfig, FeedInfo, FeedState};
use crate::types::name::StreamName;

/// The body of a request that enables or changes a feed.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FeedSettings {
    name: Option<String>,
    bodies: Option<bool>,
    history: Option<bool>,
    retention_policy: Option<Object<RetentionPolicy>>,
}

/// The body of a response: a feed's settings, state and incarnation.
#[derive(Debug, Serialize)]
pub(crate) struct Feed {
    #[serde(flatten)]
    settings: FeedSettings,
    state: &'static str,
    incarnation: String,
}

impl FeedSettings {
    /// The configuration that results from these settings, with `base` for those that are omitted.
    pub(crate) fn over(self, base: FeedConfig) -> Result<FeedConfig> {
        let name = self.name.as_deref().map(StreamName::try_from).transpose();
        Ok(FeedConfig {
            name: name
                .map_err(|why| Error::new(Code::BadJson, format!("`name`: {why}")))?
                .unwrap_or(base.name),
            bodies: self.bodies.unwrap_or(base.bodies),
            history: self.history.or(base.history),
            retention_policy: self
                .retention_policy
                .map(TryInto::try_into)
                .transpose()?
                .or(base.retention_policy),
        })
    }
}

impl From<&FeedInfo> for Feed {
    fn from(
        FeedInfo {
            config,
            state,
            incarnation,
            ..
        }: &FeedInfo,
    ) -> Self {
        Self {
            settings: FeedSettings {
                name: Some(config.name.to_string()),
                bodies: Some(config.bodies),
                history: config.history,
                retention_policy: config.retention_policy.map(Into::into),
            },
            state: match state {
                FeedState::Enabling => "enabling",
                FeedState::Active => "active",
                FeedState::Removing => "removing",
            },
            incarnation: incarnation.to_string(),
        }
    }
}
