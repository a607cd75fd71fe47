"""Brings the state of a model up to date: from memory, from a saved state, or from the first event."""

import json
from collections import OrderedDict
from dataclasses import dataclass, replace
from typing import Any

from .api import Json, compact
from .errors import LeatError
from .events import START, Cursor
from .models import Model
from .routes import Routes, count_up_to, cursor_of
from .runtime import GUARD

SAVE_AFTER_EVENTS = 10
STATE_BYTES_MAX = 1 << 20
CACHE_BYTES_MAX = 32 << 20
# Memory of an entry of the cache, without its key and state.
ENTRY_BYTES = 600
# Times that a fold begins again because the edition has changed.
RESTARTS_MAX = 3
# The errors of a read whose cursor does not fit the stream any more.
OUTDATED_CURSOR = ("other_history", "beyond_end", "events_gone")


@dataclass(frozen=True)
class Folded:
    """A state, and the events that it has. It is kept as JSON, so that no caller can change it."""

    json: str
    cursor: Cursor
    edition: str | None
    """`None` if the state must not be kept."""
    unsaved: int
    """Events since the state was last saved."""


class OtherEditionError(Exception):
    """Events have changed since the start of a fold was read."""


class UnusableStateError(Exception):
    """The start of a fold is from other code with the same name, or has too many events."""


class StateCache:
    """The states that were used most recently."""

    def __init__(self) -> None:
        self._states = OrderedDict[str, Folded]()
        self._bytes = 0

    def get(self, key: str) -> Folded | None:
        with GUARD:
            return self._states.get(key)

    def put(self, key: str, folded: Folded) -> None:
        with GUARD:
            self._remove(key)
            self._states[key] = folded
            self._bytes += size_of(key, folded)
            while self._bytes > CACHE_BYTES_MAX:
                self._remove(next(iter(self._states)))

    def remove(self, key: str) -> None:
        with GUARD:
            self._remove(key)

    def _remove(self, key: str) -> None:
        if folded := self._states.pop(key, None):
            self._bytes -= size_of(key, folded)


class States:
    """The states of the models of one stream."""

    def __init__(self, routes: Routes) -> None:
        self._routes = routes
        self._cache = StateCache()
        self._server_has_states = True

    def key_of(self, model: Model[Any]) -> str:
        return compact([self._saved_name(model), model.query])

    async def current(self, model: Model[Any], max_age_ms: int | None = None) -> Folded:
        """The state with all events, except perhaps those that other processes have appended within `max_age_ms`."""
        folded = await self._fold(model, self._cache.get(self.key_of(model)), max_age_ms, None)
        await self._keep(model, folded)
        return folded

    async def before(self, model: Model[Any], position: int) -> Folded:
        """The state with the events before a position."""
        return await self._fold(model, None, None, position)

    async def _fold(
        self, model: Model[Any], cached: Folded | None, max_age_ms: int | None, before: int | None
    ) -> Folded:
        saved_name: str | None = self._saved_name(model)
        for _ in range(RESTARTS_MAX):
            try:
                fold = Fold(self._routes, model, max_age_ms, before)
                if cached:
                    fold.resume(cached)
                else:
                    fold.begin(await self._first_page(model, saved_name, max_age_ms))
                while fold.has_more:
                    page = await fold.next_page()
                    if not fold.has_edition_of(page):
                        raise OtherEditionError
                    fold.apply(page)
                return fold.result()
            except UnusableStateError:
                saved_name = None
            except OtherEditionError:
                pass
            except LeatError as error:
                if error.code not in OUTDATED_CURSOR or (error.code == "events_gone" and not cached):
                    raise
            if cached:
                self._cache.remove(self.key_of(model))
                cached = None
        # This result is as good as that of a read without states. It has no edition if that changes again.
        fold = Fold(self._routes, model, max_age_ms, before)
        fold.begin(await self._first_page(model, None, max_age_ms))
        while fold.has_more:
            fold.apply(await fold.next_page())
        return fold.result()

    async def _first_page(self, model: Model[Any], saved_name: str | None, max_age_ms: int | None) -> Json:
        if saved_name and self._server_has_states:
            try:
                return await self._routes.page(model.query, START, state=saved_name, max_age_ms=max_age_ms)
            except LeatError as error:
                # Releases up to 0.1.3 refuse the parameter.
                if error.status != 400 or "`state`" not in str(error):
                    raise
                self._server_has_states = False
        page = await self._routes.page(model.query, START, max_age_ms=max_age_ms)
        if page.get("edition"):
            self._server_has_states = True
        return page

    async def _keep(self, model: Model[Any], folded: Folded) -> None:
        """Puts a state into the cache, and saves it if that spares other processes enough events."""
        if folded.edition is None or folded.cursor.position is None:
            return
        should_save = folded.unsaved >= SAVE_AFTER_EVENTS and len(folded.json) <= STATE_BYTES_MAX
        self._cache.put(self.key_of(model), replace(folded, unsaved=0) if should_save else folded)
        if should_save:
            question = {"name": self._saved_name(model), "query": model.query}
            answer = {"position": folded.cursor.position, "edition": folded.edition, "data": json.loads(folded.json)}
            await self._routes.save_state(question | answer)

    def _saved_name(self, model: Model[Any]) -> str:
        """The name also has all else on which the JSON of a state depends."""
        encoding = "python-own-1" if model.has_own_encoding else "python-1"
        return f"{model.name};{encoding};erased={self._routes.erased};lost={self._routes.lost}"


class Fold:
    """One attempt to fold the pages of a model. It starts with `begin` or `resume`."""

    def __init__(self, routes: Routes, model: Model[Any], max_age_ms: int | None, before: int | None) -> None:
        self._routes = routes
        self._model = model
        self._max_age_ms = max_age_ms
        self._before = before
        self._state: Any = None
        self._cursor = START
        self._edition: str | None = None
        self._unsaved = 0
        self.has_more = True

    def begin(self, page: Json) -> None:
        """Starts with a first page, and with its saved state if it has one."""
        self._routes.check_kept(page, START)
        if saved := page.get("state"):
            if not self._includes(saved["position"]):
                raise UnusableStateError
            self._load(json.dumps(saved["data"]))
        else:
            self._state = self._model.from_json(self._model.initial_json)
        self._edition = page.get("edition")
        self.apply(page)

    def resume(self, cached: Folded) -> None:
        self._load(cached.json)
        self._cursor = cached.cursor
        self._edition = cached.edition
        self._unsaved = cached.unsaved

    async def next_page(self) -> Json:
        return await self._routes.kept_page(self._model.query, self._cursor, max_age_ms=self._max_age_ms)

    def has_edition_of(self, page: Json) -> bool:
        return page.get("edition") == self._edition

    def apply(self, page: Json) -> None:
        if not self.has_edition_of(page):
            self._edition = None
        events = [found for found in page["events"] if self._includes(found["position"])]
        self._state = self._model.fold(self._state, self._routes.accepted(events))
        self._unsaved += len(events)
        self._cursor = cursor_of(page)
        self.has_more = page["has_more"] and self._includes(count_up_to(page["head"]))

    def result(self) -> Folded:
        return Folded(self._model.to_json(self._state), self._cursor, self._edition, self._unsaved)

    def _load(self, text: str) -> None:
        try:
            self._state = self._model.from_json(text)
        except Exception as error:
            # The function `decode` of a model can raise anything.
            raise UnusableStateError from error

    def _includes(self, position: int) -> bool:
        return self._before is None or position < self._before


def size_of(key: str, folded: Folded) -> int:
    return ENTRY_BYTES + len(key) + len(folded.json)
