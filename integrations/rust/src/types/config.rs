//! Configuration of streams and basins, as defined by the S2 API.
//!
//! There are three types for the configuration of a stream:
//!
//! - [`StreamConfig`] has a value for every setting. Each stream stores one.
//! - [`StreamConfigLayer`] has optional settings. Requests and basin defaults are layers. When a stream is created, the
//!   settings missing in the request are taken from the basin, then from the built-in defaults.
//! - [`StreamConfigPatch`] changes single settings of an existing stream or basin.
//!
//! A stream stores the resolved values, so a later change of its basin's defaults does not affect it.

use serde::{Deserialize, Deserializer, Serialize};

use crate::types::encryption::Cipher;

/// Default retention: 7 days.
const RETENTION_AGE_SECS_DEFAULT: u64 = 604_800;

/// Trade-off between cost and latency of a stream. Stored configurations contain the number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum StorageClass {
    /// Lower cost: by default, a commit collects appends for up to 20 ms.
    #[default]
    Standard = 1,
    /// Lower latency: by default, a commit collects appends for up to 2 ms.
    Express = 2,
}

impl StorageClass {
    /// All classes.
    pub const ALL: [Self; 2] = [Self::Standard, Self::Express];

    /// Name in the S2 API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Standard => "standard",
            Self::Express => "express",
        }
    }

    /// Parses the name in the S2 API.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|class| class.as_str() == text)
    }
}

/// How long records are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RetentionPolicy {
    /// This many seconds from the arrival of the record; above 0.
    Age(u64),
    /// Until the stream is trimmed.
    Infinite,
}

impl RetentionPolicy {
    /// Whether records expire sooner than under the other policy.
    #[doc(hidden)]
    pub fn is_shorter_than(self, other: Self) -> bool {
        self.age_secs()
            .is_some_and(|secs| other.age_secs().is_none_or(|other| secs < other))
    }

    /// Age at which records are deleted; `None` if they are kept until trimmed.
    #[must_use]
    pub fn age_secs(self) -> Option<u64> {
        match self {
            Self::Age(secs) => Some(secs),
            Self::Infinite => None,
        }
    }
}

impl Default for RetentionPolicy {
    fn default() -> Self {
        Self::Age(RETENTION_AGE_SECS_DEFAULT)
    }
}

/// Source of record timestamps. JSON contains the name in the S2 API, such as `client-prefer`; stored configurations
/// contain the number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TimestampingMode {
    /// Timestamp sent by the client, or the arrival time if there is none.
    #[default]
    ClientPrefer = 1,
    /// Timestamp sent by the client. Records without one are rejected.
    ClientRequire = 2,
    /// Arrival time.
    Arrival = 3,
}

/// Timestamp settings of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Timestamping {
    /// Source of timestamps.
    pub mode: TimestampingMode,
    /// Whether a client timestamp may be later than the arrival time. Otherwise it is lowered to the arrival time.
    pub uncapped: bool,
}

/// Configuration of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct StreamConfig {
    /// Trade-off between cost and latency.
    pub storage_class: StorageClass,
    /// How long records are kept.
    pub retention_policy: RetentionPolicy,
    /// Timestamp settings.
    pub timestamping: Timestamping,
    /// An empty stream is deleted this many seconds after its last write; 0 disables this.
    pub delete_on_empty_min_age_secs: u64,
}

impl StreamConfig {
    /// Whether records and the stream itself expire at the same time under another configuration.
    #[must_use]
    pub fn expires_like(&self, other: &Self) -> bool {
        self.retention_policy == other.retention_policy
            && self.delete_on_empty_min_age_secs == other.delete_on_empty_min_age_secs
    }
}

/// Optional settings of a stream. `None` uses the value of the next lower layer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct StreamConfigLayer {
    /// See [`StreamConfig::storage_class`].
    pub storage_class: Option<StorageClass>,
    /// See [`StreamConfig::retention_policy`].
    pub retention_policy: Option<RetentionPolicy>,
    /// See [`Timestamping::mode`].
    pub timestamping_mode: Option<TimestampingMode>,
    /// See [`Timestamping::uncapped`].
    pub timestamping_uncapped: Option<bool>,
    /// See [`StreamConfig::delete_on_empty_min_age_secs`].
    pub delete_on_empty_min_age_secs: Option<u64>,
}

