//! Basins, streams and locations in JSON (*pure*).
//!
//! Requests are converted into validated names and configurations. Responses have every field that S2's clients expect,
//! even where it is constant in Leat, because a client fails to parse a response without it.

use serde::{Deserialize, Serialize};

use crate::api::v1::config::{BasinConfig, StreamConfig};
use crate::api::v1::error::{Code, Error, Result};
use crate::api::v1::mistaken_settings::Configuration;
use crate::api::v1::object::Object;
use crate::types::encryption::Cipher;
use crate::types::name::{BasinName, StreamName};
use crate::types::{config, error::Invalid, stream, time::rfc3339};

/// Body of `POST /v1/basins`.
#[derive(Debug, Deserialize)]
pub(crate) struct CreateBasin {
    basin: String,
    config: Option<Object<BasinConfig>>,
    pub(crate) location: Option<String>,
}

/// Optional body of `PUT /v1/basins/{basin}`. A field that is left out gets its default; it does not keep its value.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct EnsureBasin {
    config: Option<Object<BasinConfig>>,
    pub(crate) location: Option<String>,
}

/// Body of `POST /v1/streams`.
#[derive(Debug, Deserialize)]
pub(crate) struct CreateStream {
    stream: String,
    config: Option<Object<StreamConfig>>,
}

impl Configuration for CreateBasin {
    const PATH: &'static str = "config.default_stream_config.";
}

impl Configuration for EnsureBasin {
    const PATH: &'static str = "config.default_stream_config.";
}

impl Configuration for CreateStream {
    const PATH: &'static str = "config.";
}

fn bad_name(field: &str, Invalid(why): &Invalid) -> Error {
    Error::new(Code::BadJson, format!("`{field}`: {why}"))
}

impl TryFrom<CreateBasin> for (BasinName, config::BasinConfig) {
    type Error = Error;

    fn try_from(
        CreateBasin {
            basin,
            config,
            location: _,
        }: CreateBasin,
    ) -> Result<Self> {
        let name =
            BasinName::try_from(basin.as_str()).map_err(|error| bad_name("basin", &error))?;
        Ok((
            name,
            EnsureBasin {
                config,
                location: None,
            }
            .try_into()?,
        ))
    }
}

impl TryFrom<EnsureBasin> for config::BasinConfig {
    type Error = Error;

    fn try_from(
        EnsureBasin {
            config,
            location: _,
        }: EnsureBasin,
    ) -> Result<Self> {
        let Object(config) = config.unwrap_or_default();
        config.try_into()
    }
}

impl TryFrom<CreateStream> for (StreamName, config::StreamConfigLayer) {
    type Error = Error;

    fn try_from(CreateStream { stream, config }: CreateStream) -> Result<Self> {
        let name =
            StreamName::try_from(stream.as_str()).map_err(|error| bad_name("stream", &error))?;
        let Object(config) = config.unwrap_or_default();
        Ok((name, config.try_into()?))
    }
}

/// A basin in a response.
#[derive(Debug, Serialize)]
pub(crate) struct BasinInfo {
    name: String,
    location: String,
    created_at: String,
    deleted_at: Option<String>,
    state: &'static str,
}

impl BasinInfo {
    /// Converts a basin. `location` is that of the store, which all basins share.
    pub(crate) fn new(info: stream::BasinInfo, location: &str) -> Self {
        let stream::BasinInfo {
            name,
            created_at_ms,
            deleted_at_ms,
        } = info;
        Self {
            name: name.as_str().to_owned(),
            location: location.to_owned(),
            created_at: rfc3339(created_at_ms),
            deleted_at: deleted_at_ms.map(rfc3339),
            // `deleted_at` has superseded `state`, but older S2 clients still need it.
            state: if deleted_at_ms.is_some() {
                "deleting"
            } else {
                "active"
            },
        }
    }
}

/// A stream in a response.
#[derive(Debug, Serialize)]
pub(crate) struct StreamInfo {
    name: String,
    created_at: String,
    deleted_at: Option<String>,
    cipher: Option<Cipher>,
}

impl From<stream::StreamInfo> for StreamInfo {
    fn from(
        stream::StreamInfo {
            name,
            created_at_ms,
            cipher,
        }: stream::StreamInfo,
    ) -> Self {
        Self {
            name: name.as_str().to_owned(),
            created_at: rfc3339(created_at_ms),
            // A deleted stream disappears from lists at once.
            deleted_at: None,
            cipher,
        }
    }
}

/// One page of a list of basins.
#[derive(Debug, Serialize)]
pub(crate) struct ListBasins {
    basins: Vec<BasinInfo>,
    has_more: bool,
}

impl ListBasins {
    pub(crate) fn new(page: stream::Page<stream::BasinInfo>, location: &str) -> Self {
        let stream::Page { items, has_more } = page;
        Self {
            basins: items
                .into_iter()
                .map(|info| BasinInfo::new(info, location))
                .collect(),
            has_more,
        }
    }
}

