//! Usage: what Leat counts for its metrics, and the intervals in which it reports it.
//!
//! The number of each `Counter` is stored in usage records, so it must never change or be reused. Its range also tells
//! account operations from basin operations. See `docs/design/usage.md`.

use crate::types::access::Operation;
use crate::types::config::StorageClass;

/// Length of the shortest interval, in seconds.
pub(crate) const MINUTE_SECS: u64 = 60;

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident = $number:literal $text:literal,)*) => {
        /// Something that is counted. Stored usage contains the number.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Counter {
            $($(#[$doc])* #[doc = concat!("Reported as `", $text, "`.")] $name = $number,)*
        }

        impl Counter {
            /// All counters, by number.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Name in responses.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)*
                }
            }
        }
    };
}

counters! {
    /// Accepted appends to `standard` streams.
    StandardAppends = 1 "standard",
    /// Accepted appends to `express` streams.
    ExpressAppends = 2 "express",
    /// Metered bytes appended to `standard` streams.
    StandardBytes = 3 "standard",
    /// Metered bytes appended to `express` streams.
    ExpressBytes = 4 "express",
    /// Reads with a single response.
    UnaryReads = 5 "unary",
    /// Reads with a streamed response.
    StreamingReads = 6 "streaming",
    /// Metered bytes read.
    ReadBytes = 7 "read",
    /// Change of the metered bytes that are stored.
    StoredBytes = 8 "storage",
    /// Change of the number of streams.
    Streams = 9 "streams",
    /// Creation of a basin or bucket. Nothing was stored in it before.
    Created = 10 "created",
    /// Requests to the store that cost as much as a PUT.
    StoreWrites = 11 "requests.write",
    /// Requests to the store that cost as much as a GET.
    StoreReads = 12 "requests.read",
    /// Bytes sent to the store.
    StoreBytesWritten = 13 "transfer.write",
    /// Bytes received from the store.
    StoreBytesRead = 14 "transfer.read",
    /// Requests to the express store that cost as much as a PUT.
    ExpressStoreWrites = 15 "express.requests.write",
    /// Requests to the express store that cost as much as a GET.
    ExpressStoreReads = 16 "express.requests.read",
    /// Bytes sent to the express store.
    ExpressStoreBytesWritten = 17 "express.transfer.write",
    /// Bytes received from the express store.
    ExpressStoreBytesRead = 18 "express.transfer.read",

    /// Account operation.
    ListBasins = 32 "list-basins",
    /// Account operation.
    CreateBasin = 33 "create-basin",
    /// Account operation.
    DeleteBasin = 34 "delete-basin",
    /// Account operation.
    ReconfigureBasin = 35 "reconfigure-basin",
    /// Account operation.
    GetBasinConfig = 36 "get-basin-config",
    /// Account operation.
    ListAccessTokens = 37 "list-access-tokens",
    /// Account operation.
    IssueAccessToken = 38 "issue-access-token",
    /// Account operation.
    RevokeAccessToken = 39 "revoke-access-token",
    /// Account operation.
    ListLocations = 40 "list-locations",
    /// Account operation.
    GetDefaultLocation = 41 "get-default-location",
    /// Account operation.
    SetDefaultLocation = 42 "set-default-location",
    /// Account operation.
    AccountMetrics = 43 "account-metrics",
    /// Account operation.
    BasinMetrics = 44 "basin-metrics",
    /// Account operation.
    StreamMetrics = 45 "stream-metrics",

    /// Basin operation.
    ListStreams = 64 "list-streams",
    /// Basin operation.
    CreateStream = 65 "create-stream",
    /// Basin operation.
    DeleteStream = 66 "delete-stream",
    /// Basin operation.
    GetStreamConfig = 67 "get-stream-config",
    /// Basin operation.
    ReconfigureStream = 68 "reconfigure-stream",
    /// Basin operation.
    CheckTail = 69 "check-tail",
}

