"""The marks of a stream in memory, and the positions that were erased between them."""

import re
from collections.abc import Iterable
from itertools import pairwise
from os import urandom

from .limits import RefusalError

# Leat has room for more. With so few, tests also meet ranges that are too wide.
ENTRIES_MAX = 4
RANGES_MAX = 4

Range = tuple[int, int]


class Erasures:
    def __init__(self) -> None:
        self._id = urandom(8).hex()
        self._epoch = 0
        # The ranges of the erasures up to each epoch, since the entry before it.
        self._entries: list[tuple[int, list[Range]]] = []

    @property
    def mark(self) -> str:
        return f"{self._id}-{self._epoch}"

    def add(self, positions: Iterable[int]) -> None:
        """Begins a new epoch, also without positions."""
        self._epoch += 1
        if ranges := [(position, position) for position in positions]:
            self._entries.append((self._epoch, widened(ranges)))
        if len(self._entries) > ENTRIES_MAX:
            (_, oldest), (epoch, following) = self._entries[:2]
            self._entries[:2] = [(epoch, widened(oldest + following))]

    def since(self, mark: str) -> list[Range]:
        parts = re.fullmatch("([0-9a-f]+)-([0-9]+)", mark)
        if parts is None:
            raise RefusalError(400, "bad_query", f"`since` must be the `mark` of a page, got {mark}")
        if parts[1] != self._id or int(parts[2]) > self._epoch:
            raise RefusalError(409, "unknown_mark", "the erasures since this mark are unknown: read the events again")
        return joined(one for epoch, ranges in self._entries if epoch > int(parts[2]) for one in ranges)


def joined(ranges: Iterable[Range]) -> list[Range]:
    """Sorted ranges that neither overlap nor touch."""
    result: list[Range] = []
    for first, last in sorted(ranges):
        if result and first <= result[-1][1] + 1:
            result[-1] = result[-1][0], max(last, result[-1][1])
        else:
            result.append((first, last))
    return result


def widened(ranges: Iterable[Range]) -> list[Range]:
    """Fills all but the widest gaps."""
    exact = joined(ranges)
    gaps = [(before[1], after[0]) for before, after in pairwise(exact)]
    gaps.sort(key=lambda gap: gap[0] - gap[1])
    return joined(exact + gaps[RANGES_MAX - 1 :])
