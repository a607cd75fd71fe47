//! Usage records: what processes have counted, by basin or bucket and time (*pure*).
//!
//! ```text
//! usage := frame( protobuf UsageProto )                    the body of a record in a usage stream
//! ```
//! Leat keeps them in two streams of its own. Every process appends what it has counted to the stream `minutes`. The sweeper
//! sums up each hour of it in one record of the stream `hours`, which also says what each basin and bucket contains. It visits
//! `minutes` when an hour is over (`expiry`).
//!
//! The figures feed the metrics, and no stream depends on them. Each hourly record says how far it has summed up
//! `minutes`, so a sweep that is retried counts nothing twice. See `docs/design/usage.md`.

use std::collections::{BTreeMap, btree_map::Entry};

use bytes::Bytes;
use prost::Message;

use crate::storage::format::identity::{INTERNAL, Identity};
use crate::storage::frame::{self, Damaged, Kind};
use crate::storage::key::StreamKind;
use crate::types::id::Incarnation;
use crate::types::name::{BasinName, BucketName, ContainerName, StreamName};
use crate::types::usage::{Counter, Interval, MINUTE_SECS};

/// Basins and buckets in one record. The figures of others count for the whole store only.
pub(crate) const CONTAINERS_MAX: usize = 25_000;

/// A stream with usage records. No basin lists it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsageStream {
    /// What the processes have counted, by minute.
    Minutes,
    /// Sums by hour, and what each basin and bucket contains.
    Hours,
}

impl UsageStream {
    /// Both streams.
    pub(crate) const ALL: [Self; 2] = [Self::Minutes, Self::Hours];

    fn name(self) -> &'static str {
        match self {
            Self::Minutes => "minutes",
            Self::Hours => "hours",
        }
    }

    /// Identity of the stream.
    #[must_use]
    pub fn identity(self) -> Identity {
        let name = StreamName::try_from(self.name()).expect("it is a valid name");
        Identity {
            kind: StreamKind::S2,
            container: INTERNAL,
            name,
        }
    }

    /// Whether this is the identity of the stream.
    #[must_use]
    pub(crate) fn has(self, identity: &Identity) -> bool {
        identity.container == INTERNAL && identity.name.as_str() == self.name()
    }
}

/// Amounts by counter.
pub type Amounts = BTreeMap<Counter, i64>;

/// Amounts by the start of the interval, in seconds since the Unix epoch.
pub type Intervals = BTreeMap<u64, Amounts>;

/// Usage of one basin or bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerUsage {
    /// Name, if the process knew it.
    pub name: Option<ContainerName>,
    /// What was counted.
    pub counted: Intervals,
    /// What the basin or bucket contains after these intervals. Only in the stream `hours`.
    pub contents: Option<Contents>,
}

/// What a basin or bucket contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// Metered bytes of all records that the sweeper has not removed yet.
    pub bytes: i64,
    /// Number of streams.
    pub streams: i64,
    /// Start of the minute in which this was last counted in the manifests, in seconds since the Unix epoch. Later changes
    /// are added. 0 if it is unknown, because the basin is older than its usage records.
    pub counted_secs: u64,
}

/// Usage by the incarnation of the basin or bucket. [`INTERNAL`] stands for what belongs to none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage(pub BTreeMap<Incarnation, ContainerUsage>);

/// Content of a record in a usage stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UsageRecord {
    /// Usage.
    pub usage: Usage,
    /// In the stream `hours`: sequence number of the first record of `minutes` that is not summed up yet.
    pub summed_up_to: u64,
    /// In the stream `hours`: sequence number of the newest record, perhaps this one, that lists all basins and buckets with
    /// streams. Others list those that have changed.
    pub complete_at: u64,
}

impl Contents {
    /// Adds changes. Those before the last count are part of it.
    pub(crate) fn add(&mut self, counted: &Intervals) {
        for (start_secs, amounts) in counted {
            if self.counted_secs == 0 && amounts.contains_key(&Counter::Created) {
                self.counted_secs = *start_secs;
            }
            if self.counted_secs > 0 && *start_secs >= self.counted_secs {
                let change = |counter| amounts.get(&counter).copied().unwrap_or(0);
                self.bytes = self.bytes.saturating_add(change(Counter::StoredBytes));
                self.streams = self.streams.saturating_add(change(Counter::Streams));
            }
        }
    }
}

