//! One record as a line of JSON (*pure*).

use std::borrow::Cow;

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::types::record::{Header, Record, SequencedRecord};
use crate::types::text::explain_json;
use crate::types::{durable::ContentType, error::Invalid, name::StreamName, time::parse_rfc3339_ns};

/// How bytes are written as a string.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Encoding {
    #[default]
    Text,
    Base64,
}

impl Encoding {
    fn of<'a>(parts: impl IntoIterator<Item = &'a Bytes>) -> Self {
        // Many programs end a text at a zero byte.
        let is_text = |part: &Bytes| str::from_utf8(part).is_ok() && !part.contains(&0);
        if parts.into_iter().all(is_text) { Self::Text } else { Self::Base64 }
    }

    fn encode(self, bytes: &[u8]) -> Cow<'_, str> {
        match self {
            Self::Text => String::from_utf8_lossy(bytes),
            Self::Base64 => STANDARD.encode(bytes).into(),
        }
    }

    fn decode(self, field: &str, text: String) -> Result<Bytes, Invalid> {
        match self {
            Self::Text => Ok(text.into()),
            Self::Base64 => STANDARD
                .decode(text)
                .map(Bytes::from)
                .map_err(|why| Invalid(format!("`{field}` is not base64: {why}"))),
        }
    }
}

/// All lines of a file have the same fields and types, because readers infer them from the first ones.
#[derive(Serialize)]
struct Written<'a> {
    stream: &'a str,
    seq_num: u64,
    timestamp: u64,
    headers: Vec<[Cow<'a, str>; 2]>,
    body: Cow<'a, str>,
    headers_encoding: Encoding,
    body_encoding: Encoding,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<&'a str>,
}

/// Turns a trim command that its stream has not followed into a trim to 0. A repair has then rebuilt the stream, perhaps with other
/// numbers, and an import would delete records that the stream has.
pub(super) fn cancel_lost_trim(record: &mut SequencedRecord, trimmed_to: u64) {
    let is_trim = matches!(&*record.headers, [only] if only.name.is_empty() && only.value == "trim");
    let to = <[u8; 8]>::try_from(&*record.body).map(u64::from_be_bytes);
    if is_trim && to.is_ok_and(|to| to.min(record.seq_num + 1) > trimmed_to) {
        record.body = Bytes::from_static(&[0; 8]);
    }
}

/// Adds the line of a record.
pub(super) fn write(
    out: &mut Vec<u8>,
    stream: &StreamName,
    content_type: Option<&ContentType>,
    record: &SequencedRecord,
) {
    let headers = || record.headers.iter().map(|header| [&header.name, &header.value]);
    let (headers_encoding, body_encoding) = (Encoding::of(headers().flatten()), Encoding::of([&record.body]));
    let line = Written {
        stream: stream.as_str(),
        seq_num: record.seq_num,
        timestamp: record.timestamp,
        headers: headers().map(|pair| pair.map(|part| headers_encoding.encode(part))).collect(),
        body: body_encoding.encode(&record.body),
        headers_encoding,
        body_encoding,
        content_type: content_type.map(ContentType::as_str),
    };
    serde_json::to_writer(&mut *out, &line).expect("strings and numbers can be written to memory");
    out.push(b'\n');
}

/// An unknown field is an error, because it would be lost.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Given<'a> {
    stream: Option<String>,
    #[serde(borrow)]
    seq_num: Option<&'a RawValue>,
    timestamp: Option<&'a RawValue>,
    headers: Option<Vec<(String, String)>>,
    body: Option<&'a RawValue>,
    headers_encoding: Option<Encoding>,
    body_encoding: Option<Encoding>,
    content_type: Option<String>,
}

/// A line of the input.
pub(super) struct Line {
    pub(super) stream: Option<StreamName>,
    pub(super) seq_num: Option<u64>,
    pub(super) content_type: Option<ContentType>,
    pub(super) record: Record,
}

impl Line {
    pub(super) fn parse(json: &[u8]) -> Result<Self, Invalid> {
        let given = parse_object(json)?;
        let decode = |text| given.headers_encoding.unwrap_or_default().decode("headers", text);
        let header = |(name, value)| Ok(Header { name: decode(name)?, value: decode(value)? });
        let headers = given.headers.into_iter().flatten().map(header).collect::<Result<_, Invalid>>()?;
        let body = given
            .body
            .ok_or_else(|| Invalid("`body` is missing or null; an empty body is \"\"".to_owned()))?
            .get();
        let body = match body.starts_with('"') {
            true => serde_json::from_str(body)
                .map_err(|_surrogate| Invalid("`body` contains half of a surrogate pair".to_owned()))?,
            false => body.to_owned(),
        };
        let body = given.body_encoding.unwrap_or_default().decode("body", body)?;
        Ok(Self {
            stream: given.stream.as_deref().map(StreamName::try_from).transpose()?,
            seq_num: given.seq_num.map(|raw| number("seq_num", raw)).transpose()?,
            content_type: given.content_type.as_deref().map(ContentType::new).transpose()?,
            record: Record { timestamp: given.timestamp.map(timestamp).transpose()?, headers, body },
        })
    }
}

fn parse_object(json: &[u8]) -> Result<Given<'_>, Invalid> {
    let why = match json.trim_ascii() {
        [b'[', ..] => "expected one JSON object per line, got an array; `jq -c '.[]'` converts it",
        [b'{'] => "expected one JSON object per line, got its beginning; `jq -c .` converts it",
        [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd, ..] | [b'P', b'K', 3, 4, ..] => {
            "the input is compressed; unpack it"
        }
        [b'{', ..] => {
            return serde_json::from_slice(json).map_err(|error| {
                let why = explain_json(json, &error).0.replace(" at line 1 column", " at column");
                let advice =
                    if json.contains(&b'\r') { "; lines must end with LF or CR LF, not CR" } else { "" };
                Invalid(why + advice)
            });
        }
        _ => "expected a JSON object, such as {\"body\":\"text\"}",
    };
    Err(Invalid(why.to_owned()))
}

/// A number of 64 bits. Programs without such numbers write them as strings; one with an exponent was probably rounded.
fn number(field: &str, raw: &RawValue) -> Result<u64, Invalid> {
    let text = raw.get().trim_matches('"');
    // Data frames write `7.0`, which is exact with so few digits.
    let whole = text.strip_suffix(".0").filter(|digits| digits.len() <= f64::DIGITS as usize);
    whole.unwrap_or(text).parse().map_err(|_syntax| {
        Invalid(format!(
            "`{field}` is {:.40}; it must be a whole number below 2^64, in digits only",
            raw.get()
        ))
    })
}

fn timestamp(raw: &RawValue) -> Result<u64, Invalid> {
    number("timestamp", raw).or_else(|Invalid(why)| {
        let time = raw.get().trim_matches('"');
        // The parser turns earlier times into 0.
        let ms = parse_rfc3339_ns(time).filter(|_| time >= "1970").map(|ns| ns / 1_000_000);
        ms.ok_or_else(|| {
            Invalid(format!("{why}, or a time since 1970 with its zone, such as \"2026-01-31T12:00:00Z\""))
        })
    })
}
