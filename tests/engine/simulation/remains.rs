//! Checks that records leave the store within the times that `docs/operate/storage.md` promises.
//!
//! It looks at the store between the steps of a seed, and gives each object a deadline when it first finds a reason for its removal.
//! Records also lie in objects that no manifest ever names: spare chunks, and earlier manifests in the express store.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::sync::atomic::Ordering;

use leat::storage::format::durable_state::Stage;
use leat::storage::format::expiry::Removable;
use leat::storage::format::index::{Page, Ref, Target};
use leat::storage::format::manifest::Manifest;
use leat::storage::frame::Place;
use leat::storage::key;
use leat::store::Listed;
use leat::types::id::Incarnation;

use super::network::Network;
use super::world::{START_MS, time};
use super::{DAY, HOUR, MINUTE, SECOND, bucket};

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
    /// No commit has named the chunk, and its stream has removed its records.
    Spare,
    /// The object is an earlier manifest with records that its stream has removed.
    LeftInExpress,
    /// The object is an earlier manifest of a deleted stream. The sweeper's first visit can find it too young to remove, and
    /// plans the final visit from then. So the time counts from the first sweep for which that first visit is surely due.
    DeletedInExpress {
        is_swept: bool,
    },
}

/// Why an object must go, and the time from which on no complete sweep may leave it.
type Limit = Option<(Reason, u64)>;

#[derive(Default)]
pub(super) struct Remains {
    /// The stored chunks that a manifest has named at some time.
    chunks: BTreeMap<String, Limit>,
    /// The other chunks, each with the first record that its stream held at the upload. That is `None` if a fault may
    /// have left the chunk, which may then stay until the regular search for orphans.
    uploads: BTreeMap<String, Option<u64>>,
    /// The unnamed objects with records that their streams have removed.
    copies: BTreeMap<String, Limit>,
    /// Whether all faults and their late effects are over.
    pub(super) is_calm: bool,
}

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
        let earlier = std::mem::take(&mut self.chunks);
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
            self.chunks.insert(key, first.copied().unwrap_or(limit));
        }
        self.observe_copies(network, &streams, now_ms);
    }

    fn observe_copies(&mut self, network: &Network, streams: &[Manifest], now_ms: u64) {
        let store = &network.store;
        let earlier = std::mem::take(&mut self.copies);
        let mut must_go = |key: String, reason, within_ms: u64| {
            let first = earlier.get(&key).copied().flatten();
            let first = first.filter(|(earlier, _)| discriminant(earlier) == discriminant(&reason));
            self.copies
                .insert(key, first.or(Some((reason, now_ms + within_ms))));
        };
        for stream in streams {
            let incarnation = stream.header.incarnation;
            let side_objects = stream.log.durable.iter().flat_map(|it| it.objects());
            let side_keys: Vec<_> = side_objects
                .map(|it| it.key(&stream.hash, incarnation))
                .collect();
            let prefix = key::chunks(stream.data_class(), &stream.hash, incarnation);
            for upload in bucket::list(store, &prefix) {
                if self.chunks.contains_key(&upload.key) || side_keys.contains(&upload.key) {
                    continue;
                }
                let held_from = self.is_calm.then(|| stream.first_held());
                let held_from = *self.uploads.entry(upload.key.clone()).or_insert(held_from);
                if held_from.is_some_and(|from| has_outlived_records(&upload, from, stream)) {
                    must_go(upload.key, Reason::Spare, 2 * HOUR);
                }
            }
        }
        for key in bucket::keys(store, "express/manifest/") {
            let version = Manifest::decode_any(&bucket::get(store, &key)).expect("whole");
            if !has_removed_records(&version, streams) {
                continue;
            }
            let incarnation = version.header.incarnation;
            if streams
                .iter()
                .any(|it| it.header.incarnation == incarnation)
            {
                must_go(key, Reason::LeftInExpress, 26 * HOUR);
            } else {
                must_go(key, Reason::DeletedInExpress { is_swept: false }, HOUR);
            }
        }
    }

    /// The first time at which an object must be gone. A sweep at that time finds even a visit that is only slightly late.
    pub(super) fn next_deadline_ms(&self) -> u64 {
        let limits = self.chunks.values().chain(self.copies.values());
        let deadlines = limits.flatten().map(|(_, until_ms)| *until_ms);
        deadlines.min().unwrap_or(u64::MAX)
    }

    /// Checks the result of a complete sweep that began at this time.
    pub(super) fn check(&mut self, swept_ms: u64) {
        for (reason, until_ms) in self.copies.values_mut().flatten() {
            if let Reason::DeletedInExpress { is_swept } = reason
                && !*is_swept
                && *until_ms <= swept_ms
            {
                *is_swept = true;
                *until_ms = swept_ms + 26 * HOUR;
            }
        }
        for (key, limit) in self.chunks.iter().chain(&self.copies) {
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

/// Whether a stream has removed all records that an upload can have. `held_from` is its first record at that upload.
fn has_outlived_records(upload: &Listed, held_from: u64, stream: &Manifest) -> bool {
    let oldest_ref = stream.levels.iter().rev().flatten().next();
    let oldest_ms = oldest_ref.map(|object| object.first_arrival_ms);
    let oldest_ms = oldest_ms.or(stream.tail.0.first().map(|commit| commit.arrival_ms));
    stream.first_held() > held_from
        && oldest_ms.is_none_or(|oldest_ms| oldest_ms > upload.last_modified_ms + MINUTE)
}

/// Whether a version in the express store has moved to the main store, and has records that are removed by now.
fn has_removed_records(version: &Manifest, streams: &[Manifest]) -> bool {
    let has_all_records = |stream: &Manifest| {
        stream.header.incarnation == version.header.incarnation
            && stream.first_held() <= version.tail_base()
    };
    version.place == Place::Main
        && version.header.is_live()
        && !version.tail.0.is_empty()
        && !streams.iter().any(has_all_records)
}
