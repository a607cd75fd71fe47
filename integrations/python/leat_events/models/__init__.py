"""Folds events into states, and caches and saves those."""
