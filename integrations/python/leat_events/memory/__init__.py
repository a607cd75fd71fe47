"""A store in memory for unit tests. It answers the requests that the client would send to Leat."""

from .store import MemorySender, MemoryStore

__all__ = ["MemorySender", "MemoryStore"]
