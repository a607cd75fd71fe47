"""Decides on the states of models, and appends on a condition."""
