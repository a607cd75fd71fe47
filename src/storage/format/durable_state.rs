//! Durable state: what a Durable Stream keeps beside its records, in its manifest (*pure*).
//!
//! "Durable" refers to the Durable Streams protocol, which adds a content type, closing, lifetimes, idempotent
//! producers, snapshots and forks. An append changes this state in the same commit as its records. So a retry after a
//! crash finds both or neither. Each commit checks that the state only moves forward (I-15).
//!
//! It is bounded: older producers move into a page of their own (`producers.rs`), and a fork that does not fit is refused.

use bytes::{Bytes, BytesMut};

use crate::storage::format::index::{Ref, decode_refs, encode_refs};
use crate::storage::format::producers::{ProducerPage, ProducerProto, Producers};
use crate::storage::frame::Damaged;
use crate::types::durable::{
    AppendConditions, Closing, ContentType, Lifetime, Producer, Refusal, StateTag, Unusable,
    WriterSeq,
};
use crate::types::{id::Incarnation, limits::FORK_REFS_BYTES_MAX, name::StreamName};

/// Shortest lifetime that a creation renews. Tests use shorter ones, and wait little longer for their end.
const RENEWED_AT_CREATION_SECS_MIN: u64 = 60;

/// Stage of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// The first messages are being written. The stream cannot be used yet.
    Creating = 1,
    /// The stream can be used.
    Ready = 2,
    /// The stream was deleted, but still has forks.
    DeletedWithForks = 3,
}

/// One incarnation of a stream in a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamId {
    /// Incarnation of the bucket.
    pub bucket: Incarnation,
    /// Name of the stream.
    pub name: StreamName,
    /// Incarnation of the stream.
    pub incarnation: Incarnation,
}

/// Source of a fork.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForkSource {
    /// The stream.
    pub stream: StreamId,
    /// Sequence number of the first record that was not copied whole.
    pub at: u64,
    /// How much was copied beyond `at`: a number of records, or of bytes of one record.
    pub beyond: u64,
}

/// Names the snapshot that replaces the first records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotRef {
    /// Sequence number of the first record that the snapshot does not replace.
    pub at: u64,
    /// Content type of the snapshot.
    pub content_type: ContentType,
    /// Object with the snapshot.
    pub object: Ref,
}

/// Durable state of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DurableState {
    /// Content type of all records.
    pub content_type: ContentType,
    /// Stage.
    pub stage: Stage,
    /// Whether the stream is closed.
    pub is_closed: bool,
    /// Append that closed the stream, if it had a producer.
    pub closed_by: Option<Producer>,
    /// Lifetime.
    pub lifetime: Lifetime,
    /// Time up to which uses are recorded. Never before the last use.
    pub last_used_ms: u64,
    /// Last `Stream-Seq`.
    pub writer_seq: Option<WriterSeq>,
    /// Producers and their last appends.
    pub producers: Producers,
    /// Source, if the stream is a fork.
    pub fork_source: Option<ForkSource>,
    /// Forks that exist, or may be under way.
    pub forks: Vec<StreamId>,
    /// Snapshot, if there is one.
    pub snapshot_ref: Option<SnapshotRef>,
}

impl DurableState {
    /// The state of a new stream.
    #[must_use]
    pub fn new(content_type: ContentType, lifetime: Lifetime, now_ms: u64) -> Self {
        Self {
            content_type,
            stage: Stage::Ready,
            is_closed: false,
            closed_by: None,
            lifetime,
            last_used_ms: now_ms,
            writer_seq: None,
            producers: Producers::default(),
            fork_source: None,
            forks: Vec::new(),
            snapshot_ref: None,
        }
    }

    /// Checks that the stream can be used at this time.
    pub(crate) fn check_usable(&self, now_ms: u64) -> Result<(), Unusable> {
        match self.stage {
            Stage::Creating => Err(Unusable::BeingCreated),
            Stage::DeletedWithForks => Err(Unusable::Deleted),
            Stage::Ready if self.has_expired(now_ms) => Err(Unusable::Expired),
            Stage::Ready => Ok(()),
        }
    }

