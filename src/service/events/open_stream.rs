//! Opens the stream or feed of a read, and searches it for one page of matching events.
//!
//! The search of a stream is left to the engine. A feed needs two more steps. Its changes must be collected, which
//! happens only when the stored events do not fill the page. And its events are filtered, because the caller may have
//! selected only some, or may not see all. See `docs/design/events.md` and `docs/design/feeds.md`.

use std::ops::Range;
use std::{sync::Arc, time::Duration};

use futures::FutureExt;

use crate::engine::{
    self, Effort, Limit, ManifestVersion, MatchPage, Reader, Stream, wait_with_records,
};
use crate::service::error::{Error, Result, stream_error};
use crate::service::events::checks::{check_no_stream, check_queryable};
use crate::service::s2::{StreamRef, Streams};
use crate::service::{feed::FeedReading, lifecycle::container::StreamCallOutcome};
use crate::storage::format::{basin::BasinRecord, erasures::erased::Form};
use crate::types::event::{Declined, Direction, EventRead};
use crate::types::feed::is_shown_again;
use crate::types::limits::{BATCH_METERED_BYTES_MAX, BATCH_RECORDS_MAX, PAGE_HEADERS_MAX};
use crate::types::query::{Pattern, Query, RecordLayout};
use crate::types::record::{
    BeyondTail, Header, ReadLimits, ReadRequest, ReadStart, SequencedRecord, count_headers,
};
use crate::types::{error::Invalid, id::Incarnation, time::Deadline};

/// Time after which a page of a feed is returned although changes are still being collected.
const COLLECT_TIME_MAX: Duration = Duration::from_secs(2);
/// Pages of a feed, and time, after which a read with a filter returns what it has selected.
const SELECT_PAGES_MAX: usize = 16;
const SELECT_TIME_MAX: Duration = Duration::from_millis(500);

/// A stream or feed that exists, and is open for one read of events.
#[derive(Debug)]
pub(super) struct OpenStream {
    /// Has the version that is searched, and follows the stream.
    pub(super) reader: Reader,
    pub(super) feed: Option<Box<FeedReading>>,
    /// Whether the caller may see all events of a feed.
    pub(super) sees_all: bool,
    pub(super) effort: Effort,
}

impl OpenStream {
    /// Position of the first event that the stream has ever had. A feed that was built again begins far above 0.
    pub(super) fn first_position(&self) -> u64 {
        self.feed.as_ref().map_or(0, |feed| feed.first_position())
    }

    /// Timestamp of the last event, if the stream has ever had one.
    pub(super) fn last_timestamp(&self) -> Option<u64> {
        let log = &self.reader.manifest().log;
        (log.next_seq_num > 0).then_some(log.last_timestamp)
    }

    /// Whether this is a feed that may lack changes, because a read-only server cannot collect them.
    pub(super) fn may_lack_changes(&self) -> bool {
        let feed = self.feed.as_ref();
        feed.is_some_and(|feed| feed.may_lack_changes(&self.reader))
    }

    /// Narrows `after` and `before` to the times of a read. `name` is one of those bounds, for the error.
    ///
    /// Returns [`Declined::EventsGone`] if the stream may have lost events since `from_time`. The timestamps of removed
    /// events are unknown, so a kept event or the last event of the stream must be from before that time.
    pub(super) async fn turn_times_into_positions(
        &self,
        name: &str,
        read: &mut EventRead,
    ) -> Result<Option<Declined>> {
        if self.feed.is_some() {
            return Err(Error::Invalid(format!(
                "a feed cannot be read with `{name}`, because its timestamps say when it has collected the events: \
                 read their streams, or use `after` and `before`"
            )));
        }
        if let Some(until) = read.until {
            let end = self.first_position_from(until).await?;
            read.before = Some(read.before.map_or(end, |before| before.min(end)));
        }
        let Some(from_time) = read.from_time else {
            return Ok(None);
        };
        let start = self.first_position_from(from_time).await?;
        if start <= read.first_position() {
            return Ok(None);
        }
        read.after = Some(start - 1);
        if self.last_timestamp().is_some_and(|last| last < from_time) {
            return Ok(None);
        }
        let oldest = self.first_position_from(0).await?;
        Ok((start <= oldest).then_some(Declined::EventsGone { oldest }))
    }

    /// Position of the first event that has this timestamp or a later one, or else the end of the stream.
    async fn first_position_from(&self, timestamp: u64) -> Result<u64> {
        let request = ReadRequest {
            start: ReadStart::Timestamp(timestamp),
            beyond_tail: BeyondTail::Clamp,
            limits: ReadLimits::default(),
            wait_secs: None,
        };
        let stream = self.reader.stream();
        let position = stream.resolve_start(self.reader.version(), &request).await;
        position.map_err(|error| stream_error(&stream.identity.name, error))
    }

    /// Searches a range. For a feed, it collects the changes that the page needs, and also returns whether some are still missing.
    pub(super) async fn search(
        &mut self,
        read: &EventRead,
        range: &Range<u64>,
        limit: Limit,
    ) -> Result<(MatchPage, bool)> {
        let deadline = Deadline::after(COLLECT_TIME_MAX);
        loop {
            let tail = self.reader.tail().seq_num;
            let stored = range.start..range.end.min(tail);
            let page = self.search_stored(read, &stored, limit).boxed().await;
            let reader = &mut self.reader;
            let mut page =
                page.map_err(|error| stream_error(&reader.stream().identity.name, error))?;
            let Some(feed) = self
                .feed
                .as_mut()
                .filter(|feed| feed.is_behind() && range.end > tail)
            else {
                return Ok((page, false));
            };
            let is_forwards = read.direction == Direction::Forwards;
            if is_forwards
                && (!page.rest.is_empty()
                    || page.records.len() >= limit.count
                    || deadline.has_passed())
            {
                return Ok((page, true));
            }
            // A backward read begins at the end, so it needs all changes.
            reader.advance_to(if is_forwards { tail } else { u64::MAX });
            let advance = Box::pin(feed.advance(reader, ReadLimits::default()));
            let (records, advanced) = wait_with_records(page.records, advance).await;
            page.records = records;
            match advanced {
                Err(_) if is_forwards && !page.records.is_empty() => return Ok((page, true)),
                Err(error) => return Err(error),
                Ok(()) if !feed.is_behind() && reader.tail().seq_num == tail => {
                    return Ok((page, false));
                }
                Ok(()) => {}
            }
        }
    }

