//! Limits of names, requests, streams and stored objects.
//!
//! Other limits, such as those of feeds and subscriptions, stand beside the code that enforces them. `docs/reference/limits.md`
//! lists the limits that clients can reach.
//!
//! Decoders apply some of these limits too, such as those of names, so lowering one can make stored objects unreadable.

use crate::types::machine;

pub use leat_events::types::limits::{
    BASIN_NAME_BYTES_MAX, BATCH_RECORDS_MAX, DUE_MS_MAX, ERASED_POSITIONS_MAX, EVENT_TAGS_MAX,
    JSON_DEPTH_MAX, READS_MAX, REQUEST_BODY_BYTES_MAX, STATE_BYTES_MAX, STREAM_NAME_BYTES_MAX,
    TERM_BYTES_MAX, TOLERATED_MAX,
};

/// Longest idempotency key of a create request.
pub(crate) const REQUEST_TOKEN_BYTES_MAX: usize = 36;
/// Longest id of an access token.
pub(crate) const TOKEN_ID_BYTES_MAX: usize = 96;

/// Longest location name.
pub const LOCATION_BYTES_MAX: usize = 64;

/// Metered bytes of one batch of an append or a read.
pub const BATCH_METERED_BYTES_MAX: u64 = 1024 * 1024;
/// Metered bytes of one record.
pub const RECORD_METERED_BYTES_MAX: u64 = 1024 * 1024;

/// Body of an append of records or events in JSON, after decompression. An escape such as `\u0001` has six bytes for one
/// metered byte, and some encoders escape all text that is not ASCII.
pub(crate) const JSON_APPEND_BYTES_MAX: usize = 7 * 1024 * 1024;
/// The most headers that a valid batch can have, since each has at least three metered bytes.
pub(crate) const BATCH_HEADERS_MAX: u64 = BATCH_METERED_BYTES_MAX / 3;

/// Events in a large page, which a reader gets if it asks for more than a batch.
pub const LARGE_PAGE_EVENTS_MAX: usize = 10_000;
/// Metered bytes of a large page.
pub const LARGE_PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// How many of the newest events of a type are read to find its current version. The last one alone may be erased, or
/// come from an earlier version of the application.
pub const SAMPLE_EVENTS: usize = 10;
/// Headers after which a page of events ends. Each needs 64 bytes of memory, however short it is.
pub const PAGE_HEADERS_MAX: usize = 32 * 1024;
/// Headers from which on a batch of records does not wait for further loads. 1,000 events with 100 tags each have fewer.
pub const WAITING_HEADERS_MAX: usize = 128 * 1024;

/// Messages in one append to a Durable Stream.
pub const DURABLE_APPEND_RECORDS_MAX: usize = 100_000;
/// Total size of the messages in one append to a Durable Stream, and of its request body.
pub const DURABLE_APPEND_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Metered bytes in the response to a catch-up read of a Durable Stream. Buffered responses are smaller.
pub const DURABLE_READ_BYTES_MAX: u64 = 128 * 1024 * 1024;
/// JSON messages in the response to a catch-up read without `max-bytes`. The official client for TypeScript passes them
/// as the arguments of one call, which overflows its stack at about 120,000.
pub const DURABLE_READ_JSON_MESSAGES_MAX: usize = 100_000;
/// Metered bytes that a read of a Durable Stream loads at once, and returns in one long-poll or server-sent event.
pub const DURABLE_PAGE_BYTES_MAX: u64 = 1024 * 1024;
/// Longest content type.
pub(crate) const CONTENT_TYPE_BYTES_MAX: usize = 256;
/// Longest producer id.
pub(crate) const PRODUCER_ID_BYTES_MAX: usize = 256;
/// Longest writer sequence (header `stream-seq`).
pub(crate) const WRITER_SEQ_BYTES_MAX: usize = 256;
/// Space for producers in the durable state of a manifest. Those that appended longest ago move to a producer page.
pub const INLINE_PRODUCERS_BYTES_MAX: usize = 12 * 1024;
/// Space for all producers of a stream.
pub const PRODUCERS_BYTES_MAX: usize = 1024 * 1024;
/// Space for references to forks in the durable state.
pub const FORK_REFS_BYTES_MAX: usize = 8 * 1024;
/// A stream remembers a producer for at least this long after its last append.
pub const PRODUCER_AGE_MS_MIN: u64 = 7 * 24 * 60 * 60 * 1_000;
/// Encoded size of the durable state in a manifest.
pub const DURABLE_STATE_BYTES_MAX: usize = 32 * 1024;
/// Shortest bucket name.
pub(crate) const BUCKET_NAME_BYTES_MIN: usize = 4;
/// Longest bucket name.
pub(crate) const BUCKET_NAME_BYTES_MAX: usize = 64;
/// Longest path `{bucket}/{stream}` below `/ds/`.
pub const BUCKET_STREAM_NAME_BYTES_MAX: usize = 122;

