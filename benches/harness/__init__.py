"""What the benchmarks share: simulated AWS services, servers as processes, loads, tables and charts."""
