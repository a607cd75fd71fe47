//! Sums up the stream `minutes` into the stream `hours`.
//!
//! Each record of `hours` says up to which record of `minutes` it counts, and is appended on condition that it gets the
//! expected sequence number. So the sum and the progress are one commit: any number of sweepers may race or crash, and
//! each record of `minutes` counts once.
//!
//! Most records have only the basins and buckets that were used. A *complete* one regularly lists the contents of all,
//! so that readers need not begin at the start of the stream.

use std::collections::BTreeMap;

use crate::engine;
use crate::service::context::Context;
use crate::service::usage::count::count_container;
use crate::service::usage::streams::{RecordAt, UsageReader, append_usage, read_usage};
use crate::storage::format::identity::INTERNAL;
use crate::storage::format::usage::{
    CONTAINERS_MAX, ContainerUsage, Contents, Usage, UsageRecord, UsageStream,
};
use crate::types::id::Incarnation;
use crate::types::name::ContainerName;
use crate::types::record::{ReadLimits, Rejection};
use crate::types::usage::Interval;

/// Records of `hours` after which one lists all basins and buckets again.
const COMPLETE_EVERY: u64 = 24;
/// Time after which the content of a basin or bucket in use is counted again.
const COUNT_EVERY_SECS: u64 = 30 * 24 * 60 * 60;
/// Number of recounted streams after which further basins and buckets wait for a later hour. It bounds the time of a
/// sweep.
const STREAMS_COUNTED_MAX: i64 = 100_000;
/// The cost of listing one basin or bucket, in streams, as it counts against [`STREAMS_COUNTED_MAX`].
const STREAMS_PER_LIST: i64 = 100;

/// The fold of the stream `hours`, from which its next record is computed.
#[derive(Debug, Default)]
struct Sums {
    /// Sequence number of the next record of `hours`.
    next_seq_num: u64,
    summed_up_to: u64,
    complete_at: u64,
    containers: BTreeMap<Incarnation, (Option<ContainerName>, Contents)>,
}

/// Usage of one hour.
struct Hour {
    start_secs: u64,
    usage: Usage,
    /// Sequence number of the first record of `minutes` after this hour.
    end: u64,
}

