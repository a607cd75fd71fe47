//! Brings the state of a model up to date: from memory, from a saved state, or from the first event.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use quick_cache::{Weighter, sync::Cache};

use crate::library::model::Part;
use crate::library::{Stream, invalid};
use crate::service::{Error, Result};
use crate::storage::key::long_hash;
use crate::types::error::describe;
use crate::types::event::{EventPage, EventRead, History};
use crate::types::limits::{BATCH_RECORDS_MAX, STATE_BYTES_MAX};
use crate::types::state::{Edition, Fold, SavedState, StateName};

/// Events after which a state is saved again.
const SAVE_AFTER_EVENTS: usize = 10;
/// Memory of the cache, and the number of states that it expects.
const CACHE_BYTES_MAX: u64 = 32 * 1024 * 1024;
const CACHE_STATES: usize = 10_000;
/// Times that a fold begins again because the edition has changed. An erasure changes it with each of its commits.
const RESTARTS_MAX: usize = 3;

/// Identifies a fold of one stream.
pub(super) type FoldKey = String;

/// A state, and the events that it has.
#[derive(Clone, Debug)]
pub(super) struct Folded {
    pub(super) json: Arc<str>,
    pub(super) head: Option<u64>,
    pub(super) history: Option<History>,
    /// `None` if the state must not be kept.
    edition: Option<Edition>,
    /// Events since the state was last saved.
    unsaved: usize,
}

#[derive(Clone, Debug)]
struct ByBytes;

impl Weighter<FoldKey, Folded> for ByBytes {
    fn weight(&self, key: &FoldKey, folded: &Folded) -> u64 {
        (size_of::<(FoldKey, Folded)>() + key.len() + folded.json.len()) as u64
    }
}

/// The states that a process has used recently.
#[derive(Debug)]
pub(super) struct StateCache(Cache<FoldKey, Folded, ByBytes>);

impl Default for StateCache {
    fn default() -> Self {
        Self(Cache::with_weighter(CACHE_STATES, CACHE_BYTES_MAX, ByBytes))
    }
}

/// One part of a model in one stream.
pub(super) struct Folding<'a> {
    stream: &'a Stream,
    part: &'a Part,
    name: StateName,
    pub(super) key: FoldKey,
}

/// Where an attempt begins.
enum Start {
    Cached(Folded),
    Saved,
    FirstEvent,
}

/// Why an attempt has not ended with a state.
enum Restart {
    /// Events have changed since the start was folded.
    OtherEdition,
    /// The start was folded by other code with the same name.
    OtherShape,
}

/// What an attempt does if the edition changes between two pages.
#[derive(Clone, Copy, PartialEq)]
enum OnChange {
    Restart,
    /// The result is as good as a read without states, but is not kept.
    GoOn,
}

impl<'a> Folding<'a> {
    pub(super) fn new(stream: &'a Stream, part: &'a Part) -> Result<Self> {
        let target = &stream.target;
        let names = (
            target.basin.as_str(),
            target.name.as_str(),
            &part.name,
            &part.query,
        );
        let text = serde_json::to_vec(&names).expect("a query is JSON");
        Ok(Self {
            stream,
            part,
            name: StateName::new(part.name.clone()).map_err(invalid)?,
            key: long_hash(&text),
        })
    }

    /// The state with all events, except perhaps those that other processes have appended within `max_age`.
    pub(super) async fn run(&self, max_age: Duration) -> Result<Folded> {
        let cache = &self.stream.leat.0.states.0;
        let mut start = cache.get(&self.key).map_or(Start::Saved, Start::Cached);
        for restarts in 0..=RESTARTS_MAX {
            let mut on_change = OnChange::Restart;
            if restarts == RESTARTS_MAX {
                start = Start::FirstEvent;
                on_change = OnChange::GoOn;
            }
            start = match self.attempt(start, max_age, on_change).await? {
                Ok(folded) => return Ok(self.keep(folded).await),
                Err(Restart::OtherEdition) => Start::Saved,
                Err(Restart::OtherShape) => Start::FirstEvent,
            };
            cache.remove(&self.key);
        }
        Err(Error::TransactionConflict(
            self.stream.target.name.to_string(),
        ))
    }