impl StreamConfigLayer {
    /// Takes missing settings from `below`.
    #[must_use]
    pub fn merge(self, below: Self) -> Self {
        Self {
            storage_class: self.storage_class.or(below.storage_class),
            retention_policy: self.retention_policy.or(below.retention_policy),
            timestamping_mode: self.timestamping_mode.or(below.timestamping_mode),
            timestamping_uncapped: self.timestamping_uncapped.or(below.timestamping_uncapped),
            delete_on_empty_min_age_secs: self
                .delete_on_empty_min_age_secs
                .or(below.delete_on_empty_min_age_secs),
        }
    }

    /// Sets missing settings to their defaults. The default storage class is an option of the server.
    #[must_use]
    pub fn resolve(self, storage_class: StorageClass) -> StreamConfig {
        StreamConfig {
            storage_class: self.storage_class.unwrap_or(storage_class),
            retention_policy: self.retention_policy.unwrap_or_default(),
            timestamping: Timestamping {
                mode: self.timestamping_mode.unwrap_or_default(),
                uncapped: self.timestamping_uncapped.unwrap_or_default(),
            },
            delete_on_empty_min_age_secs: self.delete_on_empty_min_age_secs.unwrap_or_default(),
        }
    }
}

impl From<StreamConfig> for StreamConfigLayer {
    fn from(config: StreamConfig) -> Self {
        Self {
            storage_class: Some(config.storage_class),
            retention_policy: Some(config.retention_policy),
            timestamping_mode: Some(config.timestamping.mode),
            timestamping_uncapped: Some(config.timestamping.uncapped),
            delete_on_empty_min_age_secs: Some(config.delete_on_empty_min_age_secs),
        }
    }
}

/// Change of one setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Patch<T> {
    /// Keeps the value. The setting is absent in the request.
    #[default]
    Keep,
    /// Removes the value. The setting is `null` in the request.
    Clear,
    /// Sets a new value.
    Set(T),
}

/// Null clears a field, and a value sets it. An absent field has the default, [`Patch::Keep`].
impl<'de, T: Deserialize<'de>> Deserialize<'de> for Patch<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Option::deserialize(deserializer).map(|given| given.map_or(Self::Clear, Self::Set))
    }
}

impl<T> Patch<T> {
    /// Applies the change to the current value.
    #[must_use]
    pub fn apply(self, current: Option<T>) -> Option<T> {
        match self {
            Self::Keep => current,
            Self::Clear => None,
            Self::Set(value) => Some(value),
        }
    }
}

/// Changes of a stream configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamConfigPatch {
    /// See [`StreamConfig::storage_class`].
    pub storage_class: Patch<StorageClass>,
    /// See [`StreamConfig::retention_policy`].
    pub retention_policy: Patch<RetentionPolicy>,
    /// See [`Timestamping::mode`].
    pub timestamping_mode: Patch<TimestampingMode>,
    /// See [`Timestamping::uncapped`].
    pub timestamping_uncapped: Patch<bool>,
    /// See [`StreamConfig::delete_on_empty_min_age_secs`].
    pub delete_on_empty_min_age_secs: Patch<u64>,
}

impl StreamConfigPatch {
    /// Removes every value.
    pub const CLEAR: Self = Self {
        storage_class: Patch::Clear,
        retention_policy: Patch::Clear,
        timestamping_mode: Patch::Clear,
        timestamping_uncapped: Patch::Clear,
        delete_on_empty_min_age_secs: Patch::Clear,
    };

    /// Applies the changes to a layer.
    ///
    /// To change a stream, convert its configuration to a layer, apply the patch, and resolve the result like that of a
    /// new stream. Removed settings then get their default value.
    #[must_use]
    pub fn apply(self, current: StreamConfigLayer) -> StreamConfigLayer {
        StreamConfigLayer {
            storage_class: self.storage_class.apply(current.storage_class),
            retention_policy: self.retention_policy.apply(current.retention_policy),
            timestamping_mode: self.timestamping_mode.apply(current.timestamping_mode),
            timestamping_uncapped: self
                .timestamping_uncapped
                .apply(current.timestamping_uncapped),
            delete_on_empty_min_age_secs: self
                .delete_on_empty_min_age_secs
                .apply(current.delete_on_empty_min_age_secs),
        }
    }
}

