//! Makes the visits of one process wait for each other where they would need too much memory, or repeat each other's work.
//!
//! A visit that waits keeps another stream from being visited. So a wait for work that can be postponed has a timeout.

use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard, Semaphore, SemaphorePermit};

use crate::storage::format::manifest::Manifest;
use crate::types::id::StreamHash;

/// Longest wait for a lock or a permit.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// Lets one cleanup of a stream run at a time. Otherwise each would list and test the same objects at the same time.
#[derive(Debug, Default)]
pub(super) struct CleanupLocks([Mutex<()>; 32]);

impl CleanupLocks {
    /// Takes the lock for a stream; `None` after a timeout.
    pub(super) async fn take(&self, stream: &StreamHash) -> Option<MutexGuard<'_, ()>> {
        let byte = usize::from(*stream.as_bytes().first()?);
        let lock = self.0.get(byte % self.0.len())?.lock();
        tokio::time::timeout(WAIT_MAX, lock).await.ok()
    }
}

/// The right of a visit to use much memory. A visit acquires it when it first needs it, and keeps it until this is dropped.
pub(super) struct MemoryPermit<'a> {
    permits: &'a Semaphore,
    held: Option<SemaphorePermit<'a>>,
    wait_max: Duration,
}

impl<'a> MemoryPermit<'a> {
    pub(super) fn new(permits: &'a Semaphore) -> Self {
        Self {
            permits,
            held: None,
            wait_max: WAIT_MAX,
        }
    }

    /// From now on, the visit gets the permit only if one is free at once.
    pub(super) fn stop_waiting(&mut self) {
        self.wait_max = Duration::ZERO;
    }

    /// Acquires the permit only for a stream with several index pages, because even the keys of its chunks are large.
    /// Returns `false` after a timeout.
    pub(super) async fn try_acquire_for(&mut self, stream: &Manifest) -> bool {
        let is_long = match stream.levels.as_slice() {
            [_, pages, above @ ..] => pages.len() > 1 || above.iter().any(|refs| !refs.is_empty()),
            _ => false,
        };
        !is_long || self.try_acquire().await
    }

    /// Acquires the permit, unless the visit has it. Returns `false` after a timeout.
    pub(super) async fn try_acquire(&mut self) -> bool {
        if self.held.is_none() {
            let acquired = tokio::time::timeout(self.wait_max, self.permits.acquire()).await;
            self.held = acquired.ok().and_then(Result::ok);
        }
        self.held.is_some()
    }
}
