//! Runs commands: reads the state of a model, lets the program decide, and appends on a condition.
//!
//! A decision is valid only for the state that it has seen, and other processes append at any time. This is solved by
//! optimistic concurrency control. The append carries the condition that no event which matters to the model has
//! arrived since the read. If that fails, the command reads and decides again, with randomised exponential backoff, for
//! up to [`RETRY_TIME_MAX`]. Commands of one process take turns (`command_queues.rs`) to avoid such conflicts.
//!
//! A model can have several parts, which are read separately. The condition catches appends between those reads, but a
//! refusal appends nothing and so has no condition. It is returned only if the state was current, and all its parts
//! existed at the same moment.
//!
//! The append is atomic, so a crash stores all events of a command or none. A caller who does not know which can retry
//! with a command id (`command_id.rs`). See `docs/design/clients.md`.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures::future::try_join_all;

use crate::library::Stream;
use crate::library::backend::erased_position_of;
use crate::library::command_id::{
    CommandId, StoredCommand, with_clear_last_tag, without_copied_tags,
};
use crate::library::command_queues::{HOLD_TIME_MAX, Turn};
use crate::library::copies::drop_feed_metadata;
use crate::library::decided::Decided;
use crate::library::error::Error;
use crate::library::event_error::{EventError, EventResult};
use crate::library::folding::{Bounds, FoldPlan, FoldState, Folding, turn_key};
use crate::library::model::{Model, Part, Provisional, matches};
use crate::runtime::backoff::Delays;
use crate::runtime::task::in_operation;
use crate::types::event::{
    Appended, Condition, Declined, EventPage, EventRead, NewEvent, StoredEvent,
};
use crate::types::id::random_hex;
use crate::types::limits::TOLERATED_MAX;
use crate::types::query::{Query, QueryItem};
use crate::types::time::Deadline;

/// Time after which a command whose condition fails is not decided again. It includes the waits for other commands.
const RETRY_TIME_MAX: Duration = Duration::from_secs(30);
/// Upper bounds of the random pauses after failed conditions.
const DELAYS: Delays = Delays::new(Duration::from_millis(10), Duration::from_millis(320));
/// How stale a read may be after the command has waited for another one, which has just read or committed the stream.
const AGE_AFTER_WAIT: Duration = Duration::from_secs(1);

/// A tag that no event is meant to have. Queries have no other way to match nothing. An event with this tag would change no
/// state, and only make a command decide again. With the prefix of a command, a token with `only_events` may use it, too.
const UNUSED_TAG: &str = "command:leat-no-event";

/// What a command reads for an empty list of models. It still needs the head and the history of the stream, for the
/// condition that protects its id.
static PARTS_OF_EMPTY_LIST: LazyLock<Vec<Part>> = LazyLock::new(|| {
    let model = Model::new("leat-empty-list", Query::tag(UNUSED_TAG), (), |(), _| {});
    model.beginning_at_oldest().without_saved_state().parts
});

type Decision<E> = Result<Vec<NewEvent>, E>;

/// What a command needs to know about typed events, which another release of the application may have stored.
pub(super) trait TypedEvents: Sync {
    /// Rewrites a stored event as this release would write it, so that it can be compared with a `decided` one.
    fn restate(&self, stored: &mut StoredEvent, decided: &NewEvent) -> EventResult<()>;
}

/// How an attempt has ended, unless it has failed.
enum DecisionOutcome<E> {
    Stored(Decided),
    /// The decision has no events, or has failed.
    Refused(Option<E>),
    /// The decision refused on a state that may be stale. No condition checks a refusal, so it must run again on a
    /// current state.
    RefusedOnOldState,
    /// Events have changed between the reads of two parts.
    Misaligned,
}

/// Events that the model has applied on trial without an error, and the items of their append condition.
struct Approval {
    events: Vec<NewEvent>,
    items: Vec<QueryItem>,
}

/// One call that reads a model's state from a stream, or decides on it.
pub(super) struct Command<'a, S> {
    stream: &'a Stream,
    model: &'a Model<S>,
    /// The items of the queries of all parts.
    items: Vec<QueryItem>,
    id: Option<CommandId>,
    types: Option<&'a dyn TypedEvents>,
    foldings: Vec<Folding<'a>>,
    deadline: Deadline,
}

