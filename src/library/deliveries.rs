//! Who delivers the subscriptions of a program that embeds Leat, and to which receivers.

use std::sync::Arc;

use crate::api::{Auth, Loopback, Receivers};
use crate::lambda::Queue;
use crate::process::{AllowedReceivers, Checker, ProcessKind};
use crate::runtime::executable::is_function;
use crate::service::subscriptions::{DeliveryOptions, DeliveryRole, Webhooks};
use crate::store::queue_url;

/// The settings of a [`Builder`](crate::Builder) for subscriptions.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeliveryConfig {
    /// Whether the program delivers itself, also to its own machine.
    pub(super) is_local: bool,
    /// The queue of the delivery function.
    pub(super) queue: Option<String>,
    receivers: AllowedReceivers,
}

impl DeliveryConfig {
    /// Checks the settings, and turns the ARNs of queues into URLs. `receivers` has hosts and queues.
    pub(super) fn check(mut self, receivers: &[String], checker: &mut Checker<'_>) -> Self {
        if self.is_local && is_function() {
            checker.problem("deliver_locally does not work in a Lambda function, which is frozen between invocations: use delivery_queue");
        } else if self.is_local && self.queue.is_some() {
            checker.problem("choose either deliver_locally or delivery_queue");
        }
        let queue = self.queue.as_deref().and_then(queue_url);
        if let (Some(given), None) = (&self.queue, &queue) {
            checker.problem(format!(
                "delivery_queue is {given:?}; it must be the URL or ARN of a queue of Amazon SQS"
            ));
        }
        for receiver in receivers {
            match (queue_url(receiver), Receivers::parse_hosts(receiver)) {
                (Some(url), _) => self.receivers.queues.push(url),
                (None, Ok(hosts)) => self.receivers.hosts.extend(hosts),
                (None, Err(why)) => {
                    checker.problem(format!(
                        "allow_receivers {why}, and a queue needs its URL or ARN"
                    ));
                }
            }
        }
        Self { queue, ..self }
    }

    /// The options of the service. Unless the program delivers locally, it sends webhooks only once it has a router.
    pub(super) fn options(&self, kind: ProcessKind) -> DeliveryOptions {
        let is_server = matches!(kind, ProcessKind::Server { .. });
        let mut options = DeliveryOptions {
            role: is_server.then_some(DeliveryRole::Deliverer),
            allowed_queues: self.receivers.queues.clone(),
            ..DeliveryOptions::default()
        };
        if self.queue.is_some() {
            options.queue = Some(Arc::new(Queue(self.queue.clone())));
        }
        if self.is_local {
            options.webhooks = Some(self.webhooks(kind, &Auth::Open, Loopback::Allowed));
        } else {
            options.url_check = Some(self.webhooks(kind, &Auth::Open, Loopback::IfNamed));
        }
        options
    }

    /// A sender of webhooks. A function never calls its own machine, whatever `loopback` says.
    pub(super) fn webhooks(
        &self,
        kind: ProcessKind,
        auth: &Auth,
        loopback: Loopback,
    ) -> Arc<dyn Webhooks> {
        match kind {
            ProcessKind::Function => self.receivers.webhooks(auth, Loopback::Never),
            _ => self.receivers.webhooks(auth, loopback),
        }
    }
}
