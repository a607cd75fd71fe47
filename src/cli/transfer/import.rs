//! `leat import`: appends JSON Lines to streams, idempotently.
//!
//! A large import may be interrupted, and must not duplicate records when it runs again. So every line has a fixed
//! sequence number. A line before the stream's tail is compared with the stored record, and a line at the tail is
//! appended on the condition that it gets its number. The import needs no state of its own, and a concurrent writer
//! makes it fail instead of shifting its records.
//!
//! The input is handled in parts of bounded size, each of which is checked before its first line is appended. The
//! import as a whole is not atomic: after an error, earlier lines stay.
//!
//! A feed orders records by their arrival. So a line is sent only when all earlier lines of other streams are stored,
//! unless the import is `--unordered`. Overlapping commits would be faster, but an interruption could then leave a
//! later line without an earlier one.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::StreamExt;
use parking_lot::Mutex;

use crate::cli::transfer::appender::{Appender, Target, is_command, take};
use crate::cli::transfer::destination::{Destination, open_container};
use crate::cli::transfer::flags::ImportConfig;
use crate::cli::transfer::input::{Entry, Input, Kind, Part};
use crate::cli::transfer::repeat::{Dating, has_erased_mark, is_erased, is_placeholder, is_same};
use crate::cli::transfer::stored::{Found, StoredRecords};
use crate::cli::transfer::subscribers::Subscriber;
use crate::cli::transfer::summary::{Note, Summary};
use crate::cli::transfer::timeline::Timeline;
use crate::cli::transfer::versions::check_versions;
use crate::cli::transfer::{BoxError, Failure, at_line, explain};
use crate::runtime::progress::Progress;
use crate::service::walk::Container;
use crate::service::{Service, s2::StreamRef};
use crate::types::display::{count, printable};
use crate::types::error::Invalid;
use crate::types::limits::{CHUNK_BYTES_MAX, DURABLE_APPEND_BYTES_MAX, DURABLE_APPEND_RECORDS_MAX};
use crate::types::name::{BasinName, StreamName};
use crate::types::time::rfc3339;

/// Streams that are opened or written at the same time.
const STREAMS_AT_ONCE: usize = 32;
/// From this many switches between streams on, the user is told that keeping the order is slow, even without a feed.
const SLOW_RUNS_MIN: usize = 100;
/// The length from which an imported stream gets its event index at once. A query reads a shorter one in one step.
const INDEXED_RECORDS_MIN: u64 = 1_000;
/// Steps of some seconds each, after which the rest of an index is left to the sweeper.
const INDEX_STEPS_MAX: usize = 1_000;

/// Lines of one stream.
type Run<'a> = (&'a StreamName, &'a [Entry]);

/// Imports all lines, up to an error. The summary is valid in both cases.
pub(crate) async fn run(
    service: &Service,
    config: &ImportConfig,
    reader: &mut dyn Read,
    progress: Progress,
) -> (Summary, Result<(), BoxError>) {
    let summary = Mutex::default();
    let outcome = async {
        let mut input = Input::new(reader, config, &summary);
        let mut part = input.next_part()?;
        if part.is_empty() {
            return Ok(());
        }
        let container = open_container(service, config, &summary).await?;
        let subscriptions = container.subscriptions(&**service.engine().store()).await?;
        let import = Import {
            service,
            config,
            container,
            appender: Appender {
                service,
                config,
                subscribers: subscriptions.into_iter().map(Subscriber::new).collect(),
                summary: &summary,
                progress: progress.clone(),
            },
            summary: &summary,
            progress,
            notice: Once::new(),
            to_index: Mutex::default(),
            starts: Mutex::default(),
        };
        while !part.is_empty() {
            import.part(part).await?;
            part = input.next_part()?;
        }
        import.index().await
    };
    let outcome = outcome.await;
    (summary.into_inner(), outcome)
}

struct Import<'a> {
    service: &'a Service,
    config: &'a ImportConfig,
    container: Container,
    appender: Appender<'a>,
    summary: &'a Mutex<Summary>,
    progress: Progress,
    /// Says that keeping the order takes time.
    notice: Once,
    to_index: Mutex<BTreeSet<StreamName>>,
    /// Position of the input's first line in each stream of a basin.
    starts: Mutex<BTreeMap<StreamName, u64>>,
}

/// A stream that can take the new lines of a part.
struct PreparedStream {
    name: StreamName,
    /// How many of the part's first lines the stream already has.
    stored: usize,
    timeline: Timeline,
}

