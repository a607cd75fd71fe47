//! Clients that read and append events, and what they have sent and received.

use futures::future::join_all;
use leat::service::ServiceError as Error;
use leat::service::events::EventReader;
use leat::service::s2::StreamRef;
use leat::types::event::EventPage;
use leat::types::record::Header;
use leat::{Appended, Condition, Declined, Direction, EventRead, NewEvent, Query, QueryItem};

use super::STREAM;
use super::batches::{self, Batches};
use super::check::matches;
use super::copies::{Copier, Copies};
use super::editions::Editions;
use super::folds::{Folded, Folder};
use crate::helpers::cluster;
use crate::helpers::erasure::secret;
use crate::simulation::client::Client;
use crate::simulation::history::{Batch, Mark, ORIGIN, Request, Response, Status};
use crate::simulation::ledger::{PLACEHOLDER, Soundness, Terms};
use crate::simulation::plan::{Plan, millis};
use crate::simulation::workload::{any_tag, any_terms, any_type};
use crate::simulation::{one_in, pick, s2};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::simulation) enum EventJob {
    /// Reads, and appends on condition that nothing was added.
    Decide,
    /// Appends on a condition that rests on no read, or on an old one.
    Guess,
    /// Sends an earlier append again, or uses its ids for other events.
    Repeat,
    /// Sends several appends at once, each of which tolerates some of the others.
    Crowd,
    /// Does so while an import adds placeholders.
    CrowdBesidePlaceholders,
    /// Checks that appends which tolerate each other need no second attempt. Nothing else may run meanwhile.
    CalmCrowd,
    /// Stores batches that overlap those of other processes, and skips the stored events.
    Collect,
    /// Appends events of the largest sizes.
    Large,
    Read,
    /// Reads one page of a read that any process may have begun.
    NextPage,
    /// Folds from a saved state, and compares that with the fold of all events.
    Fold,
    FoldAroundErasures,
    /// Saves a state that was folded earlier.
    SaveState,
    DropStates,
    /// Reads the stream or the feed several times in a row.
    Watch,
    /// Advances a copy of events by its mark, or begins one.
    AdvanceCopy,
    AdvanceAllCopies,
    /// The process begins or ends to write manifests as an earlier release does.
    ChangeRelease(super::Release),
    Index,
    /// Gives the feed an index, and reads it by a query.
    QueryFeed,
    /// Compares the events of each tag with the records, in the stream and in the feed. Nothing else may run meanwhile.
    CompareWithRecords,
}

type Outcome = Result<Result<Appended, Declined>, Error>;

