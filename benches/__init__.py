"""The benchmarks, which docs/design/benchmarks.md describes.

Run one as a module, from the root of the repository: `python3 -m benches.server.memory --help`.
"""