impl<'a, S> Command<'a, S> {
    pub(super) fn new(
        stream: &'a Stream,
        model: &'a Model<S>,
        id: Option<CommandId>,
    ) -> EventResult<Self> {
        let deadline = Deadline::after(RETRY_TIME_MAX);
        let parts = if model.parts.is_empty() {
            &*PARTS_OF_EMPTY_LIST
        } else {
            &model.parts
        };
        let foldings = parts
            .iter()
            .map(|part| Folding::new(stream, part, deadline));
        let items = model.parts.iter().flat_map(|part| part.query.items());
        Ok(Self {
            stream,
            model,
            items: items.cloned().collect(),
            id,
            types: None,
            foldings: foldings.collect::<EventResult<_>>()?,
            deadline,
        })
    }

    pub(super) fn with_types(mut self, types: &'a dyn TypedEvents) -> Self {
        self.types = Some(types);
        self
    }

    /// Reads the model's state with all parts as of the same moment: now, or after the event at the position `last`.
    pub(super) async fn state(&self, last: Option<u64>) -> EventResult<S> {
        let bounds = Bounds {
            max_age: Duration::ZERO,
            before: last.map(|last| last.saturating_add(1)),
        };
        let mut delays = DELAYS;
        loop {
            let parts = in_operation(self.fold(bounds)).await?;
            let events = next_position(&parts);
            if let Some(after) = last.filter(|last| *last >= events) {
                return Err(Declined::BeyondEnd { after, events }.into());
            }
            if let Some(aligned) = self.align(parts).await? {
                return self.model.state_of(&json_of(&aligned));
            }
            if self.deadline.has_passed() {
                return Err(self.keeps_changing());
            }
            tokio::time::sleep(delays.advance_with_jitter()).await;
        }
    }

    /// Decides until the events are stored, or the decision has none. The inner error is that of the decision.
    pub(super) async fn decide<E>(
        &self,
        mut decide: impl FnMut(&S) -> Decision<E>,
    ) -> EventResult<Result<Option<Decided>, E>> {
        let parts = self.model.parts.iter();
        let mut keys: Vec<_> = parts.map(|part| turn_key(self.stream, part)).collect();
        keys.sort();
        keys.dedup();
        let wait_deadline = Deadline::after(RETRY_TIME_MAX.saturating_sub(HOLD_TIME_MAX));
        let mut delays = DELAYS;
        let mut needs_current_state = false;
        loop {
            let turn = self
                .stream
                .local
                .command_queues
                .take(&keys, wait_deadline)
                .await;
            // A stale state is safe, because the append condition then fails. That does not hold if the model has
            // narrowed its condition.
            let may_be_old = turn.has_waited && !needs_current_state && !self.model.is_narrowed;
            let max_age = if may_be_old && self.stream.backend.has_cached_reads() {
                AGE_AFTER_WAIT
            } else {
                Duration::ZERO
            };
            needs_current_state = true;
            let conflict = match in_operation(self.attempt(turn, max_age, &mut decide)).await {
                Ok(DecisionOutcome::Stored(decided)) => return Ok(Ok(Some(decided))),
                Ok(DecisionOutcome::Refused(error)) => return Ok(error.map_or(Ok(None), Err)),
                Ok(DecisionOutcome::RefusedOnOldState) => continue,
                Ok(DecisionOutcome::Misaligned) => self.keeps_changing(),
                Err(
                    conflict @ EventError::Declined(
                        Declined::ConditionFailed { .. } | Declined::OtherHistory,
                    ),
                ) => conflict,
                // The erased events have the tag of this command, so the next attempt finds them.
                Err(conflict @ EventError::Declined(Declined::IdOfErasedEvent { .. }))
                    if self.id.is_some() =>
                {
                    conflict
                }
                Err(error) => return Err(error),
            };
            if self.deadline.has_passed() {
                return Err(conflict);
            }
            tokio::time::sleep(delays.advance_with_jitter()).await;
        }
    }

