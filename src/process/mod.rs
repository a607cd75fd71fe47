//! Opens the stores of a process.

pub(crate) mod checker;
pub(crate) mod root_token;
pub(crate) mod stores;
