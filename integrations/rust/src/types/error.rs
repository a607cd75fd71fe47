//! Errors that several layers use, and the text of an error with its causes.
//!
//! The `Display` of an error omits its causes, so logs use [`describe`]. The message of an [`Invalid`] reaches the
//! client, and must not contain a secret.

use std::{error::Error, ops::RangeInclusive};

/// Error for a value that breaks a rule. The message names the value and the rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub String);

/// Error with a message for people, and its cause.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct ErrorWithCause {
    message: String,
    source: Box<dyn Error + Send + Sync>,
}

impl ErrorWithCause {
    /// Creates an error.
    pub fn new(message: impl Into<String>, cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self {
            message: message.into(),
            source: cause.into(),
        }
    }
}

/// Checks the length of a value. The error calls it `name`.
pub fn check_length(
    name: &str,
    bytes: usize,
    allowed: RangeInclusive<usize>,
) -> Result<(), Invalid> {
    if allowed.contains(&bytes) {
        return Ok(());
    }
    let (min, max) = allowed.into_inner();
    let allowed = if min == 0 {
        format!("at most {max}")
    } else {
        format!("{min} to {max}")
    };
    Err(Invalid(format!(
        "{name} must be {allowed} bytes long, got {bytes}"
    )))
}

/// Formats an error and its causes on one line, separated by colons.
#[must_use]
pub fn describe(error: &(dyn Error + 'static)) -> String {
    let mut line = error.to_string();
    let mut under = error.source();
    while let Some(source) = under {
        line.push_str(": ");
        line.push_str(&source.to_string());
        under = source.source();
    }
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Text of the last error in a chain, such as "Connection refused".
pub fn root_cause(mut error: &(dyn Error + 'static)) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("the upper\n  half")]
    struct Upper(#[source] std::fmt::Error);

    #[test]
    fn an_error_and_its_causes_are_formatted_on_one_line() {
        let under = std::fmt::Error.to_string();
        assert_eq!(
            describe(&Upper(std::fmt::Error)),
            format!("the upper half: {under}")
        );
    }
}