#[derive(Clone, Debug)]
pub(super) struct Append {
    pub(super) events: Vec<NewEvent>,
    /// One for each event. A repeat has marks of its own.
    pub(super) marks: Vec<Mark>,
    pub(super) condition: Option<Condition>,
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
pub(in crate::simulation) struct Answers {
    pub(super) appends: Vec<Append>,
    pub(super) batches: Batches,
    pub(super) pages: Vec<Page>,
    /// Reads that have further pages, with the bounds of the next one.
    unfinished: Vec<EventRead>,
    /// States that later jobs may save.
    pub(super) folds: Vec<Folded>,
    pub(super) editions: Editions,
    pub(super) copies: Copies,
    /// Whether all damage is repaired.
    pub(in crate::simulation) has_recovered: bool,
    /// Whether there are no faults any more.
    pub(in crate::simulation) must_succeed: bool,
}

fn query(plan: &Plan) -> Query {
    let item = |_| {
        let tags = (0..pick(&[0, 1, 1, 1, 1, 1, 1, 2])).map(|_| any_tag(plan));
        let item = tags.fold(QueryItem::default(), QueryItem::with_tag);
        (0..pick(&[0, 0, 1, 2])).fold(item, |item, _| item.with_type(any_type()))
    };
    (0..pick(&[0, 1, 1, 1, 1, 1, 1, 1, 2, 3]))
        .map(item)
        .collect()
}

fn is_tolerant(condition: &Condition) -> bool {
    let items = condition.fail_if_events_match.items();
    items.iter().any(|item| item.tolerate > 0)
}

/// Lets some items tolerate a few matches.
fn with_tolerances(query: Query) -> Query {
    if !one_in(3) {
        return query;
    }
    let items = query.items().iter().cloned();
    items
        .map(|item| item.tolerating(pick(&[0, 1, 1, 2, 3, 6])))
        .collect()
}

pub(super) fn new_id() -> String {
    format!("e{}", fastrand::u64(..))
}

pub(super) fn new_event(plan: &Plan) -> NewEvent {
    let Terms { event_type, tags } = any_terms(plan);
    let data = if one_in(4) {
        String::new()
    } else {
        new_id() + &"x".repeat(pick(&[0, 30, 300]))
    };
    tags.into_iter()
        .fold(NewEvent::new(event_type, data), NewEvent::with_tag)
}

fn events(plan: &Plan) -> Vec<NewEvent> {
    let has_ids = !one_in(3);
    let event = |_| {
        if has_ids {
            new_event(plan).with_id(new_id())
        } else {
            new_event(plan)
        }
    };
    (0..pick(&[1, 1, 2, 3, 6])).map(event).collect()
}

/// Events that reach one of the limits.
fn large_events(plan: &Plan) -> Vec<NewEvent> {
    let id = new_id();
    let mut event = NewEvent::new(any_type(), "")
        .with_tag(any_tag(plan))
        .with_id(format!("{id:_<512}"));
    match fastrand::u8(..3) {
        0 => vec![(1..100).fold(event, |event, n| event.with_tag(format!("{id}-{n:0480}")))],
        1 => {
            // The headers need the rest of 1 MiB.
            event.data = vec![b'x'; (1 << 20) - 620].into();
            vec![event]
        }
        _ => {
            // With small manifests, two events make a segment.
            let count = if plan.has_small_manifests { 40 } else { 1_000 };
            let others = (1..count).map(|_| NewEvent::new(any_type(), "").with_tag(any_tag(plan)));
            [event].into_iter().chain(others).collect()
        }
    }
}

/// Makes another request of an earlier one, without changing its ids.
fn vary(plan: &Plan, events: &mut Vec<NewEvent>) {
    let at = fastrand::usize(..events.len());
    match fastrand::u8(..4) {
        0 => events[at].event_type = any_type(),
        1 => events[at].tags = vec![any_tag(plan)],
        2 => events[at].data = new_id().into(),
        _ if events.len() < 1_000 && events[0].data.len() < 1_000 => {
            events.push(NewEvent::new("other", "").with_id(new_id()));
        }
        _ => {}
    }
}

/// Enters the events into the ledger, and puts the mark of each into its metadata.
pub(super) fn add_marks(client: &Client, events: &mut [NewEvent]) -> Vec<Mark> {
    let sent_ms = client.host.now_ms();
    let mut marks = Vec::new();
    for event in events {
        let terms = Terms {
            event_type: event.event_type.clone(),
            tags: event.tags.clone(),
        };
        let mark = client.ledger.lock().add(STREAM, terms, 0, sent_ms);
        event.metadata = vec![Header {
            name: ORIGIN.into(),
            value: secret(mark as usize).into(),
        }];
        marks.push(mark);
    }
    marks
}

/// The bounds of the page after this one.
fn after_page(read: EventRead, page: &EventPage) -> EventRead {
    match read.direction {
        Direction::Forwards => read.after(page.next),
        Direction::Backwards => read.before(page.next),
    }
}

impl EventJob {
    /// `tail` is that of the last scan.
    pub(in crate::simulation) async fn run(self, client: &Client, tail: u64) {
        let plan = &*client.plan;
        let calls = EventCalls {
            client,
            target: s2::target(plan, STREAM),
        };
        let feed = cluster::target("$all");
        match self {
            Self::Decide => {
                let query = query(plan);
                let read = EventRead::from(query.clone()).with_max_age(millis(pick(&[0, 0, 500])));
                let Some(last) = calls.read(read).await else {
                    return;
                };
                let history = if one_in(2) { last.history } else { None };
                let condition = Condition::no_match(with_tolerances(query))
                    .after(last.head)
                    .in_history(history);
                calls.append(events(plan), Some(condition)).await;
            }
            Self::Guess => {
                calls
                    .append(events(plan), (!one_in(5)).then(|| calls.guess(tail)))
                    .await;
            }
            Self::Repeat => calls.repeat().await,
            Self::Crowd => calls.crowd(0).await,
            Self::CrowdBesidePlaceholders => calls.crowd(fastrand::usize(1..4)).await,
            Self::CalmCrowd => calls.check_calm_crowd().await,
            Self::Collect => batches::collect(client).await,
            Self::Large => _ = calls.append(large_events(plan), None).await,
            Self::NextPage => calls.read_next_page().await,
            Self::Read => {
                let bound = || one_in(3).then(|| fastrand::u64(..tail + 3));
                let read = EventRead::from(query(plan)).after(bound()).before(bound());
                let read = read.with_max_age(millis(pick(&[0, 0, 0, 300])));
                calls
                    .read(if one_in(3) { read.backwards() } else { read })
                    .await;
            }
            Self::Fold => {
                Box::pin(Folder::new(client).fold()).await;
            }
            Self::FoldAroundErasures => Folder::new(client).fold_around_erasures().await,
            Self::SaveState => Folder::new(client).save_earlier().await,
            Self::Watch => _ = Box::pin(Folder::new(client).watch()).await,
            Self::DropStates => Folder::new(client).drop_states().await,
            Self::AdvanceCopy => Box::pin(Copier::new(client).advance_any()).await,
            Self::AdvanceAllCopies => Box::pin(Copier::new(client).advance_all()).await,
            Self::ChangeRelease(release) => Copier::new(client).change_release(release),
            Self::Index => drop(client.service.events().build_index(&calls.target).await),
            Self::QueryFeed => {
                drop(client.service.events().build_index(&feed).await);
                drop(positions(client, &feed, query(plan)).await);
            }
            Self::CompareWithRecords => {
                compare_with_records(client, &calls.target).await;
                if plan.feed.is_some() && client.service.events().build_index(&feed).await.is_ok() {
                    compare_with_records(client, &feed).await;
                }
            }
        }
    }
}

async fn positions(client: &Client, target: &StreamRef, query: Query) -> Result<Vec<u64>, Error> {
    let mut reader = client
        .service
        .events()
        .open_reader(target, query.into())
        .await?;
    let mut positions = Vec::new();
    loop {
        let page = reader.read_page(1_000).await?;
        positions.extend(page.events.iter().map(|event| event.position));
        if !page.has_more {
            return Ok(positions);
        }
    }
}

async fn compare_with_records(client: &Client, target: &StreamRef) {
    let may_fail = client.ledger.lock().soundness == Soundness::Damaged;
    let mut found = Vec::new();
    for tag in 0..client.plan.tags {
        let query = Query::tag(format!("tag{tag}"));
        found.push((query.clone(), positions(client, target, query).await));
    }
    let records = s2::records(&client.service, target, 0).await;
    for (query, positions) in found {
        let (Ok(positions), Ok(records)) = (&positions, &records) else {
            assert!(
                may_fail,
                "a read fails without faults: {positions:?} {:?}",
                records.as_ref().err()
            );
            continue;
        };
        // Records may have expired since the query.
        let oldest = records.first().map_or(u64::MAX, |record| record.seq_num);
        let positions: Vec<_> = positions
            .iter()
            .copied()
            .filter(|position| *position >= oldest)
            .collect();
        // What a feed shows a second time, as after a restore, is a record but no event.
        let matching = records.iter().filter(|record| {
            let mut names = record.headers.iter().map(|header| &header.name);
            matches(&query, record) && names.all(|name| name != "leat-shown-again")
        });
        let expected: Vec<_> = matching.map(|record| record.seq_num).collect();
        assert_eq!(
            positions, expected,
            "the index of {} is wrong for {query:?}",
            target.name
        );
    }
}

struct EventCalls<'a> {
    client: &'a Client,
    target: StreamRef,
}

