//! Filtered reads of a feed.
//!
//! A [`Selection`] comes from a reader's filter or from the scope of its token. It is applied while the feed is read,
//! so events keep their positions. Matches can be rare, so a scan is bounded, and then returns a [`Notice`] with the
//! position that it has reached. Gaps are normal in a filtered read, so expired events get a notice of their own.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;

use crate::engine::{self, Batch, Reader};
use crate::types::feed::{FeedEvent, FeedFilter};
use crate::types::limits::{BATCH_METERED_BYTES_MAX, BATCH_RECORDS_MAX};
use crate::types::query::Query;
use crate::types::record::{
    Header, ReadLimits, SequencedRecord, StreamPosition, have_many_headers,
};
use crate::types::time::Deadline;

/// Batches of the feed that one scan looks at.
const SCAN_BATCHES_MAX: usize = 16;
/// Time after which a scan begins no further batch.
const SCAN_TIME_MAX: Duration = Duration::from_millis(500);
const TYPE: &[u8] = b"leat-type";
const STREAM: &[u8] = b"leat-stream";
/// The JSON before the stream's name in an event of a bucket's feed. It precedes the message, so its first occurrence
/// is the right one.
const STREAM_FIELD: &[u8] = br#""stream":""#;

/// The events that a reader gets, and how their streams are named.
#[derive(Debug)]
pub(crate) struct Selection {
    filter: FeedFilter,
    /// Length of the prefix that is removed from the names of streams.
    hidden_bytes: usize,
    /// Length of the hidden prefix when it is escaped in a JSON string.
    hidden_json_bytes: usize,
}

/// The matches that one scan of a feed has found, and where the reader continues.
#[derive(Debug, Default)]
pub(crate) struct FilteredBatch {
    /// Events that match, and the position after all that were looked at.
    pub(crate) batch: Batch,
    /// Why the reader continues further on than directly after the last match, if it does.
    pub(crate) notice: Option<Notice>,
}

/// Events that a reader does not get, with the timestamp to report for them.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Notice {
    /// The events do not match the filter.
    Progress(u64),
    /// The events have expired. The scan has found nothing else.
    Expired(u64),
}

impl Notice {
    /// The record that tells an S2 reader to continue at this position.
    pub(crate) fn record(self, next_seq_num: u64) -> SequencedRecord {
        let (kind, timestamp) = match self {
            Self::Progress(timestamp) => ("progress", timestamp),
            Self::Expired(timestamp) => ("expired", timestamp),
        };
        let headers = vec![Header {
            name: TYPE.into(),
            value: kind.into(),
        }];
        SequencedRecord {
            seq_num: next_seq_num.saturating_sub(1),
            timestamp,
            headers,
            body: Bytes::new(),
        }
    }

    /// The records of a filtered batch without its notice.
    pub(crate) fn strip(records: &[SequencedRecord]) -> &[SequencedRecord] {
        match records.split_last() {
            Some((last, events)) if matches!(&*last.headers, [only] if only.name == TYPE) => events,
            _ => records,
        }
    }
}

impl Selection {
    /// Applies a filter to the streams whose names begin with `hidden`, as if their names lacked it.
    pub(crate) fn new(mut filter: FeedFilter, hidden: &str) -> Arc<Self> {
        filter.prefix.insert_str(0, hidden);
        let hidden_json_bytes = serde_json::Value::from(hidden).to_string().len() - 2;
        Arc::new(Self {
            filter,
            hidden_bytes: hidden.len(),
            hidden_json_bytes,
        })
    }

    /// Whether a query can only match events of the selected streams.
    pub(crate) fn includes_streams_of(&self, query: &Query) -> bool {
        let is_selected = |stream: &String| stream.starts_with(&self.filter.prefix);
        !query.items().is_empty()
            && query
                .items()
                .iter()
                .all(|item| item.stream.as_ref().is_some_and(is_selected))
    }

    /// The text that is removed from the names of streams.
    pub(crate) fn hidden_prefix(&self) -> &str {
        self.filter
            .prefix
            .get(..self.hidden_bytes)
            .unwrap_or_default()
    }

