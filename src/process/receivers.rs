//! The receivers to which the subscriptions of a process may send.
//!
//! These lists are a security boundary, because whoever creates a subscription can make Leat send to its receiver.

use std::sync::Arc;

use crate::api::{Auth, HttpWebhooks, Loopback, Receivers};
use crate::service::subscriptions::Webhooks;

/// The receivers that the operator has allowed. Public HTTPS addresses need no entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct AllowedReceivers {
    /// Private hosts that webhooks may call.
    pub(crate) hosts: Vec<String>,
    /// URLs of queues.
    pub(crate) queues: Vec<String>,
}

impl AllowedReceivers {
    /// A sender of webhooks that signs with the root token of `auth`, and may call these hosts.
    pub(crate) fn webhooks(&self, auth: &Auth, loopback: Loopback) -> Arc<dyn Webhooks> {
        let hosts = self.hosts.clone();
        let receivers = Receivers { hosts, loopback };
        Arc::new(HttpWebhooks::new(auth.clone(), receivers))
    }
}
