//! What the header of a document says about a feed (*pure*).
//!
//! A feed involves three kinds of documents, each with its [`FeedRole`]: the basin or bucket (the *container*) that
//! owns the feed, the stream that stores its events, and the *member* streams whose changes are collected. A role is
//! part of the header, so it changes atomically with its document. The documents do not change together, however: a
//! member may still name a feed that was removed, and the container's record decides. See `docs/design/feeds.md`.

use crate::storage::ranges::check_numbers;
use crate::types::config::RetentionPolicy;
use crate::types::feed::{EventKind, FeedConfig, FeedEvent, FeedState};
use crate::types::id::Incarnation;
use crate::types::name::{ContainerName, NamePart, StreamName, StreamNamePart};

/// Names a feed. Only the record of its container says whether it still exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FeedRef {
    pub(crate) id: Incarnation,
    pub(crate) container: ContainerName,
    /// Version of the container that first named the feed. It orders the feeds of a container.
    pub(crate) since_version: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FeedRole {
    /// A basin or bucket that has the feed.
    Container(FeedLink),
    /// The stream that stores the events of the feed.
    Events {
        feed: FeedRef,
        /// Sequence number from which events may be newer than the checkpoint, so that the sweeper must keep them.
        kept_from: u64,
        /// Sequence number of the feed's first event. A repair needs this copy if the record of the basin or bucket is lost.
        /// It is absent in data up to 0.1.5. After such a repair, a rebuilt feed then seems to have lost its start.
        first_seq_num: u64,
        completeness: Completeness,
    },
    /// A stream whose changes become events.
    Member(Membership),
}

/// Whether a fold of a feed has the result that it had before all restores and repairs, unless events have expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub(crate) enum Completeness {
    /// The feed is complete only if it begins at position 0. Data up to 0.1.6 always has this value.
    Unstated = 0,
    /// A restore has found the feed complete, or an operator has accepted it.
    Complete = 1,
    /// The feed may lack events, wherever it begins.
    Incomplete = 2,
}

/// A rate that no feed sustains. A rebuilt feed begins at the current time multiplied by this rate, and so above all
/// former positions. The numbers stay exact in JavaScript until the year 2255.
pub(crate) const EVENTS_PER_MS_MAX: u64 = 1_000;

/// The feed of a basin or bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FeedLink {
    pub(crate) feed: FeedRef,
    /// Settings at the creation of the feed. The stream with the events has the current retention.
    pub(crate) config: FeedConfig,
    pub(crate) state: FeedState,
    /// Key of the last catalog entry that enabling or removing has passed.
    pub(crate) done_to: Option<String>,
    /// Sequence number of the first event: 0, unless the feed replaces a lost one.
    pub(crate) first_seq_num: u64,
    /// Whether the feed begins with events from a backup.
    pub(crate) has_saved_events: bool,
}

impl FeedLink {
    pub(crate) fn is_rebuilt(&self) -> bool {
        self.first_seq_num > 0
    }

    /// Whether a restore is still filling the feed. No other process can continue that work.
    pub(crate) fn is_being_restored(&self) -> bool {
        self.has_saved_events && self.state == FeedState::Enabling
    }

    /// Time at which this feed replaced a lost one, or 0.
    pub(crate) fn rebuilt_ms(&self) -> u64 {
        self.first_seq_num / EVENTS_PER_MS_MAX
    }

    /// Whether the feed begins with all records that its streams have already.
    pub(crate) fn has_history(&self) -> bool {
        self.config.has_history() || self.is_rebuilt() && !self.has_saved_events
    }
}

const FORMER_FEED: &str = "$former-feed-";
const PARKED: &str = "$leat-parked";

/// Start of the names of all former feeds.
pub(crate) fn former_feeds() -> StreamNamePart {
    StreamNamePart::parse(FORMER_FEED, "prefix").expect("the prefix is valid")
}

/// Name of the ordinary stream in which a restore or repair keeps the events of a lost feed.
pub(crate) fn former_feed_name(feed: Incarnation) -> StreamName {
    StreamName::try_from(format!("{FORMER_FEED}{feed}").as_str()).expect("the name is valid")
}

