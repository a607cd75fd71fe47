//! Producers of a Durable Stream (*pure*).
//!
//! An idempotent producer numbers its appends, and the stream remembers the last number to recognise retries.
//! Forgetting a producer early could store a duplicate. So if there is no room left, new producers are refused.
//!
//! The durable state holds the most recent producers. When they are too many, the others move into one immutable page that
//! the durable state names. It is read when a producer is not in the durable state. Producers that were idle for a week are
//! dropped when the page is written.

use std::collections::HashMap;

use bytes::Bytes;
use prost::Message;

use crate::storage::format::index::Ref;
use crate::storage::frame::Damaged;
use crate::types::durable::Producer;
use crate::types::limits::{PRODUCER_AGE_MS_MIN, PRODUCERS_BYTES_MAX};

/// A producer and its last append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerState {
    /// Last append.
    pub last: Producer,
    /// Time of the last append.
    pub at_ms: u64,
}

impl ProducerState {
    fn bytes(&self) -> usize {
        let later_hashes = self.last.hashes.iter().skip(1).flatten().count();
        self.last.id().len() + 24 + 5 * later_hashes
    }
}

/// Names the page with older producers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerPage {
    /// Object with the page.
    pub object: Ref,
    /// Time of the oldest last append in the page.
    pub oldest_ms: u64,
}

/// Producers of a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Producers {
    /// Most recent producers, the latest last.
    pub newest: Vec<ProducerState>,
    /// The page with the producers that do not fit into the manifest. Its entries for recent producers are outdated.
    pub page: Option<ProducerPage>,
}

impl Producers {
    /// Looks a producer up among the recent ones. After `None`, it may still be in the page.
    #[must_use]
    pub(crate) fn get(&self, id: &str) -> Option<&ProducerState> {
        self.newest.iter().find(|known| known.last.id() == id)
    }

    /// Records the last append of a producer. Returns whether there was room for it.
    #[must_use]
    pub(crate) fn remember(&mut self, producer: &Producer, at_ms: u64) -> bool {
        let mut last = producer.clone();
        if producer.seq > 0
            && let Some(earlier) = self.get(producer.id())
        {
            for (hash, known) in last.hashes.iter_mut().zip(earlier.last.hashes) {
                *hash = hash.or(known);
            }
        }
        let new = ProducerState { last, at_ms };
        let count = self.newest.len();
        self.newest.retain(|known| known.last.id() != producer.id());
        let is_known = self.newest.len() < count;
        let has_room =
            is_known || self.bytes() + new.bytes() <= PRODUCERS_BYTES_MAX || self.forgets(at_ms);
        if has_room {
            self.newest.push(new);
        }
        has_room
    }

    /// Adds a producer from the page to the recent ones.
    pub(crate) fn recall(&mut self, known: ProducerState) {
        if self.get(known.last.id()).is_none() {
            self.newest.insert(0, known);
        }
    }

    /// Whether the recent producers take more than `bytes_max`.
    #[must_use]
    pub(crate) fn overflow(&self, bytes_max: usize) -> bool {
        bytes(&self.newest) > bytes_max
    }

    /// Keeps the most recent producers, up to half of `bytes_max`, and yields the others together with those of the old
    /// page: the content of the new page.
    pub(crate) fn spill(
        &mut self,
        page: Vec<ProducerState>,
        bytes_max: usize,
        now_ms: u64,
    ) -> Vec<ProducerState> {
        let mut room = bytes_max / 2;
        let stay = self.newest.iter().rev().take_while(|known| {
            let fits = known.bytes() <= room;
            room = room.saturating_sub(known.bytes());
            fits
        });
        let go = self.newest.len() - stay.count();
        let older: Vec<_> = self.newest.drain(..go).collect();
        let all = page
            .into_iter()
            .chain(older)
            .map(|known| (known.last.id().to_owned(), known));
        let all: HashMap<String, ProducerState> = all.collect();
        let mut others: Vec<_> = all
            .into_values()
            .filter(|known| !is_silent(known.at_ms, now_ms))
            .collect();
        others.retain(|known| self.get(known.last.id()).is_none());
        others.sort_unstable_by(|a, b| a.last.id().cmp(b.last.id()));
        others
    }

