//! The event index: its segments, and searches with them.
//!
//! The index finds events by type, tag or id without reading the whole stream. It consists of *segments*, objects that
//! each cover a range of positions. A missing or damaged segment makes a search slower, but not wrong (I-35).
//!
//! The index is derived from the records, and no commit depends on it. `docs/design/events.md` has its rules.
//!
//! | file | content |
//! |---|---|
//! | `search` | finds the records that match, with the segments that exist and without them |
//! | `candidates` | combines what the segments of one span say about the terms of a query |
//! | `indexer` | decides which segments this process builds, in the background |
//! | `builder` | builds segments from records and from smaller segments |
//! | `segments` | loads, lists and writes segments |
//! | `segment_object` | fetches one segment, or some of its blocks |
//! | `verify` | compares segments with the records |
//! | `weight` | estimates the size of records, which decides where fine segments exist |

mod builder;
mod candidates;
mod indexer;
mod search;
mod segment_object;
mod segments;
mod verify;
mod weight;

pub(super) use builder::Builder;
pub(super) use indexer::Indexer;
pub(super) use search::Search;
pub(crate) use search::{Effort, Limit};
pub(super) use segments::Segments;
pub(crate) use verify::SegmentFault;
pub(super) use verify::verify;
