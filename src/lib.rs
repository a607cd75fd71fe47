//! Leat: a serverless, durable stream store on an object-store bucket.
//!
//! ARCHITECTURE.md describes the layers. A good order to read the code is `types/record.rs`, `storage/format/manifest.rs`,
//! `engine/append/admission.rs`, `engine/append/commit.rs`, `service/s2/records.rs`, `api/s2/records.rs`.

pub mod api;
pub mod backup;
pub mod commands;
pub mod config;
mod cpu;
pub mod engine;
mod freeze;
pub mod inspect;
pub mod lambda;
pub mod memory;
mod progress;
mod question;
pub mod recover;
pub mod repair;
pub mod root_token;
pub mod serve;
pub mod service;
pub mod setup;
pub mod storage;
pub mod store;
pub mod sweeper;
pub mod telemetry;
mod transfer;
pub mod types;
mod walk;
