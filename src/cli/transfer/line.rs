//! Writes a record or an event as a line of JSON (*pure*).
//!
//! This is the format of `leat export`, which `given.rs` must be able to read back. The line of a record is lossless,
//! because bytes that are not text become base64. The line of an event has the form of the HTTP API, which keeps
//! neither the order of headers nor line breaks in JSON data.

use std::{borrow::Cow, num::NonZeroU64};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::types::event::StoredEvent;
use crate::types::event_json::{join_lines, write_event_fields};
use crate::types::json_object::write_object;
use crate::types::record::SequencedRecord;
use crate::types::text::decode_base64;
use crate::types::{durable::ContentType, error::Invalid, name::StreamName};

/// How bytes are written as a string.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Encoding {
    #[default]
    Text,
    Base64,
}

impl Encoding {
    fn of<'a>(parts: impl IntoIterator<Item = &'a Bytes>) -> Self {
        // Many programs end a text at a zero byte.
        let is_text = |part: &Bytes| str::from_utf8(part).is_ok() && !part.contains(&0);
        if parts.into_iter().all(is_text) {
            Self::Text
        } else {
            Self::Base64
        }
    }

    fn encode(self, bytes: &[u8]) -> Cow<'_, str> {
        match self {
            Self::Text => String::from_utf8_lossy(bytes),
            Self::Base64 => STANDARD.encode(bytes).into(),
        }
    }

    pub(super) fn decode(self, field: &str, text: String) -> Result<Bytes, Invalid> {
        match self {
            Self::Text => Ok(text.into()),
            Self::Base64 => decode_base64(&text)
                .map(Bytes::from)
                .map_err(|why| Invalid(format!("`{field}` is not base64: {why}"))),
        }
    }
}

/// The line of a record. All lines of a file have the same fields and types, because tools infer a schema from the
/// first ones.
#[derive(Serialize)]
struct RecordLine<'a> {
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

/// Turns a trim command that is not in effect in its stream into a no-op. That happens after an untrim, a restore from
/// the feed, or a repair that has rebuilt the stream. An import would otherwise execute the command, and delete live records.
pub(super) fn cancel_lost_trim(record: &mut SequencedRecord, trimmed_to: u64) {
    let is_trim =
        matches!(&*record.headers, [only] if only.name.is_empty() && only.value == "trim");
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
    let headers = || {
        record
            .headers
            .iter()
            .map(|header| [&header.name, &header.value])
    };
    let headers_encoding = Encoding::of(headers().flatten());
    let body_encoding = Encoding::of([&record.body]);
    let line = RecordLine {
        stream: stream.as_str(),
        seq_num: record.seq_num,
        timestamp: record.timestamp,
        headers: headers()
            .map(|pair| pair.map(|part| headers_encoding.encode(part)))
            .collect(),
        body: body_encoding.encode(&record.body),
        headers_encoding,
        body_encoding,
        content_type: content_type.map(ContentType::as_str),
    };
    serde_json::to_writer(&mut *out, &line).expect("strings and numbers can be written to memory");
    out.push(b'\n');
}

/// Adds the line of an event, which follows this number of commands.
pub(super) fn write_event(out: &mut Vec<u8>, event: &StoredEvent, commands_before: u64) {
    let start = out.len();
    write_object(out, |line| {
        write_event_fields(line, event);
        // Commands take positions, but are no events. With their number, an import can tell their gap from a missing line.
        line.optional("commands_before", NonZeroU64::new(commands_before));
    });
    join_lines(out.split_at_mut(start).1);
    out.push(b'\n');
}
