//! Lists the waiting timers of a subscription, in the order of their due times.
//!
//! The event index finds the timers of a given second or minute, but cannot tell which time comes next, or that none
//! does. So a listing consists of *passes*. Each pass goes through the stream by position, and keeps the earliest timers
//! of a period. The next pass begins where that period ends, and uses the [`Method`] that promises the least work.
//!
//! A page ends after a bounded amount of work, even within a pass. The client's [`ListCursor`] has the whole state, so
//! nothing is stored, and any process can continue. Each page uses the current subscription and stream: a timer that
//! waits throughout a listing appears exactly once. See `docs/design/timers.md`.

use std::ops::Range;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use serde_json::{json, value::RawValue};

use crate::service::events::PageSize;
use crate::service::subscriptions::error::{Error, Result};
use crate::service::subscriptions::reading::reader::SourceReader;
use crate::service::subscriptions::reading::source::TopicSource;
use crate::service::subscriptions::receivers::payload::Event;
use crate::service::subscriptions::timers::search::{Search, tags_of};
use crate::storage::format::subscription::timer_list::{ListCursor, Method};
use crate::storage::format::subscription::{Cursor, Subscription, Timers};
use crate::types::hash::short_hash;
use crate::types::limits::BATCH_RECORDS_MAX;
use crate::types::{event::History, query::Pattern, time::Deadline};

/// Searches for one page.
const SEARCHES_MAX: usize = 32;
/// Time after which a page begins no further search. Loading the events that were found gets the same time.
const TIME_MAX: Duration = Duration::from_secs(1);
/// Timers that a lookup asks for beyond the size of the page. They show that the page is full, and spare a small page
/// many searches.
const EXTRA_TIMERS: usize = 8;
/// Events that a page loads at the same time.
const LOADS_AT_ONCE: usize = 8;

/// One page of the waiting timers of a subscription.
#[derive(Debug)]
pub(crate) struct TimerPage {
    /// The JSON of each event, as the receiver will get it.
    pub(crate) timers: Vec<Box<RawValue>>,
    /// Where the next page continues. It is `None` at the end of the list.
    pub(crate) cursor: Option<String>,
}

/// Lists a page of waiting timers, from the start or from the cursor of an earlier page. The subscription's
/// position must be valid in `history`, the current one of its stream.
pub(in crate::service::subscriptions) async fn list(
    source: &TopicSource,
    doc: Subscription,
    history: History,
    cursor: Option<&str>,
    size: PageSize,
) -> Result<TimerPage> {
    let Some(timers) = doc.progress.timers.clone() else {
        return Err(Error::invalid(format!(
            "subscription `{}` has no timers, because it was not created with `when` \"due\"",
            doc.name
        )));
    };
    let selection = selection_of(&doc);
    let cursor = match cursor {
        None => ListCursor::start(selection, history),
        Some(text) => ListCursor::parse(text, selection).ok_or_else(|| {
            Error::invalid(
                "`cursor` is not from a list of this subscription's timers, or its `query` has changed since: \
                 begin again without `cursor`",
            )
        })?,
    };
    if History(cursor.history) != history {
        return Err(Error::OtherHistory);
    }
    let query = doc.settings.to_query();
    let mut listing = Listing {
        search: Search { source, query },
        tail: source.tail()?,
        doc,
        timers,
        cursor,
        size,
    };
    listing.find().await?;
    let timers = listing.load().await?;
    let cursor = listing.cursor.to_text();
    Ok(TimerPage { timers, cursor })
}

/// The work on one page.
struct Listing<'a> {
    search: Search<'a>,
    doc: Subscription,
    timers: Timers,
    tail: u64,
    cursor: ListCursor,
    size: PageSize,
}

