"""Subscribes, and runs reactions to the events that Leat delivers."""
