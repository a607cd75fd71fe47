//! Decides where each stream continues after the events of a saved feed.
//!
//! A backup saves a feed and its streams at different times. So a stream can be ahead of the saved events, behind them, or absent.
//!
//! A [`Continuation`] summarises the saved events of each stream, and compares the restored stream with that summary. A
//! stream that has the last record of its events continues after it. Otherwise it is shown again from its start, and
//! the records that folds have counted are marked. If anything is in doubt, the restore does not declare the feed
//! complete. See "A new feed" in `docs/design/feeds.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::engine::{Error, HeldRange, Result, Stream};
use crate::storage::format::amount::Amount;
use crate::storage::format::feed::backlog::{MarkedStream, SavedBacklog};
use crate::storage::format::feed::position::{end, position_after};
use crate::storage::format::manifest::Manifest;
use crate::storage::header_fields::feed_role::{FeedRef, Membership, Repeats};
use crate::types::feed::{EventForm, EventKind, FeedEvent};
use crate::types::hash::short_hash;
use crate::types::id::Incarnation;
use crate::types::name::StreamName;
use crate::types::record::Record;

/// What a backup says about the changes that its feed lacked.
#[derive(Debug)]
pub(crate) struct UncollectedChanges {
    pub(crate) backlog: SavedBacklog,
    /// A stream that is not in the backlog, and has no saved events, had no uncollected change from before this time.
    pub(crate) from_ms: u64,
    /// The events of the changes before this time have expired in the saved feed.
    pub(crate) kept_from_ms: u64,
    /// The former feed may have shown changes after this time, with timestamps that the backup does not know.
    pub(crate) until_ms: u64,
}

/// What the saved events show of a stream, across its *related* incarnations: those that restores and repairs have
/// given it.
#[derive(Clone, Copy, Debug)]
struct Trace {
    /// The incarnation under which the stream's last saved event shows it.
    shown_as: Incarnation,
    /// The stream's position after its last saved event.
    position: u64,
    next_seq_num: u64,
    is_deleted: bool,
    /// Timestamp of the last saved event in the feed.
    collected_ms: u64,
    /// Sequence number and timestamp of the last record that the events show for `shown_as`.
    last_record: Option<(u64, u64)>,
    /// The records that the events show, across all related incarnations.
    records: Repeats,
}

/// Where a restored stream with saved events continues in the new feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JoinPoint {
    AfterEvents,
    /// At the start of the stream. The records that were shown before are marked, so that folds leave them out.
    WithRepeats,
}

/// A summary of a feed's saved events, from which each restored stream gets its position in the new feed.
#[derive(Debug)]
pub(super) struct Continuation<'a> {
    feed: &'a FeedRef,
    uncollected: &'a UncollectedChanges,
    /// The streams that have had each name, in the order of their last events.
    traces: BTreeMap<StreamName, Vec<Trace>>,
    /// The saved incarnations whose streams have joined.
    joined: Mutex<BTreeMap<Incarnation, JoinPoint>>,
    /// Names in the saved backlog whose streams were restored with all their uncollected records.
    returned: Mutex<BTreeSet<String>>,
    has_doubts: AtomicBool,
}

impl<'a> Continuation<'a> {
    pub(super) fn new(feed: &'a FeedRef, uncollected: &'a UncollectedChanges) -> Self {
        Self {
            feed,
            uncollected,
            traces: BTreeMap::new(),
            joined: Mutex::default(),
            returned: Mutex::default(),
            has_doubts: AtomicBool::new(false),
        }
    }

    /// The incarnation that the new feed shows for a saved one. It differs, because the stream may use sequence numbers again.
    pub(super) fn renewed(&self, saved: Incarnation) -> Incarnation {
        let high = short_hash(&[self.feed.id.as_bytes(), saved.as_bytes()]);
        let low = short_hash(&[saved.as_bytes(), self.feed.id.as_bytes()]);
        let hash = (u128::from(high) << 64) | u128::from(low);
        Incarnation::from_bytes(hash.to_be_bytes()).related_to(saved)
    }

