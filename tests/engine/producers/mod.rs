//! The idempotent producers of Durable Streams.

mod pages;
mod pipelined;
