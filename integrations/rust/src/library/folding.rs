//! Brings the state of a model up to date: from memory, from a saved state, or from the first event.
//!
//! Folding a long stream for each command would be too slow. So a fold starts from this process's cache, or else from a
//! saved state (a snapshot) in the store, and applies only the newer events. Both are keyed by the model's name, query
//! and code version, so that other code never reuses them.
//!
//! A state is valid only in the stream's history and edition in which it was folded. An erasure changes the edition,
//! and the fold then starts over. A long erasure changes it again and again, so after a few attempts the fold reads all
//! events until two passes agree. Such a result is used once, and not kept.
//!
//! Cached and saved states are only an optimisation: a crash or a failed save costs time, never correctness. A lost event
//! is always an error, and so are trimmed events, unless the model allows trims.
//! See `docs/design/clients.md`.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use serde::Serialize;

use crate::library::error::Error;
use crate::library::event_error::{EventError, EventResult};
use crate::library::model::{Beginning, Part};
use crate::library::warnings::WarnedSubjects;
use crate::library::{Stream, invalid};
use crate::runtime::executable::executable_version;
use crate::types::error::describe;
use crate::types::event::{EventPage, EventRead, History};
use crate::types::feed::INCOMPLETE_FEED;
use crate::types::hash::long_hash;
use crate::types::id::random_hex;
use crate::types::limits::{BATCH_RECORDS_MAX, STATE_BYTES_MAX};
use crate::types::state::{Edition, Fold, SavedState, StateName};
use crate::types::time::Deadline;

/// Events after which a state is saved again.
const SAVE_AFTER_EVENTS: usize = 10;
/// A long fold saves its progress after this many pages, or this time.
const SAVE_AFTER_PAGES: usize = 5;
const SAVE_AFTER_TIME: Duration = Duration::from_secs(5);
/// The memory limit of the cache of states.
const CACHE_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// The largest state that is sure to be cached. The cache admits no entry above 97 % of its limit.
const CACHED_STATE_BYTES_MAX: usize = 31 * 1024 * 1024;
const CACHE_STATES: usize = 10_000;
/// How many attempts start over when the edition changes, before the fold continues across editions. An erasure changes
/// the edition with each of its commits.
const STRICT_ATTEMPTS: usize = 2;
/// Characters of the name of a model that fit into a saved name beside the hash.
const NAME_CHARACTERS_MAX: usize = 100;

/// The code version of a handle that has none. Another build of the program may fold differently.
static DEFAULT_CODE_VERSION: LazyLock<String> =
    LazyLock::new(|| executable_version().unwrap_or_else(random_hex));

/// Identifies a fold of one stream.
type FoldKey = String;

/// A state as JSON, with the position, history and edition up to which it was folded.
#[derive(Clone, Debug)]
pub(super) struct FoldState {
    pub(super) json: Arc<str>,
    pub(super) head: Option<u64>,
    pub(super) history: Option<History>,
    /// The stream's edition when the last page was read. It is `None` if the stream has no event index.
    pub(super) edition: Option<Edition>,
    /// Whether an earlier page had another edition. Such a state must not be kept.
    has_several_editions: bool,
    /// The oldest position that the stream still had during the fold.
    pub(super) oldest: u64,
    /// Events since the state was last saved.
    unsaved: usize,
}

impl FoldState {
    /// Whether another fold can begin with this state.
    fn is_sound(&self) -> bool {
        self.edition.is_some() && self.head.is_some() && !self.has_several_editions
    }
}

#[derive(Clone, Debug)]
struct ByBytes;

impl Weighter<FoldKey, FoldState> for ByBytes {
    fn weight(&self, key: &FoldKey, folded: &FoldState) -> u64 {
        (size_of::<(FoldKey, FoldState)>() + key.len() + folded.json.len()) as u64
    }
}

/// The states that a process has used recently.
#[derive(Debug)]
pub(super) struct StateCache(Cache<FoldKey, FoldState, ByBytes>);

impl Default for StateCache {
    fn default() -> Self {
        let options = OptionsBuilder::new()
            .estimated_items_capacity(CACHE_STATES)
            .weight_capacity(CACHE_BYTES_MAX)
            // A state must fit into one shard, and the default divides the capacity into four shards for each core.
            .shards(1)
            .build()
            .expect("all required options are set");
        let hasher = DefaultHashBuilder::default();
        Self(Cache::with_options(
            options,
            ByBytes,
            hasher,
            DefaultLifecycle::default(),
        ))
    }
}

