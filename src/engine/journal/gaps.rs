//! Tells the end of a journal from a lost entry.
//!
//! The first missing number counts as the end, so a lost entry would hide the records after it. Before a release, and
//! now and then for a quiet journal, a *gap check* therefore looks beyond the end, and reports damage if it finds
//! records. A journal that ends before a number which its owner has reached, or that has no objects at all, is damaged,
//! too (I-31). See `docs/design/journals.md`.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;

use crate::engine::error::StorageResult as Result;
use crate::engine::freshness::Ticket;
use crate::engine::journal::known::Role;
use crate::engine::journal::log::Log;
use crate::storage::cas::header::Document;
use crate::storage::format::journal::{Content, Entry};
use crate::storage::frame::Damaged;
use crate::storage::{Error, key};

/// Entries that one gap check covers.
const LOOK_AHEAD: u8 = 32;
/// Maximum rounds of one gap check, which is repeated if the journal grows meanwhile.
const LOOKS_MAX: usize = 3;
/// How long the result of a gap check is trusted by reads and, below, by releases.
const READ_CHECK_MS: u64 = 60_000;
const RELEASE_CHECK_MS: u64 = 200;

/// Reads a journal to its end, and fails if entries were lost.
pub(crate) struct CheckedReader<'a> {
    log: &'a Arc<Log>,
}

impl<'a> CheckedReader<'a> {
    pub(crate) fn new(log: &'a Arc<Log>) -> Self {
        Self { log }
    }

    /// Like [`Log::catch_up`], but fails if the first missing number is not the end, because records follow it.
    pub(crate) async fn catch_up(&self) -> Result<()> {
        for look in 0..LOOKS_MAX {
            // List first, then read. The owner writes records only after all earlier entries exist, so listed records
            // that the read does not reach lie behind a lost entry.
            let first = self.log.next();
            let existing = self.log.entries.numbers_from(first, LOOK_AHEAD).await?;
            // A lost entry does not return. So if the number at which the last look ended exists now, that was the true end.
            if look > 0 && existing.contains(&first) {
                break;
            }
            self.log.catch_up().await?;
            for number in existing
                .into_iter()
                .filter(|number| *number >= self.log.next())
            {
                // Only records prove a gap, because a release may be written ahead of the journal's end.
                if matches!(
                    self.log.entries.get(number).await?,
                    Some(Entry {
                        content: Content::Append(_),
                        ..
                    })
                ) {
                    self.check_reaches(number + 1).await?;
                }
            }
            // The check counts only if it reached well beyond the end, which may have moved meanwhile.
            if self.log.next() < first + u64::from(LOOK_AHEAD / 2) {
                break;
            }
        }
        let mut known = self.log.known();
        known.checked = Some((known.next, self.log.now_ms()));
        Ok(())
    }

    /// Like [`Log::catch_up`], for a stream that is attached since entry `from`. If another process's journal has gone
    /// quiet without an end entry, it is checked for gaps now and then.
    pub(crate) async fn catch_up_for_read(&self, from: u64, arrived: Ticket) -> Result<()> {
        self.log.catch_up_since(arrived, Duration::ZERO).await?;
        self.check_reaches(from).await?;
        let needs_check = || {
            let known = self.log.known();
            let has_stopped = known.ended.is_none() && known.is_quiet(self.log.now_ms());
            known.role == Role::Reader
                && has_stopped
                && !known.is_checked_since(self.log.now_ms().saturating_sub(READ_CHECK_MS))
        };
        let check = || {
            let log = self.log.clone();
            async move { Ok(CheckedReader::new(&log).catch_up().await?) }.boxed()
        };
        let shared_check = self
            .log
            .gap_checks
            .run((), || (!needs_check()).then_some(()), check);
        shared_check.await.map_err(Error::unshare)
    }

    /// Like [`Log::catch_up`], before the release of a stream that is attached since entry `from`. It checks for gaps, unless
    /// that was just done, because a release in the place of a lost entry would hide the loss.
    pub(super) async fn catch_up_for_release(&self, from: u64) -> Result<()> {
        let since_ms = self.log.now_ms().saturating_sub(RELEASE_CHECK_MS);
        let is_checked = self.log.known().is_checked_since(since_ms);
        if is_checked {
            self.log.catch_up().await?;
        } else {
            self.catch_up().await?;
        }
        self.check_reaches(from).await
    }

    /// Checks that the journal can be read up to a number that its owner is known to have reached.
    async fn check_reaches(&self, number: u64) -> Result<()> {
        if self.log.next() < number {
            // The sweeper may have removed the entries. It does so only after moving the journal index beyond them.
            self.log.load_index().await?;
            self.log.catch_up().await?;
        }
        let known = self.log.known();
        if known.next >= number {
            return Ok(());
        }
        let why = Damaged::new(
            "journal entry",
            "it is missing, although the journal continues after it",
        );
        Err(Error::damaged(
            Entry::key(&self.log.entries.id(known.indexable())),
            why,
        ))
    }

    /// Fails if nothing is left of a journal that a stream names.
    pub(crate) async fn check_exists(&self) -> Result<()> {
        if self.log.has_vanished() {
            // Look again, because an operator may have restored the objects of the journal.
            self.log.load_index().await?;
            self.log.catch_up().await?;
        }
        let why = || {
            Damaged::new(
                "journal",
                "all its objects are missing, although a stream names it",
            )
        };
        if self.log.has_vanished() {
            Err(Error::damaged(key::journal(self.log.id), why()))
        } else {
            Ok(())
        }
    }
}
