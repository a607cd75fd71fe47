"""The path from which `leat_eventsourcing` imports the pool of connections."""

from .http.connections import IDLE_SECONDS_MAX, Connections

__all__ = ["IDLE_SECONDS_MAX", "Connections"]
