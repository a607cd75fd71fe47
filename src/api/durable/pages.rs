//! Pages of messages, and their encoding as the body of a response.
//!
//! A page is what a read loads at once. Its memory counts against the budget until its encoded form has been sent. The
//! pages of a long response form one JSON array and one gzip member, so clients do not see where a page ends.

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use http::HeaderMap;

use crate::api::durable::{position::Reach, respond::body};
use crate::api::http::compression::{Coding, GzipParts};
use crate::api::http::gateway::GatewayLimits;
use crate::api::http::response::compression::is_compressed_type;
use crate::runtime::cpu;
use crate::runtime::memory::{Held, keep_until_sent};
use crate::service::DurableResult;
use crate::service::durable::{StreamProperties, StreamReader};
use crate::types::limits::DURABLE_PAGE_BYTES_MAX;
use crate::types::{durable::ContentType, record::SequencedRecord};

/// Messages that were read at once.
pub(super) struct Page {
    messages: Vec<SequencedRecord>,
    /// From the first message to the offset at which the read continues.
    pub(super) offsets: Range<u64>,
    pub(super) held: Option<Held>,
}

impl Page {
    /// Reads a page of at most `bytes_max` metered bytes, but at least one message if there is any.
    pub(super) async fn read(reader: &mut StreamReader, bytes_max: u64) -> DurableResult<Self> {
        let messages = reader
            .read_messages(bytes_max.min(DURABLE_PAGE_BYTES_MAX))
            .await?;
        let end = reader.next();
        let start = messages.first().map_or(end, |first| first.seq_num);
        Ok(Self {
            messages,
            offsets: start..end,
            held: reader.take_held(),
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(super) fn metered_bytes(&self) -> u64 {
        self.messages
            .iter()
            .map(SequencedRecord::metered_bytes)
            .sum()
    }

    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    /// Keeps the first `count` messages.
    pub(super) fn truncate(&mut self, count: usize) {
        if let Some(first_dropped) = self.messages.get(count) {
            self.offsets.end = first_dropped.seq_num;
        }
        self.messages.truncate(count);
    }

    /// Encodes the body of a response that has no other page.
    pub(super) fn into_body(self, content_type: &ContentType) -> Bytes {
        keep_until_sent(self.held, body(content_type, &self.messages))
    }
}

/// Lowers the size of a response to what its gateway can send.
pub(super) fn fitting_bytes(gateway: Option<GatewayLimits>, bytes: u64) -> u64 {
    gateway.map_or(bytes, |gateway| bytes.min(gateway.binary_bytes_max()))
}

/// How far a reader has got in a stream with these properties.
pub(super) fn reach(properties: &StreamProperties, reader: &StreamReader) -> Reach {
    if !reader.is_at_tail() {
        Reach::Part
    } else if properties.is_closed {
        Reach::End
    } else {
        Reach::Tail
    }
}

/// Encodes several pages as the parts of one body.
pub(super) struct PageEncoder {
    content_type: ContentType,
    /// Whether the opening bracket of a JSON array has been written.
    is_array_open: bool,
    gzip: Option<GzipParts>,
}

impl PageEncoder {
    /// Begins a body, which is compressed if the headers of the request accept gzip.
    pub(super) fn new(content_type: ContentType, request: &HeaderMap) -> Self {
        let is_compressed = is_compressed_type(content_type.as_str().as_bytes());
        Self {
            content_type,
            is_array_open: false,
            gzip: GzipParts::if_accepted(request).filter(|_| !is_compressed),
        }
    }

    pub(super) fn coding(&self) -> Option<Coding> {
        self.gzip.as_ref().map(|_| Coding::Gzip)
    }

    /// Returns the next part of the body. The body must be abandoned if the future is dropped.
    pub(super) async fn encode(&mut self, Page { messages, held, .. }: Page) -> Bytes {
        let plain = self.join(&messages);
        drop(messages);
        let Some(mut gzip) = self.gzip.take() else {
            return keep_until_sent(held, plain);
        };
        let (part, gzip) = cpu::run(plain.len(), move || (gzip.compress(&plain), gzip)).await;
        self.gzip = Some(gzip);
        keep_until_sent(held, part)
    }

    fn join(&mut self, messages: &[SequencedRecord]) -> Bytes {
        if !self.content_type.is_json() {
            return body(&self.content_type, messages);
        }
        let bytes = messages.iter().map(|message| 1 + message.body.len()).sum();
        let mut out = BytesMut::with_capacity(bytes);
        for message in messages {
            out.put_u8(if self.is_array_open { b',' } else { b'[' });
            out.put_slice(&message.body);
            self.is_array_open = true;
        }
        out.freeze()
    }

    /// Returns the last part of the body, which may be empty.
    pub(super) fn finish(self) -> Bytes {
        let last = if self.is_array_open {
            Bytes::from_static(b"]")
        } else {
            body(&self.content_type, &[])
        };
        match self.gzip {
            Some(gzip) => gzip.finish(&last).into(),
            None => last,
        }
    }
}
