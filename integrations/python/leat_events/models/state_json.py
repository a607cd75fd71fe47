"""Turns states into JSON and back without changing a type."""

import json
import math
from collections import deque
from collections.abc import Hashable, Iterable, Mapping
from contextlib import suppress
from dataclasses import fields, is_dataclass
from enum import Enum
from functools import lru_cache
from types import NoneType
from typing import Any, cast, get_args, get_origin, get_type_hints

from ..events.conversion import changed_path
from ..events.pydantic_json import is_pydantic
from .state_values import decode_value, encode_value

SCALARS = (NoneType, bool, int, str)


class Codec:
    """What JSON lacks becomes an object whose only key begins with `$`, such as `{"$set": [1, 2]}`.

    The lists, sets, dicts and instances of a state are numbered as they begin. Where a state has one of them again,
    the JSON has its number, such as `{"$same": 3}`, because `apply` must see a change in both places.

    A saved state comes from the network, so it can name only the classes that the codec knows.
    """

    def __init__(self, classes: Iterable[type]) -> None:
        self.classes: dict[str, type] = {}
        for root in classes:
            self._learn(root)

    def encode(self, value: Any) -> Any:
        return Encoder(self.classes).encode(value, "state")

    def decode(self, value: Any) -> Any:
        return Decoder(self.classes).decode(value)

    def _learn(self, hint: Any) -> None:
        """Adds the supported classes in an annotation, and those in the annotations of their fields."""
        for argument in get_args(hint):
            self._learn(argument)
        kind = get_origin(hint) or hint
        if not is_supported(kind) or self.classes.get(kind.__name__) is kind:
            return
        if kind.__name__ in self.classes:
            raise TypeError(
                f"Two classes of a state have the name {kind.__name__}. Rename one, or give the model encode and decode"
            )
        self.classes[kind.__name__] = kind
        for annotation in annotations_of(kind):
            self._learn(annotation)


class Encoder:
    def __init__(self, classes: dict[str, type]) -> None:
        self._classes = classes
        self._numbers: dict[int, int] = {}

    def encode(self, value: Any, path: str) -> Any:
        """Compares types exactly, because a subclass such as `defaultdict` would come back as its base."""
        kind = type(value)
        if kind in SCALARS or (kind is float and math.isfinite(value)):
            return value
        if kind in (tuple, frozenset):
            return {f"${kind.__name__}": self._elements(value, path)}
        if kind not in (list, set, dict):
            if not is_supported(kind) and (marked := encode_value(value)):
                return marked
            self._check_class(value, path)
        if isinstance(value, Enum):
            return {"$class": [kind.__name__, self.encode(value.value, path)]}
        if (number := self._earlier_number(value)) is not None:
            return {"$same": number}
        if kind is list:
            return self._elements(value, path)
        if kind is set:
            return {"$set": self._elements(value, path)}
        return self._dict(value, path) if kind is dict else self._instance(value, path)

    def _earlier_number(self, value: Any) -> int | None:
        if id(value) in self._numbers:
            return self._numbers[id(value)]
        self._numbers[id(value)] = len(self._numbers)
        return None

    def _elements(self, elements: Iterable[Any], path: str) -> list[Any]:
        inner = f"{path}[…]"
        return [self.encode(element, inner) for element in elements]

    def _dict(self, value: dict[Any, Any], path: str) -> Any:
        if all(type(key) is str and not key.startswith("$") for key in value):
            return {key: self.encode(element, f"{path}[{key!r}]") for key, element in value.items()}
        return {"$dict": [self._elements(pair, path) for pair in value.items()]}

    def _instance(self, value: Any, path: str) -> Any:
        kind = type(value)
        if not is_dataclass(kind):
            return self._pydantic(value, path)
        names = [field.name for field in fields(value)]
        if others := getattr(value, "__dict__", {}).keys() - names:
            raise TypeError(f"{path} has the attributes {sorted(others)}, which are no fields of {kind.__name__}")
        content = {name: self.encode(getattr(value, name), f"{path}.{name}") for name in names}
        return {"$class": [kind.__name__, content]}

    def _pydantic(self, model: Any, path: str) -> Any:
        """It has the parts that Pydantic pickles, so that no validator runs a second time."""
        content = {name: self._field(model, name, f"{path}.{name}") for name in type(model).model_fields}
        others = [self.encode(part, path) for part in (model.__pydantic_extra__, model.__pydantic_private__)]
        return {"$pydantic": [type(model).__name__, content, sorted(model.model_fields_set), *others]}

    def _field(self, model: Any, name: str, path: str) -> Any:
        """A type that only Pydantic knows, such as a URL, gets the JSON that it has in an event."""
        value = getattr(model, name)
        kind: type = type(model)
        count = len(self._numbers)
        try:
            return self.encode(value, path)
        except TypeError:
            while len(self._numbers) > count:
                self._numbers.popitem()
            with suppress(Exception):
                adapter = adapter_of(kind, name)
                text = adapter.dump_json(value, by_alias=True, round_trip=True, warnings=False).decode()
                if changed_path(value, adapter.validate_json(text), path) is None:
                    return {"$json": text}
            raise

    def _check_class(self, value: Any, path: str) -> None:
        name = type(value).__name__
        if not is_supported(type(value)):
            remedy = "Use another type, or give the model encode and decode"
            # Any other value can be personal data.
            found = f"the float {value}" if isinstance(value, float) and not math.isfinite(value) else f"a {name}"
            raise TypeError(f"{path} is {found}. {remedy}")
        if self._classes.get(name) is not type(value):
            raise TypeError(f"{path} has the unknown class {name}. Give the model classes=[{name}]")


