"""Folds events into states, and caches and saves those.

Programs and pickles of earlier releases find the names below under this path.
"""

from .model import Erased, From, Model, capacity

__all__ = ["Erased", "From", "Model", "capacity"]
