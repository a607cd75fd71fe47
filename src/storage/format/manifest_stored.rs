//! Stored form of a manifest: encoder and decoder (*pure*).
//!
//! `manifest.rs` explains the fields, whose numbers must never change. The decoder rejects a manifest with a gap in its
//! records (I-2).

use bytes::{Bytes, BytesMut};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};

use crate::storage::cas::header::State;
use crate::storage::format::config::{ConfigProto, cipher_from_number};
use crate::storage::format::durable_state::{DurableState, DurableStateProto};
use crate::storage::format::identity::{Identity, IdentityProto};
use crate::storage::format::inbox::Inbox;
use crate::storage::format::index::{Ref, decode_refs, encode_refs};
use crate::storage::format::maintenance::{Maintenance, MaintenanceProto};
use crate::storage::format::manifest::{Attachment, LogState, Manifest, PendingTrim};
use crate::storage::format::tail::Tail;
use crate::storage::frame::{self, Damaged, Kind};
use crate::storage::header::{DocumentHeader, DocumentHeaderProto};
use crate::storage::ranges::{check_at_most, check_metered_bytes, check_numbers};
use crate::types::config::StreamConfig;
use crate::types::id::{Incarnation, StreamHash};
use crate::types::record::FencingToken;

/// Field number of the inline tail.
const TAIL_FIELD: u32 = 17;

#[derive(Clone, PartialEq, prost::Message)]
struct ManifestProto {
    #[prost(message, optional, tag = "1")]
    header: Option<DocumentHeaderProto>,
    #[prost(bytes = "bytes", tag = "2")]
    hash: Bytes,
    #[prost(message, optional, tag = "3")]
    identity: Option<IdentityProto>,
    #[prost(uint64, tag = "4")]
    created_at_ms: u64,
    #[prost(bytes = "bytes", tag = "5")]
    creation_digest: Bytes,
    #[prost(message, optional, tag = "6")]
    config: Option<ConfigProto>,
    #[prost(uint64, tag = "7")]
    next_seq_num: u64,
    #[prost(uint64, tag = "8")]
    last_timestamp: u64,
    #[prost(uint64, tag = "9")]
    last_arrival_ms: u64,
    #[prost(uint64, tag = "10")]
    trim_point: u64,
    #[prost(string, tag = "11")]
    fencing_token: String,
    #[prost(bytes = "bytes", repeated, tag = "12")]
    levels: Vec<Bytes>,
    #[prost(uint64, tag = "13")]
    inbox_epoch: u64,
    #[prost(uint64, tag = "14")]
    collection_epoch: u64,
    #[prost(uint32, tag = "15")]
    classes_used: u32,
    #[prost(string, tag = "16")]
    due: String,
    #[prost(bytes = "bytes", tag = "17")]
    tail: Bytes,
    #[prost(message, optional, tag = "18")]
    maintenance: Option<MaintenanceProto>,
    #[prost(uint32, tag = "19")]
    cipher: u32,
    #[prost(message, optional, tag = "20")]
    durable: Option<DurableStateProto>,
    #[prost(message, repeated, tag = "21")]
    pending_trims: Vec<PendingTrim>,
    #[prost(bytes = "bytes", tag = "40")]
    inbox: Bytes,
    #[prost(bytes = "bytes", tag = "60")]
    journal: Bytes,
    #[prost(uint64, tag = "61")]
    journal_from: u64,
}

impl LogState {
    /// Checks the [ranges](crate::storage::ranges) of a decoded state.
    pub(super) fn check_ranges(&self) -> Result<(), String> {
        check_numbers(&[
            ("the next sequence number", self.next_seq_num),
            ("the last arrival time", self.last_arrival_ms),
        ])?;
        check_at_most("the trim point", self.last_trim(), self.next_seq_num)?;
        let mut side_objects = self.durable.iter().flat_map(|durable| durable.objects());
        side_objects.try_for_each(|object| object.check_ranges())
    }
}

