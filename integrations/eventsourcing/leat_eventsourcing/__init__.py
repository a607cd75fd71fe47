"""A persistence module with a stream for each aggregate. See also `leat_eventsourcing.events`."""

from .erasure import ErasedEvent
from .errors import ErasedEventError, LostEventError, UnknownOutcomeError
from .factory import Factory

__all__ = ["ErasedEvent", "ErasedEventError", "Factory", "LostEventError", "UnknownOutcomeError"]
