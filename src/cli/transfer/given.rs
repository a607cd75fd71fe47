//! Parses a line of an import, which is a record or an event (*pure*).
//!
//! Lines come from `leat export` or from the dumps of other databases, so numbers, times and names are accepted in
//! several notations. Anything that would lose data is an error, such as an unknown field or a mix of record and event
//! fields. A value that is merely suspicious is kept as it is, with a [`Note`] for the summary.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::cli::transfer::dump::{self, Spelling};
use crate::cli::transfer::line::Encoding;
use crate::cli::transfer::summary::Note;
use crate::cli::transfer::value::{self, Time};
use crate::types::date::check_due_is_no_date;
use crate::types::due::{DueTime, is_garbled};
use crate::types::erasure::ERASED;
use crate::types::event::NewEvent;
use crate::types::json_text::JsonText;
use crate::types::query::{ID, TAG, TYPE};
use crate::types::record::{Header, Record};
use crate::types::text::{any_value, event_data, explain_json};
use crate::types::{durable::ContentType, error::Invalid, name::StreamName};

/// Header of the placeholder for a lost record.
pub(super) const LOST: &str = "leat-lost";
/// Header in which a feed names the stream of a record. A read shows it as `stream`.
const FEED_STREAM: &str = "leat-stream";

/// The raw fields of a line. An unknown field is an error, because its content would be lost.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawLine<'a> {
    #[serde(borrow)]
    stream: Option<&'a RawValue>,
    seq_num: Option<&'a RawValue>,
    position: Option<&'a RawValue>,
    timestamp: Option<&'a RawValue>,
    content_type: Option<String>,

    headers: Option<Vec<(String, String)>>,
    body: Option<&'a RawValue>,
    headers_encoding: Option<Encoding>,
    body_encoding: Option<Encoding>,

    #[serde(rename = "type", default, deserialize_with = "any_value")]
    event_type: Option<&'a RawValue>,
    tags: Option<Vec<&'a RawValue>>,
    id: Option<&'a RawValue>,
    #[serde(default, deserialize_with = "any_value")]
    data: Option<&'a RawValue>,
    /// The real `data`, if [`split_reserved_data`] has replaced it.
    #[serde(skip)]
    reserved_data: Option<&'a str>,
    data_base64: Option<String>,
    metadata: Option<BTreeMap<String, Option<&'a RawValue>>>,
    metadata_base64: Option<Vec<(String, String)>>,
    due_at: Option<&'a RawValue>,
    lost: Option<bool>,
    erased: Option<bool>,
    commands_before: Option<&'a RawValue>,
}

pub(super) struct Line {
    pub(super) stream: Option<StreamName>,
    /// In an event of a feed, the stream that it comes from. The position is that in the feed.
    pub(super) origin: Option<StreamName>,
    pub(super) seq_num: Option<u64>,
    /// Number of positions before this one that commands have taken.
    pub(super) commands_before: u64,
    pub(super) content_type: Option<ContentType>,
    pub(super) record: Record,
    /// Whether the line has the fields of an event instead of those of a record.
    pub(super) is_event: bool,
    /// Whether the line has fields that only `leat export` writes, so that no database has changed its values.
    pub(super) is_own: bool,
    pub(super) notes: Vec<Note>,
}