/// Sums up the usage of all hours that are over.
pub(crate) async fn sum_up_usage(context: &Context) -> engine::Result<()> {
    let Some(minutes) = read_usage(context, UsageStream::Minutes).await? else {
        return Ok(());
    };
    let mut sums = load_sums(context).await?;
    while let Some(hour) = next_hour(context, &minutes, sums.summed_up_to).await? {
        let at = RecordAt {
            seq_num: sums.next_seq_num,
            // The record gets the hour's last second, so that a search from any time within the hour finds it.
            secs: hour.start_secs + Interval::Hour.secs() - 1,
        };
        let mut record = sums.record(hour);
        record.usage.limit(CONTAINERS_MAX);
        count_contents(context, &mut record.usage).await;
        match append_usage(context, UsageStream::Hours, &record, Some(at)).await {
            Ok(()) => sums.add(at.seq_num, record),
            // Another sweeper came first.
            Err(engine::Error::Rejected(Rejection::SeqNumMismatch { .. })) => {
                sums = load_sums(context).await?;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

async fn load_sums(context: &Context) -> engine::Result<Sums> {
    let mut sums = Sums::default();
    let Some(hours) = read_usage(context, UsageStream::Hours).await? else {
        return Ok(sums);
    };
    let mut back = 1;
    let last = loop {
        match hours.record(hours.end().saturating_sub(back)).await {
            // Go back to a readable record, in doubling steps. The hours after it are summed up again.
            Err(engine::Error::Unreadable { .. }) if back < hours.end() => back *= 2,
            last => break last?,
        }
    };
    if let Some((_, last)) = last {
        let add = |at: RecordAt, record| sums.add(at.seq_num, record);
        hours
            .scan(last.complete_at, ReadLimits::default(), add)
            .await?;
    }
    sums.next_seq_num = hours.end();
    Ok(sums)
}

/// The first hour from this record of `minutes` on, if it is over.
async fn next_hour(
    context: &Context,
    minutes: &UsageReader,
    mut from: u64,
) -> engine::Result<Option<Hour>> {
    let first = loop {
        match minutes.record(from).await {
            Err(engine::Error::Unreadable { resume_at, .. }) if resume_at > from => {
                from = resume_at;
            }
            first => break first?,
        }
    };
    let Some((first, _)) = first else {
        return Ok(None);
    };
    let start_secs = Interval::Hour.start_of(first.secs);
    let end_secs = start_secs + Interval::Hour.secs();
    if end_secs > context.now_ms() / 1_000 {
        return Ok(None);
    }
    let mut usage = Usage::default();
    let limits = ReadLimits {
        until: Some(end_secs * 1_000),
        ..ReadLimits::default()
    };
    let add = |_, record: UsageRecord| usage.add(record.usage, Interval::Minute);
    let end = minutes.scan(first.seq_num, limits, add).await?;
    Ok(Some(Hour {
        start_secs,
        usage,
        end,
    }))
}

/// Recounts the streams and bytes of the containers that were never counted, or not for a long time. If they are too
/// many, the rest is left to later hours.
async fn count_contents(context: &Context, usage: &mut Usage) {
    let now_secs = Interval::Minute.start_of(context.now_ms() / 1_000);
    let mut left = STREAMS_COUNTED_MAX;
    for (incarnation, ContainerUsage { name, contents, .. }) in &mut usage.0 {
        let (Some(name), Some(contents)) = (name, contents) else {
            continue;
        };
        if left <= 0 || now_secs.saturating_sub(contents.counted_secs) < COUNT_EVERY_SECS {
            continue;
        }
        left -= STREAMS_PER_LIST;
        if let Some(counted) = count_container(context, *incarnation, name, now_secs).await {
            left -= counted.streams;
            *contents = counted;
        }
    }
}

impl Sums {
    /// The record for the next hour.
    fn record(
        &self,
        Hour {
            usage: by_minute,
            end,
            ..
        }: Hour,
    ) -> UsageRecord {
        let is_complete = self.next_seq_num == 0
            || self.next_seq_num >= self.complete_at.saturating_add(COMPLETE_EVERY);
        let mut usage = Usage::default();
        if is_complete {
            let with_streams = self
                .containers
                .iter()
                .filter(|(_, (_, contents))| contents.streams > 0 || contents.bytes > 0);
            for (incarnation, (name, contents)) in with_streams {
                let name = name.clone();
                let contents = Some(*contents);
                usage.0.insert(
                    *incarnation,
                    ContainerUsage {
                        name,
                        contents,
                        ..ContainerUsage::default()
                    },
                );
            }
        }
        for (incarnation, mut container) in by_minute.0 {
            if incarnation != INTERNAL {
                let known = self.containers.get(&incarnation).cloned();
                let (name, mut contents) = known.unwrap_or_default();
                contents.add(&container.counted);
                container = ContainerUsage {
                    name: container.name.or(name),
                    contents: Some(contents),
                    counted: container.counted,
                };
            }
            usage.add(
                Usage(BTreeMap::from([(incarnation, container)])),
                Interval::Hour,
            );
        }
        let complete_at = if is_complete {
            self.next_seq_num
        } else {
            self.complete_at
        };
        UsageRecord {
            usage,
            summed_up_to: end,
            complete_at,
        }
    }

    /// Applies the record of `hours` that has this sequence number.
    fn add(&mut self, seq_num: u64, record: UsageRecord) {
        if record.complete_at == seq_num {
            self.containers.clear();
        }
        for (incarnation, ContainerUsage { name, contents, .. }) in record.usage.0 {
            if let Some(contents) = contents {
                self.containers.insert(incarnation, (name, contents));
            }
        }
        self.next_seq_num = seq_num + 1;
        self.summed_up_to = record.summed_up_to;
        self.complete_at = record.complete_at;
    }
}
