//! The fields that events, erasures and feeds add to the header of a document (*pure*).
//!
//! | file | content |
//! |---|---|
//! | `erasure_list` | the erased positions that a manifest remembers |
//! | `event_index` | the event index of a stream, and the ranges of its segments |
//! | `feed_role` | what the header of a document says about a feed |

pub(crate) mod erasure_list;
pub(crate) mod event_index;
pub(crate) mod feed_role;
