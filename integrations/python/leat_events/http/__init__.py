"""Sends requests to Leat."""
