//! The state of a listing of timers, which a client carries from page to page (*pure*).
//!
//! A listing consists of passes, which `service/subscriptions/timers/list.rs` explains and runs. This file keeps their
//! results, and chooses the next one. A cursor is never stored. It is not signed either, because it only selects among
//! events that its client may read anyway. But it comes from outside, so it must not lift the bound on a page's work.

use std::ops::Range;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use prost::{Enumeration, Message};

use crate::storage::format::subscription::timers::{Agenda, Cursor};
use crate::types::event::History;
use crate::types::limits::{BATCH_RECORDS_MAX, DUE_MS_MAX};

/// Lengths of the first windows in a row. They grow, so that dense timers need few reads, and sparse ones few passes.
const FIRST_WINDOWS_SECS: [u64; 6] = [1, 10, 60, 600, 3_600, 4 * 3_600];
const WINDOW_SECS_MAX: u64 = 24 * 3_600;
/// Windows in a row after which even a long stream is scanned, because few of its events may match the query.
const WINDOWS_MAX: u64 = 128;

/// How a pass finds the timers of its period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub(crate) enum Method {
    /// Looks up the seconds of the subscription's agenda, and reads every match of the *backlog*: the events from the
    /// subscription's position on. A listing begins so, because a timer in the backlog can be overdue by any time.
    Agenda = 0,
    /// Looks up every second of a period of at most a day.
    Window = 1,
    /// Reads every match of the query. That crosses a gap of any length, and finds the end of the list.
    Scan = 2,
}

/// How far a listing has got.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ListCursor {
    /// Start of the period of the current pass. Every waiting timer before it is listed already, or is in `found`.
    #[prost(message, required, tag = "1")]
    pub(crate) from: Cursor,
    /// Exclusive end of that period. It moves closer once the pass has enough timers for a page.
    #[prost(message, required, tag = "2")]
    pub(crate) until: Cursor,
    /// Position at which the pass continues. `found` has the timers of the period that lie below it.
    #[prost(uint64, tag = "3")]
    pub(crate) position: u64,
    #[prost(enumeration = "Method", tag = "4")]
    method: i32,
    /// Number of windows since a pass last filled a page, or used another method.
    #[prost(uint64, tag = "5")]
    windows: u64,
    /// The timers that were found but not yet listed, in ascending order.
    #[prost(message, repeated, tag = "6")]
    found: Vec<Cursor>,
    /// The history of the stream to which all positions belong.
    #[prost(fixed64, tag = "7")]
    pub(crate) history: u64,
    /// Hash of the subscription's name and query. It is the last field, so a truncated cursor lacks it.
    #[prost(fixed64, tag = "8")]
    selection: u64,
}

impl ListCursor {
    /// The state before the first page.
    pub(crate) fn start(selection: u64, history: History) -> Self {
        Self {
            until: Cursor::start_of(Agenda::NEVER),
            method: Method::Agenda.into(),
            history: history.0,
            selection,
            ..Self::default()
        }
    }

    /// Decodes a client's cursor. `None` if it is malformed, or is from a list with another `selection`.
    pub(crate) fn parse(text: &str, selection: u64) -> Option<Self> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok();
        bytes
            .and_then(|bytes| Self::decode(bytes.as_slice()).ok())
            .filter(|cursor| cursor.selection == selection && cursor.is_well_formed())
    }

    fn is_well_formed(&self) -> bool {
        let period_secs = self.until.second.saturating_sub(self.from.second);
        let is_bounded = self.method() != Method::Window || period_secs <= WINDOW_SECS_MAX;
        is_bounded && self.found.iter().all(|timer| timer.position < u64::MAX)
    }

    /// The cursor for a client, or `None` if the list has ended.
    pub(crate) fn to_text(&self) -> Option<String> {
        let has_more = !self.has_searched_all() || !self.found.is_empty();
        has_more.then(|| BASE64_URL_SAFE_NO_PAD.encode(self.encode_to_vec()))
    }

    pub(crate) fn has_searched_all(&self) -> bool {
        self.from.due_ms() > DUE_MS_MAX
    }

    /// The timers that come next in the list, because no further search can find an earlier one.
    pub(crate) fn ready(&self) -> impl Iterator<Item = Cursor> {
        let found = self.found.iter().copied();
        found.take_while(|timer| *timer < self.from)
    }

    /// Forgets the first of the [ready](Self::ready) timers, which must exist.
    pub(crate) fn remove_first(&mut self) {
        self.found.remove(0);
    }

    /// Adds the timers that lie in the period. With more than `limit` timers, the period ends after the last that fits.
    pub(crate) fn add(&mut self, mut timers: Vec<Cursor>, limit: usize) {
        timers.retain(|timer| (self.from..self.until).contains(timer));
        self.found.append(&mut timers);
        self.found.sort_unstable();
        if self.found.len() > limit {
            self.found.truncate(limit);
            self.until = self.found.last().map_or(self.from, |last| last.next());
            self.windows = 0;
        }
    }

    /// Limits a pass of [`Method::Agenda`] to the period that the agenda covers, which can shrink between two pages, and
    /// to as many seconds as a page has timers.
    pub(crate) fn fit_to_agenda(&mut self, agenda: &Agenda, limit: usize) {
        if self.method() != Method::Agenda {
            return;
        }
        let seconds = agenda.seconds().iter().copied();
        let mut later = seconds.filter(|second| *second > self.from.second);
        let end = Cursor::start_of(later.nth(limit).unwrap_or(agenda.end()));
        self.until = self.until.min(end).max(self.from);
        self.found.retain(|timer| *timer < self.until);
    }

    /// Begins the pass for the period after the current one. `backlog` reaches from the subscription's position to the
    /// tail.
    ///
    /// Windows are cheap while timers are near, but never find the end of the list. So they go on until they have taken
    /// as many searches as the other method would at most.
    pub(crate) fn begin_next_pass(&mut self, agenda: &Agenda, backlog: Range<u64>) {
        self.from = self.until;
        self.position = 0;
        if self.has_searched_all() {
            return;
        }
        let (method, events_max) = if self.from.second < agenda.end() {
            (Method::Agenda, backlog.end.saturating_sub(backlog.start))
        } else {
            (Method::Scan, backlog.end)
        };
        let searches = events_max / BATCH_RECORDS_MAX as u64;
        if self.windows < searches.min(WINDOWS_MAX) {
            // Aligned windows consist of whole minutes, each of which needs only one tag.
            let end = (self.from.second + 1).next_multiple_of(self.window_secs());
            self.set_method(Method::Window);
            self.until = Cursor::start_of(end);
            self.windows += 1;
        } else {
            self.set_method(method);
            self.until = Cursor::start_of(Agenda::NEVER);
            self.windows = 0;
        }
    }

    fn window_secs(&self) -> u64 {
        let index = usize::try_from(self.windows).unwrap_or(usize::MAX);
        let secs = FIRST_WINDOWS_SECS.get(index).copied();
        secs.unwrap_or(WINDOW_SECS_MAX)
    }
}