    /// Reads, decides and appends once. It holds no state and no `E` while it waits, so neither has to be `Send`.
    async fn attempt<E>(
        &self,
        turn: Turn<'_>,
        max_age: Duration,
        decide: &mut impl FnMut(&S) -> Decision<E>,
    ) -> EventResult<DecisionOutcome<E>> {
        let mut bounds = Bounds {
            max_age,
            before: None,
        };
        let mut plans = self.plans(bounds);
        let id_page = self.fetch_first_pages(&mut plans, self.id.as_ref()).await?;
        if let Some(id) = self.id.as_ref().filter(|id| id.has_input()) {
            if let Some(earlier) = id
                .find(self.stream, &self.items, max_age, id_page.as_deref())
                .await?
            {
                drop(turn);
                return Ok(DecisionOutcome::Stored(self.repeat(earlier, decide).await?));
            }
            // The search has just loaded the stream, so the next reads need not ask the store again.
            bounds.max_age = AGE_AFTER_WAIT;
        }
        let parts = self.run_plans(plans, bounds).await;
        // The search for the command's id comes last, so that it covers all events in the states. A duplicate does not
        // need the states, so their error waits.
        let id_page = id_page.filter(|page| parts.iter().flatten().all(|part| covers(page, part)));
        if let Some(id) = &self.id
            && let Some(earlier) = id
                .find(self.stream, &self.items, bounds.max_age, id_page.as_deref())
                .await?
        {
            drop(turn);
            return Ok(DecisionOutcome::Stored(self.repeat(earlier, decide).await?));
        }
        let mut parts = parts?;
        // The parts were read at different moments. Usually the append condition catches any change in between. They
        // must be aligned if it is narrowed, if an erasure has intervened, or later if the decision refuses.
        let mut should_align = self.model.is_narrowed || !have_one_edition(&parts);
        let approval = loop {
            if should_align {
                let Some(aligned) = self.align(parts).await? else {
                    return Ok(DecisionOutcome::Misaligned);
                };
                parts = aligned;
            }
            let decided = decide(&self.model.state_of(&json_of(&parts))?);
            let refusal = match decided {
                Ok(events) if events.is_empty() => Ok(None),
                Ok(events) => match self.try_events(events, &parts) {
                    Ok(approval) => break approval,
                    Err(error) => Err(error),
                },
                Err(error) => Ok(Some(error)),
            };
            if !max_age.is_zero() {
                return Ok(DecisionOutcome::RefusedOnOldState);
            }
            if should_align || are_in_step(&parts) {
                return Ok(DecisionOutcome::Refused(refusal?));
            }
            should_align = true;
        };
        let decided = self.append(approval, &parts, turn).await;
        // The turn has ended, so the next command does not wait for the queue.
        self.stream.announce_appends().await;
        Ok(DecisionOutcome::Stored(decided?))
    }

    async fn fold(&self, bounds: Bounds) -> EventResult<Vec<FoldState>> {
        let mut plans = self.plans(bounds);
        self.fetch_first_pages(&mut plans, None).await?;
        self.run_plans(plans, bounds).await
    }

    fn plans(&self, bounds: Bounds) -> Vec<FoldPlan> {
        self.foldings
            .iter()
            .map(|folding| folding.plan(bounds))
            .collect()
    }

    /// Gives the plans their first pages, if the backend can fetch them together. Returns that of the search for `id`.
    async fn fetch_first_pages(
        &self,
        plans: &mut [FoldPlan],
        id: Option<&CommandId>,
    ) -> EventResult<Option<Box<EventPage>>> {
        let pairs = self.foldings.iter().zip(plans.iter());
        let mut reads: Vec<_> = pairs
            .map(|(folding, plan)| folding.first_read(plan))
            .collect();
        reads.extend(id.map(|id| EventRead::from(id.item())));
        let mut pages = self.stream.backend.first_pages(&reads).await?.into_iter();
        for plan in plans {
            plan.first_page = pages.next().flatten().map(Box::new);
        }
        Ok(pages.next().flatten().map(Box::new))
    }

    async fn run_plans(&self, plans: Vec<FoldPlan>, bounds: Bounds) -> EventResult<Vec<FoldState>> {
        let pairs = self.foldings.iter().zip(plans);
        let folds: Vec<_> = pairs
            .map(|(folding, plan)| folding.run(plan, bounds))
            .collect();
        try_join_all(folds).await
    }

