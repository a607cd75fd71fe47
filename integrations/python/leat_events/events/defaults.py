"""Finds the defaults that a class computes, such as the time."""

from collections.abc import Callable, Collection, Hashable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import MISSING, fields, is_dataclass
from datetime import date, time
from functools import cache, lru_cache, partial, reduce
from operator import getitem
from typing import Any, NamedTuple

from .clock_use import may_read_clock, reads_clock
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
    factory: object
    """The function that computes its default, or `None`."""
    aliases: Collection[Sequence[str | int]] = ()
    """Further paths at which Pydantic looks for it."""

    def is_absent(self, keys: Collection[str]) -> bool:
        return self.name not in keys and self.key not in keys

    def is_computed(self, value: object) -> bool:
        if self.factory:
            return not isinstance(value, Collection) or len(value) > 0
        # A validator or `__post_init__` can replace a default, and `datetime.now()` differs in each process.
        return self.default is not MISSING and (value != self.default or isinstance(value, date))


class Filled(NamedTuple):
    """A field that the JSON lacks, and to which its class has given a value."""

    path: str
    value: object
    owner: type
    default: object
    factory: object
    """The function that has computed the value, or `None`."""

    def depends_on_clock(self) -> bool:
        """This is known only of a factory. A hook can read the clock for a check, and compute the field without it."""
        return bool(self.factory) and reads_clock(self.factory)

    def may_vary(self) -> bool:
        """Whether a later read could get another value, which two loads need not show."""
        if not self.factory:
            return has_hook_with_clock(self.owner) and bool(self.value != self.default)
        if isinstance(self.value, Collection) and len(self.value) == 0:
            return False
        # A text, number or date needs a factory only if it can vary.
        is_scalar = bool(isinstance(self.value, str | int | float | date | time) and self.value)
        return is_scalar or has_hook_with_clock(self.owner) or may_read_clock(self.factory)


def clock_path(instance: Any, data: Any) -> str | None:
    """Names the first field that the JSON lacks, and whose factory reads the clock."""
    return next((filled.path for filled in filled_fields(instance, data) if filled.depends_on_clock()), None)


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


def filled_fields(value: Any, data: Any, path: str = "data") -> Iterator[Filled]:
    """Compares a value with the JSON from which it was made, at any depth."""
    if isinstance(value, list | tuple) and isinstance(data, list):
        for element, given in zip(value, data, strict=False):
            yield from filled_fields(element, given, f"{path}[…]")
    elif isinstance(value, Mapping) and isinstance(data, dict):
        for key, given in data.items():
            yield from filled_fields(value.get(key), given, f"{path}[…]")
    elif getattr(type(value), "__pydantic_root_model__", False):
        yield from filled_fields(value.root, data, path)
    elif data is None or isinstance(data, dict):
        yield from filled_members(value, data or {}, path)


def filled_members(instance: Any, data: dict[str, Any], path: str) -> Iterator[Filled]:
    for field in fields_of(type(instance)):
        member = getattr(instance, field.name, None)
        found = (at_path(data, keys) for keys in (*field.aliases, [field.key], [field.name]))
        given = next((one for one in found if one is not None), None)
        # A validator can have supplied the field.
        is_defaulted = field.is_absent(data) and field.name not in getattr(instance, "model_fields_set", ())
        if given is None and member is not None:
            factory = field.factory if is_defaulted else None
            yield Filled(f"{path}.{field.name}", member, type(instance), field.default, factory)
        if given is not None or (is_defaulted and field.factory):
            yield from filled_fields(member, given, f"{path}.{field.name}")


def at_path(data: Any, keys: Sequence[str | int]) -> Any:
    with suppress(LookupError, TypeError):
        return reduce(getitem, keys, data)
    return None


@lru_cache
def has_hook_with_clock(kind: type) -> bool:
    """Hooks are the methods that can change the fields of a new instance."""
    decorators = getattr(kind, "__pydantic_decorators__", None)
    validators = [*decorators.model_validators.values(), *decorators.field_validators.values()] if decorators else []
    methods = [getattr(kind, name, None) for name in ("__post_init__", "model_post_init")]
    return may_read_clock(*methods, *(validator.func for validator in validators))


def aliases_of(info: Any) -> list[Sequence[str | int]]:
    """The alias of a Pydantic field is a name, a path, or a choice of those."""
    choices = getattr(info.validation_alias, "choices", [info.validation_alias])
    return [[choice] if isinstance(choice, str) else choice.path for choice in choices if choice]


def fields_of(kind: Any) -> Iterator[Field]:
    if is_pydantic(kind):
        for name, info in (getattr(kind, "model_fields", None) or getattr(kind, "__pydantic_fields__", {})).items():
            default = MISSING if info.is_required() else info.default
            yield Field(name, info.serialization_alias or name, default, info.default_factory, aliases_of(info))
    elif is_dataclass(kind):
        for field in fields(kind):
            factory = None if field.default_factory is MISSING else field.default_factory
            yield Field(field.name, field.name, field.default, factory)
