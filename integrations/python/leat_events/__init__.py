"""A client for the events of Leat. It needs only the standard library, except for the signatures of webhooks."""

from .deliveries import Delivery, Gap
from .errors import LeatError, UnknownOutcomeError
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
)
from .memory import MemoryStore
from .models import Model, capacity
from .stream import EventStream

__all__ = [
    "Appended",
    "Batch",
    "Condition",
    "Cursor",
    "Delivery",
    "Erasure",
    "Event",
    "EventStream",
    "Gap",
    "LeatError",
    "Link",
    "MemoryStore",
    "Model",
    "Query",
    "QueryItem",
    "StoredEvent",
    "UnknownOutcomeError",
    "capacity",
]
