//! The Durable Streams API, apart from what its public test suite covers.

mod conditions;
mod long_reads;
mod protocol;
mod text;
