"""Declares, appends, reads and erases events."""