    fn bytes(&self) -> usize {
        let page = self.page.map_or(0, |page| {
            usize::try_from(page.object.metered_bytes).unwrap_or(usize::MAX)
        });
        bytes(&self.newest).saturating_add(page)
    }

    /// Whether some producers will be dropped from the next page.
    fn forgets(&self, now_ms: u64) -> bool {
        let oldest = self.newest.first().map(|known| known.at_ms).into_iter();
        oldest
            .chain(self.page.map(|page| page.oldest_ms))
            .any(|at_ms| is_silent(at_ms, now_ms))
    }
}

fn bytes(producers: &[ProducerState]) -> usize {
    producers.iter().map(ProducerState::bytes).sum()
}

fn is_silent(at_ms: u64, now_ms: u64) -> bool {
    at_ms.saturating_add(PRODUCER_AGE_MS_MIN) <= now_ms
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ProducerProto {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(uint64, tag = "2")]
    epoch: u64,
    #[prost(uint64, tag = "3")]
    seq: u64,
    #[prost(uint64, tag = "4")]
    at_ms: u64,
    /// Absent if a release up to 0.1.15 has written the producer in this epoch.
    #[prost(fixed32, optional, tag = "5")]
    first_hash: Option<u32>,
    /// This hash and the next two are absent if a release up to 0.2.0 has rewritten the producer since their appends.
    #[prost(fixed32, optional, tag = "6")]
    second_hash: Option<u32>,
    #[prost(fixed32, optional, tag = "7")]
    third_hash: Option<u32>,
    #[prost(fixed32, optional, tag = "8")]
    fourth_hash: Option<u32>,
}

impl ProducerProto {
    pub(crate) fn of(producer: &Producer, at_ms: u64) -> Self {
        let [first_hash, second_hash, third_hash, fourth_hash] = producer.hashes;
        Self {
            id: producer.id().to_owned(),
            epoch: producer.epoch,
            seq: producer.seq,
            at_ms,
            first_hash,
            second_hash,
            third_hash,
            fourth_hash,
        }
    }

    pub(crate) fn known(&self) -> Result<ProducerState, Damaged> {
        let last = Producer::new(&self.id, self.epoch, self.seq);
        let mut last = last.map_err(|error| Damaged::new("producer", error.to_string()))?;
        last.hashes = [
            self.first_hash,
            self.second_hash,
            self.third_hash,
            self.fourth_hash,
        ];
        Ok(ProducerState {
            last,
            at_ms: self.at_ms,
        })
    }
}

