//! Creation and deletion: how streams and containers begin, fork, expire and end.

mod buckets;
mod creation;
mod deletion;
mod expiry_races;
mod fork_trees;
mod forks;
mod listing;
mod racing_append;
mod short_streams;
