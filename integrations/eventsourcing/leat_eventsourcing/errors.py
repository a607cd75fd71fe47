"""The errors that the library does not define."""

from typing import Any

from eventsourcing.persistence import DataError, OperationalError


class UnknownOutcomeError(OperationalError):
    """The events may or may not be stored, and may still be stored later."""


class ErasedEventError(DataError):
    """The content of an event was erased on request."""


class LostEventError(DataError):
    """A repair has put a placeholder in the place of a damaged event."""


class RequestError(OperationalError):
    """A request has failed. `status` is `None` if there was no answer."""

    def __init__(self, message: str, status: int | None = None, answer: dict[str, Any] | None = None) -> None:
        super().__init__(message)
        self.status = status
        self.answer = answer or {}
        self.code = self.answer.get("code")

    def is_temporary(self) -> bool:
        return self.status in (None, 408, 429, 500, 502, 503, 504) or self.code == "transaction_conflict"


class NotSentError(RequestError):
    """No connection could be opened."""


def is_indefinite(error: BaseException) -> bool:
    """Whether a request that failed with this error may have an effect."""
    if not isinstance(error, RequestError) or isinstance(error, NotSentError):
        return False
    return error.status is None or (error.status >= 500 and error.code != "server_draining")