impl EventCalls<'_> {
    fn answers<T>(&self, use_them: impl FnOnce(&mut Answers) -> T) -> T {
        use_them(&mut self.client.history.lock().answers)
    }

    fn guess(&self, tail: u64) -> Condition {
        let earlier = self.answers(|answers| {
            answers
                .pages
                .iter()
                .find_map(|it| it.page.as_ref().ok()?.history)
        });
        let positions = [
            fastrand::u64(..=tail),
            tail.saturating_sub(1),
            tail + fastrand::u64(..9),
        ];
        let after = (!one_in(3)).then(|| pick(&positions));
        let history = if one_in(4) { earlier } else { None };
        Condition::no_match(with_tolerances(query(&self.client.plan)))
            .after(after)
            .in_history(history)
    }

    async fn repeat(&self) {
        let earlier = self.answers(|answers| {
            answers
                .appends
                .iter()
                .rev()
                .nth(pick(&[0, 0, 0, 1, 9]))
                .cloned()
        });
        let Some(Append {
            mut events,
            condition,
            ..
        }) = earlier
        else {
            return;
        };
        if one_in(3) {
            vary(&self.client.plan, &mut events);
        }
        self.append(events, if one_in(3) { None } else { condition })
            .await;
    }

    /// Appends an event that has its tag twice, unless more than `tolerated` others with this tag follow a page.
    async fn buy(&self, tag: &str, page: &EventPage, tolerated: u32) -> Option<u64> {
        let event = NewEvent::new(any_type(), "").with_id(new_id());
        let event = event.with_tag(tag).with_tag(tag);
        let item = QueryItem::tag(tag).tolerating(tolerated);
        let condition = Condition::no_match(Query::from(item)).after(page.head);
        self.append(vec![event], Some(condition)).await
    }

    /// The searches of these appends cannot see the others, so only their commits can count them.
    async fn crowd(&self, placeholders: usize) {
        let tag = any_tag(&self.client.plan);
        let Some(page) = self.read(Query::tag(&tag).into()).await else {
            return;
        };
        let buyers = (0..fastrand::u8(2..5)).map(|_| self.buy(&tag, &page, fastrand::u32(..4)));
        tokio::join!(biased; self.import_placeholders(placeholders), join_all(buyers));
    }

    async fn import_placeholders(&self, count: usize) {
        if count == 0 {
            return;
        }
        let terms = Terms {
            event_type: PLACEHOLDER.to_owned(),
            tags: Vec::new(),
        };
        let now_ms = self.client.host.now_ms();
        let add = |_| {
            self.client
                .ledger
                .lock()
                .add(STREAM, terms.clone(), 0, now_ms)
        };
        let batch = Batch {
            records: (0..count).map(add).collect(),
            clauses: Vec::new(),
        };
        Box::pin(s2::call(self.client, STREAM, Request::Append(batch))).await;
    }

    /// A guard that counts too much changes no outcome, but its append is searched again, and so overtaken by the next one.
    async fn check_calm_crowd(&self) {
        let plan = &self.client.plan;
        // Otherwise the searches need requests, which end in any order.
        let has_instant_searches = plan.has_caches && !plan.may_expire(STREAM);
        if !has_instant_searches || !self.answers(|answers| answers.must_succeed) {
            return;
        }
        let tag = any_tag(plan);
        let mut attempts = Vec::new();
        // The cached record of the basin can become too old at any moment, which also takes a request.
        for _ in 0..2 {
            let page = self.read(Query::tag(&tag).into()).await.expect("no faults");
            let buyers = [0, 1, 2, 100].map(|tolerated| self.buy(&tag, &page, tolerated));
            let positions = join_all(buyers).await;
            if positions[0].is_some() && positions.is_sorted() {
                return;
            }
            attempts.push(positions);
        }
        panic!("appends that tolerate all earlier ones were overtaken: {attempts:?}");
    }

    /// Returns the position of the first event, if the append has succeeded.
    async fn append(&self, mut events: Vec<NewEvent>, condition: Option<Condition>) -> Option<u64> {
        let client = self.client;
        if condition.as_ref().is_some_and(is_tolerant) && events[0].id.is_none() {
            if one_in(8) {
                let calls = client.service.events();
                let answer = calls.append_events(&self.target, events, condition).await;
                let is_refused = matches!(answer, Err(Error::Invalid(_)));
                assert!(is_refused, "a tolerant append needs an id: {answer:?}");
                return None;
            }
            events[0].id = Some(new_id());
        }
        let sent_ms = client.host.now_ms();
        let marks = add_marks(client, &mut events);
        client.trace(format_args!("> events from {} on {condition:?}", marks[0]));
        let call = client.begin(
            STREAM,
            Request::Append(Batch {
                records: marks.clone(),
                clauses: Vec::new(),
            }),
        );
        let append = Append {
            events: events.clone(),
            marks,
            condition: condition.clone(),
            sent_ms,
            answer: None,
        };
        let index = self.answers(|answers| answers.appends.len());
        self.answers(|answers| answers.appends.push(append));
        let answer = client
            .service
            .events()
            .append_events(&self.target, events, condition)
            .await;
        let response = match &answer {
            Ok(Ok(Appended {
                last,
                is_repeat: false,
                ..
            })) => Response::Done(Status::tail(last + 1)),
            Ok(other) => Response::Failed(format!("{other:?}")),
            Err(error) => error.clone().into(),
        };
        client.end(call, response);
        let first = match &answer {
            Ok(Ok(appended)) => Some(appended.first),
            _ => None,
        };
        self.answers(|answers| {
            assert!(
                answer.is_ok() || !answers.must_succeed,
                "an append fails without faults: {answer:?}"
            );
            answers.appends[index].answer = Some((client.host.now_ms(), answer));
        });
        first
    }

    /// Reads all pages, and returns the last one.
    async fn read(&self, mut read: EventRead) -> Option<EventPage> {
        let sent_ms = self.client.host.now_ms();
        let limit = pick(&[1, 3, 1_000, 1_000]);
        let mut reader = self
            .client
            .service
            .events()
            .open_reader(&self.target, read.clone())
            .await;
        loop {
            let page = self.page(&mut reader, &read, sent_ms, limit).await?;
            if !page.has_more {
                return Some(page);
            }
            read = after_page(read, &page);
        }
    }

    /// Reads one page with a new request, as a client of the HTTP API does. This process may know less than that of the page before.
    async fn read_next_page(&self) {
        let read = self
            .answers(|answers| answers.unfinished.pop())
            .unwrap_or_else(|| {
                let read = EventRead::from(query(&self.client.plan));
                if one_in(2) { read.backwards() } else { read }
            });
        let read = read.with_max_age(millis(pick(&[0, 60_000, 60_000])));
        let sent_ms = self.client.host.now_ms();
        let mut reader = self
            .client
            .service
            .events()
            .open_reader(&self.target, read.clone())
            .await;
        let Some(page) = self.page(&mut reader, &read, sent_ms, pick(&[1, 2])).await else {
            return;
        };
        if page.has_more && !one_in(3) {
            let history = if one_in(2) { page.history } else { None };
            self.answers(|answers| {
                answers
                    .unfinished
                    .push(after_page(read, &page).in_history(history));
            });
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
            Ok(reader) => reader.read_page(limit).await,
            Err(error) => Err(error.clone()),
        };
        let received_ms = self.client.host.now_ms();
        let positions = |page: &EventPage| {
            page.events
                .iter()
                .map(|event| event.position)
                .collect::<Vec<_>>()
        };
        let shown = page.as_ref().map(|page| (positions(page), page.head));
        self.client.trace(format_args!("< {read:?}: {shown:?}"));
        self.answers(|answers| {
            let is_answered = matches!(page, Ok(_) | Err(Error::Invalid(_) | Error::OtherHistory));
            assert!(
                is_answered || !answers.must_succeed,
                "a read fails without faults: {page:?}"
            );
            answers.pages.push(Page {
                read: read.clone(),
                sent_ms,
                received_ms,
                page: page.clone(),
            });
        });
        let page = page.ok()?;
        assert!(
            page.events.len() <= limit,
            "a page has more events than its limit"
        );
        Some(page)
    }
}