impl Manifest {
    /// Reads the manifest of any stream.
    pub fn decode_any(bytes: &Bytes) -> Result<Self, Damaged> {
        let damaged = |why: &str| Damaged::new("manifest", why);
        let opened = frame::open(Kind::Manifest, "manifest", bytes)?;
        let proto =
            ManifestProto::decode(opened.payload).map_err(|error| damaged(&error.to_string()))?;
        let header = DocumentHeader::from_proto(proto.header.as_ref(), opened.min_writer)?;
        let decode_level = |bytes: &Bytes| decode_refs(&mut bytes.clone());
        let manifest = Self {
            hash: StreamHash::from_slice(&proto.hash).ok_or_else(|| damaged("invalid hash"))?,
            identity: proto
                .identity
                .as_ref()
                .map(Identity::try_from)
                .transpose()?,
            created_at_ms: proto.created_at_ms,
            creation_digest: <[u8; 16]>::try_from(&*proto.creation_digest).ok(),
            config: proto
                .config
                .map(StreamConfig::try_from)
                .transpose()?
                .unwrap_or_default(),
            cipher: cipher_from_number(proto.cipher)?,
            log: LogState {
                next_seq_num: proto.next_seq_num,
                last_timestamp: proto.last_timestamp,
                last_arrival_ms: proto.last_arrival_ms,
                trim_point: proto.trim_point,
                pending_trims: proto.pending_trims,
                fencing_token: FencingToken::new(proto.fencing_token)
                    .map_err(|error| damaged(&error.to_string()))?,
                durable: proto
                    .durable
                    .map(DurableState::try_from)
                    .transpose()?
                    .map(Box::new),
            },
            tail: Tail::decode(proto.tail)?,
            levels: proto
                .levels
                .iter()
                .map(decode_level)
                .collect::<Result<_, _>>()?,
            inbox: Inbox::decode(proto.inbox_epoch, proto.inbox)?,
            collection_epoch: proto.collection_epoch,
            classes_used: proto.classes_used,
            due_marker: proto.due,
            maintenance: proto.maintenance.map(Maintenance::from).unwrap_or_default(),
            journal: Incarnation::from_slice(&proto.journal).map(|journal| Attachment {
                journal,
                from: proto.journal_from,
                included: proto.journal_from,
            }),
            place: opened.place,
            header,
        };
        manifest.check_ranges().map_err(|why| damaged(&why))?;
        manifest.check_held().map_err(|why| damaged(&why))?;
        if manifest.header.is_live() && manifest.identity.is_none() {
            return Err(damaged("a live stream has no identity"));
        }
        Ok(manifest)
    }

    /// Checks the [ranges](crate::storage::ranges) of a manifest, also before its commit, which would otherwise make it unreadable.
    pub(super) fn check_ranges(&self) -> Result<(), String> {
        self.log.check_ranges()?;
        self.tail.check_ranges()?;
        self.inbox.check_ranges()?;
        self.refs().try_for_each(Ref::check_ranges)?;
        check_metered_bytes(self.refs().map(|object| object.metered_bytes))?;
        check_numbers(&[
            ("the time of creation", self.created_at_ms),
            ("the collection epoch", self.collection_epoch),
            (
                "the first journal entry",
                self.journal.map_or(0, |at| at.from),
            ),
        ])
    }

    /// Encodes the manifest. The inline tail is its only large part, and is written in place to avoid a copy.
    pub(crate) fn to_stored(&self) -> Bytes {
        let encode_level = |refs: &Vec<Ref>| {
            let mut out = BytesMut::with_capacity(16 + refs.len() * 48);
            encode_refs(refs, &mut out);
            out.freeze()
        };
        let before_tail = ManifestProto {
            header: Some(self.header.to_proto()),
            hash: Bytes::copy_from_slice(self.hash.as_bytes()),
            identity: self.identity.as_ref().map(IdentityProto::from),
            created_at_ms: self.created_at_ms,
            creation_digest: frame::optional(self.creation_digest),
            config: (self.header.state != State::Tombstone)
                .then(|| ConfigProto::from(&self.config)),
            next_seq_num: self.log.next_seq_num,
            last_timestamp: self.log.last_timestamp,
            last_arrival_ms: self.log.last_arrival_ms,
            trim_point: self.log.trim_point,
            fencing_token: self.log.fencing_token.as_str().to_owned(),
            levels: self.levels.iter().map(encode_level).collect(),
            inbox_epoch: self.inbox.epoch,
            collection_epoch: self.collection_epoch,
            classes_used: self.classes_used,
            due: self.due_marker.clone(),
            ..ManifestProto::default()
        };
        let after_tail = ManifestProto {
            maintenance: (self.maintenance != Maintenance::default())
                .then(|| self.maintenance.into()),
            cipher: self.cipher.map_or(0, |cipher| cipher as u32),
            durable: self.log.durable.as_deref().map(DurableStateProto::from),
            pending_trims: self.log.pending_trims.clone(),
            inbox: self.inbox.encode(),
            journal: self
                .journal
                .map(|at| Bytes::copy_from_slice(at.journal.as_bytes()))
                .unwrap_or_default(),
            journal_from: self.journal.map_or(0, |at| at.from),
            ..ManifestProto::default()
        };
        let tail_bytes = self.tail.bytes();
        let bytes = before_tail.encoded_len() + 8 + tail_bytes + after_tail.encoded_len();
        let write = |proto: &ManifestProto, out: &mut BytesMut| {
            proto.encode(out).expect("a growing buffer has room");
        };
        frame::build_for(
            self.header.writer(),
            Kind::Manifest,
            frame::BASE_FORMAT,
            self.place,
            bytes,
            |out| {
                write(&before_tail, out);
                if tail_bytes > 0 {
                    encode_key(TAIL_FIELD, WireType::LengthDelimited, out);
                    encode_varint(tail_bytes as u64, out);
                    self.tail.encode(out);
                }
                write(&after_tail, out);
            },
        )
    }
}
