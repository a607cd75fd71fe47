//! The part of a `leat inspect` report that shows which erasures still have bytes in the store.
//!
//! Erased content stops being readable before its last bytes are deleted, which takes a later sweep. This report lets
//! an operator confirm the deletion, and shows erasures that are unfinished or whose documents are damaged.

use std::fmt;

use serde::Serialize;

use crate::storage::erasures::{Listing, StoredErasure};
use crate::storage::format::erasures::erasure::{Erasure, Stage};
use crate::storage::{self, key};
use crate::store::Store;
use crate::types::display::count;
use crate::types::name::{ContainerName, StreamName};
use crate::types::time::rfc3339;

/// The erasures of a store, a container or a stream.
#[derive(Debug, Serialize)]
pub(super) struct ErasuresReport {
    /// The number of erasures whose bytes have all left the store.
    clean: usize,
    pending: Vec<PendingErasure>,
    /// The keys of the erasures whose documents cannot be read.
    damaged: Vec<String>,
}

/// An erasure whose bytes may still be in the store.
#[derive(Debug, Serialize)]
struct PendingErasure {
    container: String,
    stream: String,
    started_at: String,
    records: u64,
    copies: u64,
    /// When a sweep may remove the last bytes. It is `None` while reads can still return some of the content.
    sweep_after: Option<String>,
}

impl From<&Erasure> for PendingErasure {
    fn from(erasure: &Erasure) -> Self {
        Self {
            container: erasure.container().as_str().to_owned(),
            stream: erasure.own().identity().name.to_string(),
            started_at: rfc3339(erasure.started_ms),
            records: erasure.progress().records,
            copies: erasure.progress().copies,
            sweep_after: erasure.cleanup_ms().map(rfc3339),
        }
    }
}

impl ErasuresReport {
    /// Loads the erasures of a stream, a container or the whole store. Returns `None` if there are none.
    pub(super) async fn load(
        store: &dyn Store,
        container: Option<&ContainerName>,
        stream: Option<&StreamName>,
    ) -> Result<Option<Self>, storage::Error> {
        let prefix = container.map_or_else(
            || key::ERASURES.to_owned(),
            |container| key::erasures(container, None),
        );
        let Listing {
            mut erasures,
            damaged,
        } = StoredErasure::list(store, prefix).await?;
        erasures.retain(|stored| {
            stream.is_none_or(|name| {
                stored
                    .doc
                    .parts
                    .iter()
                    .any(|part| part.identity().name == *name)
            })
        });
        erasures.sort_by_key(|stored| stored.doc.started_ms);
        let pending = erasures
            .iter()
            .filter(|stored| stored.doc.stage() != Stage::Clean);
        let pending: Vec<_> = pending
            .map(|stored| PendingErasure::from(&stored.doc))
            .collect();
        Ok((erasures.len() + damaged.len() > 0).then(|| Self {
            clean: erasures.len() - pending.len(),
            pending,
            damaged,
        }))
    }
}

impl fmt::Display for ErasuresReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "\nErasures: {} with bytes left in the store, {} without",
            self.pending.len(),
            self.clean
        )?;
        for PendingErasure {
            container,
            stream,
            started_at,
            records,
            sweep_after,
            ..
        } in &self.pending
        {
            write!(
                f,
                "  {started_at}  {container} {stream:?}, {}: ",
                count(*records, "record")
            )?;
            match sweep_after {
                Some(time) => writeln!(f, "erased; the last bytes wait for a sweep after {time}")?,
                None => writeln!(f, "not complete; repeat the request, or run a sweep")?,
            }
        }
        self.damaged.iter().try_for_each(|key| {
            writeln!(f, "  `{key}` is damaged: remove it, and repeat its request")
        })
    }
}
