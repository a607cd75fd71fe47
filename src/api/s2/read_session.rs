//! Read sessions: streamed responses of server-sent events or session frames.
//!
//! Clients treat the end of the body (for events, `[DONE]`) as the end of the read. If a response has to end earlier, it
//! ends with an `error` event or a terminal frame, and the client reconnects and continues. A buffered response, behind
//! a gateway that does not stream, ends this way when it has records and reaches the tail.

use std::{panic::AssertUnwindSafe, pin::Pin, sync::Arc, time::Duration};

use axum::response::Response;
use bytes::Bytes;
use futures::{FutureExt, Stream, StreamExt, stream};
use http::StatusCode;

use crate::api::http::gateway::{GatewayLimits, json_string_bytes};
use crate::api::http::response::shared_events::{
    Encoding, EventKey, SHARED_BYTES_MIN, SharedEvents,
};
use crate::api::http::response::streamed::{LiveRead, StreamedBody};
use crate::api::http::response::throttle::Throttle;
use crate::api::http::{compression::Coding, error::HttpError};
use crate::api::outage::{self, OpenOutcome};
use crate::api::s2::respond::SESSION;
use crate::api::s2::wire::sse::{EventId, EventWriter};
use crate::api::s2::wire::{Format, frame, proto};
use crate::api::state::Api;
use crate::api::v1::early_end::{Content, EarlyEnd};
use crate::api::v1::error::{Error, Result};
use crate::api::v1::sse_end;
use crate::runtime::memory::{Held, Share};
use crate::service::s2::{ReadEvent, ReadSession, StreamRef};
use crate::service::{Notice, Service, ServiceError, ServiceResult};
use crate::types::id::Incarnation;
use crate::types::record::{
    BeyondTail, ReadBatch, ReadLimits, ReadRequest, SequencedRecord, StreamPosition,
};
use crate::types::time::Clock;

/// The events of a read, each with the memory that it takes and the collection epoch of its version.
type ReadEvents = Pin<Box<dyn Stream<Item = (ServiceResult<ReadEvent>, Option<Held>, u64)> + Send>>;

/// A request for server-sent events.
#[derive(Clone, Debug)]
pub(crate) struct EventsRequest {
    pub(crate) api: Api,
    pub(crate) service: Service,
    pub(crate) gateway: Option<GatewayLimits>,
    pub(crate) throttle: Option<Throttle>,
    /// Memory of the HTTP connection.
    pub(crate) memory: Option<Share>,
    pub(crate) format: Format,
    pub(crate) resumed: Option<EventId>,
    pub(crate) max_age: Duration,
}

