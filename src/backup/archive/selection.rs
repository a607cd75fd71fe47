//! The part of a generation that is restored: the whole store, one basin or bucket, or one stream.
//!
//! A selection is a key or a key prefix among the generation's rows. It never includes a basin or bucket that was
//! deleted during the backup run, because its rows may be incomplete.

use crate::backup::Result;
use crate::backup::archive::Archive;
use crate::backup::archive::table::load_row;
use crate::storage::format::backup::{Generation, Row, Subject};
use crate::storage::format::durable_state::Stage;
use crate::types::name::{ContainerName, StreamName};

/// What is restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// Everything, into an empty store.
    Store,
    /// A basin or bucket with its streams.
    Container(ContainerName),
    /// One stream, and its basin or bucket if that does not exist.
    Stream(ContainerName, StreamName),
}

impl Selection {
    /// The key of the first selected row, which is also a prefix of all other selected keys.
    pub(in crate::backup) fn key(&self) -> String {
        match self.clone() {
            Self::Store => String::new(),
            Self::Container(name) => Subject::Container(name).key(),
            Self::Stream(container, name) => Subject::Stream(container, name).key(),
        }
    }

    /// Whether the row with this key is selected. Basins and buckets that were deleted while they were saved are left out.
    pub(in crate::backup) fn contains(&self, generation: &Generation, key: &str) -> bool {
        let is_named = if let Self::Stream(..) = self {
            key == self.key()
        } else {
            key.starts_with(&self.key())
        };
        is_named
            && !generation
                .deleted
                .iter()
                .any(|container| key.starts_with(container))
    }

    /// Whether a generation is complete, and its scope includes the selection.
    pub(in crate::backup) fn may_be_in(&self, generation: &Generation) -> bool {
        let key = self.key();
        let is_covered = generation
            .scope
            .as_ref()
            .is_none_or(|scope| key.starts_with(scope));
        generation.is_complete() && is_covered && self.contains(generation, &key)
    }

    /// Whether a generation has the selection.
    pub(in crate::backup) async fn is_in(
        &self,
        archive: &Archive,
        generation: &Generation,
    ) -> Result<bool> {
        if !self.may_be_in(generation) {
            return Ok(false);
        }
        let is_deleted = |row: &Row| {
            row.manifest().is_ok_and(|saved| {
                saved
                    .log
                    .durable
                    .is_some_and(|durable| durable.stage != Stage::Ready)
            })
        };
        if *self == Self::Store {
            return Ok(true);
        }
        let row = load_row(archive, generation, &self.key()).await?;
        Ok(row.is_some_and(|row| !is_deleted(&row)))
    }
}
