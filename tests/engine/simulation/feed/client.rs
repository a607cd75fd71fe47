//! Enables, reads and removes feeds.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use leat::service::durable::Precondition;
use leat::service::durable::{DurableRef, MissingBucket, ReadFrom};
use leat::service::s2::{ReadEvent, StreamRef};
use leat::service::{DurableError as Error, DurableResult as Result};
use leat::types::feed::{EventKind, FeedConfig, FeedEvent, FeedState};
use leat::types::id::Incarnation;
use leat::types::name::ContainerName;
use leat::types::record::{BeyondTail, ReadLimits, ReadRequest, ReadStart, SequencedRecord};

use super::changes::{Change, Step};
use super::{Enabling, End, Event, Feed};
use crate::helpers::cluster::basin;
use crate::simulation::bucket::stream_of_feed;
use crate::simulation::client::Client;
use crate::simulation::durable::bucket;
use crate::simulation::history::{COMMAND, Response};
use crate::simulation::ledger::Sighting;
use crate::simulation::plan::{AGE_ERROR_MS_MAX, millis};
use crate::simulation::{SECOND, one_in, pick};

/// Time within which a follower gets an event, if there are no faults. Clocks may still differ by three seconds.
pub(in crate::simulation) const LAG_MS_MAX: u64 = 6 * SECOND;

/// What one client does with the feed of a container.
#[derive(Clone, Copy, Debug)]
pub(in crate::simulation) enum FeedJob {
    Enable,
    Remove,
    /// Reads up to the end, and then follows. Only without faults may that take longer than [`LAG_MS_MAX`].
    Read {
        follow_ms: u64,
    },
}

impl FeedJob {
    /// Runs on the feed in the container of a stream.
    pub(in crate::simulation) async fn run(self, client: &Client, stream: usize) -> Response {
        let Some(config) = &client.plan.feed else {
            return Response::done();
        };
        let is_durable = client.plan.streams[stream].is_durable();
        let began_ms = client.host.now_ms();
        let container = client.plan.streams[stream].container();
        let call = FeedCall {
            client,
            config,
            is_durable,
            began_ms,
        };
        call.trace(format_args!("> {self:?}"));
        let outcome = match self {
            Self::Enable => Box::pin(call.enable(&container)).await,
            Self::Remove => Box::pin(client.service.feeds().setup().remove_feed(&container))
                .await
                .map(drop),
            Self::Read { follow_ms } if is_durable => Box::pin(call.read_durable(follow_ms)).await,
            Self::Read { follow_ms } => Box::pin(call.read_s2(follow_ms)).await,
        };
        let response = client.judge(outcome.map_or_else(Response::from, |()| Response::done()));
        call.trace(format_args!("< {self:?}: {response:?}"));
        response
    }
}

struct FeedCall<'a> {
    client: &'a Client,
    config: &'a FeedConfig,
    is_durable: bool,
    began_ms: u64,
}

