//! Heuristics that recognise values which a database dump has encoded or escaped (*pure*).
//!
//! Dump tools write binary columns as hexadecimal digits, base64 or special objects, wrap JSON in strings, and double
//! backslashes. An import would store such text literally. These checks only lead to warnings and never change a value,
//! because they can be wrong in both directions.

use data_encoding::HEXLOWER_PERMISSIVE;
use serde::de::IgnoredAny;
use serde_json::{Map, Value, value::RawValue};

use crate::cli::transfer::value;
use crate::types::text::decode_base64;

/// A notation for bytes in JSON, represented by the example that the warning shows.
pub(super) type Spelling = &'static str;

/// Beginnings that name a spelling: of MySQL, SQLite, the shell of MongoDB, Node, Python, Java and .NET.
const PREFIXES: [(&str, Spelling); 14] = [
    ("base64:type", "base64:type252:e30="),
    ("_binary ", "_binary '{}'"),
    ("X'", "X'7B7D'"),
    ("x'", "X'7B7D'"),
    ("BinData(", "BinData(0, 'e30=')"),
    ("Binary.createFrom", "BinData(0, 'e30=')"),
    ("<Buffer ", "<Buffer 7b 7d>"),
    ("b'", "b'{}'"),
    ("b\"", "b'{}'"),
    ("bytearray(b", "b'{}'"),
    ("<memory at 0x", "<memory at 0x7f00>"),
    ("[B@", "[B@1b6d3586"),
    ("System.Byte[]", "System.Byte[]"),
    ("\\\\x", "\\x7b7d"),
];
/// An object without any of these strings is no spelling, and need not be parsed.
const MARKS: [&str; 5] = ["\"$b", "\"Buffer\"", "\"B\"", "\"BS\"", "\"0\""];
/// Shortest text or list that is suspected to be encoded bytes although no prefix says so.
const UNMARKED_LENGTH_MIN: usize = 8;

/// Whether a value is a string with a JSON object or array in it, as a database makes of a column of text.
pub(super) fn is_quoted_json(raw: &RawValue) -> bool {
    string(raw).is_some_and(|text| is_document(text.as_bytes()))
}

/// The notation for bytes that a record's content seems to use. Unlike a name, content is suspect even if it only looks
/// like plain base64 or hexadecimal digits.
pub(super) fn binary_content(raw: &RawValue) -> Option<Spelling> {
    if let Some(text) = string(raw) {
        return binary_text(&text).or_else(|| unmarked_text(&text));
    }
    let is_long = |bytes: Vec<u8>| bytes.len() >= UNMARKED_LENGTH_MIN;
    binary_value(raw).or_else(|| byte_list(raw).is_some_and(is_long).then_some("[123,125]"))
}

/// The notation of a value that has a telltale prefix or field, or is an encoded JSON document.
pub(super) fn binary_value(raw: &RawValue) -> Option<Spelling> {
    if let Some(text) = string(raw) {
        return binary_text(&text);
    }
    if byte_list(raw).is_some_and(|bytes| is_document(&bytes)) {
        return Some("[123,125]");
    }
    let json = raw.get();
    if !MARKS.iter().any(|mark| json.contains(mark)) {
        return None;
    }
    binary_object(&serde_json::from_str(json).ok()?)
}

/// The notation of a text that has a telltale prefix or escape, or is an encoded JSON document.
pub(super) fn binary_text(text: &str) -> Option<Spelling> {
    if let Some((_, spelling)) = PREFIXES.iter().find(|(prefix, _)| text.starts_with(prefix)) {
        return Some(spelling);
    }
    // In base64, `{` and `[` begin with these letters.
    if text.starts_with(['e', 'W']) && decode_base64(text).is_ok_and(|bytes| is_document(&bytes)) {
        return Some("e30=");
    }
    escaped_text(text).or_else(|| hexadecimal(text))
}

