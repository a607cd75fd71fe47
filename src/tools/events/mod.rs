//! `leat events`: a client of the HTTP API, which needs no store.

pub(crate) mod append;
pub(crate) mod client;
pub(crate) mod erase;
pub(crate) mod output;
pub(crate) mod read;
pub(crate) mod states;
mod versions;
mod wait;
