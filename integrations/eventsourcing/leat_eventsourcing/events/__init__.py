"""A persistence module that keeps all events of an application in one stream."""

from .factory import Factory

__all__ = ["Factory"]