    /// Looks for matches from the position of a reader on, without moving it. `limits` count the matches. They have at most
    /// `bytes_max` metered bytes, unless the first alone is larger.
    pub(crate) async fn scan(
        &self,
        from: &Reader,
        limits: ReadLimits,
        bytes_max: u64,
    ) -> engine::Result<FilteredBatch> {
        let start = from.next_seq_num();
        let mut reader = from.branch();
        let mut found = ScanProgress {
            scanned: FilteredBatch::default(),
            left: limits,
            bytes_left: bytes_max,
        };
        found.scanned.batch.next_seq_num = start;
        let deadline = Deadline::after(SCAN_TIME_MAX);
        for _ in 0..SCAN_BATCHES_MAX {
            let is_first = reader.next_seq_num() == start;
            let batch = match reader
                .read(ReadLimits::default(), BATCH_METERED_BYTES_MAX)
                .await
            {
                Ok(batch) => batch,
                Err(error) if is_first => return Err(error),
                // Return the matches so far. The next scan starts at the failing batch, and reports the error.
                Err(_) => break,
            };
            let first = batch.records.first();
            let kept_from = first.map_or(batch.next_seq_num, |first| first.seq_num);
            if kept_from > reader.next_seq_num() {
                if is_first {
                    let timestamp = first.map_or(reader.tail().timestamp, |first| first.timestamp);
                    found.scanned.notice = Some(Notice::Expired(timestamp));
                    found.scanned.batch.next_seq_num = kept_from;
                }
                break;
            }
            let takes_more = batch.records.into_iter().all(|record| {
                let at = StreamPosition {
                    seq_num: record.seq_num,
                    timestamp: record.timestamp,
                };
                found.add(at, self.select(record))
            });
            reader.advance_to(found.scanned.batch.next_seq_num);
            let may_wait =
                !deadline.has_passed() && !have_many_headers(&found.scanned.batch.records);
            if !takes_more || !may_wait || reader.is_at_tail() {
                break;
            }
            // Reading cached batches never waits, so other tasks would not get the thread.
            tokio::task::yield_now().await;
        }
        Ok(found.scanned)
    }

    /// An event as the reader gets it, if it matches. It is a copy, because a slice would keep its whole chunk in memory.
    pub(crate) fn select(&self, record: SequencedRecord) -> Option<SequencedRecord> {
        let Some(event) = FeedEvent::parse(&record) else {
            // A placeholder from `leat repair` passes every filter, because the lost event may have matched.
            let is_lost = match &*record.headers {
                [only] => only.name == "leat-lost" && record.body.is_empty(),
                headers => headers.is_empty() && record.body == r#"{"leat-lost":true}"#,
            };
            return is_lost.then_some(record);
        };
        if !self.filter.matches(&event) || event.stream.as_str().len() == self.hidden_bytes {
            return None;
        }
        let mut headers = record.headers;
        for Header { name, value } in &mut headers {
            *name = Bytes::copy_from_slice(name);
            *value = Bytes::copy_from_slice(value);
        }
        let body = match headers.iter_mut().find(|header| header.name == STREAM) {
            Some(stream) => {
                stream.value = stream.value.slice(self.hidden_bytes..);
                Bytes::copy_from_slice(&record.body)
            }
            None => {
                let field = record
                    .body
                    .windows(STREAM_FIELD.len())
                    .position(|part| part == STREAM_FIELD)?;
                let (before, name) = record.body.split_at_checked(field + STREAM_FIELD.len())?;
                [before, name.get(self.hidden_json_bytes..)?]
                    .concat()
                    .into()
            }
        };
        Some(SequencedRecord {
            headers,
            body,
            ..record
        })
    }
}

/// The matches of a running scan, and what is left of its limits.
struct ScanProgress {
    scanned: FilteredBatch,
    /// Remaining limits of the read.
    left: ReadLimits,
    /// Metered bytes that still fit into the batch.
    bytes_left: u64,
}

impl ScanProgress {
    /// Adds an event, skips it, or stops before it. Returns whether more may follow.
    fn add(&mut self, at: StreamPosition, selected: Option<SequencedRecord>) -> bool {
        let FilteredBatch { batch, notice } = &mut self.scanned;
        let bytes = selected.as_ref().map_or(0, SequencedRecord::metered_bytes);
        batch.is_last = self.left.until.is_some_and(|until| at.timestamp >= until)
            || self.left.bytes.is_some_and(|left| bytes > left);
        let progress = Notice::Progress(at.timestamp);
        // A notice must fit into the batch, too.
        let needed = if notice.is_none() && selected.is_none() {
            progress.record(0).metered_bytes()
        } else {
            bytes
        };
        if batch.is_last || (needed > self.bytes_left && !batch.records.is_empty()) {
            return false;
        }
        batch.next_seq_num = at.seq_num + 1;
        *notice = selected.is_none().then_some(progress);
        self.left = self.left.after(selected.as_slice());
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        batch.records.extend(selected);
        batch.is_last = self.left.is_zero();
        !batch.is_last && batch.records.len() < BATCH_RECORDS_MAX
    }
}
