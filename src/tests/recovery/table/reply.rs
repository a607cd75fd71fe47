//! Responses in a form that is equal in all correct runs: without times, random values and the borders of batches.

use std::fmt;

use axum::body::Body;
use bytes::{Buf, Bytes};
use prost::Message;
use serde_json::{Value, json};

use crate::process::BoxError;
use crate::tests::recovery::table::rows::TABLE;
use crate::types::error::describe;

pub(super) const SESSION_TYPE: &str = "s2s/proto";
const TERMINAL_FLAG: u8 = 0x80;
const COMPARED_HEADERS: [&str; 4] = [
    "stream-next-offset",
    "stream-closed",
    "stream-snapshot-offset",
    "producer-seq",
];

#[derive(Clone, PartialEq)]
pub(super) struct Reply {
    /// For a session that ends with an error, the status of that error. It is 500 if the response breaks off.
    pub(super) status: u16,
    headers: Vec<String>,
    pub(super) body: Value,
}

impl Reply {
    pub(super) fn broken_off(reason: &str) -> Self {
        Self {
            status: 500,
            headers: Vec::new(),
            body: reason.into(),
        }
    }

    /// The outcome of a command. Its failure is no definite error, because a part of its work may be done.
    pub(super) fn of_command(outcome: Result<Value, BoxError>) -> Self {
        match outcome {
            Ok(report) => Self {
                status: 200,
                headers: Vec::new(),
                body: report,
            },
            Err(error) => Self::broken_off(&describe(&*error)),
        }
    }

    pub(super) async fn read(response: http::Response<Body>) -> Self {
        let (head, body) = response.into_parts();
        let Ok(bytes) = axum::body::to_bytes(body, usize::MAX).await else {
            return Self::broken_off("the body broke off");
        };
        let header = |name: &str| head.headers.get(name)?.to_str().ok();
        let text = String::from_utf8_lossy(&bytes);
        let (status, body) = match header("content-type").and_then(|value| value.split(';').next())
        {
            Some(SESSION_TYPE) => parse_frames(bytes.clone()),
            Some("text/event-stream") => parse_server_sent_events(&text),
            Some("multipart/mixed") => (
                200,
                text.lines()
                    .filter(|line| !line.starts_with("--"))
                    .collect(),
            ),
            _ => (head.status.as_u16(), json_or_text(&text)),
        };
        let headers = COMPARED_HEADERS
            .iter()
            .filter_map(|name| Some(format!("{name}: {}", header(name)?)))
            .collect();
        Self {
            status,
            headers,
            body,
        }
    }

    /// Whether the operation has failed because of the store, and not because of its input.
    pub(super) fn is_error(&self) -> bool {
        self.status >= 500 || self.is_definite_error()
    }

    pub(super) fn is_definite_error(&self) -> bool {
        matches!(self.status, 429 | 503) || self.body["code"] == "transaction_conflict"
    }

    pub(super) fn without_varying_fields(mut self) -> Self {
        // The report shows the messages of errors.
        if !self.is_error() {
            remove_varying_fields(&mut self.body);
        }
        self
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Leaves out the padding of large records.
        let body = self.body.to_string().replace("xxxxxxxxxx", "");
        write!(f, "{} {:?} {body:.1000}", self.status, self.headers)
    }
}

fn remove_varying_fields(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| !TABLE.varying_fields.contains(name));
            fields.values_mut().for_each(remove_varying_fields);
        }
        Value::Array(items) => {
            // A header of a record is a pair of name and value.
            items.retain(|item| !TABLE.varying_fields.iter().any(|name| item[0] == *name));
            items.iter_mut().for_each(remove_varying_fields);
        }
        _ => {}
    }
}

fn json_or_text(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|_| text.into())
}

/// The records of a batch, or the start of an acknowledgement, which has the same field numbers.
#[derive(Message)]
struct SessionOutput {
    #[prost(message, repeated, tag = "1")]
    records: Vec<SessionRecord>,
}

#[derive(Message)]
struct SessionRecord {
    #[prost(uint64, tag = "1")]
    seq_num: u64,
    #[prost(string, tag = "4")]
    body: String,
}

fn parse_frames(mut bytes: Bytes) -> (u16, Value) {
    let mut records = Vec::new();
    while bytes.has_remaining() {
        let length = usize::try_from(bytes.get_uint(3)).unwrap();
        let mut frame = bytes.split_to(length);
        if frame.get_u8() & TERMINAL_FLAG != 0 {
            return (frame.get_u16(), serde_json::from_slice(&frame).unwrap());
        }
        for record in SessionOutput::decode(frame).unwrap().records {
            records.push(json!([record.seq_num, record.body]));
        }
    }
    (200, records.into())
}

fn parse_server_sent_events(text: &str) -> (u16, Value) {
    let mut items = Vec::new();
    for event in text.split("\n\n") {
        let field = |name: &str| -> String {
            event
                .lines()
                .filter_map(|line| line.strip_prefix(name))
                .map(str::trim)
                .collect()
        };
        let data = json_or_text(&field("data:"));
        if field("event:") == "error" {
            return (503, data);
        }
        let batch = data.get("records").or(data.get("events")).unwrap_or(&data);
        items.extend(batch.as_array().into_iter().flatten().cloned());
        if data == "[DONE]" || data["streamClosed"] == true {
            return (200, items.into());
        }
    }
    (500, "the response ended early".into())
}
