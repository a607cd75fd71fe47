//! Clients that read and append events, and what they have sent and received.

use std::sync::Arc;

use leat::service::s2::EventReader;
use leat::service::{Error, Service};
use leat::types::config::{Patch, RetentionPolicy, StreamConfigPatch};
use leat::types::event::EventPage;
use leat::types::record::{Header, Record};
use leat::{Appended, Condition, Declined, Direction, EventRead, History, NewEvent, Query, QueryItem};
use parking_lot::Mutex;

use super::super::network::Network;
use super::super::plan::millis;
use super::super::world::Host;
use super::super::{one_in, pick};
use crate::cluster::{basin, batch, name, target};

pub(super) const STREAM: &str = "events";
pub(super) const RETENTION_SECS: u64 = 86_400;
/// Name of the metadata that says which append has stored an event.
pub(super) const ORIGIN: &str = "origin";
const TYPES: u8 = 3;
const TAGS: u8 = 12;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Job {
    /// Reads, and appends on condition that nothing was added.
    Decide,
    /// Appends on a condition that rests on no read, or on an old one.
    Guess,
    /// Sends an earlier append again, or uses its ids for other events.
    Repeat,
    /// Appends events of the largest sizes.
    Large,
    /// Appends records with types and tags through the S2 API.
    Plain,
    Read,
    /// Reads one page of a read that any process may have begun.
    NextPage,
    /// Reads the events of each tag.
    ReadEverything,
    Trim,
    ChangeRetention,
    KeepForEver,
    Index,
}

type Outcome = Result<Result<Appended, Declined>, Error>;

/// An append. The metadata of each event has the number of the append, and its own.
#[derive(Clone, Debug)]
pub(super) struct Append {
    pub(super) events: Vec<NewEvent>,
    pub(super) condition: Option<Condition>,
    pub(super) is_plain: bool,
    pub(super) sent_ms: u64,
    pub(super) answer: Option<(u64, Outcome)>,
}

/// One page of a read, with the bounds that it had.
#[derive(Debug)]
pub(super) struct Page {
    pub(super) read: EventRead,
    pub(super) sent_ms: u64,
    pub(super) received_ms: u64,
    pub(super) page: Result<EventPage, Error>,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub(super) appends: Vec<Append>,
    pub(super) pages: Vec<Page>,
    /// Reads that have further pages, with the bounds of the next one.
    unfinished: Vec<EventRead>,
    /// Whether there are no faults any more.
    pub(super) must_succeed: bool,
}

pub(super) struct Client {
    pub(super) service: Service,
    pub(super) host: Arc<Host>,
    pub(super) network: Arc<Network>,
    pub(super) ledger: Arc<Mutex<Ledger>>,
}

fn tag() -> String {
    format!("tag{}", fastrand::u8(..TAGS))
}

fn event_type() -> String {
    format!("type{}", fastrand::u8(..TYPES))
}

fn query() -> Query {
    let item = |_| {
        let tags =
            (0..pick(&[0, 1, 1, 1, 1, 1, 1, 2])).fold(QueryItem::default(), |item, _| item.with_tag(tag()));
        (0..pick(&[0, 0, 1, 2])).fold(tags, |item, _| item.with_type(event_type()))
    };
    (0..pick(&[0, 1, 1, 1, 1, 1, 1, 1, 2, 3])).map(item).collect()
}

fn events(serial: usize) -> Vec<NewEvent> {
    let has_ids = !one_in(3);
    let event = |n| {
        let data = format!("{serial} {n} {}", "x".repeat(pick(&[0, 30, 300])));
        let event = NewEvent::new(event_type(), if one_in(4) { String::new() } else { data });
        let event = (0..pick(&[0, 1, 1, 2])).fold(event, |event, _| event.with_tag(tag()));
        if has_ids { event.with_id(format!("{serial}-{n}")) } else { event }
    };
    (0..pick(&[1, 1, 2, 3, 6])).map(event).collect()
}

/// Events that reach one of the limits. `count_max` is the largest number of events.
fn large_events(serial: usize, count_max: usize) -> Vec<NewEvent> {
    let event = NewEvent::new(event_type(), "").with_tag(tag()).with_id(format!("{serial:0512}"));
    match fastrand::u8(..3) {
        0 => vec![(1..100).fold(event, |event, n| event.with_tag(format!("{serial}-{n:0500}")))],
        1 => {
            let mut event = event;
            // The headers need the rest of 1 MiB.
            event.data = vec![b'x'; (1 << 20) - 600].into();
            vec![event]
        }
        _ => {
            let others = (1..count_max).map(|_| NewEvent::new(event_type(), "").with_tag(tag()));
            [event].into_iter().chain(others).collect()
        }
    }
}

