//! Events: queries, append conditions, the event index and saved states.

mod aggregates;
mod basics;
mod batches;
mod command_reads;
mod guards;
mod sizes;
mod states;
mod tools;
