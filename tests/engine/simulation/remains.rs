//! Checks that chunks leave the store within the times that `docs/operate.md` promises.
//!
//! It looks at the store between the steps of a seed, and gives each chunk a deadline when it first finds a reason for its removal.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use leat::storage::format::durable_state::Stage;
use leat::storage::format::expiry::Removable;
use leat::storage::format::index::{Page, Ref, Target};
use leat::storage::format::manifest::Manifest;
use leat::types::id::Incarnation;

use super::network::Network;
use super::world::{START_MS, time};
use super::{DAY, HOUR, SECOND, bucket};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Reason {
    /// The records of the object have expired under a retention of this many milliseconds.
    Expired(u64),
    Trimmed,
    /// A commit has dropped it, so its sweep was interrupted or is still running.
    Dropped,
    Deleted,
    /// The lifetime of the object's Durable Stream ends at this time.
    Lifetime(u64),
    /// The object's stream was kept for forks, and the deletion of the last fork was interrupted or is still running.
    ForksEnded,
}

/// Why a chunk must go, and the time from which on no complete sweep may leave it.
type Limit = Option<(Reason, u64)>;

/// The stored chunks that a manifest has named at some time.
#[derive(Default)]
pub(super) struct Remains(BTreeMap<String, Limit>);

impl Remains {
    pub(super) fn observe(&mut self, network: &Network, now_ms: u64) {
        let store = &network.store;
        let has_faults = network.has_faults.load(Ordering::Relaxed);
        let mut named = BTreeMap::new();
        let streams = bucket::newest_manifests(store).filter(|it| it.header.is_live());
        let streams: Vec<_> = streams.collect();
        let live: Vec<_> = streams.iter().map(|it| it.header.incarnation).collect();
        for stream in &streams {
            let incarnation = stream.header.incarnation;
            let end = limit_of_durable(stream, &live, now_ms);
            let eventually = Removable::new(stream, START_MS + now_ms + 1_000 * DAY);
            let mut refs = stream.levels.concat();
            while let Some(object) = refs.pop() {
                let key = object.key(&stream.hash, incarnation);
                if let Target::Page { .. } = object.target {
                    let page = Page::decode(&bucket::get(store, &key), incarnation);
                    refs.extend(page.expect("whole").refs);
                } else {
                    // The times count from when no feed needs the records. Only faults may delay that.
                    let counts = !has_faults || eventually.contains_all(&object);
                    let limit = limit_of(stream, &object, now_ms).filter(|_| counts);
                    named.insert(key, limit.or(end));
                }
            }
        }
        let earlier = std::mem::take(&mut self.0);
        for key in bucket::keys(store, "data/") {
            let limit = match named.get(&key) {
                Some(limit) => *limit,
                None if !earlier.contains_key(&key) => continue,
                None if live.iter().any(|id| key.contains(&id.to_string())) => {
                    Some((Reason::Dropped, now_ms + 3 * HOUR))
                }
                None => Some((Reason::Deleted, now_ms + 26 * HOUR)),
            };
            let reason = |limit: &Limit| limit.map(|(reason, _)| reason);
            let first = earlier.get(&key).filter(|it| reason(it) == reason(&limit));
            self.0.insert(key, first.copied().unwrap_or(limit));
        }
    }

    /// The first time at which a chunk must be gone. A sweep at that time finds even a visit that is only slightly late.
    pub(super) fn next_deadline_ms(&self) -> u64 {
        let deadlines = self.0.values().flatten().map(|(_, until_ms)| *until_ms);
        deadlines.min().unwrap_or(u64::MAX)
    }

    /// Checks the result of a complete sweep that began at this time.
    pub(super) fn check(&self, swept_ms: u64) {
        for (key, limit) in &self.0 {
            if let Some((reason, until_ms)) = limit {
                assert!(
                    *until_ms > swept_ms,
                    "{key} ({reason:?}) had to go by {}, and the sweep of {} has left it",
                    time(*until_ms),
                    time(swept_ms)
                );
            }
        }
    }
}

fn limit_of(stream: &Manifest, chunk: &Ref, now_ms: u64) -> Limit {
    if chunk.end_seq() <= stream.log.last_trim() {
        return Some((Reason::Trimmed, now_ms + 26 * HOUR));
    }
    let age_ms = stream.config.retention_policy.age_secs()? * SECOND;
    let expiry_ms = (chunk.last_arrival_ms + age_ms).saturating_sub(START_MS);
    // A chunk can be made of expired records, and a new retention applies to old chunks.
    let until_ms = expiry_ms.max(now_ms) + DAY.min(age_ms / 4) + 2 * HOUR;
    Some((Reason::Expired(age_ms), until_ms))
}

/// The limit for all chunks of a Durable Stream. `live` has the streams that exist.
fn limit_of_durable(stream: &Manifest, live: &[Incarnation], now_ms: u64) -> Limit {
    let durable = stream.log.durable.as_deref()?;
    match durable.stage {
        Stage::Creating => None,
        Stage::Ready => {
            let ends_ms = durable.lifetime.ends_ms(durable.last_used_ms)?;
            let ends_ms = ends_ms.saturating_sub(START_MS);
            Some((Reason::Lifetime(ends_ms), ends_ms.max(now_ms) + 26 * HOUR))
        }
        Stage::DeletedWithForks => {
            let has_fork = durable
                .forks
                .iter()
                .any(|it| live.contains(&it.incarnation));
            (!has_fork).then_some((Reason::ForksEnded, now_ms + 31 * DAY))
        }
    }
}
