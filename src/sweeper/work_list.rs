//! The due markers of one sweep, and the order in which it takes them.
//!
//! A sweep lists the oldest markers, a batch at a time. Urgent markers come first, even behind a long backlog.
//!
//! Sweepers share the work without a lease. Each begins at a random place in its batch, and goes on in the order of the
//! keys. When it reaches markers that another sweeper has taken, it lists again, and begins at another random place. So
//! two sweepers seldom visit the same stream, and if they do, that only costs requests. Among the last few markers they
//! would always meet, so a sweeper leaves those to the other for as long as their number falls.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use crate::storage::key;
use crate::store::{ListQuery, Listed, Pages, Store};
use crate::sweeper::{CONCURRENT_VISITS, LIST_KEYS, Result};
use crate::types::id::{Incarnation, random_below};
use crate::types::time::monotonic;

/// Sorts after the keys of all markers that begin with their time.
const AFTER_SLOTS: &str = "due/a";
/// Markers in one batch.
const MARKERS_AT_ONCE: usize = 10_000;
/// Urgent markers leave this part of a batch to the others, so that erasures and the retention go on.
const RESERVED_PART: usize = 10;
/// Markers of a batch that others must have taken before the rest counts as outdated. Writers replace a few, too.
const LOST_MAX: usize = 16;
/// Fewest markers that two sweepers can share.
const SHARED_MIN: usize = 4 * CONCURRENT_VISITS;
/// Duration of a short visit, in durations of a LIST.
const LISTS_PER_VISIT: u32 = 6;
/// Failed visits after which a stream waits for the next sweep. A visit can write a marker that is due at once, and
/// then fail to commit, so the sweep would never run out of markers.
const FAILURES_MAX: usize = 16;

/// The markers that a sweep has taken, and those that it takes next.
#[derive(Default)]
pub(super) struct WorkList {
    /// Number of markers that the sweep may still take.
    visits_left: usize,
    /// The markers that this sweep has taken. Some remain in the store, and must be skipped in the next listing.
    taken: HashSet<u64>,
    /// Number of the failed visits to each stream, basin or journal.
    failures: HashMap<Incarnation, usize>,
    batch: VecDeque<Listed>,
    /// The markers that this sweep has taken from the current batch.
    taken_of_batch: HashSet<u64>,
    /// How many of those another process had taken first.
    lost: usize,
    /// The slots before this time have no urgent marker that this sweep has yet to take.
    urgent_from_ms: u64,
    /// Time at which the oldest marker of the batch was due.
    pub(super) oldest_ms: Option<u64>,
    /// Whether more markers were due than the batch has.
    pub(super) has_more: bool,
    pub(super) may_have_feeds: bool,
}

impl WorkList {
    pub(super) fn new(visits_max: usize) -> Self {
        Self {
            visits_left: visits_max,
            ..Self::default()
        }
    }

    /// Takes the next marker of the batch.
    pub(super) fn take(&mut self) -> Option<Listed> {
        let marker = self.batch.pop_front()?;
        self.taken.insert(digest(&marker.key));
        self.taken_of_batch.insert(digest(&marker.key));
        self.visits_left -= 1;
        Some(marker)
    }

    /// Notes that another process has done the work of a marker, and drops the batch if that happens often.
    pub(super) fn note_lost(&mut self, key: &str) {
        self.lost += usize::from(self.taken_of_batch.contains(&digest(key)));
        if self.lost >= LOST_MAX && !self.batch.is_empty() {
            self.batch.clear();
            self.has_more = true;
        }
    }

    /// Notes that the visit for a marker has failed, and drops the other markers of its stream if that happens often.
    pub(super) fn note_failed(&mut self, key: &str) {
        let Some(incarnation) = key::due_incarnation(key) else {
            return;
        };
        let failures = self.failures.entry(incarnation).or_default();
        *failures += 1;
        if *failures == FAILURES_MAX {
            self.batch
                .retain(|marker| key::due_incarnation(&marker.key) != Some(incarnation));
        }
    }

