"""Yields the state of a model whenever it changes, and retries through outages.

A page can stay open for days, during which connections fail and events are erased. A watch polls or long-polls for the
events after its state, and hands them to the ordinary fold in `states`, which starts over after an erasure or a
restore. Each request carries the *mark* of the state, which stands for the erasures that it reflects. So an erasure
ends a long poll, even if it happened between two requests.

The watch retries by itself, without a deadline, so that it can tell the user when it goes offline and online. An error
that no retry can fix ends it. See "Watching a model" in docs/design/clients.md.
"""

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

# The backoff is longer than that of a single request, because an outage makes all watchers retry at once.
FIRST_PAUSE_SECONDS = 0.25
PAUSE_SECONDS_MAX = 10
# Up to this backoff, a retry does not wait for the polling interval, because most failures are brief.
QUICK_PAUSE_SECONDS_MAX = 1
# All watchers of a model get the same events, so each saves its state more rarely than a command.
SAVE_AFTER_EVENTS = 1_000


class Listeners(NamedTuple):
    on_offline: Callable[[LeatError], object] | None
    on_online: Callable[[], object] | None


class Watch(Generic[S]):
    """Iterates over the states of the model.

    It reads only while the caller waits, so a slow caller gets the newest state. Unlike a generator, it needs no
    cleanup, and goes on at the same place after a cancellation.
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
            raise self._routes.no_index(fact)
        self._current = folded
        return folded

    async def _page_after(self, folded: Folded) -> Json | None:
        """Reads the page after a state. Returns `None` if the state's cursor or mark no longer fits the stream."""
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
    """Whether the state may have changed. With a lossy encoding, each new fold counts as a change."""
    return earlier.snapshot.json != later.snapshot.json or earlier.original is not later.original
