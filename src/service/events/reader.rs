//! One read of events, page by page, which can wait for more.
//!
//! Clients fold the pages into states and read models, so a read must never skip events unnoticed. An [`EventReader`]
//! declines to continue if its position belongs to another history, lies beyond the end, or is followed by events that
//! are gone. Each page reports how far the search has got, which the client uses in its next append condition.
//!
//! Each page comes from a recent version of the stream, but only a wait moves the end of the read.
//!
//! An erasure can commit during a search. A page therefore has the [`Mark`] and the [`Edition`] of the version with
//! which it began, so the next page reports that erasure. The first page can start from a saved state (a snapshot) of
//! the same edition. See `docs/design/events.md` and `docs/design/positions.md`.

use std::ops::Range;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, ready};

use crate::engine::{self, Effort, Limit, MatchPage, States};
use crate::service::error::{Error, Result, stream_error};
use crate::service::events::missing::MissingStream;
use crate::service::events::open_stream::{OpenStream, open};
use crate::service::events::{Events, checks::check_query, provision::check_counts_as_empty};
use crate::service::feed::WaitKind;
use crate::service::lifecycle::container::StreamCallOutcome;
use crate::service::s2::StreamRef;
use crate::storage::format::events::state;
use crate::storage::format::feed::position::is_complete;
use crate::types::event::{Declined, Direction, EventPage, EventRead, StoredEvent};
use crate::types::limits::{BATCH_METERED_BYTES_MAX, BATCH_RECORDS_MAX};
use crate::types::mark::Mark;
use crate::types::state::{Edition, Fold, StateName};
use crate::types::time::Deadline;

/// Largest saved state in a response, as a multiple of the page size. A gateway needs up to eight bytes for each byte
/// of an event, but only two for each byte of a state's JSON.
const STATE_PAGES_MAX: u64 = 4;
/// Extra time that a wait may spend on checking whether events have expired meanwhile.
const EDITION_TIME_MAX: Duration = Duration::from_millis(500);

/// A read of events. Its futures may be dropped at any time.
#[derive(Debug)]
pub struct EventReader {
    events: Events,
    target: StreamRef,
    /// The read, with the bounds of its next page.
    read: EventRead,
    /// The stream that is read, or `None` until it exists.
    opened: Option<OpenStream>,
    /// Set while the read waits for the stream to be created.
    missing: Option<MissingStream>,
    page_bytes_max: u64,
    may_begin_beyond_end: bool,
    needs_whole_history: bool,
    /// Set if events since the `from_time` of the read may be gone.
    gap: Option<Declined>,
    has_read_page: bool,
    /// Whether the last page has said that its feed may lack changes.
    has_warned_of_uncollected: bool,
    /// The stream's edition when the last page was read. A wait ends if it changes, because the client's states are
    /// then invalid.
    edition: Option<Edition>,
    /// The stream's mark when the last page was read. A wait ends if it changes, so that the client learns of erasures.
    mark: Option<Mark>,
}

/// The limits of one page of events.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageSize {
    pub(crate) events: usize,
    /// Metered bytes, unless the first event alone has more.
    pub(crate) bytes: u64,
}

/// The bounds of a read at one moment, to which [`EventReader::return_to`] can go back.
#[derive(Debug)]
pub(crate) struct Bookmark {
    after: Option<u64>,
    before: Option<u64>,
    state: Option<StateName>,
}

impl EventReader {
    pub(super) fn new(
        events: Events,
        target: StreamRef,
        read: EventRead,
        opened: Option<OpenStream>,
    ) -> Self {
        Self {
            events,
            target,
            read,
            opened,
            missing: None,
            page_bytes_max: BATCH_METERED_BYTES_MAX,
            may_begin_beyond_end: false,
            needs_whole_history: false,
            gap: None,
            has_read_page: false,
            has_warned_of_uncollected: false,
            edition: None,
            mark: None,
        }
    }