impl Import<'_> {
    async fn part(&self, mut part: Part) -> Result<(), Invalid> {
        let streams = by_stream(&part);
        if !self.config.is_unordered {
            self.announce(in_line_order(&streams).len());
        }
        let prepared = for_each(streams, STREAMS_AT_ONCE, async |run| {
            self.prepare(run).await
        })
        .await?;
        for stream in prepared {
            let entries = part.entry(stream.name).or_default();
            entries.drain(..stream.stored);
            stream.timeline.adjust(entries, self.config.adjusts_times);
        }
        let rest = by_stream(&part);
        let (runs, at_once) = if self.config.is_unordered {
            (rest, STREAMS_AT_ONCE)
        } else {
            (in_line_order(&rest), 1)
        };
        for_each(runs, at_once, async |run| self.write(run).await)
            .await
            .map(drop)
    }

    fn announce(&self, runs: usize) {
        if runs >= SLOW_RUNS_MIN || runs > 1 && self.container.header().feed_link().is_some() {
            self.notice.call_once(|| self.progress.say(&format!(
                "To keep the order of the lines for a feed, the import waits for the store whenever the stream changes, which takes \
                 about 60 ms on S3. The input has at least {}. --stream-tag and --unordered are much faster.",
                count(runs as u64 - 1, "such change")
            )));
        }
    }

    /// Opens or creates a stream, and compares the lines that it has already. Checks the timestamps of the others.
    async fn prepare(&self, (name, all): Run<'_>) -> Result<PreparedStream, Failure> {
        let mut entries = all;
        let first = all.first().expect("a part has only streams with lines");
        check_order(first, entries)?;
        let stream = self.service.engine().stream(&self.container.identity(name));
        let version = self.destination().open(&stream, first, entries).await?;
        let target = Target {
            stream,
            tail: version.doc.tail_position(),
            version,
        };
        while let Some(first) = entries
            .first()
            .filter(|first| first.seq_num != target.tail.seq_num)
        {
            let span = self.take_span(&target, first, &mut entries)?;
            self.compare(&target, span, all).await?;
        }
        let timeline = Timeline {
            timestamping: target.version.doc.config.timestamping,
            now_ms: self.service.engine().clock().now_ms(),
            last_ms: target.tail.timestamp,
        };
        if !self.config.adjusts_times {
            timeline.check(entries)?;
        }
        if let Container::Basin(basin) = &self.container {
            self.prepare_events(&basin.name, &target, all, entries)
                .await?;
        }
        Ok(PreparedStream {
            name: name.clone(),
            stored: all.len() - entries.len(),
            timeline,
        })
    }

    /// Checks the versions of the `new` lines, and makes their stream a stream of events if any line in `all` is an event.
    /// The stream changes before the first append, so that the events of an interrupted import do not expire either.
    async fn prepare_events(
        &self,
        basin: &BasinName,
        target: &Target,
        all: &[Entry],
        new: &[Entry],
    ) -> Result<(), Failure> {
        let stream = &target.version.doc;
        let name = &target.stream.identity.name;
        let start_of_part = all.first().map_or(0, |entry| entry.seq_num);
        let start = *self
            .starts
            .lock()
            .entry(name.clone())
            .or_insert(start_of_part);
        let has_default_retention = stream.header.has_default_retention();
        // Plain records can have a type, too. A stream of those keeps its retention, as with the S2 API.
        let has_plain_records = has_default_retention && target.tail.seq_num > 0;
        let is_event =
            |entry: &&Entry| entry.kind == Kind::Event || entry.has_event() && !has_plain_records;
        let mut events = all.iter().filter(is_event);
        let Some(first) = events.next() else {
            return Ok(());
        };
        let can_be_queried = stream.cipher.is_none();
        // A stream that the import has just created has no timestamp, and no events to compare with.
        let has_earlier_events = start > 0 && target.tail.timestamp > 0;
        if can_be_queried && has_earlier_events {
            let stream = StreamRef::new(basin.clone(), name.clone());
            check_versions(self.service, &stream, start, new).await?;
        }
        let transfer = self.service.transfer();
        let prepared = transfer.prepare_for_events(basin, &target.stream).await;
        prepared.map_err(|error| Failure(first.line, explain(&error)))?;
        if has_default_retention {
            self.summary.lock().note(Note::Kept, first.line);
        }
        let last = events.next_back().unwrap_or(first);
        if can_be_queried && last.seq_num + 1 >= INDEXED_RECORDS_MIN {
            self.to_index.lock().insert(name.clone());
        }
        Ok(())
    }

    /// Appends lines to a stream that was prepared. Those that the input repeats are compared.
    async fn write(&self, (name, all): Run<'_>) -> Result<(), Failure> {
        let mut entries = all;
        let Some(first) = entries.first() else {
            return Ok(());
        };
        let stream = self.service.engine().stream(&self.container.identity(name));
        let version = match stream.known_live() {
            Ok(known) => known,
            Err(_) => self.destination().open(&stream, first, entries).await?,
        };
        let mut target = Target {
            stream,
            tail: version.doc.tail_position(),
            version,
        };
        while let Some(first) = entries.first() {
            let span = self.take_span(&target, first, &mut entries)?;
            if first.seq_num < target.tail.seq_num {
                self.compare(&target, span, all).await?;
                continue;
            }
            let appended = match &self.container {
                Container::Basin(basin) => {
                    self.appender
                        .append_records(&basin.name, &mut target, span)
                        .await
                }
                Container::Bucket(_) => self.appender.append_messages(&mut target, span).await,
            };
            let failed = || {
                span.iter()
                    .find(|entry| entry.seq_num == target.tail.seq_num)
                    .unwrap_or(first)
            };
            appended.map_err(|why| Failure(failed().line, why))?;
        }
        Ok(())
    }

    fn destination(&self) -> Destination<'_> {
        Destination {
            service: self.service,
            config: self.config,
            container: &self.container,
            summary: self.summary,
        }
    }

    /// Takes the lines from `first` on that are compared or appended together: they follow each other on one side of the tail.
    /// A command is alone, so that its refusal names its line.
    fn take_span<'e>(
        &self,
        target: &Target,
        first: &Entry,
        entries: &mut &'e [Entry],
    ) -> Result<&'e [Entry], Failure> {
        let seq_num = first.seq_num;
        let tail = target.tail.seq_num;
        if seq_num > tail {
            let why = format!(
                "`seq_num` is {seq_num}, but the next one must be {tail}{}",
                self.advice(tail)
            );
            return Err(Failure(first.line, why));
        }
        let adjacent = (seq_num..).zip(*entries).take_while(|(next, entry)| {
            !is_command(&entry.record)
                && entry.seq_num == *next
                && (*next < tail) == (seq_num < tail)
        });
        let count = adjacent.take(DURABLE_APPEND_RECORDS_MAX).count();
        let bytes_max = match self.container {
            Container::Basin(_) => CHUNK_BYTES_MAX,
            Container::Bucket(_) => DURABLE_APPEND_BYTES_MAX,
        };
        Ok(take(entries, count, bytes_max as u64))
    }

    /// Builds the indexes of long streams of events, so that the first queries and conditions need not wait for them.
    async fn index(&self) -> Result<(), BoxError> {
        let Container::Basin(basin) = &self.container else {
            return Ok(());
        };
        let names = std::mem::take(&mut *self.to_index.lock());
        for name in names {
            let stream = StreamRef::new(basin.name.clone(), name);
            let failed = |error| {
                printable(&format!(
                    "all lines are stored, but stream `{}` cannot be indexed: {}",
                    stream.name,
                    explain(&error)
                ))
            };
            for _ in 0..INDEX_STEPS_MAX {
                if self
                    .service
                    .events()
                    .build_index(&stream)
                    .await
                    .map_err(failed)?
                    .is_complete
                {
                    self.summary.lock().indexed += 1;
                    break;
                }
            }
        }
        Ok(())
    }

    /// Checks that the stream has the records of `batch`, which is a part of `all` its lines.
    async fn compare(
        &self,
        target: &Target,
        batch: &[Entry],
        all: &[Entry],
    ) -> Result<(), Failure> {
        let version = target
            .stream
            .known()
            .filter(|known| known.doc.header.is_live());
        let version = version.unwrap_or_else(|| target.version.clone());
        let Some(first) = batch.first() else {
            return Ok(());
        };
        let key = self.config.scope.key.as_ref();
        let stored = StoredRecords::open(self.service, target.stream.clone(), version, batch, key);
        let mut stored = stored.map_err(|error| Failure(first.line, explain(&error)))?;
        let dating = Dating {
            stream: &target.version.doc,
            lines: all,
            adjusts_times: self.config.adjusts_times,
            now_ms: self.service.engine().clock().now_ms(),
        };
        for entry in batch {
            let found = stored.take(entry.seq_num).await;
            let found = found.map_err(|error| Failure(entry.line, explain(&error)))?;
            self.skip(target, &dating, entry, &found)
                .map_err(|why| Failure(entry.line, why))?;
        }
        self.progress.add(batch.len() as u64);
        Ok(())
    }

    /// Counts a line as skipped, or fails if an earlier import cannot have stored it.
    fn skip(
        &self,
        target: &Target,
        dating: &Dating<'_>,
        entry: &Entry,
        found: &Found,
    ) -> Result<(), String> {
        let Entry { line, seq_num, .. } = *entry;
        let stream = &target.version.doc;
        let mismatch = |has: &str| {
            let advice = self.advice(target.tail.seq_num);
            Err(format!("it has {has} at `seq_num` {seq_num}{advice}"))
        };
        let stored = match found {
            Found::Record(stored) => stored,
            Found::Gone { .. } if !entry.is_place_given => return mismatch("no record any more"),
            Found::Gone { .. } if seq_num < stream.header.import_start() => {
                let start = stream.header.import_start();
                return Err(format!(
                    "an earlier import began it at `seq_num` {start}, so it cannot take the line with {seq_num}: delete the \
                     stream and import all its lines in the order of their numbers, or leave out the lines before {start}"
                ));
            }
            Found::Gone { until_ms } if !dating.explains_gone(entry, *until_ms) => {
                return mismatch("had a record with an earlier timestamp");
            }
            Found::Gone { .. } => {
                self.summary.lock().note(Note::Gone, line);
                return Ok(());
            }
        };
        let record = &stored.record;
        let is_same = is_same(entry, record);
        let may_be_same = is_same || is_erased(stream, record);
        if may_be_same && dating.explains(entry, stored) {
            let mut summary = self.summary.lock();
            if is_same {
                summary.present += 1;
            } else {
                summary.note(Note::Erased, line);
            }
        } else if is_placeholder(stream, entry) {
            let note = match stream.cipher {
                Some(_) => Note::LostOrErased,
                None => Note::Lost,
            };
            self.summary.lock().note(note, line);
        } else if may_be_same {
            let date = rfc3339(record.timestamp);
            return mismatch(&format!("a record with another timestamp ({date})"));
        } else if has_erased_mark(&entry.record.headers, &entry.record.body) {
            // Following the usual advice would duplicate the lines, and keep the erased content.
            return Err(format!(
                "the line is erased, but the record at `seq_num` {seq_num} is not: erase that position, and repeat the import; \
                 but if `leat restore --undo-erasures` has brought it back, see \"A wrong erasure\" in docs/operate/repair.md"
            ));
        } else {
            return mismatch("another record");
        }
        Ok(())
    }

    /// Advice for a line whose sequence number does not fit. It must not suggest renumbering lines that are already
    /// stored, which would duplicate them.
    fn advice(&self, tail: u64) -> String {
        if self.config.stream_tag.is_some() {
            return format!(
                "; import a file whose earlier lines have changed into a new stream, or add a file with only new lines with --start-at {tail}"
            );
        }
        let summary = self.summary.lock();
        if self.config.scope.stream.is_some() && summary.imported + summary.present == 0 {
            format!(
                "; to add all lines after its end, use --start-at {tail}; lines that are older than its last record keep their dates only in a new stream"
            )
        } else {
            "; other lines may be stored already, so import only the rest of this stream with --start-at"
                    .to_owned()
        }
    }
}

