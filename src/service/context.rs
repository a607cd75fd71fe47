//! The engine and the settings that all parts of the service use.
//!
//! The parts take the store, the clock and their deadlines from one [`Context`], so that they share the engine's caches.
//!
//! Work that outlives its request must be spawned on `tasks`. A shutdown waits for those tasks, and so does a function
//! in each invocation, both for a limited time. An untracked task could be cut off, or frozen halfway with its function.

use std::sync::Arc;

use tokio_util::task::TaskTracker;

use crate::engine::Engine;
use crate::runtime::backoff::Backoff;
use crate::service::error::{Error, Result};
use crate::storage::key::NEVER_DUE;
use crate::store::{Store, StoreUrl};
use crate::types::config::StorageClass;
use crate::types::error::describe;
use crate::types::time::Deadline;

#[derive(Debug)]
pub(crate) struct Context {
    pub(super) engine: Engine,
    /// The store for tokens, containers and other small objects. It hedges the reads of clients.
    pub(super) store: Arc<dyn Store>,
    /// URLs of the main store and the express store. The store of a test has none.
    pub(super) store_url: Option<StoreUrl>,
    pub(super) express_url: Option<StoreUrl>,
    /// Storage class of streams whose configuration names none.
    pub(super) default_storage_class: StorageClass,
    /// Whether streams of class `express` are accepted.
    pub(super) accepts_express: bool,
    /// Work that continues after its request: deletions of basins, collections of feeds, writes of usage.
    pub(super) tasks: TaskTracker,
}

impl Context {
    /// The backoff between the attempts of a change. It gives up after the write timeout.
    pub(crate) fn backoff(&self) -> Backoff {
        Backoff::new(self.engine.latency().estimate(), self.deadline())
    }

    /// Deletes an object that is no longer needed, such as a marker. Errors are only logged, because a leftover does no
    /// harm. It skips [`NEVER_DUE`], which is no valid key, but the value by which a manifest says that it has no due
    /// marker.
    pub(crate) async fn remove_unused(&self, key: &str) {
        if key != NEVER_DUE
            && let Err(error) = self.store().delete(key).await
        {
            tracing::warn!(
                error = describe(&error),
                key,
                "cannot remove an object that is not needed any more"
            );
        }
    }

    /// Rejects a storage class that this server does not accept.
    pub(crate) fn check_class(&self, class: Option<StorageClass>) -> Result<()> {
        if class == Some(StorageClass::Express) && !self.accepts_express {
            let message = "storage_class `express` is not available here, because there is no express store: use `standard`";
            return Err(Error::Invalid(message.to_owned()));
        }
        Ok(())
    }

    pub(crate) fn store(&self) -> &dyn Store {
        &*self.store
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.engine.clock().now_ms()
    }

    pub(crate) fn deadline(&self) -> Deadline {
        Deadline::after(self.engine.options().write_timeout)
    }
}
