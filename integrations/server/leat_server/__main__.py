"""Runs Leat for `python -m leat_server`."""

from . import main

main()
