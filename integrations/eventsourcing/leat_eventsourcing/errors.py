"""The errors that the library does not define."""

from eventsourcing.persistence import DataError, OperationalError
from leat_events import errors
from leat_events.errors import is_indefinite

__all__ = ["ErasedEventError", "LostEventError", "NotSentError", "RequestError", "UnknownOutcomeError", "is_indefinite"]


class UnknownOutcomeError(OperationalError):
    """The events may or may not be stored, and may still be stored later."""


class ErasedEventError(DataError):
    """The content of an event was erased on request."""


class LostEventError(DataError):
    """A repair has put a placeholder in the place of a damaged event."""


class RequestError(errors.LeatError, OperationalError):
    """A request has failed. `status` is `None` if there was no answer."""


class NotSentError(errors.NotSentError, RequestError):
    """No connection could be opened."""
