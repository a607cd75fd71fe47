//! Settings of the engine.
//!
//! They trade latency against requests and memory, and apply to one process only. A shorter flush or poll interval
//! costs more requests. A `write_timeout` that is too short for the store makes appends fail or end as indefinite.

use std::time::Duration;

use crate::runtime::memory::Budget;
use crate::storage::format::manifest_limits::ManifestLimits;
use crate::types::config::StorageClass;

/// The shortest `write_timeout` of a command.
const PATIENT_TIMEOUT_MIN: Duration = Duration::from_secs(30);

/// Settings of the engine.
#[derive(Clone, Debug)]
pub struct Options {
    /// Longest time that a commit of a `standard` stream waits for more batches.
    pub flush_standard: Duration,
    /// Longest time that a commit of an `express` stream waits for more batches.
    pub flush_express: Duration,
    /// Poll interval of a followed `standard` stream.
    pub poll_standard: Duration,
    /// Poll interval of a followed `express` stream.
    pub poll_express: Duration,
    /// Poll interval of a followed stream that has not changed for long. It can be shorter in the express store.
    pub poll_idle: Duration,
    /// Time after which the outcome of a write is reported as unknown.
    pub write_timeout: Duration,
    /// Memory budget. Queued appends of sessions count against it.
    pub memory: Budget,
    /// Size of the manifests that stay in memory.
    pub streams_bytes_max: u64,
    /// Bytes of chunks and index pages that stay in memory.
    pub cache_bytes_max: u64,
    /// Conflicts after which appends go into the inbox of the stream at the latest. Tests use 0 to try it without any contention.
    pub conflicts_before_inbox: u32,
    /// Sizes of manifests.
    pub manifest_limits: ManifestLimits,
    /// Whether the store has an express store, where streams of class `express` are written.
    pub has_express_store: bool,
    /// Settings of the journal. Without them, this process writes none. Only a server can have one, because it runs for long.
    pub journal: Option<JournalOptions>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            flush_standard: Duration::from_millis(20),
            flush_express: Duration::from_millis(2),
            poll_standard: Duration::from_millis(100),
            poll_express: Duration::from_millis(20),
            poll_idle: Duration::from_secs(1),
            write_timeout: Duration::from_millis(4_500),
            memory: Budget::default(),
            streams_bytes_max: 64 * 1024 * 1024,
            cache_bytes_max: 64 * 1024 * 1024,
            conflicts_before_inbox: 2,
            manifest_limits: ManifestLimits::default(),
            has_express_store: false,
            journal: None,
        }
    }
}

impl Options {
    /// Divides this many bytes of memory: half for clients, a quarter for manifests and access tokens, and a quarter for other objects.
    #[must_use]
    pub fn with_memory(self, bytes: usize) -> Self {
        let quarter = bytes as u64 / 4;
        let mut options = Self {
            memory: Budget::new(bytes / 2),
            cache_bytes_max: quarter,
            ..self
        };
        options.streams_bytes_max = quarter - options.tokens_bytes_max();
        options
    }

    /// Size of the access tokens that stay in memory.
    pub(crate) fn tokens_bytes_max(&self) -> u64 {
        self.memory.bytes_max() as u64 / 16
    }

    /// Whether the engine waits as long for the store as that of a command, to which a late response does no harm.
    pub(super) fn is_patient(&self) -> bool {
        self.write_timeout >= PATIENT_TIMEOUT_MIN
    }

    pub(super) fn flush_interval(&self, class: StorageClass) -> Duration {
        match class {
            StorageClass::Standard => self.flush_standard,
            StorageClass::Express => self.flush_express,
        }
    }

    pub(super) fn poll_interval(&self, class: StorageClass) -> Duration {
        match class {
            StorageClass::Standard => self.poll_standard,
            StorageClass::Express => self.poll_express,
        }
    }
}

/// Settings of the journal of a server.
#[derive(Clone, Debug)]
pub struct JournalOptions {
    /// Shortest time between two entries while the load is high, unless the first has very many streams. An append waits
    /// half of it on average.
    pub interval: Duration,
    /// Appends per second from which on the server opens a journal and attaches streams. With an interval and 300 times as many, it uses two.
    pub appends_min: u64,
    /// Fewest streams that those appends must go to. Without an interval, the streams must be written at the same time.
    pub streams_min: usize,
    /// Shortest time between the openings of two journals.
    pub pause: Duration,
    /// Time for which a stream that another process has changed is committed directly. Otherwise the two would take it from
    /// each other again and again.
    pub alone_after: Duration,
    /// URL at which other servers can reach this one, to forward appends.
    pub address: Option<String>,
}

impl Default for JournalOptions {
    fn default() -> Self {
        Self {
            interval: Duration::from_millis(55),
            appends_min: 10,
            streams_min: 4,
            pause: Duration::from_secs(5),
            alone_after: Duration::from_secs(60),
            address: None,
        }
    }
}

impl JournalOptions {
    /// Settings for a local folder. Requests are free there, but each waits for the disk, and streams that are written at the
    /// same time can share that.
    pub(crate) fn for_folder() -> Self {
        Self {
            interval: Duration::ZERO,
            appends_min: 20,
            streams_min: 12,
            ..Self::default()
        }
    }
}
