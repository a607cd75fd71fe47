//! Which records of a stream an erasure selects, and chunks without them (*pure*).
//!
//! An erasure selects the matching records that had arrived under a name at the time of its request, and their copies. Where it
//! knows the position of that moment, positions decide, and no clock matters. Everywhere else, arrival times decide.
//!
//! Both possible mistakes are serious: selecting too little leaves personal data behind, and selecting too much
//! destroys later records for good. So requests, sweeps, repairs and restores all use this one [`Rule`]. Here, the
//! *origin* is the stream that the request named, and a *saved* stream is one in a backup. `docs/design/erasure.md` has
//! a table of the cases.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;

use crate::storage::format::chunk::{ChunkWriter, read_records};
use crate::storage::format::erasures::erased::Form;
use crate::storage::format::erasures::erasure::{Erasure, Extent, Origin, Part};
use crate::storage::format::subscription::parked_answer::without_answer;
use crate::storage::format::{index::Ref, manifest::Manifest};
use crate::storage::header::DocumentHeader;
use crate::storage::header_fields::feed_role::parked_name;
use crate::storage::{frame::Damaged, key, key::DataClass};
use crate::types::event::History;
use crate::types::feed::{EventKind, FeedEvent};
use crate::types::id::{Incarnation, ObjectId};
use crate::types::name::StreamName;
use crate::types::query::{Query, QueryItem, RecordLayout, Terms};
use crate::types::record::{Header, SequencedRecord};

/// An erasure, as it applies to one stream.
#[derive(Clone, Debug)]
pub(crate) struct Rule {
    /// Name of the origin: the stream for which the erasure was requested.
    name: StreamName,
    /// Time of the request.
    pub(crate) started_ms: u64,
    origin: Origin,
    query: Option<Query>,
    positions: BTreeMap<u64, u64>,
    fingerprints: BTreeSet<u64>,
    placeholders: BTreeSet<u64>,
    /// The records that are known by their positions to be older than the request.
    extent: Extent,
    /// In a saved stream, the records that have arrived until this time are older than the request, too.
    until_ms: Option<u64>,
    /// In a saved stream with copies, this time takes the place of `earlier_end` if that belongs to another history.
    earlier_until_ms: Option<u64>,
    /// The erasure's part for a stream with copies; `None` if the stream has the original records.
    copies: Option<Part>,
    /// The history of the stream in which the positions of the rule count, if that is known.
    history: Option<History>,
    /// Whether a repair after the request may have given the listed positions to other records.
    may_be_renumbered: bool,
}

/// Whether a position is known to name the same record as at the time of the request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Numbering {
    OfRequest,
    Unknown,
}

/// How the records that a rule may select are found.
pub(crate) enum Candidates {
    At(Vec<Range<u64>>),
    Matching(Query),
}

impl Rule {
    /// The rule for the origin, or for the stream of a part with its copies.
    pub(crate) fn new(erasure: &Erasure, copies: Option<Part>) -> Self {
        Self {
            name: erasure.own().identity().name,
            started_ms: erasure.started_ms,
            origin: erasure.origin.clone(),
            query: erasure.query(),
            positions: erasure.positions.clone(),
            fingerprints: erasure.positions.values().copied().collect(),
            placeholders: erasure.placeholders.iter().copied().collect(),
            extent: erasure.extent(),
            until_ms: None,
            earlier_until_ms: None,
            history: copies
                .as_ref()
                .map_or(erasure.known_history(), Part::known_history),
            may_be_renumbered: erasure.repaired.is_some(),
            copies,
        }
    }

    /// The query of the request; `None` in an erasure by positions.
    pub(crate) fn query(&self) -> Option<&Query> {
        self.query.as_ref()
    }

    /// Whether a repair has changed what the positions of the rule mean in a version of its incarnation.
    pub(crate) fn is_outdated_in(&self, version: &Manifest) -> bool {
        self.history
            .is_some_and(|history| history != version.header.history())
    }