/// Makes another request of an earlier one, without changing its ids.
fn vary(events: &mut Vec<NewEvent>, serial: usize) {
    let at = fastrand::usize(..events.len());
    match fastrand::u8(..4) {
        0 => events[at].event_type = event_type(),
        1 => events[at].tags = vec![tag()],
        2 => events[at].data = format!("other {serial}").into(),
        _ if events.len() < 1_000 && events[0].data.len() < 1_000 => {
            events.push(NewEvent::new("other", "").with_id(format!("other-{serial}")));
        }
        _ => {}
    }
}

/// The bounds of the page after this one.
fn after_page(read: EventRead, page: &EventPage) -> EventRead {
    match read.direction {
        Direction::Forwards => read.after(page.next),
        Direction::Backwards => read.before(page.next),
    }
}

impl Client {
    /// `tail` is that of the last scan.
    pub(super) async fn run(self, job: Job, tail: u64) {
        let serial = self.ledger.lock().appends.len();
        match job {
            Job::Decide => {
                let query = query();
                let Some((head, history)) =
                    self.read(EventRead::from(query.clone()).with_max_age(millis(pick(&[0, 0, 500])))).await
                else {
                    return;
                };
                let serial = self.ledger.lock().appends.len();
                let events = events(serial);
                let condition =
                    Condition::no_match(query).after(head).in_history(history.filter(|_| one_in(2)));
                self.append(events, Some(condition)).await;
            }
            Job::Guess => {
                let earlier = self.ledger.lock().pages.iter().find_map(|of| of.page.as_ref().ok()?.history);
                let after = (!one_in(3)).then(|| {
                    pick(&[fastrand::u64(..=tail), tail.saturating_sub(1), tail + fastrand::u64(..9)])
                });
                let condition =
                    Condition::no_match(query()).after(after).in_history(earlier.filter(|_| one_in(4)));
                self.append(events(serial), (!one_in(5)).then_some(condition)).await;
            }
            Job::Repeat => self.repeat(serial).await,
            Job::Large => {
                // With small manifests, two events make a segment.
                let count_max = if self.network.plan.has_small_manifests { 40 } else { 1_000 };
                self.append(large_events(serial, count_max), None).await;
            }
            Job::NextPage => self.read_next_page().await,
            Job::Plain => self.append_plain(events(serial)).await,
            Job::Read => {
                let bound = || one_in(3).then(|| fastrand::u64(..tail + 3));
                let read = EventRead::from(query())
                    .after(bound())
                    .before(bound())
                    .with_max_age(millis(pick(&[0, 0, 0, 300])));
                self.read(if one_in(3) { read.backwards() } else { read }).await;
            }
            Job::ReadEverything => {
                for tag in 0..TAGS {
                    self.read(Query::tag(format!("tag{tag}")).into()).await;
                }
            }
            Job::Trim => {
                let trim = Record::new(fastrand::u64(..=tail).to_be_bytes().to_vec()).with_header("", "trim");
                drop(self.service.append(&target(STREAM), batch(vec![trim])).await);
            }
            Job::ChangeRetention => {
                self.keep(pick(&[RetentionPolicy::Age(RETENTION_SECS), RetentionPolicy::Infinite])).await;
            }
            Job::KeepForEver => self.keep(RetentionPolicy::Infinite).await,
            Job::Index => drop(self.service.events().index(&target(STREAM)).await),
        }
    }

    async fn repeat(&self, serial: usize) {
        let earlier = {
            let ledger = self.ledger.lock();
            let mut appends = ledger.appends.iter().rev().filter(|append| !append.is_plain);
            appends.nth(pick(&[0, 0, 0, 1, 9])).cloned()
        };
        let Some(Append { mut events, condition, .. }) = earlier else { return };
        if one_in(3) {
            vary(&mut events, serial);
        }
        self.append(events, if one_in(3) { None } else { condition }).await;
    }

