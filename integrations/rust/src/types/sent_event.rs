//! Parses an event in a page or in the batch of a subscription, as `event_json.rs` has written it.
//!
//! Unknown fields are ignored, because the sender may be a later release of Leat.

use std::collections::BTreeMap;

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::types::{event::StoredEvent, record::Header};

/// An event as Leat has sent it, or the notice that events have expired.
#[derive(Deserialize)]
pub(crate) struct SentEvent {
    pub(crate) position: u64,
    #[serde(default)]
    pub(crate) timestamp: u64,
    #[serde(rename = "type")]
    pub(crate) event_type: Option<String>,
    tags: Vec<String>,
    id: Option<String>,
    due_at: Option<u64>,
    stream: Option<String>,
    #[serde(default, deserialize_with = "any_owned_value")]
    data: Option<Box<RawValue>>,
    data_base64: Option<Base64>,
    #[serde(default)]
    metadata: BTreeMap<String, String>,
    #[serde(default)]
    metadata_base64: Vec<(Base64, Base64)>,
    /// The number of events up to `position` that were gone before their delivery.
    pub(crate) expired: Option<u64>,
    /// Whether the event was too large to send, and must be read from the stream.
    #[serde(default, rename = "reference")]
    pub(crate) is_reference: bool,
    #[serde(default, rename = "lost")]
    is_lost: bool,
    #[serde(default, rename = "erased")]
    is_erased: bool,
}

impl SentEvent {
    /// The tags that begin with the prefix. `None` if the tags are unknown, so that the event may have any key.
    pub(crate) fn keys(&self, prefix: &str) -> Option<Vec<&str>> {
        let lacks_tags = self.is_reference && self.tags.is_empty();
        if self.expired.is_some() || self.is_lost || lacks_tags {
            return None;
        }
        let tags = self.tags.iter().map(String::as_str);
        Some(tags.filter(|tag| tag.starts_with(prefix)).collect())
    }

    /// Like [`Self::keys`], but the only key is the stream that an event of a feed comes from.
    pub(crate) fn stream_keys(&self) -> Option<Vec<&str>> {
        let is_known = self.expired.is_none() && !self.is_lost;
        is_known.then(|| Vec::from_iter(self.stream.as_deref()))
    }

    pub(crate) fn to_stored(&self) -> StoredEvent {
        let texts = self.metadata.iter().map(|(name, value)| Header {
            name: name.clone().into(),
            value: value.clone().into(),
        });
        let binary = self.metadata_base64.iter().map(|(name, value)| Header {
            name: name.0.clone(),
            value: value.0.clone(),
        });
        let data = match (&self.data, &self.data_base64) {
            (Some(json), _) => json.get().to_owned().into(),
            (None, Some(Base64(bytes))) => bytes.clone(),
            (None, None) => Bytes::new(),
        };
        StoredEvent {
            position: self.position,
            timestamp: self.timestamp,
            event_type: self.event_type.clone(),
            tags: self.tags.clone(),
            id: self.id.clone(),
            stream: self.stream.clone(),
            metadata: texts.chain(binary).collect(),
            data,
            is_lost: self.is_lost,
            is_erased: self.is_erased,
            due_at: self.due_at,
        }
    }
}

#[derive(Deserialize)]
#[serde(try_from = "String")]
struct Base64(Bytes);

impl TryFrom<String> for Base64 {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Ok(Self(BASE64_STANDARD.decode(text)?.into()))
    }
}

/// Deserializes `data` so that a JSON `null` is a value, and not an absent field.
pub fn any_owned_value<'de, D: Deserializer<'de>>(
    json: D,
) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::<RawValue>::deserialize(json).map(Some)
}
