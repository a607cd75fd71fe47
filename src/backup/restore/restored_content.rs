//! Decides which of its saved records and settings a restored stream gets, given the time that has passed.
//!
//! Retention counts from the original arrival, so records and whole streams can have expired since the backup. The report
//! names them, and the operator can keep them by removing the time limits of their streams.

use crate::backup::restore::job::Job;
use crate::backup::restore::later_records::LaterRecords;
use crate::storage::format::durable_state::Stage;
use crate::storage::format::expiry::{Removable, is_deleted_as_empty};
use crate::storage::format::manifest::Manifest;
use crate::types::display::duration;
use crate::types::{config::RetentionPolicy, durable::Lifetime};

/// What happens to records and streams that have expired since the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expired {
    /// Expired records and streams are removed, as they would have been in the store.
    Remove,
    /// The affected streams are restored with unlimited retention and lifetime.
    Keep,
}

/// The saved stream with the change that its `later` records have caused: the first event has made it a stream of
/// events, and has ended the built-in retention.
pub(super) fn with_later_settings(job: &Job, later: &LaterRecords) -> Manifest {
    let mut saved = job.saved.clone();
    if !later.supplied.has_events {
        return saved;
    }
    if saved.header.has_default_retention() {
        saved.config.retention_policy = RetentionPolicy::Infinite;
        saved.header.set_has_default_retention(false);
    }
    if !saved.header.has_events() {
        saved.header.note_imported_events();
    }
    saved
}

/// Whether the lifetime of a Durable Stream that was in use is over.
pub(super) fn has_outlived(stream: &Manifest, now_ms: u64) -> bool {
    let durable = stream.log.durable.as_deref();
    durable.is_some_and(|durable| durable.stage == Stage::Ready && durable.has_expired(now_ms))
}

/// Describes what a stream's retention and lifetime remove at `now_ms` of its saved and `later` records, if anything.
pub(super) fn describe_expired(
    saved: &Manifest,
    later: &LaterRecords,
    now_ms: u64,
) -> Option<String> {
    if has_outlived(saved, now_ms) {
        return Some("the whole stream, because its lifetime is over".to_owned());
    }
    let run = &later.supplied;
    if run.positions.is_empty() && is_deleted_as_empty(saved, now_ms) {
        return Some("the whole stream, because it is deleted when it is empty".to_owned());
    }
    let secs = saved.config.retention_policy.age_secs()?;
    let before_ms = now_ms.saturating_sub(secs.saturating_mul(1_000));
    let chunks = saved
        .levels
        .iter()
        .flatten()
        .map(|chunk| (chunk.count, chunk.first_arrival_ms, chunk.last_arrival_ms));
    let inline = saved
        .tail
        .0
        .iter()
        .map(|commit| (commit.count, commit.arrival_ms, commit.arrival_ms));
    let count = run.positions.end - run.positions.start;
    let from_feed = (count > 0).then_some((count, run.first_arrival_ms, run.last_arrival_ms));
    let first = saved.log.last_trim();
    let mut end = saved.first_held();
    let mut to = "to";
    for (count, first_ms, last_ms) in chunks.chain(inline).chain(from_feed) {
        if first_ms >= before_ms {
            break;
        }
        end += count;
        to = if last_ms < before_ms {
            "to"
        } else {
            "to at most"
        };
    }
    (end > first).then(|| {
        format!(
            "records {first} {to} {}, which are older than {}",
            end - 1,
            duration(secs)
        )
    })
}

/// The stream as it is restored. `expired` is `None` if nothing has expired.
pub(super) fn content(mut saved: Manifest, expired: Option<Expired>, now_ms: u64) -> Manifest {
    let keeps = expired == Some(Expired::Keep);
    if keeps {
        saved.config.retention_policy = RetentionPolicy::Infinite;
        saved.config.delete_on_empty_min_age_secs = 0;
    }
    if let Some(durable) = &mut saved.log.durable {
        // Each fork adds itself when it is restored.
        durable.forks.clear();
        if keeps {
            durable.lifetime = Lifetime::Unlimited;
        }
    }
    Removable::new(&saved, now_ms).remove_saved(&mut saved);
    saved
}
