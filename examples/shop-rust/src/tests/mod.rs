//! Tests on the real event store, in memory. They need no server, and do not wait for deadlines.

mod app;
mod rules;
