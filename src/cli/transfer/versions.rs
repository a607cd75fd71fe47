//! Refuses imported events that lack a schema version, although the stored events of their type have one.
//!
//! Readers take such events for version 1 and upcast them, which corrupts data that already has the new form. The check
//! samples the newest events before the first line of the import. So an import that is continued passes or fails as it
//! did the first time, whatever versions its own lines have.

use std::collections::BTreeMap;

use crate::cli::transfer::{Failure, explain, input::Entry};
use crate::service::{Service, ServiceError, s2::StreamRef};
use crate::types::event::{EventRead, StoredEvent};
use crate::types::event_version::{VERSION, is_named};
use crate::types::limits::SAMPLE_EVENTS;
use crate::types::query::{QueryItem, RecordLayout};
use crate::types::record::Header;

/// Compares new lines with the events before `start`, the position of the input's first line. The input's own lines do not
/// count, so an import that is continued has the same result as one that was not interrupted.
pub(super) async fn check_versions(
    service: &Service,
    stream: &StreamRef,
    start: u64,
    entries: &[Entry],
) -> Result<(), Failure> {
    let mut first_lines = BTreeMap::new();
    for entry in entries {
        let headers = &entry.record.headers;
        if entry.record.body.is_empty() || is_named(headers) {
            continue;
        }
        let terms = Header::terms(headers, RecordLayout::Stream).unwrap_or_default();
        if let Some(Ok(event_type)) = terms.event_type.map(str::from_utf8) {
            first_lines.entry(event_type).or_insert(entry.line);
        }
    }
    for (event_type, line) in first_lines {
        let newest = newest_version(service, stream, event_type, start).await;
        if let Some(version @ 2..) = newest.map_err(|error| Failure(line, explain(&error)))? {
            let why = format!(
                "the newest events of type {event_type:?} have the version {version}, but readers take one without a version \
                 for 1, and upcast it: name the version of your data in the metadata `{VERSION}`"
            );
            return Err(Failure(line, why));
        }
    }
    Ok(())
}

/// The highest version among the newest events of a type before a position.
async fn newest_version(
    service: &Service,
    stream: &StreamRef,
    event_type: &str,
    before: u64,
) -> Result<Option<u32>, ServiceError> {
    let read = EventRead::from(QueryItem::of_type(event_type));
    let read = read.before(before).backwards();
    let mut reader = service.events().open_reader(stream, read).await?;
    let page = reader.read_page(SAMPLE_EVENTS).await?;
    Ok(page.events.iter().filter_map(StoredEvent::version).max())
}
