"""A client for the events of Leat, with and without asyncio."""

from .async_stream import AsyncEventStream
from .deliveries import Delivery, Gap
from .errors import LeatError, UnknownOutcomeError, unknown_outcome
from .event_types import EventTypes, event_type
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
from .stream import EventStream

__all__ = [
    "Appended",
    "AsyncEventStream",
    "Batch",
    "Condition",
    "Cursor",
    "Delivery",
    "Erasure",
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
    "StoredEvent",
    "TypedQuery",
    "UnknownOutcomeError",
    "capacity",
    "event_type",
    "unknown_outcome",
]
