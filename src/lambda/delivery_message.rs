//! The messages in the queue of the delivery function, and the rules for when to send one (*pure*).
//!
//! Every message costs an invocation, and the function sends messages to itself. [`Debouncer`] debounces changes,
//! [`Reminders`] keeps chains of messages from multiplying, and [`Polls`] backs off. Their state is per process, and
//! losing it only causes extra messages. Record a message only after it was sent, or a delivery would wait for one that
//! never comes.

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::storage::format::subscription::Topic;
use crate::storage::key::FEED_MARKERS;
use crate::types::id::{Incarnation, StreamHash};
use crate::types::name::{BasinName, BucketName, ContainerName};

/// Time within which changes share one delivery.
const SHARED_MS: u64 = 1_000;

/// Event with messages from SQS.
#[derive(Debug, Deserialize)]
pub(super) struct Batch {
    #[serde(rename = "Records")]
    records: Vec<SqsRecord>,
}

#[derive(Debug, Deserialize)]
struct SqsRecord {
    body: String,
}

/// A reason to look for work.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// S3 has stored a marker of this feed.
    Marker(Incarnation),
    /// Leat has asked for a delivery. `due_ms` identifies a reminder, and is 0 in other requests.
    Request { topic: Topic, due_ms: u64 },
    /// A subscription has changed, but the announcement in the store has failed.
    Announcement { topic: Topic, retries: u8 },
}

impl Batch {
    /// The distinct messages of the batch. The test event of S3 and notifications about other objects are left out,
    /// since those would make the function trigger itself.
    pub(super) fn messages(&self) -> Vec<Message> {
        let mut messages = Vec::new();
        for body in self
            .records
            .iter()
            .filter_map(|record| serde_json::from_str::<Value>(&record.body).ok())
        {
            let notifications = body
                .get("Records")
                .and_then(Value::as_array)
                .into_iter()
                .flatten();
            for message in notifications
                .filter_map(Message::marker)
                .chain(Message::request(&body))
            {
                if !messages.contains(&message) {
                    messages.push(message);
                }
            }
        }
        messages
    }
}

impl Message {
    /// Body of a request.
    pub(super) fn encode(topic: &Topic, due_ms: u64) -> String {
        Self::encode_with(topic, "due_ms", due_ms)
    }

    /// Body of a [`Message::Announcement`].
    pub(super) fn encode_announcement(topic: &Topic, retries: u8) -> String {
        Self::encode_with(topic, "announce", retries.into())
    }

    fn encode_with(Topic { container, stream }: &Topic, field: &str, value: u64) -> String {
        let stream = stream.map(|hash| hash.to_string());
        json!({ container.kind(): container.as_str(), "stream": stream, field: value }).to_string()
    }

    fn request(body: &Value) -> Option<Self> {
        let container = match body.get("basin") {
            Some(name) => ContainerName::Basin(BasinName::try_from(name.as_str()?).ok()?),
            None => {
                ContainerName::Bucket(BucketName::try_from(body.get("bucket")?.as_str()?).ok()?)
            }
        };
        let stream = body
            .get("stream")
            .and_then(Value::as_str)
            .and_then(StreamHash::parse);
        let topic = Topic { container, stream };
        if let Some(retries) = body.get("announce").and_then(Value::as_u64) {
            let retries = u8::try_from(retries).unwrap_or(u8::MAX);
            return Some(Self::Announcement { topic, retries });
        }
        Some(Self::Request {
            topic,
            due_ms: body.get("due_ms").and_then(Value::as_u64).unwrap_or(0),
        })
    }

    fn marker(notification: &Value) -> Option<Self> {
        // Notifications have URL-encoded keys, and some stores encode even the slashes.
        let key = notification
            .pointer("/s3/object/key")?
            .as_str()?
            .replace("%2F", "/");
        let (feed, _) = key.rsplit_once(FEED_MARKERS)?.1.split_once('/')?;
        Incarnation::parse(feed).map(Self::Marker)
    }
}

