//! What the clients have sent and seen, and whether a stream agrees with that.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// Records that are appended together. Each begins with the id of its batch.
#[derive(Clone, Debug)]
pub(super) struct Batch {
    pub(super) id: usize,
    pub(super) records: Vec<String>,
}

/// What a client may conclude from one attempt to append a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The batch is stored from this position on.
    Acknowledged(u64),
    /// The server says that an earlier attempt is stored. For events, it also names the position.
    Duplicate(Option<u64>),
    /// The client has not sent the whole batch.
    Incomplete,
    /// The server has promised with this status or code that the attempt has no effect.
    Refused(String),
    Unknown,
}

impl Outcome {
    pub(super) fn is_success(&self) -> bool {
        matches!(self, Self::Acknowledged(_) | Self::Duplicate(_))
    }

    fn may_have_stored(&self) -> bool {
        matches!(self, Self::Acknowledged(_) | Self::Unknown)
    }
}

struct Entry {
    stream: String,
    records: Vec<String>,
    attempts: Vec<Outcome>,
}

#[derive(Default)]
pub(super) struct Ledger(Mutex<Vec<Entry>>);

impl Ledger {
    /// Makes up a batch of `count` records of about `bytes` each.
    pub(super) fn new_batch(&self, stream: &str, count: usize, bytes: usize) -> Batch {
        let mut entries = self.0.lock();
        let id = entries.len();
        let record = |index| {
            let word = format!("{id}.{index} ");
            word.repeat(1 + bytes / word.len()) + "end"
        };
        let records: Vec<_> = (0..count).map(record).collect();
        entries.push(Entry {
            stream: stream.to_owned(),
            records: records.clone(),
            attempts: Vec::new(),
        });
        Batch { id, records }
    }

    pub(super) fn note(&self, batch: &Batch, outcome: &Outcome) {
        self.0.lock()[batch.id].attempts.push(outcome.clone());
    }

    /// The number of attempts with each kind of outcome.
    pub(super) fn tally(&self) -> BTreeMap<String, usize> {
        let mut tally = BTreeMap::new();
        for outcome in self.0.lock().iter().flat_map(|entry| &entry.attempts) {
            let kind = match outcome {
                Outcome::Acknowledged(_) => "Acknowledged".to_owned(),
                Outcome::Duplicate(_) => "Duplicate".to_owned(),
                Outcome::Refused(code) => code.clone(),
                other => format!("{other:?}"),
            };
            *tally.entry(kind).or_default() += 1;
        }
        tally
    }

    /// Asserts that a stream has only whole batches, each at most once, and as its client was told.
    pub(super) fn check(&self, stream: &str, stored: &[String]) {
        let entries = self.0.lock();
        let mut starts = BTreeMap::new();
        let mut position = 0;
        while let Some(record) = stored.get(position) {
            let is_here = |id: &usize| {
                entries.get(*id).is_some_and(|entry| {
                    entry.stream == stream && stored[position..].starts_with(&entry.records)
                })
            };
            let id = record.split('.').next().and_then(|id| id.parse().ok());
            let Some(id) = id.filter(is_here) else {
                panic!("record {position} of `{stream}` begins no whole batch: {record:.30}");
            };
            let Entry {
                records, attempts, ..
            } = &entries[id];
            let earlier = starts.insert(id, position as u64);
            assert!(
                earlier.is_none(),
                "`{stream}` has batch {id} twice, after {attempts:?}"
            );
            assert!(
                attempts.iter().any(Outcome::may_have_stored),
                "`{stream}` has batch {id}, despite {attempts:?}"
            );
            position += records.len();
        }
        for (id, entry) in entries.iter().enumerate() {
            let start = starts.get(&id);
            let is_true = |outcome: &Outcome| match outcome {
                Outcome::Acknowledged(position) | Outcome::Duplicate(Some(position)) => {
                    start == Some(position)
                }
                Outcome::Duplicate(None) => start.is_some(),
                _ => true,
            };
            assert!(
                entry.stream != stream || entry.attempts.iter().all(is_true),
                "`{stream}` has batch {id} at {start:?}, despite {:?}",
                entry.attempts
            );
        }
    }
}
