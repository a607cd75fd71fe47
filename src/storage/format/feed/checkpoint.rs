//! The checkpoint of a feed: what its first events have collected (*pure*).
//!
//! A collector must know how far each stream is already in the feed, or it would append changes twice. The feed's
//! events say so, and the checkpoint sums up those before some point, so that only later ones must be read. A stale
//! checkpoint is thus harmless. A lost one is rebuilt from the events, unless some have expired. See
//! `docs/design/feeds.md`.
//!
//! ```text
//! checkpoint := frame( protobuf CheckpointProto )          a CAS document: field 1 is its header
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;

use crate::storage::cas::header::Document;
use crate::storage::frame::{self, Damaged};
use crate::storage::header::{DocumentFeatures, DocumentHeader, DocumentHeaderProto};
use crate::storage::key;
use crate::storage::ranges::check_numbers;
use crate::types::id::{Incarnation, StreamHash};
use crate::types::name::StreamName;

const KIND: u8 = b'c';

/// What the events before `end` have collected. The default is right for a feed without a checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CollectionProgress {
    /// Sequence number of the first event of the feed that this summary does not cover.
    pub(crate) end: u64,
    /// Positions that may be missing in the manifests of their streams.
    pub(crate) positions: BTreeMap<StreamName, Position>,
    /// For each journal, an entry number. Streams whose newest entry is an earlier one have no changes left there.
    pub(crate) journals: BTreeMap<Incarnation, u64>,
    /// More exact progress for some of the `journals`. Absent in data of 0.1.2.
    pub(crate) journal_ends: BTreeMap<Incarnation, JournalEnd>,
}

/// How far a journal is collected: its entries before `end` have no changes left, except those of some streams.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct JournalEnd {
    pub(crate) end: u64,
    pub(crate) unfinished: BTreeSet<StreamHash>,
}

/// Position of a stream after its last event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    /// Incarnation in the event.
    pub(crate) shown_as: Incarnation,
    pub(crate) next: u64,
    /// Time at which the event was appended.
    pub(crate) collected_ms: u64,
}

/// The stored checkpoint. Its incarnation is the id of the feed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub(crate) header: DocumentHeader,
    pub(crate) collected: CollectionProgress,
}

#[derive(Clone, PartialEq, prost::Message)]
struct CheckpointProto {
    #[prost(message, optional, tag = "1")]
    header: Option<DocumentHeaderProto>,
    #[prost(uint64, tag = "2")]
    end: u64,
    #[prost(btree_map = "string, message", tag = "3")]
    positions: BTreeMap<String, PositionProto>,
    #[prost(btree_map = "string, uint64", tag = "4")]
    journals: BTreeMap<String, u64>,
    #[prost(btree_map = "string, message", tag = "5")]
    journal_ends: BTreeMap<String, JournalEndProto>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct JournalEndProto {
    #[prost(uint64, tag = "1")]
    end: u64,
    /// Concatenated stream hashes.
    #[prost(bytes = "vec", tag = "2")]
    unfinished: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PositionProto {
    #[prost(bytes = "vec", tag = "1")]
    shown_as: Vec<u8>,
    #[prost(uint64, tag = "2")]
    next: u64,
    #[prost(uint64, tag = "3")]
    collected_ms: u64,
}

impl Document for Checkpoint {
    type Id = Incarnation;
    type Limits = ();
    type Features = DocumentFeatures;

    fn key(feed: &Incarnation) -> String {
        format!("{}{feed}", key::FEEDS)
    }

    fn header(&self) -> &DocumentHeader {
        &self.header
    }

    fn encode(&self) -> Bytes {
        let CollectionProgress {
            end,
            positions,
            journals,
            journal_ends,
        } = &self.collected;
        let journal_ends = journal_ends
            .iter()
            .map(|(id, JournalEnd { end, unfinished })| {
                let unfinished = unfinished
                    .iter()
                    .flat_map(|hash| hash.as_bytes().iter().copied())
                    .collect();
                (
                    id.to_string(),
                    JournalEndProto {
                        end: *end,
                        unfinished,
                    },
                )
            });
        let positions = positions.iter().map(
            |(
                name,
                &Position {
                    shown_as,
                    next,
                    collected_ms,
                },
            )| {
                (
                    name.as_str().to_owned(),
                    PositionProto {
                        shown_as: shown_as.as_bytes().to_vec(),
                        next,
                        collected_ms,
                    },
                )
            },
        );
        let proto = CheckpointProto {
            header: Some(self.header.to_proto()),
            end: *end,
            positions: positions.collect(),
            journals: journals
                .iter()
                .map(|(id, number)| (id.to_string(), *number))
                .collect(),
            journal_ends: journal_ends.collect(),
        };
        frame::seal_as(KIND, &proto.encode_to_vec())
    }

    fn decode(bytes: &Bytes, feed: &Incarnation) -> Result<Self, Damaged> {
        let damaged = |why: &str| Damaged::new("feed checkpoint", why);
        let opened = frame::open_as(KIND, "feed checkpoint", bytes)?;
        let proto =
            CheckpointProto::decode(opened.payload).map_err(|error| damaged(&error.to_string()))?;
        let header = DocumentHeader::from_proto(proto.header.as_ref(), opened.min_writer)?;
        if header.incarnation != *feed {
            return Err(damaged("it belongs to another feed"));
        }
        check_numbers(&[("the number of events", proto.end)]).map_err(|why| damaged(&why))?;
        let positions = proto.positions.into_iter().map(
            |(
                name,
                PositionProto {
                    shown_as,
                    next,
                    collected_ms,
                },
            )| {
                let shown_as = Incarnation::from_slice(&shown_as)?;
                Some((
                    StreamName::try_from(name.as_str()).ok()?,
                    Position {
                        shown_as,
                        next,
                        collected_ms,
                    },
                ))
            },
        );
        let journals = proto
            .journals
            .into_iter()
            .map(|(id, number)| Some((Incarnation::parse(&id)?, number)));
        let journal_ends =
            proto
                .journal_ends
                .into_iter()
                .map(|(id, JournalEndProto { end, unfinished })| {
                    let unfinished = unfinished
                        .chunks(StreamHash::BYTES)
                        .map(StreamHash::from_slice)
                        .collect::<Option<_>>()?;
                    Some((Incarnation::parse(&id)?, JournalEnd { end, unfinished }))
                });
        let collected = CollectionProgress {
            end: proto.end,
            positions: positions
                .collect::<Option<_>>()
                .ok_or_else(|| damaged("invalid position"))?,
            journals: journals
                .collect::<Option<_>>()
                .ok_or_else(|| damaged("invalid journal"))?,
            journal_ends: journal_ends
                .collect::<Option<_>>()
                .ok_or_else(|| damaged("invalid end of a journal"))?,
        };
        Ok(Self { header, collected })
    }

    fn check_next(&self, next: &Self, (): &()) -> Result<(), String> {
        if next.collected.end < self.collected.end {
            return Err("the checkpoint of a feed cannot go back".to_owned());
        }
        next.header.check_follows(&self.header)
    }
}
