//! Opens the stores for a command, such as a sweep or a backup.
//!
//! No client waits for a command, so its timeouts are longer than those of a server, and it has no background work.

use std::{sync::Arc, time::Duration};

use crate::engine;
use crate::process::{BoxError, CheckedStores, Stores, stores};
use crate::storage::startup::{OpenMode, OpenedStore};
use crate::store::Retrying;
use crate::types::time::Clock;

/// Timeout of the loads and commits of a command that uploads up to 16 MiB at once, which alone takes half a minute on
/// a line of 5 Mbit/s.
const TRANSFER_WRITE_TIMEOUT: Duration = Duration::from_secs(90);

/// Opens the stores, and retries their failed requests without a timeout.
pub(crate) async fn open_for_command(
    stores: &Stores,
    mode: OpenMode,
) -> Result<(CheckedStores, OpenedStore), BoxError> {
    let (mut stores, opened) = stores::open(stores, mode, &Clock::system()).await?;
    stores.combined = Arc::new(Retrying::without_timeouts(stores.combined));
    Ok((stores, opened))
}

/// How a command with `--dry-run` opens the store.
pub(crate) fn open_mode(is_dry_run: bool) -> OpenMode {
    if is_dry_run {
        OpenMode::ReadOnly
    } else {
        OpenMode::Existing
    }
}

/// The options of the engine in a command that may fill a slow line, such as an import or a restore.
pub(crate) fn transfer_options() -> engine::Options {
    engine::Options {
        write_timeout: TRANSFER_WRITE_TIMEOUT,
        ..engine::Options::default()
    }
}