/// Configuration of a basin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct BasinConfig {
    /// Defaults for new streams in the basin.
    pub default_stream_config: StreamConfigLayer,
    /// Cipher of new streams in the basin. A stream keeps it for life.
    pub stream_cipher: Option<Cipher>,
    /// Whether an append to a missing stream creates it.
    pub create_stream_on_append: bool,
    /// Whether a read or check-tail of a missing stream creates it.
    pub create_stream_on_read: bool,
}

impl BasinConfig {
    /// Configuration for an event store: records never expire, and the first append creates its stream.
    #[must_use]
    pub fn event_store() -> Self {
        let retention_policy = Some(RetentionPolicy::Infinite);
        let default_stream_config = StreamConfigLayer {
            retention_policy,
            ..StreamConfigLayer::default()
        };
        Self {
            default_stream_config,
            create_stream_on_append: true,
            ..Self::default()
        }
    }

    /// The result of replacing the `current` configuration by this one. An omitted cipher or retention is kept,
    /// because a program that only ensures its basin must not undo what an operator has set to protect data.
    #[doc(hidden)]
    pub fn replacing(mut self, current: Self) -> Self {
        let retention = &mut self.default_stream_config.retention_policy;
        *retention = retention.or(current.default_stream_config.retention_policy);
        self.stream_cipher = self.stream_cipher.or(current.stream_cipher);
        self
    }
}

/// Whether a basin or bucket refuses requests that remove records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protection {
    /// Whether the protection is on.
    pub protected: bool,
    /// Whether records can be erased all the same.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allows_erasure: bool,
}

/// Changes of a basin configuration. `None` keeps a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BasinConfigPatch {
    /// See [`BasinConfig::default_stream_config`].
    pub default_stream_config: StreamConfigPatch,
    /// See [`BasinConfig::stream_cipher`].
    pub stream_cipher: Patch<Cipher>,
    /// See [`BasinConfig::create_stream_on_append`].
    pub create_stream_on_append: Option<bool>,
    /// See [`BasinConfig::create_stream_on_read`].
    pub create_stream_on_read: Option<bool>,
}

impl BasinConfigPatch {
    /// Applies the changes.
    #[must_use]
    pub fn apply(self, current: BasinConfig) -> BasinConfig {
        BasinConfig {
            default_stream_config: self
                .default_stream_config
                .apply(current.default_stream_config),
            stream_cipher: self.stream_cipher.apply(current.stream_cipher),
            create_stream_on_append: self
                .create_stream_on_append
                .unwrap_or(current.create_stream_on_append),
            create_stream_on_read: self
                .create_stream_on_read
                .unwrap_or(current.create_stream_on_read),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_comes_from_the_request_then_the_basin_then_the_default() {
        let request = StreamConfigLayer {
            timestamping_uncapped: Some(true),
            ..Default::default()
        };
        let basin = StreamConfigLayer {
            timestamping_uncapped: Some(false),
            retention_policy: Some(RetentionPolicy::Infinite),
            ..Default::default()
        };
        let resolved = request.merge(basin).resolve(StorageClass::Express);
        assert!(resolved.timestamping.uncapped);
        assert_eq!(resolved.retention_policy, RetentionPolicy::Infinite);
        assert_eq!(resolved.storage_class, StorageClass::Express);
        assert_eq!(resolved.timestamping.mode, TimestampingMode::ClientPrefer);
    }

    #[test]
    fn a_removed_setting_gets_the_value_of_the_basin() {
        let stream = StreamConfig {
            retention_policy: RetentionPolicy::Age(5),
            ..Default::default()
        };
        let patch = StreamConfigPatch {
            retention_policy: Patch::Clear,
            ..Default::default()
        };
        let basin = StreamConfigLayer {
            retention_policy: Some(RetentionPolicy::Age(9)),
            ..Default::default()
        };
        let resolved = patch
            .apply(stream.into())
            .merge(basin)
            .resolve(StorageClass::Standard);
        assert_eq!(resolved.retention_policy, RetentionPolicy::Age(9));
    }
}
