//! A client that follows a stream, and resumes by the rules of an official client or of `EventSource`.
//!
//! A wrong position does harm only if the connection ends right after it, which chance seldom brings about. So the
//! follower checks each position when it arrives.

use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::support::client::{Call, Client, Event, Events};
use crate::support::frames::{self, Frame, Session, TERMINAL};

/// Whose rules a follower keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// An SDK of S2 with a session. It resumes after the last record, or at the tail of the last heartbeat.
    Session,
    /// The TypeScript SDK of S2 with server-sent events. It resumes in the same way.
    Fetch,
    /// A browser that reads records. It repeats its URL with the last id.
    RecordsPage,
    /// A browser that reads events.
    EventsPage,
    /// The TypeScript client of Durable Streams. It resumes at the offset of the last `control` event.
    DurableClient,
    /// A browser that reads a Durable Stream.
    DurablePage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    At(u64),
    /// Reads of events have no such start.
    Tail,
}

/// What the client makes of its last step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Continues,
    Reconnects,
    /// The client takes its read for complete.
    Done,
}

enum Body {
    Frames(Session),
    Events(Events),
}

pub(crate) struct Follower {
    kind: Kind,
    stream: String,
    start: Start,
    /// Seconds without a record after which a read of records or events is complete.
    pub(crate) wait: Option<u64>,
    /// The position of the next record, once it is known.
    pub(crate) next: Option<u64>,
    /// The content of all records so far.
    texts: Vec<String>,
    last_id: Option<String>,
    /// A `data` event of a Durable Stream, which the official client keeps until its `control` event.
    data: String,
    body: Option<Body>,
    connected_at: Instant,
    /// Responses in a row that have ended within a second.
    short_responses: usize,
}

impl Follower {
    pub(crate) fn new(kind: Kind, stream: &str, start: Start) -> Self {
        Self {
            kind,
            stream: stream.to_owned(),
            start,
            wait: None,
            next: match start {
                Start::At(next) => Some(next),
                Start::Tail => None,
            },
            texts: Vec::new(),
            last_id: None,
            data: String::new(),
            body: None,
            connected_at: Instant::now(),
            short_responses: 0,
        }
    }

    /// Connects through this client, or reads one event. The future may be dropped at any time.
    pub(crate) async fn step(&mut self, client: &Client) -> Step {
        let step = match &mut self.body {
            None => self.connect(client).await,
            Some(Body::Frames(session)) => session.try_next().await.map(|it| self.take_frame(it)),
            Some(Body::Events(events)) => events.try_next().await.map(|it| self.take_event(it)),
        };
        let step = step.unwrap_or(Step::Reconnects);
        if step != Step::Continues {
            self.disconnect();
        }
        if step == Step::Reconnects {
            sleep(Duration::from_millis(100)).await;
        }
        step
    }

    pub(crate) fn disconnect(&mut self) {
        self.body = None;
        self.data.clear();
    }

    /// Asserts that the follower has got exactly the records of the stream from its start up to its position.
    pub(crate) fn check(&self, stream: &[String]) {
        let end = self.next.unwrap() as usize;
        let expected = &stream[end - self.texts.len()..end];
        assert!(
            self.texts == expected,
            "{:?} has got other records",
            self.kind
        );
    }

    fn is_page(&self) -> bool {
        matches!(
            self.kind,
            Kind::RecordsPage | Kind::EventsPage | Kind::DurablePage
        )
    }

    fn is_durable(&self) -> bool {
        matches!(self.kind, Kind::DurableClient | Kind::DurablePage)
    }

    fn request(&self, client: &Client) -> Call {
        let stream = &self.stream;
        let start = match self.next {
            Some(next) if !self.is_page() => Start::At(next),
            _ => self.start,
        };
        if self.is_durable() {
            let offset = match start {
                Start::At(next) => format!("{next:016x}"),
                Start::Tail => "now".to_owned(),
            };
            let path = format!("/v1/stream/{stream}?live=sse&offset={offset}&max-bytes=8000");
            return client.root("GET", &path);
        }
        let read = match (self.kind, start) {
            (Kind::EventsPage, Start::At(0)) => "events?limit=16".to_owned(),
            (Kind::EventsPage, Start::At(next)) => format!("events?limit=16&after={}", next - 1),
            (_, Start::At(next)) => format!("records?seq_num={next}"),
            (_, Start::Tail) => "records?tail_offset=0".to_owned(),
        };
        let wait = self.wait.map(|secs| format!("&wait={secs}"));
        client.get(&format!(
            "/streams/{stream}/{read}{}",
            wait.unwrap_or_default()
        ))
    }

