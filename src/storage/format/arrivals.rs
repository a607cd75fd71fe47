//! Size of a stream at earlier times, from the arrival times of its records (*pure*).
//!
//! A manifest knows when the first and the last record of each chunk or index page arrived. In between, the size is
//! interpolated, so that no object has to be loaded.
//!
//! The results are estimates for the storage metrics. Removed records leave no trace in the manifest, so the size
//! before [`size_known_since_ms`] is unknown.

use crate::storage::format::manifest::Manifest;

/// Records of a stream by arrival time.
#[derive(Clone, Debug)]
pub(crate) struct Arrivals {
    /// In the order of arrival.
    parts: Vec<Part>,
    /// Time after which records expire.
    age_ms: Option<u64>,
}

/// Records that arrived in this period.
#[derive(Clone, Copy, Debug)]
struct Part {
    first_ms: u64,
    last_ms: u64,
    /// Metered bytes of all parts before this one.
    before: u64,
    /// Metered bytes.
    bytes: u64,
}

impl Part {
    /// Metered bytes that arrived before a time.
    fn before(&self, ms: u64) -> u64 {
        let period_ms = self.last_ms.saturating_sub(self.first_ms) + 1;
        share(
            self.bytes,
            ms.saturating_sub(self.first_ms).min(period_ms),
            period_ms,
        )
    }
}

fn share(bytes: u64, part: u64, whole: u64) -> u64 {
    let share = u128::from(bytes) * u128::from(part) / u128::from(whole.max(1));
    u64::try_from(share).unwrap_or(u64::MAX)
}

/// Time after which the records of a stream expire.
fn retention_ms(manifest: &Manifest) -> Option<u64> {
    let secs = manifest.config.retention_policy.age_secs()?;
    Some(secs.saturating_mul(1_000))
}

impl Arrivals {
    /// All records that the stream still holds, even if they are trimmed or expired.
    #[must_use]
    pub(crate) fn of_held(manifest: &Manifest) -> Self {
        Self::since(manifest, 0)
    }

    /// Records that are not trimmed at this time.
    #[must_use]
    pub(crate) fn of_readable(manifest: &Manifest, now_ms: u64) -> Self {
        Self::since(manifest, manifest.log.trimmed_to(now_ms))
    }

    /// Records from a sequence number on.
    fn since(manifest: &Manifest, start: u64) -> Self {
        let refs = manifest.refs().map(|object| {
            (
                object.count,
                object.first_arrival_ms,
                object.last_arrival_ms,
                object.metered_bytes,
            )
        });
        let inline = manifest.tail.0.iter();
        let inline = inline.map(|commit| {
            (
                commit.count,
                commit.arrival_ms,
                commit.arrival_ms,
                commit.metered_bytes,
            )
        });
        let mut parts = Vec::new();
        let mut before = 0;
        let mut end_seq = manifest.first_held();
        for (count, first_ms, last_ms, metered_bytes) in refs.chain(inline) {
            end_seq += count;
            let bytes = share(
                metered_bytes,
                end_seq.saturating_sub(start).min(count),
                count,
            );
            if bytes > 0 {
                parts.push(Part {
                    first_ms,
                    last_ms,
                    before,
                    bytes,
                });
                before += bytes;
            }
        }
        let age_ms = retention_ms(manifest);
        Self { parts, age_ms }
    }

    /// Metered bytes of the records that arrived before a time.
    #[must_use]
    pub(crate) fn arrived_before(&self, ms: u64) -> u64 {
        let next = self.parts.partition_point(|part| part.last_ms < ms);
        match self.parts.get(next) {
            Some(part) => part.before + part.before(ms),
            None => self.parts.last().map_or(0, |last| last.before + last.bytes),
        }
    }

    /// Metered bytes of the records that arrived before a time and had not expired then.
    #[must_use]
    pub(crate) fn bytes_at(&self, ms: u64) -> u64 {
        let expired_ms = self.age_ms.map_or(0, |age_ms| ms.saturating_sub(age_ms));
        self.arrived_before(ms)
            .saturating_sub(self.arrived_before(expired_ms))
    }
}

