//! CAS documents: the commit protocol, loads, headers.
//!
//! Basin records, bucket records and manifests are documents that change by compare-and-swap only. Everything here is
//! generic over the kind of document.

pub mod backoff;
pub mod commit;
pub mod document;
mod features;
pub mod header;
