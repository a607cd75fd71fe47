//! Formats of the S2 API: JSON, protobuf, server-sent events and session frames (*pure*).
//!
//! These types stay in this module tree. `TryFrom` converts requests to the types of `crate::types`, and `From`
//! converts responses back.
//!
//! So S2's formats and Leat's types can change independently. The tests in `official_types.rs` catch a format that S2's
//! clients would not understand.

pub(crate) mod access_tokens;
pub(crate) mod body_retention;
pub(crate) mod details;
pub(crate) mod frame;
pub(crate) mod metrics;
#[cfg(test)]
mod official_types;
pub(crate) mod proto;
pub(crate) mod records;
pub(crate) mod resources;
pub(crate) mod sse;

use http::HeaderMap;

use crate::api::http::request::uri::echo;
use crate::api::v1::error::Result;
use crate::api::v1::headers::{FORMAT, bad, text};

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
    /// Parses the header `s2-format`, including the older names of its values.
    pub(crate) fn of_request(headers: &HeaderMap) -> Result<Self> {
        match text(headers, &FORMAT)? {
            None | Some("raw" | "json") => Ok(Self::Raw),
            Some("base64" | "json-binsafe") => Ok(Self::Base64),
            Some(other) => Err(bad(
                &FORMAT,
                format!("must be `raw` or `base64`, got `{}`", echo(other)),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::v1::error::{Code, Error};

    fn format(value: &'static str) -> Result<Format> {
        Format::of_request(&HeaderMap::from_iter([(FORMAT, value.parse().unwrap())]))
    }

    #[test]
    fn the_header_of_the_format_is_checked() {
        for (text, expected) in [
            ("raw", Format::Raw),
            ("json", Format::Raw),
            ("base64", Format::Base64),
            ("json-binsafe", Format::Base64),
        ] {
            assert_eq!(format(text), Ok(expected));
        }
        for bad in ["", "RAW", "hex"] {
            let Err(Error::Coded(error)) = format(bad) else {
                panic!("`{bad}` was accepted")
            };
            assert_eq!(error.code, Code::BadHeader);
            assert!(error.message.contains("s2-format"), "{}", error.message);
        }
    }
}