/// Earliest time at which the size of a stream is known. Before that it had records that are gone, or did not exist.
#[must_use]
pub(crate) fn size_known_since_ms(manifest: &Manifest, now_ms: u64) -> u64 {
    let log = &manifest.log;
    let oldest = manifest.first_arrival_ms();
    match retention_ms(manifest) {
        _ if log.trimmed_to(now_ms) == 0 => manifest.created_at_ms,
        // From this time on, the removed records had expired anyway, and so do not count towards the size.
        Some(age_ms) if log.trimmed_to(now_ms) <= manifest.first_held() => oldest
            .unwrap_or(log.last_arrival_ms)
            .saturating_add(age_ms)
            .min(now_ms),
        // The manifest does not record when records were trimmed, so no earlier size is known.
        _ => now_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::format::identity::Identity;
    use crate::storage::format::index::{Ref, Target};
    use crate::storage::format::tail::InlineCommit;
    use crate::storage::key::{CatalogEntry, DataClass, StreamKind};
    use crate::types::config::RetentionPolicy;
    use crate::types::id::{Incarnation, ObjectId};
    use crate::types::name::StreamName;

    /// A stream with a chunk of 100 records from second 10 to 19 and a commit of 10 records in second 30.
    fn stream(retention_policy: RetentionPolicy) -> Manifest {
        let name = StreamName::try_from("s").expect("valid");
        let identity = Identity {
            kind: StreamKind::S2,
            container: Incarnation::fresh(),
            name: name.clone(),
        };
        let entry = CatalogEntry {
            name,
            created_at_ms: 5_000,
            incarnation: Incarnation::fresh(),
            cipher: None,
        };
        let mut manifest = Manifest::new(&identity, None, &entry, "due".to_owned());
        manifest.config.retention_policy = retention_policy;
        let class = DataClass::Infinite;
        let footer_crc = None;
        let writer = None;
        manifest.push_chunk(Ref {
            id: ObjectId::fresh(),
            target: Target::Chunk {
                class,
                first: 0,
                footer_at: 0,
                footer_crc,
                bytes: 0,
                writer,
            },
            base_seq: 0,
            count: 100,
            timestamp_floor: 0,
            last_timestamp: 0,
            first_arrival_ms: 10_000,
            last_arrival_ms: 19_999,
            metered_bytes: 1_000,
        });
        let commit = InlineCommit {
            arrival_ms: 30_000,
            last_timestamp: 0,
            count: 10,
            metered_bytes: 100,
            run: "x".into(),
        };
        manifest.tail.0.push(commit);
        manifest.log.next_seq_num = 110;
        manifest.log.last_arrival_ms = 30_000;
        manifest
    }

    fn sizes(arrivals: &Arrivals, seconds: &[u64]) -> Vec<u64> {
        seconds
            .iter()
            .map(|second| arrivals.bytes_at(second * 1_000))
            .collect()
    }

    #[test]
    fn the_size_follows_the_arrival_times() {
        let manifest = stream(RetentionPolicy::Infinite);
        let arrivals = Arrivals::of_readable(&manifest, 60_000);
        assert_eq!(size_known_since_ms(&manifest, 60_000), 5_000);
        assert_eq!(
            sizes(&arrivals, &[0, 10, 15, 20, 30, 31, 60]),
            [0, 0, 500, 1_000, 1_000, 1_100, 1_100]
        );
    }

    #[test]
    fn expired_records_do_not_count() {
        let arrivals = Arrivals::of_readable(&stream(RetentionPolicy::Age(20)), 60_000);
        assert_eq!(
            sizes(&arrivals, &[20, 35, 40, 50, 51]),
            [1_000, 600, 100, 100, 0]
        );
    }

    #[test]
    fn the_history_begins_after_records_were_removed() {
        let mut swept = stream(RetentionPolicy::Age(20));
        swept.levels.clear();
        swept.log.trim_point = 100;
        assert_eq!(size_known_since_ms(&swept, 60_000), 50_000);
        let mut trimmed = stream(RetentionPolicy::Infinite);
        trimmed.log.trim_later(50, 40_000);
        let before = Arrivals::of_readable(&trimmed, 41_000);
        let after = Arrivals::of_readable(&trimmed, 60_000);
        assert_eq!(
            (before.bytes_at(41_000), after.bytes_at(60_000)),
            (1_100, 600)
        );
        assert_eq!(Arrivals::of_held(&trimmed).arrived_before(60_000), 1_100);
        assert_eq!(size_known_since_ms(&trimmed, 60_000), 60_000);
    }
}
