//! What of a stream can be removed, and when the sweeper must visit it (*pure*).
//!
//! [`Removable`] says which records are trimmed or past their retention, and are not needed by a feed.
//! [`next_visit_ms`] takes the earliest of all reasons for a visit. A visit that is too early only costs requests, and
//! one that is too late keeps storage in use. Reads apply trims and retention themselves. See `docs/design/sweeper.md`.
//!
//! All times are those of the store. Records are removed one minute later than necessary, because the clocks of readers
//! may be slow.

use crate::storage::format::durable_state::Stage;
use crate::storage::format::feed::position::kept_from;
use crate::storage::format::index::{Ref, Target};
use crate::storage::format::manifest::Manifest;
use crate::storage::format::usage::UsageStream;
use crate::storage::frame::Place;
use crate::types::config::RetentionPolicy;

/// Delay between the expiry of records or streams and their removal.
pub(crate) const SLACK_MS: u64 = 60_000;
/// Number of small chunks that are worth merging.
pub(crate) const MERGED_CHUNKS_MIN: usize = 32;
const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;
/// Shortest time between two visits, unless the first one left work to do.
const VISIT_MS_MIN: u64 = 10 * MINUTE_MS;
/// Longest time between two visits.
const VISIT_MS_MAX: u64 = 365 * DAY_MS;
/// Time after which an express stream without appends moves to the main store, which is cheaper and in several zones.
const EXPRESS_MS: u64 = DAY_MS;
/// Time until the search for orphans after the last append.
const ORPHANS_MS: u64 = 30 * DAY_MS;
/// Time until a visit that removes the segments of an event index which larger ones have replaced.
pub(crate) const MERGED_SEGMENTS_MS: u64 = 2 * HOUR_MS;

/// Records of a stream that are trimmed or expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Removable {
    /// Records below this sequence number are trimmed.
    below_seq_num: u64,
    /// Records that arrived before this time are expired.
    before_ms: u64,
    /// Records from this sequence number on stay for a feed.
    kept_from: u64,
}

impl Removable {
    /// Removable records of a stream at this time.
    #[must_use]
    pub fn new(manifest: &Manifest, now_ms: u64) -> Self {
        let before_ms = match manifest.config.retention_policy {
            RetentionPolicy::Infinite => 0,
            RetentionPolicy::Age(secs) => {
                now_ms.saturating_sub(secs.saturating_mul(1_000).saturating_add(SLACK_MS))
            }
        };
        Self {
            below_seq_num: manifest.log.trimmed_to(now_ms.saturating_sub(SLACK_MS)),
            before_ms,
            kept_from: kept_from(manifest),
        }
    }

    /// Sequence number below which records are removable because of a trim.
    pub(crate) fn trimmed_to(&self) -> u64 {
        self.below_seq_num.min(self.kept_from)
    }

    /// Whether all records of a chunk or index page are removable.
    #[must_use]
    pub fn contains_all(&self, object: &Ref) -> bool {
        self.contains(object.end_seq(), object.last_arrival_ms)
    }

    /// Whether a chunk is removable, and is in a data class whose lifecycle rule may have deleted it already.
    pub(crate) fn may_be_missing(&self, chunk: &Ref) -> bool {
        let has_rule =
            matches!(chunk.target, Target::Chunk { class, .. } if class.days().is_some());
        has_rule && self.contains_all(chunk)
    }

    /// Number of the refs at the start of a list whose records are all removable.
    pub(crate) fn count_leading(&self, refs: &[Ref]) -> usize {
        refs.iter()
            .take_while(|object| self.contains_all(object))
            .count()
    }

    /// Whether some records of a chunk or index page are removable, but not all.
    #[must_use]
    pub(crate) fn contains_some(&self, object: &Ref) -> bool {
        !self.contains_all(object)
            && (object.base_seq < self.below_seq_num || object.first_arrival_ms < self.before_ms)
    }

    /// Whether all records are removable up to `end_seq` (exclusive), the last of which arrived at `last_arrival_ms`.
    fn contains(&self, end_seq: u64, last_arrival_ms: u64) -> bool {
        end_seq <= self.kept_from
            && (end_seq <= self.below_seq_num || last_arrival_ms < self.before_ms)
    }

    /// Whether the stream has no records, or only removable ones.
    #[must_use]
    pub(crate) fn is_all_of(&self, manifest: &Manifest) -> bool {
        let log = &manifest.log;
        log.next_seq_num == 0 || self.contains(log.next_seq_num, log.last_arrival_ms)
    }

