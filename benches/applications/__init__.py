"""Benchmarks of what applications use: queries, feeds, subscriptions, timers, views and the example shops."""
