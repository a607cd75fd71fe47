"""Hashes the functions of a model, with the code and the values that they can reach by name.

A difference that does not matter only costs a fold. What the hash misses is left to the name of the model and to the
option `code_version`.
"""

import dis
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from enum import Enum
from functools import cached_property, lru_cache, partial, singledispatchmethod
from hashlib import blake2b
from types import CodeType, FunctionType, MappingProxyType, MethodType, ModuleType, SimpleNamespace
from typing import Any, NamedTuple

SCALARS = frozenset([type(None), type(...), bool, int, float, complex, str, bytes, range])
# The instances of the classes in these modules have all of their value in their `repr`.
MODULES_OF_VALUES = ("datetime", "decimal", "fractions", "re", "uuid", "zoneinfo")
# Python calls these methods although the code does not name them.
IMPLICIT_NAMES = ("__call__", "__init__", "__post_init__")
# With these, code can call a function whose name it computes, such as `f"on_{event.type}"`.
LOOKUPS = frozenset(["getattr", "methodcaller", "vars", "__dict__"])
FUNCTIONS = (FunctionType, classmethod, staticmethod)
CHANGING_METHODS = ("add", "append", "appendleft", "clear", "extend", "insert", "pop", "put", "setdefault", "update")
# Each call on a model pays for the values that it visits, and for the elements of a collection.
VALUES_MAX = 500
ELEMENTS_MAX = 1_000


class Change(NamedTuple):
    name: str
    """That of a variable or an attribute."""
    owner: str = ""
    """For an attribute of `self` or `cls`, the class of the method."""


class Code(NamedTuple):
    """What a function does, without its place in the source."""

    digest: str
    globals: list[str]
    attributes: frozenset[str]
    changed: frozenset[Change]
    """What it changes outside of the state, such as a counter. That is no input of a fold."""


def fingerprint(values: Iterable[object]) -> str:
    """The hash is the same in each process of one release of Python."""
    walk = Walk()
    for value in values:
        walk.visit(value)
    walk.visit_attributes()
    return digest_of(walk.parts)


def digest_of(parts: Iterable[str]) -> str:
    return blake2b("\n".join(parts).encode(errors="backslashreplace"), digest_size=12).hexdigest()


class Walk:
    def __init__(self) -> None:
        self.parts: list[str] = []
        # This also keeps the values alive, so that no other one gets their id.
        self._visited: dict[int, tuple[int, object]] = {}
        # The instances, classes and modules of the program, each with the names that were looked up in it.
        self._holders: list[tuple[object, set[str]]] = []
        self._attributes = set(IMPLICIT_NAMES)
        self._changed: set[Change] = set()
        self._package: str | None = None

    def visit(self, root: object) -> None:
        values = [root]
        # The list grows during the loop.
        for value in values:
            if is_plain(value):
                self.parts.append(text_of(value))
            elif id(value) in self._visited:
                self.parts.append(f"same as {self._visited[id(value)][0]}")
            elif len(self._visited) < VALUES_MAX:
                self._visited[id(value)] = len(self._visited), value
                self.parts.append(type(value).__qualname__)
                # A value that cannot be inspected must not stop a model.
                with suppress(Exception):
                    values += self._parts_of(value)

    def visit_attributes(self) -> None:
        """Visits the attributes that the code names. They can be methods, which name further ones."""
        size = None
        while size != (len(self._holders), len(self._attributes)):
            size = len(self._holders), len(self._attributes)
            for holder, done in self._holders:
                found = getattr(holder, "__dict__", None) or slots_of(holder)
                for name in sorted(self._inputs_among(holder, found) - done):
                    done.add(name)
                    self.parts.append(name)
                    self.visit(found[name])

    def _inputs_among(self, holder: object, found: dict[str, object]) -> set[str]:
        names = self._attributes & found.keys()
        if self._attributes & LOOKUPS:
            names |= {name for name, value in list(found.items()) if isinstance(value, FUNCTIONS)}
        kind = holder if isinstance(holder, type) else type(holder)
        owners = {"", *(base.__qualname__ for base in kind.__mro__)}
        return names - {change.name for change in self._changed if change.owner in owners}

    def _parts_of(self, value: Any) -> Iterable[object]:
        match value:
            case FunctionType() if self._is_own(value.__module__):
                return self._parts_of_function(value)
            case MethodType():
                return value.__func__, value.__self__
            case partial():
                return value.func, value.args, value.keywords
            case property():
                return (value.fget,)
            case cached_property():
                return (value.func,)
            case singledispatchmethod():
                return (value.dispatcher,)
            case staticmethod() | classmethod():
                return (value.__func__,)
            case dict() | MappingProxyType():
                return elements_of([part for pair in list(value.items())[:ELEMENTS_MAX] for part in pair])
            case list() | tuple():
                return elements_of(list(value[:ELEMENTS_MAX]))
            case set() | frozenset():
                # The order of a set differs between processes.
                return elements_of(sorted(value, key=repr)) if len(value) <= ELEMENTS_MAX else (len(value),)
            case ModuleType():
                return self._hold(value, value.__name__, ())
            case SimpleNamespace():
                self._holders.append((value, set()))
                return ()
            case type():
                return value.__qualname__, *self._hold(value, value.__module__, value.__bases__)
        if self._is_own(type(value).__module__):
            return self._hold(value, type(value).__module__, (type(value),))
        # Of a function of a library, only the name counts, and the functions of the program that it wraps.
        wrapped = getattr(value, "__dict__", {}) if callable(value) else {}
        name = getattr(value, "__qualname__", None) if callable(value) else None
        return name, wrapped.get("__wrapped__"), wrapped.get("registry")

    def _parts_of_function(self, function: FunctionType) -> Iterator[object]:
        code = describe(function.__code__)
        self._attributes |= code.attributes
        # What a constructor sets is the input of other methods.
        if function.__name__ not in IMPLICIT_NAMES[1:]:
            self._changed |= code.changed
        yield code.digest
        yield function.__defaults__
        yield function.__kwdefaults__
        # `singledispatch` keeps the functions for each type here.
        yield vars(function).get("registry")
        for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
            if Change(name) not in code.changed:
                yield content_of(cell)
        for name in code.globals:
            if Change(name) not in code.changed:
                yield function.__globals__.get(name)

    def _hold(self, holder: object, module: str, parts: tuple[object, ...]) -> tuple[object, ...]:
        if not self._is_own(module):
            return (module,)
        self._holders.append((holder, set()))
        return parts

    def _is_own(self, module: str | None) -> bool:
        """Whether a module belongs to the program, which is the first package that is met, and all but libraries."""
        package = (module or "").partition(".")[0]
        if package in sys.stdlib_module_names:
            return False
        self._package = self._package or package
        path = getattr(sys.modules.get(package), "__file__", None) or ""
        return package == self._package or not ("site-packages" in path or "dist-packages" in path)


