//! What clients have appended, erased and read, and whether that agrees.

use std::collections::{BTreeSet, HashMap};

use leat::{FeedEvent, Header, Record, SequencedRecord};

/// This stream is never deleted, so a position means one record.
pub(super) const KEPT: &str = "kept";
pub(super) const FEED: &str = "$all";

/// A record. Its index in the ledger is its id, and the number of its secret.
pub(super) struct Appended {
    pub(super) stream: &'static str,
    pub(super) tag: String,
    pub(super) record: Record,
    pub(super) sent_ms: u64,
    /// Time of the acknowledgement, and the position.
    pub(super) stored: Option<(u64, u64)>,
}

#[derive(Clone, Debug)]
pub(super) enum Wanted {
    Tag(String),
    Positions(Vec<u64>),
    Everything,
}

/// One request to erase.
pub(super) struct Request {
    pub(super) stream: &'static str,
    pub(super) wanted: Wanted,
    pub(super) sent_ms: u64,
    pub(super) answered_ms: Option<u64>,
    pub(super) is_complete: bool,
    /// Whether it has failed with a definite error.
    pub(super) is_refused: bool,
}

impl Request {
    fn selects(&self, of: &Appended) -> bool {
        self.stream == of.stream
            && match &self.wanted {
                Wanted::Tag(tag) => *tag == of.tag,
                Wanted::Positions(positions) => of.stored.is_some_and(|(_, at)| positions.contains(&at)),
                Wanted::Everything => true,
            }
    }

    fn may_erase(&self, of: &Appended) -> bool {
        !self.is_refused
            && self.selects(of)
            && self.answered_ms.is_none_or(|answered_ms| of.sent_ms <= answered_ms)
    }

    fn has_erased(&self, of: &Appended, at_ms: u64) -> bool {
        let is_earlier = of.stored.is_some_and(|(stored_ms, _)| stored_ms < self.sent_ms);
        self.is_complete && self.answered_ms < Some(at_ms) && is_earlier && self.selects(of)
    }
}

/// A read of a whole stream or feed.
pub(super) struct Read {
    pub(super) stream: &'static str,
    pub(super) sent_ms: u64,
    pub(super) records: Vec<SequencedRecord>,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) records: Vec<Appended>,
    pub(super) requests: Vec<Request>,
    pub(super) reads: Vec<Read>,
    pub(super) trimmed_to: u64,
    /// From this time on there are no faults, and a sweep has finished every erasure.
    pub(super) settled_ms: Option<u64>,
}

impl Ledger {
    /// Checks all reads. Returns the numbers of the records that are erased.
    pub(super) fn check(&self) -> BTreeSet<usize> {
        let (mut erased, mut places) = (BTreeSet::new(), HashMap::new());
        let has_erased = |of, at_ms| self.requests.iter().any(|request| request.has_erased(of, at_ms));
        erased.extend(
            (0..).zip(&self.records).filter(|(_, of)| has_erased(*of, u64::MAX)).map(|(number, _)| number),
        );
        for Read { stream, sent_ms, records } in &self.reads {
            let mut found = BTreeSet::new();
            for (number, record) in records.iter().filter_map(|record| original(stream, record)) {
                let (sent, place) = (&self.records[number], (record.seq_num, record.timestamp));
                assert!(found.insert(number), "{stream} has record {number} twice");
                assert_eq!(*places.entry(number).or_insert(place), place, "record {number} has moved");
                assert!(sent.stored.is_none_or(|(_, at)| at == record.seq_num), "record {number} has moved");
                if (&record.headers, &record.body) == (&sent.record.headers, &sent.record.body) {
                    assert!(
                        !has_erased(sent, *sent_ms),
                        "a read of {stream} at {sent_ms} has the erased record {number}"
                    );
                    continue;
                }
                let left = [
                    &sent.record.headers[..3],
                    &[Header { name: "leat-erased".into(), value: "true".into() }],
                ];
                assert!(
                    record.headers == left.concat() && record.body.is_empty(),
                    "record {number} is {record:?}"
                );
                assert!(
                    self.requests.iter().any(|of| of.may_erase(sent)),
                    "nobody has erased record {number} of {stream}"
                );
                erased.insert(number);
            }
            for (number, sent) in
                self.records.iter().enumerate().filter(|_| self.settled_ms <= Some(*sent_ms))
            {
                let is_kept = |(_, at)| {
                    *stream == FEED || (*stream, sent.stream) == (KEPT, KEPT) && at >= self.trimmed_to
                };
                assert!(
                    !sent.stored.is_some_and(is_kept) || found.contains(&number),
                    "{stream} lacks record {number}"
                );
            }
        }
        erased
    }
}

/// The number of an event, and the record as its own stream has it.
fn original(stream: &str, record: &SequencedRecord) -> Option<(usize, SequencedRecord)> {
    let id = record.headers.iter().find(|header| header.name == "id")?;
    let (number, mut record) = (str::from_utf8(&id.value).ok()?.parse().ok()?, record.clone());
    if stream == FEED {
        let event = FeedEvent::parse(&record).expect("an event of the feed");
        (record.seq_num, record.timestamp) = (event.seq_num, event.timestamp);
        record.headers.drain(..5);
    }
    Some((number, record))
}