    /// Begins another read of the same stream, for the request that has just opened this one. This read has checked that
    /// the cached version is recent enough, or that the stream is missing (I-7), so the other need not ask the store.
    pub(crate) async fn open_another(&self, mut read: EventRead) -> Result<Self> {
        read.max_age = Duration::MAX;
        // A query that names a stream needs a feed, which never counts as empty.
        if self.opened.is_some() || read.query.names_stream() {
            return self.events.open_reader(&self.target, read).await;
        }
        check_query(&read)?;
        self.events.reader_of(&self.target, read, None).await
    }

    /// Makes pages smaller than 1 MiB of metered bytes, unless their first event alone is larger.
    pub(crate) fn limit_page_bytes(&mut self, bytes_max: u64) {
        self.page_bytes_max = bytes_max.min(BATCH_METERED_BYTES_MAX);
    }

    /// Ends a page once a few MiB of records were searched for it.
    pub(crate) fn search_briefly(&mut self) {
        if let Some(opened) = &mut self.opened {
            opened.effort = Effort::Brief;
        }
    }

    /// Lets a read that begins beyond the end return an empty page, whose `head` is below its `after`.
    pub(crate) fn allow_start_beyond_end(&mut self) {
        self.may_begin_beyond_end = true;
    }

    /// Lets a read without `after` fail if the stream has lost its start, rather than begin at the oldest event.
    pub(crate) fn require_whole_history(&mut self) {
        self.needs_whole_history = true;
    }

    /// Lets a read with `from_time` fail rather than miss events: with `gap`, or if its first events are removed meanwhile.
    pub(super) fn begin_at_time(&mut self, gap: Option<Declined>) {
        self.require_whole_history();
        self.gap = gap;
    }

    /// The place at which the read continues.
    pub(crate) fn bookmark(&self) -> Bookmark {
        Bookmark {
            after: self.read.after,
            before: self.read.before,
            state: self.read.state.clone(),
        }
    }

    /// Returns to an earlier place, so that the pages since are read again.
    pub(crate) fn return_to(&mut self, bookmark: Bookmark) {
        self.read.after = bookmark.after;
        self.read.before = bookmark.before;
        self.read.state = bookmark.state;
    }

    /// Lets the next pages cover this range of positions.
    pub(crate) fn move_to(&mut self, range: Range<u64>) {
        self.read.after = range.start.checked_sub(1);
        self.read.before = Some(range.end);
    }

    /// The last position of the stream; `None` if it is empty, or is a feed that has changes left to collect.
    pub(crate) fn last_position(&self) -> Option<u64> {
        let opened = self.opened.as_ref()?;
        if opened.feed.as_ref().is_some_and(|feed| feed.is_behind()) {
            return None;
        }
        opened.reader.tail().seq_num.checked_sub(1)
    }

    /// Leaves the erasures that this page reports out of later pages.
    pub(crate) fn confirm_erasures(&mut self, page: &EventPage) {
        if page.erased.is_some() {
            self.read.since = page.mark;
        }
    }

    pub(crate) fn is_feed(&self) -> bool {
        self.opened
            .as_ref()
            .is_some_and(|opened| opened.feed.is_some())
    }

