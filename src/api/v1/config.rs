//! The JSON of the configurations of basins and streams (*pure*).
//!
//! A response contains every field, with `null` for unset ones. In a patch, an absent field keeps its value, `null`
//! resets it to the default, and a value sets it. Confusing the first two could reset a retention, and so delete
//! records.

use std::borrow::Cow;

use serde::{Deserialize, Deserializer, Serialize};

use crate::api::http::request::uri::echo;
use crate::api::v1::error::{Error, Result};
use crate::api::v1::mistaken_settings::Configuration;
use crate::api::v1::object::Object;
use crate::types::config::{self, Patch, TimestampingMode};
use crate::types::encryption::Cipher;

/// Configuration of a stream, in requests and responses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StreamConfig {
    storage_class: Option<Cow<'static, str>>,
    retention_policy: Option<Object<RetentionPolicy>>,
    timestamping: Option<Object<Timestamping>>,
    delete_on_empty: Option<Object<DeleteOnEmpty>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum RetentionPolicy {
    /// The age in seconds at which records are deleted.
    Age(u64),
    Infinite(Object<Infinite>),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Infinite {}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Timestamping {
    mode: Option<TimestampingMode>,
    uncapped: Option<bool>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct DeleteOnEmpty {
    #[serde(default)]
    min_age_secs: u64,
}

/// Configuration of a basin, in requests and responses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BasinConfig {
    default_stream_config: Option<Object<StreamConfig>>,
    stream_cipher: Option<Cipher>,
    #[serde(default)]
    create_stream_on_append: bool,
    #[serde(default)]
    create_stream_on_read: bool,
}

/// Changes to the configuration of a stream.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct StreamReconfiguration {
    storage_class: Patch<String>,
    retention_policy: Patch<Object<RetentionPolicy>>,
    timestamping: Patch<Object<TimestampingReconfiguration>>,
    delete_on_empty: Patch<Object<DeleteOnEmptyReconfiguration>>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
struct TimestampingReconfiguration {
    mode: Patch<TimestampingMode>,
    uncapped: Patch<bool>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
struct DeleteOnEmptyReconfiguration {
    min_age_secs: Patch<u64>,
}

/// Changes to the configuration of a basin. The two booleans must not be null.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct BasinReconfiguration {
    default_stream_config: Patch<Object<StreamReconfiguration>>,
    stream_cipher: Patch<Cipher>,
    #[serde(deserialize_with = "not_null")]
    create_stream_on_append: Option<bool>,
    #[serde(deserialize_with = "not_null")]
    create_stream_on_read: Option<bool>,
}

impl Configuration for StreamConfig {
    const PATH: &'static str = "";
}

impl Configuration for StreamReconfiguration {
    const PATH: &'static str = "";
}

impl Configuration for BasinReconfiguration {
    const PATH: &'static str = "default_stream_config.";
}

/// Parses an optional field that must not be null.
fn not_null<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> std::result::Result<Option<bool>, D::Error> {
    bool::deserialize(deserializer).map(Some)
}

fn try_map<T, U>(patch: Patch<T>, convert: impl FnOnce(T) -> Result<U>) -> Result<Patch<U>> {
    Ok(match patch {
        Patch::Keep => Patch::Keep,
        Patch::Clear => Patch::Clear,
        Patch::Set(value) => Patch::Set(convert(value)?),
    })
}

fn storage_class(name: &str) -> Result<config::StorageClass> {
    config::StorageClass::parse(name).ok_or_else(|| {
        Error::invalid(format!(
            "`storage_class` must be `standard` or `express`, got `{}`",
            echo(name)
        ))
    })
}

impl TryFrom<Object<RetentionPolicy>> for config::RetentionPolicy {
    type Error = Error;

    fn try_from(Object(policy): Object<RetentionPolicy>) -> Result<Self> {
        match policy {
            RetentionPolicy::Age(0) => Err(Error::invalid(
                "`retention_policy.age` must be at least 1 second, got 0",
            )),
            RetentionPolicy::Age(secs) => Ok(Self::Age(secs)),
            RetentionPolicy::Infinite(Object(Infinite {})) => Ok(Self::Infinite),
        }
    }
}

impl From<config::RetentionPolicy> for Object<RetentionPolicy> {
    fn from(policy: config::RetentionPolicy) -> Self {
        Self(match policy {
            config::RetentionPolicy::Age(secs) => RetentionPolicy::Age(secs),
            config::RetentionPolicy::Infinite => RetentionPolicy::Infinite(Object(Infinite {})),
        })
    }
}

impl TryFrom<StreamConfig> for config::StreamConfigLayer {
    type Error = Error;

    fn try_from(given: StreamConfig) -> Result<Self> {
        let StreamConfig {
            storage_class: class,
            retention_policy,
            timestamping,
            delete_on_empty,
        } = given;
        let Object(Timestamping { mode, uncapped }) = timestamping.unwrap_or_default();
        Ok(Self {
            storage_class: class.as_deref().map(storage_class).transpose()?,
            retention_policy: retention_policy.map(TryInto::try_into).transpose()?,
            timestamping_mode: mode,
            timestamping_uncapped: uncapped,
            delete_on_empty_min_age_secs: delete_on_empty.map(|Object(given)| given.min_age_secs),
        })
    }
}

impl From<config::StreamConfigLayer> for StreamConfig {
    fn from(layer: config::StreamConfigLayer) -> Self {
        let config::StreamConfigLayer {
            storage_class,
            retention_policy,
            timestamping_mode,
            timestamping_uncapped,
            delete_on_empty_min_age_secs,
        } = layer;
        let timestamping = Timestamping {
            mode: timestamping_mode,
            uncapped: timestamping_uncapped,
        };
        Self {
            storage_class: storage_class.map(|class| Cow::Borrowed(class.as_str())),
            retention_policy: retention_policy.map(Into::into),
            timestamping: (timestamping != Timestamping::default()).then_some(Object(timestamping)),
            delete_on_empty: delete_on_empty_min_age_secs
                .map(|min_age_secs| Object(DeleteOnEmpty { min_age_secs })),
        }
    }
}

impl From<config::StreamConfig> for StreamConfig {
    fn from(resolved: config::StreamConfig) -> Self {
        config::StreamConfigLayer::from(resolved).into()
    }
}

impl TryFrom<BasinConfig> for config::BasinConfig {
    type Error = Error;

    fn try_from(given: BasinConfig) -> Result<Self> {
        let BasinConfig {
            default_stream_config,
            stream_cipher,
            create_stream_on_append,
            create_stream_on_read,
        } = given;
        let Object(default_stream_config) = default_stream_config.unwrap_or_default();
        Ok(Self {
            default_stream_config: default_stream_config.try_into()?,
            stream_cipher,
            create_stream_on_append,
            create_stream_on_read,
        })
    }
}

impl From<config::BasinConfig> for BasinConfig {
    fn from(config: config::BasinConfig) -> Self {
        let config::BasinConfig {
            default_stream_config,
            stream_cipher,
            create_stream_on_append,
            create_stream_on_read,
        } = config;
        let nothing_set = default_stream_config == config::StreamConfigLayer::default();
        Self {
            default_stream_config: (!nothing_set).then(|| Object(default_stream_config.into())),
            stream_cipher,
            create_stream_on_append,
            create_stream_on_read,
        }
    }
}

impl TryFrom<StreamReconfiguration> for config::StreamConfigPatch {
    type Error = Error;

    fn try_from(given: StreamReconfiguration) -> Result<Self> {
        let StreamReconfiguration {
            storage_class: class,
            retention_policy,
            timestamping,
            delete_on_empty,
        } = given;
        let TimestampingReconfiguration { mode, uncapped } = match timestamping {
            Patch::Keep => TimestampingReconfiguration {
                mode: Patch::Keep,
                uncapped: Patch::Keep,
            },
            Patch::Clear => TimestampingReconfiguration {
                mode: Patch::Clear,
                uncapped: Patch::Clear,
            },
            Patch::Set(Object(given)) => given,
        };
        Ok(Self {
            storage_class: try_map(class, |name| storage_class(&name))?,
            retention_policy: try_map(retention_policy, TryInto::try_into)?,
            timestamping_mode: mode,
            timestamping_uncapped: uncapped,
            delete_on_empty_min_age_secs: match delete_on_empty {
                Patch::Keep => Patch::Keep,
                Patch::Clear => Patch::Clear,
                Patch::Set(Object(DeleteOnEmptyReconfiguration { min_age_secs })) => min_age_secs,
            },
        })
    }
}

impl TryFrom<BasinReconfiguration> for config::BasinConfigPatch {
    type Error = Error;

    fn try_from(given: BasinReconfiguration) -> Result<Self> {
        let BasinReconfiguration {
            default_stream_config,
            stream_cipher,
            create_stream_on_append,
            create_stream_on_read,
        } = given;
        Ok(Self {
            default_stream_config: match default_stream_config {
                Patch::Keep => config::StreamConfigPatch::default(),
                Patch::Clear => config::StreamConfigPatch::CLEAR,
                Patch::Set(Object(given)) => given.try_into()?,
            },
            stream_cipher,
            create_stream_on_append,
            create_stream_on_read,
        })
    }
}

#[cfg(test)]
mod tests;
