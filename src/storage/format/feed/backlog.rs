//! What a feed had still to collect when a backup began (*pure*).
//!
//! A backup cannot collect a feed, and does not save deleted streams. So a record can be missing both from the saved
//! feed and from the saved streams. A restore compares what it has brought back with this backlog, and declares the new
//! feed incomplete if something is missing. See `docs/design/feeds.md`.

use std::collections::BTreeMap;

use crate::storage::format::manifest::Manifest;
use crate::storage::header_fields::feed_role::{FeedRole, FeedRoleProto, Membership};

/// The streams that had markers before the events of their feed were saved. Backups up to release 0.1.6 lack it.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SavedBacklog {
    /// The streams with uncollected changes, by name.
    #[prost(btree_map = "string, message", tag = "1")]
    pub(crate) streams: BTreeMap<String, MarkedStream>,
    /// Time of the oldest marker whose stream is left out.
    #[prost(uint64, optional, tag = "2")]
    pub(crate) omitted_from_ms: Option<u64>,
}

/// A stream with changes that its feed may lack.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct MarkedStream {
    #[prost(message, optional, tag = "1")]
    role: Option<FeedRoleProto>,
    /// Sequence number after the stream's last record.
    #[prost(uint64, tag = "2")]
    pub(crate) tail: u64,
    /// Creation time of the stream, which a restore keeps.
    #[prost(uint64, tag = "3")]
    pub(crate) created_at_ms: u64,
}

impl MarkedStream {
    /// Describes a stream for the backlog; `None` if the stream is in no feed.
    pub(crate) fn of(stream: &Manifest) -> Option<Self> {
        Some(Self {
            role: Some(stream.header.feed_role()?.to_proto()),
            tail: stream.log.next_seq_num,
            created_at_ms: stream.created_at_ms,
        })
    }

    pub(crate) fn member(&self) -> Option<Membership> {
        match FeedRole::from_proto(self.role.as_ref()?)? {
            FeedRole::Member(member) => Some(member),
            FeedRole::Container(_) | FeedRole::Events { .. } => None,
        }
    }
}
