//! Runs the collections of one feed, one after the other.
//!
//! A read of a feed must see every change that was acknowledged before it, but one collection for each reader would
//! waste requests, and they would conflict. So the readers of a process share the collections, which have numbers. A
//! reader notes the number of the next one, and drives steps until the [`Collector`] *covers* that number. A collection
//! that is already running does not count, because it may have listed the markers too early.
//!
//! Each step is [`SharedWork`], so it has the priority of its most urgent reader. It is finished even if all readers
//! disconnect. After an error, the collection is dropped, and the next step begins a new one. Followers share one
//! polling task. See "Reading" in `docs/design/feeds.md`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures::FutureExt;
use tokio::sync::{Mutex, Semaphore};
use tokio_util::task::AbortOnDropHandle;

use crate::runtime::priority::{Priority, SharedPriority};
use crate::service::error::Error;
use crate::service::feed::cleanup::{Cleanup, MarkerCount};
use crate::service::feed::collection::Collection;
use crate::service::feed::obstacles::{Naming, StepError};
use crate::service::feed::uncollected::is_all_collected;
use crate::service::feed::{Feed, Feeds};
use crate::store::SharedWork;
use crate::types::error::describe;
use crate::types::time::{Deadline, monotonic};

/// Time between two collections for followers.
const FOLLOW_EVERY: Duration = Duration::from_millis(330);
/// Longest time between two collections for followers while nothing changes.
const IDLE_EVERY: Duration = Duration::from_secs(1);
/// Steps whose cleanup may run in the background.
const CLEANUPS_MAX: u32 = 4;

/// Serialises the collections of one feed in this process, and numbers them from 1.
#[derive(Debug)]
pub(super) struct Collector {
    steps: SharedWork<(), bool, StepError>,
    state: Mutex<CollectorState>,
    /// Number of the last collection that has begun.
    begun: AtomicU64,
    /// The known version of the feed has all changes that were acknowledged before the collection with this number began.
    covered: AtomicU64,
    /// On a read-only server, the tail from which on a version has all changes, as the last check has found;
    /// `u64::MAX` if there may be uncollected ones. It stays 0 in a process that collects.
    complete_from: AtomicU64,
    /// When the last collection has finished.
    finished_at: parking_lot::Mutex<Option<Instant>>,
    cleanups: Arc<Semaphore>,
    follower: parking_lot::Mutex<Weak<AbortOnDropHandle<()>>>,
    /// The tail at which followers have last found the feed idle, and the interval that they had reached. A follower
    /// that reconnects continues with that interval.
    idle: parking_lot::Mutex<Option<(u64, Duration)>>,
}

/// State of the collections. The task that runs a step holds its lock.
#[derive(Debug, Default)]
struct CollectorState {
    current: Option<Collection>,
    /// Number of the last finished collection.
    finished: u64,
    /// Latest arrival time that the last finished collection has seen.
    seen_ms: u64,
    /// Number of the markers that the last finished collection has listed, and that still exist.
    listed: MarkerCount,
    /// The priorities of the cleanups that may still run.
    cleanups: Vec<SharedPriority>,
}

impl Default for Collector {
    fn default() -> Self {
        Self {
            steps: SharedWork::default(),
            state: Mutex::default(),
            begun: AtomicU64::new(0),
            covered: AtomicU64::new(0),
            complete_from: AtomicU64::new(0),
            finished_at: parking_lot::Mutex::default(),
            follower: parking_lot::Mutex::default(),
            idle: parking_lot::Mutex::default(),
            cleanups: Arc::new(Semaphore::new(CLEANUPS_MAX as usize)),
        }
    }
}

impl Collector {
    /// Number of the first collection that begins after this call.
    pub(super) fn next_number(&self) -> u64 {
        self.begun.load(Ordering::SeqCst) + 1
    }

    /// Whether the feed has all changes that were acknowledged before the collection `number` began. Call this before
    /// taking the feed's known version, which could otherwise be older than the answer.
    pub(super) fn covers(&self, number: u64) -> bool {
        self.covered.load(Ordering::SeqCst) >= number
    }

    /// Whether the version of the feed with this tail may lack changes, because this process cannot collect them.
    pub(super) fn may_lack_changes(&self, tail: u64) -> bool {
        tail < self.complete_from.load(Ordering::SeqCst)
    }

    /// Takes the place of a whole collection on a read-only server.
    async fn check(&self, feed: &Feed) -> Result<(), Error> {
        let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let is_complete = is_all_collected(feed).await;
        let tail = feed.refresh().await?.doc.log.next_seq_num;
        let complete_from = if is_complete { tail } else { u64::MAX };
        self.complete_from.store(complete_from, Ordering::SeqCst);
        self.covered.store(number, Ordering::SeqCst);
        *self.finished_at.lock() = Some(monotonic());
        Ok(())
    }

    /// Whether a collection has finished less than `max_age` ago.
    pub(super) fn has_finished_within(&self, max_age: Duration) -> bool {
        self.finished_at
            .lock()
            .is_some_and(|at| monotonic().saturating_duration_since(at) < max_age)
    }

