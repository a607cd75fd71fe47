//! The changes of a stream in a feed, and their positions (*pure*).
//!
//! A feed shows creations, closes and deletions as well as records. One number, the *position*, says how many of these
//! changes of a stream are collected. The functions here compare it with a manifest, to decide whether a commit needs a
//! feed marker, and what a deletion or a sweep must keep. Otherwise records could vanish before they reach the feed
//! (I-27). See `docs/design/feeds.md`.
//!
//! | position | next change, in a stream whose next sequence number is `n` |
//! |---|---|
//! | 0 | the creation |
//! | 1 + `s` | the record with the sequence number `s` |
//! | 1 + `n` | the close |
//! | 2 + `n` | the deletion |

use crate::storage::cas::header::State;
use crate::storage::format::draft::Draft;
use crate::storage::format::durable_state::Stage;
use crate::storage::format::index::Ref;
use crate::storage::format::manifest::Manifest;
use crate::storage::header_fields::feed_role::{
    Completeness, FeedCoverage, FeedRef, FeedRole, Membership, Repeats, is_former_feed,
};
use crate::types::feed::{EventKind, FeedEvent};
use crate::types::id::Incarnation;

/// Position of a stream after one of its events.
pub(crate) fn position_after(event: &FeedEvent) -> u64 {
    event.next_seq_num.saturating_add(match event.kind {
        EventKind::Closed => 2,
        EventKind::Deleted => 3,
        _ => 1,
    })
}

/// Position after all changes of a version.
pub(crate) fn end(manifest: &Manifest) -> u64 {
    match manifest.log.durable.as_deref() {
        Some(durable) if durable.stage == Stage::Creating => 0,
        _ if is_deleted(manifest) => manifest.log.next_seq_num.saturating_add(3),
        durable => manifest
            .log
            .next_seq_num
            .saturating_add(1 + u64::from(durable.is_some_and(|durable| durable.is_closed))),
    }
}

/// Whether clients see a stream as deleted that still has its records.
pub(crate) fn is_deleted(manifest: &Manifest) -> bool {
    manifest.header.state == State::Deleting
        || manifest
            .log
            .durable
            .as_deref()
            .is_some_and(|durable| durable.stage == Stage::DeletedWithForks)
}

/// Whether a stream is deleted or has expired. A feed must not make its records readable again.
pub(crate) fn is_unreadable(manifest: &Manifest, now_ms: u64) -> bool {
    is_deleted(manifest)
        || manifest
            .log
            .durable
            .as_deref()
            .is_some_and(|durable| durable.has_expired(now_ms))
}

/// Arrival time of the last change of a member.
pub(crate) fn last_change_ms(manifest: &Manifest, member: &Membership) -> u64 {
    manifest
        .log
        .last_arrival_ms
        .max(member.created_ms)
        .max(member.deleted_ms.unwrap_or(0))
}

/// Latest arrival time of a stream, in a feed or outside. A feed with `history` takes the time of the creation from the manifest.
pub(crate) fn last_arrival_ms(manifest: &Manifest) -> u64 {
    let member = manifest.header.membership();
    member
        .map_or(manifest.log.last_arrival_ms, |member| {
            last_change_ms(manifest, member)
        })
        .max(manifest.created_at_ms)
}

/// Sequence number of the first record that a feed may still need (I-27).
pub(crate) fn kept_from(manifest: &Manifest) -> u64 {
    match manifest.header.feed_role() {
        Some(FeedRole::Member(member)) => member.saved.saturating_sub(1).max(member.first_seq_num),
        Some(FeedRole::Events { kept_from, .. }) => *kept_from,
        Some(FeedRole::Container(_)) | None => u64::MAX,
    }
}

/// Membership of a stream whose creation, at `created_ms`, and records are still to be collected.
pub(crate) fn new_member(manifest: &Manifest, feed: FeedRef, created_ms: u64) -> Membership {
    let shown_as = manifest.header.incarnation;
    let first_seq_num = manifest.log.trim_point;
    Membership {
        feed,
        shown_as,
        saved: 0,
        marker: None,
        first_seq_num,
        created_ms,
        deleted_ms: None,
        repeats: None,
    }
}

