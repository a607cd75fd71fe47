"""The public types, and tools that know nothing about Leat."""
