//! One collection: appends all changes before a cutoff to the feed.
//!
//! It works in steps of one append, each with the streams whose changes are the oldest. It remembers of every other stream
//! only a time before which nothing is left. That stays true whatever other collectors do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::FutureExt;

use crate::engine::{self, JournalChanges};
use crate::runtime::telemetry::{FEED_DELAY, FEED_EVENTS};
use crate::service::error::Error;
use crate::service::feed::Feed;
use crate::service::feed::cleanup::{MarkerCount, PendingCleanup};
use crate::service::feed::hints::{ChangeHints, ListedMarker, NewestHint};
use crate::service::feed::journals::{self, Journaled};
use crate::service::feed::markers::is_of_feed;
use crate::service::feed::merge::Change;
use crate::service::feed::obstacles::{Obstacle, StepError, Subject};
use crate::service::feed::step::Step;
use crate::storage::format::{feed_marker::Marked, manifest::Manifest};
use crate::store::{ListQuery, Listed, Pages};
use crate::types::id::StreamHash;
use crate::types::record::{AppendInput, Rejection};

/// Markers in one LIST.
const PAGE_KEYS: usize = 1_000;
/// Streams of one step.
const STREAMS_MAX: usize = 512;
/// Age of a marker at which its commit is prevented, if it has not arrived.
const ABANDONED_MS: u64 = 60_000;
/// Damaged streams of a step whose names are looked up.
const NAMED_MAX: usize = 10;

/// A collection that has begun. After an error, it must be dropped.
#[derive(Debug, Default)]
pub(super) struct Collection {
    cutoff_ms: u64,
    /// The listing of the markers, once it has begun.
    markers: Option<Pages>,
    /// Time that the unlisted markers have at least; `u64::MAX` if there are none.
    unlisted_ms: u64,
    /// Streams to read, by a time before which they have no change left.
    queue: BTreeSet<(u64, StreamHash)>,
    /// Markers and journal entries of these streams.
    hints: BTreeMap<StreamHash, ChangeHints>,
    journals: Vec<JournalChanges>,
    /// Streams that are damaged, or have changes after the cutoff.
    unfinished: BTreeSet<StreamHash>,
    /// Streams and journals that it goes on without.
    damaged: BTreeSet<Subject>,
    /// Whether the last step has appended, so that the end of the feed is known.
    has_appended: bool,
    /// Latest arrival time of a change that the feed lacked.
    pub(super) seen_ms: u64,
    pub(super) listed: MarkerCount,
}