/// Membership of a stream that a restore or repair brings back with its records.
pub(crate) fn returning_member(manifest: &Manifest, feed: FeedRef, created_ms: u64) -> Membership {
    let is_hidden = is_unreadable(manifest, created_ms)
        || manifest
            .identity
            .as_ref()
            .is_some_and(|identity| is_former_feed(&identity.name));
    let saved = if is_hidden { end(manifest) } else { 0 };
    let first_seq_num = manifest.log.last_trim();
    Membership {
        saved,
        first_seq_num,
        ..new_member(manifest, feed, created_ms)
    }
}

/// All records of a returning stream. `None` in a bucket, whose feed cannot be read as events.
pub(crate) fn returned_records(manifest: &Manifest, shown: FeedCoverage) -> Option<Repeats> {
    manifest.log.durable.is_none().then_some(Repeats {
        end: manifest.log.next_seq_num,
        last_timestamp: manifest.log.last_timestamp,
        shown,
    })
}

/// What the manifest of a feed says about its events.
pub(crate) fn completeness(events: &Manifest) -> Completeness {
    match events.header.feed_role() {
        Some(FeedRole::Events { completeness, .. }) => *completeness,
        _ => Completeness::Unstated,
    }
}

/// Whether a feed that begins at `first_seq_num` has kept all its events through restores and repairs.
pub(crate) fn is_complete(events: &Manifest, first_seq_num: u64) -> bool {
    match completeness(events) {
        Completeness::Unstated => first_seq_num == 0,
        Completeness::Complete => true,
        Completeness::Incomplete => false,
    }
}

/// The next version of a feed's manifest, with another completeness. `None` if the stream is no feed, or nothing
/// changes.
pub(crate) fn with_completeness(events: &Manifest, new: Completeness) -> Option<Manifest> {
    let mut role = events.header.feed_role()?.clone();
    match &mut role {
        FeedRole::Events { completeness, .. } if *completeness != new => *completeness = new,
        _ => return None,
    }
    let mut next = events.next();
    next.header.set_feed_role(Some(role));
    Some(next)
}

/// Makes the feed show the stream from its start, under a new incarnation. After a loss, the stream may reuse sequence
/// numbers that the feed has already shown with other records.
pub(crate) fn show_again(next: &mut Manifest, feed: FeedRef, created_ms: u64) {
    let earlier = next
        .header
        .membership()
        .filter(|member| member.feed == feed);
    let shown_as = earlier.map_or(next.header.incarnation, |earlier| earlier.shown_as);
    let shown = match earlier {
        Some(earlier) if earlier.saved >= end(next) => FeedCoverage::Certainly,
        _ => FeedCoverage::IfCollected,
    };
    let member = Membership {
        shown_as: Incarnation::fresh().related_to(shown_as),
        repeats: returned_records(next, shown),
        ..returning_member(next, feed, created_ms)
    };
    next.header.set_feed_role(Some(FeedRole::Member(member)));
}

/// The next version of a stream that has lost its newest records. It begins another history (I-34), and its feed shows it again.
pub(crate) fn after_loss(now: &Manifest) -> Manifest {
    // If the stream is itself a feed, it is incomplete from now on, because the lost changes are not collected again.
    let mut next = with_completeness(now, Completeness::Incomplete).unwrap_or_else(|| now.next());
    next.header.begin_history();
    if let Some(member) = now.header.membership() {
        show_again(&mut next, member.feed.clone(), member.created_ms);
    }
    next
}

/// The version that deletes a live stream: its tombstone, or the state `Deleting` if its feed needs more of it (I-27).
pub(crate) fn deletion(live: &Manifest, due: String) -> Manifest {
    if let Some(member) = live.header.membership() {
        let mut next = Manifest {
            inbox: live.inbox.without_outcomes(),
            ..live.next()
        };
        next.header.state = State::Deleting;
        if member.saved < end(&next) {
            return Manifest {
                due_marker: due,
                ..next
            };
        }
    }
    live.tombstone(due)
}

