"""A client for the events of Leat that needs only the standard library."""

from .errors import LeatError, UnknownOutcomeError
from .events import (
    Appended,
    Batch,
    Condition,
    Cursor,
    Event,
    Query,
    QueryItem,
    StoredEvent,
)
from .models import Model, capacity
from .stream import EventStream

__all__ = [
    "Appended",
    "Batch",
    "Condition",
    "Cursor",
    "Event",
    "EventStream",
    "LeatError",
    "Model",
    "Query",
    "QueryItem",
    "StoredEvent",
    "UnknownOutcomeError",
    "capacity",
]
