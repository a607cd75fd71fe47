"""Benchmarks of the server and its tools: memory, competing writers, sweeps, backups, imports and power failures."""
