//! Server-sent events of a read (*pure*).
//!
//! ```text
//! event: batch                           event: ping                           event: error     data: [DONE]
//! id: <seq>,<count>,<bytes>:<history>    data: {"timestamp": ms, "tail": P}    data: <error>
//! data: <batch>
//! ```
//!
//! JSON escapes line breaks, so the data always fits into one line. `id` is what a client sends as `last-event-id` to
//! continue.
//!
//! The id includes what was delivered so far, because the limits of a read must hold across reconnects, on any server.
//! It ends with the stream's history, so that a reconnect is refused if the stream was recreated or restored. An id
//! without a history, as S2 defines it, is accepted without that check.
//!
//! Without an id, a browser repeats its URL. If the start is derived from the tail, that would skip records. So the first
//! event of such a read has an id even if it is no batch. It names the record before the start, which is -1 for a start at 0.

use std::fmt;

use bytes::Bytes;
use http::HeaderMap;
use serde::Serialize;

use crate::api::http::request::uri::{decimal, echo};
use crate::api::http::respond::{to_json, write_json};
use crate::api::s2::wire::{Format, records::ReadBatch};
use crate::api::v1::error::Result;
use crate::api::v1::headers::{LAST_EVENT_ID, bad, text};
use crate::types::{event::History, record};

/// Id of an event: where the read continues, and what the client has received over all connections so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EventId {
    /// Sequence number of the next record. The text of the id has the number before it.
    pub(crate) next_seq_num: u64,
    /// Number of records received.
    pub(crate) count: u64,
    /// Metered bytes received.
    pub(crate) bytes: u64,
    /// The history to which the sequence number belongs, if the id names it.
    pub(crate) history: Option<History>,
}

impl EventId {
    /// Parses the header `last-event-id`, if the request has one.
    pub(crate) fn of_request(headers: &HeaderMap) -> Result<Option<Self>> {
        let Some(text) = text(headers, &LAST_EVENT_ID)? else {
            return Ok(None);
        };
        Self::parse(text).map(Some).ok_or_else(|| {
            let why = "must be the id of a server-sent event, which is `<seq_num>,<count>,<bytes>:<history>`, got";
            bad(&LAST_EVENT_ID, format!("{why} `{}`", echo(text)))
        })
    }

    /// Parses an id. 2^64 − 1 is rejected, because the read continues at the next sequence number.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let number = |text: &str| decimal(text).filter(|number| *number < u64::MAX);
        let (numbers, history) = match text.trim().split_once(':') {
            Some((numbers, history)) => (numbers, Some(history.parse().ok()?)),
            None => (text.trim(), None),
        };
        let mut parts = numbers.split(',');
        let next_seq_num = match parts.next()? {
            "-1" => 0,
            last => number(last)? + 1,
        };
        let count = number(parts.next()?)?;
        let bytes = number(parts.next()?)?;
        parts.next().is_none().then_some(Self {
            next_seq_num,
            count,
            bytes,
            history,
        })
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let last = i128::from(self.next_seq_num) - 1;
        write!(f, "{last},{},{}", self.count, self.bytes)?;
        match self.history {
            Some(history) => write!(f, ":{history}"),
            None => Ok(()),
        }
    }
}

#[derive(Serialize)]
struct PingData {
    timestamp: u64,
    tail: record::StreamPosition,
}

/// Encoder for events. It counts the records and bytes for the ids.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EventWriter {
    format: Format,
    history: History,
    count: u64,
    bytes: u64,
    /// A start that was derived from the tail, until an event has told the client where to continue.
    untold_start: Option<u64>,
}

impl EventWriter {
    /// Continues the counts of an earlier connection.
    pub(crate) fn new(format: Format, history: History, resumed: Option<EventId>) -> Self {
        let (count, bytes) = resumed.map_or((0, 0), |id| (id.count, id.bytes));
        Self {
            format,
            history,
            count,
            bytes,
            untold_start: None,
        }
    }

    /// Gives the first event an id, if the read has a start that was derived from the tail.
    pub(crate) fn with_relative_start(self, untold_start: Option<u64>) -> Self {
        Self {
            untold_start,
            ..self
        }
    }

    /// Adds the id of an untold start to an event that is no batch.
    pub(crate) fn tell_start(&mut self, event: Bytes) -> Bytes {
        let Some(start) = self.untold_start.take() else {
            return event;
        };
        let id = format!("id: {}\n", self.id(start));
        [id.as_bytes(), &event].concat().into()
    }

    fn id(&self, next_seq_num: u64) -> EventId {
        EventId {
            next_seq_num,
            count: self.count,
            bytes: self.bytes,
            history: Some(self.history),
        }
    }

