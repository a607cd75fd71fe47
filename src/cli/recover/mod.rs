//! `leat recover`: makes express streams usable again after the loss of the express store.
//!
//! The main store has an earlier copy of each express manifest, which this command makes the current version. Records
//! that were appended after that copy are lost for good, and their sequence numbers are used again, so the operator
//! must confirm. Each stream is recovered on its own, and an interrupted run can be started again. See
//! `docs/design/express.md`.

pub(crate) mod command;

use std::io::{self, Write};
use std::sync::Arc;

use clap::Args;
use futures::{StreamExt, TryStreamExt, future::ready, stream};

use crate::runtime::progress::Progress;
use crate::runtime::question::confirm;
use crate::service::walk::{self, STREAMS_AT_ONCE};
use crate::storage;
use crate::storage::key::MANIFESTS;
use crate::storage::placement::{Lost, Placement, is_damaged_pointer};
use crate::store::{Error, Store};

const QUESTION: &str =
    "Newer records are lost for good after this, even if the express store comes back. Continue?";
/// Streams that are printed.
const PRINTED_MAX: usize = 20;

/// The flags of `leat recover`.
#[derive(Clone, Copy, Debug, Args)]
pub struct RecoverConfig {
    /// Show what would be done, but change nothing
    #[arg(long)]
    pub dry_run: bool,

    /// Skip the confirmation prompt
    #[arg(long)]
    pub yes: bool,
}

/// Outcome of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryOutcome {
    /// Everything is restored, or nothing was lost.
    Restored,
    /// The operator has declined, and nothing was changed.
    Cancelled,
}

/// Finds lost streams, asks, and restores them.
pub async fn run(
    store: Arc<dyn Store>,
    config: RecoverConfig,
    out: &mut impl Write,
) -> io::Result<RecoveryOutcome> {
    let placement = Placement::new(store.clone());
    let lost = find(&*store, &placement).await.map_err(io::Error::other)?;
    if lost.is_empty() {
        writeln!(out, "The express store has all streams.")?;
        return Ok(RecoveryOutcome::Restored);
    }
    writeln!(
        out,
        "Streams that the express store has lost: {}. Each would continue with this sequence number:",
        lost.len()
    )?;
    for Lost { copy, .. } in lost.iter().take(PRINTED_MAX) {
        let name = copy
            .identity
            .as_ref()
            .map(|identity| identity.name.to_string())
            .unwrap_or_default();
        writeln!(out, "{:>12}  {name}", copy.log.next_seq_num)?;
    }
    if lost.len() > PRINTED_MAX {
        writeln!(out, "  and {} more", lost.len() - PRINTED_MAX)?;
    }
    if lost
        .iter()
        .any(|lost| lost.copy.header.membership().is_some())
    {
        writeln!(
            out,
            "Their feeds would show them again from the start, each under a new incarnation."
        )?;
    }
    if config.dry_run {
        return Ok(RecoveryOutcome::Restored);
    }
    if !config.yes && !confirm(out, QUESTION)? {
        writeln!(out, "Nothing was changed.")?;
        return Ok(RecoveryOutcome::Cancelled);
    }
    let restored = stream::iter(&lost)
        .map(|lost| placement.restore(lost))
        .buffer_unordered(STREAMS_AT_ONCE);
    let restored: Vec<bool> = restored.try_collect().await.map_err(io::Error::other)?;
    let restored = restored.into_iter().filter(|restored| *restored).count();
    writeln!(out, "Restored streams: {restored}.")?;
    Ok(RecoveryOutcome::Restored)
}

async fn find(store: &dyn Store, placement: &Placement) -> Result<Vec<Lost>, storage::Error> {
    let progress = &Progress::show("Checking", "streams");
    // List manifests, because the catalogs lack Leat's internal streams.
    let found = walk::objects(store, MANIFESTS, None).map_ok(|listed| async move {
        progress.add(1);
        match placement.find_lost(&listed.key).await {
            // One damaged stream must not keep the others from being restored.
            Err(
                ref error @ Error::Refused {
                    ref key,
                    ref source,
                    ..
                },
            ) if is_damaged_pointer(error) => {
                tracing::error!(key, %source, "a stream is damaged, and stays as it is");
                Ok(None)
            }
            found => found.map_err(storage::Error::Store),
        }
    });
    found
        .try_buffered(STREAMS_AT_ONCE)
        .try_filter_map(|lost| ready(Ok(lost)))
        .try_collect()
        .await
}
