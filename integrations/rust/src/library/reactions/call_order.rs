//! Lets the webhook requests of one subscription run their reactions one after the other.
//!
//! Leat sends one request at a time. Requests still overlap when it has given one up, and a proxy or a cold start can
//! hold a request back until its retry has come. Within one process, a lock and the times of the signatures keep the
//! order. In two processes, a reaction can overlap with its own retry.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::library::reactions::envelope::Envelope;
use crate::library::reactions::signatures::SIGNATURE_AGE_MS_MAX;

/// The lock of one subscription. It guards the time at which the newest admitted request was signed.
type Lock = Arc<Mutex<u64>>;

/// The locks by basin and subscription. Only subscriptions with a reaction get one.
#[derive(Debug, Default)]
pub(super) struct CallOrder(parking_lot::Mutex<HashMap<(String, String), Lock>>);

/// When Leat has signed a request, and how long it waits from then.
#[derive(Clone, Copy)]
pub(super) struct Sending {
    pub(super) signed_at_ms: u64,
    pub(super) timeout_ms: u64,
}

/// Keeps later requests waiting until all clones are dropped.
pub(super) type Admission = Arc<OwnedMutexGuard<u64>>;

impl CallOrder {
    /// Waits for the reactions of earlier requests. The error says why this request must begin no reaction.
    ///
    /// A direct call has no `sending`, because nothing can hold it back.
    pub(super) async fn admit(
        &self,
        envelope: &Envelope,
        sending: Option<Sending>,
        wait_max: Duration,
    ) -> Result<Admission, &'static str> {
        let key = (envelope.basin.clone(), envelope.subscription.clone());
        let lock = self.0.lock().entry(key).or_default().clone();
        let Ok(mut newest_ms) = tokio::time::timeout(wait_max, lock.lock_owned()).await else {
            return Err("a reaction of an earlier request is still running");
        };
        let Some(sending) = sending else {
            return Ok(Arc::new(newest_ms));
        };
        let behind_ms = newest_ms.saturating_sub(sending.signed_at_ms);
        if behind_ms == 0 || behind_ms > 2 * SIGNATURE_AGE_MS_MAX {
            // Two signatures that are so far apart were never valid together, so a clock was set back.
            *newest_ms = sending.signed_at_ms;
        } else if behind_ms >= sending.timeout_ms {
            return Err("a later request has overtaken this one");
        }
        Ok(Arc::new(newest_ms))
    }
}
