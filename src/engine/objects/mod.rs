//! Immutable objects that manifests name: uploads and hedged reads.
//!
//! Chunks and index pages are written once, under fresh ids. That makes it safe to cache them, and to send a slow read
//! a second time. An object counts only once a commit names it, and may be removed as soon as a later commit drops it.

pub(crate) mod hedge;
pub(crate) mod upload;
