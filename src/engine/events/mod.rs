//! What events add to a stream: conditions, ids, saved states and erasures.
//!
//! Each type here wraps the handle of a stream. Start with `stream_events`, which reads and appends events.

pub(super) mod erase;
mod id_search;
pub(super) mod index;
mod repeat;
pub(super) mod rewrite;
pub(super) mod selection;
pub(super) mod states;
pub(super) mod stream_events;
mod untrim;