    /// The rule for a stream that was saved with this header before the erasure had finished, if it may have any of the records.
    pub(crate) fn for_saved(
        erasure: &Erasure,
        saved: &Manifest,
        header: &DocumentHeader,
    ) -> Option<Self> {
        if erasure.only_accepts_losses() {
            return None;
        }
        let identity = saved.identity.as_ref()?;
        let origin = &erasure.origin;
        let rule = Self::new(erasure, None);
        let history = header.history();
        if let Some(extent) = erasure.extent_in(history) {
            return Some(Self {
                extent,
                may_be_renumbered: origin.history.map(History) != Some(history),
                ..rule
            });
        }
        let rule = Self {
            until_ms: Some(erasure.started_ms),
            ..rule
        };
        let has_copies = Form::of(saved).has_copies();
        // A query covers every stream that has had the name. Positions mean one stream, which a restore may have brought back.
        let has_records = identity.name == rule.name
            && has_copies == origin.has_copies
            && (rule.query.is_some() || saved.created_at_ms == origin.created_at_ms);
        if has_records {
            // For an erasure that recorded no history, select by position: its request time may precede the arrival of
            // the last record.
            let is_origin =
                rule.query.is_none() || saved.header.incarnation == erasure.own().incarnation();
            if origin.history.is_none() && is_origin {
                return Some(Self {
                    extent: origin.extent(),
                    ..rule
                });
            }
            let has_older_records = saved.first_arrival_ms()? <= erasure.started_ms;
            // A repair lies between two histories of one incarnation. A restore keeps the positions.
            let may_be_renumbered = saved.header.incarnation == erasure.own().incarnation();
            return has_older_records.then_some(Self {
                extent: Extent::EMPTY,
                may_be_renumbered,
                ..rule
            });
        }
        if !has_copies || !origin.is_copied() {
            return None;
        }
        let mut part = Part::new(identity, saved);
        let known = erasure
            .parts
            .iter()
            .find(|known| known.incarnation() == part.incarnation());
        part.earlier_end = 0;
        part.current = erasure.parts.iter().find_map(|known| known.current.clone());
        let mut earlier_until_ms = None;
        if let Some(known) = known {
            part.current.clone_from(&known.current);
            if known.has_positions_of(header) {
                part.earlier_end = known.earlier_end;
            } else {
                earlier_until_ms = Some(erasure.earlier_until_ms(known));
            }
        }
        Some(Self {
            earlier_until_ms,
            copies: Some(part),
            ..rule
        })
    }

    /// Whether `version` is a stream that a restore has created since an erasure was planned, and may have records which
    /// the erasure selects. The erasure does not reach that incarnation.
    pub(crate) fn misses_restored(erasure: &Erasure, version: &Manifest) -> bool {
        let incarnation = version.header.incarnation;
        incarnation != erasure.own().incarnation()
            && key::is_from_backup(incarnation)
            && Self::for_saved(erasure, version, &version.header).is_some()
    }

    /// How to find the records in `range` that the rule may select.
    pub(crate) fn candidates(&self, version: &Manifest, range: Range<u64>) -> Candidates {
        if self.query.is_none() && self.copies.is_none() {
            return Candidates::At(
                self.positions
                    .range(range)
                    .map(|(at, _)| *at..at + 1)
                    .collect(),
            );
        }
        let mut items = self
            .query
            .as_ref()
            .map_or_else(Vec::new, |query| query.items().to_vec());
        if items.is_empty() {
            items.push(QueryItem::default());
        }
        for item in &mut items {
            // Only the feed of a basin can be searched by the names of streams.
            if !version.is_feed() || version.log.durable.is_some() {
                item.stream = None;
            } else if !self.origin.has_copies {
                item.stream = Some(self.name.to_string());
            }
        }
        Candidates::Matching(items.into_iter().collect())
    }

    /// Whether the rule applies to the stream of parked events. There it also removes the stored responses (*answers*)
    /// of receivers, which may quote erased content.
    pub(crate) fn removes_answers(&self, form: Form) -> bool {
        let name = match &self.copies {
            Some(part) => &part.identity().name,
            None => &self.name,
        };
        form == Form::Copies && *name == parked_name()
    }

    /// Whether the rule changes a record of the store: it erases the record, or removes the answer of a receiver from it.
    pub(crate) fn changes(&self, form: Form, record: &SequencedRecord) -> bool {
        self.apply(form, record).is_some() || self.remove_answer(form, record, u64::MAX).is_some()
    }

