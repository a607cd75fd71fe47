//! Appends the lines of an import at the tail of their stream, and counts them for the summary.
//!
//! Each append has the condition that its first line gets its own sequence number, so a concurrent writer makes it fail.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::cli::transfer::flags::ImportConfig;
use crate::cli::transfer::input::{Adjustment, Entry, Kind};
use crate::cli::transfer::subscribers::{Subscriber, is_unawaited_timer};
use crate::cli::transfer::summary::{Note, Summary};
use crate::cli::transfer::{explain, timeline::FUTURE_MS_MIN};
use crate::engine::{ManifestVersion, Stream};
use crate::runtime::progress::Progress;
use crate::service::{DurableError, Service, ServiceError, s2::StreamRef};
use crate::types::error::{Invalid, describe};
use crate::types::limits::{BATCH_METERED_BYTES_MAX, BATCH_RECORDS_MAX};
use crate::types::record::{AppendInput, Command, Record, StreamPosition};
use crate::types::{config::TimestampingMode, durable::StateTag, name::BasinName};

/// A stream that is being imported.
pub(super) struct Target {
    pub(super) stream: Arc<Stream>,
    pub(super) version: Arc<ManifestVersion>,
    pub(super) tail: StreamPosition,
}

pub(super) struct Appender<'a> {
    pub(super) service: &'a Service,
    pub(super) config: &'a ImportConfig,
    /// The subscriptions that may receive the appended records.
    pub(super) subscribers: Vec<Subscriber>,
    pub(super) summary: &'a Mutex<Summary>,
    pub(super) progress: Progress,
}

impl Appender<'_> {
    /// Appends records at the tail. Several batches go through a session, so that they share their commits.
    pub(super) async fn append_records(
        &self,
        basin: &BasinName,
        target: &mut Target,
        mut span: &[Entry],
    ) -> Result<(), String> {
        let key = self.config.scope.key.clone();
        let stream = StreamRef {
            key,
            ..StreamRef::new(basin.clone(), target.stream.identity.name.clone())
        };
        let mut batches = Vec::new();
        while let Some(first) = span.first() {
            let batch = take(&mut span, BATCH_RECORDS_MAX, BATCH_METERED_BYTES_MAX);
            let input = AppendInput::new(records(batch), Some(first.seq_num), None)
                .map_err(|Invalid(why)| why)?;
            if span.is_empty() && batches.is_empty() {
                let ack = self
                    .service
                    .records()
                    .append(&stream, input)
                    .await
                    .map_err(|error| self.explain(&error))?;
                self.advance(target, batch, ack.end);
                return Ok(());
            }
            batches.push((batch, input));
        }
        let session = self
            .service
            .records()
            .append_session(&stream)
            .await
            .map_err(|error| self.explain(&error))?;
        let mut queued = Vec::new();
        for (batch, input) in batches {
            queued.push((batch, session.submit(session.prepare(input).await, None)));
        }
        for (batch, outcome) in queued {
            self.advance(
                target,
                batch,
                outcome.await.map_err(|error| self.explain(&error))?.end,
            );
        }
        Ok(())
    }

    fn explain(&self, error: &ServiceError) -> String {
        match error {
            ServiceError::InvalidKey { .. } if self.config.scope.key.is_some() => {
                "the key in --key-file does not decrypt its records: give the key that they were appended with, or import \
                 into a new stream"
                    .to_owned()
            }
            error => explain(error),
        }
    }

    /// Appends messages at the tail of a Durable Stream.
    pub(super) async fn append_messages(
        &self,
        target: &mut Target,
        span: &[Entry],
    ) -> Result<(), String> {
        let incarnation = target.version.doc.header.incarnation;
        let state = StateTag {
            incarnation,
            tail: target.tail.seq_num,
            is_closed: false,
        };
        let appended = crate::service::append_messages(&target.stream, state, records(span)).await;
        let ack = appended.map_err(|error| match error {
            DurableError::StateMismatch => "another writer has changed it meanwhile".to_owned(),
            error => describe(&error),
        })?;
        self.advance(target, span, ack.end);
        Ok(())
    }

    /// Moves the tail past appended records. Counts them, and what the stream has made of their timestamps.
    fn advance(&self, target: &mut Target, batch: &[Entry], end: StreamPosition) {
        let config = target.version.doc.config;
        let now_ms = self.service.engine().clock().now_ms();
        let mut last = std::mem::replace(&mut target.tail, end).timestamp;
        self.progress.add(batch.len() as u64);
        let mut summary = self.summary.lock();
        summary.imported += batch.len() as u64;
        for subscriber in &self.subscribers {
            let records = subscriber.count(&target.stream.identity.name, batch);
            if records > 0 {
                let name = subscriber.doc.name.clone();
                *summary.deliveries.entry(name).or_default() += records;
            }
        }
        for entry in batch {
            let Entry {
                line, record, kind, ..
            } = entry;
            if is_unawaited_timer(&self.subscribers, &target.stream.identity.name, entry) {
                summary.note(Note::UnawaitedTimer, *line);
            }
            last = last
                .max(record.timestamp.unwrap_or(now_ms))
                .min(end.timestamp);
            let uses_arrival = config.timestamping.mode == TimestampingMode::Arrival;
            match (entry.adjustment, record.timestamp) {
                (Some(Adjustment::Kept), _) => summary.note(Note::Adjusted, *line),
                (None, Some(given)) if given == last && !uses_arrival => {}
                (_, Some(_)) => summary.note(Note::TimeDropped, *line),
                (_, None) if last > now_ms + FUTURE_MS_MIN => summary.note(Note::Raised, *line),
                (_, None) => summary.note(Note::Undated, *line),
            }
            if is_command(record) {
                summary.note(Note::Command, *line);
            }
            if *kind == Kind::Filler {
                summary.note(Note::Filled, *line);
            }
            if let Some(secs) = config.retention_policy.age_secs() {
                summary.note(Note::Expires(secs), *line);
            }
        }
    }
}

/// Whether a record changes its stream. A trim to 0 does not: a repair puts it in place of each lost record of an encrypted stream.
pub(super) fn is_command(record: &Record) -> bool {
    matches!(
        record.command(),
        Ok(Some(Command::Fence(_) | Command::Trim(1..)))
    )
}

/// Takes as many of the first entries as the limits allow, but at least one.
pub(super) fn take<'e>(entries: &mut &'e [Entry], count_max: usize, bytes_max: u64) -> &'e [Entry] {
    let mut bytes = 0;
    let fitting = entries.iter().take(count_max).take_while(|entry| {
        bytes += entry.record.metered_bytes();
        bytes <= bytes_max
    });
    let count = fitting.count().max(1);
    entries.split_off(..count).unwrap_or_default()
}

fn records(entries: &[Entry]) -> Vec<Record> {
    entries.iter().map(|entry| entry.record.clone()).collect()
}
