//! Journals: a busy server commits small appends to many streams with one PUT.
//!
//! A PUT for each commit of each stream is the main cost of a server with many active streams. A journal is a
//! write-ahead log in the store that they share. An append is acknowledged once its entry is stored, so a crash of the
//! server loses nothing: other processes read the entries, and the sweeper ends the journal. See
//! `docs/design/journals.md`.
//!
//! This module stores additions and knows nothing about the writers of streams. `versions/attachment.rs` reads and changes the
//! streams whose newest records are in a journal, and `stream/settle.rs` moves them into manifests after it has ended.
//!
//! A journal is an ordered log of objects under consecutive numbers. A server has one, or two at full load. Its streams are
//! *attached* to it: their manifests name it. Any other process can take a stream at any time. It writes into the journal that it
//! *releases* the stream, and commits what the journal has of it, together with its own change.
//!
//! | file | content |
//! |---|---|
//! | `entry_store` | loads and caches entries |
//! | `log`, `known` | follows a journal to its end, and keeps a summary of it |
//! | `gaps` | tells the end from a lost entry |
//! | `release` | takes a stream from the owner |
//! | `index` | writes the checkpoint from which others read |
//! | `recent` | the journals that stay in memory |
//! | `lanes`, `writer` | the journals of this process, and how one is written |
//! | `probes` | confirms for reads that no other process has written into it |
//! | `demand` | when a journal pays, and when a second one does |
//! | `servers` | finds the other servers that write journals |
//! | `changes` | finds the streams that a journal has changed, for feeds |
//! | `show` | lists journals |
//! | `feed_markers` | markers that lead the collectors of a feed to a journal |

mod changes;
mod demand;
mod entry_store;
mod feed_markers;
mod gaps;
mod index;
mod known;
mod lanes;
mod log;
mod probes;
mod recent;
mod release;
mod servers;
mod show;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use futures::future::{OptionFuture, join_all};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

pub(crate) use changes::JournalChanges;
pub(super) use gaps::CheckedReader;
pub(super) use index::IndexWriter;
pub(super) use log::Log;
pub(super) use release::Release;
pub(crate) use servers::find_servers;
pub use show::JournalSummary;
pub(crate) use show::list_journals;
pub(super) use writer::JournalOutcome;
pub(crate) use writer::JournalWriter;

use crate::engine::cache::ObjectCache;
use crate::engine::journal::demand::Lane;
use crate::engine::journal::lanes::Lanes;
use crate::engine::journal::log::Resources;
use crate::engine::journal::recent::RecentLogs;
use crate::engine::journal::writer::EntryTiming;
use crate::engine::options::{JournalOptions, Options};
use crate::engine::places::Places;
use crate::runtime::priority::Priority;
use crate::storage::Error;
use crate::storage::format::due_marker::DueMarker;
use crate::storage::frame::Place;
use crate::storage::key;
use crate::types::error::describe;
use crate::types::id::{Incarnation, StreamHash};
use crate::types::time::{Clock, Deadline, monotonic};

/// Age and size at which a journal ends, so that the sweeper can remove it.
const AGE_MAX: Duration = Duration::from_secs(60 * 60);
const BYTES_MAX: u64 = 4 * 1024 * 1024 * 1024;
/// Entries at which a journal in the main store ends. A local folder soon gets so many, and lists them slowly.
const ENTRIES_MAX: u64 = 100_000;
/// Time between the opening of a journal and the first visit of the sweeper.
const VISIT_AFTER_MS: u64 = 2 * 60 * 60 * 1_000;
/// Upper limit on the interval between two entries of a journal in the express store.
const EXPRESS_INTERVAL: Duration = Duration::from_millis(10);
/// Factor on `appends_min` for the express store, where PUTs are cheap, so that a journal needs more load to be
/// worthwhile.
const EXPRESS_APPENDS_FACTOR: u64 = 15;

/// The journals that this process knows.
#[derive(Debug)]
pub(crate) struct Journals {
    shared: Resources,
    places: Places,
    tasks: TaskTracker,
    write_timeout: Duration,
    options: Option<JournalOptions>,
    logs: RecentLogs,
    /// Journals of this process in the main store.
    main: Mutex<Lanes>,
    /// Journals of this process in the express store.
    express: Mutex<Lanes>,
    /// Notified when this process has opened another journal.
    has_opened: Notify,
    /// Counts the streams that are being appended to.
    writers: TaskTracker,
}