/// The oldest chunk with records that `base` lacks. A commit can add several chunks, each with its own arrival time.
fn first_added_chunk<'a>(base: &Manifest, next: &'a Manifest) -> Option<&'a Ref> {
    let newest_first = next.refs().rev();
    newest_first
        .take_while(|chunk| chunk.base_seq >= base.log.next_seq_num)
        .last()
}

/// Sets the arrival times of a completed creation and of a deletion. Returns the arrival time of the first change that
/// `next` adds, if any.
pub(crate) fn time_changes(base: Option<&Manifest>, next: &mut Draft, now_ms: u64) -> Option<u64> {
    let mut member = next.header.membership()?.clone();
    let is_same =
        |was: &Membership| (was.feed.id, was.shown_as) == (member.feed.id, member.shown_as);
    let base_end = base
        .filter(|base| base.header.membership().is_some_and(is_same))
        .map(end);
    let from = base_end.unwrap_or(member.saved);
    if end(next) <= from {
        return None;
    }
    if base_end == Some(0) {
        member.created_ms = now_ms;
    }
    if is_deleted(next) {
        member.deleted_ms = Some(now_ms);
    }
    // A stream that joins the feed can bring changes of any age, so its creation is the only safe lower bound.
    let at_ms = if from == 0 || base_end.is_none() {
        member.created_ms
    } else if let Some(chunk) = base.and_then(|base| first_added_chunk(base, next)) {
        chunk.first_arrival_ms.max(member.created_ms)
    } else {
        last_change_ms(next, &member)
    };
    if next.header.membership() != Some(&member) {
        next.edit()
            .header
            .set_feed_role(Some(FeedRole::Member(member)));
    }
    Some(at_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::format::identity::Identity;
    use crate::storage::format::index::Target;
    use crate::storage::key::{CatalogEntry, DataClass, StreamKind};
    use crate::types::id::ObjectId;
    use crate::types::name::{ContainerName, StreamName};

    fn empty_member() -> Manifest {
        let name = StreamName::try_from("s").expect("valid");
        let identity = Identity {
            kind: StreamKind::S2,
            container: Incarnation::fresh(),
            name: name.clone(),
        };
        let entry = CatalogEntry {
            name,
            created_at_ms: 0,
            incarnation: Incarnation::fresh(),
            cipher: None,
        };
        let mut manifest = Manifest::new(&identity, None, &entry, "due".to_owned());
        let feed = FeedRef {
            id: Incarnation::fresh(),
            container: ContainerName::Basin("test-basin".try_into().expect("valid")),
            since_version: 1,
        };
        let role = FeedRole::Member(new_member(&manifest, feed, 0));
        manifest.header.set_feed_role(Some(role));
        manifest
    }

    /// Adds a chunk with one record.
    fn add_chunk(manifest: &mut Manifest, arrival_ms: u64) {
        manifest.push_chunk(Ref {
            id: ObjectId::fresh(),
            target: Target::Chunk {
                class: DataClass::Infinite,
                first: 0,
                footer_at: 0,
                footer_crc: None,
                bytes: 1,
                writer: None,
            },
            base_seq: manifest.log.next_seq_num,
            count: 1,
            timestamp_floor: 0,
            last_timestamp: 0,
            first_arrival_ms: arrival_ms,
            last_arrival_ms: arrival_ms,
            metered_bytes: 9,
        });
        manifest.log.next_seq_num += 1;
        manifest.log.last_arrival_ms = arrival_ms;
    }

    #[test]
    fn the_first_change_of_a_commit_with_several_chunks_is_in_the_oldest_one() {
        let mut base = empty_member();
        add_chunk(&mut base, 100);
        let mut next = base.next();
        add_chunk(&mut next, 200);
        add_chunk(&mut next, 300);
        assert_eq!(time_changes(Some(&base), &mut next.into(), 400), Some(200));
    }
}
