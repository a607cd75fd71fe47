//! The appends of a stream's producers that this process has received and not yet answered.
//!
//! An append is first *held* here, outside the [`Queue`], where it delays no other append. Releasing it puts it into the
//! queue together with its held successors, so that they share a commit. `mod.rs` decides when to release.
//!
//! An append whose caller leaves while it is held is dropped, and has no effect.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::engine::append::batches::queue::{Queue, QueuedBatch, Submitted};
use crate::engine::error::Result;
use crate::runtime::memory::Budget;
use crate::types::durable::Producer;
use crate::types::limits::WRITER_QUEUE_BYTES_MAX;
use crate::types::record::AppendInput;
use crate::types::time::Deadline;

/// Memory that a held append needs beside its records, mostly for its request. It also limits the number of small appends.
const REQUEST_BYTES: usize = 8 * 1024;

/// The unanswered appends of the producers of one stream.
#[derive(Debug, Default)]
pub(crate) struct ReorderBuffer(Mutex<Appends>);

#[derive(Debug, Default)]
struct Appends {
    by_key: BTreeMap<Key, Stage>,
    held_bytes: usize,
    /// Number of appends that have arrived since the buffer was last empty.
    arrivals: u64,
}

/// Sorts appends in the order of their producers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    producer_id: Arc<str>,
    epoch: u64,
    seq: u64,
    /// Tells a request from its retries.
    arrival: u64,
}

impl Key {
    /// The keys of all requests with this sequence number, for the same producer and epoch.
    fn all_with_seq(&self, seq: u64) -> RangeInclusive<Self> {
        let with_arrival = |arrival| Self {
            seq,
            arrival,
            ..self.clone()
        };
        with_arrival(0)..=with_arrival(u64::MAX)
    }
}

#[derive(Debug)]
enum Stage {
    Held(HeldAppend),
    /// The append is queued or being committed, so its successor may be queued behind it.
    Queued,
    /// The append was released without its predecessor, or the queue was full. Its successor remains held.
    Doubtful,
}

#[derive(Debug)]
struct HeldAppend {
    batch: QueuedBatch,
    bytes: usize,
    queued: oneshot::Sender<Result<Submitted>>,
}

/// Why a held append goes into the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Release {
    /// No predecessor is known to be missing.
    InOrder,
    /// The predecessor is probably in another process, and the two can meet in the inbox.
    ToInbox,
    /// The append cannot wait any longer, so a refusal is final.
    LastTry,
}

impl ReorderBuffer {
    /// Holds an append. When the append is released, the receiver gets the result of queueing it.
    pub(crate) fn hold(
        &self,
        producer: &Producer,
        input: Arc<AppendInput>,
        deadline: Deadline,
    ) -> (Slot<'_>, oneshot::Receiver<Result<Submitted>>) {
        let (queued, receiver) = oneshot::channel();
        let sizes = input
            .records()
            .iter()
            .map(|record| size_of_val(record) + record.body.len());
        let bytes = REQUEST_BYTES + sizes.sum::<usize>();
        let held = HeldAppend {
            batch: QueuedBatch::new(input, None, None, deadline),
            bytes,
            queued,
        };
        let mut appends = self.0.lock();
        let key = Key {
            producer_id: producer.id().into(),
            epoch: producer.epoch,
            seq: producer.seq,
            arrival: appends.arrivals,
        };
        appends.arrivals += 1;
        appends.held_bytes += bytes;
        appends.by_key.insert(key.clone(), Stage::Held(held));
        (Slot { buffer: self, key }, receiver)
    }
}

impl Appends {
    /// Queues the held appends among these keys. Returns whether that lets their successors follow.
    fn release(&mut self, keys: RangeInclusive<Key>, queue: &Queue, release: Release) -> bool {
        let mut may_follow = false;
        for (_, stage) in self.by_key.range_mut(keys) {
            let mut held = match std::mem::replace(stage, Stage::Doubtful) {
                Stage::Held(held) => held,
                released => {
                    *stage = released;
                    continue;
                }
            };
            self.held_bytes -= held.bytes;
            held.batch.is_early = release == Release::ToInbox;
            let submitted = queue.push_batch(held.batch);
            if release == Release::InOrder && submitted.is_ok() {
                *stage = Stage::Queued;
                may_follow = true;
            }
            let _ = held.queued.send(submitted);
        }
        may_follow
    }
}

/// The place of one append in a [`ReorderBuffer`]. Dropping the slot removes the append from the buffer.
pub(crate) struct Slot<'a> {
    buffer: &'a ReorderBuffer,
    key: Key,
}

impl Slot<'_> {
    /// Whether this process has queued the predecessor of the append, and has not answered it yet.
    pub(crate) fn has_queued_predecessor(&self) -> bool {
        let Some(seq) = self.key.seq.checked_sub(1) else {
            return false;
        };
        let appends = self.buffer.0.lock();
        let mut predecessors = appends.by_key.range(self.key.all_with_seq(seq));
        predecessors.any(|(_, stage)| matches!(stage, Stage::Queued))
    }

    /// Whether no other append has been in the buffer together with this one.
    pub(crate) fn has_been_alone(&self) -> bool {
        self.buffer.0.lock().arrivals == 1
    }

    /// Whether the held appends leave room for their predecessors and for other requests, in the budget and in the queue.
    pub(crate) fn leaves_room(&self, budget: &Budget) -> bool {
        let bytes_max = (budget.bytes_max() / 4).min(WRITER_QUEUE_BYTES_MAX / 2);
        !budget.is_short() && self.buffer.0.lock().held_bytes <= bytes_max
    }

    /// Queues the append, unless its predecessor has done so. An append that is in order takes its held successors along.
    /// The caller must then make sure that the queue has a writer.
    pub(crate) fn release(&self, queue: &Queue, release: Release) {
        let mut appends = self.buffer.0.lock();
        let mut keys = self.key.clone()..=self.key.clone();
        let mut seq = self.key.seq;
        while appends.release(keys, queue, release) && seq < u64::MAX {
            seq += 1;
            keys = self.key.all_with_seq(seq);
        }
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let mut appends = self.buffer.0.lock();
        if let Some(Stage::Held(held)) = appends.by_key.remove(&self.key) {
            appends.held_bytes -= held.bytes;
        }
        if appends.by_key.is_empty() {
            *appends = Appends::default();
        }
    }
}
