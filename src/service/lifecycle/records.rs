//! The differences between basins and buckets as containers of streams.
//!
//! Both implement [`ContainerRecord`] for their *record*, the stored document that describes them. They differ mainly when
//! the creation of a stream races with the deletion of its container. The deletion of a basin is final, so the creation
//! fails. A bucket in the state `Deleting` is only being checked for streams, so the creation wins, and sets the bucket
//! back to `Live`.

use std::sync::Arc;

use quick_cache::sync::Cache;

use crate::engine;
use crate::service::error::{Error, Result, durable, stream_error};
use crate::service::lifecycle::container::{ContainerRecord, Containers};
use crate::service::lifecycle::protection::Removal;
use crate::storage::cas::header::State;
use crate::storage::format::basin::BasinRecord;
use crate::storage::format::bucket::BucketRecord;
use crate::storage::header::DocumentHeader;
use crate::storage::key::StreamKind;
use crate::types::id::Incarnation;
use crate::types::name::{BasinName, BucketName, ContainerName, StreamName};

impl ContainerRecord for BasinRecord {
    type Error = Error;

    const KIND: StreamKind = StreamKind::S2;

    fn container_name(name: &BasinName) -> ContainerName {
        name.into()
    }

    fn cache(containers: &Containers) -> &Cache<BasinName, Arc<Self>> {
        &containers.basins
    }

    fn with_header(self, header: DocumentHeader) -> Self {
        Self { header, ..self }
    }

    fn check_open(record: Option<Self>, name: &BasinName) -> Result<Self> {
        match record {
            Some(basin) if basin.header.state == State::Live => Ok(basin),
            Some(basin) if basin.header.state == State::Deleting => {
                Err(Error::BasinDeletionPending(name.to_string()))
            }
            _ => Err(Error::BasinNotFound(name.to_string())),
        }
    }

    async fn accepts_streams(
        containers: &Containers,
        name: &BasinName,
        incarnation: Incarnation,
    ) -> Result<Option<DocumentHeader>> {
        let header = containers.open_container::<Self>(name).await?.header;
        Ok((header.incarnation == incarnation).then_some(header))
    }

    fn stream_error(name: &StreamName, error: engine::Error) -> Error {
        stream_error(name, error)
    }
}

impl ContainerRecord for BucketRecord {
    type Error = durable::Error;

    const KIND: StreamKind = StreamKind::Durable;

    fn container_name(name: &BucketName) -> ContainerName {
        name.into()
    }

    fn cache(containers: &Containers) -> &Cache<BucketName, Arc<Self>> {
        &containers.buckets
    }

    fn with_header(self, header: DocumentHeader) -> Self {
        Self { header, ..self }
    }

    fn check_open(record: Option<Self>, name: &BucketName) -> durable::Result<Self> {
        let open =
            record.filter(|bucket| matches!(bucket.header.state, State::Live | State::Deleting));
        open.ok_or_else(|| durable::Error::BucketNotFound(name.to_string()))
    }

    /// Sets a bucket that is being checked for its deletion back to `Live`.
    async fn accepts_streams(
        containers: &Containers,
        name: &BucketName,
        incarnation: Incarnation,
    ) -> durable::Result<Option<DocumentHeader>> {
        match set_bucket_state(containers, name, incarnation, State::Live).await {
            Ok(bucket) => Ok(Some(bucket.header)),
            Err(durable::Error::BucketNotFound(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn stream_error(name: &StreamName, error: engine::Error) -> durable::Error {
        durable::stream_error(name, error)
    }
}

/// Moves an incarnation of a bucket into this state, unless it has ended. Returns the record as it is then.
pub(crate) async fn set_bucket_state(
    containers: &Containers,
    name: &BucketName,
    incarnation: Incarnation,
    state: State,
) -> durable::Result<BucketRecord> {
    let change = |current: Option<&BucketRecord>| {
        let bucket = current.filter(|bucket| {
            bucket.header.incarnation == incarnation && bucket.header.state != State::Tombstone
        });
        let Some(bucket) = bucket else {
            return Err(durable::Error::BucketNotFound(name.to_string()));
        };
        if state != State::Live {
            Removal::Container.check(bucket, name)?;
        }
        Ok((bucket.header.state != state).then(|| bucket.next(state)))
    };
    containers.change_container(name, change).await
}
