//! Live reads of Durable Streams, as server-sent events.
//!
//! ```text
//! id: <offset>:<incarnation>   id: <offset, `:c` at the end>:<incarnation>
//! event: data                  event: control
//! data:<messages>              data:{"streamNextOffset": …, "streamCursor": …, "upToDate": …, "streamClosed": …}
//! ```
//! A `control` event follows every `data` event. Both have an id, so a browser that loses its connection between the two
//! does not receive the `data` again. The server closes the connection after a while. Its last event is a `control`
//! with a greater cursor, with which clients reconnect.
//!
//! The protocol has no error event. A failure ends the body, and the client gets its status when it reconnects, because
//! the first messages are read before the response begins. During an outage of the store, the connection stays open and
//! waits. See `docs/design/followers.md`.

use std::time::Duration;

use axum::response::Response;
use bytes::Bytes;
use http::HeaderValue;
use serde::Serialize;

use crate::api::durable::event_data::{CONTEXT_BYTES, Continuation, EventData};
use crate::api::durable::{error::Result, header_names, position};
use crate::api::http::failure;
use crate::api::http::response::shared_events::{Encoding, EventKey, SHARED_BYTES_MIN};
use crate::api::http::response::streamed::{LiveRead, StreamedBody};
use crate::api::http::response::throttle::Throttle;
use crate::api::http::{error::HttpError, gateway::GatewayLimits, respond::to_json};
use crate::api::outage::{self, COMMENT, DURATION_MIN, OpenOutcome};
use crate::api::state::Api;
use crate::runtime::memory::Share;
use crate::service::durable::{DurableRef, Precondition, ReadFrom, StreamReader};
use crate::service::{DurableError, DurableResult, Service, ServiceError, WaitKind};
use crate::types::{record::SequencedRecord, time::Deadline};

/// Duration of a connection.
const CONNECTION_DURATION: Duration = Duration::from_secs(50);
/// Time without messages after which a comment keeps the connection alive.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// One event takes at most this fraction of a buffered response (one eighth), because messages grow when they are
/// encoded.
const BUFFERED_EVENTS: usize = 8;
/// Reserve for the `control` events that follow a `data` event.
const CONTROL_BYTES: usize = 512;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Control {
    stream_next_offset: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    stream_cursor: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    up_to_date: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    stream_closed: bool,
}

impl Control {
    /// Formats the event without an id.
    fn event(&self) -> String {
        let data = to_json(self);
        format!(
            "event: control\ndata:{}\n\n",
            String::from_utf8_lossy(&data)
        )
    }

    /// Formats the event with an id, which a browser sends as `last-event-id` when it reconnects.
    fn event_with_id(&self, id: &str) -> String {
        format!("id: {id}\n{}", self.event())
    }

