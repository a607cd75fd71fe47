//! Reads the saved records of a stream backwards, through all generations of a backup.
//!
//! The generations after a trim lack the records, so the search goes back until one has them. It uses only rows of the
//! stream's incarnation and history, in which a position names the same record. An older generation never has a later
//! tail, so the reader need not return to a newer one. It holds one row, and the records of a few chunks.

use std::ops::Range;
use std::sync::Arc;

use crate::backup::Result;
use crate::backup::archive::Archive;
use crate::backup::erasures::guard::ErasureGuard;
use crate::backup::records::new_chunk::ArrivedRecord;
use crate::backup::records::saved_rows::SavedRows;
use crate::backup::rescue::saved_stream::{FoundRecords, SavedVersion};
use crate::backup::rescue::saved_version;
use crate::backup::untrim::request::Run;
use crate::storage::format::amount::Amount;
use crate::storage::format::backup;
use crate::storage::format::manifest::Manifest;

/// The amount from which no further chunk is loaded at the same time.
const LOADED: Amount = Amount {
    count: 16 * 1024,
    bytes: 4 * 1024 * 1024,
};
/// Generations that began this long before the creation of the stream are not searched. A run can take days.
const BEFORE_CREATION_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1_000;

/// A reader of the saved records, from the newest to the oldest.
pub(super) struct SavedRecords<'a> {
    run: Run<'a>,
    archive: &'a Archive,
    /// Keys of the generations that were not searched yet, oldest first.
    unsearched: Vec<String>,
    version: Option<SavedVersion>,
    /// The position from which on the records were loaded, or are not wanted.
    loaded_from: u64,
    /// The loaded records with their positions, oldest first. Damaged ones are left out.
    pub(super) loaded: Vec<(u64, ArrivedRecord)>,
    /// Why a generation with some of the wanted records was not used.
    pub(super) obstacle: Option<String>,
}

impl<'a> SavedRecords<'a> {
    pub(super) async fn open(run: Run<'a>, archive: &'a Archive) -> Result<Self> {
        let since_ms = run
            .first
            .created_at_ms
            .saturating_sub(BEFORE_CREATION_MS_MAX);
        let mut unsearched = archive.generations().await?;
        unsearched.retain(|key| backup::started_ms(key) >= Some(since_ms));
        Ok(Self {
            run,
            archive,
            unsearched,
            version: None,
            loaded_from: u64::MAX,
            loaded: Vec::new(),
            obstacle: None,
        })
    }

    /// Makes the newest saved record below `end` the last of `loaded`, which stays empty if there is none.
    pub(super) async fn seek(&mut self, end: u64, erasures: &ErasureGuard) -> Result<()> {
        while self.loaded.pop_if(|(at, _)| *at >= end).is_some() {}
        self.loaded_from = self.loaded_from.min(end);
        while self.loaded.is_empty() {
            let end = self.loaded_from;
            if let Some(version) = self.version.take().filter(|it| has_records_below(it, end)) {
                Box::pin(self.load_before(&version, end)).await?;
                self.version = Some(version);
            } else if let Some(key) = self.unsearched.pop().filter(|_| end > 0) {
                self.version = Box::pin(self.load_version(&key, end, erasures)).await?;
            } else {
                break;
            }
        }
        Ok(())
    }

    /// The stream as one generation has it, if that can supply records below `end`.
    async fn load_version(
        &mut self,
        key: &str,
        end: u64,
        erasures: &ErasureGuard,
    ) -> Result<Option<SavedVersion>> {
        let found = self.archive.load_readable(key).await?;
        let Some(found) = found.filter(|found| found.doc.is_complete()) else {
            return Ok(None);
        };
        let rows = Arc::new(SavedRows::new(self.archive, found.doc));
        let basin = self.run.request.container();
        let stream = self.run.first;
        let version = saved_version(rows, &basin, stream, erasures).await?;
        let Some(version) = version.filter(|version| has_records_below(version, end)) else {
            return Ok(None);
        };
        let obstacle = if version.manifest.header.history() == stream.header.history() {
            version.obstacle.clone()
        } else {
            Some("a repair has begun another history since".to_owned())
        };
        if obstacle.is_some() {
            self.obstacle = obstacle;
            return Ok(None);
        }
        Ok(Some(version))
    }

    /// Loads the newest records that a version has below `end`.
    async fn load_before(&mut self, version: &SavedVersion, end: u64) -> Result<()> {
        let positions = last_positions(&version.manifest, end);
        let mut found = FoundRecords::new(positions.clone());
        found.fill_from(self.archive, version).await?;
        self.loaded_from = positions.start;
        for (position, slot) in positions.zip(found.slots) {
            if let Some((arrival_ms, record)) = slot {
                self.loaded
                    .push((position, ArrivedRecord { arrival_ms, record }));
            }
        }
        Ok(())
    }
}

/// The positions below `end` in the inline tail of a saved stream, or else in its last chunks with such positions.
fn last_positions(saved: &Manifest, end: u64) -> Range<u64> {
    let end = end.min(saved.log.next_seq_num);
    let mut start = saved.tail_base();
    if start < end {
        return start..end;
    }
    let mut amount = Amount::default();
    for chunk in saved.refs().rev().skip_while(|chunk| chunk.base_seq >= end) {
        start = chunk.base_seq;
        amount = amount + Amount::of_ref(chunk, 0);
        if amount.reaches(LOADED) {
            break;
        }
    }
    start..end
}

fn has_records_below(version: &SavedVersion, end: u64) -> bool {
    let saved = &version.manifest;
    saved.first_held() < end.min(saved.log.next_seq_num)
}
