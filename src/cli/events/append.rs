//! `leat events append`: appends events from flags or stdin with one atomic, idempotent request.
//!
//! The first event always has an id, a random one if necessary, so the server recognises a retry. If the outcome stays
//! unknown, the error names that id, with which the user can safely run the command again. With `--skip-stored`, each
//! event must have its own id, because a random one would never be found in the stream.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, IsTerminal};

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize, de::IgnoredAny};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use crate::cli::events::client::{Client, Patience};
use crate::cli::events::flags::{AppendArgs, Data};
use crate::cli::events::output::{note, print};
use crate::cli::events::versions::newest_version;
use crate::process::BoxError;
use crate::runtime::text_input::read_text;
use crate::types::date::check_due_is_no_date;
use crate::types::event_version::VERSION;
use crate::types::sent_event::any_owned_value;
use crate::types::text::{explain_json, parse_json};
use crate::types::{display::size, id::random, limits::JSON_APPEND_BYTES_MAX};

/// An event as the API takes it, or as a read has printed it. The server checks the values.
#[derive(Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields, expecting = "an event")]
struct Event {
    #[serde(rename = "type")]
    event_type: Option<String>,
    tags: Option<Vec<String>>,
    id: Option<String>,
    metadata: Option<BTreeMap<String, String>>,
    #[serde(default, deserialize_with = "any_owned_value")]
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Box<RawValue>>,
    data_base64: Option<String>,
    due_at: Option<Value>,
    #[serde(skip_serializing)]
    position: Option<u64>,
    #[serde(skip_serializing)]
    timestamp: Option<u64>,
    #[serde(rename = "commands_before", skip_serializing)]
    _commands_before: Option<u64>,
    #[serde(skip_serializing)]
    metadata_base64: Option<IgnoredAny>,
    #[serde(skip_serializing)]
    stream: Option<String>,
    #[serde(default, skip_serializing, alias = "lost")]
    erased: bool,
}

impl Event {
    fn names_version(&self) -> bool {
        self.metadata
            .as_ref()
            .is_some_and(|metadata| metadata.contains_key(VERSION))
    }

    /// Whether the user has chosen a timestamp. An event with a position has its timestamp from a read.
    fn has_own_timestamp(&self) -> bool {
        self.timestamp.is_some() && self.position.is_none()
    }

    /// The due time, if it is given as a number, or as a string of digits.
    fn due_ms(&self) -> Option<u64> {
        let due = self.due_at.as_ref()?;
        due.as_u64().or_else(|| due.as_str()?.parse().ok())
    }

    /// Whether the user may have forgotten the event's schema version. An event with a position was printed by a read,
    /// where a missing version means version 1.
    fn may_lack_version(&self) -> bool {
        let has_data = self.data.is_some() || self.data_base64.is_some();
        has_data && self.position.is_none() && !self.names_version()
    }
}

/// A request whose first event has an id.
#[derive(Serialize)]
pub(crate) struct Append<'a> {
    events: Vec<Event>,
    condition: Option<&'a RawValue>,
    skip_stored: bool,
    /// The id of the first event, if this command generated it.
    #[serde(skip)]
    random_id: Option<String>,
}

#[derive(Deserialize)]
struct AppendResponse {
    first: u64,
    last: u64,
    skipped: Option<Vec<usize>>,
    warning: Option<String>,
}

impl<'a> Append<'a> {
    /// Takes the event of the flags, or reads stdin to its end.
    pub(crate) fn new(args: &'a AppendArgs) -> Result<Self, BoxError> {
        if args.event_type.is_some() && args.data.is_none() && has_waiting_input() {
            return Err("nothing was stored, because stdin has bytes that --type would ignore: add `--data -` to store them as the \
                        event's data, or `< /dev/null` for an event without data".into());
        }
        let mut events = match &args.event_type {
            Some(event_type) => vec![Event {
                event_type: Some(event_type.clone()),
                tags: Some(args.tags.clone()),
                data: data_of_flag(args.data.as_ref())?,
                due_at: args.due_at.map(|due| due.ms().into()),
                ..Event::default()
            }],
            None if io::stdin().is_terminal() => Vec::new(),
            None => parse_events(&read_stdin()?)?,
        };
        if let Some(version) = args.event_version {
            set_version(&mut events, version)?;
        }
        let Some(first) = events.first_mut() else {
            return Err(
                "there is no event: use --type, or pipe JSON Lines or an array into the command"
                    .into(),
            );
        };
        let mut random_id = None;
        match (&first.id, &args.id) {
            (Some(own), Some(given)) if own != given => {
                return Err(format!("the first event has the id `{own}`: leave out --id").into());
            }
            (None, None) if args.skip_stored => {
                return Err("with --skip-stored, each event needs an id: use --id, or give each line an `id`".into());
            }
            (None, None) => {
                random_id = Some(HEXLOWER.encode(&random::<16>()));
                first.id.clone_from(&random_id);
            }
            (None, given) => first.id.clone_from(given),
            (Some(_), _) => {}
        }
        Ok(Self {
            events,
            condition: args.condition.as_deref(),
            skip_stored: args.skip_stored,
            random_id,
        })
    }

