//! The hash of a command's input, by which a retry is recognised without deciding again.
//!
//! The hash is stored with the events, and the clients in all languages must compute the same one. It therefore covers
//! canonical JSON (RFC 8785), and must never change. An unkeyed hash of personal data can confirm a guess, so a key
//! turns it into an HMAC.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use ring::{digest, hmac};
use serde_json::Value;

use crate::library::error::{Error, Result};

/// RFC 8785 rounds larger integers, so two of them could have one hash.
const EXACT_INTEGER_MAX: u128 = (1 << 53) - 1;

/// The name of a command, and all that its caller has chosen. See [`Stream::decide_with_input`](crate::Stream::decide_with_input).
#[derive(Clone, Debug)]
pub struct CommandInput {
    name: String,
    input: Value,
    key: Option<hmac::Key>,
}

impl CommandInput {
    /// Describes a command by its name and its input. The name tells commands with equal inputs apart, such as a credit
    /// and a debit. Fails if the name is empty, or if an integer is too large for JSON to hold exactly.
    pub fn new(name: impl Into<String>, input: impl Into<Value>) -> Result<Self> {
        let name = name.into();
        let input = input.into();
        if name.is_empty() {
            return Err(Error::Invalid(
                "the name of a command must not be empty".to_owned(),
            ));
        }
        if has_inexact_integer(&input) {
            return Err(Error::Invalid(format!(
                "the input of a command has an integer beyond ±{EXACT_INTEGER_MAX}: pass it as a string"
            )));
        }
        Ok(Self {
            name,
            input,
            key: None,
        })
    }

    /// Sets a secret for the hash. Personal data needs one, because the hash can outlive an erasure and would confirm a guess.
    pub fn with_key(mut self, key: &str) -> Result<Self> {
        if key.is_empty() {
            return Err(Error::Invalid(
                "the key of an input must not be empty".to_owned(),
            ));
        }
        self.key = Some(hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()));
        Ok(self)
    }

    /// The hash that all clients compute for the command with this id.
    pub(super) fn hash(&self, id: &str) -> String {
        let text = serde_json_canonicalizer::to_vec(&(&self.name, id, &self.input))
            .expect("every value of JSON has a canonical form");
        match &self.key {
            Some(key) => BASE64_URL_SAFE_NO_PAD.encode(hmac::sign(key, &text)),
            None => BASE64_URL_SAFE_NO_PAD.encode(digest::digest(&digest::SHA256, &text)),
        }
    }
}

fn has_inexact_integer(value: &Value) -> bool {
    match value {
        Value::Number(number) => number
            .as_i128()
            .is_some_and(|integer| integer.unsigned_abs() > EXACT_INTEGER_MAX),
        Value::Array(items) => items.iter().any(has_inexact_integer),
        Value::Object(fields) => fields.values().any(has_inexact_integer),
        Value::Null | Value::Bool(_) | Value::String(_) => false,
    }
}
