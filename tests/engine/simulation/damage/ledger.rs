//! The records that were sent, and which of them must not disappear.

use std::collections::{BTreeMap, BTreeSet};

/// Serial numbers of records.
pub(super) type Serials = BTreeSet<u32>;

/// A record that a client has sent.
struct Sent {
    stream: usize,
    at_ms: u64,
    /// Where it was acknowledged.
    seq_num: Option<u64>,
}

/// A deletion or trim that may have taken effect.
pub(super) struct Removal {
    /// `None` for the basin or bucket.
    pub(super) stream: Option<usize>,
    pub(super) below_seq_num: u64,
    /// Time of its response, after which it takes no record that is sent later.
    pub(super) ended_ms: u64,
}

#[derive(Default)]
pub(super) struct Ledger {
    sent: Vec<Sent>,
    pub(super) removals: Vec<Removal>,
    /// Age from which on records may have expired.
    pub(super) retention_ms: Option<u64>,
    /// Records that a complete generation has had, unless damage to the backup has destroyed their last copy.
    pub(super) saved: Serials,
    /// For each stream, the time since which the store must keep what it acknowledges.
    safe_since_ms: BTreeMap<usize, u64>,
}

/// Body of a record, which is valid JSON.
pub(super) fn body(serial: u32, bytes: usize) -> String {
    format!("\"<<{serial:05}>>{}\"", ".".repeat(bytes))
}

/// The records in some bytes.
pub(super) fn serials(bytes: &[u8]) -> Serials {
    let text = String::from_utf8_lossy(bytes);
    text.split("<<")
        .skip(1)
        .filter_map(|rest| rest.split_once(">>")?.0.rsplit('<').next()?.parse().ok())
        .collect()
}

impl Ledger {
    /// Returns the serial number of a new record.
    pub(super) fn send(&mut self, stream: usize, at_ms: u64) -> u32 {
        self.sent.push(Sent { stream, at_ms, seq_num: None });
        self.sent.len() as u32 - 1
    }

    pub(super) fn acknowledge(&mut self, serial: u32, seq_num: u64) {
        self.sent[serial as usize].seq_num = Some(seq_num);
    }

    pub(super) fn stream_of(&self, serial: u32) -> usize {
        self.sent[serial as usize].stream
    }

    /// Those records that no user and no retention may have removed until this time.
    pub(super) fn left(&self, serials: impl IntoIterator<Item = u32>, now_ms: u64) -> Serials {
        let is_left = |serial: &u32| {
            let Sent { stream, at_ms, seq_num } = self.sent[*serial as usize];
            let takes_it = |removal: &Removal| {
                removal.stream.is_none_or(|of| of == stream)
                    && at_ms <= removal.ended_ms
                    && seq_num.unwrap_or(0) < removal.below_seq_num
            };
            self.retention_ms.is_none_or(|age_ms| now_ms < at_ms + age_ms)
                && !self.removals.iter().any(takes_it)
        };
        serials.into_iter().filter(is_left).collect()
    }

    /// The acknowledged records that the store must have.
    pub(super) fn safe(&self, now_ms: u64) -> Serials {
        let is_safe = |sent: &Sent| {
            sent.seq_num.is_some() && self.safe_since_ms.get(&sent.stream).is_some_and(|ms| sent.at_ms >= *ms)
        };
        self.left((0..).zip(&self.sent).filter(|(_, sent)| is_safe(sent)).map(|(serial, _)| serial), now_ms)
    }

    /// The store must keep what is appended to a stream from now on.
    pub(super) fn trust(&mut self, stream: usize, now_ms: u64) {
        self.safe_since_ms.entry(stream).or_insert(now_ms);
    }

    /// After the loss of an object, the store may lose any record until an operator has acted.
    pub(super) fn distrust_all(&mut self) {
        self.safe_since_ms.clear();
    }
}
