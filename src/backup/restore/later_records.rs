//! Finds out from the events of a feed how a stream has continued after its backup.
//!
//! A restore that left those *later records* out would make the stream differ from its feed for good. A [`Survey`] takes
//! the events of the stream's name from the newest to the oldest, and keeps only a summary. It accepts the records of
//! all *related* incarnations, which restores and repairs have given to the stream. They must begin at the saved tail,
//! be consecutive, and occur once. `feed_restore.rs` reads the events, and uploads the records.

use std::ops::{ControlFlow, Range};

use crate::backup::records::feed_copies::FeedCopy;
use crate::backup::records::new_chunk::ArrivedRecord;
use crate::storage::format::manifest::Manifest;
use crate::types::display::{count, records};
use crate::types::feed::{EventKind, FeedEvent};
use crate::types::query::RecordLayout;
use crate::types::record::Header;

const ABSENT: &str = "their events have expired, or are older than the feed";
const REFERENCES: &str = "the first of them is only a reference there";
const ENCRYPTED: &str = "it has no copies of encrypted records";
const MESSAGES: &str = "a restore takes no messages from the feed of a bucket";
const LOST: &str = "they were lost before it had collected them";
const AMBIGUOUS: &str =
    "the stream was restored without them and has got other records at their positions";

/// Consecutive later records of which the feed has whole copies.
#[derive(Clone, Debug, Default)]
pub(super) struct CopiedRun {
    pub(super) positions: Range<u64>,
    /// The part of the feed that has the copies.
    pub(super) in_feed: Range<u64>,
    first_timestamp: u64,
    pub(super) first_arrival_ms: u64,
    pub(super) last_arrival_ms: u64,
    pub(super) metered_bytes: u64,
    /// Whether a record has a type, and so is an event.
    pub(super) has_events: bool,
    first_trim: Option<u64>,
    first_erased: Option<u64>,
}

impl CopiedRun {
    /// Whether the run can continue a stream with this tail and last timestamp.
    fn can_follow(&self, tail: u64, last_timestamp: u64) -> bool {
        self.positions.start == tail && self.first_timestamp >= last_timestamp
    }
}

/// Whether an event stands for records, which may be lost.
fn has_records(event: &FeedEvent) -> bool {
    event.seq_num < event.next_seq_num
}

/// Whether an event stands for records that the feed has not shown before.
fn is_first_showing(copy: &FeedCopy) -> bool {
    has_records(&copy.event) && !copy.is_shown_again
}

/// What the feed has had of a stream after its backup.
#[derive(Debug, Default)]
pub(super) struct LaterRecords {
    /// The records that the feed can supply. They begin at the saved tail.
    pub(super) supplied: CopiedRun,
    /// The tail that the stream has reached, as far as the feed shows it.
    pub(super) end: u64,
    /// Which further records the feed has had or may have had, and why it cannot supply them.
    pub(super) difference: Option<String>,
    /// Whether the feed supplies all records up to the deletion of the stream.
    pub(super) is_complete: bool,
    /// Number of the feed's records that belong to later streams of the same name.
    of_successors: u64,
    /// Whether `supplied` includes records that the feed has yet to collect, and may not be able to copy.
    is_forecast: bool,
}

impl LaterRecords {
    /// The lines for the plan and the report of a restore.
    pub(super) fn describe(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let CopiedRun {
            positions,
            first_trim,
            first_erased,
            ..
        } = &self.supplied;
        if !positions.is_empty() {
            let proviso = if self.is_forecast {
                ", if it can supply them (it has not collected all of them yet)"
            } else {
                ""
            };
            lines.push(format!("{} from the feed{proviso}", records(positions)));
        }
        if let Some(position) = first_erased.filter(|position| positions.contains(position)) {
            lines.push(format!(
                "record {position}, and any later one whose copy in the feed is erased, returns erased"
            ));
        }
        if let Some(position) = first_trim.filter(|position| positions.contains(position)) {
            lines.push(format!(
                "the trim at position {position} and any later ones keep their positions, but trim nothing; \
                 repeat them if they were right"
            ));
        }
        if let Some(difference) = &self.difference {
            lines.push(format!("it differs from the feed, which {difference}"));
        }
        if self.of_successors > 0 {
            lines.push(format!(
                "the feed also keeps {} of a later stream of that name",
                count(self.of_successors, "record")
            ));
        }
        lines
    }
}

/// Summarises the events of a name, newest first.
pub(super) struct Survey<'a> {
    saved: &'a Manifest,
    /// The tail that the stream has reached.
    end: u64,
    /// The kind of the stream's newest event.
    pub(super) newest: Option<EventKind>,
    /// The run that ends with the oldest later record so far.
    run: Option<CopiedRun>,
    /// The lowest position among the later records so far.
    lowest: u64,
    /// The first position that the feed cannot supply, with the reason.
    obstacle: (u64, &'static str),
    /// Records of other streams so far, and those of them that are newer than an event of this stream.
    of_others: u64,
    of_successors: u64,
}

impl<'a> Survey<'a> {
    pub(super) fn new(saved: &'a Manifest) -> Self {
        Self {
            saved,
            end: saved.log.next_seq_num,
            newest: None,
            run: None,
            lowest: u64::MAX,
            obstacle: (u64::MAX, ABSENT),
            of_others: 0,
            of_successors: 0,
        }
    }

