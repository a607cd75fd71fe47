"""Turns the data of events into plain JSON and back, as the annotations of their classes say.

Programs in other languages read events, so unlike a state, their JSON has no marks for types.
"""

import json
import math
import sys
from collections import abc
from collections.abc import Callable
from dataclasses import MISSING, fields, is_dataclass
from datetime import date, datetime, time
from enum import Enum
from operator import eq, methodcaller, ne
from types import NoneType, UnionType
from typing import Any, Literal, Protocol, Union, get_args, get_origin, get_type_hints

from .pydantic_json import is_pydantic, reasons_of, settled

# For each annotation of a collection, the class that comes back.
COLLECTIONS: dict[Any, type] = {list: list, abc.Sequence: list, set: set, frozenset: frozenset, tuple: tuple}


class Conversion(Protocol):
    """`dump` and `load` raise `ValueError` for a value that does not fit, which `path` names."""

    def dump(self, value: Any, path: str) -> Any: ...

    def load(self, value: Any, path: str) -> Any: ...


def conversion_of(kind: type) -> Conversion:
    """Raises `TypeError` for a class that has no conversion, or whose fields lack one."""
    if not isinstance(kind, type) or not (is_pydantic(kind) or is_dataclass(kind)):
        raise TypeError(f"The class of an event must be a dataclass or a Pydantic model, but is {kind!r}")
    return conversion_for(kind, {})


def conversion_for(hint: Any, known: dict[type, Conversion]) -> Conversion:
    """`known` has the dataclasses that were met, because one can contain itself."""
    origin = get_origin(hint) or hint
    arguments = get_args(hint)
    if hint in (Any, object):
        return AnyJson()
    if hasattr(hint, "__supertype__"):
        return conversion_for(hint.__supertype__, known)
    if type(hint).__name__ == "TypeAliasType":
        return conversion_for(hint.__value__, known)
    if origin is Literal:
        return Choice({argument: argument for argument in arguments})
    if origin in (Union, UnionType):
        return OneOf([conversion_for(argument, known) for argument in arguments])
    if origin is tuple and arguments and arguments[-1] is not ...:
        return Row([conversion_for(argument, known) for argument in arguments])
    if origin in COLLECTIONS:
        return Collection(COLLECTIONS[origin], conversion_for(arguments[0] if arguments else Any, known))
    if origin in (dict, abc.Mapping) and (not arguments or arguments[0] is str):
        return Dictionary(conversion_for(arguments[1] if arguments else Any, known))
    return conversion_for_class(hint, known)


def conversion_for_class(kind: Any, known: dict[type, Conversion]) -> Conversion:
    if kind in (NoneType, bool, int, float, str):
        return Scalar(kind)
    # A test that freezes the clock replaces these classes by subclasses.
    if isinstance(kind, type) and issubclass(kind, (date, time)):
        return Text(kind, methodcaller("isoformat"), kind.fromisoformat)
    # Naming these classes would import their modules, which is slow.
    if kind in (imported("uuid", "UUID"), imported("decimal", "Decimal")):
        return Text(kind, str, kind)
    if isinstance(kind, type) and issubclass(kind, Enum):
        return Choice({member: member.value for member in kind})
    if is_pydantic(kind):
        return Pydantic(kind)
    if isinstance(kind, type) and is_dataclass(kind):
        return known.get(kind) or Dataclass(kind, known)
    raise TypeError(f"A dataclass of an event cannot have a field of the type {kind!r}. Use a Pydantic model for it")


def imported(module: str, name: str) -> Any:
    return getattr(sys.modules.get(module), name, MISSING)


def changed_path(before: Any, after: Any, path: str, is_equal: Callable[[Any, Any], object] = eq) -> str | None:
    """Names the first part that differs. It needs no `__eq__`, and takes a list and a tuple for the same `Sequence`."""
    if isinstance(before, datetime) and isinstance(after, datetime):
        # In the hour that a time zone has twice, Python takes no time for equal to one with a fixed offset.
        return None if before.isoformat() == after.isoformat() or before == after else path
    parts_before = parts_of(before)
    parts_after = parts_of(after)
    if parts_before is None or parts_after is None:
        return None if is_equal(before, after) else path
    if shape_of(before) is not shape_of(after) or parts_before.keys() != parts_after.keys():
        return path
    is_collection = shape_of(before) in (list, dict)
    for name, part in parts_before.items():
        inner = f"{path}[…]" if is_collection else f"{path}.{name}"
        if changed := changed_path(part, parts_after[name], inner, is_equal):
            return changed
    return None


