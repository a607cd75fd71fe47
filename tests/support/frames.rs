//! A client of S2 sessions that shows every frame, with the messages of the `s2-api` crate.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::channel::mpsc;
use prost::Message;
use s2_api::v1::stream::proto::{AppendAck, AppendInput, AppendRecord, ReadBatch};
use serde_json::Value;

use super::client::{Answer, Call, Client, WITHIN, http_2, records};

pub const TERMINAL: u8 = 0b1000_0000;
pub const ZSTD: u8 = 0b0010_0000;
pub const GZIP: u8 = 0b0100_0000;

/// An input of one record.
pub fn input(body: impl Into<Bytes>) -> AppendInput {
    let record = AppendRecord {
        timestamp: None,
        headers: vec![],
        body: body.into(),
    };
    AppendInput {
        records: vec![record],
        match_seq_num: None,
        fencing_token: None,
    }
}

/// The same with `match_seq_num`.
pub fn input_at(seq_num: u64, body: impl Into<Bytes>) -> AppendInput {
    AppendInput {
        match_seq_num: Some(seq_num),
        ..input(body)
    }
}

/// A frame with this flag and payload.
pub fn frame(flag: u8, payload: &[u8]) -> Bytes {
    let mut out = BytesMut::new();
    out.put_uint(payload.len() as u64 + 1, 3);
    out.put_u8(flag);
    out.put_slice(payload);
    out.freeze()
}

/// A frame with an input.
pub fn frame_of(input: &AppendInput) -> Bytes {
    frame(0, &input.encode_to_vec())
}

/// A received frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub flag: u8,
    pub payload: Bytes,
}

impl Frame {
    fn message(&self) -> Vec<u8> {
        match self.flag {
            0 => self.payload.to_vec(),
            ZSTD => zstd::decode_all(&self.payload[..]).expect("zstd"),
            GZIP => {
                let mut plain = Vec::new();
                io::copy(
                    &mut flate2::read::GzDecoder::new(&self.payload[..]),
                    &mut plain,
                )
                .expect("gzip");
                plain
            }
            flag => panic!(
                "flag {flag:#010b}: {}",
                String::from_utf8_lossy(&self.payload)
            ),
        }
    }

    /// The sequence numbers that the frame acknowledges.
    #[track_caller]
    pub fn acked(&self) -> std::ops::Range<u64> {
        let ack = AppendAck::decode(&self.message()[..]).expect("an ack");
        let start = ack.start.expect("start");
        let end = ack.end.expect("end");
        let tail = ack.tail.expect("tail");
        assert!(
            tail.seq_num >= end.seq_num && end.timestamp >= start.timestamp,
            "{ack:?}"
        );
        start.seq_num..end.seq_num
    }

    #[track_caller]
    pub fn batch(&self) -> ReadBatch {
        ReadBatch::decode(&self.message()[..]).expect("a batch")
    }

    /// Asserts a terminal frame and yields its status and body.
    #[track_caller]
    pub fn terminal(&self) -> (u16, Value) {
        assert_eq!(self.flag, TERMINAL, "{self:?}");
        let mut payload = self.payload.clone();
        (
            payload.get_u16(),
            serde_json::from_slice(&payload).expect("JSON"),
        )
    }
}

/// An open session.
pub struct Session {
    input: Option<mpsc::UnboundedSender<io::Result<Bytes>>>,
    pub response: reqwest::Response,
    buffer: BytesMut,
}

impl Session {
    /// Sends bytes as they are.
    pub fn push(&self, bytes: impl Into<Bytes>) {
        // This fails after the server has ended the session.
        let _ = self
            .input
            .as_ref()
            .expect("open")
            .unbounded_send(Ok(bytes.into()));
    }

    /// Sends an input.
    pub fn append(&self, input: &AppendInput) {
        self.push(frame_of(input));
    }

    /// Ends the request body.
    pub fn half_close(&mut self) {
        self.input = None;
    }

    /// Aborts the request.
    pub fn reset(&mut self) {
        let input = self.input.take().expect("open");
        let _ = input.unbounded_send(Err(io::ErrorKind::ConnectionReset.into()));
    }

    /// The next frame, or `None` at the regular end.
    pub async fn next(&mut self) -> Option<Frame> {
        let next = tokio::time::timeout(WITHIN, self.try_next()).await;
        next.expect("a frame in time")
            .expect("the connection holds")
    }

