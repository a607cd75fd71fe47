"""Benchmarks of Leat on a simulated Lambda: its start, latency and price."""
