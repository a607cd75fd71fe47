"""Finds out from the code of a function whether it reads the clock.

Two calls of `date.today` give the same day, and a library cannot shift the clock, which all threads share. So this
module looks for the functions that tell the time.
"""

import time
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from inspect import isroutine
from types import CodeType, FunctionType, ModuleType

# The methods of `datetime`, whose names other libraries have adopted.
CLOCK_NAMES = frozenset(["now", "today", "utcnow"])
CLOCK_FUNCTIONS = (time.time, time.time_ns, time.localtime, time.gmtime, time.strftime, time.ctime, time.asctime)
FUNCTIONS_MAX = 200


def reads_clock(*functions: object) -> bool:
    """Whether one of the functions names a clock, itself or through the functions that it refers to."""
    pending, seen = list(functions), set[FunctionType]()
    while pending and len(seen) < FUNCTIONS_MAX:
        function = pending.pop(0)
        # A method wraps a function.
        function = getattr(function, "__func__", function)
        if any(function is clock for clock in CLOCK_FUNCTIONS) or getattr(function, "__name__", "") in CLOCK_NAMES:
            return True
        if isinstance(function, partial):
            pending += filter(is_function, [function.func, *function.args])
        elif isinstance(function, FunctionType) and function not in seen:
            seen.add(function)
            names = set(names_in(function.__code__))
            if names & CLOCK_NAMES:
                return True
            pending += filter(is_function, values_of(function, names))
    return False


def is_function(value: object) -> bool:
    return isinstance(value, partial | classmethod) or isroutine(value)


def names_in(code: CodeType) -> Iterator[str]:
    """The global names and attributes that the code uses, also in its inner functions."""
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from names_in(constant)


def values_of(function: FunctionType, names: set[str]) -> Iterator[object]:
    """What a function refers to, and those members of modules and classes whose names it uses."""
    values = [function.__globals__[name] for name in names & function.__globals__.keys()]
    for cell in function.__closure__ or ():
        # A cell is empty until its variable is assigned.
        with suppress(ValueError):
            values.append(cell.cell_contents)
    for value in values:
        yield value
        if isinstance(value, ModuleType | type):
            yield from (vars(value)[name] for name in names & vars(value).keys())