    /// The next frame, or an error if the connection breaks.
    pub async fn try_next(&mut self) -> reqwest::Result<Option<Frame>> {
        loop {
            if self.buffer.len() >= 3 {
                let length = usize::try_from((&self.buffer[..3]).get_uint(3)).expect("24 bits");
                assert!((1..=2 * 1024 * 1024).contains(&length), "{length}");
                if self.buffer.len() >= 3 + length {
                    let mut frame = self.buffer.split_to(3 + length).freeze();
                    frame.advance(3);
                    return Ok(Some(Frame {
                        flag: frame.get_u8(),
                        payload: frame,
                    }));
                }
            }
            match self.response.chunk().await? {
                Some(bytes) => self.buffer.extend_from_slice(&bytes),
                None => {
                    assert!(self.buffer.is_empty(), "half a frame");
                    return Ok(None);
                }
            }
        }
    }

    /// The next ack.
    pub async fn ack(&mut self) -> std::ops::Range<u64> {
        self.next().await.expect("an ack").acked()
    }

    /// The next batch with records; skips heartbeats.
    pub async fn records(&mut self) -> ReadBatch {
        loop {
            let batch = self.next().await.expect("a batch").batch();
            if !batch.records.is_empty() {
                return batch;
            }
            assert!(batch.tail.is_some(), "an empty batch without a tail");
        }
    }

    /// All frames to the end.
    pub async fn rest(&mut self) -> Vec<Frame> {
        let mut all = Vec::new();
        while let Some(frame) = self.next().await {
            all.push(frame);
        }
        all
    }

    /// Asserts that the frames acknowledge this many single records from `from`, and then end with this error.
    #[track_caller]
    pub fn ends_with(frames: &[Frame], from: u64, acks: u64, status: u16, body: &Value) {
        let (last, before) = frames.split_last().expect("a terminal frame");
        let acked: Vec<_> = before.iter().map(|frame| frame.acked().start).collect();
        assert_eq!(acked, (from..from + acks).collect::<Vec<_>>());
        let (got_status, got) = last.terminal();
        assert_eq!(got_status, status, "{got}");
        match body.as_str() {
            Some(code) => assert_eq!(got["code"], code, "{got}"),
            None => assert_eq!(got, *body),
        }
    }
}

impl Client {
    /// The same client with an HTTP/2 connection of its own.
    pub fn over_2(&self) -> Self {
        self.over(http_2())
    }

    /// A call that opens an append session.
    pub fn append_call(&self, stream: &str) -> Call {
        self.post(&records(stream))
            .header("content-type", "s2s/proto")
    }

    /// A call that opens a read session.
    pub fn read_call(&self, stream: &str, query: &str) -> Call {
        self.get(&format!("{}?{query}", records(stream)))
            .header("content-type", "s2s/proto")
    }

    /// Opens an append session.
    pub async fn append_session(&self, stream: &str) -> Session {
        append_session(self.append_call(stream)).await
    }

    /// Opens a read session.
    pub async fn read_session(&self, stream: &str, query: &str) -> Session {
        read_session(self.read_call(stream, query)).await
    }
}

/// Opens an append session with this request.
pub async fn append_session(call: Call) -> Session {
    let (input, body) = mpsc::unbounded();
    let call = call.body(reqwest::Body::wrap_stream(body));
    // The response comes before any input is sent.
    let response = tokio::time::timeout(WITHIN, call.open()).await;
    opened(
        response
            .expect("an answer without input")
            .expect("an answer"),
        Some(input),
    )
}

/// Opens a read session with this request.
pub async fn read_session(call: Call) -> Session {
    opened(call.open().await.expect("an answer"), None)
}

/// Opens a session that is refused.
pub async fn refused(call: Call) -> Answer {
    let (_input, body) = mpsc::unbounded::<io::Result<Bytes>>();
    call.body(reqwest::Body::wrap_stream(body)).send().await
}

/// The session in a successful response.
pub fn opened(
    response: reqwest::Response,
    input: Option<mpsc::UnboundedSender<io::Result<Bytes>>>,
) -> Session {
    assert_eq!(response.status(), 200);
    assert_eq!(response.headers()["content-type"], "s2s/proto");
    assert_eq!(
        response.headers()["cache-control"],
        "no-cache, no-transform"
    );
    Session {
        input,
        response,
        buffer: BytesMut::new(),
    }
}
