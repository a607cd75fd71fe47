//! Reads the saved records of a stream backwards, through all generations of a backup.
//!
//! The generations after a trim lack the records, so the search goes back until one has them. It uses only rows of the
//! stream's incarnation and history, in which a position names the same record. Where a generation has damage or a
//! placeholder, older ones are tried, as in a repair. Each is loaded once. The reader holds the records of a few chunks,
//! and the refs of the chunks that no newer generation has.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

use futures::TryStreamExt;

use crate::backup::Result;
use crate::backup::archive::Archive;
use crate::backup::erasures::Erasures;
use crate::backup::erasures::guard::ErasureGuard;
use crate::backup::records::new_chunk::ArrivedRecord;
use crate::backup::records::saved_rows::SavedRows;
use crate::backup::rescue::saved_stream::{FoundRecords, SavedVersion};
use crate::backup::rescue::saved_version;
use crate::backup::untrim::report::Obstacle;
use crate::backup::untrim::request::Run;
use crate::runtime::concurrent::each;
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
/// Generations whose rows are loaded at the same time. Each needs a section of several MiB.
const GENERATIONS_AT_ONCE: usize = 8;

/// What a generation has of the stream below some position.
enum Offer {
    Nothing,
    Version(Box<SavedVersion>),
    Unusable(Obstacle),
}

/// A reader of the saved records, from the newest to the oldest.
pub(super) struct SavedRecords<'a> {
    run: Run<'a>,
    archive: &'a Archive,
    /// The erasures that the newest generation has of the basin. They apply to all older generations.
    newest_erasures: Erasures,
    /// Keys of the generations that were not searched yet, oldest first.
    unsearched: Vec<String>,
    /// How many of them are searched next. Most searches end at the first, so this begins with one, and doubles.
    at_once: usize,
    /// The versions that have records below `loaded_from`, newest first.
    versions: Vec<SavedVersion>,
    /// The key and the first position of each chunk that those versions have had.
    known_chunks: HashSet<(String, u64)>,
    /// The position from which on the records were loaded, or are not wanted.
    loaded_from: u64,
    /// The loaded records with their positions, oldest first. Those that are damaged in all generations are left out.
    pub(super) loaded: Vec<(u64, ArrivedRecord)>,
    /// Why a generation with some of the wanted records was not used.
    pub(super) obstacle: Option<Obstacle>,
}

impl<'a> SavedRecords<'a> {
    pub(super) async fn open(run: Run<'a>, archive: &'a Archive) -> Result<Self> {
        let since_ms = run
            .first
            .created_at_ms
            .saturating_sub(BEFORE_CREATION_MS_MAX);
        let mut unsearched = archive.generations().await?;
        unsearched.retain(|key| backup::started_ms(key) >= Some(since_ms));
        let mut newest_erasures = Erasures::default();
        if let Some(oldest) = unsearched.first() {
            let basin = run.request.container();
            newest_erasures = newest_erasures.with_later(archive, &basin, oldest).await?;
        }
        Ok(Self {
            run,
            archive,
            newest_erasures,
            unsearched,
            at_once: 1,
            versions: Vec::new(),
            known_chunks: HashSet::new(),
            loaded_from: u64::MAX,
            loaded: Vec::new(),
            obstacle: None,
        })
    }

    /// Makes the newest saved record below `end` the last of `loaded`, which stays empty if there is none.
    pub(super) async fn seek(&mut self, end: u64, guard: &ErasureGuard) -> Result<()> {
        while self.loaded.pop_if(|(at, _)| *at >= end).is_some() {}
        self.loaded_from = self.loaded_from.min(end);
        while self.loaded.is_empty() && self.loaded_from > 0 {
            let end = self.loaded_from;
            self.versions
                .retain(|version| has_records_below(&version.manifest, end));
            match self.versions.first() {
                Some(newest) => {
                    let positions = last_positions(&newest.manifest, end);
                    Box::pin(self.load(positions, guard)).await?;
                }
                None if self.unsearched.is_empty() => break,
                None => Box::pin(self.search_older(guard)).await?,
            }
        }
        Ok(())
    }

    /// Loads each record at these positions from the newest generation that has it.
    async fn load(&mut self, positions: Range<u64>, guard: &ErasureGuard) -> Result<()> {
        let mut found = FoundRecords::new(positions.clone());
        let mut tried = 0;
        while found.lacks_any(self.run.first, &positions) {
            match self.versions.get(tried) {
                Some(version) => {
                    found.fill_from(self.archive, version).await?;
                    tried += 1;
                }
                None if self.unsearched.is_empty() => break,
                None => Box::pin(self.search_older(guard)).await?,
            }
        }
        self.loaded_from = positions.start;
        for (position, slot) in positions.zip(found.slots) {
            if let Some((arrival_ms, record)) = slot {
                self.loaded
                    .push((position, ArrivedRecord { arrival_ms, record }));
            }
        }
        Ok(())
    }

    /// Adds the versions that the next older generations have.
    async fn search_older(&mut self, guard: &ErasureGuard) -> Result<()> {
        let keys = self
            .unsearched
            .split_off(self.unsearched.len().saturating_sub(self.at_once));
        let at_once_max = GENERATIONS_AT_ONCE.min(self.archive.generations_at_once());
        self.at_once = at_once_max.min(2 * self.at_once);
        let offers = each(keys.iter().rev(), |key| self.load_offer(key, guard));
        let offers: Vec<_> = offers.try_collect().await?;
        for offer in offers {
            match offer {
                Offer::Nothing => {}
                Offer::Version(mut version) => {
                    version.drop_known_chunks(&mut self.known_chunks);
                    self.versions.push(*version);
                }
                Offer::Unusable(obstacle) => self.obstacle = Some(obstacle),
            }
        }
        Ok(())
    }

    /// What one generation has of the records that are not loaded yet.
    async fn load_offer(&self, key: &str, guard: &ErasureGuard) -> Result<Offer> {
        let found = self.archive.load_readable(key).await?;
        let Some(found) = found.filter(|found| found.doc.is_complete()) else {
            return Ok(Offer::Nothing);
        };
        let rows = Arc::new(SavedRows::new(self.archive, found.doc));
        let Run {
            request,
            first: stream,
            ..
        } = self.run;
        let incarnation = stream.header.incarnation;
        if let Some(row) = rows.row(&request.subject().key()).await?
            && let Ok(saved) = row.manifest()
        {
            if !has_records_below(&saved, self.loaded_from) {
                return Ok(Offer::Nothing);
            }
            let other = saved.header.incarnation;
            if other != incarnation && other.is_related_to(incarnation) {
                return Ok(Offer::Unusable(Obstacle::EarlierIncarnation));
            }
        }
        let basin = request.container();
        let version = saved_version(rows, &basin, stream, &self.newest_erasures, guard).await?;
        let version = version.filter(|it| has_records_below(&it.manifest, self.loaded_from));
        Ok(match version {
            None => Offer::Nothing,
            Some(version) if version.manifest.header.history() != stream.header.history() => {
                let why = "a repair has begun another history since";
                Offer::Unusable(Obstacle::InBackup(why.to_owned()))
            }
            Some(SavedVersion {
                obstacle: Some(why),
                ..
            }) => Offer::Unusable(Obstacle::InBackup(why)),
            Some(version) => Offer::Version(Box::new(version)),
        })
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

fn has_records_below(saved: &Manifest, end: u64) -> bool {
    saved.first_held() < end.min(saved.log.next_seq_num)
}
