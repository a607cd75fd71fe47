//! Progress of the sweeper on a stream, as the manifest stores it (*pure*).
//!
//! The sweeper has no state of its own. It commits its progress to the manifest, so any process can make the next
//! visit, and a crash only repeats work. A [`PendingCopy`] is urgent: after a retention was extended, the bucket's
//! lifecycle rules still delete the old chunks on the former schedule, unless they are copied in time.

/// Progress of the sweeper on a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Maintenance {
    /// Sequence number up to which small chunks are merged.
    pub compacted_to: u64,
    /// Time of the last search for orphans, or 1 if the next visit must search.
    pub collected_ms: u64,
    /// Next sequence number at the last visit.
    pub visited_to: u64,
    /// Trim point at the last visit.
    pub trimmed_to: u64,
    /// Chunks whose data class expires before their retention ends.
    pub copy: Option<PendingCopy>,
}

/// Value of [`Maintenance::collected_ms`] that requests a search.
const SEARCH_REQUESTED: u64 = 1;

impl Maintenance {
    /// Makes the next visit search for orphans.
    pub(crate) fn request_search(&mut self) {
        self.collected_ms = SEARCH_REQUESTED;
    }

    pub(crate) fn is_search_requested(&self) -> bool {
        self.collected_ms == SEARCH_REQUESTED
    }

    /// Forgets the last search for orphans, but not a request for one.
    pub(crate) fn forget_search(&mut self) {
        if !self.is_search_requested() {
            self.collected_ms = 0;
        }
    }
}

/// Chunks to be copied to a longer data class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingCopy {
    /// Sequence number of the first record to copy.
    pub from: u64,
    /// Sequence number after the last record to copy.
    pub to: u64,
    /// Time at which the retention was extended.
    pub since_ms: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct MaintenanceProto {
    #[prost(uint64, tag = "1")]
    compacted_to: u64,
    #[prost(uint64, tag = "2")]
    collected_ms: u64,
    #[prost(uint64, tag = "3")]
    copy_from: u64,
    #[prost(uint64, tag = "4")]
    copy_to: u64,
    #[prost(uint64, tag = "5")]
    copy_since_ms: u64,
    #[prost(uint64, tag = "6")]
    visited_to: u64,
    #[prost(uint64, tag = "7")]
    trimmed_to: u64,
}

impl From<Maintenance> for MaintenanceProto {
    fn from(maintenance: Maintenance) -> Self {
        let copy = maintenance.copy.unwrap_or(PendingCopy {
            from: 0,
            to: 0,
            since_ms: 0,
        });
        Self {
            compacted_to: maintenance.compacted_to,
            collected_ms: maintenance.collected_ms,
            copy_from: copy.from,
            copy_to: copy.to,
            copy_since_ms: copy.since_ms,
            visited_to: maintenance.visited_to,
            trimmed_to: maintenance.trimmed_to,
        }
    }
}

impl From<MaintenanceProto> for Maintenance {
    fn from(proto: MaintenanceProto) -> Self {
        let copy = PendingCopy {
            from: proto.copy_from,
            to: proto.copy_to,
            since_ms: proto.copy_since_ms,
        };
        Self {
            compacted_to: proto.compacted_to,
            collected_ms: proto.collected_ms,
            visited_to: proto.visited_to,
            trimmed_to: proto.trimmed_to,
            copy: (copy.from < copy.to).then_some(copy),
        }
    }
}