    /// Adds the next older event. Breaks if that is part of the saved stream, so that all later ones were seen.
    pub(super) fn add(&mut self, copy: &FeedCopy) -> ControlFlow<()> {
        let event = &copy.event;
        if !event
            .incarnation
            .is_related_to(self.saved.header.incarnation)
        {
            self.of_others += u64::from(event.has_record() && !copy.is_shown_again);
            return ControlFlow::Continue(());
        }
        self.of_successors = self.of_others;
        self.newest.get_or_insert(event.kind);
        self.end = self.end.max(event.next_seq_num);
        if event.next_seq_num > self.saved_tail() {
            if is_first_showing(copy) {
                self.add_later(copy);
            }
        } else if self.is_of_saved_incarnation(event) || self.is_last_saved_record(copy) {
            return ControlFlow::Break(());
        } else if self.takes_place_of_last_saved_record(copy) {
            self.block(self.saved_tail(), AMBIGUOUS);
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }

    fn saved_tail(&self) -> u64 {
        self.saved.log.next_seq_num
    }

    /// Whether an event is the creation or a record of the very incarnation that was saved.
    fn is_of_saved_incarnation(&self, event: &FeedEvent) -> bool {
        event.incarnation == self.saved.header.incarnation
            && (has_records(event) || event.kind == EventKind::Created)
    }

    /// Whether an event has the last saved record, which the feed may have got from an earlier incarnation.
    fn is_last_saved_record(&self, copy: &FeedCopy) -> bool {
        // The feed of a bucket does not mark the messages that it shows again, so older events can still be later ones.
        self.saved.log.durable.is_none()
            && is_first_showing(copy)
            && copy.event.next_seq_num == self.saved_tail()
            && copy.event.timestamp == self.saved.log.last_timestamp
    }

    /// Whether the later records so far follow this event, although it is not the last saved record.
    fn takes_place_of_last_saved_record(&self, copy: &FeedCopy) -> bool {
        is_first_showing(copy) && self.lowest == self.saved_tail()
    }

    fn add_later(&mut self, copy: &FeedCopy) {
        let position = copy.event.seq_num.max(self.saved_tail());
        let is_position_used_again = position >= self.lowest;
        if is_position_used_again {
            self.block(self.lowest, AMBIGUOUS);
        }
        self.lowest = self.lowest.min(position);
        match &copy.original {
            _ if self.saved.cipher.is_some() => self.block(position, ENCRYPTED),
            _ if self.saved.log.durable.is_some() => self.block(position, MESSAGES),
            None if copy.event.kind == EventKind::Lost => self.block(position, LOST),
            None => self.block(position, REFERENCES),
            Some(original) => self.extend_run(copy, original),
        }
    }

    /// Puts a record before the run, or begins another run with it.
    fn extend_run(&mut self, copy: &FeedCopy, original: &ArrivedRecord) {
        let event = &copy.event;
        self.run
            .take_if(|run| !run.can_follow(event.next_seq_num, event.timestamp));
        let run = self.run.get_or_insert_with(|| CopiedRun {
            positions: event.seq_num..event.next_seq_num,
            in_feed: copy.position..copy.position + 1,
            last_arrival_ms: original.arrival_ms,
            ..CopiedRun::default()
        });
        run.positions.start = event.seq_num;
        run.in_feed.start = copy.position;
        run.first_timestamp = event.timestamp;
        run.first_arrival_ms = original.arrival_ms;
        run.metered_bytes += original.metered_bytes();
        let terms = Header::terms(&original.record.headers, RecordLayout::Stream);
        run.has_events |= terms.is_some_and(|terms| terms.event_type.is_some());
        if original.is_erased() {
            run.first_erased = Some(event.seq_num);
        }
        if event.kind == EventKind::Trim {
            run.first_trim = Some(event.seq_num);
        }
    }

    fn block(&mut self, position: u64, why: &'static str) {
        if position < self.obstacle.0 {
            self.obstacle = (position, why);
        }
    }

    pub(super) fn finish(mut self) -> LaterRecords {
        let tail = self.saved_tail();
        let run = self.run.take().filter(|run| run.positions.start == tail);
        if let Some(run) = &run
            && !run.can_follow(tail, self.saved.log.last_timestamp)
        {
            self.block(tail, AMBIGUOUS);
        }
        let (blocked_from, why) = self.obstacle;
        let mut supplied = run.filter(|_| blocked_from > tail).unwrap_or_default();
        supplied.positions = tail..supplied.positions.end.clamp(tail, blocked_from);
        let lacking = supplied.positions.end..self.end;
        let why = if lacking.start == blocked_from {
            why
        } else {
            ABSENT
        };
        LaterRecords {
            supplied,
            end: self.end,
            difference: (!lacking.is_empty())
                .then(|| format!("cannot supply {}, because {why}", records(&lacking))),
            is_complete: false,
            of_successors: self.of_successors,
            is_forecast: false,
        }
    }
}

impl LaterRecords {
    /// Adds the records of a deleted stream that its feed has yet to collect. Only a dry run meets those, because a restore
    /// lets the feed collect them first.
    pub(super) fn expect_uncollected(&mut self, deleted: &Manifest, has_bodies: bool) {
        let uncollected = self.end..deleted.log.next_seq_num;
        if uncollected.is_empty() || self.difference.is_some() {
            return;
        }
        self.end = uncollected.end;
        let why = match deleted.cipher {
            Some(_) => ENCRYPTED,
            None if deleted.log.durable.is_some() => MESSAGES,
            None if !has_bodies => REFERENCES,
            None => {
                self.is_forecast = true;
                let supplied = &mut self.supplied;
                if supplied.positions.is_empty() {
                    supplied.first_arrival_ms = deleted.log.last_arrival_ms;
                }
                supplied.positions.end = uncollected.end;
                supplied.last_arrival_ms = deleted.log.last_arrival_ms;
                supplied.has_events |= deleted.header.has_events();
                return;
            }
        };
        let uncollected = records(&uncollected);
        self.difference = Some(format!("cannot supply {uncollected}, because {why}"));
    }
}
