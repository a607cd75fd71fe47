//! Lets `Leat::close` stop new reactions, and wait for the running ones.
//!
//! A reaction usually acts on another service, and then records that in the store. If the store were closed in between,
//! the retry would act again. So the store stays open until the gates of its handlers have closed.

use std::time::Duration;

use tokio::{sync::watch, time::timeout};

use crate::types::subscription::TIMEOUT_MS_MAX;

/// The longest time of a reaction, and some more for the commit of its outcome.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(TIMEOUT_MS_MAX + 5_000);

/// Keeps [`Gate::close`] waiting until it is dropped. Its value becomes `true` when the holder should finish.
pub type Pass = watch::Receiver<bool>;

/// Tracks the running work of handlers, until it is closed.
#[derive(Debug, Default)]
pub struct Gate(watch::Sender<bool>);

impl Gate {
    /// Admits new work. `None` once the gate is closing.
    pub fn enter(&self) -> Option<Pass> {
        Some(self.0.subscribe()).filter(|pass| !*pass.borrow())
    }

    /// Refuses new work, and waits until all passes are dropped.
    pub async fn close(&self) {
        self.0.send_replace(true);
        if timeout(CLOSE_TIMEOUT, self.0.closed()).await.is_err() {
            tracing::warn!("a handler did not finish in time, so its last events will come again");
        }
    }
}