    /// Adds a saved event to the summary of its stream. Events must be added in the order of the feed.
    pub(super) fn add(&mut self, event: &FeedEvent, collected_ms: u64) {
        let traces = self
            .traces
            .entry(event.stream.clone())
            .or_insert_with(|| Vec::with_capacity(1));
        let index = traces
            .iter()
            .rposition(|trace| trace.shown_as.is_related_to(event.incarnation));
        let earlier = index.map(|index| traces.remove(index));
        let same = earlier.filter(|earlier| earlier.shown_as == event.incarnation);
        let mut trace = Trace {
            shown_as: event.incarnation,
            position: position_after(event),
            next_seq_num: event.next_seq_num,
            is_deleted: event.kind == EventKind::Deleted,
            collected_ms,
            last_record: same.and_then(|same| same.last_record),
            records: earlier.map_or(Repeats::NONE, |earlier| earlier.records),
        };
        if event.has_record() {
            trace.last_record = Some((event.seq_num, event.timestamp));
            trace.records.include(event);
        }
        traces.push(trace);
    }

    /// Decides with which position a restored stream joins the feed. `from_start` is the membership that would show all
    /// its records.
    pub(super) async fn member(
        &self,
        stream: &Stream,
        found: &Manifest,
        from_start: Membership,
    ) -> Result<Membership> {
        let name = &stream.identity.name;
        let is_related = |other: Incarnation| other.is_related_to(found.header.incarnation);
        if found.log.last_arrival_ms > self.uncollected.until_ms {
            self.has_doubts.store(true, Ordering::Relaxed);
        }
        let traces = self.traces_of(name.as_str());
        let related = traces.iter().find(|trace| is_related(trace.shown_as));
        let marked = self.claim_backlog(name, found);
        let repeats_of = |trace: &Trace| {
            let shown = trace.records.before(found.log.next_seq_num);
            let known = marked.as_ref().and_then(|marked| marked.repeats);
            known.filter(|known| known.end > shown.end).unwrap_or(shown)
        };

        if let Some(last) = traces.last().filter(|last| !last.is_deleted) {
            // In data up to 0.1.6, a restored or repaired stream has an unrelated incarnation, so the times are compared, too.
            let may_be_same = is_related(last.shown_as) || last.collected_ms > found.created_at_ms;
            if may_be_same && continues(stream, found, last).await? {
                self.joined
                    .lock()
                    .insert(last.shown_as, JoinPoint::AfterEvents);
                return Ok(Membership {
                    shown_as: self.renewed(last.shown_as),
                    saved: last.position,
                    first_seq_num: 0,
                    repeats: Some(repeats_of(last))
                        .filter(|repeats| repeats.end > last.next_seq_num),
                    ..from_start
                });
            }
            if may_be_same && related.is_none() {
                self.has_doubts.store(true, Ordering::Relaxed);
            }
        }
        let Some(trace) = related else {
            return self.without_events(stream, found, marked, from_start).await;
        };
        let repeats = repeats_of(trace);
        if repeats != Repeats::NONE {
            self.joined
                .lock()
                .insert(trace.shown_as, JoinPoint::WithRepeats);
        }
        Ok(Membership {
            repeats: Some(repeats),
            ..from_start
        })
    }

    /// The stream's saved membership, if the backup lists it with uncollected changes and all its records were
    /// restored. Also adds it to `returned`.
    fn claim_backlog(&self, name: &StreamName, found: &Manifest) -> Option<Membership> {
        let marked = self.uncollected.backlog.streams.get(name.as_str())?;
        if marked.created_at_ms != found.created_at_ms || marked.tail > found.log.next_seq_num {
            return None;
        }
        self.returned.lock().insert(name.to_string());
        marked.member()
    }

