"""Brings the states of models up to date, and caches and saves them.

Folding all events of a model for each command would get slower as the stream grows. So a fold begins with a state in
this client's cache, or else with a snapshot that is saved in Leat, and reads only the later events. Both are keyed by
the stream, and the model's name, query and code. The hash of that code has blind spots, so only a state with a version
leaves its process.

An erasure changes events that a state already includes. Leat reports that as a new *edition* of the stream, at which
the fold drops its state and starts again. If the edition keeps changing, the client folds from the first event until
two folds in a row find the same events erased.

Snapshots are only a cache. A failed save, or one that overwrites a newer snapshot of another process, only makes the
next read longer. A long fold saves its progress, so that work survives a crash or a timeout. See
docs/design/clients.md.
"""

import json
import time
from collections import OrderedDict
from contextlib import suppress
from copy import copy
from enum import Enum, auto
from typing import Any, NamedTuple

from ..common.runtime import GUARD
from ..common.types import START, Cursor
from ..errors import LeatError
from ..events.annotations import check_annotation
from ..events.long_read import LongRead
from ..events.routes import FirstRead, Routes, count_up_to
from ..http.api import Json, compact
from .fold import Fold, Folded, Identity, Snapshot
from .model import Model

SAVE_AFTER_EVENTS = 10
# A long fold saves its progress after this many pages, or this time.
SAVE_AFTER_PAGES = 5
SAVE_AFTER_SECONDS = 5
# A state that is not saved gets a warning at this many events.
UNSAVED_EVENTS_WARNING = 10_000
STATE_BYTES_MAX = (1 << 20) - 100
CACHE_BYTES_MAX = 32 << 20
# Memory of an entry of the cache, without its key and state.
ENTRY_BYTES = 600
# How many attempts to fold are abandoned at a new edition, before the client folds across editions. Erasures and
# expiring events can change the edition all the time.
STRICT_ATTEMPTS = 2
# The errors of a read whose cursor does not fit the stream any more.
OUTDATED_CURSOR = ("other_history", "beyond_end", "events_gone")


class Origin(Enum):
    """Where a fold begins if the client has no usable state in memory."""

    SAVED_STATE = auto()
    FIRST_EVENT = auto()


class OnOtherEdition(Enum):
    RESTART = auto()
    GO_ON = auto()


class Bounds(NamedTuple):
    waited: float = 0
    """The seconds that the call has spent waiting for its turn."""
    max_age_ms: int | None = None
    """The state may miss what other processes have appended within this time."""
    before: int | None = None
    """Only the events below this position are folded."""
    uses_states: bool = True
    """Whether the fold may begin with a saved state, instead of the first event."""
    is_single_attempt: bool = False
    """Whether each request is sent only once, because the caller retries the whole fold."""


class Planned(NamedTuple):
    """A fold that has not sent its first request, so that a command can send it with others."""

    identity: Identity
    start: Snapshot | Origin
    bounds: Bounds
    answer: Json | None = None
    """The first page, if the caller has it already."""


class Attempt(NamedTuple):
    identity: Identity
    bounds: Bounds
    on_other_edition: OnOtherEdition
    read: LongRead


class Step(NamedTuple):
    """A fold, and the page that it gets next."""

    fold: Fold
    page: Json


class StateCache:
    """The states that were used most recently."""

    def __init__(self) -> None:
        self._states = OrderedDict[str, Snapshot]()
        self._bytes = 0

    def get(self, key: str) -> Snapshot | None:
        with GUARD:
            return self._states.get(key)

    def put(self, key: str, snapshot: Snapshot) -> None:
        with GUARD:
            self._remove(key)
            self._states[key] = snapshot
            self._bytes += size_of(key, snapshot)
            while self._bytes > CACHE_BYTES_MAX:
                self._remove(next(iter(self._states)))

    def remove(self, key: str) -> None:
        with GUARD:
            self._remove(key)

    def remove_stream(self, name: str) -> None:
        prefix = compact(name)
        with GUARD:
            for key in [key for key in self._states if key.startswith(prefix)]:
                self._remove(key)

    def _remove(self, key: str) -> None:
        if snapshot := self._states.pop(key, None):
            self._bytes -= size_of(key, snapshot)


