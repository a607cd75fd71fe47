//! Stored formats of feeds: their markers, checkpoints, positions and backlogs (*pure*).

pub(crate) mod backlog;
pub(crate) mod checkpoint;
pub(crate) mod marker;
pub(super) mod marker_use;
pub(crate) mod position;