impl Counter {
    /// Number in stored usage.
    #[must_use]
    pub(crate) fn number(self) -> u32 {
        self as u32
    }

    /// Parses the number in stored usage. Newer versions of Leat may have more counters.
    #[must_use]
    pub(crate) fn from_number(number: u32) -> Option<Self> {
        Self::ALL
            .iter()
            .copied()
            .find(|counter| counter.number() == number)
    }

    /// Counter of an operation; `None` if the engine counts it. Streamed reads have another one.
    #[must_use]
    pub(crate) fn of_operation(operation: Operation, is_streamed: bool) -> Option<Self> {
        match operation {
            Operation::Read if is_streamed => Some(Self::StreamingReads),
            Operation::Read => Some(Self::UnaryReads),
            Operation::Append => None,
            _ => Self::ALL
                .iter()
                .copied()
                .find(|counter| counter.as_str() == operation.as_str()),
        }
    }

    /// Whether this is an operation on the account.
    #[must_use]
    pub(crate) fn is_account_operation(self) -> bool {
        (32..64).contains(&self.number())
    }

    /// Whether this is an operation on a basin.
    #[must_use]
    pub(crate) fn is_basin_operation(self) -> bool {
        self.number() >= 64
    }

    /// Whether this counts requests to the store and not what clients do.
    #[must_use]
    pub(crate) fn is_of_store(self) -> bool {
        matches!(
            self,
            Self::StoreWrites | Self::StoreReads | Self::StoreBytesWritten | Self::StoreBytesRead
        )
    }

    /// Appends to streams of this class.
    #[must_use]
    pub(crate) fn appends(class: StorageClass) -> Self {
        match class {
            StorageClass::Standard => Self::StandardAppends,
            StorageClass::Express => Self::ExpressAppends,
        }
    }

    /// Bytes appended to streams of this class.
    #[must_use]
    pub(crate) fn appended_bytes(class: StorageClass) -> Self {
        match class {
            StorageClass::Standard => Self::StandardBytes,
            StorageClass::Express => Self::ExpressBytes,
        }
    }
}

/// Interval over which amounts are summed up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interval {
    /// A minute.
    Minute,
    /// An hour.
    Hour,
    /// A day, in UTC.
    Day,
}

impl Interval {
    /// All intervals.
    pub(crate) const ALL: [Self; 3] = [Self::Minute, Self::Hour, Self::Day];

    /// Name in the S2 API.
    #[must_use]
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Minute => "minute",
            Self::Hour => "hour",
            Self::Day => "day",
        }
    }

    /// Length in seconds.
    #[must_use]
    pub(crate) fn secs(self) -> u64 {
        match self {
            Self::Minute => MINUTE_SECS,
            Self::Hour => 60 * MINUTE_SECS,
            Self::Day => 24 * 60 * MINUTE_SECS,
        }
    }

    /// Start of the interval that contains a time. Both are in seconds since the Unix epoch.
    #[must_use]
    pub fn start_of(self, secs: u64) -> u64 {
        secs - secs % self.secs()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_counter_has_a_number_of_its_own() {
        for counter in Counter::ALL {
            assert_eq!(Counter::from_number(counter.number()), Some(*counter));
            let groups = [
                counter.is_account_operation(),
                counter.is_basin_operation(),
                counter.is_of_store(),
            ];
            assert!(
                groups.into_iter().filter(|is_in| *is_in).count() <= 1,
                "{counter:?}"
            );
        }
        assert_eq!(Counter::from_number(0), None);
    }

    #[test]
    fn intervals_begin_at_full_minutes_hours_and_days() {
        let secs = 1_796_042_466;
        let starts = Interval::ALL.map(|interval| interval.start_of(secs) % 86_400);
        assert_eq!(
            starts,
            [secs % 86_400 / 60 * 60, secs % 86_400 / 3_600 * 3_600, 0]
        );
    }
}
