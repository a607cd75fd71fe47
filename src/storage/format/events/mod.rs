//! Stored formats of queries, the event index and saved states (*pure*).

pub(crate) mod query;
pub(crate) mod segment;
pub(crate) mod segment_blocks;
pub(crate) mod segment_set;
pub(crate) mod state;
pub(crate) mod state_passes;
