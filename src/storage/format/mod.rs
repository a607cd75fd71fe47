//! Stored formats: encoders and decoders without I/O (*pure*).

pub mod access_token;
pub mod arrivals;
pub(crate) mod backup;
pub mod basin;
pub mod bucket;
pub(crate) mod catalog_marker;
pub mod chunk;
mod config;
pub mod due_marker;
pub mod durable_state;
pub mod encrypted_record;
pub mod expiry;
pub mod identity;
pub mod inbox;
pub mod index;
pub mod journal;
pub mod maintenance;
pub mod manifest;
pub mod manifest_limits;
mod manifest_stored;
pub mod producers;
pub mod record;
pub mod store_record;
pub mod submission;
pub mod tail;
pub mod trims;
pub mod usage;
