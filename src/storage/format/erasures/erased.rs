//! What is left of an erased record (*pure*).
//!
//! An erasure removes the body and the metadata of a record. Its position, type, tags and id stay, so append conditions
//! and the event index remain valid (I-39). Personal data in a tag is therefore not erased.
//!
//! The remainder depends on the [`Form`] of the stream. A copy in a feed keeps the headers that name its original, and
//! an encrypted record becomes a command without effect. Erasing is idempotent, so an interrupted erasure can run
//! again. `rule.rs` decides which records are erased.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::storage::format::{encrypted_record, manifest::Manifest, placeholder::empty_trim};
use crate::storage::header_fields::feed_role::{is_former_feed, parked_name};
use crate::storage::key::StreamKind;
use crate::types::erasure::{ERASED, LOST};
use crate::types::feed::{EventForm, EventKind, FeedEvent, OWN_HEADERS, own_headers};
use crate::types::hash::short_hash;
use crate::types::limits::RECORD_METERED_BYTES_MAX;
use crate::types::name::StreamName;
use crate::types::query::{ID, TAG, TYPE};
use crate::types::record::{Header, SequencedRecord};

/// Name of the header that tells an erased placeholder from other erased records. Its value is `true`. It lacks the prefix
/// `leat-`, so that an import accepts it as metadata.
const WAS_LOST: &str = "was-lost";

/// The kind of records in a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Plain,
    Encrypted,
    /// Copies of records that begin with the headers of a feed.
    Copies,
    /// Copies in JSON, in the feed of a bucket.
    Messages,
}

impl Form {
    pub(crate) fn of(stream: &Manifest) -> Self {
        let has_copies = stream.is_feed()
            || stream.identity.as_ref().is_some_and(|identity| {
                is_former_feed(&identity.name)
                    || identity.kind == StreamKind::S2 && identity.name == parked_name()
            });
        if stream.cipher.is_some() {
            Self::Encrypted
        } else if !has_copies {
            Self::Plain
        } else if stream.log.durable.is_some() {
            Self::Messages
        } else {
            Self::Copies
        }
    }

    pub(crate) fn has_copies(self) -> bool {
        matches!(self, Self::Copies | Self::Messages)
    }

    /// Where a record comes from, if it is a copy.
    pub(crate) fn event_of(self, record: &SequencedRecord) -> Option<FeedEvent> {
        self.has_copies()
            .then(|| FeedEvent::parse(record))
            .flatten()
    }

    /// What remains of `record` after its erasure; `None` if it is a command, or if erasing would not change it.
    pub(crate) fn erase(self, record: &SequencedRecord) -> Option<SequencedRecord> {
        let (headers, body) = match (self, self.event_of(record)) {
            _ if is_command(record) => return None,
            (Self::Encrypted, _) => empty_trim(),
            (Self::Messages, event) => {
                let event = event.filter(|event| event.kind == EventKind::Record)?;
                (
                    Vec::new(),
                    event.into_reference().encode(EventForm::Json, None).body,
                )
            }
            (_, Some(event)) if event.kind == EventKind::Lost => {
                // A `lost` event of a feed keeps one more header, which says where its stream continues.
                (kept_headers(record, OWN_HEADERS + 1)?, Bytes::new())
            }
            (_, Some(event)) if matches!(event.kind, EventKind::Record | EventKind::Reference) => {
                // A reference has no content, but needs the mark, or its readers would go on missing the data.
                (kept_headers(record, own_headers(record))?, Bytes::new())
            }
            (_, Some(_)) => return None,
            (_, None) => (kept_headers(record, 0)?, Bytes::new()),
        };
        Some(SequencedRecord {
            headers,
            body,
            ..*record
        })
        .filter(|erased| erased != record)
    }

    /// Whether a record is a placeholder or an event `lost`, so that its erasure changes the event index.
    pub(crate) fn matches_every_query(self, record: &SequencedRecord) -> bool {
        is_placeholder(record) || self.is_lost_event(record)
    }

    /// Whether a record is a placeholder without content or an event `lost`, before or after its erasure.
    pub(crate) fn stands_for_lost_record(self, record: &SequencedRecord) -> bool {
        is_empty_placeholder(record) || self.is_lost_event(record)
    }

    fn is_lost_event(self, record: &SequencedRecord) -> bool {
        self.event_of(record)
            .is_some_and(|event| event.kind == EventKind::Lost)
    }