/// Checks that lines have no gap, and that none lies before the first, at which a new stream begins. They may be repeated.
fn check_order(first: &Entry, entries: &[Entry]) -> Result<(), Failure> {
    let mut next = first.seq_num;
    for &Entry { line, seq_num, .. } in entries {
        if !(first.seq_num..=next).contains(&seq_num) {
            let why = format!(
                "`seq_num` is {seq_num}, but the next one must be {next}: sort the lines, or number them anew with --start-at"
            );
            return Err(Failure(line, why));
        }
        next = next.max(seq_num + 1);
    }
    Ok(())
}

fn by_stream(part: &Part) -> Vec<Run<'_>> {
    part.iter()
        .map(|(name, entries)| (name, entries.as_slice()))
        .collect()
}

/// Splits the lines of each stream wherever the input has another stream between them, and sorts these runs like the input.
fn in_line_order<'r>(streams: &[Run<'r>]) -> Vec<Run<'r>> {
    let split = |&(name, entries): &Run<'r>| {
        entries
            .chunk_by(|_, next| next.continues_run)
            .map(move |run| (name, run))
    };
    let mut runs: Vec<_> = streams.iter().flat_map(split).collect();
    runs.sort_by_key(|(_, run)| run.first().map(|first| first.line));
    runs
}

/// Runs `work` on the runs in order, `at_once` at a time. After a failure no further run starts, but those under way
/// complete, so that the summary is exact.
async fn for_each<'r, T>(
    runs: Vec<Run<'r>>,
    at_once: usize,
    work: impl AsyncFn(Run<'r>) -> Result<T, Failure>,
) -> Result<Vec<T>, Invalid> {
    let has_failed = AtomicBool::new(false);
    let runs = runs
        .into_iter()
        .take_while(|_| !has_failed.load(Ordering::Relaxed));
    let outcomes = runs.map(async |run| {
        work(run).await.map_err(|Failure(line, why)| {
            has_failed.store(true, Ordering::Relaxed);
            (line, format!("stream `{}`: {why}", run.0))
        })
    });
    let outcomes: Vec<_> = futures::stream::iter(outcomes)
        .buffer_unordered(at_once)
        .collect()
        .await;
    match outcomes
        .iter()
        .filter_map(|outcome| outcome.as_ref().err())
        .min()
    {
        Some((line, why)) => Err(at_line(*line, why)),
        None => Ok(outcomes.into_iter().flatten().collect()),
    }
}
