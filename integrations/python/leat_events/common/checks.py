"""Checks of the plain arguments of public functions."""

import math
from collections.abc import Sequence
from datetime import timedelta
from types import AsyncGeneratorType, GeneratorType


def is_lazy(value: object) -> bool:
    """Whether a value is an iterator whose code has not run. That excludes a cursor, whose statement has run."""
    return isinstance(value, GeneratorType | AsyncGeneratorType | map | filter) or type(value).__module__ == "itertools"


def check_names(names: Sequence[str], what: str) -> Sequence[str]:
    """A single string would count as a list of its characters."""
    if not isinstance(names, list | tuple) or not all(isinstance(name, str) for name in names):
        raise TypeError(f"{what} must be a list of strings, but are {names!r}")
    return names


def check_whole_number(number: int, what: str) -> int:
    if type(number) is not int or number < 0:
        raise ValueError(f"{what} must be an int of at least 0, but is {number!r}")
    return number


def milliseconds(duration: timedelta | float, what: str) -> int:
    """Takes a `timedelta` or a number of seconds."""
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise TypeError(f"{what} must be a timedelta or a number of seconds, but is {duration!r}")
    if not 0 <= seconds < math.inf:
        raise ValueError(f"{what} must be finite and not negative, but is {duration!r}")
    return round(seconds * 1_000)


def check_choice(value: str, choices: Sequence[str], what: str) -> str:
    if value not in choices:
        raise ValueError(f"{what} must be {' or '.join(map(repr, choices))}, but is {value!r}")
    return value
