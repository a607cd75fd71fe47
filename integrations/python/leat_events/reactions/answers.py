"""The errors of reactions, and the answers that they cause."""

import math
from collections.abc import Mapping
from contextlib import suppress
from datetime import timedelta
from typing import NamedTuple

from ..errors import LeatError, UnknownOutcomeError
from ..events.routes import log
from .schedule import Failure

# The statuses for requests that are not from an own subscription.
REFUSALS = {"bad_delivery": 400, "bad_signature": 401, "other_subscription": 403, "too_large": 413}
TEXT = {"content-type": "text/plain; charset=utf-8", "x-content-type-options": "nosniff"}


class BadEventError(Exception):
    """A reaction, or `apply` of a view, raises this if its event will never work.

    Leat parks the event, and a view sets it aside. Both go on with the next.
    """


class UnavailableError(Exception):
    """A reaction raises this if no event can work for now. Leat repeats it later, and parks nothing."""

    def __init__(self, *arguments: object, retry_after: timedelta | float | None = None) -> None:
        """`retry_after` is the pause before the next call of a webhook. By default, it doubles up to a minute."""
        super().__init__(*arguments)
        self.retry_after = pause_of(retry_after)


class Answer(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes


class Stop(NamedTuple):
    """The first unfinished event of a call, whether any came before it, and whether Leat will count those as done."""

    position: int
    has_progress: bool
    keeps_progress: bool


def answer(status: int, text: str, headers: Mapping[str, str] | None = None) -> Answer:
    return Answer(status, {**TEXT, **(headers or {})}, text.encode(errors="replace"))


def answer_to_unchecked(error: Exception) -> Answer:
    if isinstance(error, LeatError) and error.status is None and error.code in REFUSALS:
        # Leat has signed such a call, so no stranger can fill the log with it.
        if error.code == "other_subscription":
            log.warning("%s", error)
        return answer(REFUSALS[error.code], str(error))
    log.error("The request of a webhook could not be checked", exc_info=error)
    # The caller can be anybody, so it does not get the cause.
    return answer(503, "The request could not be checked. The log of the receiver has the cause")


def answer_to_progress(stop: Stop) -> Answer:
    """This is no failure. But a 2xx would stand for the whole batch if a proxy dropped the header."""
    text = f"The events before the one at position {stop.position} are done. The others need another call"
    return answer(413, text, {"leat-next": str(stop.position)})


def answer_to_failure(failure: Failure, stop: Stop) -> Answer:
    """It raises an error that is meant to end the program or the task, such as `SystemExit`."""
    if not isinstance(failure.error, Exception):
        raise failure.error
    cause = cause_of(failure.error)
    text = text_of(cause)
    headers = {"leat-next": str(stop.position)}
    if not is_outage(cause):
        if failure.is_late:
            return answer(504, text, headers)
        if isinstance(cause, BadEventError):
            return answer(422, text, headers | {"leat-refused": str(stop.position)})
        return answer(500, text, headers)
    # A 504 brings a smaller batch. That helps an event that had too little time, and a batch that is retried whole.
    if stop.has_progress and (failure.is_late or not stop.keeps_progress):
        return answer(504, text, headers)
    # A subclass may set the field itself, or not at all.
    if isinstance(cause, UnavailableError) and (seconds := pause_of(getattr(cause, "retry_after", None))):
        headers["retry-after"] = str(math.ceil(seconds))
    # After a 503, Leat neither halves the batch nor parks an event.
    return answer(503, text, headers)


def pause_of(duration: object) -> float | None:
    """A wrong pause must not turn the outage into a failure of the event."""
    # This is how the header `Retry-After` of a service has it.
    if isinstance(duration, str) and duration.isdecimal():
        duration = float(duration)
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    return seconds if isinstance(seconds, int | float) and 0 < seconds < math.inf else None


def cause_of(error: Exception) -> Exception:
    """A task group wraps the errors of its tasks. The one that blames the event least decides."""
    if not isinstance(error, ExceptionGroup):
        return error
    causes = map(cause_of, error.exceptions)
    return min(causes, key=lambda cause: (not is_outage(cause), isinstance(cause, BadEventError)))


def text_of(error: Exception) -> str:
    # The `__str__` of a user's error can fail.
    with suppress(Exception):
        if text := str(error):
            return text
    return type(error).__name__


def is_outage(error: Exception) -> bool:
    return is_unavailable(error) or is_outage_of_leat(error)


def is_unavailable(error: Exception) -> bool:
    """Another deployment can read an event of an unknown version, so that event is not at fault."""
    return isinstance(error, UnavailableError) or (isinstance(error, LeatError) and error.code == "unknown_version")


def is_outage_of_leat(error: Exception) -> bool:
    """Whether the client could not use Leat, so that the event is not at fault."""
    failure = error.__cause__ if isinstance(error, UnknownOutcomeError) else error
    if not isinstance(failure, LeatError):
        return False
    is_for_later = failure.code in ("closed", "other_edition", "redirect")
    return failure.is_temporary() or failure.status == 401 or is_for_later
