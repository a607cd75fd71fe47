"""The errors of the client."""

from collections.abc import Callable
from typing import Any, Literal, NamedTuple

from .common.types import Appended

# The attribute of an exception that has interrupted an append.
ATTACHED = "leat_unknown_outcome"

ErrorCode = Literal[
    "bad_delivery",
    "bad_event",
    "bad_json",
    "bad_query",
    "bad_signature",
    "basin_not_found",
    "beyond_end",
    "closed",
    "condition_failed",
    "erase_needed",
    "erasure_incomplete",
    "event_erased",
    "event_lost",
    "events_gone",
    "gateway",
    "id_in_use",
    "invalid",
    "no_answer",
    "no_index",
    "other_edition",
    "other_history",
    "other_subscription",
    "permission_denied",
    "publish_refused",
    "redirect",
    "resource_already_exists",
    "shared_connections",
    "stream_not_found",
    "timed_out",
    "too_large",
    "unknown_version",
    "view_differs",
    "view_stopped",
]
"""The codes of the client, and the usual ones of Leat, which has further ones."""


class LeatError(Exception):
    """A request has failed, or a read is incomplete. If an append raises this, it has stored nothing."""

    def __init__(
        self, message: str, status: int | None = None, answer: dict[str, Any] | None = None, *, code: str | None = None
    ) -> None:
        super().__init__(message)
        self.status = status
        """The HTTP status, if the error is an answer."""
        self.answer = answer or {}
        self.code: ErrorCode | str = code or self.answer.get("code") or ("no_answer" if status is None else "gateway")
        """A code of Leat such as `condition_failed`, or one of the client such as `event_erased` or `no_answer`."""
        self.position: int | None = self.answer.get("position")
        """The event that has caused the error, if there is one."""
        self.index: int | None = self.answer.get("index")
        """The index of the new event whose id is in use, if `append_skipping_stored` has failed with `id_in_use`."""
        self.oldest: int | None = self.answer.get("oldest")
        """The first position that the stream still has, if the code is `events_gone`."""
        self.reason: str | None = self.answer.get("reason")
        """Tells apart some errors of Leat that have the same code, such as `erased` for `id_in_use`."""
        self.follows_unseen_attempt = False
        """Whether the client in the option `http` has repeated the request by itself."""

    def is_temporary(self) -> bool:
        """Whether the same call may succeed later."""
        is_passing = self.code in ("no_answer", "transaction_conflict", "timed_out")
        # Each conflict of Leat has a code. Lambda Web Functions send a 409 without one until their endpoint is active.
        is_inactive = self.status == 409 and self.code == "gateway"
        # Gateways have statuses of their own, such as 499 or 521. Only 501 says that the request is never supported.
        is_server_error = self.status is not None and self.status >= 499 and self.status != 501
        return is_passing or is_inactive or is_server_error or self.status in (408, 429)


class NotSentError(LeatError):
    """No connection could be opened."""


class PendingAppend(NamedTuple):
    """An append as it is sent."""

    basin: str
    stream: str
    body: bytes
    has_own_id: bool
    """Whether the caller has chosen the id. A random one can only be found again by an attempt of the same call."""
    skips_stored: bool = False
    only_searches: bool = False
    """Whether its condition always fails, so that it can only find an earlier append with its id."""


class UnknownOutcomeError(Exception):
    """The events of an append may or may not be stored, and may still be stored later."""

    def __init__(
        self, message: str, repeat: Callable[[], Appended] | None = None, pending: PendingAppend | None = None
    ) -> None:
        super().__init__(message)
        self._repeat = repeat
        self.pending = pending

    def __reduce__(self) -> tuple[Any, ...]:
        """The connections of the client stay in their process."""
        return type(self), (str(self), None, self.pending)

    def repeat(self) -> Appended:
        """Sends the same append again with the blocking client that has sent it. Its events are stored at most once.

        Raises what `append` does, and `TypeError` for the error of another process or of an `AsyncEventStream`.
        No retry settles an outcome whose `__cause__` has the code `id_in_use`.
        """
        if self._repeat is None:
            fact = "This error is from an AsyncEventStream or from another process"
            raise TypeError(f"{fact}. Pass it to the method repeat of a client")
        return self._repeat()

    def attach_to(self, interruption: BaseException) -> None:
        """`asyncio.timeout` and task groups need the very exception that has ended a call, so that is not replaced."""
        interruption.add_note(str(self))
        vars(interruption)[ATTACHED] = self


def unknown_outcome(error: BaseException) -> UnknownOutcomeError | None:
    """Tells whether the call that has ended with this error may have stored its events.

    It takes any error, such as a `CancelledError`, or the `TimeoutError` that `asyncio.timeout` makes of that. For a
    group of errors, it returns the first unknown outcome.
    """
    seen: set[int] = set()
    left = [error]
    while left:
        current = left.pop()
        found = vars(current).get(ATTACHED, current)
        if isinstance(found, UnknownOutcomeError):
            return found
        seen.add(id(current))
        left += [origin for origin in reversed(origins_of(current)) if id(origin) not in seen]
    return None


def origins_of(error: BaseException) -> list[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        return list(error.exceptions)
    # A second cancellation can replace the first in a `finally`. Any other context can be from an earlier call.
    is_interrupted_again = not isinstance(error, Exception) and type(error.__context__) is type(error)
    origin = error.__context__ if is_interrupted_again else error.__cause__
    return [] if origin is None else [origin]


def is_id_of_erased(error: LeatError) -> bool:
    """Whether an append equals a stored one, apart from data that was erased and so cannot be compared."""
    return error.code == "id_in_use" and error.reason == "erased"


def is_indefinite(error: BaseException) -> bool:
    """Whether a request that failed with this error may have an effect."""
    if not isinstance(error, LeatError) or isinstance(error, NotSentError):
        return False
    if error.follows_unseen_attempt:
        return True
    if error.status is None:
        return error.code == "no_answer"
    # A gateway can report with 499 that it has stopped waiting for Leat.
    return error.status >= 499 and error.code != "server_draining"
