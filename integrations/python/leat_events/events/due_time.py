"""Checks the time of a timer, and converts it to and from the milliseconds that Leat stores."""

from datetime import UTC, datetime, timedelta

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
# Leat takes a smaller number for seconds, or for a duration. It allows 0.
EARLIEST = EPOCH + timedelta(milliseconds=10**11)
LATEST = datetime(2200, 1, 1, tzinfo=UTC)
EXAMPLE = "a datetime with a time zone, such as datetime.now(UTC) + timedelta(days=1)"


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