    /// Refuses events without a schema version whose type has newer versions, since readers would upcast them by mistake.
    pub(crate) async fn check_versions(&self, client: &Client<'_>) -> Result<(), BoxError> {
        let doubtful = self.events.iter().filter(|event| event.may_lack_version());
        let types: BTreeSet<_> = doubtful.flat_map(|event| &event.event_type).collect();
        for event_type in types {
            let newest = newest_version(client, event_type).await;
            let newest = newest.map_err(|failure| format!("nothing was stored: {failure}"))?;
            if let Some(version @ 2..) = newest {
                return Err(format!(
                    "nothing was stored, because the newest events of type {event_type:?} have the version {version}, but readers \
                     take one without a version for 1, and upcast it: name the version of your data with --event-version"
                ).into());
            }
        }
        Ok(())
    }

    pub(crate) async fn send(&self, client: &Client<'_>) -> Result<(), BoxError> {
        let body = serde_json::to_string(self)?;
        let call = client.call::<AppendResponse>("events", "", Some(&body), Patience::Short);
        let answer = match call.await {
            Ok(answer) => answer,
            // The user's own id can be from an earlier append, and so proves nothing.
            Err(failure)
                if self.random_id.is_some()
                    && let Some(first) = failure.stored_before_erasure =>
            {
                let last = first + self.events.len() as u64 - 1;
                note(
                    "An attempt whose response was lost has stored this, and it was erased since.",
                );
                let receipt = to_raw_value(&json!({"first": first, "last": last}))?;
                return Ok(print(&receipt, &[describe_positions(first, last)])?);
            }
            Err(failure) if failure.is_indefinite => {
                return Err(self.unknown(&failure.to_string()));
            }
            Err(failure) => return Err(failure.into()),
        };
        let is_repeat = answer.is_repeat();
        let AppendResponse {
            first,
            last,
            skipped,
            warning,
        } = answer.body;
        if let Some(warning) = warning {
            note(&format!("warning: {warning}"));
        }
        if let Some(skipped) = skipped {
            let stored = self.events.len().saturating_sub(skipped.len());
            let line = format!(
                "Stored {stored} of the events, and skipped {}.",
                skipped.len()
            );
            return Ok(print(&answer.json, &[line])?);
        }
        // With a random id, a duplicate can only be this command's own retry, which is not worth a note.
        if is_repeat && self.random_id.is_none() {
            note("An earlier request has stored this already, so it was not stored again.");
        }
        Ok(print(&answer.json, &[describe_positions(first, last)])?)
    }

    /// The error for an append that may have been stored.
    pub(crate) fn unknown(&self, why: &str) -> BoxError {
        let flag = self.random_id.as_ref().map(|id| format!(" with --id {id}"));
        let flag = flag.unwrap_or_default();
        format!("it is unknown whether the events are stored: {why}; you can safely repeat the command{flag}").into()
    }
}

fn describe_positions(first: u64, last: u64) -> String {
    if first == last {
        format!("Stored at position {first}.")
    } else {
        format!("Stored at positions {first} to {last}.")
    }
}

/// Gives a version to the events that name none.
fn set_version(events: &mut [Event], version: u32) -> Result<(), BoxError> {
    let mut types = BTreeSet::new();
    for event in events.iter_mut().filter(|event| !event.names_version()) {
        types.insert(event.event_type.clone());
        if version > 1 && (types.len() > 1 || event.position.is_some()) {
            return Err(format!(
                "--event-version is for new events of one type, but stdin has several types, or events that were read: \
                 give each event its version in the metadata `{VERSION}`"
            ).into());
        }
        let metadata = event.metadata.get_or_insert_default();
        metadata.insert(VERSION.to_owned(), version.to_string());
    }
    Ok(())
}

