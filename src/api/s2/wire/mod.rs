//! Formats of the S2 API: JSON, protobuf, server-sent events and session frames (*pure*).
//!
//! These types stay in this module tree. `TryFrom` converts requests to the types of `crate::types`, and `From`
//! converts responses back.

pub(crate) mod access_tokens;
pub(crate) mod config;
pub(crate) mod details;
pub(crate) mod events;
pub(crate) mod feed;
pub(crate) mod frame;
pub(crate) mod metrics;
pub(crate) mod object;
#[cfg(test)]
mod official_types;
pub(crate) mod proto;
pub(crate) mod records;
pub(crate) mod resources;

/// Encoding of bytes in JSON strings, as selected by `s2-format`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Format {
    /// UTF-8. Invalid bytes become U+FFFD.
    #[default]
    Raw,
    /// Base64 with the standard alphabet and padding.
    Base64,
}

impl Format {
    /// Parses the value of `s2-format`, including its older names.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        match text {
            "raw" | "json" => Some(Self::Raw),
            "base64" | "json-binsafe" => Some(Self::Base64),
            _ => None,
        }
    }
}
