"""A persistence module with a stream for each aggregate. See also `leat_eventsourcing.events`."""

from .erasure import ErasedDCBEvent, ErasedEvent
from .errors import ErasedEventError, LostEventError, UnknownOutcomeError
from .factory import Factory

__all__ = ["ErasedDCBEvent", "ErasedEvent", "ErasedEventError", "Factory", "LostEventError", "UnknownOutcomeError"]
