//! Does the work that one due marker stands for.
//!
//! Most markers name a stream, whose visit is in `visit.rs`. Others stand for the check of a catalog, an erasure, a
//! journal, or the deletion of a basin. A marker is removed only after its work, so the next sweep repeats what has failed.

use std::sync::Arc;

use futures::FutureExt;

use crate::engine::Settled;
use crate::service::s2::DeletionProgress;
use crate::storage::format::{
    catalog_marker::CatalogMarker, due_marker::DueMarker, identity::Identity, usage::UsageStream,
};
use crate::storage::{self, key};
use crate::store::{BulkStore, Listed, Store, Trouble, watched};
use crate::sweeper::due_stream::DueStream;
use crate::sweeper::events::erasure::ErasureVisit;
use crate::sweeper::garbage::GRACE_MS;
use crate::sweeper::visit::{DoneBy, Visit};
use crate::sweeper::{Result, Sweeper, catalog, report::Report};
use crate::types::error::{ErrorWithCause, describe};
use crate::types::id::Incarnation;
use crate::types::name::BasinName;

/// Retries of a visit that has failed while the store throttled. Its loads and commits have deadlines.
const THROTTLED_RETRIES_MAX: usize = 3;

/// Outcome of the work for one marker.
pub(super) struct FinishedVisit {
    /// Key of the marker.
    pub(super) marker: String,
    pub(super) done_by: DoneBy,
    pub(super) report: Report,
}

/// The work for one due marker.
pub(super) struct MarkerWork<'a> {
    sweeper: &'a Sweeper,
    marker: Listed,
    report: Report,
}

impl<'a> MarkerWork<'a> {
    pub(super) fn new(sweeper: &'a Sweeper, marker: Listed) -> Self {
        Self {
            sweeper,
            marker,
            report: Report::default(),
        }
    }

    /// Does the work, and logs a failure.
    pub(super) async fn run(mut self) -> FinishedVisit {
        let mut retries = 0;
        let processed = loop {
            match watched(self.process()).await {
                (Err(_), Trouble::Throttled) if retries < THROTTLED_RETRIES_MAX => retries += 1,
                (processed, _) => break processed,
            }
        };
        let Self {
            marker, mut report, ..
        } = self;
        let done_by = processed.unwrap_or_else(|error| {
            let has_progress = report.objects_removed + report.chunks_copied + report.chunks_merged > 0;
            report.failures += 1;
            tracing::error!(marker = %marker.key, error = %describe(&error), "a visit of the sweeper failed");
            if has_progress { DoneBy::ThisSweep } else { DoneBy::Nobody }
        });
        FinishedVisit {
            marker: marker.key,
            done_by,
            report,
        }
    }

    async fn process(&mut self) -> Result<DoneBy> {
        let sweeper = self.sweeper;
        // If the marker is gone, another sweeper has processed it.
        let Some(object) = sweeper.store.get(&self.marker.key).await? else {
            return Ok(DoneBy::OtherProcess);
        };
        if let Some(marker) = CatalogMarker::parse(&self.marker.key) {
            if !sweeper.options.dry_run {
                catalog::check(sweeper.service.engine(), marker, &object.bytes).await?;
            }
            return Ok(DoneBy::ThisSweep);
        }
        if key::is_due_erasure(&self.marker.key) {
            let visit = ErasureVisit {
                service: &sweeper.service,
                cleanups: &sweeper.cleanups,
                report: &mut self.report,
            };
            let key = String::from_utf8_lossy(&object.bytes);
            if !sweeper.options.dry_run {
                visit.run(&self.marker, &key).boxed().await?;
            }
            return Ok(DoneBy::ThisSweep);
        }
        match decode_marker(&self.marker.key, &object.bytes)? {
            DueMarker::Stream {
                kind,
                container,
                name,
                incarnation,
                is_final,
            } => {
                let engine = sweeper.service.engine();
                let store = Arc::new(BulkStore(engine.store_of(container)));
                let due = DueStream {
                    key: self.marker.key.clone(),
                    written_ms: self.marker.last_modified_ms,
                    stream: engine.stream(&Identity {
                        kind,
                        container,
                        name,
                    }),
                    store: Arc::new(sweeper.store.share_with(store)),
                    incarnation,
                    is_final,
                };
                self.visit_stream(&due).await
            }
            DueMarker::Journal { id } => self.settle_journal(id).await,
            DueMarker::Basin { name, incarnation } => {
                self.continue_basin_deletion(&name, incarnation).await
            }
        }
    }

    async fn visit_stream(&mut self, due: &DueStream) -> Result<DoneBy> {
        let sweeper = self.sweeper;
        if UsageStream::Minutes.has(&due.stream.identity) && !sweeper.options.dry_run {
            let summed = sweeper.service.metering().sum_up().await;
            summed.map_err(|error| due.failed(error))?;
        }
        Visit { sweeper, due }.run(&mut self.report).await
    }

    async fn settle_journal(&mut self, id: Incarnation) -> Result<DoneBy> {
        let Sweeper {
            store,
            service,
            options,
            ..
        } = self.sweeper;
        if options.dry_run {
            tracing::debug!(journal = %id, "a journal is left out of the dry run");
            return Ok(DoneBy::ThisSweep);
        }
        let settled = service.engine().settle_journal(id).await;
        let settled = settled
            .map_err(|error| ErrorWithCause::new(format!("cannot remove journal {id}"), error))?;
        match settled {
            Settled::Removed { entries } => self.report.objects_removed += entries,
            Settled::Later { at_ms } => {
                let next = DueMarker::Journal { id };
                let key = next.key(key::visit_not_before(at_ms));
                store.put(&key, next.encode()).await?;
            }
        }
        store.delete(&self.marker.key).await?;
        Ok(DoneBy::ThisSweep)
    }

    async fn continue_basin_deletion(
        &mut self,
        name: &BasinName,
        incarnation: Incarnation,
    ) -> Result<DoneBy> {
        let Sweeper {
            store,
            service,
            clock,
            options,
            ..
        } = self.sweeper;
        if options.dry_run {
            self.report.basins_deleted += 1;
            return Ok(DoneBy::ThisSweep);
        }
        let progress = service
            .basin_deletion()
            .continue_basin_deletion(name, incarnation)
            .await;
        let progress = progress.map_err(|error| {
            ErrorWithCause::new(
                format!("cannot complete the deletion of basin `{name}`"),
                error,
            )
        })?;
        let is_old = self.marker.last_modified_ms.saturating_add(GRACE_MS) < clock.now_ms();
        if progress != DeletionProgress::NotBegun || is_old {
            store.delete(&self.marker.key).await?;
        }
        self.report.basins_deleted += u64::from(progress == DeletionProgress::Completed);
        Ok(DoneBy::ThisSweep)
    }
}

/// Decodes a due marker. The marker of a journal is read from its key alone, so that damaged content cannot keep the
/// journal's records in the store.
fn decode_marker(key: &str, bytes: &bytes::Bytes) -> Result<DueMarker> {
    match key::due_journal_id(key) {
        Some(id) => Ok(DueMarker::Journal { id }),
        None => Ok(DueMarker::decode(bytes).map_err(|why| storage::Error::damaged(key, why))?),
    }
}