    /// Whether the batch has a marker left.
    pub(super) fn has_next(&self) -> bool {
        !self.batch.is_empty()
    }

    /// Whether the sweep has taken as many markers as it may.
    pub(super) fn is_at_limit(&self) -> bool {
        self.visits_left == 0
    }

    /// Number of markers that the sweep has found.
    pub(super) fn found(&self) -> usize {
        self.taken.len() + self.batch.len()
    }

    /// Lists the next batch. Waits while another sweeper works through a batch that is too small for both.
    pub(super) async fn refill(&mut self, store: &dyn Store, now_ms: u64) -> Result<()> {
        let has_met_other = self.lost >= LOST_MAX;
        let mut left_before = SHARED_MIN;
        loop {
            let started = monotonic();
            self.list_batch(store, now_ms).await?;
            if !has_met_other || !(1..left_before).contains(&self.batch.len()) {
                return Ok(());
            }
            left_before = self.batch.len();
            let visit = (monotonic() - started) * LISTS_PER_VISIT;
            // The pause is random, so that two sweepers which wait for each other do not go on together.
            tokio::time::sleep(visit.mul_f64(1.0 + random_below(100) as f64 / 100.0)).await;
        }
    }

    async fn list_batch(&mut self, store: &dyn Store, now_ms: u64) -> Result<()> {
        let limit = self.visits_left.min(MARKERS_AT_ONCE);
        let mut due = self.list_oldest(store, now_ms, limit).await?;
        self.oldest_ms = due
            .first()
            .and_then(|oldest| key::visit_time_ms(&oldest.key));
        self.has_more = due.len() > limit;
        // The listing has not reached the sign that the store has feeds.
        self.may_have_feeds |= self.has_more;
        let last_key = due.last().map(|last| last.key.clone());
        let mut urgent: Vec<_> = due
            .extract_if(.., |marker| key::is_due_urgent(&marker.key))
            .collect();
        if let Some(last_key) = last_key.filter(|_| self.has_more) {
            let lacking = (limit / RESERVED_PART).saturating_sub(due.len());
            due.extend(
                self.list_ordinary(store, now_ms, &last_key, lacking)
                    .await?,
            );
            if urgent.len() < limit {
                urgent.extend(self.list_urgent(store, now_ms, last_key).await?);
            }
        }
        urgent.truncate(limit - due.len().min(limit / RESERVED_PART));
        due.truncate(limit - urgent.len());
        self.batch = interleave(from_random_place(urgent), from_random_place(due));
        self.taken_of_batch.clear();
        self.lost = 0;
        Ok(())
    }

    /// Lists due markers that this sweep has not taken, oldest first, until it has more than `limit`.
    async fn list_oldest(
        &mut self,
        store: &dyn Store,
        now_ms: u64,
        limit: usize,
    ) -> Result<Vec<Listed>> {
        let mut due = Vec::new();
        let mut pages = markers_after(None);
        while due.len() <= limit
            && let Some(page) = pages.next(store).await?
        {
            let not_due = page
                .last()
                .filter(|last| !is_due(last, now_ms))
                .map(|last| last.key.clone());
            self.may_have_feeds |= page.iter().any(|listed| listed.key == key::ANY_FEED);
            due.extend(page.into_iter().filter(|it| self.is_left(it, now_ms)));
            match not_due.as_deref() {
                None => {}
                // Skip the markers that are not due yet. The sign that the store has feeds, and the catalog markers,
                // sort after them.
                Some(last) if last < AFTER_SLOTS => pages.skip_past(AFTER_SLOTS.to_owned()),
                Some(last) if last < key::DUE_CATALOGS => {
                    pages.skip_past(format!("{}0", key::DUE_CATALOGS));
                }
                Some(_) => break,
            }
        }
        Ok(due)
    }

