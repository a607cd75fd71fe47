"""Checks the time of a timer, converts it to and from milliseconds, and compares the times of a retry."""

import math
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from ..common.types import Event, StoredEvent

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
# Leat takes a smaller number for seconds, or for a duration. It allows 0.
EARLIEST = EPOCH + timedelta(milliseconds=10**11)
LATEST = datetime(2200, 1, 1, tzinfo=UTC)
EXAMPLE = "a datetime with a time zone, such as datetime.now(UTC) + timedelta(days=1)"
# Allows for the clock of the caller, and for the time that its first request took.
RETRY_SLACK_MS = 60_000
# For a retry whose timer has another time, as with random jitter. A new id would set a second timer.
ADVICE_FOR_RETRY = (
    "For a retry, keep the id, and compute the time of a timer from the event or request that causes it, without "
    "random values"
)


def due_ms_of(moment: datetime, event_type: str) -> int:
    """Rounds up, because Leat keeps whole seconds, and no timer may be early."""
    what = f"due_at of the new event {event_type!r}"
    if not isinstance(moment, datetime):
        raise TypeError(f"{what} must be {EXAMPLE}, but is {moment!r}")
    if moment.utcoffset() is None:
        raise ValueError(f"{what} has no time zone. It must be {EXAMPLE}")
    if moment != EPOCH and not EARLIEST <= moment <= LATEST:
        raise ValueError(f"{what} must lie between March 1973 and the start of the year 2200, but is {moment}")
    seconds, rest = divmod(moment - EPOCH, timedelta(seconds=1))
    return 1_000 * (seconds + 1 if rest else seconds)


def moment_of(time_ms: int) -> datetime:
    return EPOCH + timedelta(milliseconds=time_ms)


def rounded_up(time_ms: int) -> int:
    return 1_000 * math.ceil(time_ms / 1_000)


def due_ms_in(event: Event) -> int | None:
    return None if event.due_at is None else due_ms_of(event.due_at, event.type)


def describe_due_time(time_ms: int | None) -> str:
    return "missing" if time_ms is None else f"{moment_of(time_ms):%Y-%m-%dT%H:%M:%SZ}"


def has_other_due_time(sent: Sequence[Event], stored: Sequence[StoredEvent]) -> bool:
    return list(map(due_ms_in, sent)) != list(map(due_ms_in, stored))


class OtherDueTime(NamedTuple):
    """An event has the id and content of a stored one, and a due time that a retry would not have computed."""

    stored: StoredEvent
    sent_ms: int | None
    has_fired: bool
    """Once the stored timer has fired, a late retry looks like a new timer, so it counts as a retry with a warning."""

    def __str__(self) -> str:
        stored_time = describe_due_time(due_ms_in(self.stored))
        fact = f"the stored due time is {stored_time}, and the new one is {describe_due_time(self.sent_ms)}"
        return f"{fact}. The stored time stays. {ADVICE_FOR_RETRY}. Another timer needs an id of its own"


def other_due_time(sent: Sequence[Event], stored: Sequence[StoredEvent], now_ms: int) -> OtherDueTime | None:
    """Compares due times as Leat does. It returns the first difference that Leat refuses, or else the first of all."""
    now_ms = rounded_up(now_ms)
    differences = []
    for event, earlier in zip(sent, stored, strict=True):
        sent_ms, stored_ms = due_ms_in(event), due_ms_in(earlier)
        has_fired = stored_ms is not None and stored_ms <= now_ms
        if sent_ms != stored_ms and (has_fired or not is_computed_again(sent_ms, earlier, now_ms)):
            differences.append(OtherDueTime(earlier, sent_ms, has_fired))
    return min(differences, key=lambda difference: difference.has_fired, default=None)


def is_computed_again(sent_ms: int | None, stored: StoredEvent, now_ms: int) -> bool:
    """A retry that computes `now + 1 h` again is later by at most the age of the stored event."""
    stored_ms = due_ms_in(stored)
    if sent_ms is None or stored_ms is None:
        return False
    age_ms = max(0, rounded_up(now_ms - stored.timestamp))
    return -RETRY_SLACK_MS <= sent_ms - stored_ms <= age_ms + RETRY_SLACK_MS
