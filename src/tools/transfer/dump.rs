//! Recognizes what the dump of a database has done to values (*pure*).

use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use crate::tools::transfer::value;

/// Whether a value is a string with a JSON object in it, as a database makes of a column of text.
pub(super) fn is_quoted_json(raw: &RawValue) -> bool {
    raw.get().starts_with("\"{")
        && value::text("data", raw)
            .is_ok_and(|text| serde_json::from_str::<IgnoredAny>(&text).is_ok())
}

/// Whether a value is a string of `\x` and hexadecimal digits, as PostgreSQL makes of a column of bytes.
pub(super) fn is_bytea(raw: &RawValue) -> bool {
    let digits = raw
        .get()
        .strip_prefix(r#""\\"#)
        .and_then(|rest| rest.trim_start_matches('\\').strip_prefix('x'))
        .and_then(|rest| rest.strip_suffix('"'));
    digits.is_some_and(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

/// Whether a line is JSON in which each backslash was doubled, as `COPY` of PostgreSQL does.
pub(super) fn has_doubled_backslashes(line: &[u8]) -> bool {
    let mut halved = Vec::with_capacity(line.len());
    let mut bytes = line.iter();
    while let Some(&byte) = bytes.next() {
        if byte == b'\\' && bytes.next() != Some(&b'\\') {
            return false;
        }
        halved.push(byte);
    }
    halved.len() < line.len() && serde_json::from_slice::<IgnoredAny>(&halved).is_ok()
}
