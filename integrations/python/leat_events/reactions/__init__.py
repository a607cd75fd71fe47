"""Subscribes, and runs reactions to the events that Leat delivers.

Programs and pickles of earlier releases find the names below under this path.
"""

from .answers import BadEventError, UnavailableError
from .reactor import HandlerOptions, Reaction, ReactionContext, Reactions

__all__ = ["BadEventError", "HandlerOptions", "Reaction", "ReactionContext", "Reactions", "UnavailableError"]