def may_be_equal(one: Any, other: Any) -> bool:
    """NaN, and an object of a class without `__eq__`, differ even from their own copy."""
    has_own_equality = any("__eq__" in vars(base) for base in type(one).__mro__[:-1])
    if type(one) is type(other) and not has_own_equality and not isinstance(one, Enum):
        return True
    return bool(one == other or (ne(one, one) and ne(other, other)))


def shape_of(value: Any) -> type:
    if isinstance(value, list | tuple):
        return list
    return dict if isinstance(value, abc.Mapping) else type(value)


def parts_of(value: Any) -> abc.Mapping[Any, Any] | None:
    """The private attributes of a Pydantic model are no parts of its data."""
    if isinstance(value, list | tuple):
        return dict(enumerate(value))
    if isinstance(value, abc.Mapping):
        return value
    if is_dataclass(type(value)):
        return {field.name: getattr(value, field.name) for field in fields(value)}
    if is_pydantic(type(value)):
        declared = {name: getattr(value, name) for name in type(value).model_fields}
        return declared | (value.model_extra or {})
    return None


def misfit(value: Any, path: str, wanted: str) -> ValueError:
    """The value can be personal data, which must not get into logs."""
    return ValueError(f"{path} must be {wanted}, but has the type {type(value).__name__}")


def refused(path: str, kind: type, error: Exception) -> ValueError:
    """The message of the user's own check can quote the value."""
    return ValueError(f"{path} is refused by {kind.__name__} with a {type(error).__name__}")


def is_instance(value: Any, kind: type) -> bool:
    """Libraries return subclasses, which fit if they come back equal. A bool is no int, and a datetime no date."""
    if isinstance(value, bool):
        return kind is bool
    return isinstance(value, kind) and isinstance(value, datetime) == issubclass(kind, datetime)


class Scalar:
    def __init__(self, kind: type) -> None:
        self._kind = kind

    def dump(self, value: Any, path: str) -> Any:
        # Other languages write the number 1.0 as 1.
        is_number = self._kind is float and is_instance(value, int)
        if not is_instance(value, self._kind) and not is_number:
            raise misfit(value, path, "None" if self._kind is NoneType else f"of the type {self._kind.__name__}")
        if isinstance(value, float) and not math.isfinite(value):
            raise ValueError(f"{path} must be finite, but is {value}")
        return value

    load = dump


class AnyJson:
    def dump(self, value: Any, path: str) -> Any:
        try:
            return json.loads(json.dumps(value, allow_nan=False))
        except TypeError as error:
            raise ValueError(f"{path} is no JSON: {error}") from error

    def load(self, value: Any, path: str) -> Any:
        return value


class Text:
    def __init__(self, kind: type, write: Callable[[Any], str], parse: Callable[[str], Any]) -> None:
        self._kind = kind
        self._write = write
        self._parse = parse

    def dump(self, value: Any, path: str) -> Any:
        if not is_instance(value, self._kind):
            raise misfit(value, path, f"a {self._kind.__name__}")
        return self._write(value)

    def load(self, value: Any, path: str) -> Any:
        if not isinstance(value, str):
            raise misfit(value, path, f"the text of a {self._kind.__name__}")
        try:
            return self._parse(value)
        except (ValueError, ArithmeticError):
            raise ValueError(f"{path} is not the text of a {self._kind.__name__}") from None


class Choice:
    def __init__(self, values: dict[Any, Any]) -> None:
        """`values` has the JSON of each choice."""
        self._values = {choice: value.value if isinstance(value, Enum) else value for choice, value in values.items()}

    def dump(self, value: Any, path: str) -> Any:
        for choice, dumped in self._values.items():
            if type(choice) is type(value) and choice == value:
                return dumped
        raise ValueError(f"{path} must be one of {list(self._values)}")

    def load(self, value: Any, path: str) -> Any:
        for choice, dumped in self._values.items():
            if type(dumped) is type(value) and dumped == value:
                return choice
        raise ValueError(f"{path} must be one of {list(self._values.values())}")


class OneOf:
    """Takes the first member of a union that fits."""

    def __init__(self, members: list[Conversion]) -> None:
        self._members = members

    def dump(self, value: Any, path: str) -> Any:
        return first_result([member.dump for member in self._members], value, path)

    def load(self, value: Any, path: str) -> Any:
        return first_result([member.load for member in self._members], value, path)


def first_result(functions: list[Callable[[Any, str], Any]], value: Any, path: str) -> Any:
    reasons = []
    for function in functions:
        try:
            return function(value, path)
        except ValueError as error:
            reasons.append(str(error))
    raise ValueError("; or ".join(reasons))


