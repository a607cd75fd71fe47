"""Subscribes, and runs reactions to the events that Leat delivers.

Programs and pickles of earlier releases find the names below under this path.
"""

from .reactor import BadEventError, HandlerOptions, Reaction, ReactionContext, Reactions, UnavailableError

__all__ = ["BadEventError", "HandlerOptions", "Reaction", "ReactionContext", "Reactions", "UnavailableError"]
