"""Finds the defaults that a class computes, such as the time."""

from collections.abc import Callable, Collection, Hashable, Iterator, Mapping
from contextlib import suppress
from dataclasses import MISSING, fields, is_dataclass
from datetime import date, time
from functools import cache, partial
from typing import Any, NamedTuple

from .pydantic_json import is_pydantic


class Completed(dict[str, Any]):
    """The JSON of a new event with its computed defaults. `given` lacks them."""

    def __init__(self, data: Mapping[str, Any], given: Mapping[str, Any]) -> None:
        super().__init__(data)
        self.given = given


class Field(NamedTuple):
    name: str
    key: str
    """Its name in JSON."""
    default: object
    has_factory: bool

    def is_absent(self, keys: Collection[str]) -> bool:
        return self.name not in keys and self.key not in keys

    def is_computed(self, value: object) -> bool:
        if self.has_factory:
            return not isinstance(value, Collection) or len(value) > 0
        # A validator or `__post_init__` can replace a default, and `datetime.now()` differs in each process.
        return self.default is not MISSING and (value != self.default or isinstance(value, date))


def with_computed(value: Any, given: Any, dump: Callable[[], Any]) -> Any:
    """Adds the computed fields of a value to the JSON from which it was made. `dump` returns JSON that has them."""
    if not isinstance(given, list | dict):
        return given
    whole = cache(dump)

    def part(key: str | int) -> Any:
        return whole()[key]

    if isinstance(given, list):
        if not isinstance(value, list | tuple) or len(given) != len(value):
            return given
        return [with_computed(value[index], one, partial(part, index)) for index, one in enumerate(given)]
    if isinstance(value, Mapping):
        return {key: with_computed(value.get(key), one, partial(part, key)) for key, one in given.items()}
    result = dict(given)
    for field in fields_of(type(value)):
        member = getattr(value, field.name)
        if field.key in given:
            result[field.key] = with_computed(member, given[field.key], partial(part, field.key))
        elif field.is_absent(given) and field.is_computed(member):
            # A serializer or another release can give the JSON another shape.
            with suppress(LookupError, TypeError):
                result[field.key] = part(field.key)
    return result


def form_of(data: Any) -> Hashable:
    """A value that is equal for JSON in which the same fields are missing or null, at any depth."""
    if isinstance(data, dict):
        return tuple([(key, form_of(value)) for key, value in data.items()])
    if isinstance(data, list):
        return frozenset(map(form_of, data))
    return data is None


def lacks_computed_scalar(instance: Any, keys: Collection[str]) -> bool:
    """A text, number or date needs a factory only if it can vary. Two calls would not show that for `date.today`."""
    absent = (field for field in fields_of(type(instance)) if field.has_factory and field.is_absent(keys))
    values = (getattr(instance, field.name, None) for field in absent)
    return any(isinstance(value, str | int | float | date | time) and value for value in values)


def fields_of(kind: Any) -> Iterator[Field]:
    if is_pydantic(kind):
        for name, info in (getattr(kind, "model_fields", None) or getattr(kind, "__pydantic_fields__", {})).items():
            default = MISSING if info.is_required() else info.default
            yield Field(name, info.serialization_alias or name, default, info.default_factory is not None)
    elif is_dataclass(kind):
        for field in fields(kind):
            yield Field(field.name, field.name, field.default, field.default_factory is not MISSING)
