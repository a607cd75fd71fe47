"""The path under which earlier releases have the declarations of events."""

from .events.define import DeclaredQuery, EventTypes, event_type

__all__ = ["DeclaredQuery", "EventTypes", "event_type"]
