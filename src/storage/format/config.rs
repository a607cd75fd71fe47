//! Stored form of stream configurations (*pure*).
//!
//! A manifest stores a resolved [`StreamConfig`], and a basin stores its defaults as a partial [`StreamConfigLayer`].
//! Both use one message, in which an absent field means zero for the former and "not set" for the latter. An unknown
//! enum number is an error, so a setting of a newer release is never replaced by a default.

use prost::Message;

use crate::storage::frame::Damaged;
use crate::types::config::{
    RetentionPolicy, StorageClass, StreamConfig, StreamConfigLayer, Timestamping, TimestampingMode,
};
use crate::types::encryption::Cipher;

/// A configuration or a layer of one. A configuration leaves out zeros.
///
/// A new field needs a higher [writer version](crate::storage::frame), so that no process drops it, and a new fixture.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ConfigProto {
    #[prost(uint32, optional, tag = "1")]
    storage_class: Option<u32>,
    /// 0 for infinite retention.
    #[prost(uint64, optional, tag = "2")]
    retention_age_secs: Option<u64>,
    #[prost(uint32, optional, tag = "3")]
    timestamping_mode: Option<u32>,
    #[prost(bool, optional, tag = "4")]
    timestamping_uncapped: Option<bool>,
    #[prost(uint64, optional, tag = "5")]
    delete_on_empty_min_age_secs: Option<u64>,
}

/// The stored form of a layer of configuration.
#[must_use]
pub(crate) fn encode_layer(layer: &StreamConfigLayer) -> Vec<u8> {
    ConfigProto::from(layer).encode_to_vec()
}

fn class_from_number(number: u32) -> Result<StorageClass, Damaged> {
    let found = [StorageClass::Standard, StorageClass::Express]
        .into_iter()
        .find(|class| *class as u32 == number);
    found.ok_or_else(|| {
        Damaged::new(
            "stream configuration",
            format!("unknown storage class {number}"),
        )
    })
}

/// Reads the cipher of a stream or basin; 0 is none.
pub(crate) fn cipher_from_number(number: u32) -> Result<Option<Cipher>, Damaged> {
    if number == 0 {
        return Ok(None);
    }
    match Cipher::from_number(number) {
        Some(cipher) => Ok(Some(cipher)),
        None => Err(Damaged::new(
            "cipher",
            format!("unknown number {number}: update Leat"),
        )),
    }
}

fn mode_from_number(number: u32) -> Result<TimestampingMode, Damaged> {
    match number {
        1 => Ok(TimestampingMode::ClientPrefer),
        2 => Ok(TimestampingMode::ClientRequire),
        3 => Ok(TimestampingMode::Arrival),
        _ => Err(Damaged::new(
            "stream configuration",
            format!("unknown timestamping mode {number}"),
        )),
    }
}

fn policy_of_secs(secs: u64) -> RetentionPolicy {
    match secs {
        0 => RetentionPolicy::Infinite,
        secs => RetentionPolicy::Age(secs),
    }
}

impl From<&StreamConfig> for ConfigProto {
    fn from(config: &StreamConfig) -> Self {
        let Self {
            storage_class,
            retention_age_secs,
            timestamping_mode,
            timestamping_uncapped,
            delete_on_empty_min_age_secs,
        } = Self::from(&StreamConfigLayer::from(*config));
        Self {
            storage_class,
            retention_age_secs: retention_age_secs.filter(|secs| *secs > 0),
            timestamping_mode,
            timestamping_uncapped: timestamping_uncapped.filter(|uncapped| *uncapped),
            delete_on_empty_min_age_secs: delete_on_empty_min_age_secs.filter(|secs| *secs > 0),
        }
    }
}

impl TryFrom<ConfigProto> for StreamConfig {
    type Error = Damaged;

    fn try_from(proto: ConfigProto) -> Result<Self, Damaged> {
        Ok(Self {
            storage_class: class_from_number(proto.storage_class.unwrap_or_default())?,
            retention_policy: policy_of_secs(proto.retention_age_secs.unwrap_or_default()),
            timestamping: Timestamping {
                mode: mode_from_number(proto.timestamping_mode.unwrap_or_default())?,
                uncapped: proto.timestamping_uncapped.unwrap_or_default(),
            },
            delete_on_empty_min_age_secs: proto.delete_on_empty_min_age_secs.unwrap_or_default(),
        })
    }
}

impl From<&StreamConfigLayer> for ConfigProto {
    fn from(layer: &StreamConfigLayer) -> Self {
        let StreamConfigLayer {
            storage_class,
            retention_policy,
            timestamping_mode,
            timestamping_uncapped,
            delete_on_empty_min_age_secs,
        } = *layer;
        Self {
            storage_class: storage_class.map(|class| class as u32),
            retention_age_secs: retention_policy.map(|policy| policy.age_secs().unwrap_or(0)),
            timestamping_mode: timestamping_mode.map(|mode| mode as u32),
            timestamping_uncapped,
            delete_on_empty_min_age_secs,
        }
    }
}

impl TryFrom<ConfigProto> for StreamConfigLayer {
    type Error = Damaged;

    fn try_from(proto: ConfigProto) -> Result<Self, Damaged> {
        Ok(Self {
            storage_class: proto.storage_class.map(class_from_number).transpose()?,
            retention_policy: proto.retention_age_secs.map(policy_of_secs),
            timestamping_mode: proto.timestamping_mode.map(mode_from_number).transpose()?,
            timestamping_uncapped: proto.timestamping_uncapped,
            delete_on_empty_min_age_secs: proto.delete_on_empty_min_age_secs,
        })
    }
}
