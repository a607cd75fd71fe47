//! Stored formats of erasures and erased records (*pure*).

pub(crate) mod erased;
pub(crate) mod erasure;
pub(crate) mod rule;
