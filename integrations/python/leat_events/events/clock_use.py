"""Finds out from the code of a function whether it reads the clock.

Two calls of `date.today` give the same day, and a library cannot shift the clock, which all threads share. So this
module looks for the functions that tell the time.
"""

import re
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dis import get_instructions
from functools import partial
from inspect import getattr_static, isroutine
from types import CodeType, FunctionType, ModuleType

# The methods of `datetime`, whose names other libraries have adopted.
CLOCK_NAMES = frozenset(["now", "today", "utcnow"])
CLOCK_FUNCTIONS = (time.time, time.time_ns, time.localtime, time.gmtime, time.strftime, time.ctime, time.asctime)
FUNCTIONS_MAX = 200
# The instructions that branch, drop a result, or assign to anything but a local variable.
BRANCH_OR_EFFECT = re.compile("JUMP|POP_TOP|STORE_(?!FAST)")


def reads_clock(function: object) -> bool:
    """Whether the function is a clock, or computes its result from one, also through other functions."""
    return any(map(is_clock, reachable_from([function], only_formulas=True)))


def may_read_clock(*functions: object) -> bool:
    """Also counts the mere name of a clock, whose object only a call would show, as after a local import."""
    return any(
        is_clock(one) or (isinstance(one, FunctionType) and not CLOCK_NAMES.isdisjoint(names_in(one.__code__)))
        for one in reachable_from(functions, only_formulas=False)
    )


def is_clock(function: object) -> bool:
    return any(function is clock for clock in CLOCK_FUNCTIONS) or getattr(function, "__name__", "") in CLOCK_NAMES


def is_formula(function: FunctionType) -> bool:
    """Any other function can use a clock for a check, a cache or a log, and return a constant."""
    return not any(BRANCH_OR_EFFECT.search(instruction.opname) for instruction in get_instructions(function))


def reachable_from(functions: Iterable[object], *, only_formulas: bool) -> Iterator[object]:
    pending, seen = list(functions), set[FunctionType]()
    while pending and len(seen) < FUNCTIONS_MAX:
        function = pending.pop(0)
        # A method wraps a function.
        function = getattr(function, "__func__", function)
        yield function
        if isinstance(function, partial):
            pending += filter(is_function, [function.func, *function.args])
        elif isinstance(function, FunctionType) and function not in seen:
            seen.add(function)
            if not only_formulas or is_formula(function):
                pending += filter(is_function, values_of(function, set(names_in(function.__code__))))


def is_function(value: object) -> bool:
    return isinstance(value, partial | classmethod) or isroutine(value)


def names_in(code: CodeType) -> Iterator[str]:
    """The global names and attributes that the code uses, also in its inner functions."""
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from names_in(constant)


def values_of(function: FunctionType, names: set[str]) -> Iterator[object]:
    """What a function refers to, and at any depth those members of modules and classes whose names it uses."""
    values = [function.__globals__[name] for name in names & function.__globals__.keys()]
    for cell in function.__closure__ or ():
        # A cell is empty until its variable is assigned.
        with suppress(ValueError):
            values.append(cell.cell_contents)
    seen = set[ModuleType | type]()
    while values:
        yield (value := values.pop())
        if isinstance(value, ModuleType | type) and value not in seen:
            seen.add(value)
            values += (getattr_static(value, name, None) for name in names)