    /// Advances all parts to the highest position that any has read, so that they show one moment. `None` if an erasure
    /// or a new history has intervened.
    async fn align(&self, parts: Vec<FoldState>) -> EventResult<Option<Vec<FoldState>>> {
        if are_in_step(&parts) {
            return Ok(Some(parts));
        }
        let bounds = Bounds {
            max_age: Duration::ZERO,
            before: Some(next_position(&parts)),
        };
        let mut plans: Vec<_> = parts
            .iter()
            .map(|part| FoldPlan::after(part.clone(), bounds))
            .collect();
        self.fetch_first_pages(&mut plans, None).await?;
        let aligned = self.run_plans(plans, bounds).await?;
        // An erasure that has changed none of the states does not matter.
        let is_unchanged = json_of(&aligned) == json_of(&parts);
        let all = [parts.as_slice(), aligned.as_slice()].concat();
        let has_existed = have_one_history(&all) && (is_unchanged || have_one_edition(&all));
        Ok(has_existed.then_some(aligned))
    }

    fn try_events(&self, decided: Vec<NewEvent>, parts: &[FoldState]) -> EventResult<Approval> {
        let events = self.with_own_tag(decided);
        let provisional = Provisional {
            position: next_position(parts),
            timestamp: self.now_ms(),
        };
        let mut items = self
            .model
            .try_events(json_of(parts), &events, provisional)?;
        let tolerant = items.iter().filter(|item| item.tolerate > 0).count();
        let share = TOLERATED_MAX / u32::try_from(tolerant.max(1)).unwrap_or(u32::MAX);
        for item in &mut items {
            item.tolerate = item.tolerate.min(share);
        }
        Ok(Approval { events, items })
    }

    /// Gives the events the tag of this command, if it has an id, and no tag of another one unless the model asks for it.
    fn with_own_tag(&self, decided: Vec<NewEvent>) -> Vec<NewEvent> {
        let events = decided
            .into_iter()
            .map(|event| without_copied_tags(event, &self.items));
        match &self.id {
            Some(id) => events.map(|event| id.tag(event)).collect(),
            None if self.types.is_some() => events.map(with_clear_last_tag).collect(),
            None => events.collect(),
        }
    }

    /// Handles a command whose id is already stored: returns the stored events for a retry, and fails otherwise.
    async fn repeat<E>(
        &self,
        earlier: StoredCommand,
        decide: &mut impl FnMut(&S) -> Decision<E>,
    ) -> EventResult<Decided> {
        let events = Ok(earlier.events.clone());
        let appended = self.confirm_retry(earlier, decide).await?;
        Ok(Decided { appended, events })
    }

    /// Fails unless the call is a retry of the stored command. If the input does not settle that, the decision runs on the
    /// state from before that command.
    async fn confirm_retry<E>(
        &self,
        mut earlier: StoredCommand,
        decide: &mut impl FnMut(&S) -> Decision<E>,
    ) -> EventResult<Appended> {
        if let Some(appended) = earlier.recognise() {
            return Ok(appended);
        }
        let position = earlier.appended.first;
        let bounds = Bounds {
            max_age: Duration::ZERO,
            before: Some(position),
        };
        let parts = self.fold(bounds).await?;
        if parts
            .iter()
            .any(|part| part.history != earlier.appended.history)
        {
            return Err(Declined::OtherHistory.into());
        }
        let state = self.model.state_of(&json_of(&parts))?;
        let Ok(decided) = decide(&state) else {
            return Err(earlier.id_in_use());
        };
        let decided = self.with_own_tag(decided);
        if let Some(appended) = earlier.confirm_entities(&decided) {
            return Ok(appended);
        }
        // Equal events count with any input, because another release may declare other tags for them.
        if let Some(types) = self.types {
            for (stored, decided) in earlier.events.iter_mut().zip(&decided) {
                types.restate(stored, decided)?;
            }
        }
        earlier.confirm_events(&decided, self.now_ms())
    }

    fn now_ms(&self) -> u64 {
        self.stream.backend.now_ms()
    }