impl From<&ProducerState> for ProducerProto {
    fn from(known: &ProducerState) -> Self {
        Self::of(&known.last, known.at_ms)
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct ProducersProto {
    #[prost(message, repeated, tag = "1")]
    producers: Vec<ProducerProto>,
}

/// Writes the content of a page.
#[must_use]
pub(crate) fn encode(producers: &[ProducerState]) -> Bytes {
    ProducersProto {
        producers: producers.iter().map(ProducerProto::from).collect(),
    }
    .encode_to_vec()
    .into()
}

/// Reads the content of a page.
pub(crate) fn decode(bytes: Bytes) -> Result<Vec<ProducerState>, Damaged> {
    let page = ProducersProto::decode(bytes)
        .map_err(|error| Damaged::new("producers", error.to_string()))?;
    page.producers.iter().map(ProducerProto::known).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::format::index::Target;
    use crate::storage::key::DataClass;
    use crate::types::durable::Closing;
    use crate::types::id::ObjectId;

    const MAX: usize = 12 * 1024;

    fn producer(n: u64, seq: u64) -> Producer {
        Producer::new(&format!("producer-{n:027}"), 0, seq).expect("valid")
    }

    fn page(others: &[ProducerState]) -> ProducerPage {
        let bytes = encode(others).len() as u64;
        let object = Ref {
            id: ObjectId::fresh(),
            target: Target::Chunk {
                class: DataClass::Infinite,
                first: 0,
                footer_at: 0,
                footer_crc: None,
                bytes,
                writer: None,
            },
            base_seq: 0,
            count: 1,
            timestamp_floor: 0,
            last_timestamp: 0,
            first_arrival_ms: 0,
            last_arrival_ms: 0,
            metered_bytes: bytes,
        };
        ProducerPage {
            object,
            oldest_ms: others
                .iter()
                .map(|known| known.at_ms)
                .min()
                .expect("not empty"),
        }
    }

    #[test]
    fn a_page_round_trips_and_damage_is_told() {
        let all: Vec<_> = (0..9)
            .map(|n| ProducerState {
                last: producer(n, n),
                at_ms: 7 * n,
            })
            .collect();
        assert_eq!(decode(encode(&all)).expect("whole"), all);
        assert!(decode(Bytes::from_static(&[10, 9, 1])).is_err());
        assert!(decode(encode(&[])).expect("whole").is_empty());
    }

    #[test]
    fn a_hash_that_an_earlier_release_has_dropped_matches_any_content() {
        let with = |seq, body: &[u8]| producer(0, seq).with_content(body, Closing::KeepOpen);
        let mut producers = Producers::default();
        for append in [with(0, b"a"), producer(0, 1), with(2, b"c")] {
            assert!(producers.remember(&append, 0));
        }
        let last = &producers.newest[0].last;
        let restarts = [0, 1, 2].map(|seq| with(seq, b"new").restarts_epoch_of(last));
        assert_eq!(restarts, [true, false, true]);
    }

    #[test]
    fn about_15_000_producers_fit_with_all_their_hashes() {
        let mut last = producer(0, 100);
        last.hashes = [Some(7); Producer::HASHED_APPENDS];
        let at_ms = 1_800_000_000_000;
        let bytes = encode(&[ProducerState { last, at_ms }]).len();
        assert_eq!(PRODUCERS_BYTES_MAX / bytes / 1_000, 15);
    }

    #[test]
    fn the_newest_stay_and_nobody_is_forgotten_for_a_week() {
        let mut producers = Producers::default();
        let mut others = Vec::new();
        for n in 0..2_000 {
            assert!(producers.remember(&producer(n, 0), n));
            if producers.overflow(MAX) {
                others = producers.spill(others, MAX, n);
                producers.page = Some(page(&others));
                assert!(!producers.overflow(MAX) && producers.newest.len() > 90);
            }
        }
        assert_eq!(others.len() + producers.newest.len(), 2_000);
        assert_eq!(
            producers.newest.last().map(|known| &known.last),
            Some(&producer(1_999, 0))
        );
        // A producer that appends again moves back from the page. Its new state replaces the one in the page.
        let back = others
            .iter()
            .find(|known| known.last == producer(3, 0))
            .cloned()
            .expect("in the page");
        producers.recall(back);
        assert!(producers.remember(&producer(3, 1), 2_000));
        let mut all = producers.spill(others, MAX, 2_000);
        all.extend(producers.newest.clone());
        assert_eq!(all.len(), 2_000);
        assert!(all.contains(&ProducerState {
            last: producer(3, 1),
            at_ms: 2_000
        }));
        // Producers that were idle for a week are dropped.
        let mut later = Producers {
            newest: all,
            page: None,
        };
        let others = later.spill(Vec::new(), MAX, PRODUCER_AGE_MS_MIN + 1_000);
        assert_eq!(others.len() + later.newest.len(), 2_000 - 1_000);
    }

    #[test]
    fn one_more_is_refused_only_while_none_can_be_forgotten() {
        let known = |n| ProducerState {
            last: producer(n, 0),
            at_ms: n,
        };
        let others: Vec<_> = (0..24_000).map(known).collect();
        let mut full = Producers {
            newest: Vec::new(),
            page: Some(page(&others)),
        };
        let mut n = 24_000;
        while full.remember(&producer(n, 0), n) {
            n += 1;
        }
        assert!((24_001..24_500).contains(&n), "{n}");
        // Known producers can still append.
        full.recall(known(7));
        assert!(full.remember(&producer(7, 1), n));
        assert!(!full.remember(&producer(n, 0), PRODUCER_AGE_MS_MIN - 1));
        assert!(full.remember(&producer(n, 0), PRODUCER_AGE_MS_MIN));
    }
}