class InitialEncoder(Encoder):
    """Writes the same JSON in each process, and a copy for each place, because `[[]] * 3` is meant as three lists."""

    has_copied = False

    def _earlier_number(self, value: Any) -> None:
        is_frozen = is_supported(type(value)) and type(value).__hash__ is not None
        self.has_copied |= super()._earlier_number(value) is not None and not is_frozen

    def _elements(self, elements: Iterable[Any], path: str) -> list[Any]:
        encoded = super()._elements(elements, path)
        return sorted(encoded, key=json.dumps) if isinstance(elements, set | frozenset) else encoded


class Decoder:
    """It numbers each object before it fills it, because an object can contain itself."""

    def __init__(self, classes: dict[str, type]) -> None:
        self._classes = classes
        self._objects: list[Any] = []

    def decode(self, value: Any) -> Any:
        if isinstance(value, list):
            elements = self._numbered([])
            elements.extend(map(self.decode, value))
            return elements
        if not isinstance(value, dict):
            return value
        marker = next(iter(value), "")
        if marker.startswith("$"):
            return self._marked(marker, value[marker])
        entries = self._numbered({})
        entries.update((key, self.decode(element)) for key, element in value.items())
        return entries

    def _marked(self, marker: str, content: Any) -> Any:
        match marker:
            case "$same":
                return self._objects[content]
            case "$class":
                return self._instance(*content)
            case "$pydantic":
                return self._pydantic(*content)
            case "$tuple":
                return tuple(map(self.decode, content))
            case "$frozenset":
                return frozenset(map(self.decode, content))
            case "$set":
                elements = self._numbered(set())
                elements.update(map(self.decode, content))
                return elements
            case "$dict":
                entries = self._numbered({})
                entries.update((self.decode(key), self.decode(element)) for key, element in content)
                return entries
        return decode_value(marker, content)

    def _instance(self, name: str, content: Any) -> Any:
        kind = self._classes[name]
        if not is_dataclass(kind):
            return kind(self.decode(content))
        if content.keys() != {field.name for field in fields(kind)}:
            raise ValueError(f"{name} has other fields than {sorted(content)}")
        # `__post_init__` has run before the state was encoded, and could change it a second time.
        instance = self._numbered(object.__new__(kind))
        for key, element in content.items():
            object.__setattr__(instance, key, self.decode(element))
        return instance

    def _pydantic(self, name: str, content: dict[str, Any], given: list[str], extra: Any, private: Any) -> Any:
        kind: Any = self._classes[name]
        if content.keys() != kind.model_fields.keys():
            raise ValueError(f"{name} has other fields than {sorted(content)}")
        model = self._numbered(object.__new__(kind))
        parts = {
            "__dict__": {field: self._field(kind, field, element) for field, element in content.items()},
            "__pydantic_fields_set__": set(given),
            "__pydantic_extra__": self.decode(extra),
            "__pydantic_private__": self.decode(private),
        }
        for attribute, part in parts.items():
            object.__setattr__(model, attribute, part)
        return model

    def _field(self, kind: type, name: str, element: Any) -> Any:
        if isinstance(element, dict) and "$json" in element:
            return adapter_of(kind, name).validate_json(element["$json"])
        return self.decode(element)

    def _numbered(self, value: Any) -> Any:
        self._objects.append(value)
        return value


def count_shared(state: Any) -> int:
    """The number of further places in which any state has an object that can change, as its lack of a hash shows."""
    seen: set[int] = set()
    count = 0
    values = [state]
    # The list grows during the loop, and keeps the values alive.
    for value in values:
        if type(value) in SCALARS or isinstance(value, Enum) or callable(value):
            continue
        if id(value) in seen:
            count += not isinstance(value, Hashable) or type(value).__eq__ is object.__eq__
            continue
        seen.add(id(value))
        if isinstance(value, Mapping):
            values += value.values()
        elif isinstance(value, list | tuple | set | frozenset | deque):
            values += value
        elif is_dataclass(value):
            values += [getattr(value, field.name) for field in fields(value)]
        else:
            values += getattr(value, "__dict__", {}).values()
    return count


def is_supported(kind: Any) -> bool:
    return isinstance(kind, type) and (is_dataclass(kind) or issubclass(kind, Enum) or is_pydantic(kind))


@lru_cache(maxsize=256)
def adapter_of(kind: Any, field: str) -> Any:
    from pydantic import TypeAdapter

    return TypeAdapter(kind.model_fields[field].rebuild_annotation())


@lru_cache(maxsize=256)
def annotations_of(kind: type) -> tuple[Any, ...]:
    if is_pydantic(kind) and not is_dataclass(kind):
        return tuple(field.annotation for field in cast(Any, kind).model_fields.values())
    # An annotation in a string can name a class that its module does not have. The user then lists that class.
    with suppress(NameError):
        return tuple(get_type_hints(kind).values())
    return ()