pub(crate) fn add_amounts(to: &mut Amounts, amounts: impl IntoIterator<Item = (Counter, i64)>) {
    for (counter, amount) in amounts {
        let sum = to.entry(counter).or_default();
        *sum = sum.saturating_add(amount);
    }
}

impl Usage {
    /// Counts something that happens at this time, in seconds since the Unix epoch.
    pub(crate) fn count(&mut self, container: Incarnation, secs: u64, amounts: &[(Counter, i64)]) {
        let counted = &mut self.0.entry(container).or_default().counted;
        add_amounts(
            counted.entry(Interval::Minute.start_of(secs)).or_default(),
            amounts.iter().copied(),
        );
    }

    /// Adds usage, summed up by intervals of this length.
    pub(crate) fn add(&mut self, other: Self, interval: Interval) {
        for (
            container,
            ContainerUsage {
                name,
                counted,
                contents,
            },
        ) in other.0
        {
            let own = self.0.entry(container).or_default();
            own.name = name.or(own.name.take());
            own.contents = contents.or(own.contents);
            for (start_secs, amounts) in counted {
                add_amounts(
                    own.counted
                        .entry(interval.start_of(start_secs))
                        .or_default(),
                    amounts,
                );
            }
        }
    }

    /// Moves what happened before this minute into it.
    pub(crate) fn move_late(&mut self, oldest_secs: u64) {
        let oldest_secs = Interval::Minute.start_of(oldest_secs);
        for container in self.0.values_mut() {
            let recent = container.counted.split_off(&oldest_secs);
            let late = std::mem::replace(&mut container.counted, recent);
            for amounts in late.into_values() {
                add_amounts(container.counted.entry(oldest_secs).or_default(), amounts);
            }
        }
    }

