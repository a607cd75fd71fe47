"""The path under which earlier releases have the pool of connections."""

from leat_events.connections import IDLE_SECONDS_MAX, Connections

__all__ = ["IDLE_SECONDS_MAX", "Connections"]
