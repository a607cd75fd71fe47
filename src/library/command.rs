//! Runs commands: reads the state of a model, lets the program decide, and appends on a condition.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::try_join_all;
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::library::folding::{FoldKey, Folded, Folding};
use crate::library::model::{Model, matches};
use crate::library::{AppendError, Stream};
use crate::service::Result;
use crate::types::event::{Appended, Condition, Declined, NewEvent};
use crate::types::id::{random_below, random_hex};
use crate::types::limits::TOLERATED_MAX;
use crate::types::query::{Query, QueryItem};
use crate::types::time::Deadline;

/// Time after which a command whose condition fails is not decided again.
const RETRY_TIME_MAX: Duration = Duration::from_secs(30);
/// Longest pause after a first failed condition. It doubles with each further one, up to 32 times that.
const FIRST_PAUSE_MS: u64 = 10;
/// Age of the stream that a command accepts after it has waited for another one, which has just read or committed.
const AGE_AFTER_WAIT: Duration = Duration::from_secs(1);

/// Lets the commands of a process on one fold take turns, instead of failing each other.
#[derive(Debug, Default)]
pub(super) struct Turns(parking_lot::Mutex<HashMap<FoldKey, Weak<Mutex<()>>>>);

/// The right to decide on some folds.
struct Turn {
    _locks: Vec<OwnedMutexGuard<()>>,
    has_waited: bool,
}

impl Turns {
    fn lock_of(&self, key: &FoldKey) -> Arc<Mutex<()>> {
        let mut locks = self.0.lock();
        if let Some(lock) = locks.get(key).and_then(Weak::upgrade) {
            return lock;
        }
        if locks.len() == locks.capacity() {
            locks.retain(|_, lock| lock.strong_count() > 0);
        }
        let lock = Arc::default();
        locks.insert(key.clone(), Arc::downgrade(&lock));
        lock
    }

    async fn take(&self, foldings: &[Folding<'_>]) -> Turn {
        let mut keys: Vec<_> = foldings.iter().map(|folding| &folding.key).collect();
        // With one order for all commands, no two can wait for each other.
        keys.sort();
        keys.dedup();
        let mut locks = Vec::new();
        let mut has_waited = false;
        for key in keys {
            let lock = self.lock_of(key);
            if let Ok(held) = lock.clone().try_lock_owned() {
                locks.push(held);
            } else {
                has_waited = true;
                locks.push(lock.lock_owned().await);
            }
        }
        Turn {
            _locks: locks,
            has_waited,
        }
    }
}

/// A model in one stream.
pub(super) struct Command<'a, S> {
    stream: &'a Stream,
    model: &'a Model<S>,
    foldings: Vec<Folding<'a>>,
}

impl<'a, S> Command<'a, S> {
    pub(super) fn new(stream: &'a Stream, model: &'a Model<S>) -> Result<Self> {
        let foldings = model.parts.iter().map(|part| Folding::new(stream, part));
        Ok(Self {
            stream,
            model,
            foldings: foldings.collect::<Result<_>>()?,
        })
    }

    /// The current state.
    pub(super) async fn state(&self) -> Result<S> {
        self.state_of(&self.fold(Duration::ZERO).await?)
    }

    async fn fold(&self, max_age: Duration) -> Result<Vec<Folded>> {
        try_join_all(self.foldings.iter().map(|folding| folding.run(max_age))).await
    }

    fn state_of(&self, parts: &[Folded]) -> Result<S> {
        let parts: Vec<_> = parts.iter().map(|part| part.json.clone()).collect();
        self.model.state_of(&parts)
    }

    /// Decides until the events are stored, or the decision has none.
    pub(super) async fn decide<E: From<AppendError>>(
        &self,
        mut decide: impl FnMut(&S) -> std::result::Result<Vec<NewEvent>, E>,
    ) -> std::result::Result<Option<Appended>, E> {
        let deadline = Deadline::after(RETRY_TIME_MAX);
        let mut failures = 0;
        let mut needs_current_state = false;
        loop {
            let turn = self.stream.leat.0.turns.take(&self.foldings).await;
            // The condition catches an old state, unless it is narrower than the queries.
            let may_be_old = turn.has_waited && !needs_current_state && !self.model.is_narrowed;
            let max_age = if may_be_old {
                AGE_AFTER_WAIT
            } else {
                Duration::ZERO
            };
            let parts = self.fold(max_age).await.map_err(AppendError::from)?;
            needs_current_state = true;
            let (events, items) = {
                let state = self.state_of(&parts).map_err(AppendError::from)?;
                let events = match decide(&state) {
                    Ok(events) if !events.is_empty() => events,
                    // No condition checks a decision without events.
                    _ if may_be_old => continue,
                    refusal => return refusal.map(|_| None),
                };
                let items = self.model.conflicts(&state, &events);
                (events, items)
            };
            match self.append(events, items, &parts, turn).await {
                Err(AppendError::Declined(
                    Declined::ConditionFailed { .. } | Declined::OtherHistory,
                )) if !deadline.has_passed() => {}
                outcome => return Ok(Some(outcome?)),
            }
            let pause_ms = random_below(FIRST_PAUSE_MS << failures.min(5));
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            failures += 1;
        }
    }

    /// Appends the events of a decision on these parts.
    async fn append(
        &self,
        mut events: Vec<NewEvent>,
        mut items: Vec<QueryItem>,
        parts: &[Folded],
        turn: Turn,
    ) -> std::result::Result<Appended, AppendError> {
        let history = parts.first().and_then(|part| part.history);
        if parts.iter().any(|part| part.history != history) {
            return Err(AppendError::Declined(Declined::OtherHistory));
        }
        let tolerant = items.iter().filter(|item| item.tolerate > 0).count();
        let share = TOLERATED_MAX / u32::try_from(tolerant.max(1)).unwrap_or(u32::MAX);
        for item in &mut items {
            item.tolerate = item.tolerate.min(share);
        }
        if tolerant > 0
            && let Some(first) = events.first_mut()
        {
            first.id.get_or_insert_with(random_hex);
        }
        let is_failed_by_own_events = |item: &QueryItem| {
            item.tolerate == 0 && events.iter().any(|event| matches(item, event))
        };
        // The next command waits only if these events would fail it.
        let _turn = items.iter().any(is_failed_by_own_events).then_some(turn);
        let condition = Condition::no_match(Query::from_iter(items))
            .after(parts.iter().map(|part| part.head).min().flatten())
            .in_history(history);
        self.stream.append_events(events, condition).await
    }
}
