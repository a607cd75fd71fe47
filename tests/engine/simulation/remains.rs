//! Checks that chunks leave the store within the times that `docs/operate.md` promises.
//!
//! It looks at the store between the steps of a seed, and gives each chunk a deadline when it first finds a reason for its removal.

use std::collections::BTreeMap;
use std::sync::Arc;

use leat::storage::format::index::{Page, Ref, Target};
use leat::storage::format::manifest::Manifest;
use leat::store::Store;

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
}

/// Why a chunk must go, and the time from which on no complete sweep may leave it.
type Limit = Option<(Reason, u64)>;

/// The stored chunks that a manifest has named at some time.
#[derive(Default)]
pub(super) struct Remains(BTreeMap<String, Limit>);

impl Remains {
    pub(super) fn observe(&mut self, store: &Arc<dyn Store>, now_ms: u64) {
        let mut named = BTreeMap::new();
        let mut live = Vec::new();
        for stream in bucket::stored_manifests(store).filter(|it| it.header.is_live()) {
            let incarnation = stream.header.incarnation;
            live.push(incarnation.to_string());
            let mut refs = stream.levels.concat();
            while let Some(object) = refs.pop() {
                let key = object.key(&stream.hash, incarnation);
                if let Target::Page { .. } = object.target {
                    let page = Page::decode(&bucket::get(store, &key), incarnation);
                    refs.extend(page.expect("whole").refs);
                } else {
                    named.insert(key, limit_of(&stream, &object, now_ms));
                }
            }
        }
        let earlier = std::mem::take(&mut self.0);
        for key in bucket::keys(store, "data/") {
            let limit = match named.get(&key) {
                Some(limit) => *limit,
                None if !earlier.contains_key(&key) => continue,
                None if live.iter().any(|id| key.contains(id)) => {
                    Some((Reason::Dropped, now_ms + 3 * HOUR))
                }
                None => Some((Reason::Deleted, now_ms + 26 * HOUR)),
            };
            let reason = |limit: &Limit| limit.map(|(reason, _)| reason);
            let first = earlier.get(&key).filter(|it| reason(it) == reason(&limit));
            self.0.insert(key, first.copied().unwrap_or(limit));
        }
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
