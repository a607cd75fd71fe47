//! Keeps an untrim from bringing erased content back (I-38).
//!
//! An erasure reaches all records that the store holds, also trimmed ones, so those need no care. Records from a backup
//! pass the rules of the stored erasures, and the copies in a feed were erased with their records. Both fail for an
//! erasure that is not finished, or begins later. So the untrim first writes the marker that keeps erasures from
//! beginning, and then loads them. One may have passed its check of the marker just before. So the untrim looks for new
//! erasures before each commit, and once more at its end.

use std::collections::BTreeSet;

use crate::backup::erasures::begun_since;
use crate::backup::rescue::{StoredErasures, write_marker};
use crate::backup::untrim::report::Stop;
use crate::backup::untrim::request::Run;
use crate::backup::{Mode, Result};

/// The erasures that the store had when the run began to read older records.
pub(super) struct ErasureGuard<'a> {
    run: Run<'a>,
    pub(super) stored: StoredErasures,
    known: BTreeSet<String>,
}

impl<'a> ErasureGuard<'a> {
    pub(super) async fn begin(run: Run<'a>) -> Result<Self> {
        let basin = run.request.container();
        if run.mode == Mode::Apply {
            write_marker(run.engine, &basin).await?;
        }
        let stored = StoredErasures::load(run.engine, &basin).await?;
        Ok(Self {
            run,
            known: stored.erasures.keys(),
            stored,
        })
    }

    /// Why no older record may be used, if an erasure of the stream is not finished.
    pub(super) fn obstacle(&self) -> Option<Stop> {
        let why = self.stored.erasures.obstacle(&self.run.request.stream)?;
        Some(Stop::Failed(why.to_owned()))
    }

    /// Writes the marker again, which expires after a day, and then does the same as [`Self::find_missed`].
    pub(super) async fn renew_and_check(&self) -> Result<Option<Stop>> {
        write_marker(self.run.engine, &self.run.request.container()).await?;
        self.find_missed().await
    }

    /// Looks for an erasure of the stream that has begun in spite of the marker.
    pub(super) async fn find_missed(&self) -> Result<Option<Stop>> {
        let Run {
            request, engine, ..
        } = self.run;
        let begun = begun_since(&**engine.store(), &request.container(), &self.known).await?;
        let is_missed = begun
            .iter()
            .any(|erasure| erasure.own().identity().name == request.stream);
        Ok(is_missed.then_some(Stop::MissedErasure))
    }
}
