"""The tests of the shop, which `python -m unittest` runs."""
