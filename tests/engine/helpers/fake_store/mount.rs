//! A folder that can be unmounted. Then it looks empty, and refuses writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt;
use leat::storage::{format::store_record::StoreRecord, identified::Identified, key};
use leat::store::{Store, WithExpress, memory};
use leat::types::id::Incarnation;

use super::Faulty;

const ID: Incarnation = Incarnation::from_bytes([1; Incarnation::BYTES]);

/// Whether a folder is mounted. Clones share that.
#[derive(Clone, Debug, Default)]
pub(crate) struct Mount {
    is_away: Arc<AtomicBool>,
}

impl Mount {
    pub(crate) fn is_mounted(&self) -> bool {
        !self.is_away.load(Ordering::Relaxed)
    }

    pub(crate) fn set(&self, is_mounted: bool) {
        self.is_away.store(!is_mounted, Ordering::Relaxed);
    }

    /// The folder with the objects of this store, and a record of its own.
    pub(crate) fn of(&self, inner: Arc<dyn Store>) -> Arc<dyn Store> {
        Faulty::over(with_own_record(inner))
            .with_mount(self)
            .into_store()
    }
}

/// A store as the commands open it, if its express store is in a folder.
pub(crate) fn with_express(store: Arc<dyn Store>, mount: &Mount) -> Arc<dyn Store> {
    let express = Arc::new(Identified::new(mount.of(store.clone()), ID.to_string()));
    Arc::new(WithExpress::new(store, express, key::EXPRESS))
}

/// The objects of a store, with another store record.
fn with_own_record(store: Arc<dyn Store>) -> Arc<dyn Store> {
    let own = memory();
    let record = StoreRecord::new(ID, 0, None).encode();
    let written = own.put(key::STORE, record).now_or_never();
    written.expect("in memory").expect("written");
    Arc::new(WithExpress::new(store, own, key::STORE))
}