    /// The membership of a stream of which no event is saved.
    async fn without_events(
        &self,
        stream: &Stream,
        found: &Manifest,
        marked: Option<Membership>,
        mut member: Membership,
    ) -> Result<Membership> {
        let mut from_ms = self.uncollected.kept_from_ms;
        match marked {
            Some(marked) => {
                member.saved = marked.saved.min(end(found));
                member.first_seq_num = marked.first_seq_num.min(found.log.next_seq_num);
                member.repeats = marked.repeats;
            }
            None => from_ms = from_ms.max(self.uncollected.from_ms),
        }
        if found.created_at_ms < from_ms {
            let position = if found.log.last_arrival_ms < from_ms {
                end(found)
            } else {
                1 + stream.first_arrived_after(found, from_ms - 1).await?
            };
            member.saved = member.saved.max(position);
        }
        Ok(member)
    }

    fn traces_of(&self, name: &str) -> &[Trace] {
        let name = StreamName::try_from(name).ok();
        let traces = name.and_then(|name| self.traces.get(&name));
        traces.map_or(&[], Vec::as_slice)
    }

    /// The events `deleted` for the saved streams that no restored stream continues. Call this after all streams have
    /// joined.
    pub(super) fn deletions(&self, form: EventForm) -> Vec<Record> {
        let joined = self.joined.lock();
        let mut deletions = Vec::new();
        for (name, traces) in &self.traces {
            let Some(last) = traces.last().filter(|last| !last.is_deleted) else {
                continue;
            };
            let joined = joined.get(&last.shown_as).copied();
            if joined == Some(JoinPoint::AfterEvents) {
                continue;
            }
            let event = FeedEvent::new(
                EventKind::Deleted,
                name.clone(),
                self.renewed(last.shown_as),
                last.next_seq_num..last.next_seq_num,
                last.collected_ms,
            );
            let mut record = event.encode(form, None);
            record.timestamp = Some(event.timestamp);
            // The stream returns with its records, so reads of events must skip this deletion, as they skip the
            // repeated records.
            if joined == Some(JoinPoint::WithRepeats) && form == EventForm::Headers {
                event.mark_shown_again(&mut record);
            }
            deletions.push(record);
        }
        deletions
    }

    /// Whether the new feed gets every record that the saved feed had still to collect, and no other. Call this after
    /// all streams have joined.
    pub(super) fn is_exact(&self) -> bool {
        let returned = self.returned.lock();
        let mut backlog = self.uncollected.backlog.streams.iter();
        !self.has_doubts.load(Ordering::Relaxed)
            && backlog
                .all(|(name, marked)| returned.contains(name) || self.has_records_of(name, marked))
    }

    /// Whether a stream of the backlog needs no further events for its records.
    fn has_records_of(&self, name: &str, marked: &MarkedStream) -> bool {
        let Some(member) = marked.member() else {
            return false;
        };
        let has_all = |trace: &Trace| {
            trace.shown_as.is_related_to(member.shown_as) && trace.records.end >= marked.tail
        };
        member.saved > marked.tail
            || member.first_seq_num >= marked.tail
            || self.traces_of(name).iter().any(has_all)
    }
}

/// Whether a stream has all changes that the events have shown.
async fn continues(stream: &Stream, found: &Manifest, trace: &Trace) -> Result<bool> {
    if trace.position > end(found) || trace.next_seq_num > found.log.next_seq_num {
        return Ok(false);
    }
    let is_related = trace.shown_as.is_related_to(found.header.incarnation);
    let Some((seq_num, timestamp)) = trace.last_record else {
        return Ok(is_related);
    };
    if seq_num + 1 == found.log.next_seq_num {
        return Ok(timestamp == found.log.last_timestamp);
    }
    if seq_num < found.first_held() {
        return Ok(is_related);
    }
    // Compare the timestamp, because after a data loss another record can have that sequence number.
    let wanted = HeldRange {
        from: seq_num,
        until_ms: u64::MAX,
        amount: Amount { count: 1, bytes: 1 },
    };
    match stream.read_held(found, wanted, None).await {
        Ok(held) => Ok(held
            .first()
            .is_some_and(|first| first.record.timestamp == timestamp)),
        // In doubt, the feed shows the stream again from its start, which loses nothing.
        Err(Error::Missing(_) | Error::Unreadable { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}