    async fn connect(&mut self, client: &Client) -> reqwest::Result<Step> {
        self.connected_at = Instant::now();
        let mut call = self.request(client);
        if let Some(id) = &self.last_id {
            call = call.header("last-event-id", id);
        }
        let body = if self.kind == Kind::Session {
            let response = call.header("content-type", "s2s/proto").open().await?;
            match response.status().as_u16() {
                200 => Ok(Body::Frames(frames::opened(response, None))),
                status => Err(status),
            }
        } else {
            let events = call.try_events().await?;
            events.map(Body::Events).map_err(|answer| answer.status)
        };
        match body {
            Ok(body) => self.body = Some(body),
            Err(status) => return Ok(self.retry(status)),
        }
        Ok(Step::Continues)
    }

    fn retry(&self, status: u16) -> Step {
        assert!(
            matches!(status, 429 | 503),
            "{:?} fails for good with {status}",
            self.kind
        );
        Step::Reconnects
    }

    fn take_frame(&mut self, frame: Option<Frame>) -> Step {
        let Some(frame) = frame else {
            return Step::Done;
        };
        if frame.flag & TERMINAL != 0 {
            return self.retry(frame.terminal().0);
        }
        let batch = frame.batch();
        for record in batch.records {
            self.take_record(record.seq_num, str::from_utf8(&record.body).unwrap());
        }
        if let Some(tail) = batch.tail {
            self.check_position("a tail", tail.seq_num);
        }
        Step::Continues
    }

    fn take_event(&mut self, event: Option<Event>) -> Step {
        let Some(event) = event else {
            return self.take_end();
        };
        match event.name.as_str() {
            "batch" | "ping" => self.take_batch(&event.json()),
            "data" if self.is_page() => self.take_messages(&event.data),
            "data" => self.data.push_str(&event.data),
            "control" => {
                let data = std::mem::take(&mut self.data);
                self.take_messages(&data);
                let next = offset(event.json()["streamNextOffset"].as_str().unwrap());
                self.check_position("an offset", next);
            }
            _ => {}
        }
        if self.is_page() {
            self.take_id(&event.id);
        }
        match (event.name.as_str(), event.data.as_str()) {
            ("", "[DONE]") => Step::Done,
            ("error", _) => Step::Reconnects,
            _ => Step::Continues,
        }
    }

    /// What the client makes of a body that just ends.
    fn take_end(&mut self) -> Step {
        if self.connected_at.elapsed() < Duration::from_secs(1) {
            self.short_responses += 1;
        } else {
            self.short_responses = 0;
        }
        match self.kind {
            Kind::Fetch => Step::Done,
            Kind::DurableClient if self.short_responses >= 3 => Step::Done,
            _ => Step::Reconnects,
        }
    }

    fn take_batch(&mut self, batch: &Value) {
        let (list, position, text) = match self.kind {
            Kind::EventsPage => ("events", "position", "data"),
            _ => ("records", "seq_num", "body"),
        };
        for record in batch[list].as_array().into_iter().flatten() {
            self.take_record(
                record[position].as_u64().unwrap(),
                record[text].as_str().unwrap(),
            );
        }
        if let Some(tail) = batch["tail"]["seq_num"].as_u64() {
            self.check_position("a tail", tail);
        }
    }

    /// Each message is one line.
    fn take_messages(&mut self, data: &str) {
        for line in data.lines() {
            self.take_record(self.next.unwrap(), line);
        }
    }

    fn take_record(&mut self, position: u64, text: &str) {
        self.check_position("a record", position);
        self.next = Some(position + 1);
        self.texts.push(text.to_owned());
    }

    fn take_id(&mut self, id: &str) {
        if id.is_empty() {
            let is_safe =
                self.last_id.is_some() || self.start != Start::Tail || self.next.is_none();
            assert!(
                is_safe,
                "{:?} has no id, and would resume at a later tail",
                self.kind
            );
            return;
        }
        let position = id.split([',', ':']).next().unwrap();
        let next = if self.is_durable() {
            offset(position)
        } else {
            u64::try_from(position.parse::<i64>().unwrap() + 1).unwrap()
        };
        self.check_position("an id", next);
        self.last_id = Some(id.to_owned());
    }

    fn check_position(&mut self, what: &str, position: u64) {
        let next = *self.next.get_or_insert(position);
        assert!(
            position == next,
            "{:?} is at {next}, and gets {what} at {position}",
            self.kind
        );
    }
}

fn offset(text: &str) -> u64 {
    u64::from_str_radix(text, 16).unwrap()
}
