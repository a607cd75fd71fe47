//! A retention in the body of an append, where it has no effect (*pure*).
//!
//! It belongs in the header `s2-stream-config`. The mistake is harmless if the stream exists, or gets that retention
//! anyway, and such appends must keep working. Only an append that would create its stream with another retention is refused.

use crate::api::http::request::uri::echo;
use crate::api::v1::config;
use crate::api::v1::error::{Code, Error};
use crate::api::v1::mistaken_settings::{MistakenField, find_retention, split_unit};
use crate::api::v1::object::{Object, RETENTION_FORMS, parse};
use crate::types::config::RetentionPolicy;

#[derive(Debug)]
pub(crate) struct BodyRetention {
    /// The path of the field.
    path: String,
    /// The retention that the client wants; `None` if the value of the field does not tell.
    pub(crate) policy: Option<RetentionPolicy>,
}

impl BodyRetention {
    pub(super) fn find(json: &[u8]) -> Option<Box<Self>> {
        let field = find_retention(json)?;
        Some(Box::new(Self {
            policy: intended_policy(&field),
            path: field.path,
        }))
    }

    pub(crate) fn refusal(&self) -> Error {
        let why = format!(
            "unknown field `{}`: this append would create its stream without that retention; send the header \
             `s2-stream-config` with `retention_policy` set to {RETENTION_FORMS}",
            echo(&self.path)
        );
        Error::new(Code::BadJson, why)
    }
}

/// Understands the proper forms of a retention, and numbers such as that of `retention_days`.
fn intended_policy(MistakenField { path, value }: &MistakenField) -> Option<RetentionPolicy> {
    let value = value.as_deref()?;
    if let Ok(number) = value.parse::<u64>() {
        let (_, unit_ms) = split_unit(&path.to_ascii_lowercase());
        return Some(RetentionPolicy::Age(number.checked_mul(unit_ms)? / 1_000));
    }
    if value == r#""infinite""# {
        return Some(RetentionPolicy::Infinite);
    }
    let policy: config::RetentionPolicy = parse(value.as_bytes()).ok()?;
    Object(policy).try_into().ok()
}