    /// Lists a batch of the urgent markers after a key. They are the last of their slots, so one request skips all
    /// other markers of a slot.
    async fn list_urgent(
        &mut self,
        store: &dyn Store,
        now_ms: u64,
        after: String,
    ) -> Result<Vec<Listed>> {
        let mut urgent = Vec::new();
        let mut pages = markers_after(Some(after.max(key::due_urgents(self.urgent_from_ms))));
        while urgent.len() < MARKERS_AT_ONCE
            && let Some(mut page) = pages.next(store).await?
        {
            let last = page.last().filter(|last| is_due(last, now_ms)).cloned();
            page.retain(|it| key::is_due_urgent(&it.key) && self.is_left(it, now_ms));
            urgent.append(&mut page);
            let Some(last) = last else { break };
            let at_ms = key::visit_time_ms(&last.key).unwrap_or(now_ms);
            pages.skip_past(last.key.max(key::due_urgents(at_ms)));
        }
        // New urgent markers are due at once, by a clock that may be a little behind.
        let recent_ms = now_ms.saturating_sub(key::DUE_SLOT_MS);
        let first_ms = urgent
            .first()
            .and_then(|first| key::visit_time_ms(&first.key));
        self.urgent_from_ms = first_ms.unwrap_or(recent_ms).min(recent_ms);
        Ok(urgent)
    }

    /// Lists markers after a key that are not urgent, until it has `wanted`. One request skips the urgent ones of a slot.
    async fn list_ordinary(
        &self,
        store: &dyn Store,
        now_ms: u64,
        after: &str,
        wanted: usize,
    ) -> Result<Vec<Listed>> {
        let mut ordinary = Vec::new();
        let mut pages = markers_after(Some(after.to_owned()));
        while ordinary.len() < wanted
            && let Some(mut page) = pages.next(store).await?
        {
            let last = page.last().filter(|last| is_due(last, now_ms)).cloned();
            page.retain(|it| !key::is_due_urgent(&it.key) && self.is_left(it, now_ms));
            ordinary.append(&mut page);
            let Some(last) = last else { break };
            if key::is_due_urgent(&last.key) {
                let at_ms = key::visit_time_ms(&last.key).unwrap_or(now_ms);
                pages.skip_past(format!("{}~", key::due_urgents(at_ms)));
            }
        }
        Ok(ordinary)
    }

    fn is_left(&self, marker: &Listed, now_ms: u64) -> bool {
        let keeps_failing = key::due_incarnation(&marker.key)
            .and_then(|incarnation| self.failures.get(&incarnation))
            .is_some_and(|failures| *failures >= FAILURES_MAX);
        is_due(marker, now_ms) && !keeps_failing && !self.taken.contains(&digest(&marker.key))
    }
}

fn markers_after(start_after: Option<String>) -> Pages {
    Pages::new(ListQuery {
        prefix: key::DUE.to_owned(),
        start_after,
        limit: LIST_KEYS,
    })
}

fn is_due(marker: &Listed, now_ms: u64) -> bool {
    key::visit_time_ms(&marker.key).is_some_and(|at_ms| at_ms <= now_ms)
}

/// Rotates markers by a random distance, unless all their visits begin at once anyway.
fn from_random_place(mut markers: Vec<Listed>) -> impl Iterator<Item = Listed> {
    if markers.len() > CONCURRENT_VISITS {
        let place = random_below(markers.len() as u64);
        markers.rotate_left(usize::try_from(place).unwrap_or(0));
    }
    markers.into_iter()
}

/// Hash by which a sweep remembers a marker. After a collision, the next sweep takes the second marker.
fn digest(key: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish()
}

/// Puts the urgent markers first, but gives every tenth place to another marker. A function may reach its deadline long
/// before the end of a batch, so places at the end would not keep erasures and the retention going.
fn interleave<T>(
    urgent: impl Iterator<Item = T>,
    mut ordinary: impl Iterator<Item = T>,
) -> VecDeque<T> {
    let mut batch = VecDeque::new();
    for marker in urgent {
        if batch.len() % RESERVED_PART == RESERVED_PART - 1 {
            batch.extend(ordinary.next());
        }
        batch.push_back(marker);
    }
    batch.extend(ordinary);
    batch
}
