//! Parses the body of a webhook request or of a queue message (*pure*).
//!
//! `service/subscriptions/receivers/payload.rs` writes these bodies. Unknown fields are ignored, because the sender may be a later
//! release of Leat.

use serde::Deserialize;

use crate::types::{event::History, sent_event::SentEvent};

/// A batch of events from one subscription.
#[derive(Deserialize)]
pub(super) struct Envelope {
    #[serde(rename = "subscription_id")]
    pub(super) subscription: String,
    pub(super) basin: String,
    history: Option<String>,
    /// The earlier history to which the position of a resent event belongs.
    parked_in: Option<String>,
    #[serde(default, rename = "resent")]
    pub(super) is_resent: bool,
    when: Option<String>,
    pub(super) events: Vec<SentEvent>,
}

impl Envelope {
    /// The history to which the positions of the events belong.
    pub(super) fn history(&self) -> Option<History> {
        self.parked_in
            .as_ref()
            .or(self.history.as_ref())?
            .parse()
            .ok()
    }

    pub(super) fn has_timers(&self) -> bool {
        self.when.as_deref() == Some("due")
    }
}