impl Line {
    /// Parses one line. `unit_ns` is the unit of numeric timestamps, if the command names one.
    pub(super) fn parse(json: &[u8], unit_ns: Option<u64>) -> Result<Self, Invalid> {
        let parsed = parse_object(json);
        let split = parsed.is_err().then(|| split_reserved_data(json)).flatten();
        let mut given = match &split {
            Some((rest, data)) => RawLine {
                reserved_data: Some(*data),
                ..parse_object(rest.as_bytes())?
            },
            None => parsed?,
        };
        let is_event = given.is_event()?;
        let is_exported = given.is_exported();
        let is_own = given.is_own();
        let is_from_feed = given.is_from_feed();
        let mut notes = given.doubts();
        if given.due_at.is_some_and(value::has_exponent) {
            notes.push(Note::DueExponent);
        }
        if let Some(Ok(ms)) = given.due_at.map(|raw| value::whole_number("due_at", raw)) {
            check_due_is_no_date(ms, is_exported)?;
        }
        let mut record = if is_event {
            given.event()?
        } else {
            given.record()?
        };
        if let Some(raw) = given.timestamp {
            if unit_ns.is_none() && !is_exported {
                value::check_is_no_date(raw).map_err(|Invalid(why)| {
                    Invalid(format!("{why}, or name the unit with --time-unit"))
                })?;
            }
            let Time { ms, doubt } = Time::parse(raw, unit_ns)?;
            // The timestamp of a record can be any whole number, and every export must be accepted.
            let may_be_exported = !is_event && value::whole_number("timestamp", raw).is_ok();
            if doubt == Some(Note::OtherUnit) && unit_ns.is_none() && !may_be_exported {
                let hint = if is_exported {
                    "; `ms` keeps the timestamps of an export as they are"
                } else {
                    ""
                };
                return Err(Invalid(format!(
                    "`timestamp` is {:.40}, which does not look like milliseconds since 1970: \
                     name its unit with --time-unit s, ms, us or ns{hint}",
                    raw.get()
                )));
            }
            notes.extend(doubt);
            record.timestamp = Some(ms);
        }
        let seq_num = match (given.seq_num, given.position) {
            (Some(_), Some(_)) => {
                return Err(Invalid(
                    "give either `seq_num` or `position`, not both".to_owned(),
                ));
            }
            (Some(raw), None) => Some(value::whole_number("seq_num", raw)?),
            (None, raw) => raw
                .map(|raw| value::whole_number("position", raw))
                .transpose()?,
        };
        let commands_before = given
            .commands_before
            .map_or(Ok(0), |raw| value::whole_number("commands_before", raw))?;
        if commands_before > seq_num.unwrap_or(0) {
            return Err(Invalid(
                "`commands_before` needs a `position` that is at least as large".to_owned(),
            ));
        }
        let in_field = |field| move |why| Invalid(format!("`{field}`: {why}"));
        let stream = given
            .stream
            .map(|raw| value::name("stream", raw))
            .transpose()?;
        let mut stream = stream
            .as_deref()
            .map(StreamName::try_from)
            .transpose()
            .map_err(in_field("stream"))?;
        let origin = stream.take_if(|_| is_from_feed);
        if let Some(origin) = &origin {
            record = record.with_header(FEED_STREAM, origin.as_str().to_owned());
        }
        let content_type = given
            .content_type
            .as_deref()
            .map(ContentType::new)
            .transpose();
        let content_type = content_type.map_err(in_field("content_type"))?;
        Ok(Self {
            stream,
            origin,
            seq_num,
            commands_before,
            content_type,
            record,
            is_event,
            is_own,
            notes,
        })
    }
}

