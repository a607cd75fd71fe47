"""A client for the events of Leat, with and without asyncio."""

from .async_stream import AsyncEventStream
from .deliveries import Delivery, Gap
from .errors import ErrorCode, LeatError, UnknownOutcomeError, unknown_outcome
from .event_types import DeclaredQuery, EventTypes, event_type
from .events import (
    Appended,
    Batch,
    Condition,
    Cursor,
    Erasure,
    Event,
    Link,
    Query,
    QueryItem,
    StoredEvent,
    TypedQuery,
)
from .memory import MemoryStore
from .models import Model, capacity
from .reactions import BadEventError, ReactionContext, Reactions, UnavailableError
from .stream import EventStream

__all__ = [
    "Appended",
    "AsyncEventStream",
    "BadEventError",
    "Batch",
    "Condition",
    "Cursor",
    "DeclaredQuery",
    "Delivery",
    "Erasure",
    "ErrorCode",
    "Event",
    "EventStream",
    "EventTypes",
    "Gap",
    "LeatError",
    "Link",
    "MemoryStore",
    "Model",
    "Query",
    "QueryItem",
    "ReactionContext",
    "Reactions",
    "StoredEvent",
    "TypedQuery",
    "UnavailableError",
    "UnknownOutcomeError",
    "capacity",
    "event_type",
    "unknown_outcome",
]