/// Basins and buckets that are polled because they have markers: the end of each feed, and the polls since it has changed.
#[derive(Debug, Default)]
pub(super) struct Polls(Vec<(Topic, Option<u64>, u32)>);

impl Polls {
    /// The time until the next poll. A marker normally disappears a few seconds after its stream's last change. That of
    /// a damaged stream or an idle journal stays, so the polls back off to half a minute.
    pub(super) fn next_pause(&mut self, topic: &Topic, tail: Option<u64>) -> Duration {
        let same = self
            .0
            .iter()
            .find(|(own, known, _)| (own, *known) == (topic, tail));
        let quiet = same.map_or(0, |(.., quiet)| quiet.saturating_add(1));
        self.end(topic);
        self.0.push((topic.clone(), tail, quiet));
        Duration::from_secs(1 << quiet.saturating_sub(5).min(5))
    }

    pub(super) fn end(&mut self, topic: &Topic) {
        self.0.retain(|(own, ..)| own != topic);
    }
}

/// Delayed messages that this process has sent, with the times at which they are due.
///
/// While work remains, each message leads to another one. Without this list, every marker would add such a chain for good.
/// With it, chains end when they meet in a process.
#[derive(Debug, Default)]
pub(super) struct Reminders(Vec<(Topic, u64)>);

impl Reminders {
    /// Whether a message for the topic becomes due after `now_ms`, and no later than `due_ms`.
    pub(super) fn covers(&self, topic: &Topic, now_ms: u64, due_ms: u64) -> bool {
        self.0
            .iter()
            .any(|(own, at_ms)| own == topic && (now_ms + 1..=due_ms).contains(at_ms))
    }

    /// Whether a message becomes due so soon that work can wait for it.
    pub(super) fn is_near(&self, topic: &Topic, now_ms: u64) -> bool {
        self.covers(topic, now_ms, now_ms + SHARED_MS)
    }

    pub(super) fn add(&mut self, topic: &Topic, now_ms: u64, due_ms: u64) {
        self.0.retain(|(_, at_ms)| *at_ms > now_ms);
        self.0.push((topic.clone(), due_ms));
    }

    /// Forgets a message that has arrived. By the clock of this process, it may be early.
    pub(super) fn remove(&mut self, topic: &Topic, due_ms: u64) {
        self.0
            .retain(|(own, at_ms)| (own, *at_ms) != (topic, due_ms));
    }
}

/// Lets the changes of a busy feed or stream share deliveries. A lone change is delivered at once. The next one gets a delayed
/// message, which also stands for all changes until it is due.
#[derive(Debug)]
pub(super) struct Debouncer(Reminders);

impl Debouncer {
    pub(super) const fn new() -> Self {
        Self(Reminders(Vec::new()))
    }

    /// Seconds until the delivery for a change. `None` if one follows anyway.
    pub(super) fn delay_secs(&self, topic: &Topic, now_ms: u64) -> Option<u16> {
        (!self.0.is_near(topic, now_ms)).then(|| {
            self.0
                .covers(topic, now_ms.saturating_sub(SHARED_MS), now_ms)
                .into()
        })
    }

    /// Records a delivery that is sure to begin, not before this delay.
    pub(super) fn add(&mut self, topic: &Topic, now_ms: u64, delay_secs: u16) {
        self.0.add(
            topic,
            now_ms.saturating_sub(SHARED_MS),
            now_ms + u64::from(delay_secs) * 1_000,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lone_change_is_delivered_at_once_and_busy_ones_share_a_later_delivery() {
        let mut pace = Debouncer::new();
        let topic = Topic::feed("test-basin".try_into().unwrap());
        let delays = [5_000, 5_100, 6_099, 6_100, 6_500, 8_100].map(|now_ms| {
            pace.delay_secs(&topic, now_ms)
                .inspect(|secs| pace.add(&topic, now_ms, *secs))
        });
        assert_eq!(delays, [Some(0), Some(1), None, Some(1), None, Some(0)]);
    }
}
