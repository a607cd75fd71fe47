//! The feeds of the basin and of the bucket.
//!
//! | file | content |
//! |---|---|
//! | `client` | enables, reads and removes feeds |
//! | `changes` | when each change to a stream can have happened, according to the calls for that stream |
//! | `check` | compares the events with those changes |
//! | `fold` | what a model gets after restores and repairs |

mod changes;
mod check;
mod client;
mod fold;

use std::collections::BTreeMap;

use leat::types::id::Incarnation;

use self::changes::Change;
pub(super) use self::check::{check, check_restored, shown_from};
pub(super) use self::client::{FeedJob, LAG_MS_MAX};
pub(super) use self::fold::{check_same_fold, feed_id, fold};

/// What clients have found out about feeds.
#[derive(Debug, Default)]
pub(super) struct Feeds {
    /// By the incarnation of the stream with the events.
    seen: BTreeMap<Incarnation, Feed>,
    enablings: Vec<Enabling>,
    /// After a restore, a feed may begin anywhere, and show the stream with the saved events.
    is_restored: bool,
}

/// A call that enables a feed.
#[derive(Debug)]
struct Enabling {
    began_ms: u64,
    /// Time of its response, and the feed in it.
    enabled: Option<(u64, Incarnation)>,
}

/// One incarnation of a feed.
#[derive(Debug, Default)]
struct Feed {
    is_durable: bool,
    /// Enabling was complete at this time.
    active_ms: u64,
    /// By sequence number. Events that expire before any read are missing.
    events: BTreeMap<u64, Event>,
    ends: Vec<End>,
}

#[derive(Clone, Copy, Debug)]
struct Event {
    change: Change,
    read_ms: u64,
}

/// A call has reported the end of a feed.
#[derive(Clone, Copy, Debug)]
struct End {
    tail: u64,
    began_ms: u64,
    ended_ms: u64,
}

impl Feeds {
    pub(super) fn restored() -> Self {
        Self {
            is_restored: true,
            ..Self::default()
        }
    }

    /// Start of the first call that may have created a feed.
    fn enabling_ms(&self, feed: Incarnation) -> u64 {
        // A call whose feed is removed at once creates another one.
        let existed_ms = self.seen[&feed]
            .ends
            .iter()
            .map(|end| end.began_ms)
            .max()
            .unwrap_or(0);
        let is_earlier = |(ended_ms, other)| other != feed && ended_ms < existed_ms;
        let calls = self
            .enablings
            .iter()
            .filter(|call| !call.enabled.is_some_and(is_earlier));
        calls
            .map(|call| call.began_ms)
            .min()
            .expect("a client has enabled the feed")
    }
}
