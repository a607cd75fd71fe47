"""Decides which events of a batch may begin, and which are done. It has no clock and no I/O.

Reactions may run in parallel, but events that share a *key* must keep their order. A key is a tag with the prefix
`group_by_tag`, or without that option, the stream of the event. The order must also hold after a failure, when Leat
redelivers everything from the first unfinished event on.

So an event waits not only for its *predecessor*, the last earlier event with one of its keys, but for all events up to
that one. Take the batch A1, B1, B2. If B2 began as soon as B1 had ended, a failure of A1 would run B1 again, after B2.
After a failure, no event begins. See "Order" in docs/design/handlers.md.
"""

from collections.abc import Sequence
from typing import NamedTuple

from ..common.runtime import GUARD
from ..http.api import Json


class Failure(NamedTuple):
    error: BaseException
    is_late: bool
    """Whether the call had ended, which may be the cause of the error."""


class Progress(NamedTuple):
    begun: int
    done: int
    """The number of events before the first unfinished one."""
    failure: Failure | None
    """The failure of the first unfinished event, if it has failed. Later failures must not be blamed on it."""


class Schedule:
    """The progress of one batch, whose events are identified by their index.

    They begin in that order, so a call that stops without a failure leaves no finished event behind an unfinished one.
    Threads may share a schedule.
    """

    def __init__(self, events: Sequence[Json], concurrency: int, group_by_tag: str | None) -> None:
        self._concurrency = concurrency
        self._predecessors = predecessors_of(events, group_by_tag)
        self._succeeded: set[int] = set()
        self._failures: dict[int, Failure] = {}
        self._begun = 0
        self._done = 0

    @property
    def progress(self) -> Progress:
        with GUARD:
            return Progress(self._begun, self._done, self._failures.get(self._done))

    @property
    def is_ready(self) -> bool:
        """Whether the next event may begin now."""
        with GUARD:
            # Concurrency grows with each success. Otherwise later events could use up a rate limit in each call, and
            # the first event would never pass.
            running_max = min(self._concurrency, len(self._succeeded) + 1)
            running = self._begun - len(self._succeeded)
            if self._failures or running >= running_max or self._begun == len(self._predecessors):
                return False
            # All events up to the predecessor must be done, or a failure would redeliver it after this event.
            return self._predecessors[self._begun] < self._done

    def has_failure_before(self, index: int) -> bool:
        with GUARD:
            return any(failed < index for failed in self._failures)

    def take(self) -> int | None:
        """Returns the next event if it may begin now, and counts it as running."""
        with GUARD:
            if not self.is_ready:
                return None
            self._begun += 1
            return self._begun - 1

    def succeed(self, index: int) -> None:
        with GUARD:
            self._succeeded.add(index)
            while self._done in self._succeeded:
                self._done += 1

    def fail(self, index: int, failure: Failure) -> None:
        with GUARD:
            self._failures[index] = failure


def predecessors_of(events: Sequence[Json], prefix: str | None) -> list[int]:
    """For each event, the last earlier one that shares a key with it, or -1. An event with unknown keys runs alone."""
    predecessors: list[int] = []
    last_of_key: dict[str, int] = {}
    last_gap = -1
    for index, event in enumerate(events):
        if may_have_any_key(event, prefix):
            predecessors.append(index - 1)
            last_gap = index
        else:
            # The events without a key share one. No tag is empty.
            keys = keys_of(event, prefix) or {""}
            predecessors.append(max(last_gap, *(last_of_key.get(key, -1) for key in keys)))
            last_of_key.update(dict.fromkeys(keys, index))
    return predecessors


def keys_of(event: Json, prefix: str | None) -> set[str]:
    """The tags of an event that begin with the prefix. Without a prefix, an event of a feed has its stream as key."""
    if prefix is None:
        return {event["stream"]} if event.get("stream") else set()
    return {tag for tag in event["tags"] if tag.startswith(prefix)}


def may_have_any_key(event: Json, prefix: str | None) -> bool:
    """Whether the keys of an event are unknown.

    That holds for expired and lost events, and for the tags of a reference if they did not fit into the request.
    """
    lacks_tags = prefix is not None and event.get("reference") and not event["tags"]
    return bool("expired" in event or event.get("lost") or lacks_tags)
