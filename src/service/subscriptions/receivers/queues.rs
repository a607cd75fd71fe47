//! Sends events to a queue of Amazon SQS, one in each message.
//!
//! Leat sends with its own credentials, so a client can choose only among the queues that the operator has allowed. SQS
//! can fail single messages of a request. Only the events before the first failure then count as sent, and the retry
//! may duplicate later ones. A FIFO queue drops those duplicates by their ids.

use futures::FutureExt;

use crate::service::subscriptions::Subscriptions;
use crate::service::subscriptions::error::{Error, Result};
use crate::service::subscriptions::receivers::outcome::Refusal;
use crate::service::subscriptions::receivers::payload::{Batch, Event};
use crate::storage::format::subscription::parked_answer::QUEUE_FAILURE;
use crate::storage::format::subscription::{LikelyCause, Subscription};
use crate::store::{QueueClient, QueueMessage, queue_url};
use crate::types::secret::short_id;
use crate::types::{due, error::describe, query::TAG, record::SequencedRecord, time::Deadline};

/// Size of a message, and of all messages of a request, that a queue takes unless its owner has set a lower limit.
const BYTES_MAX: u64 = 256 * 1_024;
/// Limits of SQS.
const MESSAGES_MAX: usize = 10;
const GROUP_BYTES_MAX: usize = 128;

/// The URL of an allowed queue that a client has given by its name, URL or ARN.
pub(crate) fn resolve<'a>(subscriptions: &'a Subscriptions, queue: &str) -> Result<&'a str> {
    let allowed = subscriptions.shared.allowed_queues.iter();
    let url = queue_url(queue);
    let mut found = allowed.filter(|allowed| {
        url.as_ref() == Some(allowed) || allowed.rsplit('/').next() == Some(queue)
    });
    let refused = || {
        Error::invalid(
            "`queue` is not allowed; the operator can allow it with --subscription-queues, SubscriptionQueues of the template, or `allow_receivers` of the Rust library",
        )
    };
    let first = found.next().ok_or_else(refused)?;
    if found.any(|other| other != first) {
        return Err(Error::invalid(format!(
            "several allowed queues have the name `{queue}`: give its URL or ARN"
        )));
    }
    Ok(first)
}

pub(crate) fn is_fifo(url: &str) -> bool {
    url.ends_with(".fifo")
}

/// Sends the first events of a batch, and returns their number. It begins no request after the `end` of the attempt, and
/// no further one after `halfway` or a failure.
#[expect(
    clippy::result_large_err,
    reason = "a refusal is moved once for each call of a receiver"
)]
pub(crate) async fn send(
    url: &str,
    doc: &Subscription,
    batch: &Batch,
    halfway: Deadline,
    end: Deadline,
) -> std::result::Result<usize, Refusal> {
    let failed = |cause, why| Refusal::new(cause, format!("{QUEUE_FAILURE}{why}"));
    let client = QueueClient::new(url)
        .boxed()
        .await
        .map_err(|error| failed(LikelyCause::Outage, describe(&*error)))?;
    if end.has_passed() {
        return Err(Error::too_late().into());
    }
    let mut sent = 0;
    while sent < batch.events.len() && (sent == 0 || !halfway.has_passed()) {
        let messages = next_request(doc, batch, sent);
        let count = messages.len();
        match client.send_batch(messages).await {
            Ok(()) => sent += count,
            Err(unsent) if sent + unsent.index > 0 => return Ok(sent + unsent.index),
            Err(unsent) => {
                let cause = if unsent.is_invalid {
                    LikelyCause::Content
                } else {
                    LikelyCause::Outage
                };
                return Err(failed(cause, unsent.why).with_answer(&unsent.explanation));
            }
        }
    }
    Ok(sent)
}

/// The messages of one request, for the events from the index `from` on. SQS can fail a message and accept the next, so
/// for a FIFO queue no two of them have the same group.
fn next_request(doc: &Subscription, batch: &Batch, from: usize) -> Vec<QueueMessage> {
    let is_fifo = is_fifo(doc.settings.queue());
    let bytes_max = doc.settings.batch_bytes.unwrap_or(BYTES_MAX).min(BYTES_MAX);
    let mut messages = Vec::<QueueMessage>::new();
    let mut bytes = 0;
    for (index, event) in batch
        .events
        .iter()
        .enumerate()
        .skip(from)
        .take(MESSAGES_MAX)
    {
        let group = is_fifo.then(|| group_of(doc, event));
        if is_fifo && messages.iter().any(|earlier| earlier.group == group) {
            break;
        }
        let (body, _) = batch.encode(doc, index..index + 1, bytes_max);
        bytes += body.len() as u64;
        if bytes > BYTES_MAX && !messages.is_empty() {
            break;
        }
        let id = is_fifo.then(|| batch.message_id(doc, event));
        messages.push(QueueMessage { body, group, id });
    }
    messages
}

/// The tags of a record that begin with `group_by_tag`.
fn group_tags<'a>(
    doc: &'a Subscription,
    record: &'a SequencedRecord,
) -> impl Iterator<Item = &'a [u8]> {
    let prefix = doc.settings.group_by_tag.as_deref();
    let tags = record.headers.iter().filter(|header| header.name == TAG);
    tags.map(|header| &*header.value).filter(move |tag| {
        prefix.is_some_and(|prefix| tag.starts_with(prefix.as_bytes())) && !due::is_reserved(tag)
    })
}

/// Whether an event belongs to several groups. Its message can have only the first.
pub(crate) fn has_several_groups(doc: &Subscription, event: &Event) -> bool {
    let Event::Change(_, record) = event else {
        return false;
    };
    let mut tags = group_tags(doc, record);
    let first = tags.next();
    tags.any(|tag| Some(tag) != first)
}

/// The FIFO message group of an event: its first tag with the prefix `group_by_tag`, or else its stream. A name that
/// SQS would refuse is hashed.
fn group_of(doc: &Subscription, event: &Event) -> String {
    let group = match event {
        Event::Expired { .. } => doc
            .settings
            .stream
            .as_deref()
            .unwrap_or("expired")
            .as_bytes(),
        Event::Change(event, record) => group_tags(doc, record)
            .next()
            .unwrap_or(event.stream.as_str().as_bytes()),
    };
    if group.len() <= GROUP_BYTES_MAX && group.iter().all(u8::is_ascii_graphic) {
        String::from_utf8_lossy(group).into_owned()
    } else {
        short_id(group)
    }
}