    /// Removes records from a manifest without index pages, as a backup has it.
    pub(crate) fn remove_saved(&self, saved: &mut Manifest) {
        for chunks in &mut saved.levels {
            chunks.drain(..self.count_leading(chunks));
        }
        self.remove_inline(saved);
    }

    /// Removes records from the manifest itself, and raises the trim point to the first remaining record.
    pub(crate) fn remove_inline(&self, manifest: &mut Manifest) {
        // Records in chunks are older, so they must be removed first.
        if manifest.levels.iter().all(Vec::is_empty) {
            let mut end_seq = manifest.tail_base();
            let removed = manifest.tail.0.iter().take_while(|commit| {
                end_seq += commit.count;
                self.contains(end_seq, commit.arrival_ms)
            });
            let removed = removed.count();
            manifest.tail.0.drain(..removed);
        }
        manifest.log.trim_point = manifest.log.trim_point.max(manifest.first_held());
    }
}

/// Whether the stream must be deleted because of its setting `delete_on_empty`, unless it has a subscription.
#[must_use]
pub(crate) fn is_empty_for_too_long(manifest: &Manifest, now_ms: u64) -> bool {
    let wait_ms = manifest
        .config
        .delete_on_empty_min_age_secs
        .saturating_mul(1_000);
    wait_ms > 0
        && Removable::new(manifest, now_ms).is_all_of(manifest)
        && now_ms
            > last_write_ms(manifest)
                .saturating_add(wait_ms)
                .saturating_add(SLACK_MS)
}

/// Whether `delete_on_empty` ends the stream: it has been empty for too long, and has no subscription.
#[must_use]
pub(crate) fn is_deleted_as_empty(manifest: &Manifest, now_ms: u64) -> bool {
    is_empty_for_too_long(manifest, now_ms) && !manifest.header.is_followed()
}

fn last_write_ms(manifest: &Manifest) -> u64 {
    manifest.log.last_arrival_ms.max(manifest.created_at_ms)
}

/// Time at which the sweeper should visit a stream, if nothing happens to it until then.
///
/// A visit costs as much as two appends. So streams are visited only when there is something to do.
#[must_use]
pub(crate) fn next_visit_ms(manifest: &Manifest, now_ms: u64) -> u64 {
    if manifest.maintenance.copy.is_some() {
        return now_ms;
    }
    let reasons = [
        expiry_ms(manifest, now_ms),
        emptiness_ms(manifest, now_ms),
        end_ms(manifest, now_ms),
        end_of_usage_ms(manifest, now_ms),
        has_trimmed_records(manifest).then_some(now_ms + DAY_MS),
        manifest.maintenance.is_search_requested().then_some(now_ms),
        event_index_ms(manifest, now_ms),
        has_chunks_to_merge(manifest).then_some(now_ms + DAY_MS),
        (manifest.place == Place::Express)
            .then_some(last_write_ms(manifest).saturating_add(EXPRESS_MS)),
        has_new_chunks(manifest).then_some(last_write_ms(manifest).saturating_add(ORPHANS_MS)),
    ];
    let earliest_ms = reasons.into_iter().flatten().min().unwrap_or(u64::MAX);
    earliest_ms.clamp(now_ms + VISIT_MS_MIN, now_ms + VISIT_MS_MAX)
}

/// Extends a delay by a quarter, so that one visit finds many expired records instead of a few.
fn with_patience(ms: u64) -> u64 {
    ms.saturating_add(ms / 4).saturating_add(2 * SLACK_MS)
}

/// Time at which expired records are removed.
fn expiry_ms(manifest: &Manifest, now_ms: u64) -> Option<u64> {
    let age_ms = manifest
        .config
        .retention_policy
        .age_secs()?
        .saturating_mul(1_000);
    if let Some(oldest) = manifest.refs().next() {
        // The visit must come before a lifecycle rule deletes the chunk. Otherwise a longer retention could make
        // records readable again whose chunk is gone.
        let patience_ms = DAY_MS.min(age_ms / 4);
        let after_ms = age_ms.saturating_add(patience_ms + 2 * SLACK_MS);
        return Some(match oldest.target {
            Target::Chunk { .. } => oldest.last_arrival_ms.saturating_add(after_ms),
            // The ref of a page does not say when its first chunk expires. Estimate that, but leave time between visits.
            Target::Page { .. } => oldest
                .first_arrival_ms
                .saturating_add(after_ms)
                .max(now_ms + patience_ms),
        });
    }
    match manifest.tail.0.first() {
        Some(oldest) => Some(oldest.arrival_ms.saturating_add(with_patience(age_ms))),
        // A new, empty stream will probably get records soon, so plan the visit for their expiry.
        None => {
            let first_ms = manifest.created_at_ms.saturating_add(with_patience(age_ms));
            (manifest.log.next_seq_num == 0 && first_ms > now_ms).then_some(first_ms)
        }
    }
}