/// One part of a model in one stream.
pub(super) struct Folding<'a> {
    stream: &'a Stream,
    part: &'a Part,
    name: StateName,
    key: FoldKey,
    /// A fold whose events keep changing fails after this.
    deadline: Deadline,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bounds {
    /// How stale the fold may be: it may miss what other processes have appended within this time.
    pub(super) max_age: Duration,
    /// If set, the fold includes only the events before this position, and its result is neither cached nor saved.
    pub(super) before: Option<u64>,
}

/// Where an attempt begins.
enum Start {
    Cached(FoldState),
    Saved,
    FirstEvent,
}

/// A fold that has chosen its start, so that the first pages of several folds can be fetched together.
pub(super) struct FoldPlan {
    start: Start,
    /// The result of [`Folding::first_read`], if the caller has fetched it.
    pub(super) first_page: Option<Box<EventPage>>,
}

impl From<Start> for FoldPlan {
    fn from(start: Start) -> Self {
        Self {
            start,
            first_page: None,
        }
    }
}

impl FoldPlan {
    /// Continues after a state if that is of use, and otherwise after a saved state.
    pub(super) fn after(folded: FoldState, bounds: Bounds) -> Self {
        let is_early_enough = bounds.before.is_none() || folded.head < bounds.before;
        if is_early_enough && folded.is_sound() {
            Start::Cached(folded).into()
        } else {
            Start::Saved.into()
        }
    }
}

/// How an attempt has ended, unless it has failed.
enum FoldOutcome {
    Finished(Pass),
    Restart(Start),
}

/// The result of an attempt, and the positions of the erased events that it has met.
struct Pass {
    folded: FoldState,
    erased: Vec<u64>,
}

impl Pass {
    /// Whether this pass has found the events of an earlier one unchanged. Both must have begun with the first event.
    fn confirms(&self, earlier: &Self) -> bool {
        let is_in_both = |position: &&u64| {
            **position >= self.folded.oldest && Some(**position) <= earlier.folded.head
        };
        let erased = self.erased.iter().filter(is_in_both);
        self.folded.history == earlier.folded.history
            && erased.eq(earlier.erased.iter().filter(is_in_both))
    }
}

/// What an attempt does if the edition changes between two pages.
#[derive(Clone, Copy, PartialEq)]
enum OnChange {
    Restart,
    GoOn,
}

impl<'a> Folding<'a> {
    pub(super) fn new(stream: &'a Stream, part: &'a Part, deadline: Deadline) -> EventResult<Self> {
        StateName::new(part.name.clone()).map_err(invalid)?;
        let version = match &stream.code_version {
            Some(version) => version.as_str(),
            None => DEFAULT_CODE_VERSION.as_str(),
        };
        let may_begin_late = part.beginning == Beginning::Oldest;
        let code = hash_of(&(&part.name, &part.code, version, may_begin_late));
        let readable: String = part.name.chars().take(NAME_CHARACTERS_MAX).collect();
        let name = format!("{readable};{code}");
        Ok(Self {
            stream,
            part,
            key: key_of(stream, &name, part),
            name: StateName::new(name).map_err(invalid)?,
            deadline,
        })
    }

    /// Plans a fold of the events that follow a cached state, a saved state, or the start of the stream.
    pub(super) fn plan(&self, bounds: Bounds) -> FoldPlan {
        match self.cache().get(&self.key) {
            Some(cached) => FoldPlan::after(cached, bounds),
            None => Start::Saved.into(),
        }
    }

    /// The read with which a fold begins.
    pub(super) fn first_read(&self, plan: &FoldPlan) -> EventRead {
        if let Start::Cached(cached) = &plan.start {
            return self.read_after(cached);
        }
        let mut read = EventRead::from(self.part.query.clone());
        if matches!(plan.start, Start::Saved) && self.part.is_saved {
            read.state = Some(self.name.clone());
        }
        read
    }

    fn read_after(&self, folded: &FoldState) -> EventRead {
        EventRead::from(self.part.query.clone())
            .after(folded.head)
            .in_history(folded.history)
    }

    pub(super) async fn run(&self, mut plan: FoldPlan, bounds: Bounds) -> EventResult<FoldState> {
        for _ in 0..STRICT_ATTEMPTS {
            plan = match self.attempt(plan, bounds, OnChange::Restart).await? {
                FoldOutcome::Finished(pass) => return Ok(self.keep(pass.folded, bounds).await),
                FoldOutcome::Restart(next) => next.into(),
            };
        }
        self.run_across_editions(bounds).await
    }

