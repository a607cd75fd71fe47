//! What several files of tests share: stores, a cluster of processes, and the setups and checks of each mechanism.

pub(crate) mod backups;
pub(crate) mod bad_day;
pub(crate) mod captured_log;
pub(crate) mod cluster;
pub(crate) mod deployments;
pub(crate) mod durable_streams;
pub(crate) mod erasure;
pub(crate) mod fake_store;
pub(crate) mod fast_sessions;
pub(crate) mod feed_folds;
pub(crate) mod feed_races;
pub(crate) mod feeds;
pub(crate) mod fixtures;
pub(crate) mod fleet;
pub(crate) mod journals;
pub(crate) mod objects;
pub(crate) mod producers;
pub(crate) mod read_models;
pub(crate) mod repair;
pub(crate) mod requests;
pub(crate) mod restored_feeds;
pub(crate) mod seeds;
pub(crate) mod shop;
pub(crate) mod sides;
pub(crate) mod simulated_loads;
pub(crate) mod sweeps;