    /// The beginning of an event with a batch of records. The rest is the same for all clients: see [`Self::data`].
    /// `counted` are its records that count for the limits of the read.
    pub(crate) fn begin(
        &mut self,
        batch: &record::ReadBatch,
        counted: &[record::SequencedRecord],
    ) -> Bytes {
        let metered: u64 = counted
            .iter()
            .map(record::SequencedRecord::metered_bytes)
            .sum();
        self.count = self.count.saturating_add(counted.len() as u64);
        self.bytes = self.bytes.saturating_add(metered);
        self.untold_start = None;
        let id = batch.records.last().map(|last| self.id(last.seq_num + 1));
        head("batch", id).into()
    }

    /// The rest of an event with a batch of records.
    pub(crate) fn data(&self, batch: &record::ReadBatch) -> Bytes {
        let mut event = b"data: ".to_vec();
        write_json(
            &ReadBatch {
                format: self.format,
                batch,
            },
            &mut event,
        );
        event.extend(b"\n\n");
        event.into()
    }

    pub(crate) fn format(&self) -> Format {
        self.format
    }

    /// A heartbeat with the current tail.
    pub(crate) fn ping(now_ms: u64, tail: record::StreamPosition) -> Bytes {
        let data = to_json(&PingData {
            timestamp: now_ms,
            tail,
        });
        [head("ping", None).as_bytes(), b"data: ", &data, b"\n\n"]
            .concat()
            .into()
    }
}

fn head(name: &str, id: Option<EventId>) -> String {
    let mut head = format!("event: {name}\n");
    if let Some(id) = id {
        head.push_str(&format!("id: {id}\n"));
    }
    head
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::v1::error::{Code, Error};
    use crate::api::v1::sse_end;

    fn record(seq_num: u64, body: &'static str) -> record::SequencedRecord {
        record::SequencedRecord {
            seq_num,
            timestamp: 5,
            headers: vec![],
            body: body.into(),
        }
    }

    fn written(writer: &mut EventWriter, batch: &record::ReadBatch) -> Bytes {
        [writer.begin(batch, &batch.records), writer.data(batch)]
            .concat()
            .into()
    }

    #[test]
    fn an_event_id_is_three_numbers_below_the_maximum() {
        let id = EventId {
            next_seq_num: 6,
            count: 2,
            bytes: 30,
            history: None,
        };
        assert_eq!(EventId::parse("5,2,30"), Some(id));
        assert_eq!(EventId::parse(&id.to_string()), Some(id));
        assert_eq!(
            EventId::parse("18446744073709551614,0,0")
                .unwrap()
                .next_seq_num,
            u64::MAX
        );
        let before_first = EventId::parse("-1,0,0").unwrap();
        assert_eq!(before_first.next_seq_num, 0);
        assert_eq!(before_first.to_string(), "-1,0,0");
        for bad in ["5,2,30,", "-2,0,0", "0,-1,0", "5,1,18446744073709551615"] {
            assert_eq!(EventId::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn the_counts_of_an_id_continue_after_a_reconnection() {
        let mut writer = EventWriter::new(
            Format::Raw,
            History(0xab),
            Some(EventId {
                next_seq_num: 7,
                count: 4,
                bytes: 100,
                history: None,
            }),
        );
        let batch = record::ReadBatch {
            records: vec![record(7, "a\r\n\nb"), record(9, "")],
            tail: None,
        };
        assert_eq!(
            written(&mut writer, &batch),
            concat!(
                "event: batch\nid: 9,6,121:00000000000000ab\n",
                r#"data: {"records":[{"seq_num":7,"timestamp":5,"body":"a\r\n\nb"},{"seq_num":9,"timestamp":5}]}"#,
                "\n\n"
            )
        );
        let batch = record::ReadBatch {
            records: vec![record(10, "x")],
            tail: None,
        };
        assert!(written(&mut writer, &batch).starts_with(b"event: batch\nid: 10,7,130:"));
        let mut full = EventWriter::new(
            Format::Raw,
            History(0xab),
            Some(EventId {
                next_seq_num: 1,
                count: u64::MAX,
                bytes: u64::MAX,
                history: None,
            }),
        );
        assert!(
            written(&mut full, &batch).starts_with(b"event: batch\nid: 10,18446744073709551615,")
        );
    }

    #[test]
    fn other_events_than_batches_have_no_id_of_their_own() {
        let tail = record::StreamPosition {
            seq_num: 3,
            timestamp: 4,
        };
        assert_eq!(
            EventWriter::ping(99, tail),
            "event: ping\ndata: {\"timestamp\":99,\"tail\":{\"seq_num\":3,\"timestamp\":4}}\n\n"
        );
        assert_eq!(
            sse_end::error(&Error::new(Code::Other, "line\nbreak")),
            "event: error\ndata: {\"code\":\"other\",\"message\":\"line\\nbreak\"}\n\n"
        );
        assert_eq!(sse_end::done(), "data: [DONE]\n\n");
    }
}
