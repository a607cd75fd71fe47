//! Limits of connections, and of the files that the process may open.
//!
//! Clients and requests to the store share the file descriptors of the process. If clients could take all of them, no
//! commit could be sent. So the server raises its limit as far as it may, and gives clients at most three quarters.

use std::time::Duration;

use crate::runtime::memory::Budget;

/// Largest number of open connections, if the process may open enough files.
const CONNECTIONS_MAX: usize = 10_000;

/// Connections that a server allows, however few files the process may open.
const CONNECTIONS_MIN: usize = 16;

/// Limits of the connections of a server.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Largest number of open connections. Others wait in the backlog of the operating system.
    pub(crate) connections_max: usize,
    /// Longest time for a request head, from its first byte.
    pub(crate) head_timeout: Duration,
    /// Memory budget, of which each connection has a share.
    pub(crate) memory: Budget,
}

/// Raises the limit of open files as far as this process may, and returns it.
pub(crate) fn raise_file_limit() -> u64 {
    rlimit::increase_nofile_limit(u64::MAX).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot raise the limit of open files");
        // Assume the default soft limit of Linux.
        1_024
    })
}

impl Limits {
    /// Returns the limits of this process, after it has raised its limit of open files as far as it may.
    #[must_use]
    pub(crate) fn of_process() -> Self {
        let files_max = raise_file_limit();
        let connections_max = connections_max(files_max);
        if connections_max < CONNECTIONS_MAX {
            tracing::info!(
                files_max,
                connections_max,
                "the limit of open files limits the connections"
            );
        }
        Self {
            connections_max,
            ..Self::default()
        }
    }

    /// Number of open connections at which idle ones begin to be closed. It leaves a sixteenth of the limit free for
    /// new clients.
    pub(crate) fn connections_high(&self) -> usize {
        self.connections_max - self.connections_max.div_ceil(16)
    }

    /// Number of connections that remain after idle ones were closed.
    pub(crate) fn connections_kept(&self) -> usize {
        self.connections_max - self.connections_max.div_ceil(8)
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections_max: CONNECTIONS_MAX,
            head_timeout: Duration::from_secs(10),
            memory: Budget::default(),
        }
    }
}

/// Number of connections that leave a quarter of the files to the store and the disk.
fn connections_max(files_max: u64) -> usize {
    let files_max = usize::try_from(files_max).unwrap_or(usize::MAX);
    (files_max - files_max / 4).clamp(CONNECTIONS_MIN, CONNECTIONS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quarter_of_the_files_is_left_to_the_store() {
        for (files, connections) in [(0, 16), (1_024, 768), (13_332, 9_999), (u64::MAX, 10_000)] {
            assert_eq!(connections_max(files), connections, "{files}");
        }
        let limits = Limits::default();
        assert_eq!(
            (limits.connections_high(), limits.connections_kept()),
            (9_375, 8_750)
        );
    }
}