impl FeedCall<'_> {
    fn trace(&self, text: std::fmt::Arguments<'_>) {
        let container = if self.is_durable { "bucket" } else { "basin" };
        self.client
            .trace(format_args!("feed of {container} {text}"));
    }

    /// Changes what is known of a feed that is active.
    fn note<T>(&self, id: Incarnation, change: impl FnOnce(&mut Feed) -> T) -> T {
        let new = Feed {
            is_durable: self.is_durable,
            active_ms: self.client.host.now_ms(),
            ..Feed::default()
        };
        change(
            self.client
                .history
                .lock()
                .feeds
                .seen
                .entry(id)
                .or_insert(new),
        )
    }

    async fn enable(&self, container: &ContainerName) -> Result<()> {
        let history = &self.client.history;
        let call = history.lock().feeds.enablings.len();
        history.lock().feeds.enablings.push(Enabling {
            began_ms: self.began_ms,
            enabled: None,
        });
        let info = self
            .client
            .service
            .feeds()
            .setup()
            .enable_feed(container, self.config)
            .await?;
        assert!(
            info.state != FeedState::Enabling && info.config == *self.config,
            "{info:?}"
        );
        if let Some(id) = stream_of_feed(&self.client.network.store, info.incarnation) {
            history.lock().feeds.enablings[call].enabled = Some((self.client.host.now_ms(), id));
            self.note(id, |_| ());
        }
        Ok(())
    }

    /// Where a read begins: mostly after the events that were read before. The feed may have been replaced since.
    fn start(&self) -> u64 {
        let history = self.client.history.lock();
        let feeds = history
            .feeds
            .seen
            .values()
            .filter(|feed| feed.is_durable == self.is_durable);
        let newest = feeds
            .max_by_key(|feed| feed.active_ms)
            .filter(|_| !one_in(4));
        newest
            .and_then(|feed| (0..).find(|at| !feed.events.contains_key(at)))
            .unwrap_or(0)
    }

    async fn read_s2(&self, follow_ms: u64) -> Result<()> {
        let mut next = self.start();
        let target = StreamRef::new(basin(), self.config.name.clone());
        let start = ReadStart::SeqNum(next);
        let limits = ReadLimits::default();
        let request = ReadRequest {
            start,
            beyond_tail: BeyondTail::Clamp,
            limits,
            wait_secs: None,
        };
        let session = self
            .client
            .service
            .records()
            .read_session(&target, request)
            .await?;
        let mut session = session.in_batches_of(pick(&[2_000, u64::MAX]));
        let id = session.incarnation();
        let mut note = |event| {
            let (first, records, tail) = match event {
                ReadEvent::Batch(batch) => (batch.records[0].seq_num, batch.records, batch.tail),
                ReadEvent::Heartbeat(tail) => (tail.seq_num, Vec::new(), Some(tail)),
            };
            self.check_skipped(id, next, first);
            self.note_events(id, first, &records);
            next = first + records.len() as u64;
            tail.map(|tail| tail.seq_num)
        };
        loop {
            if let Some(tail) = note(session.next_event().await.expect("the read has no limit")?) {
                break self.note_end(id, tail, self.began_ms);
            }
        }
        let until = tokio::time::Instant::now() + millis(follow_ms);
        while follow_ms > 0
            && let Ok(event) = tokio::time::timeout_at(until, session.next_event()).await
        {
            note(event.expect("the read has no limit")?);
        }
        self.note_followed(id, next, follow_ms);
        Ok(())
    }

    async fn read_durable(&self, follow_ms: u64) -> Result<()> {
        let Client { service, host, .. } = self.client;
        let name = self.config.name.clone();
        let target = DurableRef {
            bucket: bucket(),
            name,
            missing_bucket: MissingBucket::Refuse,
        };
        let mut from = self.start();
        let mut first = from;
        let mut reader = loop {
            match service
                .durable()
                .read(&target, ReadFrom::At(first), Precondition::NONE)
                .await
            {
                Err(Error::Trimmed { start }) if start > first => first = start,
                Err(Error::BeyondTail { .. }) if first > 0 => (from, first) = (0, 0),
                opened => break opened?,
            }
        };
        let id = reader.incarnation();
        let mut until_ms = None;
        self.check_skipped(id, from, first);
        loop {
            while !reader.is_at_tail() {
                let first = reader.next();
                match reader.read_messages(pick(&[2_000, 1_000_000])).await {
                    // They have expired, and no sweep has removed them yet.
                    Err(Error::Trimmed { start }) if start > first => {
                        self.check_skipped(id, first, start);
                        reader.return_to(start);
                    }
                    messages => self.note_events(id, first, &messages?),
                }
            }
            self.note_end(id, reader.next(), self.began_ms);
            let left_ms = until_ms
                .get_or_insert(host.now_ms() + follow_ms)
                .saturating_sub(host.now_ms());
            if left_ms == 0 || !reader.wait_for_messages(millis(left_ms)).await? {
                self.note_followed(id, reader.next(), follow_ms);
                return Ok(());
            }
        }
    }

    /// Checks that the events that a read has skipped may have expired.
    fn check_skipped(&self, id: Incarnation, from: u64, first: u64) {
        let written_ms = self.note(id, |feed| {
            feed.ends
                .iter()
                .filter(|end| end.tail < first)
                .map(|end| end.began_ms)
                .max()
                .unwrap_or(0)
        });
        let age_ms_max = (self.client.host.now_ms() + AGE_ERROR_MS_MAX).saturating_sub(written_ms);
        let retention = self
            .config
            .retention_policy
            .and_then(|policy| policy.age_secs());
        let has_expired = retention.is_some_and(|secs| secs * SECOND <= age_ms_max);
        let is_restored = self.client.history.lock().feeds.is_restored;
        assert!(
            first <= from || has_expired || is_restored || !self.client.is_intact(),
            "a read of {id} skips the events {from}..{first}"
        );
    }

    fn note_end(&self, id: Incarnation, tail: u64, began_ms: u64) {
        self.trace(format_args!("{id} ends at {tail}"));
        self.note(id, |feed| {
            feed.ends.push(End {
                tail,
                began_ms,
                ended_ms: self.client.host.now_ms(),
            });
        });
    }

    fn note_followed(&self, id: Incarnation, next: u64, follow_ms: u64) {
        if follow_ms > LAG_MS_MAX {
            self.note_end(id, next, self.client.host.now_ms() - LAG_MS_MAX);
        }
    }

    fn note_events(&self, id: Incarnation, first: u64, records: &[SequencedRecord]) {
        for (at, record) in (first..).zip(records) {
            assert_eq!(record.seq_num, at, "a gap in a read of {id}");
            let Some(change) = self.note_change(record) else {
                continue;
            };
            let event = Event {
                change,
                read_ms: self.client.host.now_ms(),
            };
            self.trace(format_args!("{id} event {at}: {:?}", event.change));
            let known = self.note(id, |feed| feed.events.entry(at).or_insert(event).change);
            assert!(
                known == event.change || !self.client.is_intact(),
                "two events at {at} of {id}"
            );
        }
    }

    /// The change of an event. Its copy of a record counts as a read of that record.
    fn note_change(&self, record: &SequencedRecord) -> Option<Change> {
        let is_exact = self.client.is_intact();
        let event = FeedEvent::parse(record);
        assert!(event.is_some() || !is_exact, "{record:?} is no event");
        let event = event?;
        let FeedEvent {
            kind,
            incarnation,
            seq_num,
            timestamp,
            ..
        } = event;
        let name = event.stream.as_str();
        let is_restored = self.client.history.lock().feeds.is_restored;
        let stream = name[1..].parse().ok();
        assert!(
            stream.is_some() || !is_exact || is_restored && name.starts_with("$former-feed-"),
            "{event:?}"
        );
        let stream = stream?;
        let has_bodies =
            self.config.bodies && (self.is_durable || self.client.plan.cipher.is_none());
        let content = self.content(record);
        let sighting = Sighting {
            stream,
            position: seq_num,
            record: &content,
            began_ms: self.began_ms,
        };
        let (step, mark) = match kind {
            EventKind::Created => (Step::Created, None),
            EventKind::Closed => (Step::Closed, None),
            EventKind::Deleted => (Step::Deleted, None),
            EventKind::Record if has_bodies => (Step::Record(seq_num), self.client.see(&sighting)),
            EventKind::Reference if !has_bodies && content.body.is_empty() => {
                (Step::Record(seq_num), None)
            }
            // An erased record of an encrypted stream is a trim, too.
            EventKind::Trim if self.client.plan.cipher.is_some() && self.client.plan.erases() => {
                (Step::Record(seq_num), None)
            }
            EventKind::Fence | EventKind::Trim => (Step::Record(seq_num), Some(COMMAND)),
            _ if is_exact => panic!("no fault explains {event:?}"),
            _ => return None,
        };
        let mut history = self.client.history.lock();
        if let Some(mark) = mark {
            history.note_record((incarnation, seq_num), mark);
        }
        if step == Step::Record(seq_num) {
            history.note_timestamp((incarnation, seq_num), timestamp);
        }
        Some(Change {
            stream,
            incarnation,
            step,
        })
    }

    /// An event with the body of its record.
    fn content(&self, event: &SequencedRecord) -> SequencedRecord {
        if !self.is_durable {
            return event.clone();
        }
        let message: serde_json::Value = serde_json::from_slice(&event.body).unwrap_or_default();
        let body = match message.get("data") {
            Some(data) => data.to_string().into_bytes(),
            None => BASE64_STANDARD
                .decode(message["data_base64"].as_str().unwrap_or(""))
                .expect("Base64"),
        };
        SequencedRecord {
            body: body.into(),
            ..event.clone()
        }
    }
}