class Collection:
    def __init__(self, kind: type, element: Conversion) -> None:
        self._kind = kind
        self._element = element

    def dump(self, value: Any, path: str) -> Any:
        if not isinstance(value, list | tuple | set | frozenset):
            raise misfit(value, path, f"a {self._kind.__name__}")
        dumped = [self._element.dump(element, f"{path}[…]") for element in value]
        # The order of a set differs between processes, and the repeat of a command must have the same data.
        return sorted(dumped, key=json.dumps) if isinstance(value, set | frozenset) else dumped

    def load(self, value: Any, path: str) -> Any:
        if not isinstance(value, list):
            raise misfit(value, path, "a list")
        return self._kind(self._element.load(element, f"{path}[…]") for element in value)


class Row:
    """A tuple with a type for each element."""

    def __init__(self, elements: list[Conversion]) -> None:
        self._elements = elements

    def dump(self, value: Any, path: str) -> Any:
        return [conversion.dump(element, f"{path}[…]") for conversion, element in self._pairs(value, path)]

    def load(self, value: Any, path: str) -> Any:
        return tuple(conversion.load(element, f"{path}[…]") for conversion, element in self._pairs(value, path))

    def _pairs(self, value: Any, path: str) -> list[tuple[Conversion, Any]]:
        if not isinstance(value, list | tuple) or len(value) != len(self._elements):
            raise ValueError(f"{path} must have {len(self._elements)} elements")
        return list(zip(self._elements, value, strict=True))


class Dictionary:
    def __init__(self, element: Conversion) -> None:
        self._element = element

    def dump(self, value: Any, path: str) -> Any:
        return {key: self._element.dump(element, f"{path}[…]") for key, element in checked_dict(value, path).items()}

    def load(self, value: Any, path: str) -> Any:
        return {key: self._element.load(element, f"{path}[…]") for key, element in checked_dict(value, path).items()}


def checked_dict(value: Any, path: str) -> abc.Mapping[str, Any]:
    if not isinstance(value, abc.Mapping) or not all(isinstance(key, str) for key in value):
        raise misfit(value, path, "a dict whose keys are strings")
    return value


class Dataclass:
    """Ignores fields that the class lacks, and takes its defaults for those that the JSON lacks."""

    def __init__(self, kind: type, known: dict[type, Conversion]) -> None:
        known[kind] = self
        self._kind = kind
        # The module lacks the names of classes in functions and other classes. Another module can have the same names.
        names = {met.__name__: met for met in known if met.__module__ == kind.__module__}
        nested = {name: member for name, member in vars(kind).items() if isinstance(member, type)}
        try:
            hints = get_type_hints(kind, localns=names | nested)
        except NameError as error:
            raise TypeError(f"The annotations of {kind.__name__} must be known in its module: {error}") from error
        given = [field for field in fields(kind) if field.init]
        self._fields = {field.name: conversion_for(hints[field.name], known) for field in given}
        self._required = {field.name for field in given if field.default is field.default_factory is MISSING}

    def dump(self, value: Any, path: str) -> Any:
        if type(value) is not self._kind:
            raise misfit(value, path, f"a {self._kind.__name__}")
        return {name: field.dump(getattr(value, name), f"{path}.{name}") for name, field in self._fields.items()}

    def load(self, value: Any, path: str) -> Any:
        if missing := self._required - checked_dict(value, path).keys():
            raise ValueError(f"{path} lacks {', '.join(sorted(missing))}")
        present = [(name, field) for name, field in self._fields.items() if name in value]
        arguments = {name: field.load(value[name], f"{path}.{name}") for name, field in present}
        try:
            return self._kind(**arguments)
        except Exception as error:
            raise refused(path, self._kind, error) from error


class Pydantic:
    """A model or dataclass of Pydantic 2, which has its own rules."""

    def __init__(self, kind: type) -> None:
        from pydantic import TypeAdapter

        self._kind = kind
        self._adapter: TypeAdapter[Any] = TypeAdapter(kind)

    def dump(self, value: Any, path: str) -> Any:
        if type(value) is not self._kind:
            raise misfit(value, path, f"a {self._kind.__name__}")
        return settled(value, self._adapter.dump_python(value, mode="json", by_alias=True, round_trip=True))

    def load(self, value: Any, path: str) -> Any:
        from pydantic import ValidationError

        try:
            # A strict model takes a time as text only from JSON.
            return self._adapter.validate_json(json.dumps(value))
        except ValidationError as error:
            raise ValueError(reasons_of(error.errors(), path)) from None
        except Exception as error:
            raise refused(path, self._kind, error) from error
