//! One read of events over HTTP, page by page, which can wait for more.
//!
//! Each request carries the position and the history of the previous page. So any server can continue the read, and
//! declines if the stream was restored or trimmed meanwhile. The position advances only when a page is returned, so the
//! futures of a reader may be dropped at any time.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crate::client::connection::ATTEMPT_TIMEOUT;
use crate::client::failure::Failure;
use crate::client::request::{Request, parameter, place_query};
use crate::client::stream::RemoteStream;
use crate::client::wait::GATEWAY_TIMEOUT_MIN;
use crate::client::wire::Page;
use crate::types::error::Invalid;
use crate::types::event::{Declined, Direction, EventPage, EventRead};
use crate::types::limits::BATCH_RECORDS_MAX;
use crate::types::state::StateName;
use crate::types::time::monotonic;

/// The time for asking where a stream ends, which a read can do without.
const LAST_POSITION_TIMEOUT: Duration = Duration::from_secs(5);

/// A basin that creates streams on append shows a missing stream as empty, so a tenant would not notice.
const NO_FEED_FOR_TENANT: &str = "this token puts a prefix before the names of streams (`auto_prefix_streams`), so `$all` is \
    not the feed, but a stream that does not exist: keep the events of a tenant in one stream, or read the feed with a token \
    for all streams";

/// The counterpart of the service's reader.
#[derive(Debug)]
pub struct RemoteReader {
    pub(crate) stream: Arc<RemoteStream>,
    /// The read, with the bounds of its next page.
    read: EventRead,
    /// The limit of the last page, which a long poll uses, too.
    limit: usize,
    /// The next page, if a long poll has brought it.
    polled: Option<EventPage>,
    /// Whether the last page has shown a stream that has never had an event.
    was_empty: bool,
}

impl RemoteReader {
    pub(crate) fn new(stream: Arc<RemoteStream>, read: EventRead) -> Result<Self, Invalid> {
        read.query.check()?;
        Ok(Self {
            stream,
            read,
            limit: BATCH_RECORDS_MAX,
            polled: None,
            was_empty: false,
        })
    }

    /// The next page. The inner error says why the read cannot continue without a gap.
    pub(crate) async fn next_page(
        &mut self,
        limit: usize,
    ) -> Result<Result<EventPage, Declined>, Failure> {
        self.limit = limit;
        let page = match self.polled.take() {
            Some(page) => page,
            None => match self.fetch(limit).await? {
                Ok(page) => page,
                Err(declined) => return Ok(Err(declined)),
            },
        };
        self.stream.warn_of_uncollected(&page);
        // A read without `after` begins at the oldest event, so the server does not notice this gap.
        if self.was_empty && page.oldest > 0 {
            return Ok(Err(Declined::EventsGone {
                oldest: page.oldest,
            }));
        }
        self.was_empty = page.head.is_none() && page.oldest == 0;
        self.read.state = None;
        self.read.history = page.history;
        match self.read.direction {
            Direction::Forwards => self.read.after = page.next,
            Direction::Backwards => self.read.before = page.next,
        }
        Ok(Ok(page))
    }

    /// Waits with one long poll for matching events, or for erasures if the read has `since`.
    ///
    /// A gateway that cuts off the wait looks like an outage. So that failure does not count, and the next page tells the
    /// two apart.
    pub(crate) async fn wait(&mut self) -> Result<(), Failure> {
        let wait_secs = self.stream.wait_limit.lock().secs();
        if let Some(wait_secs) = wait_secs {
            let timeout = ATTEMPT_TIMEOUT + Duration::from_secs(wait_secs);
            let request = self
                .request(&self.read, Some(self.limit), Some(wait_secs))
                .with_timeout(timeout);
            let began = monotonic();
            match self.stream.connection.send_once::<Page>(&request).await {
                Ok(response) => self.polled = Some(response.body.0),
                Err(failure) if failure.is_temporary() => {
                    let waited = monotonic().saturating_duration_since(began);
                    if failure.code().is_empty() && waited >= GATEWAY_TIMEOUT_MIN {
                        self.stream.wait_limit.lock().note_cut(waited);
                    }
                }
                Err(mut failure) => {
                    failure.is_indefinite = false;
                    return Err(failure);
                }
            }
        }
        if self
            .polled
            .as_ref()
            .is_none_or(|page| page.events.is_empty())
        {
            let pause = self.stream.wait_limit.lock().idle_pause();
            tokio::time::sleep(pause).await;
        }
        Ok(())
    }