class States:
    """The states of the models of one stream."""

    def __init__(self, routes: Routes, code_version: str) -> None:
        self._routes = routes
        self._code_version = code_version
        self._cache = StateCache()
        # The code of the functions whose annotations were checked.
        self._checked: set[object] = set()

    def for_stream(self, routes: Routes) -> "States":
        """The states of another stream, in the same cache."""
        states = copy(self)
        states._routes = routes
        return states

    def identify(self, model: Model[Any]) -> Identity:
        code = getattr(model.apply, "__code__", type(model.apply))
        if not model.is_typed and code not in self._checked:
            check_annotation(self._routes, model.apply, 1, f"apply of the model {model.name!r}")
            self._checked.add(code)
        routes = self._routes
        bound = model.bound_to(routes.declarations)
        return Identity(
            bound, stream=routes.name, erased=routes.erased, lost=routes.lost, code_version=self._code_version
        )

    async def read(self, identity: Identity, bounds: Bounds) -> Folded:
        """Folds the events that follow a cached state, a saved state, or the start of the stream."""
        return await self.run(self.plan(identity, bounds))

    def plan(self, identity: Identity, bounds: Bounds) -> Planned:
        """Chooses where `read` begins."""
        cached = self._cache.get(identity.key)
        if cached and is_below(cached.cursor.position, bounds.before):
            return Planned(identity, cached, bounds)
        return Planned(identity, Origin.SAVED_STATE, bounds)

    async def read_past(self, identity: Identity, end: Cursor) -> Folded:
        """Folds from the first event up to a cursor. It neither uses nor keeps a state."""
        bounds = Bounds(before=count_up_to(end.position), uses_states=False)
        folded = await self.run(Planned(identity, Origin.FIRST_EVENT, bounds))
        if folded.snapshot.cursor.history != end.history:
            raise LeatError(f"The history of {self._routes.name!r} has changed during the call", code="other_history")
        return folded

    async def advance(self, folded: Folded, bounds: Bounds, page: Json | None = None) -> Folded:
        """Folds the events that follow a state of the same call. `page` is the next one, if the caller has it."""
        if not folded.can_continue:
            return await self.run(Planned(folded.identity, Origin.SAVED_STATE, bounds))
        return await self.run(Planned(folded.identity, folded.snapshot, bounds, page))

    async def keep(self, folded: Folded) -> None:
        """Caches a state, and saves it if that spares other processes enough events."""
        if self.cache(folded):
            await self.save(folded)

    def cache(self, folded: Folded) -> bool:
        """Caches a state, and returns whether the caller must also save it. Other calls then count it as saved."""
        snapshot = folded.snapshot
        if not self._cache_if_sound(folded) or not folded.identity.is_saved:
            return False
        if len(snapshot.json) > STATE_BYTES_MAX:
            fact = "has a state that is too large to be saved, so each process folds its events again"
            remedy = "To stay below 1 MiB of JSON, split the model by entity, or keep the data in a view"
            self._warn(f"large state of {folded.identity.model.name}", folded.identity, f"{fact}. {remedy}")
            return False
        if snapshot.unsaved < SAVE_AFTER_EVENTS:
            return False
        self._cache.put(folded.identity.key, snapshot._replace(unsaved=0))
        return True

    async def save(self, folded: Folded) -> None:
        identity, snapshot = folded.identity, folded.snapshot
        question = {"name": identity.saved_name, "query": identity.model.query}
        data = {"state": json.loads(snapshot.json), "timestamp": snapshot.timestamp}
        answer = {"position": snapshot.cursor.position, "edition": snapshot.edition, "data": data}
        await self._routes.save_state(question | answer)

    async def drop(self) -> None:
        """Drops the saved states. That changes the edition of the stream, so other clients drop their cached ones."""
        self._cache.remove_stream(self._routes.name)
        await self._routes.drop_states()

    async def run(self, planned: Planned) -> Folded:
        for _ in range(STRICT_ATTEMPTS):
            outcome = await self._attempt(planned, OnOtherEdition.RESTART)
            if isinstance(outcome, Fold):
                return outcome.result()
            planned = planned._replace(start=outcome, answer=None)
        return await self._read_across_editions(planned.identity, planned.bounds)

    def first_read(self, planned: Planned) -> FirstRead:
        identity, start, bounds, _ = planned
        if isinstance(start, Snapshot):
            return FirstRead(identity.model.query, start.cursor)
        asks_for_state = start is Origin.SAVED_STATE and bounds.uses_states and identity.is_saved
        return FirstRead(identity.model.query, START, identity.saved_name if asks_for_state else None)

    async def _read_across_editions(self, identity: Identity, bounds: Bounds) -> Folded:
        """Folds from the first event, whatever the editions are, until a fold confirms the one before it.

        An erasure is final, so the events were the same at the moment between the two folds.
        """
        earlier = None
        for seconds in self._routes.api.pauses_after_first(lambda: bounds.waited):
            await self._routes.api.pause(seconds)
            fold = await self._attempt(Planned(identity, Origin.FIRST_EVENT, bounds), OnOtherEdition.GO_ON)
            if not isinstance(fold, Fold):
                continue
            if not fold.has_several_editions:
                return fold.result()
            if earlier and fold.confirms(earlier):
                return earlier.result()
            earlier = fold
        raise self._routes.other_edition()

    async def _attempt(self, planned: Planned, on_other_edition: OnOtherEdition) -> Fold | Origin:
        """Returns the finished fold, or the origin of the next attempt."""
        identity, start, bounds, _ = planned
        async with LongRead(self._routes, identity.model.query) as read:
            attempt = Attempt(identity, bounds, on_other_edition, read)
            _, after, state = self.first_read(planned)
            page = await self._page(attempt, after, state, planned.answer)
            if page is None:
                return Origin.SAVED_STATE
            fold = self._begin(identity, start, page, bounds)
            return await self._finish(attempt, Step(fold, page)) if fold else Origin.FIRST_EVENT

    async def _finish(self, attempt: Attempt, step: Step | None) -> Fold | Origin:
        identity = attempt.identity
        unsaved_pages = 0.0
        saved_at = time.monotonic()
        while step:
            fold, page = step
            if not fold.has_edition_of(page):
                self._cache.remove(identity.key)
                if attempt.on_other_edition is OnOtherEdition.RESTART:
                    break
            self._warn_about_skipped_units(identity, page)
            fold.apply(page, self._routes.accepted(page["events"], erased=identity.erased))
            self._warn_about_long_fold(attempt, fold)
            if not page["has_more"]:
                return fold
            unsaved_pages += attempt.read.weight_of_page
            later = None
            if unsaved_pages >= SAVE_AFTER_PAGES or time.monotonic() - saved_at > SAVE_AFTER_SECONDS:
                later = await self._save_progress(attempt, fold)
                unsaved_pages = 0
                saved_at = time.monotonic()
            step = later or await self._next_step(attempt, fold)
        return Origin.SAVED_STATE

    async def _save_progress(self, attempt: Attempt, fold: Fold) -> Step | None:
        """Saves the progress of a long fold, unless another process has saved a later state.

        A save would overwrite that state, so the fold continues from it instead, with the returned step.
        """
        identity, bounds, on_other_edition, _ = attempt
        progress = progress_of(fold, bounds)
        if progress is None or not self.cache(progress):
            return None
        try:
            page = await self._routes.page(
                identity.model.query, START, state=identity.saved_name, limit=1, is_single_attempt=True
            )
        except LeatError:
            return None
        self._check_oldest(identity.model, page)
        is_later = "state" in page and page["state"]["position"] >= progress.end
        later = self._begin(identity, Origin.SAVED_STATE, page, bounds) if is_later else None
        if later is None:
            await self.save(progress)
        # A fold across editions must see each event itself.
        return Step(later, page) if later and on_other_edition is OnOtherEdition.RESTART else None

    async def _next_step(self, attempt: Attempt, fold: Fold) -> Step | None:
        try:
            page = await self._page(attempt, fold.cursor)
        except BaseException:
            # A call that fails or is cancelled leaves its progress to the next one.
            if progress := progress_of(fold, attempt.bounds):
                self._cache_if_sound(progress)
            raise
        return Step(fold, page) if page else None

    async def _page(
        self, attempt: Attempt, after: Cursor, state: str | None = None, answer: Json | None = None
    ) -> Json | None:
        """Reads the page after a cursor, or returns `None` if the cursor is outdated. `state` names a saved state."""
        identity, bounds, _, read = attempt
        # Leat returns a saved state only to a read without bounds.
        before = bounds.before if state is None else None
        try:
            page = await read.page(
                after,
                answer=answer,
                waited=bounds.waited,
                max_age_ms=bounds.max_age_ms,
                state=state,
                before=before,
                is_single_attempt=bounds.is_single_attempt,
            )
            if after.position is not None:
                self._routes.check_kept(page, after)
        except LeatError as error:
            if after == START or error.code not in OUTDATED_CURSOR:
                raise
            self._cache.remove(identity.key)
            return None
        self._check_oldest(identity.model, page)
        return cut_before(page, bounds.before)

    def _check_oldest(self, model: Model[Any], page: Json) -> None:
        if page["oldest"] > 0 and model.from_ != "oldest":
            remedy = f'If the model {model.name!r} is right without them, give it from_="oldest"'
            raise self._routes.events_gone(page["oldest"], remedy, page)

    def _begin(self, identity: Identity, start: Snapshot | Origin, page: Json, bounds: Bounds) -> Fold | None:
        """Begins a fold for its first page, unless the cached or saved state is of no use."""
        saved = page.get("state")
        if not saved and not isinstance(start, Snapshot):
            if identity.model.has_shared_initial:
                fact = "has one object in several places of its initial state. Each place begins with its own copy"
                self._warn("shared initial", identity, fact)
            return Fold(identity, Snapshot(identity.model.initial_json, 0, START, page.get("edition"), 0))
        # `decode` can raise anything. A fold from the first event shows whether the model is at fault.
        with suppress(Exception):
            if isinstance(start, Snapshot):
                return Fold(identity, start)
            if saved and is_below(saved["position"], bounds.before):
                text = json.dumps(saved["data"]["state"], separators=(",", ":"))
                return Fold(identity, Snapshot(text, int(saved["data"]["timestamp"]), START, page.get("edition"), 0))
        return None

    def _cache_if_sound(self, folded: Folded) -> bool:
        """Caches a state if a later fold can safely continue from it, and returns whether it did."""
        if folded.original:
            fact = "has one object in two places of its state, of which encode and decode make two"
            self._warn("lossy encoding", folded.identity, f"{fact}. So its events are folded again in each call")
        if not folded.can_continue or folded.end == 0:
            return False
        self._cache.put(folded.identity.key, folded.snapshot)
        return True

    def _warn_about_long_fold(self, attempt: Attempt, fold: Fold) -> None:
        identity = attempt.identity
        if fold.folded >= UNSAVED_EVENTS_WARNING and attempt.bounds.uses_states and not identity.is_saved:
            fact = f"has folded {UNSAVED_EVENTS_WARNING:,} events, and each new process folds them again"
            remedy = "To save its state, give it a version, and change that with all code that apply calls"
            self._warn(f"long fold of {identity.model.name}", identity, f"{fact}. {remedy}")

    def _warn_about_skipped_units(self, identity: Identity, page: Json) -> None:
        model = identity.model
        is_skipping = identity.erased == "skip" and model.is_capacity and model.erased is None
        if is_skipping and any(found.get("erased") for found in page["events"]):
            fact = 'frees the unit of an erased event, because the client has erased="skip"'
            remedy = 'To count it, give the capacity erased="deliver". With "skip" there, this warning ends'
            self._warn("skipped unit", identity, f"{fact}. {remedy}")

    def _warn(self, kind: str, identity: Identity, text: str) -> None:
        self._routes.warn_once(kind, f"The model {identity.model.name!r} {text}")


def progress_of(fold: Fold, bounds: Bounds) -> Folded | None:
    """The intermediate state of a fold, if it can be kept.

    It cannot if the fold has an upper bound, or if the state cannot be encoded, which only the final state must allow.
    """
    if bounds.before is None:
        with suppress(Exception):
            return fold.result()
    return None


def is_below(position: int | None, before: int | None) -> bool:
    return before is None or count_up_to(position) <= before


def cut_before(page: Json, before: int | None) -> Json:
    """The part of a page below a position."""
    if before is None or count_up_to(page["head"]) < before:
        return page
    events = [found for found in page["events"] if found["position"] < before]
    return page | {"events": events, "head": before - 1 if before else None, "has_more": False}


def size_of(key: str, snapshot: Snapshot) -> int:
    return ENTRY_BYTES + len(key) + len(snapshot.json)