    /// The content of an event after which more follows.
    fn at(next: u64, cursor: u64) -> Self {
        Self {
            stream_next_offset: position::offset(next),
            stream_cursor: Some(cursor.to_string()),
            up_to_date: false,
            stream_closed: false,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    First,
    Running,
    /// The response has its last event, and the client must reconnect.
    Interrupted,
    /// The client has got the end of the stream.
    Complete,
}

/// The state of one response with server-sent events.
struct Connection {
    api: Api,
    gateway: Option<GatewayLimits>,
    throttle: Option<Throttle>,
    reader: StreamReader,
    encoder: EventData,
    bytes_max: u64,
    cursor: u64,
    /// The response lasts at least until this time, unless it is complete: see [`DURATION_MIN`].
    may_end_at: Deadline,
    ends_at: Deadline,
    /// Bytes of the `data` events so far, and of their `control` events.
    sent_bytes: u64,
    phase: Phase,
    /// Whether the last read has failed. Its retries are not reported again.
    is_retrying: bool,
    /// The first part of the body, which is made before the response begins.
    first: Option<Bytes>,
    /// The `control` event after a large `data` event.
    control: Option<Bytes>,
}

/// A request for server-sent events.
#[derive(Clone, Debug)]
pub(crate) struct EventsRequest {
    pub(crate) api: Api,
    pub(crate) service: Service,
    pub(crate) gateway: Option<GatewayLimits>,
    pub(crate) throttle: Option<Throttle>,
    /// Memory of the HTTP connection.
    pub(crate) memory: Option<Share>,
    pub(crate) from: ReadFrom,
    pub(crate) condition: Precondition,
    /// Whether the client knows that the stream ends where it reads from.
    pub(crate) has_seen_end: bool,
    pub(crate) bytes_max: u64,
    pub(crate) cursor: u64,
}

impl EventsRequest {
    /// Opens a stream at the start of the request, with the memory of its connection.
    pub(crate) async fn open(&self, stream: &DurableRef) -> DurableResult<StreamReader> {
        let durable = self.service.durable();
        let reader = durable.read(stream, self.from, &self.condition).await?;
        Ok(reader.with_memory(self.memory.as_ref()))
    }

    /// Responds with the events of a stream. Fails if its next messages are damaged or gone.
    pub(crate) async fn respond(self, reader: StreamReader) -> Result<Response> {
        let gateway = self.gateway;
        let mut connection = self.connect(reader)?;
        connection.first = Some(connection.step().await?);
        let is_text = connection.encoder.is_text();
        let mut response = connection.respond_behind(gateway, "text/event-stream");
        if !is_text {
            response.headers_mut().insert(
                header_names::SSE_ENCODING,
                HeaderValue::from_static("base64"),
            );
        }
        Ok(response)
    }

    /// Responds while the object store does not answer, and begins with the events when it does.
    pub(crate) fn respond_in_outage(self, stream: DurableRef) -> Response {
        // Some clients fail if a connection ends without a greater cursor.
        let control = |next| Control::at(next, self.cursor + 1);
        let last: Bytes = match self.from {
            // A browser must repeat its URL, because the start of a feed can be after offset 0.
            ReadFrom::Start => control(0).event().into(),
            ReadFrom::At(next) => {
                let id = position::event_id(next, self.has_seen_end, self.condition.incarnation);
                control(next).event_with_id(&id).into()
            }
            ReadFrom::Tail => COMMENT,
        };
        let api = self.api.clone();
        let gateway = self.gateway;
        let end = last.clone();
        outage::respond(&api, gateway, last, move || {
            let request = self.clone();
            let stream = stream.clone();
            let end = end.clone();
            async move {
                match request.open(&stream).await {
                    Err(error) if error.is_outage() => OpenOutcome::Outage,
                    // Status and headers are already sent. End the body, so that the client reconnects and gets the
                    // error status, or the header that announces base64.
                    Err(error) => {
                        failure::report_durable_error(&error);
                        OpenOutcome::End(end)
                    }
                    Ok(reader) => match request.connect(reader) {
                        Ok(connection) if connection.encoder.is_text() => {
                            OpenOutcome::Body(connection)
                        }
                        _ => OpenOutcome::End(end),
                    },
                }
            }
        })
    }

    fn connect(self, reader: StreamReader) -> Result<Connection> {
        let Self {
            api,
            gateway,
            throttle,
            bytes_max,
            cursor,
            ..
        } = self;
        let body_bytes_max = gateway.and_then(|gateway| gateway.body_bytes_max());
        Ok(Connection {
            api,
            gateway,
            throttle,
            encoder: EventData::new(reader.known_properties()?.content_type),
            reader,
            bytes_max: body_bytes_max.map_or(bytes_max, |body| {
                bytes_max.min((body / BUFFERED_EVENTS) as u64)
            }),
            cursor,
            may_end_at: Deadline::after(DURATION_MIN),
            ends_at: Deadline::after(if body_bytes_max.is_some() {
                DURATION_MIN
            } else {
                CONNECTION_DURATION
            }),
            sent_bytes: 0,
            phase: Phase::First,
            is_retrying: false,
            first: None,
            control: None,
        })
    }
}

impl StreamedBody for Connection {
    /// Returns the next events. A failure ends the body; the client gets the error when it reconnects.
    async fn next(&mut self) -> Option<Bytes> {
        if let Some(part) = self.first.take().or_else(|| self.control.take()) {
            return Some(part);
        }
        match self.phase {
            Phase::First | Phase::Running => match self.step().await {
                Ok(part) => return Some(part),
                Err(error) => tracing::info!(?error, "a live read ended early"),
            },
            Phase::Interrupted => {}
            Phase::Complete => return None,
        }
        tokio::select! {
            () = tokio::time::sleep(self.may_end_at.remaining()) => {}
            // A server has this time when it shuts down, but a function does not.
            () = self.api.end_of_wait(self.gateway), if self.gateway.is_some() => {}
        }
        None
    }
}

impl LiveRead for Connection {
    /// The error is only a comment. The client gets its status when it reconnects.
    fn end_with(self, error: HttpError) -> Option<Bytes> {
        let has_begun = self.first.is_none();
        let control = self.control.filter(|_| has_begun).unwrap_or_default();
        Some(
            [&control[..], b": ", &error.body(), b"\n\n"]
                .concat()
                .into(),
        )
    }
}

impl Connection {
    async fn step(&mut self) -> Result<Bytes> {
        let is_first = self.phase == Phase::First;
        self.phase = Phase::Running;
        if self.reader.is_at_tail() && !is_first {
            let longest = self.ends_at.remaining().min(HEARTBEAT_INTERVAL);
            let has_changed = tokio::select! {
                biased;
                changed = self.reader.wait_for_messages(longest) => changed?,
                () = self.api.end_of_wait(self.gateway) => false,
            };
            if !has_changed && !self.is_over() {
                return Ok(Bytes::from_static(b": heartbeat\n\n"));
            }
        }
        if !is_first && self.is_over() && self.reader.is_at_tail() {
            return self.last_at_tail().await;
        }
        let from = self.reader.next();
        let messages = tokio::select! {
            biased;
            messages = next_messages(&mut self.reader, &mut self.encoder, self.bytes_max) => messages,
            () = self.api.end_of_wait(self.gateway) => {
                self.reader.return_to(from);
                return self.last();
            }
        };
        let obstacle = messages.as_ref().err().filter(|error| is_passing(error));
        if let Some(error) = obstacle
            && !self.is_retrying
        {
            failure::report_durable_error(error);
        }
        self.is_retrying = obstacle.is_some();
        let messages = match messages {
            Err(error) if is_passing(&error) && !self.is_over() => {
                tracing::info!(%error, "a live read waits for the object store, or for memory");
                outage::pause(&self.api, self.gateway).await;
                return Ok(COMMENT);
            }
            Err(error) if is_passing(&error) => return self.last(),
            messages => messages?,
        };
        let data = self.data(&messages)?;
        if !self.try_admit(&data) {
            self.reader.return_to(from);
            return self.last();
        }
        for message in &messages {
            self.encoder.advance(&message.body);
        }
        if self.is_over() && !self.reader.is_at_tail() {
            self.phase = Phase::Interrupted;
            self.cursor += 1;
        }
        if data.is_empty() {
            return self.control_event();
        }
        let control = self.control_after_data()?;
        self.sent_bytes += (data.len() + control.len()) as u64;
        if data.len() < SHARED_BYTES_MIN || self.buffering_gateway().is_some() {
            return Ok([data, control].concat().into());
        }
        self.control = Some(control);
        Ok(data)
    }

    fn buffering_gateway(&self) -> Option<GatewayLimits> {
        self.gateway
            .filter(|gateway| gateway.buffered_bytes_max.is_some())
    }

    /// Admits a `data` event if this response has room and time for it. No other response has more of either for its first event.
    fn try_admit(&mut self, data: &[u8]) -> bool {
        if let (Some(throttle), Some(gateway)) = (&mut self.throttle, &self.gateway) {
            return throttle.admit(data.len() + CONTROL_BYTES, gateway).is_ok();
        }
        let bytes = self.sent_bytes + data.len() as u64;
        let fits = |gateway: GatewayLimits| bytes <= gateway.binary_bytes_max();
        self.sent_bytes == 0 || self.buffering_gateway().is_none_or(fits)
    }

    /// The `data` event. If it is large, all clients that read it at the same time share its memory.
    fn data(&mut self, messages: &[SequencedRecord]) -> Result<Bytes> {
        let next = self.reader.next();
        let is_end = self.is_at_end()?;
        let then = if is_end {
            Continuation::End
        } else {
            Continuation::More
        };
        let id = self.open_id();
        let encode = || Bytes::from(self.encoder.event(&id, messages, then));
        let held = self
            .reader
            .take_held()
            .filter(|held| held.bytes() >= SHARED_BYTES_MIN);
        let (Some(held), Some(first)) = (held, messages.first()) else {
            return Ok(encode());
        };
        if self.reader.is_filtered() {
            return Ok(held.keep(encode()));
        }
        let key = EventKey {
            incarnation: self.reader.incarnation(),
            epoch: self.reader.collection_epoch(),
            records: (first.seq_num, next),
            count: messages.len(),
            tail: None,
            encoding: Encoding::DurableEvent {
                context_bytes: self.encoder.unfinished().len(),
                is_end,
            },
        };
        Ok(self.api.events.get_or_encode(key, held, encode))
    }

    fn is_at_end(&self) -> Result<bool> {
        Ok(self.reader.is_at_tail() && self.reader.known_properties()?.is_closed)
    }

    fn is_over(&self) -> bool {
        let is_drained = *self.api.options.draining.borrow();
        self.ends_at.has_passed()
            || is_drained
            || self
                .gateway
                .is_some_and(|gateway| gateway.wait_deadline.has_passed())
    }

    /// Returns the last event after a wait. It says that the client is up to date only if the store confirms that.
    async fn last_at_tail(&mut self) -> Result<Bytes> {
        // A failed check is no error here, so it gets the tolerance of the shortest wait.
        let check = self.reader.confirm_tail(WaitKind::CutShort(Duration::ZERO));
        let checked = tokio::time::timeout(outage::LAST_CHECK_TIMEOUT, check).await;
        if matches!(checked, Ok(Ok(()))) {
            return self.last();
        }
        self.interrupt();
        Ok(self.bare_control_event().into())
    }

    /// Returns the last event of the connection.
    fn last(&mut self) -> Result<Bytes> {
        self.interrupt();
        self.control_event()
    }

    fn interrupt(&mut self) {
        self.phase = Phase::Interrupted;
        self.cursor = position::cursor(
            self.api.options.clock.local_ms(),
            Some(&self.cursor.to_string()),
        );
    }

    /// A `control` event that has only the offset and the cursor.
    fn bare_control_event(&self) -> String {
        Control::at(self.reader.next(), self.cursor).event_with_id(&self.open_id())
    }

    /// The id for the position of the reader, without the mark for the end of the stream.
    fn open_id(&self) -> String {
        position::event_id(self.reader.next(), false, Some(self.reader.incarnation()))
    }

    /// The `control` event that follows a `data` event. The end of the stream gets a second one: the TypeScript client
    /// reads one event ahead, and drops the text of that event if it also has the end.
    fn control_after_data(&mut self) -> Result<Bytes> {
        let last = self.control_event()?;
        if self.phase != Phase::Complete {
            return Ok(last);
        }
        let open = self.bare_control_event();
        Ok([open.as_bytes(), &last].concat().into())
    }

    /// The `control` event for the position of the reader. At the end of a closed stream, it ends the connection.
    fn control_event(&mut self) -> Result<Bytes> {
        let is_at_tail = self.reader.is_at_tail();
        let is_end = self.is_at_end()?;
        if is_end {
            self.phase = Phase::Complete;
        }
        let control = Control {
            stream_next_offset: position::offset(self.reader.next()),
            stream_cursor: (!is_end).then(|| self.cursor.to_string()),
            up_to_date: is_at_tail,
            stream_closed: is_end,
        };
        let id = position::event_id(self.reader.next(), is_end, Some(self.reader.incarnation()));
        Ok(control.event_with_id(&id).into())
    }
}

/// Whether a read can succeed later, so that a follower should wait.
fn is_passing(error: &DurableError) -> bool {
    error.is_outage() || matches!(error, DurableError::Other(ServiceError::RateLimited(_)))
}

/// Reads the next messages. If a connection begins within a character or a line end, the encoder gets the bytes before it.
async fn next_messages(
    reader: &mut StreamReader,
    encoder: &mut EventData,
    bytes_max: u64,
) -> DurableResult<Vec<SequencedRecord>> {
    let from = reader.next();
    let messages = reader.read_messages(bytes_max).await?;
    if !encoder.needs_context(&messages) {
        return Ok(messages);
    }
    // A reader has memory for only one batch. So drop this one, read the preceding bytes, and read it again.
    drop(messages);
    reader.return_to(from);
    encoder.advance(&reader.preceding_bytes(CONTEXT_BYTES).await?);
    reader.read_messages(bytes_max).await
}