impl Collection {
    /// The cutoff must be chosen before any marker is listed (I-26).
    pub(super) fn new(cutoff_ms: u64) -> Self {
        Self {
            cutoff_ms,
            ..Self::default()
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.unlisted_ms == u64::MAX && self.queue.is_empty()
    }

    /// Whether it has left changes that arrived after its cutoff.
    pub(super) fn has_left_changes(&self) -> bool {
        self.seen_ms >= self.cutoff_ms
    }

    /// Tries to append the oldest changes. Returns what can be cleaned up after that.
    pub(super) async fn step(&mut self, feed: &Feed) -> Result<PendingCleanup, StepError> {
        let version = if std::mem::take(&mut self.has_appended) {
            feed.known()?
        } else {
            feed.refresh().await?
        };
        let base = feed.ledger.update(feed, version).await?;
        let streams_max = feed.limit(STREAMS_MAX);
        while self.unlisted_ms
            < self
                .queue
                .iter()
                .nth(streams_max)
                .map_or(u64::MAX, |(at_ms, _)| (*at_ms).max(1))
        {
            self.list(feed).await?;
        }
        let taken: Vec<_> = std::iter::from_fn(|| self.queue.pop_first())
            .take(streams_max)
            .collect();
        let streams: BTreeSet<_> = taken.iter().map(|(_, hash)| *hash).collect();
        let Step {
            merge,
            bulk,
            held: _held,
            ..
        } = self.read(feed, &streams).await?;
        let (changes, left) = merge.finish();
        let mut pending = PendingCleanup {
            listed: self.listed.clone(),
            ..PendingCleanup::default()
        };
        let has_changes = !changes.is_empty();
        let load_ahead = bulk.load_after(&changes).then(|()| std::future::pending());
        let is_appended = tokio::select! {
            biased;
            is_appended = append(feed, &base.doc, changes) => is_appended,
            never = load_ahead => never,
        };
        if !is_appended? {
            self.queue.extend(taken);
            return Ok(pending);
        }
        self.has_appended = has_changes;
        for hash in streams {
            match left.get(&hash) {
                Some(&from_ms) if from_ms < self.cutoff_ms => {
                    self.queue.insert((from_ms, hash));
                }
                // Its markers stay, so that it follows after its repair.
                _ if self.damaged.contains(&Subject::Stream(hash)) => {
                    self.unfinished.insert(hash);
                }
                left => {
                    self.unfinished.extend(left.map(|_| hash));
                    let markers = self.hints.remove(&hash).map(|hints| hints.markers);
                    pending.streams.extend(
                        markers
                            .filter(|markers| !markers.is_empty())
                            .map(|markers| (hash, markers)),
                    );
                }
            }
        }
        if self.is_finished() {
            pending.journals = journals::advance(feed, &self.journals, &self.unfinished);
            feed.obstacles.keep_only(&self.damaged);
            if self
                .journals
                .iter()
                .map(|journal| journal.streams.len())
                .sum::<usize>()
                > 2 * streams_max
            {
                feed.ledger.ask_for_checkpoint();
            }
        }
        Ok(pending)
    }

    /// Lists the next markers, and reads the journals among them.
    async fn list(&mut self, feed: &Feed) -> Result<(), StepError> {
        let pages = self.markers.get_or_insert_with(|| {
            Pages::new(ListQuery {
                prefix: Marked::prefix(feed.id()),
                start_after: None,
                limit: feed.limit(PAGE_KEYS),
            })
        });
        let page = pages.next(&*feed.store()).await.map_err(Error::from)?;
        let page = page.unwrap_or_default();
        self.listed
            .add(page.iter().filter(|marker| !is_of_feed(marker)).count());
        let is_last = pages.has_ended();
        let mut reads = Vec::new();
        for Listed {
            key,
            last_modified_ms,
            ..
        } in page
        {
            match Marked::parse(&key) {
                Some((_, Marked::Stream(hash, id))) => {
                    self.unlisted_ms = id.at_ms;
                    self.queue.insert((id.at_ms, hash));
                    let is_abandoned = last_modified_ms + ABANDONED_MS < feed.now_ms();
                    self.hints
                        .entry(hash)
                        .or_default()
                        .markers
                        .push(ListedMarker { id, is_abandoned });
                }
                Some((_, Marked::Journal(id))) if !self.skips(feed, Subject::Journal(id)) => {
                    reads.push(async move {
                        (id, journals::read(feed, id, feed.limit(STREAMS_MAX)).await)
                    });
                }
                Some((_, Marked::Journal(_) | Marked::Feed(_))) | None => {}
            }
        }
        if is_last {
            self.unlisted_ms = u64::MAX;
        }
        for (id, read) in futures::future::join_all(reads).await {
            match read {
                Ok((journal, streams)) => {
                    for Journaled {
                        hash,
                        entry,
                        from_ms,
                    } in streams
                    {
                        self.queue.insert((from_ms, hash));
                        self.hints.entry(hash).or_default().entry = Some(entry);
                    }
                    self.journals.push(journal);
                }
                Err(error) => {
                    self.note_obstacle(
                        feed,
                        &Obstacle::new(feed, Subject::Journal(id), None, error),
                    )?;
                }
            }
        }
        Ok(())
    }

    /// Reads the changes of some streams that are not later than any of another stream.
    async fn read(
        &mut self,
        feed: &Feed,
        streams: &BTreeSet<StreamHash>,
    ) -> Result<Step, StepError> {
        let others_ms = self.queue.first().map_or(u64::MAX, |(at_ms, _)| *at_ms);
        let mut step = Step::new(feed, others_ms.min(self.cutoff_ms - 1));
        // While one stream blocks the feed, loading the others would be wasted.
        let blocking = feed.obstacles.blocking_stream();
        let wanted = streams
            .iter()
            .filter(|hash| !self.skips(feed, Subject::Stream(**hash)));
        let (first, others) = wanted.partition(|hash| Some(**hash) == blocking);
        for part in [first, others] {
            step.read(feed, part, &self.hints).await;
        }
        // The last one decides whether the step can go on.
        for (index, (hash, error)) in std::mem::take(&mut step.failed)
            .into_iter()
            .rev()
            .enumerate()
        {
            if !matches!(error, Error::Storage { .. } | Error::Unavailable { .. }) {
                return Err(error.into());
            }
            let mut name = feed.obstacles.name_of(Subject::Stream(hash));
            if let Some(hints) = self
                .hints
                .get(&hash)
                .filter(|_| name.is_none() && index < NAMED_MAX)
            {
                name = hints.name(feed, hash).await;
            }
            self.note_obstacle(
                feed,
                &Obstacle::new(feed, Subject::Stream(hash), name, error),
            )?;
        }
        self.seen_ms = self.seen_ms.max(step.seen_ms);
        Ok(step)
    }

    /// Leaves out a damaged stream or journal, unless it is time to try it again. Returns whether it does.
    fn skips(&mut self, feed: &Feed, subject: Subject) -> bool {
        if feed.obstacles.is_paused(subject, self.newest_hint(subject)) {
            self.damaged.insert(subject);
        }
        self.damaged.contains(&subject)
    }

    /// Notes an obstacle, and fails if the collection cannot go on without its subject.
    fn note_obstacle(&mut self, feed: &Feed, obstacle: &Arc<Obstacle>) -> Result<(), StepError> {
        feed.obstacles
            .note(feed, obstacle, self.newest_hint(obstacle.subject));
        self.damaged.insert(obstacle.subject);
        if obstacle.blocks() {
            Err(StepError::Obstacle(obstacle.clone()))
        } else {
            Ok(())
        }
    }

    fn newest_hint(&self, subject: Subject) -> NewestHint {
        let Subject::Stream(hash) = subject else {
            return NewestHint::default();
        };
        self.hints
            .get(&hash)
            .map(ChangeHints::newest)
            .unwrap_or_default()
    }
}

/// Appends events directly after those of `base` (I-25). Returns whether that is confirmed.
async fn append(feed: &Feed, base: &Manifest, changes: Vec<Change>) -> Result<bool, Error> {
    let Some(oldest_ms) = changes.first().map(|change| change.at_ms) else {
        return Ok(true);
    };
    let (events, records): (Vec<_>, _) = changes
        .into_iter()
        .map(|change| (change.event, change.record))
        .unzip();
    let conditions = base.log.durable.as_ref().map(|_| Box::default());
    let input = AppendInput::for_feed(records, base.log.next_seq_num, conditions);
    let bytes = input.metered_bytes();
    match feed
        .stream
        .append(Arc::new(input), Some(base.header.incarnation))
        .await
    {
        Ok(_) => feed.ledger.count_bytes(bytes),
        // The next step finds out what the feed has, and whether it still exists.
        Err(
            engine::Error::Rejected(Rejection::SeqNumMismatch { .. } | Rejection::OtherKind)
            | engine::Error::Indefinite { .. },
        ) => return Ok(false),
        Err(error) => return Err(feed.error(error)),
    }
    let now_ms = feed.now_ms();
    metrics::counter!(FEED_EVENTS).increment(events.len() as u64);
    metrics::histogram!(FEED_DELAY).record(now_ms.saturating_sub(oldest_ms) as f64 / 1_000.0);
    events
        .into_iter()
        .for_each(|event| feed.ledger.add(event, now_ms));
    Ok(true)
}
