//! The reader of plain records.

use std::{task::Poll, vec};

use crate::library::error::{Error, Result};
use crate::library::{ReadStream, backend::RecordSource};
use crate::types::record::SequencedRecord;

/// A reader of plain records; typed events come from an [`EventReader`](crate::typed::EventReader).
///
/// The records have the order of their sequence numbers, and are loaded in batches.
#[derive(Debug)]
pub struct Records {
    source: Box<dyn RecordSource>,
    batch: vec::IntoIter<SequencedRecord>,
    /// The error that ended the read. Every later call returns it again, so that a failed read never looks complete.
    failure: Option<Error>,
}

impl Records {
    #[doc(hidden)]
    #[must_use]
    pub fn new(source: Box<dyn RecordSource>) -> Self {
        Self {
            source,
            batch: vec::IntoIter::default(),
            failure: None,
        }
    }

    /// The sequence number up to which batches were loaded.
    #[doc(hidden)]
    #[must_use]
    pub fn loaded_until(&self) -> u64 {
        self.source.next_seq_num()
    }

    /// The next record, or `None` at the end. Dropping the future loses no record.
    ///
    /// An error is final. To continue, read again after the last record.
    pub async fn next(&mut self) -> Result<Option<SequencedRecord>> {
        loop {
            if let Poll::Ready(next) = self.next_or_pending().await? {
                return Ok(next);
            }
        }
    }

    /// The next record, or `Poll::Pending` when a follower has reached the end.
    #[doc(hidden)]
    pub async fn next_or_pending(&mut self) -> Result<Poll<Option<SequencedRecord>>> {
        loop {
            if let Some(record) = self.batch.next() {
                return Ok(Poll::Ready(Some(record)));
            }
            if let Some(failure) = &self.failure {
                return Err(failure.clone());
            }
            match self.source.next_batch().await {
                Ok(Poll::Ready(Some(records))) => self.batch = records.into_iter(),
                Ok(Poll::Ready(None)) => return Ok(Poll::Ready(None)),
                Ok(Poll::Pending) => return Ok(Poll::Pending),
                Err(error) => self.failure = Some(error),
            }
        }
    }

    /// The remaining records as a [`futures::Stream`].
    pub fn into_stream(self) -> ReadStream<SequencedRecord, Error> {
        ReadStream::new(self, |mut reader| async move {
            Ok(reader.next().await?.map(|item| (item, reader)))
        })
    }

    /// All records up to the end.
    pub async fn collect(mut self) -> Result<Vec<SequencedRecord>> {
        let mut all = Vec::new();
        while let Some(record) = self.next().await? {
            all.push(record);
        }
        Ok(all)
    }
}