    /// Asks for the last position of the stream; `None` if the stream is empty, or has another history by now.
    ///
    /// A temporary failure also gives `None`, because a feed responds only after it has collected its whole backlog.
    pub(crate) async fn last_position(&self) -> Result<Option<u64>, Failure> {
        let read = EventRead::default()
            .backwards()
            .in_history(self.read.history);
        let request = self
            .request(&read, Some(1), None)
            .with_timeout(LAST_POSITION_TIMEOUT);
        match self.stream.connection.send_once::<Page>(&request).await {
            Ok(response) => Ok(response.body.0.head),
            Err(failure) if failure.is_temporary() || failure.declined().is_some() => Ok(None),
            Err(mut failure) => {
                failure.is_indefinite = false;
                Err(failure)
            }
        }
    }

    /// Ends a forward read at the present end of the stream, if that is known.
    pub(crate) async fn exclude_later_events(&mut self) -> Result<(), Failure> {
        if self.read.direction == Direction::Forwards
            && let Some(last) = self.last_position().await?
        {
            let before = self.read.before.unwrap_or(u64::MAX);
            self.read.before = Some(before.min(last.saturating_add(1)));
        }
        Ok(())
    }

    /// Lets the next pages cover this range of positions.
    pub(crate) fn move_to(&mut self, range: Range<u64>) {
        self.polled = None;
        self.read.after = range.start.checked_sub(1);
        self.read.before = Some(range.end);
    }

    /// Whether no event can follow the last page, because the read has reached its bound or goes backwards.
    pub(crate) fn has_reached_bound(&self) -> bool {
        let next = self.read.first_position();
        self.read.direction == Direction::Backwards
            || self.read.before.is_some_and(|before| next >= before)
    }

    async fn fetch(&self, limit: usize) -> Result<Result<EventPage, Declined>, Failure> {
        let read = &self.read;
        // With a limit, but without a history or a wait, the server would accept a position beyond the end. A read
        // with a time cannot wait, so it leaves out the limit.
        let request = if read.after.is_none() || read.history.is_some() {
            self.request(read, Some(limit), None)
        } else if read.time_bound().is_some() {
            self.request(read, None, None)
        } else {
            self.request(read, Some(limit), Some(0))
        };
        match self.stream.fetch_response::<Page>(request).await {
            Ok(page) if page.is_for_tenant() && self.stream.is_missing_feed(&page.body.0) => {
                Err(Invalid(NO_FEED_FOR_TENANT.to_owned()).into())
            }
            Ok(page) => Ok(Ok(page.body.0)),
            Err(failure) => match failure.declined() {
                Some(declined) => Ok(Err(declined)),
                None => Err(failure),
            },
        }
    }

    fn request(&self, read: &EventRead, limit: Option<usize>, wait_secs: Option<u64>) -> Request {
        let is_backwards = read.direction == Direction::Backwards;
        let mut parameters = [
            parameter("limit", limit),
            parameter("after", read.after),
            parameter("before", read.before),
            parameter("from_time", read.from_time),
            parameter("until", read.until),
            parameter("history", read.history),
            parameter("backwards", is_backwards.then_some(true)),
            parameter("state", read.state.as_ref().map(StateName::as_str)),
            parameter("since", read.since),
            parameter("wait", wait_secs),
        ]
        .concat();
        let (route, json) = place_query(&read.query, &mut parameters);
        Request::new(self.stream.path(route) + parameters.as_str(), json)
    }
}