    /// Appends the events of a decision on these parts.
    async fn append(
        &self,
        approval: Approval,
        parts: &[FoldState],
        turn: Turn<'_>,
    ) -> EventResult<Decided> {
        let Approval {
            mut events,
            mut items,
        } = approval;
        if !have_one_history(parts) {
            return Err(Declined::OtherHistory.into());
        }
        let is_failed_by_own_events = |item: &QueryItem| {
            item.tolerate == 0 && events.iter().any(|event| matches(item, event))
        };
        // Keep the turn during the append only if these events would fail the next command's condition. Otherwise both
        // can append concurrently.
        let _turn = items.iter().any(is_failed_by_own_events).then_some(turn);
        let is_tolerant = items.iter().any(|item| item.tolerate > 0);
        items.extend(self.id.as_ref().map(CommandId::item));
        if items.is_empty() {
            // A query without items would match every event.
            items.push(QueryItem::tag(UNUSED_TAG));
        }
        let condition = Condition::no_match(Query::from_iter(items))
            .after(parts.iter().map(|part| part.head).min().flatten())
            .in_history(parts.first().and_then(|part| part.history));
        let history = condition.history;
        events.iter_mut().for_each(drop_feed_metadata);
        let has_own_id = events.first().is_some_and(|first| first.id.is_some());
        if has_own_id {
            let oldest = parts.iter().map(|part| part.oldest).max().unwrap_or(0);
            if let Some(appended) = self.find_event_id(&events, &condition, oldest).await? {
                return Ok(Decided::of_append(self.stream, &events, appended, history).await);
            }
        } else if (is_tolerant || self.stream.backend.adds_event_id())
            && let Some(first) = events.first_mut()
        {
            first.id = Some(random_hex());
        }
        let append = self.stream.append_as_given(events.clone(), Some(condition));
        let appended = match append.await {
            // The backend cannot know that this command has made the id, which proves that the events are its own.
            Err(error) if !has_own_id && let Some(first) = erased_position_of(&error) => {
                Appended::new(first..=first + events.len() as u64 - 1, None, None)
            }
            outcome => outcome?,
        };
        let mut decided = Decided::of_append(self.stream, &events, appended, history).await;
        // Only a request of this call, whose response was lost, can have stored a random id.
        decided.appended.is_repeat &= has_own_id;
        Ok(decided)
    }

    /// Looks for an earlier append with the id of the first event.
    ///
    /// Leat searches for an id only after the position of the condition, and a retried command has read past its own
    /// events. So this sends the append with a condition that covers the whole stream. That either finds the id and
    /// returns the stored positions, or fails and stores nothing.
    async fn find_event_id(
        &self,
        events: &[NewEvent],
        condition: &Condition,
        mut oldest: u64,
    ) -> EventResult<Option<Appended>> {
        while oldest < condition.first_position() {
            let is_empty = Condition::no_match(Query::all())
                .after(oldest.checked_sub(1))
                .in_history(condition.history);
            let append = self.stream.append_as_given(events.to_vec(), Some(is_empty));
            match append.await {
                Err(EventError::Declined(Declined::ConditionFailed { .. })) => break,
                Err(EventError::Declined(Declined::EventsGone { oldest: later }))
                    if later > oldest =>
                {
                    oldest = later;
                }
                // This request never stores anything, so the erased events are from an earlier call.
                Err(error) if let Some(position) = erased_position_of(&error) => {
                    return Err(Declined::id_of_erased_event(position).into());
                }
                outcome => return outcome.map(Some),
            }
        }
        Ok(None)
    }

    fn keeps_changing(&self) -> EventError {
        Error::TransactionConflict(self.stream.target.name.to_string()).into()
    }
}

/// Whether the search of a page has included all events in a state.
fn covers(page: &EventPage, part: &FoldState) -> bool {
    page.history == part.history && page.head >= part.head
}

fn json_of(parts: &[FoldState]) -> Vec<Arc<str>> {
    parts.iter().map(|part| part.json.clone()).collect()
}

/// The position after the highest head.
fn next_position(parts: &[FoldState]) -> u64 {
    let head = parts.iter().filter_map(|part| part.head).max();
    head.map_or(0, |head| head + 1)
}

fn are_in_step(parts: &[FoldState]) -> bool {
    agree(parts, |part| (part.head, part.history, part.edition))
}

fn have_one_edition(parts: &[FoldState]) -> bool {
    agree(parts, |part| part.edition)
}

fn have_one_history(parts: &[FoldState]) -> bool {
    agree(parts, |part| part.history)
}

fn agree<T: PartialEq>(parts: &[FoldState], field: fn(&FoldState) -> T) -> bool {
    let first = parts.first().map(field);
    parts.iter().all(|part| Some(field(part)) == first)
}