/// Whether a stream keeps the events of a lost feed. Its records are not collected into the new feed.
pub(crate) fn is_former_feed(stream: &StreamName) -> bool {
    stream.as_str().starts_with(FORMER_FEED)
}

/// Name of the stream of a basin that has the copies of parked events.
pub(crate) fn parked_name() -> StreamName {
    StreamName::try_from(PARKED).expect("the name is valid")
}

/// Whether a stream holds the parked (dead-lettered) events of a basin. It joins no feed, where they would become
/// events a second time.
pub(crate) fn is_parked(container: &ContainerName, stream: &StreamName) -> bool {
    matches!(container, ContainerName::Basin(_)) && stream.as_str() == PARKED
}

/// The state of a stream in a feed. `format/feed/position.rs` defines positions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Membership {
    pub(crate) feed: FeedRef,
    /// Incarnation under which the feed shows the stream. It differs from the real one after a loss that makes the
    /// stream use sequence numbers a second time.
    pub(crate) shown_as: Incarnation,
    /// The changes before this position need no more collecting.
    pub(crate) saved: u64,
    /// Marker that leads collectors to later changes.
    pub(crate) marker: Option<MarkerId>,
    /// Sequence number of the record that follows the event `created`.
    pub(crate) first_seq_num: u64,
    /// Arrival time of the creation. No other change counts as earlier.
    pub(crate) created_ms: u64,
    /// Arrival time of the deletion.
    pub(crate) deleted_ms: Option<u64>,
    /// The records that a restore or repair has brought back.
    pub(crate) repeats: Option<Repeats>,
}

/// The first records of a stream, which its feed may have shown under another incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Repeats {
    /// Sequence number after the last repeated record.
    pub(crate) end: u64,
    /// Timestamp of the last repeated record. A later record has only taken the sequence number of a lost one.
    pub(crate) last_timestamp: u64,
    pub(crate) shown: FeedCoverage,
}

/// Whether a feed has already shown the records of a stream that a restore or repair brings back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub(crate) enum FeedCoverage {
    /// The stream may never have been in this feed.
    Unknown = 0,
    /// The stream was in this feed, which may lack its newest records.
    IfCollected = 1,
    /// The feed has collected all records of the stream.
    Certainly = 2,
}

impl Repeats {
    pub(crate) const NONE: Self = Self::certain(0, 0);

    pub(crate) const fn certain(end: u64, last_timestamp: u64) -> Self {
        Self {
            end,
            last_timestamp,
            shown: FeedCoverage::Certainly,
        }
    }

    pub(crate) fn before(self, end: u64) -> Self {
        Self {
            end: self.end.min(end),
            ..self
        }
    }

    pub(crate) fn include(&mut self, event: &FeedEvent) {
        self.end = self.end.max(event.next_seq_num);
        self.last_timestamp = self.last_timestamp.max(event.timestamp);
    }

    /// Whether an event has one of these records, or the creation that goes before them.
    pub(crate) fn contains(self, event: &FeedEvent) -> bool {
        if event.kind == EventKind::Created {
            return self != Self::NONE;
        }
        event.has_record() && event.seq_num < self.end && event.timestamp <= self.last_timestamp
    }
}

