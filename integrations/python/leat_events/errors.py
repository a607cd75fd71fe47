"""The errors of the client."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from .events import Appended


class LeatError(Exception):
    """A request has failed, or a read is incomplete. If an append raises this, it has stored nothing."""

    def __init__(self, message: str, status: int | None = None, answer: dict[str, Any] | None = None, *, code: str | None = None) -> None:
        super().__init__(message)
        self.status = status
        """The HTTP status, if the error is an answer."""
        self.answer = answer or {}
        self.code: str = code or self.answer.get("code") or ("no_answer" if status is None else "gateway")
        """A code of Leat such as `condition_failed`, or one of the client such as `event_erased`, `bad_signature` or `no_answer`."""
        self.position: int | None = self.answer.get("position")
        """The event that has caused the error, if there is one."""
        self.oldest: int | None = self.answer.get("oldest")
        """The first position that the stream still has, if the code is `events_gone`."""

    def is_temporary(self) -> bool:
        return self.status in (408, 429, 500, 502, 503, 504) or self.code in ("no_answer", "transaction_conflict")


class NotSentError(LeatError):
    """No connection could be opened."""


class UnknownOutcomeError(Exception):
    """The events of an append may or may not be stored, and may still be stored later."""

    def __init__(self, message: str, repeat: Callable[[], Appended]) -> None:
        super().__init__(message)
        self._repeat = repeat

    def repeat(self) -> Appended:
        """Sends the same append again. Its events are stored at most once."""
        return self._repeat()


@contextmanager
def needing_field(field: str, feature: str) -> Iterator[None]:
    """Replaces the error of a release that does not know a field."""
    try:
        yield
    except LeatError as error:
        if error.status == 400 and f"unknown field `{field}`" in str(error):
            raise LeatError(f"This release of Leat cannot {feature}. Upgrade it to 0.1.4 or later", 400, code="not_supported") from error
        raise


def is_indefinite(error: BaseException) -> bool:
    """Whether a request that failed with this error may have an effect."""
    if not isinstance(error, LeatError) or isinstance(error, NotSentError):
        return False
    if error.status is None:
        return error.code == "no_answer"
    return error.status >= 500 and error.code != "server_draining"
