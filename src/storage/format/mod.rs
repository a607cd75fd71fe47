//! Stored formats: encoders and decoders without I/O (*pure*).
//!
//! Each file has one kind of object, or rules that follow from stored fields alone. Start with `manifest`, `tail`,
//! `chunk` and `index`, which together make a stream. Several releases may share a bucket, so a format never changes: a
//! change adds a version, and a frozen example in `tests/fixtures/`. Decoders must report damaged input as an error.

pub mod access_token;
pub(crate) mod amount;
pub mod arrivals;
pub(crate) mod backup;
pub mod basin;
pub mod bucket;
pub(crate) mod catalog_marker;
pub mod chunk;
pub(crate) mod config;
pub(crate) mod draft;
pub mod due_marker;
pub mod durable_state;
pub mod encrypted_record;
pub(crate) mod erasures;
pub(crate) mod events;
pub mod expiry;
pub(crate) mod feed;
pub mod identity;
pub mod inbox;
pub mod index;
pub mod journal;
pub mod maintenance;
pub mod manifest;
pub mod manifest_limits;
mod manifest_stored;
pub(crate) mod marks;
pub(crate) mod placeholder;
pub mod producers;
pub mod record;
pub(crate) mod salvage;
pub(crate) mod spare_chunks;
pub mod store_record;
pub mod submission;
pub(crate) mod subscription;
pub mod tail;
pub mod trims;
pub mod usage;