/// Identifies a marker among those of its stream.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct MarkerId {
    /// Arrival time of the first change that the marker announces.
    #[prost(uint64, tag = "1")]
    pub(crate) at_ms: u64,
    /// Version of the manifest before that change; 0 if there was none.
    #[prost(uint64, tag = "2")]
    pub(crate) base_version: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct FeedRefProto {
    #[prost(bytes = "vec", tag = "1")]
    id: Vec<u8>,
    #[prost(string, tag = "2")]
    container: String,
    #[prost(bool, tag = "3")]
    is_bucket: bool,
    #[prost(uint64, tag = "4")]
    since_version: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct FeedRoleProto {
    #[prost(message, optional, tag = "1")]
    feed: Option<FeedRefProto>,
    #[prost(oneof = "RoleProto", tags = "2, 3, 4")]
    role: Option<RoleProto>,
    /// Belongs to the role `Events`.
    #[prost(uint64, tag = "5")]
    first_seq_num: u64,
    /// Belongs to the role `Events`.
    #[prost(enumeration = "Completeness", tag = "6")]
    completeness: i32,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum RoleProto {
    #[prost(message, tag = "2")]
    Container(LinkProto),
    #[prost(uint64, tag = "3")]
    Events(u64),
    #[prost(message, tag = "4")]
    Member(MembershipProto),
}

#[derive(Clone, PartialEq, prost::Message)]
struct LinkProto {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bool, tag = "2")]
    bodies: bool,
    #[prost(bool, tag = "3")]
    history: bool,
    #[prost(uint64, optional, tag = "4")]
    age_secs: Option<u64>,
    #[prost(uint32, tag = "5")]
    state: u32,
    #[prost(string, optional, tag = "6")]
    done_to: Option<String>,
    #[prost(uint64, tag = "7")]
    first_seq_num: u64,
    #[prost(bool, tag = "8")]
    has_saved_events: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct MembershipProto {
    #[prost(bytes = "vec", tag = "1")]
    shown_as: Vec<u8>,
    #[prost(uint64, tag = "2")]
    saved: u64,
    #[prost(message, optional, tag = "3")]
    marker: Option<MarkerId>,
    #[prost(uint64, tag = "4")]
    first_seq_num: u64,
    #[prost(uint64, tag = "5")]
    created_ms: u64,
    #[prost(uint64, optional, tag = "6")]
    deleted_ms: Option<u64>,
    #[prost(message, optional, tag = "7")]
    repeats: Option<RepeatsProto>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct RepeatsProto {
    #[prost(uint64, tag = "1")]
    end: u64,
    #[prost(uint64, tag = "2")]
    last_timestamp: u64,
    #[prost(enumeration = "FeedCoverage", tag = "3")]
    shown: i32,
}

impl FeedRef {
    pub(crate) fn to_proto(&self) -> FeedRefProto {
        FeedRefProto {
            id: self.id.as_bytes().to_vec(),
            container: self.container.as_str().to_owned(),
            is_bucket: matches!(self.container, ContainerName::Bucket(_)),
            since_version: self.since_version,
        }
    }

    pub(crate) fn from_proto(proto: &FeedRefProto) -> Option<Self> {
        let container = if proto.is_bucket {
            ContainerName::Bucket(proto.container.as_str().try_into().ok()?)
        } else {
            ContainerName::Basin(proto.container.as_str().try_into().ok()?)
        };
        Some(Self {
            id: Incarnation::from_slice(&proto.id)?,
            container,
            since_version: proto.since_version,
        })
    }
}

impl FeedRole {
    pub(crate) fn feed(&self) -> &FeedRef {
        match self {
            Self::Container(FeedLink { feed, .. })
            | Self::Events { feed, .. }
            | Self::Member(Membership { feed, .. }) => feed,
        }
    }

    /// Checks the [ranges](crate::storage::ranges) of the numbers with which a repair may begin another document.
    pub(crate) fn check_ranges(&self) -> Result<(), String> {
        if let Self::Container(FeedLink { first_seq_num, .. })
        | Self::Events { first_seq_num, .. } = self
        {
            check_numbers(&[("the first event of the feed", *first_seq_num)])?;
        }
        check_numbers(&[("the first version with the feed", self.feed().since_version)])
    }

    pub(crate) fn to_proto(&self) -> FeedRoleProto {
        let role = match self {
            Self::Container(FeedLink {
                config,
                state,
                done_to,
                first_seq_num,
                has_saved_events,
                ..
            }) => RoleProto::Container(LinkProto {
                name: config.name.as_str().to_owned(),
                bodies: config.bodies,
                history: config.has_history(),
                age_secs: config.retention_policy.and_then(RetentionPolicy::age_secs),
                state: *state as u32,
                done_to: done_to.clone(),
                first_seq_num: *first_seq_num,
                has_saved_events: *has_saved_events,
            }),
            Self::Events { kept_from, .. } => RoleProto::Events(*kept_from),
            Self::Member(member) => RoleProto::Member(MembershipProto {
                shown_as: member.shown_as.as_bytes().to_vec(),
                saved: member.saved,
                marker: member.marker,
                first_seq_num: member.first_seq_num,
                created_ms: member.created_ms,
                deleted_ms: member.deleted_ms,
                repeats: member.repeats.map(|repeats| RepeatsProto {
                    end: repeats.end,
                    last_timestamp: repeats.last_timestamp,
                    shown: repeats.shown.into(),
                }),
            }),
        };
        let (first_seq_num, completeness) = match self {
            Self::Events {
                first_seq_num,
                completeness,
                ..
            } => (*first_seq_num, *completeness),
            Self::Container(_) | Self::Member(_) => (0, Completeness::Unstated),
        };
        FeedRoleProto {
            feed: Some(self.feed().to_proto()),
            role: Some(role),
            first_seq_num,
            completeness: completeness.into(),
        }
    }

    pub(crate) fn from_proto(proto: &FeedRoleProto) -> Option<Self> {
        let feed = FeedRef::from_proto(proto.feed.as_ref()?)?;
        let states = [FeedState::Enabling, FeedState::Active, FeedState::Removing];
        Some(match proto.role.as_ref()? {
            RoleProto::Container(link) => Self::Container(FeedLink {
                feed,
                config: FeedConfig {
                    name: StreamName::try_from(link.name.as_str()).ok()?,
                    bodies: link.bodies,
                    history: Some(link.history),
                    retention_policy: Some(
                        link.age_secs
                            .map_or(RetentionPolicy::Infinite, RetentionPolicy::Age),
                    ),
                },
                state: states
                    .into_iter()
                    .find(|state| *state as u32 == link.state)?,
                done_to: link.done_to.clone(),
                first_seq_num: link.first_seq_num,
                has_saved_events: link.has_saved_events,
            }),
            RoleProto::Events(kept_from) => Self::Events {
                feed,
                kept_from: *kept_from,
                first_seq_num: proto.first_seq_num,
                completeness: proto.completeness(),
            },
            RoleProto::Member(member) => Self::Member(Membership {
                feed,
                shown_as: Incarnation::from_slice(&member.shown_as)?,
                saved: member.saved,
                marker: member.marker,
                first_seq_num: member.first_seq_num,
                created_ms: member.created_ms,
                deleted_ms: member.deleted_ms,
                repeats: member.repeats.map(|repeats| Repeats {
                    end: repeats.end,
                    last_timestamp: repeats.last_timestamp,
                    shown: repeats.shown(),
                }),
            }),
        })
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    fn feed() -> FeedRef {
        FeedRef {
            id: Incarnation::from_bytes([1; 16]),
            container: ContainerName::Basin("test-basin".try_into().unwrap()),
            since_version: 2,
        }
    }

    fn container() -> FeedRole {
        FeedRole::Container(FeedLink {
            feed: feed(),
            config: FeedConfig {
                name: "$all".try_into().unwrap(),
                bodies: true,
                history: Some(false),
                retention_policy: Some(RetentionPolicy::Infinite),
            },
            state: FeedState::Active,
            done_to: None,
            first_seq_num: 3,
            has_saved_events: true,
        })
    }

    fn events(completeness: Completeness) -> FeedRole {
        FeedRole::Events {
            feed: feed(),
            kept_from: 4,
            first_seq_num: 3,
            completeness,
        }
    }

    fn member(shown: FeedCoverage) -> FeedRole {
        FeedRole::Member(Membership {
            feed: feed(),
            shown_as: Incarnation::from_bytes([5; 16]),
            saved: 6,
            marker: None,
            first_seq_num: 7,
            created_ms: 8,
            deleted_ms: None,
            repeats: Some(Repeats {
                end: 9,
                last_timestamp: 10,
                shown,
            }),
        })
    }

    #[test]
    fn the_roles_in_a_restored_feed_keep_their_format() {
        let mut frozen =
            include_bytes!("../../../tests/fixtures/feed-roles-restored.bin").as_slice();
        for role in [
            container(),
            events(Completeness::Unstated),
            events(Completeness::Complete),
            events(Completeness::Incomplete),
            member(FeedCoverage::Unknown),
            member(FeedCoverage::IfCollected),
            member(FeedCoverage::Certainly),
        ] {
            let written = role.to_proto().encode_length_delimited_to_vec();
            assert!(frozen.starts_with(&written), "{role:?}");
            let read = FeedRoleProto::decode_length_delimited(&mut frozen).unwrap();
            assert_eq!(FeedRole::from_proto(&read), Some(role));
        }
        assert!(frozen.is_empty());
    }
}
