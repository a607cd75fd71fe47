//! Reads usage for metrics.
//!
//! A query adds up three sources that do not overlap: the hourly sums, the records of `minutes` after them, and what
//! this process has not written yet. It lacks the unwritten counts of other processes. The sizes of a single stream are
//! not recorded, but estimated from its manifest.

use std::ops::Range;

use crate::engine;
use crate::service::context::Context;
use crate::service::error::{Result, stream_error};
use crate::service::feed::View;
use crate::service::lifecycle::container::{ContainerRecord, Containers};
use crate::service::lifecycle::live_version;
use crate::service::usage::history::{History, Scope};
use crate::service::usage::streams::{RecordAt, UsageReader, read_usage};
use crate::service::usage::write::{LATE_SECS_MAX, UsageWriter};
use crate::storage::format::arrivals::{Arrivals, size_known_since_ms};
use crate::storage::format::basin::BasinRecord;
use crate::storage::format::bucket::BucketRecord;
use crate::storage::format::manifest::Manifest;
use crate::storage::format::usage::{UsageRecord, UsageStream};
use crate::types::name::{BasinName, BucketName, StreamName};
use crate::types::record::ReadLimits;
use crate::types::usage::Interval;

/// Reads usage and the sizes of streams for metrics.
#[derive(Clone, Copy)]
pub struct UsageQuery<'a> {
    pub(super) context: &'a Context,
    pub(super) containers: &'a Containers,
    pub(super) writer: &'a UsageWriter,
}

impl UsageQuery<'_> {
    /// The usage of a period, in seconds since the Unix epoch.
    pub async fn usage(
        self,
        scope: Scope,
        period: Range<u64>,
        interval: Interval,
    ) -> Result<History> {
        let mut history = History::new(scope, &period, interval);
        let read = async {
            let from = match interval {
                Interval::Minute => None,
                Interval::Hour | Interval::Day => self.add_hours(&mut history).await?,
            };
            let (minutes, pending) = self.writer.written_and_pending().await?;
            if let Some(minutes) = minutes {
                Self::add_minutes(&minutes, from, &mut history).await?;
            }
            history.add(self.context.now_ms() / 1_000, pending);
            Ok(())
        };
        read.await
            .map_err(|error| stream_error(&UsageStream::Minutes.identity().name, error))?;
        Ok(history)
    }

    /// Adds the hourly sums to `history`. Returns the sequence number of the first record of `minutes` that they do not
    /// include.
    async fn add_hours(self, history: &mut History) -> engine::Result<Option<u64>> {
        let Some(hours) = read_usage(self.context, UsageStream::Hours).await? else {
            return Ok(Some(0));
        };
        let first = hours
            .first_since(history.period().start)
            .await?
            .min(hours.end().saturating_sub(1));
        let Some((_, first)) = hours.record(first).await? else {
            return Ok(Some(0));
        };
        let mut summed_up_to = 0;
        let add = |at: RecordAt, record: UsageRecord| {
            summed_up_to = record.summed_up_to;
            history.add(Interval::Hour.start_of(at.secs), record.usage);
        };
        // The scan begins at the last record that lists the contents of all basins and buckets.
        hours
            .scan(first.complete_at, ReadLimits::default(), add)
            .await?;
        Ok(Some(summed_up_to))
    }

    /// Adds usage by minute, from a record on or from the start of the period.
    async fn add_minutes(
        minutes: &UsageReader,
        from: Option<u64>,
        history: &mut History,
    ) -> engine::Result<()> {
        let from = match from {
            Some(from) => from,
            None => minutes.first_since(history.period().start).await?,
        };
        let until_secs = history.period().end.saturating_add(2 * LATE_SECS_MAX);
        let limits = ReadLimits {
            until: Some(until_secs.saturating_mul(1_000)),
            ..ReadLimits::default()
        };
        minutes
            .scan(from, limits, |at, record| {
                history.add(at.secs, record.usage);
            })
            .await?;
        Ok(())
    }

    /// Metered bytes of the records of a stream at the end of each minute of a period, since they are known. The present
    /// minute shows the present size. Returns nothing if there is no such stream.
    pub(crate) async fn stream_sizes(
        self,
        view: &View,
        container: &str,
        stream: &StreamName,
        period: Range<u64>,
    ) -> Result<Vec<(u64, u64)>> {
        let mut found = match BasinName::try_from(container) {
            Ok(basin) => self.find_stream::<BasinRecord>(&basin, stream).await?,
            Err(_) => None,
        };
        if found.is_none()
            && let Ok(bucket) = BucketName::try_from(container)
        {
            found = self.find_stream::<BucketRecord>(&bucket, stream).await?;
        }
        let Some(manifest) = found else {
            return Ok(Vec::new());
        };
        view.check(&manifest)?;
        let now_ms = self.context.now_ms();
        let arrivals = Arrivals::of_readable(&manifest, now_ms);
        let since_secs = Interval::Minute.start_of(size_known_since_ms(&manifest, now_ms) / 1_000);
        let last_secs = period
            .end
            .saturating_sub(1)
            .max(period.start)
            .min(now_ms / 1_000);
        let minutes = Interval::Minute.start_of(period.start).max(since_secs)..last_secs + 1;
        let minutes =
            minutes.step_by(usize::try_from(Interval::Minute.secs()).unwrap_or(usize::MAX));
        let size = |start_secs: u64| {
            let end_ms = (start_secs + Interval::Minute.secs()) * 1_000;
            (start_secs, arrivals.bytes_at(end_ms.min(now_ms + 1)))
        };
        Ok(minutes.map(size).collect())
    }

    async fn find_stream<C: ContainerRecord>(
        self,
        container: &C::Id,
        name: &StreamName,
    ) -> Result<Option<Manifest>> {
        let Some(record) = self.containers.load_existing::<C>(container).await? else {
            return Ok(None);
        };
        let incarnation = record.header().incarnation;
        let stream = self.containers.stream_in::<C>(incarnation, name);
        let version = live_version(&stream).await?;
        Ok(version.map(|version| version.doc.clone()))
    }
}