    /// Searches the version of the reader. In a feed, only the events that the caller has selected and may see count.
    async fn search_stored(
        &self,
        read: &EventRead,
        range: &Range<u64>,
        limit: Limit,
    ) -> engine::Result<MatchPage> {
        let events = engine::StreamEvents(self.reader.stream());
        let version = self.reader.version();
        let all = Query::all();
        let selection = match &self.feed {
            Some(feed) if limit.count > 0 => feed.selection(),
            _ => None,
        };
        if selection.is_none() {
            let pattern = Pattern::Query(&read.query);
            let page = events
                .read_with(
                    version,
                    pattern,
                    read.direction,
                    range.clone(),
                    limit,
                    self.effort,
                )
                .await?;
            // A feed repeats the records of a restored stream. If the page has any, the search below filters them out,
            // so that they do not use up the limit.
            if !page.records.iter().any(is_shown_again) || !Form::of(&version.doc).has_copies() {
                return Ok(page);
            }
        }
        // If the query may match hidden events, read all events and filter afterwards. An indexed search would reveal
        // the hidden matches by where its pages end.
        let sees_matches = selection.is_none_or(|it| it.includes_streams_of(&read.query));
        let query = if self.sees_all || sees_matches {
            &read.query
        } else {
            &all
        };
        let mut page = MatchPage {
            records: Vec::new(),
            rest: range.clone(),
            oldest: 0,
        };
        let mut bytes = 0;
        let deadline = Deadline::after(SELECT_TIME_MAX);
        for _ in 0..SELECT_PAGES_MAX {
            let whole = Limit {
                count: BATCH_RECORDS_MAX,
                bytes: BATCH_METERED_BYTES_MAX,
            };
            let found = events
                .read(
                    version,
                    Pattern::Query(query),
                    read.direction,
                    page.rest.clone(),
                    whole,
                )
                .await?;
            page.rest = found.rest;
            page.oldest = found.oldest;
            let matches = |record: &SequencedRecord| {
                !is_shown_again(record)
                    && Header::terms(&record.headers, RecordLayout::Feed)
                        .is_some_and(|terms| read.query.matches(&terms))
            };
            let select = |record: SequencedRecord| match selection {
                Some(selection) => selection.select(record),
                None => Some(record),
            };
            for record in found.records.into_iter().filter(matches).filter_map(select) {
                bytes += record.metered_bytes();
                if page.records.len() == limit.count
                    || bytes > limit.bytes && !page.records.is_empty()
                {
                    match read.direction {
                        Direction::Forwards => page.rest.start = record.seq_num,
                        Direction::Backwards => page.rest.end = record.seq_num + 1,
                    }
                    return Ok(page);
                }
                page.records.push(record);
            }
            let is_full = page.records.len() == limit.count
                || count_headers(&page.records) >= PAGE_HEADERS_MAX;
            if page.rest.is_empty() || is_full || deadline.has_passed() {
                break;
            }
        }
        Ok(page)
    }
}

/// Opens the stream or feed of a read. A stream that does not exist must pass `check_missing`, and the result then has
/// the record of its basin.
pub(super) async fn open<M: Future<Output = Result<()>>>(
    streams: &Streams,
    StreamRef { basin, name, .. }: &StreamRef,
    read: &EventRead,
    check_missing: impl Fn(Incarnation) -> M,
) -> Result<StreamCallOutcome<OpenStream, BasinRecord>> {
    let load = |stream: Arc<Stream>| async move {
        let mut version = stream.live_within(read.max_age).await?;
        if !read.max_age.is_zero() && knows_later_version(read, &version) {
            version = stream.refresh_live().await?;
        }
        Ok((stream, version))
    };
    let (stream, version) = match streams
        .containers
        .call_stream_or_check::<BasinRecord, _, _, _>(basin, name, load, check_missing)
        .await?
    {
        StreamCallOutcome::Done(found) => found,
        StreamCallOutcome::NoStream(record) => return Ok(StreamCallOutcome::NoStream(record)),
    };
    let feed = FeedReading::open(&streams.feeds, &version).await?;
    check_queryable(&version, name)?;
    if feed.is_none() {
        check_no_stream(&read.query).map_err(|Invalid(why)| Error::Invalid(why))?;
    }
    Ok(StreamCallOutcome::Done(OpenStream {
        reader: Reader::new(stream, version, 0).with_max_age(read.max_age),
        feed,
        sees_all: streams.feeds.view().has_streams(),
        effort: Effort::Usual,
    }))
}

/// Whether the bounds, the history or the mark of a read may come from a later version than this one.
fn knows_later_version(read: &EventRead, version: &ManifestVersion) -> bool {
    let tail = version.doc.log.next_seq_num;
    let has_later_end = read.before.is_some_and(|before| before > tail);
    let has_other_history = read
        .history
        .is_some_and(|history| history != version.doc.header.history());
    let has_unknown_mark = read
        .since
        .is_some_and(|since| version.doc.marks().erased_since(since).is_none());
    read.first_position() > tail || has_later_end || has_other_history || has_unknown_mark
}
