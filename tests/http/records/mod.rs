//! Records of a stream.

mod append;
mod append_session;
mod auto_create;
mod encryption;
mod read;
mod read_session;
mod running_reads;
mod soak;
mod sse;