    /// Whether the lifetime is over.
    #[must_use]
    pub(crate) fn has_expired(&self, now_ms: u64) -> bool {
        self.lifetime
            .ends_ms(self.last_used_ms)
            .is_some_and(|ends_ms| ends_ms <= now_ms)
    }

    /// The state with a use recorded, unless it is recorded already. A quarter of the lifetime is recorded ahead, so that
    /// uses cost one commit per quarter, and no stream expires early.
    #[must_use]
    pub(crate) fn renewed(&self, now_ms: u64) -> Option<Self> {
        let Lifetime::IdleSecs(secs) = self.lifetime else {
            return None;
        };
        let until_ms = renewed_until_ms(now_ms, secs);
        (now_ms > self.last_used_ms).then(|| Self {
            last_used_ms: until_ms,
            ..self.clone()
        })
    }

    /// Renews the state of a new stream as its first read would. That saves a commit, and a visit of the sweeper that
    /// would come too early.
    pub(crate) fn renew_at_creation(&mut self) {
        if let Lifetime::IdleSecs(secs @ RENEWED_AT_CREATION_SECS_MIN..) = self.lifetime {
            self.last_used_ms = renewed_until_ms(self.last_used_ms, secs);
        }
    }

    /// Side objects that the state names.
    pub fn objects(&self) -> impl Iterator<Item = Ref> {
        let snapshot_ref = self
            .snapshot_ref
            .as_ref()
            .map(|snapshot_ref| snapshot_ref.object);
        snapshot_ref
            .into_iter()
            .chain(self.producers.page.map(|page| page.object))
    }

    /// Mutable refs of the snapshot and the producer page.
    pub(crate) fn objects_mut(&mut self) -> impl Iterator<Item = &mut Ref> {
        let snapshot = self
            .snapshot_ref
            .iter_mut()
            .map(|snapshot_ref| &mut snapshot_ref.object);
        snapshot.chain(self.producers.page.iter_mut().map(|page| &mut page.object))
    }

    /// Adds a fork. Returns whether there was room for it.
    #[must_use]
    pub(crate) fn add_fork(&mut self, fork: StreamId) -> bool {
        let bytes = |stream_id: &StreamId| stream_id.name.as_str().len() + 48;
        if self.forks.iter().map(bytes).sum::<usize>() + bytes(&fork) > FORK_REFS_BYTES_MAX {
            return false;
        }
        self.forks.push(fork);
        true
    }

    /// Whether one of the tags names this state.
    #[must_use]
    pub(crate) fn matches_any(
        &self,
        incarnation: Incarnation,
        tail: u64,
        tags: &[StateTag],
    ) -> bool {
        tags.contains(&StateTag {
            incarnation,
            tail,
            is_closed: self.is_closed,
        })
    }

    /// Records the producer, the `Stream-Seq` and the closing of an append.
    pub(crate) fn record(
        &mut self,
        conditions: &AppendConditions,
        now_ms: u64,
    ) -> Result<(), Refusal> {
        if let Some(producer) = &conditions.producer
            && !self.producers.remember(producer, now_ms)
        {
            return Err(Refusal::TooManyProducers);
        }
        if let Some(seq) = &conditions.writer_seq {
            self.writer_seq = Some(seq.clone());
        }
        if conditions.closing == Closing::Close {
            self.is_closed = true;
            self.closed_by.clone_from(&conditions.producer);
        }
        Ok(())
    }

    /// Checks that one state may follow the other (I-15).
    pub(crate) fn check_transition(was: Option<&Self>, is: Option<&Self>) -> Result<(), String> {
        match (was, is) {
            (Some(was), Some(is)) => was.check_follows(is),
            (None, None) => Ok(()),
            _ => Err("a stream cannot gain or lose its durable state".to_owned()),
        }
    }

