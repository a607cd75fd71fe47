//! What all webhook handlers of a stream or store share.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::library::gate::Gate;
use crate::library::reactions::{call_order::CallOrder, signatures::KeyCache};

/// The state belongs to the handle of the stream or store, because a program may create a handler for each request.
#[derive(Debug, Default)]
pub struct HandlerState {
    pub(super) keys: KeyCache,
    pub(super) order: CallOrder,
    /// Whether the program receives webhooks.
    pub(super) has_route: AtomicBool,
    pub(super) route_gate: Gate,
}

impl HandlerState {
    /// Refuses further webhooks, and waits for the running reactions. `last_deliveries` runs first, because the last
    /// deliveries of this process may go to its own route.
    pub async fn finish_routes(&self, last_deliveries: impl Future) {
        if self.has_route.load(Ordering::Relaxed) {
            last_deliveries.await;
        }
        self.route_gate.close().await;
    }
}