/// Advice for JSON that is too long. Some encoders, such as Python's, escape all text that is not ASCII, which can triple its size.
pub const ESCAPES_ADVICE: &str = "escapes such as `\\u00e9` count with all their bytes, so send text as UTF-8, or less data in one request";
/// Elements of a list or an object in a request, unless it has a limit of its own.
pub const REQUEST_ELEMENTS_MAX: usize = 10_000;
/// Names in one page of a listing; also the default page size.
pub const LIST_PAGE_NAMES_MAX: usize = 1_000;
/// Longest `wait` of a read that is not a session.
pub const UNARY_WAIT_SECS_MAX: u32 = 60;

/// Longest key prefix in a store URL such as `s3://bucket/prefix`.
pub const ROOT_PREFIX_BYTES_MAX: usize = 64;

/// Commit ids that a document remembers. They tell a writer whether its commit succeeded when the answer was lost.
pub const RING_COMMITS_MAX: usize = 128;
/// Encoded size of the records inside a manifest.
pub const INLINE_BYTES_MAX: usize = 32 * 1024;
/// Encoded size of the other parts of a manifest, except the durable state and the list of erased positions.
pub const MANIFEST_FIXED_BYTES_MAX: usize = 16 * 1024;
/// Encoded size of the list of erased positions in a manifest.
pub const ERASURE_LIST_BYTES_MAX: usize = 2 * 1024;
/// Submitted batches in one commit. The manifest keeps their outcomes.
pub const COMBINED_BATCHES_MAX: usize = 400;
/// Encoded size of the outcomes of such batches in a manifest.
pub const INBOX_BYTES_MAX: usize = 32 * 1024;
/// References per index level in a manifest. When there are more, the oldest move to an index page.
pub const MANIFEST_REFS_MAX: usize = 64;
/// References in one index page.
pub const PAGE_REFS_MAX: usize = 1_024;
/// Levels of the index. Three levels of pages already cover 64 · 1,024³ chunks.
pub const INDEX_LEVELS_MAX: usize = 6;
/// Encoded size at which a chunk starts a new block.
pub const BLOCK_BYTES_TARGET: usize = 64 * 1024;
/// A fork copies chunks of at least this size with a COPY request. It reads smaller ones and appends their records,
/// which needs fewer requests and leaves fewer chunks.
pub const COPIED_BYTES_MIN: u64 = 256 * 1024;
/// Encoded size of a chunk.
pub const CHUNK_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Age at which an uploaded chunk may no longer be committed, because the sweeper may have deleted it as an orphan.
pub const UPLOAD_AGE_MS_MAX: u64 = 60 * 60 * 1_000;
/// Time within which a request is assumed to reach the store, if it ever does. A timeout cannot recall a request, so every
/// cleanup that must come after late writes waits at least this long. See `docs/design/failures.md`.
pub const REQUEST_DELAY_MS_MAX: u64 = 25 * 60 * 60 * 1_000;

/// Size of the appends that wait for a commit, per stream and process. The largest write window comes on top.
pub const WRITER_QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The size of the appends that fill a chunk: [`CHUNK_BYTES_MAX`], except in the simulation.
pub(crate) fn chunk_bytes_max() -> usize {
    let simulated = machine::simulated().and_then(|machine| machine.chunk_bytes_max());
    simulated.unwrap_or(CHUNK_BYTES_MAX)
}
