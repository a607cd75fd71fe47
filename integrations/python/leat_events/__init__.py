"""A client for the events of Leat, with and without asyncio."""

from .async_stream import AsyncEventStream
from .common.types import (
    Appended,
    AppendedBatch,
    Batch,
    Condition,
    Cursor,
    Decided,
    Erasure,
    Event,
    Link,
    Query,
    QueryItem,
    StoredEvent,
    TypedQuery,
)
from .errors import ErrorCode, LeatError, UnknownOutcomeError, unknown_outcome
from .events.define import DeclaredQuery, EventTypes, event_type
from .memory import MemoryStore
from .models.model import Model, capacity
from .reactions.answers import BadEventError, UnavailableError
from .reactions.deliveries import Delivery, Gap
from .reactions.reactor import ReactionContext, Reactions
from .stream import EventStream

__all__ = [
    "Appended",
    "AppendedBatch",
    "AsyncEventStream",
    "BadEventError",
    "Batch",
    "Condition",
    "Cursor",
    "Decided",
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
