//! Deletion protection: a setting of a basin or bucket that refuses deletions, trims and shorter retentions.
//!
//! The protection is a part of the basin or bucket record, so it and the deletion of the container exclude each other by
//! compare-and-swap. Every other removal checks a record that was requested after the call began, never a cached one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt;

use crate::service::context::Context;
use crate::service::error::{Denial, Error, Result};
use crate::service::lifecycle::container::ContainerRecord;
use crate::storage::cas::document::load;
use crate::storage::format::basin::BasinRecord;
use crate::storage::header::DocumentHeader;
use crate::store::Store;
use crate::types::config::{BasinConfig, RetentionPolicy, StorageClass, StreamConfig};
use crate::types::display::duration;
use crate::types::name::{BasinName, ContainerName, StreamName};
use crate::types::record::AppendInput;

/// An operation that a protected basin or bucket refuses. Its text becomes a part of the error message.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum Removal {
    #[error("it cannot be deleted")]
    Container,
    #[error("its streams cannot be deleted")]
    Stream,
    #[error("its streams cannot be trimmed")]
    Trim,
    #[error("without `allows_erasure`, its records cannot be erased")]
    Erasure,
    #[error("its feed cannot be removed")]
    Feed,
    #[error("a snapshot cannot replace messages")]
    Snapshot,
    #[error("a retention cannot be shortened to {}", duration(*.0))]
    Retention(u64),
    #[error("`delete_on_empty` cannot be enabled or shortened")]
    DeleteOnEmpty,
}

impl Removal {
    /// Classifies a change of retention: it is a removal if the new retention is shorter.
    pub(crate) fn of_retention(old: RetentionPolicy, new: RetentionPolicy) -> Option<Self> {
        let secs = new.age_secs()?;
        let is_shorter = old.age_secs().is_none_or(|old_secs| secs < old_secs);
        is_shorter.then_some(Self::Retention(secs))
    }

    /// Fails if this record of a container is protected.
    pub(crate) fn check<C: ContainerRecord>(self, record: &C, name: &C::Id) -> Result<()> {
        self.check_header(record.header(), &C::container_name(name))
    }

    /// Fails if this header of a container record is protected.
    pub(crate) fn check_header(self, header: &DocumentHeader, name: &ContainerName) -> Result<()> {
        if !header.is_protected() {
            return Ok(());
        }
        let denial = Denial::Protected {
            container: name.clone(),
            refusal: self.to_string(),
        };
        Err(denial.into())
    }

    /// Loads the current record of a container, and fails if it is protected.
    pub(crate) async fn check_now<C: ContainerRecord>(
        self,
        store: &dyn Store,
        name: &C::Id,
    ) -> Result<()> {
        match load::<C>(store, name).await? {
            Some(found) => self.check(&found.doc, name),
            None => Ok(()),
        }
    }
}

/// Fails if a name is that of the feed of a basin or bucket.
pub(crate) fn check_not_feed(container: &DocumentHeader, name: &StreamName) -> Result<()> {
    let is_feed = container
        .feed_link()
        .is_some_and(|link| link.config.name == *name);
    if is_feed {
        Err(Error::read_only(name))
    } else {
        Ok(())
    }
}

/// Fails if a basin is protected, and the new configuration of a stream removes anything sooner than the old one.
pub(crate) fn check_stream_config(
    basin: &BasinRecord,
    old: StreamConfig,
    new: StreamConfig,
) -> Result<()> {
    if let Some(removal) = Removal::of_retention(old.retention_policy, new.retention_policy) {
        return removal.check(basin, &basin.name);
    }

    // An age of 0 means that an empty stream is never deleted.
    let old_age_secs = old.delete_on_empty_min_age_secs;
    let new_age_secs = new.delete_on_empty_min_age_secs;
    if new_age_secs > 0 && (old_age_secs == 0 || new_age_secs < old_age_secs) {
        return Removal::DeleteOnEmpty.check(basin, &basin.name);
    }
    Ok(())
}

/// Fails if a basin is protected, and its new defaults for streams remove anything sooner than the old ones.
pub(crate) fn check_basin_config(basin: &BasinRecord, new: BasinConfig) -> Result<()> {
    let defaults = |config: BasinConfig| {
        config
            .default_stream_config
            .resolve(StorageClass::default())
    };
    check_stream_config(basin, defaults(basin.config), defaults(new))
}

/// Fails if a batch trims a stream of a protected basin. Other batches cost no request.
pub(crate) async fn check_batch(
    store: &dyn Store,
    basin: &BasinName,
    input: &AppendInput,
) -> Result<()> {
    match input.trim_point() {
        // Boxed, so that it does not enlarge the future of every append.
        Some(1..) => {
            Removal::Trim
                .check_now::<BasinRecord>(store, basin)
                .boxed()
                .await
        }
        // A trim to 0 removes nothing. Repairs use it as the placeholder in encrypted streams, whose exports must be
        // importable into a protected basin.
        Some(0) | None => Ok(()),
    }
}

/// Checks each batch of an append session, because the basin can become protected while the session is open.
#[derive(Debug)]
pub(crate) struct SessionGuard {
    store: Arc<dyn Store>,
    basin: BasinName,
    has_refused: AtomicBool,
}

impl SessionGuard {
    pub(crate) fn new(context: &Context, basin: &BasinName) -> Arc<Self> {
        let store = context.engine.store().clone();
        Arc::new(Self {
            store,
            basin: basin.clone(),
            has_refused: AtomicBool::new(false),
        })
    }

    /// Fails if a batch trims the stream, and the basin is protected now: see [`check_batch`].
    pub(crate) async fn check(&self, input: &AppendInput) -> Result<()> {
        check_batch(&*self.store, &self.basin, input).await
    }

    /// Takes the results of the checks in the order of the session, and refuses every batch after a refused one. Ending the
    /// session instead would also drop earlier batches that are still queued.
    pub(crate) fn admit<T>(&self, checked: Result<T>) -> Result<T> {
        let has_refused_earlier = self
            .has_refused
            .fetch_or(checked.is_err(), Ordering::Relaxed);
        if has_refused_earlier {
            return Err(Error::session_ended());
        }
        checked
    }
}
