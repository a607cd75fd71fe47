"""Yields the state of a model whenever it changes, and outlasts outages."""

import random
from collections.abc import Callable
from typing import Generic, NamedTuple, Self, TypeVar

from ..errors import LeatError
from ..events.pace import Pace
from ..events.routes import Routes, cursor_of, log
from ..http.api import Json, stopped_by
from .fold import Folded, Identity
from .states import OUTDATED_CURSOR, Bounds, States

S = TypeVar("S")

# The pauses in an outage are longer than those of a request, because many watchers share it.
FIRST_PAUSE_SECONDS = 0.25
PAUSE_SECONDS_MAX = 10
# Up to this pause, a repeat does not wait for the interval, because most failures are brief.
QUICK_PAUSE_SECONDS_MAX = 1
# All watchers of a model get the same events, so each saves its state more rarely than a command.
SAVE_AFTER_EVENTS = 1_000


class Listeners(NamedTuple):
    on_offline: Callable[[LeatError], object] | None
    on_online: Callable[[], object] | None


class Watch(Generic[S]):
    """It reads only while the caller waits for a state, so a slow caller gets the newest one.

    Unlike a generator, it needs no cleanup, and goes on at the same place after a cancellation.
    """

    def __init__(self, routes: Routes, states: States, identity: Identity, pace: Pace, listeners: Listeners) -> None:
        for name, listener in listeners._asdict().items():
            if listener is not None and not callable(listener):
                raise TypeError(f"{name} must be a function, but is {listener!r}")
        self._routes = routes
        self._states = states
        self._identity = identity
        self._pace = pace
        self._listeners = listeners
        # The state after which the next request reads.
        self._current: Folded | None = None
        self._shown: Folded | None = None
        self._is_offline = False
        self._pause_seconds = FIRST_PAUSE_SECONDS

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> S:
        while True:
            await self._pace.finish_pause()
            try:
                folded = await self._update()
            except LeatError as error:
                if error.code == "closed":
                    raise StopAsyncIteration from None
                if not error.is_temporary() and error.code != "other_edition":
                    raise
                await self._note_failure(error)
                continue
            await self._note_success()
            if self._shown is None or may_differ(self._shown, folded):
                self._shown = folded
                state: S = folded.state()
                return state

    async def _note_failure(self, error: LeatError) -> None:
        seconds_min = 0 if self._pause_seconds <= QUICK_PAUSE_SECONDS_MAX else self._pace.interval
        self._pace.begin_pause(max(self._pause_seconds, seconds_min) * random.uniform(0.5, 1.5))
        self._pause_seconds = min(2 * self._pause_seconds, PAUSE_SECONDS_MAX)
        if not self._is_offline:
            self._is_offline = True
            on_offline: Callable[[LeatError], object] = self._listeners.on_offline or self._warn
            await self._notify(lambda: on_offline(error), "on_offline")

    async def _note_success(self) -> None:
        self._pace.begin_pause(self._pace.interval)
        self._pause_seconds = FIRST_PAUSE_SECONDS
        was_offline, self._is_offline = self._is_offline, False
        if was_offline and self._listeners.on_online:
            await self._notify(self._listeners.on_online, "on_online")

    async def _notify(self, listener: Callable[[], object], name: str) -> None:
        # The calls of a listener, and the tasks that it starts, outlast the watch.
        with stopped_by(None):
            await self._routes.api.runtime.result(listener(), name)

    async def _update(self) -> Folded:
        earlier = self._current
        page = await self._page_after(earlier) if earlier else None
        # A fold that fails leaves its progress in the cache, where the next one must begin.
        self._current = None
        if earlier and page and is_quiet(page, earlier):
            folded = earlier._replace(snapshot=earlier.snapshot._replace(cursor=cursor_of(page)), mark=page.get("mark"))
        else:
            folded = await self._fold(earlier, page)
        if folded.snapshot.edition is None and folded.end > 0:
            fact = f"watch needs an index of {self._routes.name!r} to notice erasures"
            raise LeatError(f"{fact}. Start one with PUT /v1/streams/{{stream}}/index", code="no_index")
        self._current = folded
        return folded

    async def _page_after(self, folded: Folded) -> Json | None:
        """Returns `None` if the state does not fit the stream any more. With the mark, an erasure ends a wait."""
        # A request that waits would hide the end of an outage, or a state that a cancelled call has not returned.
        may_wait = not self._is_offline and self._shown is not None and not may_differ(self._shown, folded)
        wait = self._pace.wait_seconds if may_wait else None
        try:
            return await self._routes.page(
                self._identity.model.query, folded.snapshot.cursor, since=folded.mark, wait=wait, is_single_attempt=True
            )
        except LeatError as error:
            if error.code not in (*OUTDATED_CURSOR, "unknown_mark"):
                raise
            return None

    async def _fold(self, earlier: Folded | None, page: Json | None) -> Folded:
        bounds = Bounds(is_single_attempt=True)
        if earlier is None:
            folded = await self._states.read(self._identity, bounds)
        else:
            folded = await self._states.advance(earlier, bounds, page)
            if folded.snapshot.edition == earlier.snapshot.edition and folded.snapshot.unsaved < SAVE_AFTER_EVENTS:
                return folded
        await self._states.keep(folded)
        return folded._replace(snapshot=folded.snapshot._replace(unsaved=0))

    def _warn(self, error: LeatError) -> None:
        log.warning("The watch of the model %r is offline, and keeps trying. %s", self._identity.model.name, error)


def is_quiet(page: Json, folded: Folded) -> bool:
    """Whether the page leaves the state as it is."""
    return not page["events"] and not page["has_more"] and page.get("edition") == folded.snapshot.edition


def may_differ(earlier: Folded, later: Folded) -> bool:
    """If the encoding loses a part of the state, each new fold may have changed that part."""
    return earlier.snapshot.json != later.snapshot.json or earlier.original is not later.original
