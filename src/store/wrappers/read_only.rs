//! Wrapper that keeps every write away from a store.
//!
//! A read-only server refuses most changes before they begin. This wrapper holds its promise for all other code: the
//! write fails with a definite error, and no request is sent.

use std::sync::Arc;

use async_trait::async_trait;

use crate::store::{Error, Operation, Result, Store, delegate};

/// A store that passes reads on, and refuses writes.
#[derive(Debug)]
pub(crate) struct ReadOnlyStore(pub(crate) Arc<dyn Store>);

/// The cause of a write that a [`ReadOnlyStore`] has refused.
#[derive(Debug, thiserror::Error)]
#[error("this server runs with `--read-only`")]
pub(crate) struct ReadOnlyServer;

impl ReadOnlyStore {
    #[allow(clippy::unused_self, reason = "`delegate!` calls a method")]
    fn refuse(&self, operation: Operation, key: &str) -> Result<&dyn Store> {
        Err(Error::refused(operation, key, ReadOnlyServer))
    }
}

#[async_trait]
impl Store for ReadOnlyStore {
    delegate!(get, get_if_changed, get_range, list => self.0);
    delegate!(put, create, replace, copy, delete => self.refuse(operation, key)?);
}

impl Error {
    /// Whether a [`ReadOnlyStore`] has refused the request.
    pub(crate) fn is_from_read_only_server(&self) -> bool {
        matches!(self, Self::Refused { source, .. } if source.is::<ReadOnlyServer>())
    }
}
