//! Lets a read model commit steps until its tables are current.
//!
//! The stored checkpoint is the only state. The [`Updater`] loads it again after each batch of steps, so it need not
//! know whether its own commit or that of another process has won. A crash or a dropped future loses only the open
//! transaction. A catch-up aims at the end that the stream had at its first read, so a busy writer cannot prolong it.

use std::any::type_name;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::task::AbortOnDropHandle;

use crate::library::error::Error;
use crate::library::event_error::{EventError, EventResult};
use crate::library::typed::read_model::checkpoint::{Checkpoint, Progress};
use crate::library::typed::read_model::contract::{ReadModel, Step};
use crate::library::typed::read_model::source::{Batch, QuerySource, RECENT};
use crate::runtime::task::output_of;

/// How often one call begins again because the tables were emptied.
const RESTARTS_MAX: usize = 3;

/// Runs one call on a read model.
pub(in crate::library::typed) struct Updater<'a, M: ReadModel> {
    model: &'a M,
    source: Arc<QuerySource<M::Event>>,
}

/// A batch that is read and decoded while the application commits the one before it.
struct Prefetch<E> {
    from: Checkpoint,
    task: AbortOnDropHandle<EventResult<Batch<E>>>,
}

impl<'a, M: ReadModel> Updater<'a, M> {
    pub(in crate::library::typed) fn new(model: &'a M, source: QuerySource<M::Event>) -> Self {
        let source = Arc::new(source);
        Self { model, source }
    }

    pub(in crate::library::typed) async fn catch_up(&self) -> Result<(), M::Error> {
        self.reach_end(Duration::ZERO).await.map(drop)
    }

    pub(in crate::library::typed) async fn select<T, F: Future<Output = Result<T, M::Error>>>(
        &self,
        mut read: impl FnMut() -> F,
    ) -> Result<T, M::Error> {
        for _ in 0..=RESTARTS_MAX {
            let reached = self.reach_end(Duration::ZERO).await?;
            // An error can result from emptied tables, too.
            let result = read().await;
            if self.load().await?.continues(reached) {
                return result;
            }
        }
        Err(Self::rebuilt_too_often().into())
    }

    pub(in crate::library::typed) async fn keep_current(&self) -> Result<(), M::Error> {
        let backend = self.source.backend();
        let mut follower = None;
        loop {
            let reached = match self.reach_end(RECENT).await {
                Err(_) if backend.is_closed() => return Ok(()),
                reached => reached?,
            };
            let waited = tokio::select! {
                biased;
                () = backend.closed() => Ok(()),
                waited = self.source.wait_after(reached, &mut follower) => waited,
            };
            if backend.is_closed() {
                return Ok(());
            }
            waited?;
        }
    }

    /// Commits steps until the tables reflect a version of the stream that was current at most `max_age` before this call.
    async fn reach_end(&self, mut max_age: Duration) -> Result<Checkpoint, M::Error> {
        let mut goal: Option<Progress> = None;
        let mut prefetch: Option<Prefetch<M::Event>> = None;
        let mut builds = BTreeSet::new();
        let mut stored = self.load().await?;
        while !goal.is_some_and(|goal| stored.covers(goal)) {
            builds.insert(stored.build);
            if builds.len() > 1 + RESTARTS_MAX {
                return Err(Self::rebuilt_too_often().into());
            }
            let batch = match prefetch.take().filter(|prefetch| prefetch.from == stored) {
                Some(prefetch) => output_of(prefetch.task).await?,
                None => self.source.batch_after(stored, goal, max_age).await?,
            };
            max_age = RECENT;
            let Some(&(_, last)) = batch.steps.last() else {
                break;
            };
            goal = batch.end;
            if !goal.is_some_and(|goal| last.covers(goal)) {
                prefetch = Some(self.prefetch(last, goal));
            }
            stored = self.commit(stored, batch).await?;
        }
        Ok(stored)
    }

    fn prefetch(&self, from: Checkpoint, goal: Option<Progress>) -> Prefetch<M::Event> {
        let source = self.source.clone();
        let task = tokio::spawn(async move { source.batch_after(from, goal, RECENT).await });
        let task = AbortOnDropHandle::new(task);
        Prefetch { from, task }
    }

    /// Offers the steps to the application, and returns the checkpoint that is stored afterwards.
    async fn commit(
        &self,
        before: Checkpoint,
        batch: Batch<M::Event>,
    ) -> Result<Checkpoint, M::Error> {
        let mut from = before.to_string();
        for (step, to) in batch.steps {
            let to = to.to_string();
            self.model.commit(step, &from, &to).await?;
            from = to;
        }
        let stored = self.load().await?;
        if stored == before {
            return Err(Self::not_stored().into());
        }
        Ok(stored)
    }

    /// Loads the checkpoint. If that is empty, a new build begins first.
    async fn load(&self) -> Result<Checkpoint, M::Error> {
        // Another process can empty the checkpoint again before this one sees its own commit.
        for _ in 0..=RESTARTS_MAX {
            let text = self.model.checkpoint().await?;
            if !text.is_empty() {
                return Ok(self.parse(&text)?);
            }
            let first = Checkpoint::of_new_build(self.source.id).to_string();
            self.model.commit(Step::Rebuild, "", &first).await?;
        }
        Err(Self::not_stored().into())
    }

    fn parse(&self, text: &str) -> EventResult<Checkpoint> {
        match Checkpoint::parse(text) {
            Some(checkpoint) if checkpoint.source == self.source.id => Ok(checkpoint),
            // No rebuild, or two releases of the application would keep emptying each other's tables.
            Some(_) => Err(Self::bad_checkpoint(
                "belongs to another stream or query: use new tables, or store the empty checkpoint to rebuild these",
            )),
            None => Err(Self::bad_checkpoint(
                "is malformed: store the text `to` unchanged, or the empty checkpoint to rebuild the tables",
            )),
        }
    }

    fn not_stored() -> EventError {
        Self::bad_checkpoint(
            "is unchanged after a commit: `commit` must replace `from` by `to` and commit its transaction, \
             and `checkpoint` must load the latest text",
        )
    }

    fn bad_checkpoint(why: &str) -> EventError {
        let message = format!("the checkpoint of `{}` {why}", type_name::<M>());
        EventError::BadCheckpoint { message }
    }

    fn rebuilt_too_often() -> EventError {
        EventError::Store(Error::RateLimited(format!(
            "the tables of `{}` were emptied more than {RESTARTS_MAX} times during one call: try again; \
             if that lasts, handle erased events without a rebuild, and check that no other store shares the tables",
            type_name::<M>()
        )))
    }
}