/// Time at which the stream is deleted because it will have been empty for long enough. A stream with a subscription is
/// spared, and only gets a daily check whether a subscription remains.
fn emptiness_ms(manifest: &Manifest, now_ms: u64) -> Option<u64> {
    let wait_ms = match manifest.config.delete_on_empty_min_age_secs {
        0 => return None,
        secs => secs.saturating_mul(1_000),
    };
    let is_empty = manifest.log.last_trim() == manifest.log.next_seq_num;
    let empty_after_ms = if is_empty {
        0
    } else {
        let age_secs = manifest.config.retention_policy.age_secs()?;
        age_secs.saturating_mul(1_000)
    };
    let at_ms = last_write_ms(manifest).saturating_add(with_patience(empty_after_ms.max(wait_ms)));
    if manifest.header.is_followed() {
        return Some(at_ms.max(now_ms + DAY_MS));
    }
    Some(at_ms)
}

/// Time at which a Durable Stream expires, or at which an interruption is repaired.
fn end_ms(manifest: &Manifest, now_ms: u64) -> Option<u64> {
    let durable = manifest.log.durable.as_deref()?;
    match durable.stage {
        Stage::Ready => durable
            .lifetime
            .ends_ms(durable.last_used_ms)
            .map(|ms| ms.saturating_add(SLACK_MS)),
        Stage::Creating => Some(now_ms + DAY_MS),
        // The deletion of the last fork ends the source, so this visit is only a fallback.
        Stage::DeletedWithForks => Some(now_ms + 30 * DAY_MS),
    }
}

/// End of the last hour with usage, which the sweeper sums up then. After that, there is nothing to do.
fn end_of_usage_ms(manifest: &Manifest, now_ms: u64) -> Option<u64> {
    let identity = manifest
        .identity
        .as_ref()
        .filter(|identity| UsageStream::Minutes.has(identity));
    let end_ms = (manifest.log.last_arrival_ms / HOUR_MS + 1) * HOUR_MS;
    // The extra minute covers a commit that completes just after the end of its hour.
    (identity.is_some() && end_ms + MINUTE_MS > now_ms).then_some(end_ms)
}

/// Time at which an event index is built for older records, or at which its many merged segments are removed.
fn event_index_ms(manifest: &Manifest, now_ms: u64) -> Option<u64> {
    let index = manifest.header.event_index()?;
    let has_grown = manifest.log.next_seq_num
        >= index
            .span(index.whole_level + 1, manifest.maintenance.visited_to)
            .end;
    if index.is_incomplete {
        Some(now_ms)
    } else {
        has_grown.then_some(now_ms + MERGED_SEGMENTS_MS)
    }
}

/// Whether a visit may find trimmed records to remove.
fn has_trimmed_records(manifest: &Manifest) -> bool {
    let trim = manifest.log.last_trim();
    let is_new = trim > manifest.maintenance.trimmed_to && trim > manifest.first_held();
    // A writer can roll trimmed records into a chunk during a visit.
    let oldest = manifest.refs().next();
    is_new || oldest.is_some_and(|oldest| oldest.end_seq() <= trim)
}

/// Arrival time from which on records are worth merging. Earlier ones expire within a day.
pub(crate) fn merged_from_ms(manifest: &Manifest, now_ms: u64) -> u64 {
    let age_secs = manifest.config.retention_policy.age_secs();
    age_secs.map_or(0, |secs| {
        (now_ms + DAY_MS).saturating_sub(secs.saturating_mul(1_000))
    })
}

/// Whether enough chunks were added since the last visit.
fn has_chunks_to_merge(manifest: &Manifest) -> bool {
    let is_new = |object: &&Ref| object.end_seq() > manifest.maintenance.visited_to;
    let mut levels = manifest.levels.iter();
    let chunks = levels
        .next()
        .map_or(0, |refs| refs.iter().filter(is_new).count());
    chunks >= MERGED_CHUNKS_MIN || levels.flatten().any(|page| is_new(&page))
}