/// The spelling of a text in hexadecimal digits. Such a text can also pass for base64.
pub(super) fn hexadecimal(text: &str) -> Option<Spelling> {
    let prefixed = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X"));
    match prefixed {
        Some(digits) => decode_hex(digits).map(|_| "0x7B7D"),
        None if text.starts_with(['7', '5']) => is_document(&decode_hex(text)?).then_some("7B7D"),
        None => None,
    }
}

/// PostgreSQL writes `\x` once or octal escapes, and DuckDB `\x` for each byte. SQLite and MariaDB write bytes as characters.
fn escaped_text(text: &str) -> Option<Spelling> {
    if text.strip_prefix("\\x").and_then(decode_hex).is_some() {
        return Some("\\x7b7d");
    }
    for escaped in text.split('\\').skip(1) {
        match escaped.as_bytes() {
            [b'x', high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                return Some("{\\x22a\\x22:1}");
            }
            [b'0'..=b'3', b'0'..=b'7', b'0'..=b'7', ..] => return Some("\\010\\007"),
            _ => {}
        }
    }
    // Control characters suggest binary data, except for white space and the terminal escapes that logs contain.
    let is_byte = |c: char| c.is_control() && !"\t\n\r\x1b".contains(c) || c == '\u{fffd}';
    text.contains(is_byte).then_some("\\u0008\\u0007")
}

/// SQL Server and BigQuery write plain base64, and Oracle and Snowflake plain hexadecimal digits.
fn unmarked_text(text: &str) -> Option<Spelling> {
    let is_padded = text.ends_with('=');
    if text.len() < UNMARKED_LENGTH_MIN && !is_padded {
        return None;
    }
    let is_number = !text.starts_with('0') && text.bytes().all(|byte| byte.is_ascii_digit());
    if !is_number && decode_hex(text).is_some() {
        return Some("7B7D");
    }
    // Words have few capital letters, and base64 has about as many as small ones.
    let capitals = text.bytes().filter(u8::is_ascii_uppercase).count();
    let is_mixed = capitals * 4 > text.len() && text.bytes().any(|byte| byte.is_ascii_lowercase());
    ((is_padded || is_mixed) && decode_base64(text).is_ok()).then_some("e30=")
}

/// The objects of MongoDB, sqlite-utils, DynamoDB, and of `Buffer` and `Uint8Array` in JavaScript.
fn binary_object(object: &Map<String, Value>) -> Option<Spelling> {
    let has_only = |name: &str| object.len() == 1 && object.contains_key(name);
    let has_byte = |index: usize| object.get(&index.to_string()).is_some_and(Value::is_u64);
    if object.contains_key("$binary") {
        Some(r#"{"$binary":…}"#)
    } else if object.contains_key("$base64") {
        Some(r#"{"$base64":true,…}"#)
    } else if has_only("B") || has_only("BS") {
        Some(r#"{"B":"e30="}"#)
    } else if object.get("type").is_some_and(|name| name == "Buffer") {
        Some(r#"{"type":"Buffer",…}"#)
    } else if (0..object.len()).all(has_byte) {
        Some(r#"{"0":123,"1":125}"#)
    } else {
        None
    }
}

/// The bytes of a list of numbers, which Java writes with a sign.
fn byte_list(raw: &RawValue) -> Option<Vec<u8>> {
    if !raw.get().starts_with('[') {
        return None;
    }
    let numbers: Vec<i16> = serde_json::from_str(raw.get()).ok()?;
    let to_byte = |number: i16| {
        let signed = i8::try_from(number).map(i8::cast_unsigned);
        signed.or_else(|_large| u8::try_from(number)).ok()
    };
    numbers.into_iter().map(to_byte).collect()
}

fn string(raw: &RawValue) -> Option<String> {
    let is_string = raw.get().starts_with('"');
    is_string.then(|| value::text("data", raw).ok())?
}

fn decode_hex(digits: &str) -> Option<Vec<u8>> {
    HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok()
}

/// Whether bytes are a JSON object or array.
fn is_document(bytes: &[u8]) -> bool {
    matches!(bytes.trim_ascii_start(), [b'{' | b'[', ..])
        && serde_json::from_slice::<IgnoredAny>(bytes).is_ok()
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
