//! Feed markers: the work list of the collectors of a feed (*pure*).
//!
//! A writer creates a marker before it commits a change, and collectors list the markers instead of scanning all
//! streams (I-24). A marker only says that there may be a change, because its writer may have crashed. The key of a
//! stream's marker has the base version of the commit, by which a collector tells whether that commit can still arrive.
//! See `docs/design/feeds.md`.
//!
//! ```text
//! marker := frame( protobuf MarkerProto )
//! ```

use bytes::Bytes;
use prost::Message;

use crate::storage::format::identity::{Identity, IdentityProto};
use crate::storage::frame::{self, Damaged};
use crate::storage::header_fields::feed_role::{FeedRef, FeedRefProto, MarkerId};
use crate::storage::key::FEED_MARKERS;
use crate::types::id::{Incarnation, ObjectId, StreamHash};

const KIND: u8 = b'm';

/// The parsed key of a feed marker. Keys sort in the order of these variants, and the markers of streams by time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MarkerSubject {
    /// The feed is being enabled or removed.
    Feed(ObjectId),
    /// A journal may have changes.
    Journal(Incarnation),
    /// The manifest of a stream may have changes.
    Stream(StreamHash, MarkerId),
}

impl MarkerSubject {
    pub(crate) fn prefix(feed: Incarnation) -> String {
        format!("{FEED_MARKERS}{feed}/")
    }

    pub(crate) fn key(self, feed: Incarnation) -> String {
        let prefix = Self::prefix(feed);
        match self {
            Self::Feed(nonce) => format!("{prefix}f-{nonce}"),
            Self::Journal(id) => format!("{prefix}j-{id}"),
            Self::Stream(
                hash,
                MarkerId {
                    at_ms,
                    base_version,
                },
            ) => {
                format!("{prefix}s-{at_ms:016}-{hash}-{base_version}")
            }
        }
    }

    /// Reads a key. Also returns the id of the feed.
    pub(crate) fn parse(key: &str) -> Option<(Incarnation, Self)> {
        let (feed, rest) = key.strip_prefix(FEED_MARKERS)?.split_once('/')?;
        let marked = match rest.split('-').collect::<Vec<_>>().as_slice() {
            ["f", nonce] => Self::Feed(ObjectId::parse(nonce)?),
            ["j", id] => Self::Journal(Incarnation::parse(id)?),
            ["s", at_ms, hash, version] => {
                let id = MarkerId {
                    at_ms: at_ms.parse().ok()?,
                    base_version: version.parse().ok()?,
                };
                Self::Stream(StreamHash::parse(hash)?, id)
            }
            _ => return None,
        };
        Some((Incarnation::parse(feed)?, marked))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FeedMarker {
    pub(crate) feed: FeedRef,
    /// The stream, if one is marked. The marker of a journal may name one of its streams, which shows the basin or bucket.
    pub(crate) stream: Option<Identity>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct MarkerProto {
    #[prost(message, optional, tag = "1")]
    feed: Option<FeedRefProto>,
    #[prost(message, optional, tag = "2")]
    stream: Option<IdentityProto>,
}

impl FeedMarker {
    pub(crate) fn encode(feed: &FeedRef, stream: Option<&Identity>) -> Bytes {
        let proto = MarkerProto {
            feed: Some(feed.to_proto()),
            stream: stream.map(IdentityProto::from),
        };
        frame::seal_as(KIND, &proto.encode_to_vec())
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, Damaged> {
        let damaged = |why: &str| Damaged::new("feed marker", why);
        let payload = frame::open_as(KIND, "feed marker", bytes)?.payload;
        let proto = MarkerProto::decode(payload).map_err(|error| damaged(&error.to_string()))?;
        Ok(Self {
            feed: proto
                .feed
                .as_ref()
                .and_then(FeedRef::from_proto)
                .ok_or_else(|| damaged("invalid feed"))?,
            stream: proto.stream.as_ref().map(Identity::try_from).transpose()?,
        })
    }
}
