"""Declares, appends, reads and erases events.

Programs and pickles of earlier releases find the names below under this path.
"""

from ..common.types import (
    START,
    AnyQuery,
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

__all__ = [
    "START",
    "AnyQuery",
    "Appended",
    "Batch",
    "Condition",
    "Cursor",
    "Erasure",
    "Event",
    "Link",
    "Query",
    "QueryItem",
    "StoredEvent",
    "TypedQuery",
]
