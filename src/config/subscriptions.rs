//! Settings for subscriptions. They are apart from the other settings, whose types are public and cannot get more fields.

use crate::config::{Lookup, check::Checker};

/// How a process takes part in the delivery of subscriptions.
#[derive(Debug, Default)]
pub(crate) struct SubscriptionConfig {
    /// Private hosts that webhooks may call, and URLs of the queues to which subscriptions may send.
    pub(crate) webhook_hosts: Vec<String>,
    /// `LEAT_DELIVERY_QUEUE`, for functions: URL of the queue of the delivery function.
    pub(crate) queue: Option<String>,
    /// Whether `LEAT_ROLE` is `deliver`: the function gets messages from the queue instead of requests.
    pub(crate) is_delivery_function: bool,
}

impl SubscriptionConfig {
    pub(super) fn check(checker: &mut Checker<'_>, lookup: Lookup<'_>) -> Self {
        let of_function = |name| lookup("AWS_LAMBDA_RUNTIME_API").and_then(|_| lookup(name));
        let queue = of_function("LEAT_DELIVERY_QUEUE");
        let is_delivery_function = of_function("LEAT_ROLE").is_some_and(|role| role == "deliver");
        let is_url = |text: &str| text.starts_with("https://") || text.starts_with("http://");
        if queue.as_deref().map_or(is_delivery_function, |queue| !is_url(queue)) {
            checker
                .problem("LEAT_DELIVERY_QUEUE must be the URL of a queue of Amazon SQS, not its name or ARN");
        }
        Self { webhook_hosts: std::mem::take(&mut checker.webhook_hosts), queue, is_delivery_function }
    }
}