impl EventsRequest {
    /// Reads a stream and responds with its events.
    pub(crate) async fn respond(self, stream: &StreamRef, read: ReadRequest) -> Result<Response> {
        match self.open(stream, read, self.max_age).await {
            Ok(session) => Ok(self
                .body(session, Ending::of(&read))
                .respond_behind(self.gateway, "text/event-stream")),
            Err(error) if error.is_outage() => {
                Ok(self.respond_in_outage(error, stream.clone(), read))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Opens the read. Fails if it resumes at a sequence number of another history, where it would skip records.
    async fn open(
        &self,
        stream: &StreamRef,
        read: ReadRequest,
        max_age: Duration,
    ) -> ServiceResult<ReadSession> {
        let records = self.service.records();
        let Some(history) = self.resumed.and_then(|id| id.history) else {
            return records.read_session_within(stream, read, max_age).await;
        };
        // A cached version could be older than the history that the client has seen.
        let session = records.read_session(stream, read).await?;
        if session.history() != history {
            return Err(ServiceError::OtherHistory);
        }
        Ok(session)
    }

    /// Responds while the object store does not answer, and begins with the events when it does.
    fn respond_in_outage(
        self,
        error: ServiceError,
        stream: StreamRef,
        read: ReadRequest,
    ) -> Response {
        let api = self.api.clone();
        let gateway = self.gateway;
        let ending = Ending::of(&read);
        outage::respond(&api, gateway, ending.event(&error.into()), move || {
            let request = self.clone();
            let stream = stream.clone();
            async move {
                match request.open(&stream, read, Duration::ZERO).await {
                    Ok(session) => OpenOutcome::Body(request.body(session, ending)),
                    Err(error) if error.is_outage() => OpenOutcome::Outage,
                    Err(error) => OpenOutcome::End(ending.event(&error.into())),
                }
            }
        })
    }

    fn body(&self, session: ReadSession, ending: Ending) -> Frames {
        let events = EventWriter::new(self.format, session.history(), self.resumed)
            .with_relative_start(session.relative_start());
        let writer = Writer::Events(events, ending);
        Frames::new(
            &self.api,
            self.gateway,
            self.throttle,
            session.with_memory(self.memory.as_ref()),
            writer,
        )
    }
}

/// Responds with session frames.
pub(crate) fn frames(
    api: &Api,
    gateway: Option<GatewayLimits>,
    throttle: Option<Throttle>,
    session: ReadSession,
    coding: Option<Coding>,
) -> Response {
    Frames::new(api, gateway, throttle, session, Writer::Frames(coding))
        .respond_behind(gateway, SESSION)
}

/// How server-sent events end if the client only has to reconnect: at a shutdown, a limit of a gateway or an outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    /// With [`sse_end::error`], as after any other failure.
    Error,
    /// With [`sse_end::interruption`].
    Interruption,
}

impl Ending {
    /// LiveStore follows a stream with `clamp` and without an end. A read that has an end needs a visible error, or its
    /// client could take it for complete. Reads without `clamp` keep the data of the event, which clients may parse.
    fn of(read: &ReadRequest) -> Self {
        let is_endless = read.limits == ReadLimits::default() && read.wait_secs.is_none();
        if is_endless && read.beyond_tail == BeyondTail::Clamp {
            Self::Interruption
        } else {
            Self::Error
        }
    }

    fn event(self, error: &Error) -> Bytes {
        if self == Self::Interruption && error.status() == StatusCode::SERVICE_UNAVAILABLE {
            sse_end::interruption(error)
        } else {
            sse_end::error(error)
        }
    }
}

/// Encoder for the body.
#[derive(Clone, Copy)]
enum Writer {
    Events(EventWriter, Ending),
    Frames(Option<Coding>),
}

impl Writer {
    /// The part of a batch that only this client gets.
    fn begin(&mut self, batch: &ReadBatch, counted: &[SequencedRecord]) -> Bytes {
        match self {
            Self::Events(events, _) => events.begin(batch, counted),
            Self::Frames(_) => Bytes::new(),
        }
    }

    /// The rest of the batch, which all clients with this encoding get.
    fn data(&self, batch: &ReadBatch) -> Bytes {
        match self {
            Self::Events(events, _) => events.data(batch),
            Self::Frames(coding) => {
                frame::encode_with(*coding, |out| proto::encode_batch_into(batch, out))
            }
        }
    }

    fn encoding(&self) -> Encoding {
        match self {
            Self::Events(events, _) if events.format() == Format::Base64 => Encoding::Base64Event,
            Self::Events(..) => Encoding::Event,
            Self::Frames(None) => Encoding::Frame,
            Self::Frames(Some(Coding::Gzip)) => Encoding::GzipFrame,
            Self::Frames(Some(Coding::Zstd)) => Encoding::ZstdFrame,
        }
    }

    fn heartbeat(&mut self, now_ms: u64, tail: StreamPosition) -> Bytes {
        match self {
            Self::Events(events, _) => events.tell_start(EventWriter::ping(now_ms, tail)),
            Self::Frames(_) => {
                let empty = ReadBatch {
                    records: Vec::new(),
                    tail: Some(tail),
                };
                frame::encode_with(None, |out| proto::encode_batch_into(&empty, out))
            }
        }
    }

    fn error(&mut self, error: &Error) -> Bytes {
        match self {
            Self::Events(events, ending) => events.tell_start(ending.event(error)),
            Self::Frames(_) => frame::encode_terminal(error),
        }
    }

    /// Size of a frame in a buffered response, which contains it as a JSON string or as base64.
    fn buffered_bytes(&self, frame: &[u8]) -> usize {
        match self {
            Self::Events(..) => json_string_bytes(frame),
            Self::Frames(_) => (frame.len() + 2) * 4 / 3,
        }
    }

    /// The event that marks a finished read. Frames have none; the end of the body is enough.
    fn done(&self) -> Option<Bytes> {
        match self {
            Self::Events(..) => Some(sse_end::done()),
            Self::Frames(_) => None,
        }
    }
}

/// The body as a stream of frames with one event each.
struct Frames {
    events: ReadEvents,
    writer: Writer,
    /// Large events of all followers. `None` if the follower has its own key or filter.
    shared: Option<Arc<SharedEvents>>,
    incarnation: Incarnation,
    is_filtered: bool,
    /// Rest of the last event.
    rest: Option<Bytes>,
    end: EarlyEnd,
    clock: Clock,
    is_over: bool,
}

impl StreamedBody for Frames {
    async fn next(&mut self) -> Option<Bytes> {
        if let Some(rest) = self.rest.take() {
            return Some(rest);
        }
        if self.is_over {
            return None;
        }
        let next = AssertUnwindSafe(self.next_frame()).catch_unwind().await;
        next.unwrap_or_else(|payload| Some(self.fail(&HttpError::panicked(&*payload).into())))
    }
}

impl LiveRead for Frames {
    fn end_with(mut self, error: HttpError) -> Option<Bytes> {
        if self.is_over {
            return None;
        }
        let rest = self.rest.take().unwrap_or_default();
        Some([rest, self.fail(&error.into())].concat().into())
    }
}

impl Frames {
    fn new(
        api: &Api,
        gateway: Option<GatewayLimits>,
        throttle: Option<Throttle>,
        session: ReadSession,
        writer: Writer,
    ) -> Self {
        let batch_bytes_max = gateway.and_then(|gateway| match &writer {
            Writer::Events(..) => gateway.json_batch_bytes_max(),
            Writer::Frames(_) => gateway.proto_batch_bytes_max(),
        });
        let session = match batch_bytes_max {
            Some(bytes_max) => session.in_batches_of(bytes_max),
            None => session,
        };
        let incarnation = session.incarnation();
        let is_encrypted = session.is_encrypted();
        let is_filtered = session.is_filtered();
        let events = stream::unfold(session, |mut session| async move {
            let event = session.next_event().await?;
            Some((
                (event, session.take_held(), session.collection_epoch()),
                session,
            ))
        });
        Self {
            events: events.boxed(),
            writer,
            shared: (!is_encrypted && !is_filtered).then(|| api.events.clone()),
            is_filtered,
            incarnation,
            rest: None,
            end: EarlyEnd::new(api, gateway, throttle),
            clock: api.options.clock.clone(),
            is_over: false,
        }
    }

    async fn next_frame(&mut self) -> Option<Bytes> {
        let next = match self.end.wait_for(self.events.next()).await {
            Ok(next) => next,
            Err(end) => return Some(self.fail(&end.into())),
        };
        let writer_before = self.writer;
        let (frame, has_records, is_at_tail) = match next {
            Some((Ok(ReadEvent::Batch(batch)), held, epoch)) => {
                let is_at_tail = batch.tail.is_some();
                (self.batch(&batch, held, epoch), true, is_at_tail)
            }
            Some((Ok(ReadEvent::Heartbeat(tail)), ..)) => (
                self.writer.heartbeat(self.clock.now_ms(), tail),
                false,
                true,
            ),
            Some((Err(error), ..)) => return Some(self.fail(&error.into())),
            None => {
                self.is_over = true;
                return self.writer.done();
            }
        };
        match self.end.add(
            Content {
                has_records,
                is_at_tail,
            },
            frame.len() + self.rest.as_ref().map_or(0, Bytes::len),
            || self.writer.buffered_bytes(&frame),
        ) {
            Ok(()) => Some(frame),
            Err(end) => {
                // The client does not get the frame, and so not its id either.
                self.writer = writer_before;
                self.rest = None;
                Some(self.fail(&end.into()))
            }
        }
    }

    /// Encodes a batch. If it is large, all clients that read it at the same time share its memory.
    fn batch(&mut self, batch: &ReadBatch, held: Option<Held>, epoch: u64) -> Bytes {
        let counted = if self.is_filtered {
            Notice::strip(&batch.records)
        } else {
            &batch.records
        };
        let begin = self.writer.begin(batch, counted);
        let (Some(held), Some(first), Some(last)) = (
            held.filter(|held| held.bytes() >= SHARED_BYTES_MIN && self.end.buffer.is_none()),
            batch.records.first(),
            batch.records.last(),
        ) else {
            return [begin, self.writer.data(batch)].concat().into();
        };
        let Some(shared) = &self.shared else {
            return held.keep([begin, self.writer.data(batch)].concat().into());
        };
        let key = EventKey {
            incarnation: self.incarnation,
            epoch,
            records: (first.seq_num, last.seq_num + 1),
            count: batch.records.len(),
            tail: batch.tail.map(|tail| tail.seq_num),
            encoding: self.writer.encoding(),
        };
        let data = shared.get_or_encode(key, held, || self.writer.data(batch));
        if begin.is_empty() {
            return data;
        }
        self.rest = Some(data);
        begin
    }

    fn fail(&mut self, error: &Error) -> Bytes {
        self.is_over = true;
        // Cancel an unfinished read now, because the client may never take this last frame.
        self.events = stream::empty().boxed();
        self.writer.error(error)
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::watch;

    use super::*;
    use crate::api::v1::early_end::Buffer;
    use crate::types::{event::History, time::Deadline};

    fn running(
        events: futures::stream::BoxStream<'static, ServiceResult<ReadEvent>>,
    ) -> (watch::Sender<bool>, Frames) {
        let (sender, draining) = watch::channel(false);
        let frames = Frames {
            events: events.map(|event| (event, None, 0)).boxed(),
            writer: Writer::Events(
                EventWriter::new(Format::Raw, History(7), None),
                Ending::Error,
            ),
            shared: None,
            is_filtered: false,
            incarnation: Incarnation::fresh(),
            rest: None,
            end: EarlyEnd {
                draining,
                gateway: None,
                throttle: None,
                buffer: None,
            },
            clock: Clock::manual(99),
            is_over: false,
        };
        (sender, frames)
    }

    fn batch(seq_num: u64) -> ServiceResult<ReadEvent> {
        let record = SequencedRecord {
            seq_num,
            timestamp: 1,
            headers: vec![],
            body: "x".into(),
        };
        Ok(ReadEvent::Batch(ReadBatch {
            records: vec![record],
            tail: None,
        }))
    }

    async fn text(frames: Frames) -> String {
        let body =
            axum::body::to_bytes(frames.respond("text/event-stream").into_body(), usize::MAX)
                .await
                .unwrap();
        String::from_utf8(body.into()).unwrap()
    }

    #[tokio::test]
    async fn a_finished_read_ends_with_done() {
        let tail = StreamPosition {
            seq_num: 2,
            timestamp: 1,
        };
        let events = stream::iter([batch(0), batch(1), Ok(ReadEvent::Heartbeat(tail))]);
        let (_sender, frames) = running(events.boxed());
        assert_eq!(
            text(frames).await,
            concat!(
                "event: batch\nid: 0,1,9:0000000000000007\n",
                "data: {\"records\":[{\"seq_num\":0,\"timestamp\":1,\"body\":\"x\"}]}\n\n",
                "event: batch\nid: 1,2,18:0000000000000007\n",
                "data: {\"records\":[{\"seq_num\":1,\"timestamp\":1,\"body\":\"x\"}]}\n\n",
                "event: ping\ndata: {\"timestamp\":99,\"tail\":{\"seq_num\":2,\"timestamp\":1}}\n\n",
                "data: [DONE]\n\n"
            )
        );
    }

    #[tokio::test]
    async fn a_failed_read_ends_with_an_error_and_without_done() {
        let events = stream::iter([
            batch(0),
            Err(ServiceError::StreamNotFound("s".into())),
            batch(1),
        ]);
        let (_sender, frames) = running(events.boxed());
        let text = text(frames).await;
        assert!(
            text.ends_with("event: error\ndata: {\"code\":\"stream_not_found\",\"message\":\"stream `s` does not exist\"}\n\n"),
            "{text}"
        );
    }

    #[tokio::test]
    async fn a_panic_ends_the_read_with_an_error() {
        let (_sender, frames) = running(stream::iter([()]).map(|()| panic!("a defect")).boxed());
        let text = text(frames).await;
        assert!(
            text.starts_with("event: error\ndata: {\"code\":\"other\""),
            "{text}"
        );
        assert!(!text.contains("a defect"), "{text}");
    }

    #[tokio::test]
    async fn a_shutdown_ends_idle_and_busy_reads_with_an_error() {
        for events in [
            stream::pending().boxed(),
            stream::repeat(()).map(|()| batch(0)).boxed(),
        ] {
            let (sender, frames) = running(events);
            sender.send(true).unwrap();
            let text = text(frames).await;
            assert!(
                text.starts_with("event: error\ndata: {\"code\":\"server_draining\""),
                "{text}"
            );
        }
    }

    #[tokio::test]
    async fn a_gateway_deadline_ends_a_read_with_an_error() {
        for events in [
            stream::pending().boxed(),
            stream::repeat(()).map(|()| batch(0)).boxed(),
        ] {
            let (_sender, mut frames) = running(events);
            let soon = Deadline::after(Duration::from_millis(20));
            frames.end.gateway = Some(GatewayLimits {
                wait_deadline: soon,
                response_deadline: soon,
                buffered_bytes_max: None,
                keeps_running: false,
            });
            let text = text(frames).await;
            assert!(
                text.contains("event: error\ndata: {\"code\":\"server_draining\""),
                "{text}"
            );
            assert!(!text.contains("DONE"), "{text}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_buffered_response_with_records_ends_at_the_tail() {
        let tail = StreamPosition {
            seq_num: 2,
            timestamp: 1,
        };
        let late = |event| {
            stream::once(async move {
                tokio::time::sleep(Duration::from_secs(9)).await;
                event
            })
        };
        let last = batch(1).map(|event| match event {
            ReadEvent::Batch(batch) => ReadEvent::Batch(ReadBatch {
                tail: Some(tail),
                ..batch
            }),
            other => other,
        });
        // Neither a heartbeat without records nor a slow object store ends the response.
        let events = stream::iter([Ok(ReadEvent::Heartbeat(tail))])
            .chain(late(batch(0)))
            .chain(late(last));
        let (_sender, mut frames) = running(events.chain(stream::pending()).boxed());
        frames.end.buffer = Some(Buffer::new(1_000));
        let text = text(frames).await;
        let order: Vec<_> = text
            .lines()
            .filter_map(|line| line.strip_prefix("event: "))
            .collect();
        assert_eq!(order, ["ping", "batch", "batch", "error"]);
        assert!(text.contains("server_draining"), "{text}");
    }

    #[tokio::test]
    async fn a_buffered_response_ends_before_it_exceeds_its_limit() {
        let (_sender, mut frames) = running(stream::iter((0..10).map(batch)).boxed());
        frames.end.buffer = Some(Buffer::new(470));
        let all = text(frames).await;
        let (records, end) = all.split_once("event: error").expect("an end");
        assert!(json_string_bytes(records.as_bytes()) <= 470, "{all}");
        assert!(
            records.contains("\"seq_num\":3") && end.contains("server_draining"),
            "{all}"
        );
        let (_sender, mut frames) = running(stream::iter([batch(0)]).boxed());
        frames.end.buffer = Some(Buffer::new(20));
        let all = text(frames).await;
        assert!(
            all.starts_with("event: error\ndata: {\"code\":\"invalid\""),
            "{all}"
        );
    }

    #[tokio::test]
    async fn a_closed_shutdown_channel_does_not_end_a_read() {
        let (sender, frames) = running(stream::iter([batch(0)]).boxed());
        drop(sender);
        assert!(text(frames).await.ends_with("data: [DONE]\n\n"));
    }
}
