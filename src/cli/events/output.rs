//! The output of `leat events`: JSON Lines for a pipe, and readable text for a terminal.
//!
//! Scripts get the server's JSON with all its fields, and notes go to stderr. Text for a terminal passes through
//! [`printable`], because stored events could otherwise send control sequences to it.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::types::{display::printable, event_json::join_lines, text::any_value, time::rfc3339};

/// The fields of an event that a terminal shows.
#[derive(Deserialize)]
struct EventColumns<'a> {
    position: u64,
    timestamp: u64,
    #[serde(default)]
    stream: String,
    #[serde(rename = "type")]
    event_type: Option<String>,
    tags: Vec<String>,
    #[serde(borrow, default, deserialize_with = "any_value")]
    data: Option<&'a RawValue>,
    data_base64: Option<String>,
    due_at: Option<u64>,
    #[serde(default)]
    metadata: BTreeMap<String, String>,
    #[serde(default)]
    erased: bool,
    #[serde(default)]
    lost: bool,
}

/// Prints the `json` of a response, or the `lines` that describe it if stdout is a terminal.
pub(super) fn print(json: &RawValue, lines: &[String]) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    if !stdout.is_terminal() {
        return print_json(json);
    }
    for line in lines {
        writeln!(stdout, "{}", printable(line))?;
    }
    Ok(())
}

pub(super) fn print_events(events: &[Box<RawValue>]) -> io::Result<()> {
    if !io::stdout().is_terminal() {
        return events.iter().try_for_each(|event| print_json(event));
    }
    for event in events {
        let shown = serde_json::from_str(event.get())?;
        writeln!(io::stdout(), "{}", printable(&describe(shown)))?;
    }
    Ok(())
}

/// Prints a line to stderr, whose errors cannot be reported.
pub(super) fn note(line: &str) {
    let _ = writeln!(io::stderr(), "{}", printable(line));
}

fn print_json(json: &RawValue) -> io::Result<()> {
    let mut line = json.get().as_bytes().to_vec();
    join_lines(&mut line);
    line.push(b'\n');
    io::stdout().write_all(&line)
}

fn describe(event: EventColumns<'_>) -> String {
    let content = match (event.data, event.data_base64) {
        _ if event.erased => "(erased)".to_owned(),
        _ if event.lost => "(lost)".to_owned(),
        // Removing these characters changes no value, because JSON strings have them only as escapes.
        (Some(data), _) => data.get().replace(['\n', '\r', '\t'], ""),
        (None, Some(base64)) => format!("base64:{base64}"),
        (None, None) => String::new(),
    };
    let whole_seconds = event.timestamp - event.timestamp % 1_000;
    let mut columns = vec![
        format!("{:>6}", event.position),
        rfc3339(whole_seconds),
        event.stream,
        event.event_type.unwrap_or_else(|| "(no type)".to_owned()),
        format!("[{}]", event.tags.join(", ")),
        content,
    ];
    columns.extend(event.due_at.map(|ms| format!("due at {}", rfc3339(ms))));
    for (name, value) in event.metadata {
        // Of Leat's own metadata, only the kind of a feed's entry helps a person.
        if name == "leat-type" && value != "record" {
            columns.push(format!("({value})"));
        } else if !name.starts_with("leat-") {
            columns.push(format!("{name}={value}"));
        }
    }
    columns.retain(|column| !column.is_empty());
    columns.join("  ")
}
