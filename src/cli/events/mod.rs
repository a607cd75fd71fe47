//! `leat events`: reads, follows, appends and erases events from the command line, and lists timers.
//!
//! Unlike the other commands, it is a client of the HTTP API, and needs a URL and a token instead of access to the store.
//! So it must cope with lost responses and with gateways. It shares the HTTP client of the crate `leat-events`.
//!
//! A retried append is stored once, because its first event has an id. Running the command again is safe only with the same
//! id. A retried erasure continues the unfinished one, but can also erase matching events that were appended since.

mod append;
mod client;
pub(crate) mod command;
mod erase;
pub(crate) mod flags;
mod output;
mod read;
mod states;
mod timers;
mod versions;
