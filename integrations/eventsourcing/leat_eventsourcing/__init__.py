"""A persistence module with a stream for each aggregate. See also `leat_eventsourcing.events`."""

from . import version_check  # noqa: F401 (it must run before `leat_events` is imported)
from .erasure import ErasedDCBEvent, ErasedEvent
from .errors import ErasedEventError, LostEventError, UnknownOutcomeError
from .factory import Factory

__all__ = ["ErasedDCBEvent", "ErasedEvent", "ErasedEventError", "Factory", "LostEventError", "UnknownOutcomeError"]