    fn check_follows(&self, new: &Self) -> Result<(), String> {
        if new.stage < self.stage {
            return Err("a stage cannot go back".to_owned());
        }
        if self.is_closed && !new.is_closed {
            return Err("a closed stream cannot reopen".to_owned());
        }
        if new.content_type != self.content_type
            || new.lifetime != self.lifetime
            || new.fork_source != self.fork_source
        {
            return Err("content type, lifetime and source cannot change".to_owned());
        }
        Ok(())
    }
}

/// Time up to which a renewal at `now_ms` records uses.
fn renewed_until_ms(now_ms: u64, lifetime_secs: u64) -> u64 {
    now_ms.saturating_add(lifetime_secs.saturating_mul(1_000) / 4)
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct DurableStateProto {
    #[prost(string, tag = "1")]
    content_type: String,
    #[prost(uint32, tag = "2")]
    stage: u32,
    #[prost(bool, tag = "3")]
    is_closed: bool,
    #[prost(message, optional, tag = "4")]
    closed_by: Option<ProducerProto>,
    #[prost(uint64, optional, tag = "5")]
    idle_secs: Option<u64>,
    #[prost(uint64, optional, tag = "6")]
    until_ms: Option<u64>,
    #[prost(uint64, tag = "7")]
    last_used_ms: u64,
    #[prost(bytes = "bytes", tag = "8")]
    writer_seq: Bytes,
    #[prost(message, repeated, tag = "9")]
    producers: Vec<ProducerProto>,
    #[prost(message, optional, tag = "10")]
    fork_source: Option<StreamIdProto>,
    #[prost(message, repeated, tag = "11")]
    forks: Vec<StreamIdProto>,
    #[prost(message, optional, tag = "12")]
    snapshot_ref: Option<SnapshotRefProto>,
    #[prost(message, optional, tag = "13")]
    producer_page: Option<ProducerPageProto>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct SnapshotRefProto {
    #[prost(uint64, tag = "1")]
    at: u64,
    #[prost(string, tag = "2")]
    content_type: String,
    #[prost(bytes = "bytes", tag = "3")]
    object: Bytes,
}

impl SnapshotRefProto {
    fn of(snapshot_ref: &SnapshotRef) -> Self {
        let SnapshotRef {
            at,
            content_type,
            object,
        } = snapshot_ref;
        Self {
            at: *at,
            content_type: content_type.as_str().to_owned(),
            object: encode_object(*object),
        }
    }

    fn snapshot_ref(&self) -> Result<SnapshotRef, Damaged> {
        Ok(SnapshotRef {
            at: self.at,
            content_type: ContentType::new(&self.content_type)
                .map_err(|error| damaged(&error.to_string()))?,
            object: decode_object(&self.object)?,
        })
    }
}

fn encode_object(object: Ref) -> Bytes {
    let mut out = BytesMut::new();
    encode_refs(&[object], &mut out);
    out.freeze()
}

fn decode_object(bytes: &Bytes) -> Result<Ref, Damaged> {
    let refs = decode_refs(&mut bytes.clone())?;
    refs.into_iter()
        .next()
        .ok_or_else(|| damaged("a reference names no object"))
}

#[derive(Clone, PartialEq, prost::Message)]
struct ProducerPageProto {
    #[prost(bytes = "bytes", tag = "1")]
    object: Bytes,
    #[prost(uint64, tag = "2")]
    oldest_ms: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StreamIdProto {
    #[prost(bytes = "bytes", tag = "1")]
    bucket: Bytes,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(bytes = "bytes", tag = "3")]
    incarnation: Bytes,
    /// This field and the next are set only for the source of a fork.
    #[prost(uint64, tag = "4")]
    at: u64,
    #[prost(uint64, tag = "5")]
    beyond: u64,
}

impl StreamIdProto {
    fn of(stream_id: &StreamId, at: u64, beyond: u64) -> Self {
        let StreamId {
            bucket,
            name,
            incarnation,
        } = stream_id;
        let bytes = |incarnation: &Incarnation| Bytes::copy_from_slice(incarnation.as_bytes());
        Self {
            bucket: bytes(bucket),
            name: name.as_str().to_owned(),
            incarnation: bytes(incarnation),
            at,
            beyond,
        }
    }

    fn stream_id(&self) -> Result<StreamId, Damaged> {
        Ok(StreamId {
            bucket: Incarnation::from_slice(&self.bucket).ok_or_else(|| damaged("bucket"))?,
            name: StreamName::try_from(self.name.as_str())
                .map_err(|error| damaged(&error.to_string()))?,
            incarnation: Incarnation::from_slice(&self.incarnation)
                .ok_or_else(|| damaged("incarnation"))?,
        })
    }
}

fn damaged(why: &str) -> Damaged {
    Damaged::new("durable state", why)
}

impl From<&DurableState> for DurableStateProto {
    fn from(durable: &DurableState) -> Self {
        let DurableState {
            content_type,
            stage,
            is_closed,
            closed_by,
            lifetime,
            last_used_ms,
            writer_seq,
            producers,
            fork_source,
            forks,
            snapshot_ref,
        } = durable;
        let (idle_secs, until_ms) = match *lifetime {
            Lifetime::Unlimited => (None, None),
            Lifetime::IdleSecs(secs) => (Some(secs), None),
            Lifetime::UntilMs(ms) => (None, Some(ms)),
        };
        Self {
            content_type: content_type.as_str().to_owned(),
            stage: *stage as u32,
            is_closed: *is_closed,
            closed_by: closed_by
                .as_ref()
                .map(|producer| ProducerProto::of(producer, 0)),
            idle_secs,
            until_ms,
            last_used_ms: *last_used_ms,
            writer_seq: writer_seq
                .as_ref()
                .map(|seq| seq.as_bytes().clone())
                .unwrap_or_default(),
            producers: producers.newest.iter().map(ProducerProto::from).collect(),
            fork_source: fork_source.as_ref().map(|fork_source| {
                StreamIdProto::of(&fork_source.stream, fork_source.at, fork_source.beyond)
            }),
            forks: forks
                .iter()
                .map(|fork| StreamIdProto::of(fork, 0, 0))
                .collect(),
            snapshot_ref: snapshot_ref.as_ref().map(SnapshotRefProto::of),
            producer_page: producers.page.map(|page| ProducerPageProto {
                object: encode_object(page.object),
                oldest_ms: page.oldest_ms,
            }),
        }
    }
}

impl TryFrom<DurableStateProto> for DurableState {
    type Error = Damaged;

    fn try_from(proto: DurableStateProto) -> Result<Self, Damaged> {
        let stage = [Stage::Creating, Stage::Ready, Stage::DeletedWithForks]
            .into_iter()
            .find(|stage| *stage as u32 == proto.stage)
            .ok_or_else(|| damaged("stage"))?;
        let lifetime = match (proto.idle_secs, proto.until_ms) {
            (None, None) => Lifetime::Unlimited,
            (Some(secs), None) => Lifetime::IdleSecs(secs),
            (None, Some(ms)) => Lifetime::UntilMs(ms),
            (Some(_), Some(_)) => return Err(damaged("it has two lifetimes")),
        };
        let page = |stored: &ProducerPageProto| {
            Ok::<_, Damaged>(ProducerPage {
                object: decode_object(&stored.object)?,
                oldest_ms: stored.oldest_ms,
            })
        };
        let fork_source = |stored: &StreamIdProto| {
            Ok::<_, Damaged>(ForkSource {
                stream: stored.stream_id()?,
                at: stored.at,
                beyond: stored.beyond,
            })
        };
        let writer_seq = (!proto.writer_seq.is_empty()).then(|| WriterSeq::new(&proto.writer_seq));
        Ok(Self {
            content_type: ContentType::new(&proto.content_type)
                .map_err(|error| damaged(&error.to_string()))?,
            stage,
            is_closed: proto.is_closed,
            closed_by: proto
                .closed_by
                .as_ref()
                .map(ProducerProto::known)
                .transpose()?
                .map(|known| known.last),
            lifetime,
            last_used_ms: proto.last_used_ms,
            writer_seq: writer_seq
                .transpose()
                .map_err(|error| damaged(&error.to_string()))?,
            producers: Producers {
                newest: proto
                    .producers
                    .iter()
                    .map(ProducerProto::known)
                    .collect::<Result<_, _>>()?,
                page: proto.producer_page.as_ref().map(page).transpose()?,
            },
            fork_source: proto.fork_source.as_ref().map(fork_source).transpose()?,
            forks: proto
                .forks
                .iter()
                .map(StreamIdProto::stream_id)
                .collect::<Result<_, _>>()?,
            snapshot_ref: proto
                .snapshot_ref
                .as_ref()
                .map(SnapshotRefProto::snapshot_ref)
                .transpose()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn producer(id: &str, seq: u64) -> Producer {
        Producer::new(id, 0, seq).expect("valid")
    }

    fn stream_id(name: &str) -> StreamId {
        let name = StreamName::try_from(name).expect("valid");
        StreamId {
            bucket: Incarnation::fresh(),
            name,
            incarnation: Incarnation::fresh(),
        }
    }

    proptest! {
        #[test]
        fn a_durable_state_round_trips(idle: Option<u64>, closed: bool, at: u64, seq in prop::option::of("[!-~]{1,20}")) {
            let lifetime = idle.map_or(Lifetime::UntilMs(at), Lifetime::IdleSecs);
            let mut durable = DurableState::new(ContentType::octet_stream(), lifetime, at);
            durable.is_closed = closed;
            durable.closed_by = closed.then(|| producer("p", at));
            durable.writer_seq = seq.map(|text| WriterSeq::new(text.as_bytes()).expect("valid"));
            prop_assert!(durable.producers.remember(&producer("a", at), 5));
            prop_assert!(durable.add_fork(stream_id("x")));
            durable.fork_source = Some(ForkSource { stream: stream_id("y"), at, beyond: 3 });
            prop_assert_eq!(DurableState::try_from(DurableStateProto::from(&durable)).expect("whole"), durable);
        }
    }

    #[test]
    fn a_use_is_recorded_once_in_a_quarter_of_the_lifetime_and_never_cut_short() {
        let durable = DurableState::new(ContentType::octet_stream(), Lifetime::IdleSecs(8), 1_000);
        assert!(!durable.has_expired(8_999) && durable.has_expired(9_000));
        assert_eq!(durable.renewed(1_000), None);
        let renewed = durable.renewed(2_000).expect("it was not recorded");
        assert_eq!(renewed.renewed(4_000), None);
        assert!(!renewed.has_expired(11_999) && renewed.has_expired(12_000));
        assert!(renewed.renewed(4_001).is_some());
        assert_eq!(
            DurableState::new(ContentType::octet_stream(), Lifetime::UntilMs(5), 0).renewed(4),
            None
        );
    }

    #[test]
    fn what_has_happened_to_a_stream_is_never_undone() {
        let open = DurableState::new(ContentType::octet_stream(), Lifetime::Unlimited, 0);
        let closed = DurableState {
            is_closed: true,
            ..open.clone()
        };
        let retired = DurableState {
            stage: Stage::DeletedWithForks,
            ..open.clone()
        };
        open.check_follows(&closed).expect("it may close");
        open.check_follows(&retired).expect("it may retire");
        assert!(closed.check_follows(&open).is_err());
        assert!(retired.check_follows(&open).is_err());
        let other = DurableState {
            lifetime: Lifetime::IdleSecs(1),
            ..open.clone()
        };
        assert!(open.check_follows(&other).is_err());
    }
}
