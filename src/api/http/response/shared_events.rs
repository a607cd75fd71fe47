//! Encoded events that the followers of a stream share.
//!
//! A thousand followers get the same large event. It is encoded once, and the slow ones among them do not hold copies.
//!
//! An *event* here is a server-sent event or a session frame. Its [`EventKey`] must cover everything on which the bytes
//! depend. Otherwise a follower could get another's encoding, or content that was erased since.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::runtime::memory::{Budget, Held, Share};
use crate::types::id::Incarnation;

/// Smaller events are not shared, because it costs more than to encode them.
pub(crate) const SHARED_BYTES_MIN: usize = 8 * 1024;
/// How many recent events are remembered for sharing.
const EVENTS_MAX: usize = 32;

/// Identifies the content of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EventKey {
    /// Incarnation of the stream.
    pub(crate) incarnation: Incarnation,
    /// Collection epoch of the version that was read. An erasure raises it (I-39).
    pub(crate) epoch: u64,
    /// First record, and the one after the last.
    pub(crate) records: (u64, u64),
    /// Number of records. Filters of a read can leave out some.
    pub(crate) count: usize,
    /// Tail of the stream, if the event contains it.
    pub(crate) tail: Option<u64>,
    pub(crate) encoding: Encoding,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// Server-sent event of the S2 API, with text.
    Event,
    /// Server-sent event of the S2 API, with base64.
    Base64Event,
    /// Frame of an S2 session.
    Frame,
    /// Frame of an S2 session, compressed with gzip.
    GzipFrame,
    /// Frame of an S2 session, compressed with zstd.
    ZstdFrame,
    /// Server-sent event of the Durable Streams API.
    DurableEvent {
        /// Number of bytes of earlier messages on which the encoding depends.
        context_bytes: usize,
        /// Whether the stream ends with this event.
        is_end: bool,
    },
}

/// An event that lives for as long as somebody sends it.
#[derive(Debug, Default)]
struct Slot(Mutex<Weak<Bytes>>);

/// Recent events. Only the last one stays in memory when all followers have got it.
#[derive(Debug)]
pub(crate) struct SharedEvents {
    recent: Mutex<VecDeque<(EventKey, Arc<Slot>)>>,
    last: Mutex<Option<Arc<Bytes>>>,
    memory: Share,
}

impl SharedEvents {
    pub(crate) fn new(budget: &Budget) -> Self {
        Self {
            recent: Mutex::default(),
            last: Mutex::default(),
            memory: budget.share(),
        }
    }

    /// Returns the event with this content, and encodes it if nobody has. `held` is the caller's memory for it.
    pub(crate) fn get_or_encode(
        &self,
        key: EventKey,
        held: Held,
        encode: impl FnOnce() -> Bytes,
    ) -> Bytes {
        let slot = self.slot(key);
        // The lock is held while encoding, so other followers wait for this result instead of encoding again.
        let mut known = slot.0.lock();
        let event = known.upgrade().unwrap_or_else(|| {
            let event = encode();
            // The event may outlive this follower, so charge it to the shared memory if possible, and else to the
            // follower's.
            let held = self.memory.try_take(event.len()).unwrap_or(held);
            let event = Arc::new(held.keep(event));
            *known = Arc::downgrade(&event);
            event
        });
        *self.last.lock() = Some(event.clone());
        Bytes::from_owner(SharedEvent(event))
    }

    fn slot(&self, key: EventKey) -> Arc<Slot> {
        let mut events = self.recent.lock();
        if let Some((_, event)) = events.iter().find(|(known, _)| *known == key) {
            return event.clone();
        }
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        let slot = Arc::<Slot>::default();
        events.push_back((key, slot.clone()));
        slot
    }
}

/// One follower's reference to an event.
struct SharedEvent(Arc<Bytes>);

impl AsRef<[u8]> for SharedEvent {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_encoded_once_and_counted_once() {
        let budget = Budget::new(1_000_000);
        let events = SharedEvents::new(&budget);
        let follower = budget.share();
        let key = EventKey {
            incarnation: Incarnation::fresh(),
            epoch: 0,
            records: (3, 5),
            count: 2,
            tail: None,
            encoding: Encoding::Event,
        };
        let get = |key| {
            let held = follower.try_take(100_000).expect("free");
            events.get_or_encode(key, held, || Bytes::from(vec![7; 100_000]))
        };
        let first = get(key);
        let second = get(key);
        assert_eq!(first.as_ptr(), second.as_ptr());
        assert_eq!((events.memory.held(), follower.held()), (100_000, 0));
        let other = get(EventKey {
            encoding: Encoding::Frame,
            ..key
        });
        assert_ne!(first.as_ptr(), other.as_ptr());
        drop(first);
        drop(second);
        assert_eq!(events.memory.held(), 100_000, "the last one stays");
        drop(other);
        let held = follower.try_take(0).expect("free");
        events.get_or_encode(
            EventKey {
                records: (7, 9),
                ..key
            },
            held,
            Bytes::new,
        );
        assert_eq!(events.memory.held(), 0);
    }
}