    /// Keeps at most this many basins and buckets apart, always the same ones. What the others did is kept as a sum.
    pub(crate) fn limit(&mut self, containers_max: usize) {
        let containers = self.0.keys().filter(|container| **container != INTERNAL);
        let others: Vec<_> = containers.skip(containers_max).copied().collect();
        for container in others {
            let counted = self.0.remove(&container).unwrap_or_default().counted;
            let rest = ContainerUsage {
                counted,
                ..ContainerUsage::default()
            };
            self.add(Self(BTreeMap::from([(INTERNAL, rest)])), Interval::Minute);
        }
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct UsageProto {
    #[prost(message, repeated, tag = "1")]
    containers: Vec<ContainerProto>,
    #[prost(uint64, tag = "2")]
    summed_up_to: u64,
    #[prost(uint64, tag = "3")]
    complete_at: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ContainerProto {
    #[prost(bytes = "bytes", tag = "1")]
    incarnation: Bytes,
    /// 0 if the name is unknown, otherwise the kind of its streams.
    #[prost(uint32, tag = "2")]
    kind: u32,
    #[prost(string, tag = "3")]
    name: String,
    #[prost(message, repeated, tag = "4")]
    counted: Vec<IntervalProto>,
    #[prost(message, optional, tag = "5")]
    contents: Option<ContentsProto>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct IntervalProto {
    /// Minutes since the Unix epoch.
    #[prost(uint64, tag = "1")]
    minute: u64,
    #[prost(uint32, repeated, tag = "2")]
    counters: Vec<u32>,
    /// One amount for each of the `counters`.
    #[prost(sint64, repeated, tag = "3")]
    amounts: Vec<i64>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ContentsProto {
    #[prost(sint64, tag = "1")]
    bytes: i64,
    #[prost(sint64, tag = "2")]
    streams: i64,
    #[prost(uint64, tag = "3")]
    counted_minute: u64,
}

impl UsageRecord {
    /// Body of the record.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let proto = UsageProto {
            containers: self
                .usage
                .0
                .iter()
                .map(|(id, usage)| container_to_proto(*id, usage))
                .collect(),
            summed_up_to: self.summed_up_to,
            complete_at: self.complete_at,
        };
        frame::seal(Kind::Usage, &proto.encode_to_vec())
    }

    /// Reads the body of a record. Counters of newer versions are ignored.
    pub fn decode(bytes: &Bytes) -> Result<Self, Damaged> {
        let damaged = |why: String| Damaged::new("usage record", why);
        let payload = frame::open(Kind::Usage, "usage record", bytes)?.payload;
        let proto = UsageProto::decode(payload).map_err(|error| damaged(error.to_string()))?;
        let mut usage = BTreeMap::new();
        for container in proto.containers {
            let incarnation = Incarnation::from_slice(&container.incarnation)
                .ok_or_else(|| damaged("invalid incarnation".to_owned()))?;
            match usage.entry(incarnation) {
                Entry::Vacant(vacant) => vacant.insert(container_from_proto(container)?),
                Entry::Occupied(_) => return Err(damaged(format!("{incarnation} occurs twice"))),
            };
        }
        let UsageProto {
            summed_up_to,
            complete_at,
            ..
        } = proto;
        Ok(Self {
            usage: Usage(usage),
            summed_up_to,
            complete_at,
        })
    }
}

fn container_to_proto(incarnation: Incarnation, usage: &ContainerUsage) -> ContainerProto {
    let kind = usage.name.as_ref().map_or(0, |name| match name {
        ContainerName::Basin(_) => StreamKind::S2 as u32,
        ContainerName::Bucket(_) => StreamKind::Durable as u32,
    });
    let interval = |(start_secs, amounts): (&u64, &Amounts)| IntervalProto {
        minute: start_secs / MINUTE_SECS,
        counters: amounts.keys().map(|counter| counter.number()).collect(),
        amounts: amounts.values().copied().collect(),
    };
    ContainerProto {
        incarnation: Bytes::copy_from_slice(incarnation.as_bytes()),
        kind,
        name: usage
            .name
            .as_ref()
            .map(|name| name.as_str().to_owned())
            .unwrap_or_default(),
        counted: usage.counted.iter().map(interval).collect(),
        contents: usage.contents.map(
            |Contents {
                 bytes,
                 streams,
                 counted_secs,
             }| ContentsProto {
                bytes,
                streams,
                counted_minute: counted_secs / MINUTE_SECS,
            },
        ),
    }
}

fn container_from_proto(proto: ContainerProto) -> Result<ContainerUsage, Damaged> {
    let damaged = |why: &str| Damaged::new("usage record", why);
    let name = proto.name.as_str();
    let name = match StreamKind::from_number(proto.kind) {
        _ if proto.kind == 0 => None,
        Some(StreamKind::S2) => BasinName::try_from(name).ok().map(ContainerName::Basin),
        Some(StreamKind::Durable) => BucketName::try_from(name).ok().map(ContainerName::Bucket),
        None => return Err(damaged("unknown kind of container")),
    };
    if name.is_none() && proto.kind != 0 {
        return Err(damaged("invalid name"));
    }
    let mut counted = Intervals::new();
    for IntervalProto {
        minute,
        counters,
        amounts,
    } in proto.counted
    {
        if counters.len() != amounts.len() {
            return Err(damaged("the number of counters and amounts differs"));
        }
        let start_secs = minute
            .checked_mul(MINUTE_SECS)
            .ok_or_else(|| damaged("invalid time"))?;
        let known = counters.into_iter().zip(amounts);
        let known =
            known.filter_map(|(number, amount)| Some((Counter::from_number(number)?, amount)));
        counted.insert(start_secs, known.collect());
    }
    let contents = proto.contents.map(|contents| {
        let counted_secs = contents.counted_minute.checked_mul(MINUTE_SECS);
        let counted_secs = counted_secs.ok_or_else(|| damaged("invalid time of a count"))?;
        Ok(Contents {
            bytes: contents.bytes,
            streams: contents.streams,
            counted_secs,
        })
    });
    Ok(ContainerUsage {
        name,
        counted,
        contents: contents.transpose()?,
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    fn id(number: u8) -> Incarnation {
        Incarnation::from_bytes([number; 16])
    }

    fn basin(name: &str) -> Option<ContainerName> {
        Some(ContainerName::Basin(
            BasinName::try_from(name).expect("valid"),
        ))
    }

    /// Usage of some containers within a few hours.
    fn usage() -> impl Strategy<Value = Usage> {
        let counter = (0..Counter::ALL.len()).prop_map(|at| Counter::ALL[at]);
        let amounts = prop::collection::btree_map(counter, any::<i32>().prop_map(i64::from), 0..4);
        let counted =
            prop::collection::btree_map((0u64..300).prop_map(|minute| minute * 60), amounts, 0..5);
        let name =
            prop::option::of("[a-z]{8,12}").prop_map(|name| name.and_then(|name| basin(&name)));
        let contents =
            prop::option::of((any::<i32>(), any::<i32>(), 0u64..300)).prop_map(|contents| {
                contents.map(|(bytes, streams, minute)| Contents {
                    bytes: bytes.into(),
                    streams: streams.into(),
                    counted_secs: minute * 60,
                })
            });
        let container =
            (name, counted, contents).prop_map(|(name, counted, contents)| ContainerUsage {
                name,
                counted,
                contents,
            });
        prop::collection::btree_map((1u8..6).prop_map(id), container, 0..5).prop_map(Usage)
    }

    /// Sum of every counter over all containers and times.
    pub(crate) fn totals(usage: &Usage) -> Amounts {
        let mut totals = Amounts::new();
        for amounts in usage
            .0
            .values()
            .flat_map(|container| container.counted.values())
        {
            add_amounts(&mut totals, amounts.clone());
        }
        totals
    }

    proptest! {
        #[test]
        fn a_usage_record_round_trips(usage in usage(), summed_up_to: u64, complete_at: u64) {
            let record = UsageRecord { usage, summed_up_to, complete_at };
            prop_assert_eq!(UsageRecord::decode(&record.encode()).expect("whole"), record);
        }

        #[test]
        fn any_payload_is_read_without_panic(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            let _ = UsageRecord::decode(&frame::seal(Kind::Usage, &bytes));
        }

        #[test]
        fn no_sum_depends_on_order_intervals_or_limits(a in usage(), b in usage(), late in 0u64..20_000) {
            let sum = |parts: [&Usage; 2], interval| {
                let mut sum = Usage::default();
                parts.into_iter().for_each(|part| sum.add(part.clone(), interval));
                sum
            };
            let by_minute = sum([&a, &b], Interval::Minute);
            let by_hour = sum([&b, &a], Interval::Hour);
            prop_assert_eq!(totals(&by_minute), totals(&by_hour));
            for container in by_hour.0.values() {
                prop_assert!(container.counted.keys().all(|start| start % 3_600 == 0));
            }
            let mut moved = by_minute.clone();
            let mut limited = by_minute.clone();
            moved.move_late(late);
            prop_assert_eq!(totals(&moved), totals(&by_minute));
            prop_assert!(moved.0.values().all(|container| container.counted.keys().all(|start| start + 60 > late)));
            limited.limit(2);
            prop_assert_eq!(totals(&limited), totals(&by_minute));
            prop_assert!(limited.0.len() <= 3);
        }
    }

    #[test]
    fn contents_are_known_from_the_creation_or_from_a_count() {
        let change = |bytes| Amounts::from([(Counter::StoredBytes, bytes), (Counter::Streams, 1)]);
        let mut older = Contents::default();
        older.add(&Intervals::from([(60, change(5)), (120, change(7))]));
        assert_eq!(older, Contents::default(), "a part would be wrong");
        let counted = Contents {
            bytes: 100,
            streams: 3,
            counted_secs: 120,
        };
        let mut after = counted;
        after.add(&Intervals::from([(60, change(5)), (120, change(7))]));
        assert_eq!(
            after,
            Contents {
                bytes: 107,
                streams: 4,
                ..counted
            }
        );
        let mut created = change(5);
        created.insert(Counter::Created, 1);
        let mut new = Contents::default();
        new.add(&Intervals::from([(60, created), (120, change(7))]));
        assert_eq!(
            new,
            Contents {
                bytes: 12,
                streams: 2,
                counted_secs: 60
            }
        );
    }
}