    /// Folds from the first event, whatever the editions are, until a pass finds the events of the one before unchanged. An erasure
    /// is final, so these events were the same at the moment between the two.
    async fn run_across_editions(&self, bounds: Bounds) -> EventResult<FoldState> {
        let mut earlier: Option<Pass> = None;
        let mut attempts = 0;
        // Make at least two passes, even after the deadline, because a result needs a second pass to confirm it.
        while attempts < 2 || !self.deadline.has_passed() {
            attempts += 1;
            let attempt = self.attempt(Start::FirstEvent.into(), bounds, OnChange::GoOn);
            let FoldOutcome::Finished(pass) = attempt.await? else {
                continue;
            };
            if !pass.folded.has_several_editions {
                return Ok(self.keep(pass.folded, bounds).await);
            }
            if let Some(confirmed) = earlier.take_if(|earlier| pass.confirms(earlier)) {
                return Ok(confirmed.folded);
            }
            earlier = Some(pass);
        }
        let stream = self.stream.target.name.to_string();
        Err(Error::TransactionConflict(stream).into())
    }

    async fn attempt(
        &self,
        mut plan: FoldPlan,
        bounds: Bounds,
        on_change: OnChange,
    ) -> EventResult<FoldOutcome> {
        let mut read = self.first_read(&plan);
        let mut fetched = plan.first_page.take();
        let mut folded = match plan.start {
            Start::Cached(cached) => Some(cached),
            Start::Saved | Start::FirstEvent => None,
        };
        let mut erased = Vec::new();
        let mut unsaved_pages = 0;
        let mut next_save = Deadline::after(SAVE_AFTER_TIME);
        loop {
            read.max_age = bounds.max_age;
            let page = match fetched.take() {
                Some(page) => Some(*page),
                None => self.first_page(read, BATCH_RECORDS_MAX).await?,
            };
            let Some(mut page) = page else {
                self.cache().remove(&self.key);
                return Ok(FoldOutcome::Restart(Start::Saved));
            };
            let has_changed = |folded: &FoldState| folded.edition != page.edition;
            if folded.as_ref().is_some_and(has_changed) {
                self.cache().remove(&self.key);
                if on_change == OnChange::Restart {
                    return Ok(FoldOutcome::Restart(Start::Saved));
                }
            }
            if let Some(before) = bounds.before {
                if (page.state.as_ref()).is_some_and(|state| state.position >= before) {
                    return Ok(FoldOutcome::Restart(Start::FirstEvent));
                }
                cut_before(&mut page, before);
            }
            let erased_events = page.events.iter().filter(|event| event.is_erased);
            erased.extend(erased_events.map(|event| event.position));
            let has_more = page.has_more;
            let Some(mut next) = self.apply(folded, page)? else {
                return Ok(FoldOutcome::Restart(Start::FirstEvent));
            };
            if !has_more {
                return Ok(FoldOutcome::Finished(Pass {
                    folded: next,
                    erased,
                }));
            }
            // Keep the progress regularly, so that a cancelled fold does not have to start over.
            unsaved_pages += 1;
            if unsaved_pages >= SAVE_AFTER_PAGES || next_save.has_passed() {
                unsaved_pages = 0;
                next_save = Deadline::after(SAVE_AFTER_TIME);
                next = self.keep_progress(next, bounds, on_change).await;
            } else if bounds.before.is_none() && next.is_sound() {
                self.cache().insert(self.key.clone(), next.clone());
            }
            read = self.read_after(&next);
            folded = Some(next);
        }
    }

    /// Saves progress, unless another fold has got further. Returns the state from which to continue.
    async fn keep_progress(
        &self,
        progress: FoldState,
        bounds: Bounds,
        on_change: OnChange,
    ) -> FoldState {
        if bounds.before.is_some() || !progress.is_sound() {
            return progress;
        }
        match self.later_saved_state(&progress).await {
            Ok(None) => self.keep(progress, bounds).await,
            // Jump ahead to the saved state, except in `run_across_editions`, whose passes must each see all events.
            Ok(Some(later)) if on_change == OnChange::Restart => later,
            Ok(Some(_)) | Err(_) => progress,
        }
    }

    /// Loads the saved state, if it is usable and further ahead than `progress`.
    async fn later_saved_state(&self, progress: &FoldState) -> EventResult<Option<FoldState>> {
        let mut read = EventRead::from(self.part.query.clone());
        read.state = Some(self.name.clone());
        let is_later =
            |page: &EventPage| page.state.as_ref().map(|state| state.position) > progress.head;
        let Some(page) = self.first_page(read, 1).await?.filter(is_later) else {
            return Ok(None);
        };
        self.apply(None, page)
    }

    /// The first page of a read; `None` if its position does not fit the stream any more.
    ///
    /// Each page needs a read of its own. A later page of a read can show an erasure by another process before its edition does.
    async fn first_page(
        &self,
        read: EventRead,
        events_max: usize,
    ) -> EventResult<Option<EventPage>> {
        let mut reader = self.stream.pages(read).await?;
        let page = reader.next_page(events_max).await?;
        Ok(page.ok())
    }