    /// The copy of a parked event without the answer of its receiver, if it has an answer from before the erasure.
    fn remove_answer(
        &self,
        form: Form,
        record: &SequencedRecord,
        arrival_ms: u64,
    ) -> Option<SequencedRecord> {
        let left = without_answer(record).filter(|_| self.removes_answers(form))?;
        let has_arrived = |until_ms: Option<u64>| until_ms.is_some_and(|ms| arrival_ms <= ms);
        let is_older_by_position = match &self.copies {
            Some(part) => record.seq_num < part.earlier_end,
            None => self.extent.contains(record.seq_num, record.timestamp),
        };
        let is_older = is_older_by_position
            || has_arrived(self.until_ms)
            || has_arrived(self.earlier_until_ms);
        is_older.then_some(left)
    }

    /// The erased record, if the rule selects it and it is not erased yet.
    pub(crate) fn apply(&self, form: Form, record: &SequencedRecord) -> Option<SequencedRecord> {
        self.selects(form, record)
            .then(|| form.erase(record))
            .flatten()
    }

    /// Whether the rule selects a record of the store, which may be erased already.
    pub(crate) fn selects(&self, form: Form, record: &SequencedRecord) -> bool {
        self.selects_arrived(form, record, u64::MAX)
    }

    fn selects_arrived(&self, form: Form, record: &SequencedRecord, arrival_ms: u64) -> bool {
        let event = form.event_of(record);
        let has_arrived = |until_ms: Option<u64>| until_ms.is_some_and(|ms| arrival_ms <= ms);
        let earlier_end = self.copies.as_ref().map_or(0, |part| part.earlier_end);
        let is_early_copy = record.seq_num < earlier_end || has_arrived(self.earlier_until_ms);
        let is_older = has_arrived(self.until_ms)
            || self
                .is_older_by_position(record, event.as_ref())
                .unwrap_or(is_early_copy);
        // The originals of the earlier copies still had the positions of the request.
        let numbering = if self.may_be_renumbered && !is_early_copy {
            Numbering::Unknown
        } else {
            Numbering::OfRequest
        };
        is_older && self.is_wanted(form, record, event.as_ref(), numbering)
    }

    /// Whether a record, or the original of a copy, is older than the request. `None` if its position does not show that.
    fn is_older_by_position(
        &self,
        record: &SequencedRecord,
        event: Option<&FeedEvent>,
    ) -> Option<bool> {
        let Some(part) = &self.copies else {
            return Some(self.extent.contains(record.seq_num, record.timestamp));
        };
        let event = event.filter(|_| !self.origin.has_copies)?;
        let is_within = |extent: Extent| extent.contains(event.seq_num, event.timestamp);
        let shown_as = event.incarnation.to_string();
        if let Some(current) = &part.current
            && current.shown_as == shown_as
        {
            return Some(current.is_origin && is_within(self.extent));
        }
        (shown_as == self.origin.shown_as).then(|| is_within(self.origin.extent()))
    }

    /// Whether the query or the positions name a record, or the original of a copy.
    fn is_wanted(
        &self,
        form: Form,
        record: &SequencedRecord,
        event: Option<&FeedEvent>,
        numbering: Numbering,
    ) -> bool {
        // A `lost` event of a feed is not a copy of a record. Like a placeholder, it is erased only by its own
        // position.
        let is_lost_event = event.is_some_and(|event| event.kind == EventKind::Lost);
        if is_lost_event && (self.query.is_some() || !self.origin.has_copies) {
            return false;
        }
        // The position that the record or its original has in a stream with the name of the origin.
        // A copy of a copy does not tell that.
        let position = match (&self.copies, event) {
            (None, _) => Some(record.seq_num),
            (Some(_), Some(_)) if self.origin.has_copies => None,
            (Some(_), Some(event)) if event.stream == self.name => Some(event.seq_num),
            (Some(_), _) => return false,
        };
        if let Some(query) = &self.query {
            return matches(query, record, event);
        }
        let has_fingerprint = || {
            self.fingerprints
                .contains(&form.fingerprint(&self.name, record))
        };
        let Some(position) = position else {
            return has_fingerprint();
        };
        let Some(fingerprint) = self.positions.get(&position) else {
            return false;
        };
        if self.placeholders.contains(&position) && !form.stands_for_lost_record(record) {
            return false;
        }
        let is_same_position = numbering == Numbering::OfRequest;
        let needs_no_fingerprint = match (&self.copies, event) {
            (Some(_), Some(event)) => {
                // A feed has only a reference to a record that was too large to copy, and a reference may lack the
                // terms.
                let may_lack_terms = event.kind == EventKind::Reference;
                event.incarnation.to_string() == self.origin.shown_as
                    && (is_same_position || may_lack_terms)
            }
            _ => is_same_position && *fingerprint == 0,
        };
        needs_no_fingerprint || has_fingerprint()
    }
}

