//! Selects the events of a batch that an append with `skip_stored` must store (*pure*).
//!
//! Queues deliver at least once, and form new batches each time. So any event of a batch may be in the stream already,
//! or occur twice in the batch. A [`Selection`] begins with the first event of each id. The search then passes it the
//! stored events that have one of those ids, and the events that remain are new.
//!
//! An event is skipped only if it equals the earlier event with its id, as `repeat.rs` defines that. Otherwise the whole
//! batch is declined, because a skip would acknowledge data that was never stored.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::engine::events::repeat::{compare_events, id_of};
use crate::types::due::DueComparison;
use crate::types::event::{Appended, AppendedBatch, Declined, History};
use crate::types::record::{Record, SequencedRecord};

/// What becomes of each event of a batch.
#[derive(Clone, Debug)]
pub(crate) struct Selection<'a> {
    records: &'a [Record],
    /// One for each record.
    verdicts: Vec<Verdict>,
    /// The ids that the stream is not known to have, each with the index of its first event.
    new_ids: BTreeMap<&'a Bytes, usize>,
    /// Index of a skipped event whose due time needs a warning.
    other_due_time: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    New,
    /// The stream has the event at this position.
    Stored(u64),
    /// The batch has the event at this lower index, too.
    Twice(usize),
}

impl<'a> Selection<'a> {
    /// Selects the first event of each id. Each record must have an id. Fails if different events have the same one.
    pub(crate) fn new(records: &'a [Record], now_ms: u64) -> Result<Self, Declined> {
        let mut selection = Self {
            records,
            verdicts: vec![Verdict::New; records.len()],
            new_ids: BTreeMap::new(),
            other_due_time: None,
        };
        for (index, record) in records.iter().enumerate() {
            let Some(id) = id_of(&record.headers) else {
                continue;
            };
            let first = *selection.new_ids.entry(id).or_insert(index);
            if let Some(earlier) = records.get(first).filter(|_| first < index) {
                let as_stored = SequencedRecord {
                    seq_num: 0,
                    timestamp: now_ms,
                    headers: earlier.headers.clone(),
                    body: earlier.body.clone(),
                };
                selection.skip(index, as_stored, Verdict::Twice(first), now_ms)?;
            }
        }
        Ok(selection)
    }

    /// The ids that the stream is not known to have, in ascending order.
    pub(super) fn new_ids(&self) -> Vec<Bytes> {
        self.new_ids.keys().copied().cloned().collect()
    }

    /// Skips the event that has the id of a stored event. Fails if the two differ. If the stream has an id several
    /// times, only the first call for that id counts.
    pub(super) fn skip_stored(
        &mut self,
        stored: SequencedRecord,
        now_ms: u64,
    ) -> Result<(), Declined> {
        let Some(index) = id_of(&stored.headers).and_then(|id| self.new_ids.remove(id)) else {
            return Ok(());
        };
        let verdict = Verdict::Stored(stored.seq_num);
        self.skip(index, stored, verdict, now_ms)
    }

    /// Gives its verdict to the event at `index`, if that event equals the earlier one with its id.
    fn skip(
        &mut self,
        index: usize,
        earlier: SequencedRecord,
        verdict: Verdict,
        now_ms: u64,
    ) -> Result<(), Declined> {
        let sent = self.records.get(index);
        let due_time = sent.and_then(|sent| compare_events(sent, earlier, now_ms));
        let (Some(due_time), Some(own)) = (due_time, self.verdicts.get_mut(index)) else {
            let position = match verdict {
                Verdict::Stored(position) => Some(position),
                Verdict::New | Verdict::Twice(_) => None,
            };
            return Err(Declined::id_in_use_in_batch(index, position));
        };
        *own = verdict;
        if due_time == DueComparison::Doubtful {
            self.other_due_time.get_or_insert(index);
        }
        Ok(())
    }

    /// The lowest position of an event that is skipped because the stream has it.
    pub(super) fn first_stored(&self) -> Option<u64> {
        let position = |verdict: &Verdict| match verdict {
            Verdict::Stored(position) => Some(*position),
            Verdict::New | Verdict::Twice(_) => None,
        };
        self.verdicts.iter().filter_map(position).min()
    }

    /// The records to store, in the order of the batch.
    pub(super) fn new_records(&self) -> Vec<Record> {
        let all = self.records.iter().zip(&self.verdicts);
        let new = all.filter(|(_, verdict)| **verdict == Verdict::New);
        new.map(|(record, _)| record.clone()).collect()
    }

    /// The result of the append, given that the new records were stored from `first_new` on.
    pub(super) fn outcome(
        &self,
        first_new: u64,
        history: Option<History>,
        retention_secs: Option<u64>,
    ) -> AppendedBatch {
        let mut positions: Vec<u64> = Vec::with_capacity(self.verdicts.len());
        let mut skipped = Vec::new();
        let mut next_new = first_new;
        for (index, verdict) in self.verdicts.iter().enumerate() {
            positions.push(match *verdict {
                Verdict::New => next_new,
                Verdict::Stored(position) => position,
                Verdict::Twice(first) => *positions.get(first).expect("a lower index"),
            });
            if *verdict == Verdict::New {
                next_new += 1;
            } else {
                skipped.push(index);
            }
        }
        let first = positions.iter().copied().min().unwrap_or(first_new);
        let last = positions.iter().copied().max().unwrap_or(first_new);
        let mut summary = Appended::new(first..=last, history, retention_secs);
        summary.is_repeat = next_new == first_new;
        summary.has_other_due_time = self.other_due_time.is_some();
        AppendedBatch::new(positions, skipped, summary, self.other_due_time)
    }
}
