//! The sweeper, which removes expired records and unused objects, and merges small chunks.

mod basics;
mod expired_chunks;
mod loads;
mod progress;
mod remains;
mod scale;
mod sizes;
mod turns;