def is_plain(value: object) -> bool:
    kind = type(value)
    return kind in SCALARS or kind.__module__ in MODULES_OF_VALUES or issubclass(kind, Enum)


def text_of(value: object) -> str:
    # Python refuses to write a very long number in decimal digits.
    return hex(value) if type(value) is int else repr(value)


def elements_of(elements: list[Any]) -> Iterable[object]:
    return (ascii(elements),) if SCALARS.issuperset(map(type, elements)) else (len(elements), *elements)


def slots_of(instance: object) -> dict[str, object]:
    return {name: getattr(instance, name, None) for name in getattr(type(instance), "__slots__", ())}


def content_of(cell: Any) -> object:
    try:
        return cell.cell_contents
    except ValueError:
        # The variable has no value yet.
        return None


@lru_cache(maxsize=1_024)
def describe(code: CodeType) -> Code:
    """It includes the functions and comprehensions within the code."""
    inner = [describe(constant) for constant in code.co_consts if isinstance(constant, CodeType)]
    constants = [constant for constant in code.co_consts if not isinstance(constant, CodeType)]
    arguments = code.co_argcount, code.co_kwonlyargcount
    own = fingerprint([code.co_code, code.co_exceptiontable, code.co_names, arguments, *constants])
    instructions = list(dis.get_instructions(code))
    names = {one.argval for one in instructions if one.opname == "LOAD_GLOBAL"}
    # A constructor also sets attributes that no fold reads, such as the time at which a service has started.
    read = {one.argval for one in instructions if one.opcode in dis.hasname and one.opname != "STORE_ATTR"}
    return Code(
        digest=digest_of([own, *(one.digest for one in inner)]),
        globals=sorted(names.union(*(one.globals for one in inner))),
        attributes=frozenset(read).union(*(one.attributes for one in inner)),
        changed=frozenset(changes_in(code, instructions)).union(*(one.changed for one in inner)),
    )


def changes_in(code: CodeType, instructions: list[dis.Instruction]) -> Iterator[Change]:
    """Finds `name = …`, `holder.name = …`, `name[key] = …` and calls such as `name.append(…)`.

    What begins with a local variable is left out, because `state.fee = fee` does not change the program's `fee`.
    """
    # All steps of an expression such as `self.counts[key]` begin at the same place in the source.
    last_loaded: dict[tuple[int | None, int | None], Change] = {}
    for instruction in instructions:
        operation, name = instruction.opname, instruction.argval
        source = instruction.positions or dis.Positions()
        place = source.lineno, source.col_offset
        loaded = last_loaded.get(place)
        is_changing_call = operation in ("LOAD_ATTR", "LOAD_METHOD") and name in CHANGING_METHODS
        if operation == "STORE_GLOBAL" or (operation == "STORE_DEREF" and name in code.co_freevars):
            yield Change(name)
        elif operation == "LOAD_GLOBAL" or (operation == "LOAD_DEREF" and name in code.co_freevars):
            last_loaded[place] = Change(name)
        elif operation.startswith(("LOAD_FAST", "LOAD_DEREF")) and name in ("self", "cls"):
            last_loaded[place] = Change(name, code.co_qualname.rpartition(".")[0])
        elif loaded and (is_changing_call or operation == "STORE_SUBSCR"):
            yield loaded
        elif loaded and operation == "STORE_ATTR":
            yield Change(name, loaded.owner)
        elif loaded and operation == "LOAD_ATTR":
            last_loaded[place] = Change(name, loaded.owner)