/// The data that `--data` gives. Stdin is read only for `--data -`, because it may belong to an enclosing shell loop,
/// or may never end.
fn data_of_flag(flag: Option<&Data>) -> Result<Option<Box<RawValue>>, BoxError> {
    match flag {
        Some(Data::Given(data)) => Ok(Some(data.clone())),
        Some(Data::Stdin) => {
            let data = parse_json(&read_stdin()?);
            let invalid = |why| format!("with `--data -`, stdin must be one value in JSON: {why}");
            Ok(Some(data.map_err(invalid)?))
        }
        None => Ok(None),
    }
}

/// Whether a pipe, socket or file on stdin has unread bytes. This neither waits for bytes nor consumes them.
fn has_waiting_input() -> bool {
    let stdin = io::stdin();
    !stdin.is_terminal() && rustix::io::ioctl_fionread(&stdin).is_ok_and(|bytes| bytes > 0)
}

fn read_stdin() -> Result<Vec<u8>, String> {
    let bytes_max = JSON_APPEND_BYTES_MAX as u64;
    match read_text(io::stdin(), bytes_max) {
        Ok(text) => Ok(text.into_bytes()),
        Err(error) if error.kind() == ErrorKind::FileTooLarge => Err(format!(
            "stdin has more than {}, which is too much for one append",
            size(bytes_max)
        )),
        Err(error) => Err(format!("cannot read stdin: {error}")),
    }
}

/// Parses a sequence of events, or of arrays of events.
fn parse_sequence(input: &[u8]) -> serde_json::Result<Vec<Event>> {
    let values = serde_json::Deserializer::from_slice(input);
    if !input.trim_ascii_start().starts_with(b"[") {
        return values.into_iter().collect();
    }
    let mut events = Vec::new();
    for array in values.into_iter::<Vec<Event>>() {
        events.extend(array?);
    }
    Ok(events)
}

fn parse_events(input: &[u8]) -> Result<Vec<Event>, BoxError> {
    let parsed = parse_sequence(input).map_err(|error| {
        let why = explain_json(input, &error);
        format!(
            r#"stdin must have lines like `{{"type":"a","tags":["b"],"data":1}}`, or an array of such events: {why}"#
        )
    })?;
    let mut events = Vec::new();
    for mut event in parsed {
        let mut has_content = !event.erased;
        // Events that were read from a feed carry `leat-` metadata, which an append must not have.
        if event.stream.is_some()
            && let Some(metadata) = &mut event.metadata
        {
            has_content &= metadata
                .get("leat-type")
                .is_none_or(|kind| kind == "record");
            metadata.retain(|name, _| !name.starts_with("leat-"));
        }
        if let Some(ms) = event.due_ms() {
            check_due_is_no_date(ms, event.position.is_some())
                .map_err(|why| format!("event number {} of stdin: {why}", events.len() + 1))?;
        }
        let why = if !has_content {
            "is erased, lost or a reference, so its data is missing: leave it out"
        } else if event.event_type.is_none() {
            "has no `type`"
        } else if event.metadata_base64.is_some() {
            "has `metadata_base64`, which only `leat import` can store"
        } else if event.has_own_timestamp() {
            "has a `timestamp`, but an append gives its events the current time: leave it out, or keep it with `leat import`"
        } else {
            events.push(event);
            continue;
        };
        return Err(format!("event number {} of stdin {why}", events.len() + 1).into());
    }
    Ok(events)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_due_time_whose_digits_spell_a_date_is_refused_unless_a_read_has_printed_it() {
        let parse = |fields: &str| parse_events(format!(r#"{{"type":"t",{fields}}}"#).as_bytes());
        for fields in [
            r#""due_at":204001151200"#,
            r#""due_at":"204001151200""#,
            r#""due_at":"20400115120000""#,
            r#""due_at":204001151200,"position":3"#,
        ] {
            let error = parse(fields).err().unwrap().to_string();
            assert!(error.contains("write 2040-01-15T12:00:00Z"), "{error}");
        }
        for fields in [
            r#""due_at":2210241600000"#,
            r#""due_at":"2040-01-15T12:00:00Z""#,
            r#""due_at":204001151000,"position":3"#,
        ] {
            assert!(parse(fields).is_ok(), "{fields}");
        }
    }
}
