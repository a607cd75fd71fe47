"""Tells the values of libraries from their tools, such as loggers and connections."""

import re
from collections.abc import Iterator, MappingView
from contextlib import suppress
from datetime import timedelta, tzinfo
from functools import cached_property, lru_cache
from typing import Any, Literal, NamedTuple

from .sources import distribution_of

# These modules describe code, or the process.
MODULES_OF_TOOLS = re.compile(
    r"(os|re|types|typing|typing_extensions|functools|dataclasses|enum|weakref|logging|opentelemetry|tqdm|attr"
    r"|annotationlib|annotated_types|pydantic\.(fields|_internal))\b"
)
# Loggers, tracers, spans and iterators have these.
METHODS_OF_TOOLS = frozenset(["debug", "unbind", "start_span", "set_attribute", "set_tag", "__next__"])
# By convention, a text in angle brackets only describes its object.
DESCRIPTION = re.compile(r"<.*>|0x[0-9a-f]{6}", re.DOTALL)


class Content(NamedTuple):
    parts: list[object]
    is_whole: bool = True


@lru_cache(maxsize=1_024)
def role_of(kind: type) -> Literal["tool", "value", "unknown"]:
    """A class of values compares its instances by their content."""
    if issubclass(kind, tzinfo | bytearray | memoryview | slice | MappingView):
        return "value"
    # A proxy or a mock claims another class.
    is_proxy = definer_of("__class__", kind) is not object
    is_of_tools = kind.__module__ == "builtins" or MODULES_OF_TOOLS.match(kind.__module__)
    if is_proxy or is_of_tools or any(callable(getattr(kind, name, None)) for name in METHODS_OF_TOOLS):
        return "tool"
    if definer_of("__eq__", kind) is not object:
        return "value"
    is_connection = hasattr(kind, "connect") or hasattr(kind, "close")
    return "tool" if is_connection else "unknown"


def definer_of(name: str, kind: type) -> type:
    return next(base for base in kind.__mro__ if name in vars(base))


def content_of(value: Any) -> Content:
    """What an object that is no tool shows of itself."""
    kind: Any = type(value)
    # If this fails, its text may still show its content.
    with suppress(Exception):
        if issubclass(kind, MappingView | memoryview):
            return Content([list(value)])
        if issubclass(kind, timedelta):
            # A copy of a subclass loses its months.
            return Content([repr(value), *pickled_parts(value)])
        if hasattr(kind, "__array__"):
            return Content([value.to_dict()] if hasattr(kind, "to_dict") else pickled_parts(value))
        # In a builder of SQL, `==` returns an expression.
        if role_of(kind) == "value" and isinstance(value == value, bool):  # noqa: PLR0124
            return Content(pickled_parts(value))
    text = str(value)
    if DESCRIPTION.search(text):
        return Content(settings_of(value), is_whole=False)
    return Content([text], is_whole=role_of(kind) != "value")


def settings_of(value: object) -> list[object]:
    """Those of an object such as a `Calendar`. Outside of the standard library, they can be the ids of a trace."""
    attributes = getattr(value, "__dict__", {})
    is_plain = all(isinstance(part, str | int | float | None) for part in attributes.values())
    return [attributes] if attributes and is_plain and distribution_of(type(value).__module__) == "python" else []


def pickled_parts(value: Any) -> list[object]:
    """What a copy would be made of. A text can round numbers, and leave elements out."""
    reduced = value.__reduce_ex__(4)
    if isinstance(reduced, str):
        return [reduced]
    return [list(part) if isinstance(part, Iterator) else without_caches(part, type(value)) for part in reduced[1:]]


def without_caches(state: object, kind: type) -> object:
    if type(state) is not dict:
        return state
    return {
        name: part
        for name, part in state.items()
        if name not in ("_hash", "_cache") and not isinstance(getattr(kind, str(name), None), cached_property)
    }