/// A location in a response.
#[derive(Debug, Serialize)]
pub(crate) struct LocationInfo<'a> {
    name: &'a str,
    is_private: bool,
    storage_classes: Vec<&'static str>,
    default_storage_class: &'static str,
}

impl<'a> LocationInfo<'a> {
    pub(crate) fn new(
        name: &'a str,
        classes: &[config::StorageClass],
        default: config::StorageClass,
    ) -> Self {
        Self {
            name,
            is_private: false,
            storage_classes: classes
                .iter()
                .copied()
                .map(config::StorageClass::as_str)
                .collect(),
            default_storage_class: default.as_str(),
        }
    }
}

/// One page of a list of streams.
#[derive(Debug, Serialize)]
pub(crate) struct ListStreams {
    streams: Vec<StreamInfo>,
    has_more: bool,
}

impl From<stream::Page<stream::StreamInfo>> for ListStreams {
    fn from(stream::Page { items, has_more }: stream::Page<stream::StreamInfo>) -> Self {
        Self {
            streams: items.into_iter().map(Into::into).collect(),
            has_more,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::v1::object::parse;

    #[test]
    fn a_request_to_create_a_basin_is_parsed_and_checked() {
        let read = |json: &str| -> Result<(BasinName, config::BasinConfig)> {
            parse::<CreateBasin>(json.as_bytes())?.try_into()
        };
        let (name, config) =
            read(r#"{"basin":"orders-eu","config":null,"location":null}"#).unwrap();
        assert_eq!(name.as_str(), "orders-eu");
        assert_eq!(config, config::BasinConfig::default());
        for (json, status, part) in [
            ("{}", 400, "missing field `basin`"),
            (
                r#"{"basin":"orders-eu","retention_policy":{}}"#,
                400,
                "it belongs in `config`",
            ),
            (
                r#"{"basin":"orders-eu","config":{"create_stream_on_read":true,"retention_policy":{"infinite":{}}}}"#,
                400,
                "it belongs in `default_stream_config`",
            ),
            (r#"{"basin":null}"#, 400, "`basin`"),
            (
                r#"{"basin":"short"}"#,
                400,
                "`basin`: basin name must be 8 to 48",
            ),
            (r#"{"basin":"orders-eu","config":[]}"#, 400, "`config`"),
            (
                r#"{"basin":"orders-eu","config":{"stream_cipher":"rot13"}}"#,
                400,
                "config.stream_cipher",
            ),
        ] {
            let error = read(json).expect_err(json);
            assert_eq!(error.status(), status, "{json}");
            let message = String::from_utf8(error.body()).unwrap();
            assert!(message.contains(part), "{json}: {message}");
        }
    }

    #[test]
    fn a_request_to_create_a_stream_is_parsed_and_checked() {
        let read = |json: &str| -> Result<(StreamName, config::StreamConfigLayer)> {
            parse::<CreateStream>(json.as_bytes())?.try_into()
        };
        assert_eq!(read(r#"{"stream":"a/b 😀"}"#).unwrap().0.as_str(), "a/b 😀");
        for (json, status) in [
            (r#"{"stream":""}"#, 400),
            (r#"{"stream":".."}"#, 400),
            (r#"{"stream":"a\u0000b"}"#, 400),
            (r#"{"stream":"\ud800"}"#, 400),
            (
                r#"{"stream":"a","config":{"retention_policy":{"age":0}}}"#,
                422,
            ),
        ] {
            assert_eq!(read(json).expect_err(json).status(), status, "{json}");
        }
    }

    #[test]
    fn basins_and_streams_are_encoded_with_all_fields() {
        let basin = stream::BasinInfo {
            name: BasinName::try_from("orders-eu").unwrap(),
            created_at_ms: 0,
            deleted_at_ms: Some(1_000),
        };
        let page = stream::Page {
            items: vec![basin],
            has_more: true,
        };
        assert_eq!(
            serde_json::to_string(&ListBasins::new(page, "here")).unwrap(),
            r#"{"basins":[{"name":"orders-eu","location":"here","created_at":"1970-01-01T00:00:00Z","deleted_at":"1970-01-01T00:00:01Z","state":"deleting"}],"has_more":true}"#
        );
        let name = StreamName::try_from("a/b").unwrap();
        let stream = stream::StreamInfo {
            name,
            created_at_ms: 0,
            cipher: Some(Cipher::Aegis256),
        };
        let page = stream::Page {
            items: vec![stream],
            has_more: false,
        };
        assert_eq!(
            serde_json::to_string(&ListStreams::from(page)).unwrap(),
            r#"{"streams":[{"name":"a/b","created_at":"1970-01-01T00:00:00Z","deleted_at":null,"cipher":"aegis-256"}],"has_more":false}"#
        );
    }
}