/// Whether there may be orphans that no visit has searched for. A short event stream has never committed a chunk, so
/// its rare orphans wait for the yearly visit.
fn has_new_chunks(manifest: &Manifest) -> bool {
    manifest.may_have_chunks()
        && !manifest.is_short_event_stream()
        && manifest.maintenance.collected_ms < last_write_ms(manifest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::format::identity::Identity;
    use crate::storage::format::tail::InlineCommit;
    use crate::storage::key::{CatalogEntry, StreamKind};
    use crate::types::id::Incarnation;
    use crate::types::name::StreamName;

    const CREATED: u64 = 1_000 * DAY_MS;

    /// A stream with a retention of eight days.
    fn stream() -> Manifest {
        let name = StreamName::try_from("s").expect("valid");
        let identity = Identity {
            kind: StreamKind::S2,
            container: Incarnation::fresh(),
            name: name.clone(),
        };
        let entry = CatalogEntry {
            name,
            created_at_ms: CREATED,
            incarnation: Incarnation::fresh(),
            cipher: None,
        };
        let mut manifest = Manifest::new(&identity, None, &entry, "due".to_owned());
        manifest.config.retention_policy = RetentionPolicy::Age(8 * DAY_MS / 1_000);
        manifest
    }

    fn append(manifest: &mut Manifest, arrival_ms: u64) {
        let commit = InlineCommit {
            arrival_ms,
            last_timestamp: 0,
            count: 1,
            metered_bytes: 8,
            run: "x".into(),
        };
        manifest.tail.0.push(commit);
        manifest.log.next_seq_num += 1;
        manifest.log.last_arrival_ms = arrival_ms;
    }

    /// Days until the next visit.
    fn days(manifest: &Manifest, now_ms: u64) -> u64 {
        (next_visit_ms(manifest, now_ms) - now_ms) / DAY_MS
    }

    #[test]
    fn a_stream_is_visited_when_its_records_have_expired() {
        let mut manifest = stream();
        assert_eq!(days(&manifest, CREATED), 10);
        append(&mut manifest, CREATED + DAY_MS);
        append(&mut manifest, CREATED + 2 * DAY_MS);
        assert_eq!(days(&manifest, CREATED + DAY_MS), 10);
        let visited_ms = CREATED + 12 * DAY_MS;
        Removable::new(&manifest, visited_ms).remove_inline(&mut manifest);
        assert!(manifest.tail.0.is_empty());
        assert_eq!(
            days(&manifest, visited_ms),
            365,
            "an empty stream needs no visit"
        );
    }

    #[test]
    fn a_stream_that_was_never_written_is_visited_once() {
        assert_eq!(days(&stream(), CREATED + 11 * DAY_MS), 365);
    }

    #[test]
    fn delete_on_empty_brings_the_visit_forward_after_a_trim() {
        let mut manifest = stream();
        manifest.config.delete_on_empty_min_age_secs = 2 * DAY_MS / 1_000;
        append(&mut manifest, CREATED);
        assert_eq!(days(&manifest, CREATED), 10);
        manifest.log.trim_later(1, CREATED);
        assert_eq!(days(&manifest, CREATED), 1, "the trimmed record is removed");
        manifest.tail.0.clear();
        assert_eq!(days(&manifest, CREATED), 2);
    }

    #[test]
    fn a_usage_stream_is_visited_when_an_hour_is_over() {
        let mut manifest = stream();
        manifest.identity = Some(UsageStream::Minutes.identity());
        append(&mut manifest, CREATED + HOUR_MS / 2);
        assert_eq!(
            next_visit_ms(&manifest, CREATED + HOUR_MS / 2),
            CREATED + HOUR_MS
        );
        assert_eq!(
            days(&manifest, CREATED + 2 * HOUR_MS),
            9,
            "it was summed up"
        );
        manifest.identity = Some(UsageStream::Hours.identity());
        assert_eq!(days(&manifest, CREATED + HOUR_MS / 2), 10);
    }

    #[test]
    fn a_subscription_keeps_an_empty_stream_from_counting_as_deleted() {
        let mut manifest = stream();
        manifest.config.delete_on_empty_min_age_secs = 1;
        assert!(is_deleted_as_empty(&manifest, CREATED + DAY_MS));
        manifest.header.toggle_followed();
        assert!(!is_deleted_as_empty(&manifest, CREATED + DAY_MS));
    }
}