    /// A hash of the parts of a record that survive its erasure. A copy has the fingerprint of its original, so both
    /// can be recognised after a restore or repair.
    pub(crate) fn fingerprint(self, stream: &StreamName, record: &SequencedRecord) -> u64 {
        let event = self.event_of(record);
        let (stream, numbers) = match &event {
            Some(event) => (&event.stream, [event.seq_num, event.timestamp]),
            None => (stream, [record.seq_num, record.timestamp]),
        };
        let numbers = numbers.map(u64::to_le_bytes);
        let values = terms(&record.headers).map(|header| &*header.value);
        short_hash(
            &[numbers.as_flattened(), stream.as_str().as_bytes()]
                .into_iter()
                .chain(values)
                .collect::<Vec<_>>(),
        )
    }

    pub(crate) fn metered_bytes(self, record: &SequencedRecord) -> u64 {
        if self == Self::Encrypted {
            encrypted_record::metered_bytes(record)
        } else {
            record.metered_bytes()
        }
    }
}

/// Fingerprints of the records that an erasure by positions lists.
#[derive(Debug, Default)]
pub(crate) struct Fingerprints {
    pub(crate) by_position: BTreeMap<u64, u64>,
    /// Positions of placeholders, which may be erased already.
    pub(crate) placeholders: Vec<u64>,
    /// Position of the first command.
    pub(crate) command: Option<u64>,
}

impl Fingerprints {
    pub(crate) fn add(&mut self, form: Form, stream: &StreamName, records: &[SequencedRecord]) {
        for record in records {
            let is_erased = || {
                form == Form::Encrypted
                    && (record.headers.clone(), record.body.clone()) == empty_trim()
            };
            if is_command(record) && !is_erased() {
                self.command.get_or_insert(record.seq_num);
            }
            // A client can append the header of a placeholder together with other headers. Those are content, which
            // must be erased from copies and backups, too.
            let leading = match form.event_of(record) {
                Some(event) if event.kind == EventKind::Lost => OWN_HEADERS + 1,
                Some(_) => own_headers(record),
                None => 0,
            };
            let is_mark = |header: &Header| {
                [LOST, WAS_LOST, ERASED]
                    .iter()
                    .any(|name| header.name == name)
            };
            if form.stands_for_lost_record(record)
                && record.headers.iter().skip(leading).all(is_mark)
            {
                self.placeholders.push(record.seq_num);
            }
            self.by_position
                .insert(record.seq_num, form.fingerprint(stream, record));
        }
    }
}

/// The headers of an erased record: the `leading` ones, its terms and its marks.
fn kept_headers(record: &SequencedRecord, leading: usize) -> Option<Vec<Header>> {
    let (leading, rest) = record.headers.split_at_checked(leading)?;
    let mark = |name: &'static str| Header {
        name: name.into(),
        value: "true".into(),
    };
    let headers = leading.iter().chain(terms(rest)).cloned().collect();
    let mut erased = SequencedRecord {
        headers,
        body: Bytes::new(),
        ..*record
    };
    let unmarked = erased.headers.len();
    if is_empty_placeholder(record) {
        erased.headers.push(mark(WAS_LOST));
    }
    erased.headers.push(mark(ERASED));
    // Omit the added headers if they make the record too large: no read could return it, or get past it.
    if erased.metered_bytes() > RECORD_METERED_BYTES_MAX {
        erased.headers.truncate(unmarked);
    }
    Some(erased.headers)
}

fn is_command(record: &SequencedRecord) -> bool {
    record
        .headers
        .first()
        .is_some_and(|header| header.name.is_empty())
}

/// Whether a record stands for a lost one.
fn is_placeholder(record: &SequencedRecord) -> bool {
    has_mark(&record.headers, LOST)
}

/// Whether these are the headers of a placeholder that was erased.
pub(crate) fn is_accepted_loss(headers: &[Header]) -> bool {
    has_mark(headers, WAS_LOST) && has_mark(headers, ERASED)
}

/// Whether a record is a placeholder without content, before or after its erasure.
fn is_empty_placeholder(record: &SequencedRecord) -> bool {
    record.body.is_empty() && (is_placeholder(record) || is_accepted_loss(&record.headers))
}

fn has_mark(headers: &[Header], name: &'static str) -> bool {
    headers
        .iter()
        .any(|header| header.name == name && header.value == "true")
}

/// The first type, the first id and all tags. Further headers `type` and `id` are metadata.
fn terms(headers: &[Header]) -> impl Iterator<Item = &Header> {
    let firsts = [TYPE, ID].map(|name| headers.iter().position(|header| header.name == name));
    let kept = headers
        .iter()
        .enumerate()
        .filter(move |(at, header)| header.name == TAG || firsts.contains(&Some(*at)));
    kept.map(|(_, header)| header)
}
