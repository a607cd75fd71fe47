//! Handles the messages with which a queue of Amazon SQS invokes a Lambda function.
//!
//! A message has no signature, because IAM decides who may send to the queue. The handler goes on after a failure, or
//! good messages would follow a bad one into the dead-letter queue, untried. It holds back only the messages that must
//! keep their order, or that would fail for the same outage.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::library::reactions::error::{DeliveryError, FailureKind, ReactionError};
use crate::library::reactions::reactor::{Batch, Reactor, TimeLimit};
use crate::library::typed::DomainEvent;

/// The event with which a queue invokes a Lambda function. Use it as the payload of `lambda_runtime::LambdaEvent`.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct SqsBatch {
    #[serde(rename = "Records")]
    messages: Vec<Message>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Message {
    message_id: String,
    body: String,
    #[serde(default)]
    attributes: Attributes,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Attributes {
    /// Only a FIFO queue has groups, and promises the order within each.
    message_group_id: Option<String>,
    approximate_receive_count: Option<String>,
}

/// The result of a Lambda function for a queue, with the messages that the queue must deliver again.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[must_use = "the function must return this response, or the queue deletes the failed messages"]
#[non_exhaustive]
pub struct SqsResponse {
    batch_item_failures: Vec<ItemFailure>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ItemFailure {
    item_identifier: String,
}

/// How a function tells the queue about failed messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailureReport {
    /// The invocation fails, so all its messages come again.
    Error,
    /// The response lists the failed messages.
    BatchItems,
}

/// The progress of one invocation.
pub(super) struct Invocation<'a, E> {
    reactor: &'a Reactor<E>,
    limit: TimeLimit,
    failed_groups: BTreeSet<String>,
    unavailable_subscriptions: BTreeSet<String>,
    /// While the store is unavailable, each further message would wait for a whole timeout.
    has_store_failed: bool,
}

impl<'a, E: DomainEvent> Invocation<'a, E> {
    pub(super) fn new(reactor: &'a Reactor<E>, limit: TimeLimit) -> Self {
        Self {
            reactor,
            limit,
            failed_groups: BTreeSet::new(),
            unavailable_subscriptions: BTreeSet::new(),
            has_store_failed: false,
        }
    }

    pub(super) async fn handle(
        mut self,
        batch: SqsBatch,
        report: FailureReport,
    ) -> Result<SqsResponse, DeliveryError> {
        let count = batch.messages.len();
        let mut first_error = None;
        let mut batch_item_failures = Vec::new();
        for message in batch.messages {
            if let Err(error) = self.handle_message(&message).await {
                first_error.get_or_insert(error);
                self.failed_groups
                    .extend(message.attributes.message_group_id);
                let item_identifier = message.message_id;
                batch_item_failures.push(ItemFailure { item_identifier });
            }
        }
        // If no message has succeeded, an error repeats the same ones, and also shows in the metrics of the function.
        let can_report = report == FailureReport::BatchItems && batch_item_failures.len() < count;
        match first_error {
            Some(error) if !can_report => Err(DeliveryError::of(&error)),
            _ => Ok(SqsResponse {
                batch_item_failures,
            }),
        }
    }

    async fn handle_message(&mut self, message: &Message) -> Result<(), ReactionError> {
        let envelope = self
            .reactor
            .open(message.body.as_bytes())
            .map_err(|reply| {
                tracing::error!(
                    error = reply.text,
                    message_id = message.message_id,
                    "a message of SQS has failed"
                );
                reply.text
            })?;
        let Attributes {
            message_group_id,
            approximate_receive_count,
        } = &message.attributes;
        if self.has_store_failed
            || self
                .unavailable_subscriptions
                .contains(&envelope.subscription)
            || message_group_id
                .as_ref()
                .is_some_and(|group| self.failed_groups.contains(group))
        {
            return Err("an earlier message has failed".into());
        }
        let batch = Batch {
            envelope,
            attempt: approximate_receive_count
                .as_ref()
                .and_then(|count| count.parse().ok()),
            limit: self.limit,
        };
        for index in 0..batch.envelope.events.len() {
            if self.limit.end.has_passed() {
                return Err("the time of the invocation is over".into());
            }
            let outcome = timeout(
                self.limit.cut.remaining(),
                self.reactor.react(&batch, index),
            )
            .await;
            if let Err(failure) = outcome.unwrap_or_else(|_| Err(batch.overdue(index))) {
                self.has_store_failed = failure.error.is_outage_of_store();
                if failure.error.kind == FailureKind::Unavailable {
                    self.unavailable_subscriptions
                        .insert(batch.envelope.subscription);
                }
                return Err(failure.error);
            }
        }
        Ok(())
    }
}