    /// Makes one step, unless the steps of others make it needless. Returns whether a collection is under way after that.
    /// The step goes on if the future is dropped.
    pub(super) async fn step(
        feeds: &Feeds,
        feed: &Arc<Feed>,
        is_needed: impl Fn() -> bool,
    ) -> Result<bool, StepError> {
        let known = || (!is_needed()).then_some(false);
        let step = || run_step(feeds.clone(), feed.clone()).boxed();
        feed.collector.steps.run((), known, step).await
    }

    /// Waits for the cleanups that have begun.
    pub(super) async fn wait_for_cleanups(&self) {
        let _all_permits = self.cleanups.acquire_many(CLEANUPS_MAX).await;
    }

    /// Whether the last finished collection has listed a marker that may still exist.
    pub(super) async fn has_markers(&self) -> bool {
        let listed = self.state.lock().await.listed.clone();
        self.wait_for_cleanups().await;
        !listed.is_zero()
    }

    /// Collects regularly, for as long as anybody holds the returned handle.
    pub(super) fn follow(feeds: &Feeds, feed: &Arc<Feed>) -> Arc<AbortOnDropHandle<()>> {
        let mut shared = feed.collector.follower.lock();
        if let Some(task) = shared.upgrade() {
            return task;
        }
        let task = tokio::spawn(Priority::Background.scope(follow(feeds.clone(), feed.clone())));
        let task = Arc::new(AbortOnDropHandle::new(task));
        *shared = Arc::downgrade(&task);
        task
    }
}

async fn run_step(feeds: Feeds, feed: Arc<Feed>) -> Result<bool, StepError> {
    let collector = &feed.collector;
    feeds.context.tasks.spawn(collector.steps.keep_running(&()));
    let mut state = collector.state.lock().await;
    if feed.engine.is_read_only() {
        collector.check(&feed).await?;
        return Ok(false);
    }
    let mut collection = match state.current.take() {
        Some(collection) => collection,
        None => {
            collector.begun.fetch_add(1, Ordering::SeqCst);
            Collection::new(feed.engine.cutoff_ms(state.seen_ms).await)
        }
    };
    let stepped = collection.step(&feed).await;
    let stepped = stepped
        .inspect(|_| feed.obstacles.unblock())
        .map_err(|error| error.noted(&feed));
    feeds.obstructed.update(&feed);
    let pending = stepped?;
    state.cleanups.retain(SharedPriority::is_in_use);
    let permit = Priority::lend(&state.cleanups, collector.cleanups.clone().acquire_owned()).await;
    let priority = SharedPriority::new(Priority::of_task());
    state.cleanups.push(priority.clone());
    let cleanup = Cleanup::new(&feeds, &feed);
    feeds.context.tasks.spawn(priority.scope(async move {
        cleanup.run(pending).boxed().await;
        drop(permit);
    }));
    if !collection.is_finished() {
        state.current = Some(collection);
        return Ok(true);
    }
    if !collection.knows_end(&feed) {
        // Another process may have collected a change, and removed its marker before this one listed it.
        feed.refresh().await?;
    }
    let number = collector.begun.load(Ordering::SeqCst);
    // A writer with a fast clock may have acknowledged a change that lies after the cutoff. Readers of this collection
    // must then wait for the next one, whose cutoff includes that change.
    let covered = if collection.has_left_changes() {
        state.finished
    } else {
        number
    };
    collector.covered.store(covered, Ordering::SeqCst);
    *collector.finished_at.lock() = Some(monotonic());
    state.finished = number;
    state.seen_ms = collection.seen_ms;
    state.listed = collection.listed;
    Ok(false)
}

/// Collects until the feed ends. The pauses grow while nothing changes, but a change by this
/// process ends them early.
async fn follow(feeds: Feeds, feed: Arc<Feed>) {
    let tail = || {
        feed.stream
            .known()
            .map_or(0, |known| known.doc.log.next_seq_num)
    };
    let mut changes = feed.engine.feed_changes();
    let mut every = match *feed.collector.idle.lock() {
        Some((idle_tail, every)) if idle_tail == tail() => every,
        _ => FOLLOW_EVERY,
    };
    let mut earliest = Deadline::after(FOLLOW_EVERY);
    let mut latest = Deadline::after(every);
    loop {
        let before = tail();
        tokio::time::sleep(earliest.remaining()).await;
        let own_change = async {
            while let Ok(container) = changes.recv().await {
                if container == feed.stream.identity.container {
                    break;
                }
            }
        };
        let _ = tokio::time::timeout(latest.remaining(), own_change).await;
        changes = changes.resubscribe();
        earliest = Deadline::after(FOLLOW_EVERY);
        latest = Deadline::after(every);

        // If the tail has moved, somebody else has just collected.
        let mut goes_on = tail() == before;
        while goes_on {
            goes_on = match Collector::step(&feeds, &feed, || true).await {
                Ok(goes_on) => goes_on,
                Err(StepError::Other(Error::StreamNotFound(_))) => return,
                Err(error) => {
                    let error = error.into_error(Naming::Anonymous);
                    tracing::warn!(error = %describe(&error), container = feed.container().as_str(), "collecting a feed failed");
                    false
                }
            };
        }
        if tail() == before {
            every = every.mul_f32(1.25).min(IDLE_EVERY);
            *feed.collector.idle.lock() = Some((before, every));
        } else {
            every = FOLLOW_EVERY;
            latest = earliest;
        }
    }
}
