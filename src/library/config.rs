//! Checks the settings of a program that embeds Leat as a library.
//!
//! The checks are those of the command line, but `LEAT_*` variables are ignored. The environment still tells whether
//! the program is a Lambda function, which is frozen between invocations and so must run no background work.

use crate::api::Receivers;
use crate::cli::config::{Stores, variable, working_folder};
use crate::process::checker::{Checker, MEMORY_MIB, MIB};
use crate::runtime::executable::is_function;
use crate::store::queue_url;

#[derive(Debug)]
pub(crate) struct LibraryConfig {
    pub(crate) stores: Stores,
    pub(crate) memory_bytes: usize,
    /// Whether the program is a Lambda function.
    pub(crate) is_function: bool,
    pub(crate) deliveries: DeliveryConfig,
}

/// Who delivers the subscriptions of a program, and to which receivers.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeliveryConfig {
    /// Whether the program delivers itself, also to its own machine.
    pub(crate) is_local: bool,
    /// The queue of the delivery function.
    pub(crate) queue: Option<String>,
    /// The private hosts and the queues to which subscriptions may send.
    pub(crate) receivers: Vec<String>,
}

impl DeliveryConfig {
    /// Checks the settings, and turns the ARNs of queues into URLs.
    fn check(self, checker: &mut Checker<'_>) -> Self {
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
        let mut receivers = Vec::new();
        for receiver in &self.receivers {
            match (queue_url(receiver), Receivers::parse_hosts(receiver)) {
                (Some(url), _) => receivers.push(url),
                (None, Ok(hosts)) => receivers.extend(hosts),
                (None, Err(why)) => {
                    checker.problem(format!(
                        "allow_receivers {why}, and a queue needs its URL or ARN"
                    ));
                }
            }
        }
        Self {
            queue,
            receivers,
            ..self
        }
    }
}

impl LibraryConfig {
    /// Checks the settings and the variables of AWS. The error has one line for each invalid value.
    pub(crate) fn check(
        url: &str,
        express_url: Option<&str>,
        memory_mib: Option<usize>,
        deliveries: DeliveryConfig,
    ) -> Result<Self, Vec<String>> {
        let folder = working_folder();
        let mut checker = Checker::new(&folder, &variable);
        let stores = checker.stores(["url", "express_store"], url, express_url);
        if let Some(mib) = memory_mib.filter(|mib| !MEMORY_MIB.contains(mib)) {
            let (min, max) = MEMORY_MIB.into_inner();
            checker.problem(format!(
                "memory_mib is {mib}; it must be a number from {min} to {max}"
            ));
        }
        let memory_bytes =
            memory_mib.map_or_else(|| checker.memory(None), |mib| mib.saturating_mul(MIB));
        let deliveries = deliveries.check(&mut checker);
        checker.finish(Self {
            stores,
            memory_bytes,
            is_function: is_function(),
            deliveries,
        })
    }
}
