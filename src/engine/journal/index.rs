//! Writes the journal index, the checkpoint from which other processes begin to read a journal.
//!
//! The owner writes the index before it attaches any stream (I-31), and again after every few entries. The sweeper moves
//! it to the end of a journal before it removes entries. Both use compare-and-swap, so the index never moves back.

use std::sync::Arc;

use tokio::sync::Mutex;

use crate::engine::error::StorageResult as Result;
use crate::engine::journal::known::Role;
use crate::engine::journal::log::Log;
use crate::storage::Error;
use crate::storage::cas::commit::{Commit, Outcome};
use crate::storage::cas::document::{Versioned, load};
use crate::storage::cas::header::Document;
use crate::storage::damage::journal_survey;
use crate::storage::format::journal::Index;
use crate::types::time::Deadline;

/// Stores what a [`Log`] knows as the index of its journal.
#[derive(Debug)]
pub(crate) struct IndexWriter {
    log: Arc<Log>,
    /// The version that this writer has stored last. It is locked during a write.
    stored: Mutex<Option<Versioned<Index>>>,
}

impl IndexWriter {
    pub(crate) fn new(log: Arc<Log>) -> Self {
        Self {
            log,
            stored: Mutex::default(),
        }
    }

    /// Writes the first index of a new journal, which makes this process its owner.
    pub(super) async fn create(&self, address: Option<String>, deadline: Deadline) -> Result<()> {
        let mut index = self.stored.lock().await;
        let first = Index::first(self.log.id, self.log.now_ms(), address);
        self.log.known().add_index(&first);
        self.log.known().role = Role::Owner;
        *index = self.replace(None, first, deadline).await?;
        // A conflict means that this process was so slow that the sweeper has given the journal up.
        if index.is_some() {
            Ok(())
        } else {
            Err(Error::Expired {
                key: Index::key(&self.log.id),
            })
        }
    }

    /// Writes the index again, so that others need to read the entries after it only. Succeeds only if the stored index covers
    /// all entries that were known before.
    pub(crate) async fn write(&self, deadline: Deadline) -> Result<()> {
        let mut index = self.stored.lock().await;
        let (next, newest) = {
            let known = self.log.known();
            (known.indexable(), known.newest.clone())
        };
        let first = || Index {
            next,
            newest: newest.clone(),
            ..Index::first(self.log.id, self.log.now_ms(), self.log.address())
        };
        // The loop is bounded, because a commit fails after the deadline.
        while index.as_ref().is_none_or(|stored| stored.doc.next < next) {
            let base = match index.take() {
                Some(base) => Some(base),
                None => match load(self.log.store(), &self.log.id).await {
                    Err(error) if error.is_damaged() => {
                        return journal_survey::replace_index(self.log.store(), first()).await;
                    }
                    loaded => loaded?,
                },
            };
            let doc = match &base {
                Some(base) if base.doc.next >= next => break,
                Some(base) => base.doc.next(next, self.log.now_ms(), newest.clone()),
                None => first(),
            };
            *index = self.replace(base.as_ref(), doc, deadline).await?;
        }
        Ok(())
    }

    async fn replace(
        &self,
        base: Option<&Versioned<Index>>,
        doc: Index,
        deadline: Deadline,
    ) -> Result<Option<Versioned<Index>>> {
        let commit = Commit {
            id: &self.log.id,
            base,
            next: &doc,
            limits: &(),
            deadline,
        };
        match commit.send(self.log.store(), self.log.latency()).await? {
            Outcome::Committed(Some(etag)) => Ok(Some(Versioned { doc, etag })),
            Outcome::Committed(None) | Outcome::Conflict(_) => Ok(None),
        }
    }
}
