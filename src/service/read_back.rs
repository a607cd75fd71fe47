//! Random values in the store, by which two processes find out whether they use the same store.
//!
//! A copy of a store has the same id and can have the same URL, but it lacks what was written after the copying. The
//! values lie among the objects of the consistency probe. As there, a crash leaves only a tiny object, which nothing reads.

use std::sync::Arc;

use bytes::Bytes;

use crate::service::context::Context;
use crate::service::error::Result;
use crate::store::PROBE_PREFIX;
use crate::types::id::random_hex;

/// Writes and reads the random values.
#[derive(Clone, Debug)]
pub(crate) struct ReadBack(pub(super) Arc<Context>);

impl ReadBack {
    /// Stores a new random value, runs `ask` with the id of its object, and deletes the object. Returns the value and
    /// the result of `ask`.
    pub(crate) async fn with_value<F: Future>(
        &self,
        ask: impl FnOnce(String) -> F,
    ) -> Result<(String, F::Output)> {
        let id = random_hex();
        let key = key(&id);
        let value = random_hex();
        let written = self.0.store().put(&key, Bytes::from(value.clone())).await;
        let outcome = match written {
            Ok(_) => Ok((value, ask(id).await)),
            Err(error) => Err(error.into()),
        };
        self.0.remove_unused(&key).await;
        outcome
    }

    /// The value that another process has stored with this id. It is empty if this store lacks the object.
    pub(crate) async fn read(&self, id: &str) -> Result<String> {
        let object = self.0.store().get(&key(id)).await?;
        let bytes = object.map(|object| object.bytes).unwrap_or_default();
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

fn key(id: &str) -> String {
    format!("{PROBE_PREFIX}{id}")
}