impl RawLine<'_> {
    /// Whether the line is an event rather than a record. Fields that are `null` do not count, because data frames give
    /// every line all columns.
    fn is_event(&self) -> Result<bool, Invalid> {
        let first = |fields: &[(&'static str, bool)]| {
            fields.iter().find(|field| field.1).map(|field| field.0)
        };
        let of_record = first(&[
            ("body", self.body.is_some()),
            ("headers", self.headers.is_some()),
            ("body_encoding", self.body_encoding.is_some()),
            ("headers_encoding", self.headers_encoding.is_some()),
        ]);
        let of_event = first(&[
            ("type", not_null(self.event_type).is_some()),
            ("data", not_null(self.data).is_some()),
            ("data_base64", self.data_base64.is_some()),
            ("tags", self.tags.is_some()),
            ("id", self.id.is_some()),
            ("metadata", self.metadata.is_some()),
            ("metadata_base64", self.metadata_base64.is_some()),
            ("due_at", self.due_at.is_some()),
            ("lost", self.lost.is_some()),
            ("erased", self.erased.is_some()),
            ("commands_before", self.commands_before.is_some()),
        ]);
        if let Some((of_record, of_event)) = of_record.zip(of_event) {
            return Err(Invalid(format!(
                "`{of_record}` does not go with `{of_event}`: a record has `headers` and `body`, \
                 and an event has `type`, `tags`, `id`, `metadata` and `data`"
            )));
        }
        Ok(of_event.is_some())
    }

    /// Whether the line has the form that an export writes. This is a guess, since a database table can have the same
    /// columns.
    fn is_exported(&self) -> bool {
        let is_read_event =
            self.position.is_some() && self.event_type.is_some() && self.tags.is_some();
        let is_number = |raw: &RawValue| raw.get().parse::<u64>().is_ok();
        self.timestamp.is_some_and(is_number) && (is_read_event || self.has_encodings())
    }

    fn has_encodings(&self) -> bool {
        self.headers_encoding.is_some() && self.body_encoding.is_some()
    }

    fn is_own(&self) -> bool {
        self.has_encodings() && self.is_exported()
    }

    /// Whether the line was read from a feed, so that `stream` names the event's origin. An imported copy of a feed
    /// does not count: it has that name among its metadata.
    fn is_from_feed(&self) -> bool {
        self.metadata.as_ref().is_some_and(|metadata| {
            metadata.contains_key("leat-type")
                && metadata.contains_key("leat-incarnation")
                && !metadata.contains_key(FEED_STREAM)
        })
    }

    /// Values that a database may have written in another form than their author expects.
    fn doubts(&self) -> Vec<Note> {
        let mut notes = Vec::new();
        if self.is_own() {
            return notes;
        }
        if self.data.is_some_and(dump::is_quoted_json) {
            notes.push(Note::Quoted);
        }
        let spelling = self.binary_content().or_else(|| self.binary_label());
        notes.extend(spelling.map(Note::Binary));
        notes
    }

    fn binary_content(&self) -> Option<Spelling> {
        if let Some(text) = &self.data_base64 {
            return dump::hexadecimal(text);
        }
        if self.body_encoding == Some(Encoding::Base64) {
            return dump::hexadecimal(&value::text("body", self.body?).ok()?);
        }
        dump::binary_content(not_null(self.data).or(self.body)?)
    }

    /// The spelling of bytes in any other field.
    fn binary_label(&self) -> Option<Spelling> {
        let names = [self.stream, self.event_type, self.id];
        let metadata = self.metadata.iter().flat_map(BTreeMap::values).copied();
        let tags = self.tags.iter().flatten().copied();
        let mut values = names.into_iter().chain(metadata).flatten().chain(tags);
        let spelling = values.find_map(dump::binary_value);
        if spelling.is_some() || self.headers_encoding == Some(Encoding::Base64) {
            return spelling;
        }
        let mut headers = self.headers.iter().flatten();
        headers.find_map(|(_, text)| dump::binary_text(text))
    }

    fn record(&mut self) -> Result<Record, Invalid> {
        let headers = headers(
            "headers",
            self.headers.take(),
            self.headers_encoding.unwrap_or_default(),
        )?;
        let missing = || Invalid("`body` is missing or null; an empty body is \"\"".to_owned());
        let body = value::text("body", self.body.ok_or_else(missing)?)?;
        Ok(Record {
            timestamp: None,
            headers,
            body: self
                .body_encoding
                .unwrap_or_default()
                .decode("body", body)?,
        })
    }

    /// Builds the record of an event, whose line may have the form of an append request or of a read response.
    fn event(&mut self) -> Result<Record, Invalid> {
        let is_exported = self.is_exported();
        let marks = [(LOST, self.lost), (ERASED, self.erased)];
        let marks = || {
            marks
                .into_iter()
                .filter(|(_, is_set)| *is_set == Some(true))
                .map(|(name, _)| name)
        };
        let event_type = not_null(self.event_type)
            .map(|raw| value::name("type", raw))
            .transpose()?;
        let has_type = event_type.is_some();
        // Accept the output of a read, which has `"type":null` for a record without a `type` header.
        let is_from_read = self.event_type.is_some() && self.position.is_some();
        if !has_type && !is_from_read && marks().next().is_none() {
            return Err(Invalid(
                "`type` is missing or null; a line without a type has `body` instead of `data`"
                    .to_owned(),
            ));
        }
        let data = if marks().next().is_some() {
            not_null(self.data)
        } else {
            self.data
        };
        let data = event_data(data, self.data_base64.as_deref())?;
        let data = self
            .reserved_data
            .map_or_else(|| data.into_owned(), Vec::from);
        if self.erased == Some(true) && !data.is_empty() {
            return Err(Invalid(
                "an event that is `erased` cannot have `data`".to_owned(),
            ));
        }
        let mut event = NewEvent::new(event_type.unwrap_or_else(|| "none".to_owned()), data);
        event.tags = self
            .tags
            .iter()
            .flatten()
            .map(|tag| value::name("tags", tag))
            .collect::<Result<_, _>>()?;
        if event.tags.iter().any(|tag| is_garbled(tag)) {
            return Err(Invalid(
                "an earlier release has turned the due time of a timer into tags, so it would fire at once: \
                 export it with Leat 0.1.7 or later, or without --events".to_owned(),
            ));
        }
        event.id = self.id.map(|id| value::name("id", id)).transpose()?;
        for (name, raw) in self.metadata.take().into_iter().flatten() {
            if let Some(raw) = raw
                && marks().all(|mark| mark != name)
            {
                event = event.with_metadata(name, value::text("metadata", raw)?);
            }
        }
        event.metadata.extend(headers(
            "metadata_base64",
            self.metadata_base64.take(),
            Encoding::Base64,
        )?);
        let due = self.due_at.map(value::due_time).transpose()?;
        event.due_at = due.map(DueTime::ms);
        let mut record = if is_exported && could_be_read(&event, self.event_type) {
            unchecked_record(event, due)
        } else {
            Record::try_from(event)?
        };
        record
            .headers
            .retain(|header| has_type || header.name != TYPE);
        Ok(marks().fold(record, |record, mark| record.with_header(mark, "true")))
    }
}

