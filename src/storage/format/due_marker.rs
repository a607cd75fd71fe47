//! Due markers: the sweeper's work list (*pure*).
//!
//! ```text
//! due := frame( protobuf DueProto )
//! ```
//! The key of a marker says when its visit is due; the marker says what to visit.
//!
//! The sweeper lists markers instead of scanning all streams. A marker is written before the change that creates the
//! work (I-13). So a crash can leave a needless marker, which costs one visit, but never work without a marker. See
//! `docs/design/sweeper.md`.

use bytes::Bytes;
use prost::Message;

use crate::storage::format::identity::Identity;
use crate::storage::frame::{self, Damaged, Kind};
use crate::storage::key::{self, StreamKind};
use crate::types::id::Incarnation;
use crate::types::name::{BasinName, StreamName};

/// A visit that the sweeper has to make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DueMarker {
    /// Visit one incarnation of a stream.
    Stream {
        /// Kind of the stream.
        kind: StreamKind,
        /// Incarnation of its basin or bucket.
        container: Incarnation,
        /// Name of the stream.
        name: StreamName,
        /// Incarnation of the stream.
        incarnation: Incarnation,
        /// Whether an earlier visit has already cleaned up after its end. This one only removes what late PUTs left.
        is_final: bool,
    },
    /// Continue the deletion of a basin.
    Basin {
        /// Name of the basin.
        name: BasinName,
        /// Incarnation of the basin.
        incarnation: Incarnation,
    },
    /// Remove a journal once it has ended.
    Journal {
        /// Id of the journal.
        id: Incarnation,
    },
}

/// Kind of the marker of a journal.
const JOURNAL: u32 = 255;

#[derive(Clone, PartialEq, prost::Message)]
struct DueProto {
    /// 0 for a basin, [`JOURNAL`] for a journal, otherwise the kind of the stream.
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(bytes = "bytes", tag = "2")]
    container: Bytes,
    #[prost(string, tag = "3")]
    name: String,
    #[prost(bytes = "bytes", tag = "4")]
    incarnation: Bytes,
    #[prost(bool, tag = "5")]
    is_final: bool,
}

impl DueMarker {
    /// A visit to an incarnation of a stream.
    #[must_use]
    pub fn stream(identity: &Identity, incarnation: Incarnation, is_final: bool) -> Self {
        let Identity {
            kind,
            container,
            name,
        } = identity.clone();
        Self::Stream {
            kind,
            container,
            name,
            incarnation,
            is_final,
        }
    }

    /// A new key for a visit that is due at this time.
    #[must_use]
    pub fn key(&self, at_ms: u64) -> String {
        match self {
            Self::Stream {
                kind,
                container,
                name,
                incarnation,
                ..
            } => key::due_stream(
                at_ms,
                &key::stream_hash(*kind, *container, name.as_str()),
                *incarnation,
            ),
            Self::Basin { incarnation, .. } => key::due_basin(at_ms, *incarnation),
            Self::Journal { id } => key::due_journal(at_ms, *id),
        }
    }

    /// Stored form.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let bytes = |incarnation: &Incarnation| Bytes::copy_from_slice(incarnation.as_bytes());
        let proto = match self {
            Self::Stream {
                kind,
                container,
                name,
                incarnation,
                is_final,
            } => DueProto {
                kind: *kind as u32,
                container: bytes(container),
                name: name.as_str().to_owned(),
                incarnation: bytes(incarnation),
                is_final: *is_final,
            },
            Self::Basin { name, incarnation } => DueProto {
                kind: 0,
                container: Bytes::new(),
                name: name.as_str().to_owned(),
                incarnation: bytes(incarnation),
                is_final: false,
            },
            Self::Journal { id } => DueProto {
                kind: JOURNAL,
                incarnation: bytes(id),
                ..DueProto::default()
            },
        };
        frame::seal(Kind::Due, &proto.encode_to_vec())
    }

    /// Reads the stored form.
    pub fn decode(bytes: &Bytes) -> Result<Self, Damaged> {
        let damaged = |why: &str| Damaged::new("due marker", why);
        let payload = frame::open(Kind::Due, "due marker", bytes)?.payload;
        let proto = DueProto::decode(payload).map_err(|error| damaged(&error.to_string()))?;
        let incarnation = Incarnation::from_slice(&proto.incarnation)
            .ok_or_else(|| damaged("invalid incarnation"))?;
        if proto.kind == 0 {
            let name = BasinName::try_from(proto.name.as_str())
                .map_err(|error| damaged(&error.to_string()))?;
            return Ok(Self::Basin { name, incarnation });
        }
        if proto.kind == JOURNAL {
            return Ok(Self::Journal { id: incarnation });
        }
        let kind =
            StreamKind::from_number(proto.kind).ok_or_else(|| damaged("unknown kind of stream"))?;
        Ok(Self::Stream {
            kind,
            container: Incarnation::from_slice(&proto.container)
                .ok_or_else(|| damaged("invalid container"))?,
            name: StreamName::try_from(proto.name.as_str())
                .map_err(|error| damaged(&error.to_string()))?,
            incarnation,
            is_final: proto.is_final,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn due_markers_round_trip() {
        let incarnation = Incarnation::fresh();
        let stream = DueMarker::Stream {
            is_final: true,
            kind: StreamKind::Durable,
            container: Incarnation::fresh(),
            name: StreamName::try_from("é/x").expect("valid"),
            incarnation,
        };
        let basin = DueMarker::Basin {
            name: BasinName::try_from("some-basin").expect("valid"),
            incarnation,
        };
        for marker in [stream, basin, DueMarker::Journal { id: incarnation }] {
            assert_eq!(DueMarker::decode(&marker.encode()), Ok(marker));
        }
    }

    proptest! {
        #[test]
        fn any_payload_is_read_without_panic(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            let _ = DueMarker::decode(&frame::seal(Kind::Due, &bytes));
        }
    }
}
