//! Settings for subscriptions: the allowed receivers, and the queue of the delivery function.
//!
//! The lists of private hosts and queues are a security boundary, because whoever creates a subscription can make Leat
//! send to them.

use crate::api::Receivers;
use crate::cli::config::{Lookup, is_web_function};
use crate::process::checker::{Checker, without_scheme};
use crate::store::queue_url;

/// How a process takes part in the delivery of subscriptions.
#[derive(Debug, Default)]
pub(crate) struct SubscriptionConfig {
    /// Private hosts that webhooks may call, and URLs of the queues to which subscriptions may send.
    pub(crate) receivers: Vec<String>,
    /// `LEAT_DELIVERY_QUEUE`, for functions: URL of the queue of the delivery function.
    pub(crate) queue: Option<String>,
    /// Whether `LEAT_ROLE` is `deliver`: the function gets messages from the queue instead of requests.
    pub(crate) is_delivery_function: bool,
}

impl SubscriptionConfig {
    pub(crate) fn check(checker: &mut Checker<'_>, lookup: Lookup<'_>) -> Self {
        let is_function = lookup("AWS_LAMBDA_RUNTIME_API").is_some() || is_web_function(lookup);
        let of_function = |name| lookup(name).filter(|_| is_function);
        let queue = of_function("LEAT_DELIVERY_QUEUE");
        let is_delivery_function = of_function("LEAT_ROLE").is_some_and(|role| role == "deliver");
        let is_needed = is_delivery_function || queue.is_some();
        if is_needed && queue.as_deref().and_then(without_scheme).is_none() {
            checker.problem(
                "LEAT_DELIVERY_QUEUE must be the URL of a queue of Amazon SQS, not its name or ARN",
            );
        }
        Self {
            receivers: check_receivers(checker),
            queue,
            is_delivery_function,
        }
    }
}

/// Parses the lists of the allowed hosts and queues.
fn check_receivers(checker: &mut Checker<'_>) -> Vec<String> {
    let hosts = Receivers::parse_hosts(&checker.webhook_hosts.take().unwrap_or_default());
    let mut receivers = hosts
        .inspect_err(|why| checker.problem(format!("--webhook-hosts (LEAT_WEBHOOK_HOSTS) {why}")))
        .unwrap_or_default();
    let queues = checker.subscription_queues.take().unwrap_or_default();
    for queue in queues
        .split(',')
        .map(str::trim)
        .filter(|queue| !queue.is_empty())
    {
        let why = "which is not the URL or ARN of a queue";
        match queue_url(queue) {
            Some(url) => receivers.push(url),
            None => checker.problem(format!(
                "--subscription-queues (LEAT_SUBSCRIPTION_QUEUES) contains {queue:?}, {why}"
            )),
        }
    }
    receivers
}
