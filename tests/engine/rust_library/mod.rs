//! The library for Rust, with a store of its own or connected to a server: typed events, models, views (read models) and handlers.

mod batches;
mod command_results;
mod connection_sample;
mod connections;
mod declarations;
mod delivery_queue;
mod deployments;
mod erasures;
mod event_scenarios;
mod feeds;
mod handlers;
mod library;
mod mistakes;
mod model_commands;
mod model_lists;
mod model_scenarios;
mod models;
mod read_models;
mod reads;
mod school_sample;
mod started_handlers;
mod subscriptions;
mod trial_sample;