    /// The state after a page; `None` if the model cannot use the state before it.
    fn apply(&self, before: Option<FoldState>, page: EventPage) -> EventResult<Option<FoldState>> {
        if page.is_incomplete_feed && self.part.beginning == Beginning::Start {
            return Err(Error::Invalid(INCOMPLETE_FEED.to_owned()).into());
        }
        if page.oldest > 0 && self.part.beginning == Beginning::Start {
            return Err(EventError::Trimmed {
                oldest: page.oldest,
                model: self.part.name.clone(),
            });
        }
        if let Some(lost) = page.events.iter().find(|event| event.is_lost) {
            let position = lost.position;
            return Err(EventError::Lost { position });
        }
        let applied = page.events.len();
        let json = match &before {
            Some(before) => Some(&*before.json),
            None => page.state.as_ref().map(SavedState::data),
        };
        let json = match self.part.apply(json, page.events) {
            Ok(json) => json,
            // The model fails even without events, so the earlier state is unusable. Start over from the first event.
            Err(_) if json.is_some() && self.part.apply(json, Vec::new()).is_err() => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let has_other_edition =
            |before: &FoldState| before.has_several_editions || before.edition != page.edition;
        Ok(Some(FoldState {
            json,
            head: page.head,
            history: page.history,
            edition: page.edition,
            has_several_editions: before.as_ref().is_some_and(has_other_edition),
            oldest: page.oldest,
            unsaved: before.map_or(0, |before| before.unsaved) + applied,
        }))
    }

    /// Puts a state into the cache, and saves it if that spares other processes enough events.
    async fn keep(&self, mut folded: FoldState, bounds: Bounds) -> FoldState {
        self.warn_if_not_kept(&folded);
        let (Some(edition), Some(head)) = (folded.edition, folded.head) else {
            return folded;
        };
        if bounds.before.is_some() || folded.has_several_editions {
            return folded;
        }
        let should_save = self.part.is_saved
            && folded.unsaved >= SAVE_AFTER_EVENTS
            && folded.json.len() <= STATE_BYTES_MAX;
        if should_save {
            folded.unsaved = 0;
        }
        self.cache().insert(self.key.clone(), folded.clone());
        if should_save && let Err(error) = self.save(edition, head, &folded.json).await {
            tracing::warn!(
                error = describe(&error),
                "a state was not saved, so reads take longer"
            );
        }
        folded
    }

    /// Warns once for each model and cause if a state cannot be cached or saved. Calls would otherwise be slow without a sign.
    fn warn_if_not_kept(&self, folded: &FoldState) {
        static WARNED: WarnedSubjects = WarnedSubjects::new();
        let bytes = folded.json.len();
        let message = if folded.edition.is_none() && folded.unsaved >= SAVE_AFTER_EVENTS {
            "the stream has no event index, so each call folds all events of a model again: call `Stream::build_index`"
        } else if bytes > CACHED_STATE_BYTES_MAX {
            "a state is too large for the cache, so each call folds its events again: split the model by entity, or keep the data in a read model"
        } else if bytes > STATE_BYTES_MAX && self.part.is_saved {
            "a state is too large to be saved, so each process folds its events again: split the model by entity, or keep the data in a read model"
        } else {
            return;
        };
        let model = &self.part.name;
        WARNED.once(&format!("{model} {message}"), || {
            tracing::warn!(stream = %self.stream.target.name, model, bytes, "{message}");
        });
    }

    fn cache(&self) -> &Cache<FoldKey, FoldState, ByBytes> {
        &self.stream.local.states.0
    }

    async fn save(&self, edition: Edition, position: u64, json: &str) -> EventResult<()> {
        let fold = Fold {
            name: &self.name,
            query: &self.part.query,
        };
        let state = SavedState::new(edition, position, json).map_err(invalid)?;
        let Stream {
            backend, target, ..
        } = self.stream;
        backend.save_state(target, fold, state).await
    }
}

/// Truncates a page to the events before the position `before`.
fn cut_before(page: &mut EventPage, before: u64) {
    let last = before.checked_sub(1);
    if page.head >= last {
        page.events.retain(|event| event.position < before);
        page.head = last;
        page.has_more = false;
    }
}

/// The key under which commands queue in `command_queues.rs`. It leaves out the code version, which does not affect conflicts.
pub(super) fn turn_key(stream: &Stream, part: &Part) -> String {
    key_of(stream, &part.name, part)
}

fn key_of(stream: &Stream, name: &str, part: &Part) -> FoldKey {
    let basin = stream.target.basin.as_str();
    hash_of(&(basin, stream.target.name.as_str(), name, &part.query))
}

fn hash_of(fields: &impl Serialize) -> String {
    long_hash(&serde_json::to_vec(fields).expect("texts and queries are JSON"))
}
