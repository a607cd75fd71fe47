//! Reads the records of a version.
//!
//! `records` serves sequential reads of clients, `runs` the scattered positions of searches, and `held` those who also
//! need trimmed records. All work on one version of a manifest and its immutable objects, so they take no lock. The
//! caller decides how fresh that version is. If its objects were replaced meanwhile, `retry` moves on to a newer one.
//! `ahead` fills the cache for a replay.

pub(crate) mod ahead;
mod bounds;
pub(crate) mod chunk;
pub(crate) mod extent;
pub(crate) mod held;
pub(crate) mod records;
pub(crate) mod retry;
pub(crate) mod runs;
pub(crate) mod waiting;