    /// For a read that asks for a saved state, a future that prefetches the index segments of its query. The read needs
    /// them if no valid state is found.
    pub(crate) fn load_beside_state(&self) -> Option<BoxFuture<'static, ()>> {
        let opened = self.opened.as_ref()?;
        if self.read.state.is_none() || opened.feed.is_some() {
            return None;
        }
        let stream = opened.reader.stream().clone();
        let version = opened.reader.version().clone();
        let query = self.read.query.clone();
        Some(Box::pin(async move {
            engine::StreamEvents(&stream)
                .load_ahead(&version, &query)
                .await;
        }))
    }

    /// The next page, with at most `limit` and at most 1,000 events. It takes about a second at most, so it may have fewer
    /// although more follow. At the end it is empty, until [`Self::wait_for_change`] has found new events.
    ///
    /// A read that cannot continue without a gap fails with the message of its [`Declined`].
    pub async fn read_page(&mut self, limit: usize) -> Result<EventPage> {
        let page = self.try_next_page(limit).await?;
        page.map_err(|declined| match declined {
            Declined::OtherHistory => Error::OtherHistory,
            other => Error::Invalid(other.to_string()),
        })
    }

    /// Checks that the stream has the history and the position at which the read continues.
    fn check_position(&self) -> std::result::Result<(), Declined> {
        let manifest = self.opened.as_ref().map(|opened| opened.reader.manifest());
        let history = || manifest.map(|manifest| manifest.header.history());
        if self.read.history.is_some() && self.read.history != history() {
            return Err(Declined::OtherHistory);
        }
        let tail = manifest.map_or(0, |manifest| manifest.log.next_seq_num);
        match self.read.after {
            Some(after) if after >= tail && !self.may_begin_beyond_end => {
                Err(Declined::BeyondEnd {
                    after,
                    events: tail,
                })
            }
            _ => self.gap.map_or(Ok(()), Err),
        }
    }

    /// Whether the next page could otherwise have outdated events. A read that has just begun has a recent version,
    /// unless it has waited for memory. A follower at the tail must outlast an outage.
    fn needs_recent_version(&self) -> bool {
        self.opened
            .as_ref()
            .is_some_and(|OpenStream { reader, .. }| {
                self.read.first_position() < reader.tail().seq_num
                    && (self.has_read_page
                        || reader.is_age_check_due()
                        || reader.has_missed_removal())
            })
    }

    /// Calls [`engine::Reader::adopt_recent_version`]. The inner error says why the read cannot continue in that version.
    pub(crate) async fn adopt_recent_version(
        &mut self,
    ) -> Result<std::result::Result<(), Declined>> {
        let Some(OpenStream { reader, .. }) = &mut self.opened else {
            return Ok(Ok(()));
        };
        let adopted = reader.adopt_recent_version().await;
        // A saved state can lie anywhere below the tail of the version (I-43).
        if self.read.state.is_some() {
            reader.extend_tail();
        }
        match (adopted, self.check_position()) {
            (Err(error), Ok(())) => Err(stream_error(&self.target.name, error)),
            (_, checked) => Ok(checked),
        }
    }

    /// Like [`EventReader::read_page`]. The inner error says why the read cannot continue without a gap.
    pub(crate) async fn try_next_page(
        &mut self,
        limit: usize,
    ) -> Result<std::result::Result<EventPage, Declined>> {
        let size = PageSize {
            events: limit.min(BATCH_RECORDS_MAX),
            bytes: self.page_bytes_max,
        };
        self.try_next_page_of(size).await
    }

    /// Reads a page of any size, for a caller that has the memory. A page with a state has the usual size.
    pub(crate) async fn try_next_page_of(
        &mut self,
        size: PageSize,
    ) -> Result<std::result::Result<EventPage, Declined>> {
        let checked = if self.needs_recent_version() {
            self.adopt_recent_version().await?
        } else {
            self.check_position()
        };
        if let Err(declined) = checked {
            return Ok(Err(declined));
        }
        let mut page = None;
        if self.read.state.is_some() {
            page = self.page_with_state(size.events).boxed().await?;
        }
        let page = match page {
            Some(page) => Ok(page),
            None => {
                let limit = Limit {
                    count: size.events,
                    bytes: size.bytes,
                };
                self.page_after(self.read.after, limit).await?
            }
        };
        self.read.state = None;
        self.has_read_page = true;
        if let Ok(page) = &page {
            self.edition = page.edition;
            self.mark = page.mark;
            self.has_warned_of_uncollected = page.may_lack_changes;
        }
        Ok(page)
    }

    /// The first page of a read that asks for a state; `None` if there is no valid one (I-43).
    async fn page_with_state(&mut self, limit: usize) -> Result<Option<EventPage>> {
        let (Some(name), Some(opened)) = (&self.read.state, &self.opened) else {
            return Ok(None);
        };
        // A saved state folds all matches, so it is wrong for a caller whose filter shows only some.
        if opened
            .feed
            .as_ref()
            .is_some_and(|feed| feed.selection().is_some())
        {
            return Ok(None);
        }
        let fold = Fold {
            name,
            query: &self.read.query,
        };
        let states = States(opened.reader.stream());
        let Some(state) = states.load(opened.reader.version(), fold).await else {
            return Ok(None);
        };
        let state_bytes = state.data().len() as u64;
        if state_bytes > STATE_PAGES_MAX * self.page_bytes_max {
            return Ok(None);
        }
        let bytes = self.page_bytes_max.saturating_sub(state_bytes);
        // The first event of a page may have any size, so a large state gets a page of its own.
        let is_large = state_bytes > self.page_bytes_max / 8;
        let count = if is_large {
            0
        } else {
            limit.min(BATCH_RECORDS_MAX)
        };
        match self
            .page_after(Some(state.position), Limit { count, bytes })
            .await?
        {
            Ok(page) if page.edition == Some(state.edition) => Ok(Some(EventPage {
                state: Some(state),
                ..page
            })),
            // The page does not continue the state, for example because events have expired since. Read without the
            // state.
            _ => {
                self.read.after = None;
                Ok(None)
            }
        }
    }

    /// Reads the page that follows the position `after`, and moves the bounds of the read past that page.
    async fn page_after(
        &mut self,
        after: Option<u64>,
        limit: Limit,
    ) -> Result<std::result::Result<EventPage, Declined>> {
        // This also holds for the page after a saved state, which may be the fold of only the events that were left.
        let needs_start = self.needs_whole_history && self.read.after.is_none();
        let Self { read, opened, .. } = self;
        let Some(opened) = opened else {
            if read.since.is_some() {
                return Ok(Err(Declined::UnknownMark));
            }
            return Ok(Ok(EventPage {
                next: read.after,
                ..EventPage::default()
            }));
        };
        let began = opened.reader.version().clone();
        let source = began.doc.header.history_source();
        read.history = Some(source.history());
        let first = after.map_or(0, |after| after.saturating_add(1));
        let range = first..read.before.unwrap_or(u64::MAX);
        let (
            MatchPage {
                records,
                rest,
                oldest,
            },
            is_behind,
        ) = opened.search(read, &range, limit).await?;
        let manifest = opened.reader.manifest();
        // Searching a feed collects it and loads a newer version, which may have another history.
        if manifest.header.history_source() != source {
            return Ok(Err(Declined::OtherHistory));
        }
        let asks_for_removed = after.is_some() && range.start < oldest.min(range.end);
        let has_reached_them = read.direction == Direction::Forwards || rest.is_empty();
        let ends_in_former_feed = (1..opened.first_position()).contains(&range.end);
        if asks_for_removed && has_reached_them || ends_in_former_feed {
            return Ok(Err(Declined::EventsGone { oldest }));
        }
        let has_first_event = oldest <= opened.first_position();
        let is_complete = is_complete(manifest, opened.first_position());
        let reported_oldest = if has_first_event && is_complete {
            0
        } else {
            oldest.max(1)
        };
        if needs_start && reported_oldest > 0 && has_reached_them {
            return Ok(Err(Declined::EventsGone {
                oldest: reported_oldest,
            }));
        }
        let erased = read
            .since
            .and_then(|since| began.doc.marks().erased_since(since));
        if read.since.is_some() && erased.is_none() {
            return Ok(Err(Declined::UnknownMark));
        }
        let end = range.end.min(opened.reader.tail().seq_num);
        let (head, next) = match read.direction {
            Direction::Forwards => {
                let head = if rest.is_empty() { end } else { rest.start }.checked_sub(1);
                read.after = after.max(head);
                (head, read.after)
            }
            Direction::Backwards => {
                read.before = Some(rest.end);
                (end.checked_sub(1), read.before)
            }
        };
        let events = records
            .into_iter()
            .map(|record| StoredEvent::new(record, manifest.source()))
            .collect();
        Ok(Ok(EventPage {
            events,
            head,
            next,
            has_more: !rest.is_empty() || is_behind,
            oldest: reported_oldest,
            is_incomplete_feed: has_first_event && !is_complete,
            may_lack_changes: opened.may_lack_changes(),
            history: read.history,
            retention_secs: manifest.config.retention_policy.age_secs(),
            edition: state::edition(&began.doc, oldest),
            mark: began.doc.marks().current(),
            erased,
            state: None,
        }))
    }

    /// Whether no event can follow the last page, because the read has reached its bound or goes backwards.
    #[must_use]
    pub(crate) fn has_reached_bound(&self) -> bool {
        let next = self.read.first_position();
        self.read.direction == Direction::Backwards
            || self.read.before.is_some_and(|before| next >= before)
    }

    /// Waits until the stream has changed, at most for `longest`. Returns whether it has. The new events need not match.
    pub async fn wait_for_change(&mut self, longest: Duration) -> Result<bool> {
        let has_changed = self.wait_for_events(longest).await?;
        Ok(has_changed || self.has_outdated_warning())
    }

    /// Whether the next page would differ from the last one in its warning about uncollected changes. Such changes
    /// leave the feed as it is, so a follower would otherwise never learn of them.
    fn has_outdated_warning(&self) -> bool {
        let may_lack_changes = self
            .opened
            .as_ref()
            .is_some_and(OpenStream::may_lack_changes);
        may_lack_changes != self.has_warned_of_uncollected
    }

    /// Like [`Self::wait_for_change`], for changes of the events themselves.
    async fn wait_for_events(&mut self, longest: Duration) -> Result<bool> {
        let Some(OpenStream { reader, feed, .. }) = &mut self.opened else {
            self.wait_for_creation(Deadline::after(longest)).await?;
            return Ok(self.opened.is_some());
        };
        if let Some(feed) = feed {
            feed.follow();
        }
        // Searching a feed may have loaded a newer version, with erasures that the last page did not report.
        if self.mark.is_some() && self.mark != reader.manifest().marks().current() {
            return Ok(true);
        }
        let changed = reader.wait_for_change(longest).await;
        if changed.map_err(|error| stream_error(&self.target.name, error))? {
            return Ok(true);
        }
        // Events can also vanish without a new version, by expiry or a delayed trim. Only the edition shows that.
        let Some(last_edition) = self.edition else {
            return Ok(false);
        };
        let states = States(reader.stream());
        let keys = tokio::time::timeout(EDITION_TIME_MAX, states.keys(reader.manifest()));
        Ok(matches!(keys.boxed().await, Ok(Ok(Some(now))) if now.edition != last_edition))
    }

    /// Ends a wait that has seen no event: see [`WaitKind::confirm_tail`]. Returns whether the stream has changed after all.
    pub(crate) async fn confirm_tail(&mut self, kind: WaitKind) -> Result<bool> {
        if let Some(OpenStream { reader, feed, .. }) = &mut self.opened {
            let revision = reader.revision();
            kind.confirm_tail(reader, feed.as_deref_mut()).await?;
            let has_changed = reader.revision() != revision;
            return Ok(has_changed || self.has_outdated_warning());
        }
        match (&self.missing, kind.poll_age_max()) {
            (Some(missing), Some(max_age)) if missing.is_confirmed_within(max_age) => {}
            _ => self.open_again().await?,
        }
        Ok(self.opened.is_some())
    }

    async fn wait_for_creation(&mut self, deadline: Deadline) -> Result<()> {
        while self.opened.is_none() && !deadline.has_passed() {
            let containers = &self.events.0.containers;
            if self.missing.is_none() {
                self.missing = MissingStream::follow(containers, &self.target);
            }
            if let Some(missing) = &mut self.missing {
                let changed =
                    tokio::time::timeout(deadline.remaining(), missing.changed(containers));
                if changed.await.is_err() {
                    break;
                }
            }
            self.open_again().await?;
        }
        Ok(())
    }

    /// Looks up a stream that was missing. Fails if it still is, and no longer counts as empty.
    async fn open_again(&mut self) -> Result<()> {
        // The read has looked for a lost manifest when it began.
        let streams = &self.events.0;
        let open = open(streams, &self.target, &self.read, |_| ready(Ok(())));
        match open.boxed().await? {
            StreamCallOutcome::Done(opened) => self.opened = Some(opened),
            StreamCallOutcome::NoStream(basin) => {
                check_counts_as_empty(streams, &basin, &self.target.name, &self.read)?;
            }
        }
        self.missing = None;
        Ok(())
    }
}