impl Listing<'_> {
    /// Searches until the page is full, the list ends, or the page has done enough work.
    async fn find(&mut self) -> Result<()> {
        let deadline = Deadline::after(TIME_MAX);
        let agenda = self.timers.agenda.clone();
        for _ in 0..SEARCHES_MAX {
            if self.cursor.has_searched_all() || self.cursor.ready().count() >= self.size.events {
                break;
            }
            self.cursor.fit_to_agenda(&agenda, self.size.events);
            self.search_once().await?;
            if self.cursor.position >= self.tail {
                let backlog = self.doc.progress.position..self.tail;
                self.cursor.begin_next_pass(&agenda, backlog);
            }
            if deadline.has_passed() {
                break;
            }
        }
        Ok(())
    }

    /// Advances the current pass by one search.
    async fn search_once(&mut self) -> Result<()> {
        let (positions, seconds) = self.next_search();
        let tags = seconds.map(|seconds| tags_of(&seconds));
        if positions.is_empty() || tags.as_ref().is_some_and(Vec::is_empty) {
            self.cursor.position = positions.end;
            return Ok(());
        }
        let query = &self.search.query;
        let (pattern, count) = match &tags {
            Some(tags) => (
                Pattern::Timers { query, tags },
                self.size.events + EXTRA_TIMERS,
            ),
            None => (Pattern::Query(query), BATCH_RECORDS_MAX),
        };
        let version = self.search.source.version()?;
        let search = self
            .search
            .read(&version, pattern, positions.clone(), count);
        let page = search.await?;
        if page.rest == positions {
            return Err(Error::invalid("the search for timers makes no progress"));
        }
        let found = page.records.iter().filter_map(Cursor::of);
        let waiting = found.filter(|timer| self.is_waiting(*timer)).collect();
        self.cursor.add(waiting, self.size.events);
        self.cursor.position = page.rest.start;
        Ok(())
    }

    /// The positions that the current pass searches next, and the due seconds that it looks up there. Without seconds,
    /// it reads every match of the query.
    fn next_search(&self) -> (Range<u64>, Option<Vec<u64>>) {
        let mut positions = self.cursor.position..self.tail;
        let is_in_backlog = positions.start >= self.doc.progress.position;
        let method = self.cursor.method();
        if method == Method::Scan || (method == Method::Agenda && is_in_backlog) {
            return (positions, None);
        }
        let mut first = self.cursor.from;
        if !is_in_backlog {
            positions.end = self.doc.progress.position;
            first = first.max(self.timers.clock);
        }
        let mut period = first.second..self.cursor.until.second;
        // A second can have very many timers. Do not read those again that were already listed or sent.
        if positions.start < first.position {
            positions.end = positions.end.min(first.position);
            period.start += 1;
        }
        let seconds = if method == Method::Agenda {
            let known = self.timers.agenda.seconds().iter().copied();
            known.filter(|second| period.contains(second)).collect()
        } else {
            period.collect()
        };
        (positions, Some(seconds))
    }

    /// Whether the subscription has yet to finish a timer.
    fn is_waiting(&self, timer: Cursor) -> bool {
        timer >= self.timers.clock || timer.position >= self.doc.progress.position
    }

    /// Takes the timers of this page out of the cursor, and loads their events. Timers that were sent or trimmed since
    /// an earlier page found them are left out.
    async fn load(&mut self) -> Result<Vec<Box<RawValue>>> {
        let deadline = Deadline::after(TIME_MAX);
        let reader = SourceReader(self.search.source);
        let settings = &self.doc.settings;
        let ready: Vec<_> = self.cursor.ready().take(self.size.events).collect();
        let reads = futures::stream::iter(ready)
            .map(|Cursor { position, .. }| reader.search(settings, position..position + 1, 1));
        let mut reads = reads.buffered(LOADS_AT_ONCE);
        let mut events = Vec::new();
        let mut bytes = 0;
        while let Some(mut read) = reads.try_next().await? {
            if let Some((change, record)) = read.events.pop()
                && Cursor::of(&record).is_some_and(|timer| self.is_waiting(timer))
            {
                bytes += record.metered_bytes();
                if bytes > self.size.bytes && !events.is_empty() {
                    break;
                }
                let json = Event::Change(change, record).to_json(settings);
                events.push(RawValue::from_string(json).expect("an event is JSON"));
            }
            self.cursor.remove_first();
            if deadline.has_passed() {
                break;
            }
        }
        Ok(events)
    }
}

/// A hash of what selects the timers of a list, which binds a cursor to that list.
fn selection_of(doc: &Subscription) -> u64 {
    let selection = json!([doc.name.as_str(), doc.settings.to_query()]);
    short_hash(&[selection.to_string().as_bytes()])
}
