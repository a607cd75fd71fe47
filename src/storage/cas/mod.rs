//! CAS documents: the commit protocol, loads, headers.
//!
//! Basin records, bucket records, manifests and subscriptions change by compare-and-swap (CAS) only: a writer loads a
//! version, and replaces it with a PUT that is conditional on its ETag. Of several concurrent writers one wins, and the
//! others load the new version and retry. Everything here is generic over the kind of document. See
//! `docs/design/commits.md`.

pub mod commit;
pub(crate) mod conflict;
pub mod document;
pub mod header;
mod sends;
