//! Reads the records of a version.

mod bounds;
mod chunk;
pub(crate) mod held;
pub(crate) mod records;
pub(crate) mod runs;
