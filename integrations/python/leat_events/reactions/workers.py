"""Runs the events of a batch in threads or tasks, as their schedule allows."""

from collections.abc import Awaitable, Callable
from contextvars import copy_context
from typing import NamedTuple

from ..common.runtime import GUARD, Background
from ..events.routes import log
from ..http.api import Json
from .answers import cause_of, is_outage
from .calls import BusyError, Call
from .schedule import Failure, Schedule

Work = Callable[[], Awaitable[None]]
Start = Callable[[Work], Background[None]]


class Batch(NamedTuple):
    """The events of one call or message."""

    envelope: Json
    call: Call
    attempt: int | None
    """That of the first event, if the sender has named it."""

    @property
    def keeps_progress(self) -> bool:
        """Whether `leat-next` will reach Leat.

        A gateway that has dropped `leat-attempt` is likely to drop that header too, and Leat then retries the whole
        batch.
        """
        return self.attempt is not None

    def attempt_at(self, index: int) -> int | None:
        return self.attempt if self.attempt is None or index == 0 else 1

    def log_failure(self, index: int, error: BaseException) -> None:
        event = self.envelope["events"][index]
        what = "the expired events up to" if "expired" in event else f"the event of the type {event['type']!r} at"
        place = f"{what} position {event['position']}"
        if attempt := self.attempt_at(index):
            place += f", in attempt {attempt}"
        subscription = self.envelope["subscription_id"]
        log.error("The reaction to the subscription %r has failed at %s", subscription, place, exc_info=error)


class Workers:
    """A worker takes one event after the other. It starts another worker if a further event may begin, too."""

    def __init__(
        self, batch: Batch, schedule: Schedule, react: Callable[[Batch, int], Awaitable[None]], start: Start
    ) -> None:
        self._batch = batch
        self._schedule = schedule
        self._react = react
        self._start = start
        self._context = copy_context()
        self._started: list[Background[None]] = []
        self._is_starting = False

    async def run(self) -> None:
        """The caller is the first worker. It returns when all have ended."""
        await self._work()
        # The list grows while any of its workers runs.
        for worker in self._started:
            await worker.wait(None)

    async def _work(self) -> None:
        self._is_starting = False
        while (index := self._take()) is not None:
            if self._schedule.is_ready and not self._is_starting:
                self._start_worker()
            try:
                await self._react(self._batch, index)
            except BaseException as error:  # noqa: BLE001 (the handler answers with it, or raises it)
                self._fail(index, error)
                return
            self._schedule.succeed(index)

    def _take(self) -> int | None:
        call = self._batch.call
        if call.has_ended:
            return None
        with GUARD:
            # The second half of a call lets the running reactions end.
            is_closing = self._batch.keeps_progress and call.is_half_over and self._schedule.progress.begun > 0
            return None if is_closing else self._schedule.take()

    def _start_worker(self) -> None:
        self._is_starting = True
        # It must not share what a reaction has put into a context variable, such as a session of a database.
        context = self._context.copy()
        try:
            self._started.append(context.run(self._start, self._work))
        except BusyError as error:
            log.warning("%s. This call goes on with fewer", error)

    def _fail(self, index: int, error: BaseException) -> None:
        self._schedule.fail(index, Failure(error, self._batch.call.has_ended))
        if not isinstance(error, Exception):
            return
        # One outage fails all running reactions.
        if not is_outage(cause_of(error)) or not self._schedule.has_failure_before(index):
            self._batch.log_failure(index, error)