impl Journals {
    pub(crate) fn new(
        places: Places,
        clock: Clock,
        objects: Arc<ObjectCache>,
        tasks: TaskTracker,
        options: &Options,
    ) -> Self {
        let shared = Resources {
            store: places.store(),
            clock,
            latency: places.latency(Place::Main).clone(),
            objects,
        };
        let logs = RecentLogs::new(options.cache_bytes_max / 4);
        let write_timeout = options.write_timeout;
        let options = options.journal.clone();
        let (main, express, has_opened, writers) = Default::default();
        Self {
            shared,
            places,
            tasks,
            write_timeout,
            options,
            logs,
            main,
            express,
            has_opened,
            writers,
        }
    }

    /// Completes when this process has opened another journal.
    pub(crate) async fn opened(&self) {
        self.has_opened.notified().await;
    }

    fn lanes(&self, place: Place) -> MutexGuard<'_, Lanes> {
        if place == Place::Express {
            self.express.lock()
        } else {
            self.main.lock()
        }
    }

    /// The shared [`Log`] of a journal, whichever process owns it.
    pub(super) fn log(&self, id: Incarnation) -> Arc<Log> {
        if let Some(writer) = self.lanes(key::journal_place(id)).writer_of(id) {
            return writer.log.clone();
        }
        self.logs.get(id, || self.new_log(id))
    }

    /// A new [`Log`] that has read nothing yet, and bypasses the cache of logs.
    pub(super) fn new_log(&self, id: Incarnation) -> Arc<Log> {
        let latency = self.places.latency(key::journal_place(id)).clone();
        Log::new(
            id,
            Resources {
                latency,
                ..self.shared.clone()
            },
        )
    }

    /// The writer of a journal, if it belongs to this process, and is open.
    pub(super) fn writer_of(&self, id: Incarnation) -> Option<Arc<JournalWriter>> {
        let writer = self.lanes(key::journal_place(id)).writer_of(id);
        writer.filter(|writer| writer.is_open())
    }

    /// Counts a stream as being appended to, until the result is dropped.
    pub(crate) fn count_writer(&self) -> TaskTrackerToken {
        self.writers.token()
    }

    /// Counts an append to a stream in this store, and ends the journals there that are used up or no longer needed.
    /// Returns the lane to which the stream should be attached, or `None` if the load is too low for that.
    pub(super) fn note_append(&self, hash: &StreamHash, place: Place) -> Option<Lane> {
        let JournalOptions {
            mut appends_min,
            streams_min,
            interval,
            ..
        } = *self.options.as_ref()?;
        if place == Place::Express {
            appends_min = appends_min.saturating_mul(EXPRESS_APPENDS_FACTOR);
        }
        let now_ms = self.shared.clock.now_ms();
        let Lanes {
            demand,
            first,
            second,
            ..
        } = &mut *self.lanes(place);
        // Without an interval, only simultaneous appends share an entry. A journal makes appends faster, so fewer of
        // them overlap. With the lower threshold, the server still counts as busy then.
        let writers_min = if demand.is_high(now_ms) {
            streams_min / 4
        } else {
            streams_min
        };
        let pays = if interval.is_zero() && self.writers.len() < writers_min {
            demand.is_high(now_ms)
        } else {
            demand.count(hash, now_ms, appends_min, streams_min)
        };
        // A local folder, which has no interval, gets no second journal: both would wait for the same disk.
        let has_two = demand.is_crowded(now_ms) && !interval.is_zero();
        self.retire(first.writer.take_if(|writer| is_used_up(writer)));
        self.retire(
            second
                .writer
                .take_if(|writer| !has_two || is_used_up(writer)),
        );
        let pace = if pays {
            EntryTiming::Interval
        } else {
            EntryTiming::Immediate
        };
        for writer in first.writer.iter().chain(&second.writer) {
            writer.set_pace(pace);
        }
        let is_odd = hash.as_bytes().last().is_some_and(|byte| byte % 2 == 1);
        pays.then_some(Lane {
            place,
            is_second: has_two && is_odd,
        })
    }

    /// Whether the load of the last seconds was high enough for a journal.
    pub(crate) fn is_busy(&self) -> bool {
        let now_ms = self.shared.clock.now_ms();
        [Place::Main, Place::Express]
            .into_iter()
            .any(|place| self.lanes(place).demand.is_high(now_ms))
    }

    /// Settings of the journal of this process.
    pub(super) fn options(&self) -> Option<&JournalOptions> {
        self.options.as_ref()
    }

    /// The journal of a lane, for streams that are to be attached. Opens one in the background if there is none.
    pub(super) fn writer(self: &Arc<Self>, lane: Lane) -> Option<Arc<JournalWriter>> {
        let mut lanes = self.lanes(lane.place);
        let is_closed = lanes.is_closed;
        let slot = lanes.slot(lane);
        if let Some(writer) = &slot.writer {
            return Some(writer.clone());
        }
        let pause = self
            .options
            .as_ref()
            .map_or(Duration::MAX, |options| options.pause);
        let is_early = slot
            .opened
            .is_some_and(|at| monotonic().saturating_duration_since(at) < pause);
        if slot.opening.is_none() && !is_closed && !is_early {
            let journals = self.clone();
            slot.opening = Some(self.tasks.spawn(async move {
                // A journal saves requests, so an overloaded process needs it most.
                let opened = Priority::Admitted.scope(journals.open(lane)).await;
                let mut lanes = journals.lanes(lane.place);
                let slot = lanes.slot(lane);
                slot.opening = None;
                slot.opened = Some(monotonic());
                match opened {
                    Ok(writer) => {
                        slot.writer = Some(Arc::new(writer));
                        journals.has_opened.notify_one();
                    }
                    Err(error) => {
                        tracing::warn!(error = describe(&error), "opening a journal failed");
                    }
                }
            }));
        }
        None
    }

    /// Ends the journal that this process does not use any more, in the background.
    fn retire(&self, writer: Option<Arc<JournalWriter>>) {
        let Some(writer) = writer else { return };
        self.logs.get(writer.log.id, || writer.log.clone());
        let deadline = Deadline::after(self.write_timeout);
        self.tasks
            .spawn(async move { writer.close(deadline).await });
    }

    async fn open(&self, lane: Lane) -> Result<JournalWriter, Error> {
        let options = self.options.clone().unwrap_or_default();
        let (id, interval) = match lane.place {
            Place::Express => (
                key::new_express_journal(),
                options.interval.min(EXPRESS_INTERVAL),
            ),
            Place::Main | Place::Pointer => (Incarnation::fresh(), options.interval),
        };
        let marker = DueMarker::Journal { id };
        let key = marker.key(self.shared.clock.now_ms().saturating_add(VISIT_AFTER_MS));
        self.shared
            .store
            .put(&key, marker.encode())
            .await
            .map_err(Error::Store)?;
        let writer = JournalWriter::new(self.new_log(id), lane, interval, self.tasks.clone());
        let deadline = Deadline::after(self.write_timeout);
        writer.index.create(options.address, deadline).await?;
        Ok(writer)
    }

    /// Ends the journals of this process, and opens no others. Their streams can be used by others without a release.
    pub(crate) async fn close(&self) {
        let close = |lane: Lane| async move {
            let opening = {
                let mut lanes = self.lanes(lane.place);
                lanes.is_closed = true;
                lanes.slot(lane).opening.take()
            };
            OptionFuture::from(opening).await;
            let writer = self.lanes(lane.place).slot(lane).writer.take();
            if let Some(writer) = writer {
                self.logs.get(writer.log.id, || writer.log.clone());
                writer.close(Deadline::after(self.write_timeout)).await;
            }
        };
        let all = [Place::Main, Place::Express]
            .map(|place| [false, true].map(|is_second| Lane { place, is_second }));
        join_all(all.into_iter().flatten().map(close)).await;
    }
}

/// Whether a journal must not get further records. Its entries keep copies of records that retention or an erasure has removed
/// from their streams, and the sweeper can delete entries only after the end.
fn is_used_up(writer: &JournalWriter) -> bool {
    let (age, bytes) = writer.age_and_bytes();
    let is_long = writer.lane.place == Place::Main && writer.log.next() >= ENTRIES_MAX;
    !writer.is_open() || age >= AGE_MAX || bytes >= BYTES_MAX || is_long
}