    async fn attempt(
        &self,
        start: Start,
        max_age: Duration,
        on_change: OnChange,
    ) -> Result<std::result::Result<Folded, Restart>> {
        let mut read = EventRead::from(self.part.query.clone()).with_max_age(max_age);
        let mut folded = None;
        match start {
            Start::Cached(cached) => {
                read = read.after(cached.head).in_history(cached.history);
                folded = Some(cached);
            }
            Start::Saved => read.state = Some(self.name.clone()),
            Start::FirstEvent => {}
        }
        let events = self.stream.leat.open_service()?.events();
        let mut reader = events.read(&self.stream.target, read).boxed().await?;
        loop {
            let page = match reader.try_next_page(BATCH_RECORDS_MAX).boxed().await? {
                Ok(page) => page,
                Err(_) if on_change == OnChange::Restart => return Ok(Err(Restart::OtherEdition)),
                Err(declined) => return Err(Error::invalid(declined.to_string())),
            };
            let has_changed = folded
                .as_ref()
                .is_some_and(|folded| folded.edition != page.edition);
            if has_changed && on_change == OnChange::Restart {
                return Ok(Err(Restart::OtherEdition));
            }
            let Some(mut next) = self.apply(folded, &page)? else {
                return Ok(Err(Restart::OtherShape));
            };
            if has_changed {
                next.edition = None;
            }
            if !page.has_more {
                return Ok(Ok(next));
            }
            folded = Some(next);
        }
    }

    /// The state after a page; `None` if the model cannot use the state before it.
    fn apply(&self, before: Option<Folded>, page: &EventPage) -> Result<Option<Folded>> {
        if page.oldest > 0 {
            return Err(Error::invalid(format!(
                "the events before position {} were trimmed or have expired, so the state of `{}` may be wrong: use `read_events` for such a stream",
                page.oldest, self.part.name
            )));
        }
        if let Some(lost) = page.events.iter().find(|event| event.is_lost) {
            return Err(Error::invalid(format!(
                "position {} stands for a lost event, so the state of `{}` may be wrong: restore the stream, or erase that position to accept the loss",
                lost.position, self.part.name
            )));
        }
        let json = match &before {
            Some(before) => Some(&*before.json),
            None => page.state.as_ref().map(SavedState::data),
        };
        let json = match (self.part.apply)(json, &page.events) {
            Ok(json) => json.into(),
            // A fold from the first event shows whether the model is at fault.
            Err(_) if json.is_some_and(|json| (self.part.apply)(Some(json), &[]).is_err()) => {
                return Ok(None);
            }
            Err(why) => {
                return Err(Error::invalid(format!(
                    "the state of `{}` does not survive the way through JSON: {why}",
                    self.part.name
                )));
            }
        };
        Ok(Some(Folded {
            json,
            head: page.head,
            history: page.history,
            edition: page.edition,
            unsaved: before.map_or(0, |before| before.unsaved) + page.events.len(),
        }))
    }

    /// Puts a state into the cache, and saves it if that spares other processes enough events.
    async fn keep(&self, mut folded: Folded) -> Folded {
        let (Some(edition), Some(head)) = (folded.edition, folded.head) else {
            return folded;
        };
        let should_save =
            folded.unsaved >= SAVE_AFTER_EVENTS && folded.json.len() <= STATE_BYTES_MAX;
        if should_save {
            folded.unsaved = 0;
        }
        self.stream
            .leat
            .0
            .states
            .0
            .insert(self.key.clone(), folded.clone());
        if should_save && let Err(error) = self.save(edition, head, &folded.json).await {
            tracing::warn!(
                error = describe(&error),
                "a state was not saved, so reads take longer"
            );
        }
        folded
    }

    async fn save(&self, edition: Edition, position: u64, json: &str) -> Result<()> {
        let fold = Fold {
            name: &self.name,
            query: &self.part.query,
        };
        let state = SavedState::new(edition, position, json).map_err(invalid)?;
        let events = self.stream.leat.open_service()?.events();
        // If the edition has changed meanwhile, the next read notices that.
        let _declined = events
            .save_state(&self.stream.target, fold, state)
            .boxed()
            .await?;
        Ok(())
    }
}