/// Whether a read can give this metadata: it shows all tags, and the first type and id, in fields of their own.
fn could_be_read(event: &NewEvent, given_type: Option<&RawValue>) -> bool {
    event.metadata.iter().all(|Header { name, .. }| {
        let is_first_type = name == TYPE && not_null(given_type).is_none();
        let is_first_id = name == ID && event.id.is_none();
        !(name.is_empty() || name == TAG || is_first_type || is_first_id)
    })
}

/// The record of an event that was read. The S2 API may have appended it with headers that `/events` refuses.
fn unchecked_record(event: NewEvent, due: Option<DueTime>) -> Record {
    let mut record = Record::new(event.data);
    record
        .headers
        .extend(due.into_iter().flat_map(DueTime::headers));
    record = record.with_header(TYPE, event.event_type);
    for tag in event.tags {
        record = record.with_header(TAG, tag);
    }
    if let Some(id) = event.id {
        record = record.with_header(ID, id);
    }
    record.headers.extend(event.metadata);
    record
}

fn not_null(raw: Option<&RawValue>) -> Option<&RawValue> {
    raw.filter(|raw| raw.get() != "null")
}

fn headers(
    field: &str,
    pairs: Option<Vec<(String, String)>>,
    encoding: Encoding,
) -> Result<Vec<Header>, Invalid> {
    let decode = |text| encoding.decode(field, text);
    pairs
        .into_iter()
        .flatten()
        .map(|(name, value)| {
            Ok(Header {
                name: decode(name)?,
                value: decode(value)?,
            })
        })
        .collect()
}

fn parse_object(json: &[u8]) -> Result<RawLine<'_>, Invalid> {
    let why = match json.trim_ascii() {
        [b'[', ..] => "expected one JSON object per line, got an array; `jq -c '.[]'` converts it",
        [b'{'] => "expected one JSON object per line, got its beginning; `jq -c .` converts it",
        [b'"', b'{', ..] => {
            "expected a JSON object, got one in quotation marks, as in CSV; write the lines without them"
        }
        [b'{', ..] => {
            return serde_json::from_slice(json).map_err(|error| {
                let why = explain_json(json, &error)
                    .0
                    .replace(" at line 1 column", " at column");
                let advice = if json.contains(&b'\r') {
                    "; lines must end with LF or CR LF, not CR"
                } else {
                    ""
                };
                Invalid(invalid_field(json).unwrap_or_default() + &why + advice)
            });
        }
        _ => "expected a JSON object, such as {\"body\":\"text\"}",
    };
    Err(Invalid(why.to_owned()))
}

/// Takes `data` with the reserved name of serde_json out of a line, because a [`RawValue`] refuses it. Exports of releases
/// up to 0.1.15 can have such lines. Returns the line with an empty object as its `data`, and the real `data`.
fn split_reserved_data(json: &[u8]) -> Option<(String, &str)> {
    #[derive(Deserialize)]
    struct Data<'a> {
        #[serde(borrow)]
        data: &'a RawValue,
    }

    let line = str::from_utf8(json).ok()?;
    // This copy cannot have the name, and has each value at the same offset.
    let masked = line.replace('$', "%").replace(r"\u0024", r"\u0025");
    let masked_data = serde_json::from_str::<Data<'_>>(&masked).ok()?.data.get();
    let start = masked_data.as_ptr().addr() - masked.as_ptr().addr();
    let (before, rest) = line.split_at(start);
    let (data, after) = rest.split_at(masked_data.len());
    let is_reserved = JsonText::parse(data).ok()?.has_reserved_name();
    is_reserved.then(|| ([before, "{}", after].concat(), data))
}

/// The beginning of an error, which names the field whose value is wrong. Parsing every line like this would be slower.
fn invalid_field(json: &[u8]) -> Option<String> {
    let error = serde_path_to_error::deserialize::<_, RawLine<'_>>(
        &mut serde_json::Deserializer::from_slice(json),
    )
    .err()?;
    let path = error.path().to_string();
    let why = error.inner();
    let is_useless =
        why.is_eof() || path.ends_with(['.', '?']) || why.to_string().starts_with("unknown field");
    (!is_useless).then(|| format!("`{path}`: "))
}
