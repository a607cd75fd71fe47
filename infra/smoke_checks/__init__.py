"""The parts of `infra/smoke`. They need only the standard library of Python 3.9."""
