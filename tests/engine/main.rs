//! The engine and the service on a store in memory: concurrency, faults, crashes, and the number of store requests.

#![allow(
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    reason = "a test may fail loudly"
)]
#![allow(
    clippy::disallowed_methods,
    reason = "tests measure the real clock and read their environment"
)]

#[macro_use(apply)]
extern crate macro_rules_attribute;

#[macro_use]
#[path = "../support/simulated_time.rs"]
mod simulated_time;
#[path = "../support/bucket_policy.rs"]
mod bucket_policy;

mod backups;
mod buckets;
mod clocks;
mod cluster;
mod command_reads;
mod contention;
mod creation;
mod damage;
mod deadlines;
mod deletion;
mod doubled_puts;
mod durable;
mod encryption;
mod erasure;
mod event_sizes;
mod event_tools;
mod events;
mod expired_chunks;
mod expiry_races;
mod express;
mod faults;
mod faulty;
mod feed_collections;
mod feed_loads;
mod feed_obstacles;
mod feed_restores;
mod feed_rules;
mod feeds;
mod few_writers;
mod fixtures;
mod fork_trees;
mod forks;
mod guards;
mod idle_processes;
mod inbox;
mod index;
mod inspection;
mod journal_gaps;
mod journal_lanes;
mod journal_reloads;
mod journal_takeovers;
mod journals;
mod library;
mod listing;
mod loads;
mod losses;
mod lost_manifests;
mod memory;
mod model_commands;
mod model_scenarios;
mod models;
mod mount;
mod pipelined_producers;
mod policy;
mod producers;
mod random_arrivals;
mod reads;
mod repair;
mod request_counts;
mod restores;
mod restores_after_loss;
mod round_trips;
mod scale;
mod sessions;
mod short_streams;
mod simulated;
mod simulation;
mod states;
mod states_and_erasures;
mod sweep_loads;
mod sweep_progress;
mod sweep_remains;
mod sweep_sizes;
mod sweep_turns;
mod sweeps;
mod timed;
mod typed;
mod unpolled;
mod uploads;
mod usage;
mod versions;
mod wide_records;
