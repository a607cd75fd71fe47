//! The context in which one step of a repair runs.
//!
//! The same code plans a step and carries it out, so the plan cannot drift from the action. While planning, the write
//! methods of [`Work`] do nothing. A step must declare its losses before it commits, and check [`Work::may_commit`]
//! before it writes in any other way. Otherwise a dry run would change the store, or a repair would lose more than the
//! operator has accepted.

use std::{collections::HashSet, sync::Arc};

use bytes::Bytes;
use futures::StreamExt;

use crate::backup::{self, Rescue, SavedStream, SavedVersion};
use crate::cli::repair::effect::{Effect, Kind, NextStep};
use crate::cli::repair::memory::{Memory, Share};
use crate::engine::{self, Engine, Stream, Updated};
use crate::runtime::concurrent::each;
use crate::service::{self, Service, walk::Container};
use crate::storage;
use crate::storage::damage::damaged;
use crate::storage::damage::lost_container::LostContainer;
use crate::storage::damage::stream_notes::note_history;
use crate::storage::format::{identity::Identity, manifest::Manifest};
use crate::storage::placement::Placement;
use crate::store::{self, Object, Store};
use crate::types::{event::History, name::ContainerName, time::Clock};

/// The action of each step after which a position may name another record.
const NEW_HISTORY: &str =
    "begin another history; subscriptions of the stream fail until you set their `position`";

const NOT_SAVED: &str =
    "do without the backup, which has not saved this stream, or only an earlier one of its name";

const RENAMED_CONTAINER: &str = "the basin or bucket has got another name, and only `leat restore` brings its saved records back";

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
    pub(super) memory: &'a Memory,
    /// What [`Work::reserve`] has taken.
    pub(super) share: Option<Share<'a>>,
}

impl<'a> Work<'a> {
    pub(super) fn store(&self) -> &'a dyn Store {
        self.placement
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.engine.clock().now_ms()
    }

    /// Waits until the step may work on this many bytes of its stream, instead of what it has reserved before.
    pub(super) async fn reserve(&mut self, bytes: u64) {
        // Steps that kept their shares while they wait could block each other.
        self.share = None;
        self.share = Some(self.memory.for_step(bytes).await);
    }

    /// Size of the records in the newest saved version of the step's stream.
    pub(super) fn saved_bytes(&self) -> u64 {
        self.saved_version()
            .map_or(0, |saved| saved.manifest.metered_bytes())
    }

    /// Loads the record of the basin or bucket of a stream; `None` if that is damaged or lost. All records are searched
    /// unless the step knows the name.
    pub(super) async fn container_of(&self, stream: &Identity) -> Result<Option<Container>> {
        let store = self.store();
        let names = match &self.container {
            Some(name) => vec![name.clone()],
            None => Container::names(store).await?,
        };
        let mut loads = each(&names, |name| Container::load(store, name));
        while let Some(loaded) = loads.next().await {
            match loaded {
                Ok(Some(found)) if found.header().incarnation == stream.container => {
                    return Ok(Some(found));
                }
                Err(error) if !error.is_damaged() => return Err(error.into()),
                _ => {}
            }
        }
        Ok(None)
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
        self.saved = backup.stream(container, stream, history).await?;
        let is_in_renamed_container = stream.identity.as_ref().is_some_and(|identity| {
            *container == LostContainer(identity.container).new_name(identity.kind)
        });
        let action = match (self.saved_version(), self.backup_obstacle()) {
            (Some(saved), None) => format!("use the backup of {}", saved.generation),
            (_, Some(why)) => format!("take only unchanged chunks from the backup, because {why}"),
            (None, None) if is_in_renamed_container => {
                self.effect.refusal = Some(RENAMED_CONTAINER.to_owned());
                format!("do without the backup, because {RENAMED_CONTAINER}")
            }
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
        self.effect.add(Kind::Action, action.into());
    }

    /// Describes an action that names or counts records, and is therefore always printed with its stream.
    pub(super) fn does_with_records(&mut self, action: String) {
        self.effect.add(Kind::ActionOnRecords, action);
    }

    /// Describes a loss for the operator.
    pub(super) fn loses(&mut self, loss: impl Into<String>) {
        self.effect.add(Kind::Loss, loss.into());
    }

    /// Describes a loss that names positions, and is therefore always printed with its stream.
    pub(super) fn loses_records(&mut self, loss: String) {
        self.effect.add(Kind::LossOfRecords, loss);
    }

    /// Notes something that the operator must do because of this step.
    pub(super) fn advises(&mut self, step: NextStep) {
        self.effect.next_steps.insert(step);
    }

    /// Declares that a position may name another record after this step.
    pub(super) fn begins_history(&mut self) {
        self.does(NEW_HISTORY);
        self.advises(NextStep::ResetReaders);
    }

    /// Declares that any records from `seq_num` on are lost, and that their numbers will be used again.
    pub(super) fn loses_from(&mut self, seq_num: u64) {
        self.loses_records(format!(
            "records from {seq_num} on, if there were any: new records get these sequence numbers"
        ));
        self.advises(NextStep::StopServers);
        self.advises(NextStep::ResetReaders);
    }

    /// Whether the step may take effect: not while it is planned. It is an error if it would lose more than was accepted.
    pub(super) fn may_commit(&self) -> Result<bool> {
        let Some(accepted) = self.accepted else {
            return Ok(false);
        };
        let accepted: HashSet<_> = accepted.losses().collect();
        if self.effect.losses().any(|loss| !accepted.contains(loss)) {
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
            .lines
            .iter()
            .any(|line| line.text == NEW_HISTORY)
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

/// A service with empty caches. It needs no URL, because a repair neither delivers events nor confirms an erasure.
pub(super) fn new_service(
    placement: &Placement,
    clock: &Clock,
    engine: &engine::Options,
) -> Service {
    let options = service::Options {
        engine: engine.clone(),
        ..service::Options::default()
    };
    Service::new(Arc::new(placement.clone()), clock.clone(), options)
}
