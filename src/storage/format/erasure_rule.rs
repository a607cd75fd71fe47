//! Which records of a stream an erasure selects, and chunks without them (*pure*).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;

use crate::storage::format::chunk::{ChunkWriter, read_records};
use crate::storage::format::erased::{Form, is_placeholder};
use crate::storage::format::erasure::{Current, Erasure, Origin, Part};
use crate::storage::format::{index::Ref, manifest::Manifest, record::StampedRecord};
use crate::storage::{frame::Damaged, key::DataClass};
use crate::types::feed::FeedEvent;
use crate::types::id::{Incarnation, ObjectId};
use crate::types::name::StreamName;
use crate::types::query::{Query, QueryItem, Source, Terms};
use crate::types::record::{Header, SequencedRecord};

/// An erasure, as it applies to one stream.
#[derive(Clone, Debug)]
pub(crate) struct Rule {
    /// Name of the origin.
    name: StreamName,
    origin: Origin,
    query: Option<Query>,
    positions: BTreeMap<u64, u64>,
    fingerprints: BTreeSet<u64>,
    /// `None` if the stream is the origin.
    copies: Option<Part>,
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
            origin: erasure.origin.clone(),
            query: erasure.query(),
            positions: erasure.positions.clone(),
            fingerprints: erasure.positions.values().copied().collect(),
            copies,
        }
    }

    /// The rule for a stream that was saved before the erasure had finished, if it may have any of the records.
    pub(crate) fn for_saved(erasure: &Erasure, saved: &Manifest) -> Option<Self> {
        let (identity, origin) = (saved.identity.as_ref()?, &erasure.origin);
        let has_name = identity.name == erasure.own().identity().name;
        let is_origin = match erasure.positions.is_empty() {
            true => saved.header.incarnation == erasure.own().incarnation(),
            false => saved.created_at_ms == origin.created_at_ms,
        };
        if has_name && is_origin {
            return Some(Self::new(erasure, None));
        }
        if Form::of(saved).has_copies() {
            let mut part = Part::new(identity, saved);
            part.current = erasure.parts.iter().find_map(|part| part.current.clone());
            return origin.is_copied().then(|| Self::new(erasure, Some(part)));
        }
        // A query also covers the earlier streams of its name, including the one from which the origin was restored.
        (has_name && saved.created_at_ms <= origin.created_at_ms && erasure.positions.is_empty()).then(|| {
            Self {
                origin: Origin { tail: u64::MAX, last_timestamp: u64::MAX, ..origin.clone() },
                ..Self::new(erasure, None)
            }
        })
    }

    /// The candidates in a range of a version.
    pub(crate) fn candidates(&self, version: &Manifest, range: Range<u64>) -> Candidates {
        if self.query.is_none() && self.copies.is_none() {
            return Candidates::At(self.positions.range(range).map(|(at, _)| *at..at + 1).collect());
        }
        let mut items = self.query.as_ref().map_or_else(Vec::new, |query| query.items().to_vec());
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

    /// The erased record, if the rule selects it and it is not erased yet.
    pub(crate) fn apply(&self, form: Form, record: &SequencedRecord) -> Option<SequencedRecord> {
        self.selects(form, record).then(|| form.erase(record)).flatten()
    }

    /// Whether the rule selects a record, which may be erased already.
    pub(crate) fn selects(&self, form: Form, record: &SequencedRecord) -> bool {
        let event = form.event_of(record);
        let matches = || match &self.query {
            Some(query) => matches(query, record, event.as_ref()),
            None => self.fingerprints.contains(&form.fingerprint(&self.name, record)),
        };
        match (&self.copies, &event) {
            (None, _) => {
                self.is_within_origin(record.seq_num, record.timestamp)
                    && (self.positions.get(&record.seq_num) == Some(&0) || matches())
            }
            (Some(_), None) => false,
            (Some(part), Some(_)) if self.origin.has_copies => record.seq_num < part.earlier_end && matches(),
            (Some(_), Some(event)) if event.stream != self.name => false,
            (Some(part), Some(event)) => {
                let shown_as = event.incarnation.to_string();
                let is_within = self.is_within_origin(event.seq_num, event.timestamp);
                match part.current.as_ref().filter(|current| current.shown_as == shown_as) {
                    _ if shown_as == self.origin.shown_as => is_within && (self.query.is_none() || matches()),
                    Some(Current { is_origin, .. }) => *is_origin && is_within && matches(),
                    None => record.seq_num < part.earlier_end && matches(),
                }
            }
        }
    }

    /// Whether the request may have meant this record of the origin. After a loss, its position can have a newer record.
    fn is_within_origin(&self, position: u64, timestamp: u64) -> bool {
        position < self.origin.tail
            && timestamp <= self.origin.last_timestamp
            && (self.query.is_some() || self.positions.contains_key(&position))
    }
}

/// Whether a record matches by its own terms. In a read, a placeholder matches every query; here it matches none.
fn matches(query: &Query, record: &SequencedRecord, event: Option<&FeedEvent>) -> bool {
    let stream = event.map(|event| event.stream.as_str().as_bytes());
    Header::terms(&record.headers, Source::Stream).is_some_and(|terms| {
        let has_content = !terms.is_lost || !record.body.is_empty();
        has_content && query.matches(&Terms { stream, is_lost: false, ..terms })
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

/// A chunk that can take the place of another one.
pub(crate) struct Rewritten {
    pub(crate) chunk: Ref,
    pub(crate) bytes: Bytes,
    /// Number of records that were erased.
    pub(crate) erased: u64,
    /// Whether a placeholder is among them.
    pub(crate) had_placeholder: bool,
}

impl ChunkEraser {
    /// Rewrites a chunk of the incarnation `of`. The new one has only the records that the ref names.
    pub(crate) fn rewrite(&self, object: &Bytes, r: &Ref, of: Incarnation) -> Result<Rewritten, Damaged> {
        let (mut writer, mut seq_num) = (ChunkWriter::new(self.into.0), r.base_seq);
        let (mut erased, mut had_placeholder, mut metered_bytes) = (0, false, 0);
        read_records(object, r, of, |arrival_ms, StampedRecord { timestamp, headers, body }| {
            let mut record = SequencedRecord { seq_num, timestamp, headers, body };
            if let Some(left) = self.rules.iter().find_map(|rule| rule.apply(self.form, &record)) {
                had_placeholder |= is_placeholder(&record);
                (record, erased) = (left, erased + 1);
            }
            writer.continue_at(arrival_ms);
            writer.push(timestamp, &record.headers, &record.body);
            metered_bytes += self.form.metered_bytes(&record);
            seq_num += 1;
        })?;
        let encoded = writer.finish();
        let chunk = Ref { id: ObjectId::fresh(), target: encoded.target(self.into.1), metered_bytes, ..*r };
        Ok(Rewritten { chunk, bytes: encoded.bytes, erased, had_placeholder })
    }
}
