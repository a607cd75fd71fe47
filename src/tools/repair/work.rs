//! The context in which one step of a repair runs.
//!
//! The same code plans a step and carries it out, so the plan cannot drift from the action. While planning, the write
//! methods of [`Work`] do nothing. A step must declare its losses before it commits, and check [`Work::may_commit`]
//! before it writes in any other way. Otherwise a dry run would change the store, or a repair would lose more than the
//! operator has accepted.

use bytes::Bytes;

use crate::backup::{self, Rescue, SavedStream, SavedVersion};
use crate::engine::{self, Engine, Stream, Updated};
use crate::storage::format::manifest::Manifest;
use crate::storage::{self, damaged, placement::Placement, stream_notes::note_history};
use crate::store::{self, Object, Store};
use crate::types::{event::History, name::ContainerName};

/// The action of each step after which a position may name another record.
pub(super) const NEW_HISTORY: &str =
    "begin another history; subscriptions of the stream fail until you set their `position`";

const NOT_SAVED: &str =
    "do without the backup, which has no readable copy of this incarnation of the stream";

/// Why a step cannot be planned or carried out.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Storage(#[from] storage::Error),
    #[error(transparent)]
    Store(#[from] store::Error),
    #[error(transparent)]
    Engine(#[from] engine::Error),
    #[error("cannot use the backup")]
    Backup(#[from] backup::Error),
    #[error("it has changed since it was checked")]
    Changed,
    #[error("{0}")]
    Impossible(String),
}

pub(super) type Result<T> = std::result::Result<T, Error>;

/// What a step does, in words for the operator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Effect {
    pub(super) actions: Vec<String>,
    /// What is lost or uncertain afterwards.
    pub(super) losses: Vec<String>,
    /// Why placeholders stay. It is shown as a note if the step has no action.
    pub(super) refusal: Option<String>,
}

/// The store and the effect of one step.
pub(super) struct Work<'a> {
    pub(super) engine: &'a Engine,
    pub(super) placement: &'a Placement,
    /// What the operator has accepted; `None` while the step is planned.
    pub(super) accepted: Option<&'a Effect>,
    pub(super) effect: Effect,
    pub(super) backup: Option<&'a Rescue>,
    /// The basin or bucket of the step, if it is known.
    pub(super) container: Option<ContainerName>,
    /// What the backup has of the step's stream, once [`Work::load_saved`] has run.
    pub(super) saved: Option<SavedStream>,
}

impl<'a> Work<'a> {
    pub(super) fn store(&self) -> &'a dyn Store {
        self.placement
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.engine.clock().now_ms()
    }

    /// Looks for a stream in the backup, and tells the operator what is found. `history` is `None` if it is unknown.
    pub(super) async fn load_saved(
        &mut self,
        stream: &Manifest,
        history: Option<History>,
    ) -> Result<()> {
        let (Some(backup), Some(container)) = (self.backup, &self.container) else {
            return Ok(());
        };
        self.saved = Box::pin(backup.stream(container, stream, history)).await?;
        let action = match (self.saved_version(), self.backup_obstacle()) {
            (Some(saved), None) => format!(
                "use the backup of {}, which ends before record {}",
                saved.generation, saved.manifest.log.next_seq_num
            ),
            (_, Some(why)) => format!("take only unchanged chunks from the backup, because {why}"),
            (None, None) => NOT_SAVED.to_owned(),
        };
        self.does(action);
        Ok(())
    }

    /// Why the records of a stream that the backup has cannot be read by their numbers.
    pub(super) fn backup_obstacle(&self) -> Option<&str> {
        let newest = self.saved.as_ref()?.newest();
        newest.map_or(Some("the saved stream has another history"), |saved| {
            saved.obstacle.as_deref()
        })
    }

    /// The newest saved version of the step's stream whose numbers count.
    pub(super) fn saved_version(&self) -> Option<&SavedVersion> {
        self.saved.as_ref()?.newest()
    }

    /// Tells an operator who has named a backup why the step does not use it.
    pub(super) fn ignores_backup(&mut self, why: &str) {
        if self.backup.is_some() {
            self.does(format!("do without the backup, because {why}"));
        }
    }

    /// Describes an action of the step for the operator.
    pub(super) fn does(&mut self, action: impl Into<String>) {
        self.effect.actions.push(action.into());
    }

    /// Describes a loss for the operator.
    pub(super) fn loses(&mut self, loss: impl Into<String>) {
        self.effect.losses.push(loss.into());
    }

    /// Declares that any records from `seq_num` on are lost, and that their numbers will be used again.
    pub(super) fn loses_from(&mut self, seq_num: u64) {
        self.loses(format!(
            "records from {seq_num} on, if there were any: new records get these sequence numbers, so stop the servers first"
        ));
    }

    /// Whether the step may take effect: not while it is planned. It is an error if it would lose more than was accepted.
    pub(super) fn may_commit(&self) -> Result<bool> {
        let Some(accepted) = self.accepted else {
            return Ok(false);
        };
        let mut losses = self.effect.losses.iter();
        if losses.any(|loss| !accepted.losses.contains(loss)) {
            return Err(Error::Changed);
        }
        Ok(true)
    }

    /// Writes an object that replaces nothing.
    pub(super) async fn put(&self, key: &str, bytes: Bytes) -> Result<()> {
        if self.accepted.is_some() {
            self.store().put(key, bytes).await?;
        }
        Ok(())
    }

    /// Copies an object to a key that is not in use.
    pub(super) async fn copy(&self, from: &str, to: &str) -> Result<()> {
        if self.accepted.is_some() && !self.store().copy(from, to).await? {
            return Err(Error::Changed);
        }
        Ok(())
    }

    /// Keeps a copy of an object, if it exists.
    pub(super) async fn set_aside(&self, key: &str) -> Result<()> {
        if self.accepted.is_some()
            && let Some(object) = self.store().get(key).await?
        {
            damaged::set_aside(self.store(), key, object.bytes).await?;
        }
        Ok(())
    }

    /// Writes a document over nothing, or over one that is set aside first.
    pub(super) async fn overwrite(
        &self,
        key: &str,
        bytes: Bytes,
        base: Option<&Object>,
    ) -> Result<()> {
        if !self.may_commit()? {
            return Ok(());
        }
        if let Some(base) = base {
            damaged::set_aside(self.store(), key, base.bytes.clone()).await?;
        }
        Ok(damaged::overwrite(self.store(), key, bytes, base.map(|base| &base.etag)).await?)
    }

    /// Commits the version that `edit` makes of the current one. It is an error if `edit` makes none.
    pub(super) async fn update(
        &self,
        stream: &Stream,
        edit: impl Fn(&Manifest) -> Option<Manifest>,
    ) -> Result<()> {
        if !self.may_commit()? {
            return Ok(());
        }
        let Updated::Changed(committed) = stream.update(edit).await? else {
            return Err(Error::Changed);
        };
        if self
            .effect
            .actions
            .iter()
            .any(|action| action == NEW_HISTORY)
        {
            note_history(self.store(), &committed).await;
        }
        Ok(())
    }

    /// Puts the original bytes in the place of a document with a flipped bit.
    pub(super) async fn correct(
        &mut self,
        key: &str,
        original: Bytes,
        damaged: &Object,
    ) -> Result<()> {
        self.does("correct one flipped bit");
        self.overwrite(key, original, Some(damaged)).await
    }
}