/// Whether a record matches by its own terms. In a read, a placeholder matches every query; here it matches none.
fn matches(query: &Query, record: &SequencedRecord, event: Option<&FeedEvent>) -> bool {
    let stream = event.map(|event| event.stream.as_str().as_bytes());
    Header::terms(&record.headers, RecordLayout::Stream).is_some_and(|terms| {
        let has_content = !terms.is_lost || !record.body.is_empty();
        has_content
            && query.matches(&Terms {
                stream,
                is_lost: false,
                ..terms
            })
    })
}

/// Writes chunks again, with some of their records erased.
#[derive(Clone, Debug)]
pub(crate) struct ChunkEraser {
    pub(crate) rules: Vec<Rule>,
    pub(crate) form: Form,
    /// Incarnation and data class of the new chunks.
    pub(crate) into: (Incarnation, DataClass),
}

/// A copy of a chunk without the erased content, ready to be uploaded.
pub(crate) struct RewrittenChunk {
    pub(crate) chunk: Ref,
    pub(crate) bytes: Bytes,
    /// Positions of the records that were erased.
    pub(crate) erased: Vec<u64>,
    /// Whether a placeholder was erased. The event index then needs a new id.
    pub(crate) had_placeholder: bool,
}

impl ChunkEraser {
    /// The erased record, if a rule selects it and it is not erased yet.
    fn erase(&self, record: &SequencedRecord, arrival_ms: u64) -> Option<SequencedRecord> {
        let is_selected = self
            .rules
            .iter()
            .any(|rule| rule.selects_arrived(self.form, record, arrival_ms));
        if is_selected {
            self.form.erase(record)
        } else {
            None
        }
    }

    /// The copy of a parked event without the answer of its receiver, if a rule removes that answer.
    fn remove_answer(&self, record: &SequencedRecord, arrival_ms: u64) -> Option<SequencedRecord> {
        let mut rules = self.rules.iter();
        rules.find_map(|rule| rule.remove_answer(self.form, record, arrival_ms))
    }

    /// What the rules leave of a record, if they change it.
    pub(crate) fn apply(
        &self,
        record: &SequencedRecord,
        arrival_ms: u64,
    ) -> Option<SequencedRecord> {
        self.erase(record, arrival_ms)
            .or_else(|| self.remove_answer(record, arrival_ms))
    }

    /// Rewrites a chunk of this incarnation. The new one has only the records that the ref names.
    pub(crate) fn rewrite(
        &self,
        object: &Bytes,
        old: &Ref,
        incarnation: Incarnation,
    ) -> Result<RewrittenChunk, Damaged> {
        let (new_incarnation, new_class) = self.into;
        let mut writer = ChunkWriter::new(new_incarnation);
        let mut seq_num = old.base_seq;
        let mut erased = Vec::new();
        let mut had_placeholder = false;
        let mut metered_bytes = 0;
        read_records(object, old, incarnation, |arrival_ms, stamped| {
            let timestamp = stamped.timestamp;
            let mut record = stamped.at(seq_num);
            if let Some(left) = self.erase(&record, arrival_ms) {
                had_placeholder |= self.form.matches_every_query(&record);
                record = left;
                erased.push(seq_num);
            } else if let Some(left) = self.remove_answer(&record, arrival_ms) {
                record = left;
            }
            writer.continue_at(arrival_ms);
            writer.push(timestamp, &record.headers, &record.body);
            metered_bytes += self.form.metered_bytes(&record);
            seq_num += 1;
        })?;
        let encoded = writer.finish();
        let chunk = Ref {
            id: ObjectId::fresh(),
            target: encoded.target(new_class),
            metered_bytes,
            ..*old
        };
        Ok(RewrittenChunk {
            chunk,
            bytes: encoded.bytes,
            erased,
            had_placeholder,
        })
    }
}
