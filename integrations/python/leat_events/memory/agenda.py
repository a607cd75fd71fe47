"""The events that a subscription in memory has not passed yet, in the order of their times."""

from bisect import bisect_left, insort
from collections.abc import Iterable
from typing import NamedTuple

from ..events.due_time import due_ms_of
from .stream import MemoryStream


class Item(NamedTuple):
    time_ms: int
    """The arrival of the event, or its due time if that counts and is later. A delay comes on top."""
    position: int


class Agenda:
    """It also has the events that do not match, because the query can change before their time."""

    def __init__(self, stream: MemoryStream, when: str, start: int, created_ms: int) -> None:
        """A timer before `start` counts if it is not yet due."""
        self._stream = stream
        self._when = when
        self._created_ms = created_ms
        self._items = sorted(item for item in map(self._item_at, range(start)) if item.time_ms > created_ms)
        # The first position that it has not looked at.
        self._end = start

    def items(self) -> list[Item]:
        while self._end < len(self._stream.events):
            insort(self._items, self._item_at(self._end))
            self._end += 1
        return self._items

    def position(self) -> int:
        """The position that Leat shows. It passes the timers that wait."""
        items = self.items()
        return items[0].position if items and self._when == "arrival" else self._end

    def remove(self, positions: Iterable[int]) -> None:
        for item in map(self._item_at, positions):
            index = bisect_left(self._items, item)
            # Two threads can deliver the same event.
            if self._items[index : index + 1] == [item]:
                del self._items[index]

    def _item_at(self, position: int) -> Item:
        arrival_ms = self._stream.arrivals_ms[position]
        if self._when == "arrival":
            return Item(arrival_ms, position)
        event = self._stream.events[position]
        due_ms = due_ms_of(event.due_at, event.type) if event.due_at else 0
        return Item(max(arrival_ms, due_ms, self._created_ms), position)