    async fn keep(&self, retention: RetentionPolicy) {
        let patch =
            StreamConfigPatch { retention_policy: Patch::Set(retention), ..StreamConfigPatch::default() };
        drop(self.service.reconfigure_stream(&basin(), &name(STREAM), patch).await);
    }

    /// Notes an append, and gives its events their origins. So each repeat has other metadata.
    fn begin(&self, events: &mut [NewEvent], condition: Option<Condition>, is_plain: bool) -> usize {
        let (mut ledger, sent_ms) = (self.ledger.lock(), self.host.now_ms());
        let serial = ledger.appends.len();
        for (n, event) in events.iter_mut().enumerate() {
            event.metadata = vec![Header { name: ORIGIN.into(), value: format!("{serial} {n}").into() }];
        }
        self.network.trace.line(
            sent_ms,
            format_args!("{} > append {serial} of {} on {condition:?}", self.host.name, events.len()),
        );
        ledger.appends.push(Append { events: events.to_vec(), condition, is_plain, sent_ms, answer: None });
        serial
    }

    async fn append(&self, mut events: Vec<NewEvent>, condition: Option<Condition>) {
        let serial = self.begin(&mut events, condition.clone(), false);
        let answer = self.service.events().append(&target(STREAM), events, condition).await;
        let (mut ledger, now_ms) = (self.ledger.lock(), self.host.now_ms());
        self.network.trace.line(now_ms, format_args!("{} < append {serial}: {answer:?}", self.host.name));
        assert!(answer.is_ok() || !ledger.must_succeed, "an append fails without faults: {answer:?}");
        ledger.appends[serial].answer = Some((now_ms, answer));
    }

    async fn append_plain(&self, mut events: Vec<NewEvent>) {
        self.begin(&mut events, None, true);
        let records = events.into_iter().map(|event| Record::try_from(event).expect("valid")).collect();
        drop(self.service.append(&target(STREAM), batch(records)).await);
    }

    /// Reads all pages. Returns the head and the history.
    async fn read(&self, mut read: EventRead) -> Option<(Option<u64>, Option<History>)> {
        let sent_ms = self.host.now_ms();
        let limit = pick(&[1, 3, 1_000, 1_000]);
        let mut reader = self.service.events().read(&target(STREAM), read.clone()).await;
        loop {
            let page = self.page(&mut reader, &read, sent_ms, limit).await?;
            if !page.has_more {
                return Some((page.head, page.history));
            }
            read = after_page(read, &page);
        }
    }

    /// Reads one page with a new request, as a client of the HTTP API does. This process may know less than that of the page before.
    async fn read_next_page(&self) {
        let unfinished = self.ledger.lock().unfinished.pop();
        let read = unfinished.unwrap_or_else(|| {
            let read = EventRead::from(query());
            if one_in(2) { read.backwards() } else { read }
        });
        let read = read.with_max_age(millis(pick(&[0, 60_000, 60_000])));
        let sent_ms = self.host.now_ms();
        let mut reader = self.service.events().read(&target(STREAM), read.clone()).await;
        let Some(page) = self.page(&mut reader, &read, sent_ms, pick(&[1, 2])).await else { return };
        if page.has_more && !one_in(3) {
            let history = if one_in(2) { page.history } else { None };
            self.ledger.lock().unfinished.push(after_page(read, &page).in_history(history));
        }
    }

    /// Reads and notes the next page of a reader, whose bounds are those of `read` now.
    async fn page(
        &self,
        reader: &mut Result<EventReader, Error>,
        read: &EventRead,
        sent_ms: u64,
        limit: usize,
    ) -> Option<EventPage> {
        let page = match reader {
            Ok(reader) => reader.next_page(limit).await,
            Err(error) => Err(error.clone()),
        };
        let mut ledger = self.ledger.lock();
        let received_ms = self.host.now_ms();
        let shown = page
            .as_ref()
            .map(|page| (page.events.iter().map(|event| event.position).collect::<Vec<_>>(), page.head));
        self.network.trace.line(received_ms, format_args!("{} < {read:?}: {shown:?}", self.host.name));
        let is_answered = matches!(page, Ok(_) | Err(Error::Invalid(_)));
        assert!(is_answered || !ledger.must_succeed, "a read fails without faults: {page:?}");
        ledger.pages.push(Page { read: read.clone(), sent_ms, received_ms, page: page.clone() });
        let page = page.ok()?;
        assert!(page.events.len() <= limit, "a page has more events than its limit");
        Some(page)
    }
}
