"""Turns states into JSON and back without changing a type."""

import math
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import fields, is_dataclass
from enum import Enum
from functools import lru_cache
from typing import Any, get_args, get_origin, get_type_hints

COLLECTIONS: dict[str, type] = {"$tuple": tuple, "$set": set, "$frozenset": frozenset}


class Codec:
    """What JSON lacks becomes an object whose only key begins with `$`, such as `{"$set": [1, 2]}`.

    A saved state comes from the network, so it can name only the classes that the codec knows.
    """

    def __init__(self, classes: Iterable[type]) -> None:
        self._classes: dict[str, type] = {}
        for root in classes:
            self._learn(root)

    def encode(self, value: Any, path: str = "state") -> Any:
        """Compares types exactly, because a subclass such as `defaultdict` would come back as its base."""
        kind = type(value)
        if value is None or kind in (bool, int, str) or (kind is float and math.isfinite(value)):
            return value
        if kind is list:
            return [self.encode(element, f"{path}[…]") for element in value]
        if kind in COLLECTIONS.values():
            return {f"${kind.__name__}": self.encode(list(value), path)}
        if kind is dict:
            if all(type(key) is str and not key.startswith("$") for key in value):
                return {key: self.encode(element, f"{path}[{key!r}]") for key, element in value.items()}
            return {"$dict": [self.encode(list(pair), path) for pair in value.items()]}
        if not is_supported(kind):
            raise TypeError(
                f"{path} is the {kind.__name__} {value!r:.80}. Use another type, or give the model encode and decode"
            )
        if self._classes.get(kind.__name__) is not kind:
            raise TypeError(f"{path} has the unknown class {kind.__name__}. Give the model classes=[{kind.__name__}]")
        if isinstance(value, Enum):
            return {"$class": [kind.__name__, self.encode(value.value, path)]}
        names = [field.name for field in fields(value)]
        if others := getattr(value, "__dict__", {}).keys() - names:
            raise TypeError(f"{path} has the attributes {sorted(others)}, which are no fields of {kind.__name__}")
        return {
            "$class": [kind.__name__, {name: self.encode(getattr(value, name), f"{path}.{name}") for name in names}]
        }

    def decode(self, value: Any) -> Any:
        if isinstance(value, list):
            return [self.decode(element) for element in value]
        if not isinstance(value, dict):
            return value
        marker = next(iter(value), "")
        if marker == "$class":
            return self._decode_instance(*value[marker])
        if marker == "$dict":
            return dict(self.decode(value[marker]))
        if marker.startswith("$"):
            return COLLECTIONS[marker](self.decode(value[marker]))
        return {key: self.decode(element) for key, element in value.items()}

    def _decode_instance(self, name: str, content: Any) -> Any:
        kind = self._classes[name]
        if not is_dataclass(kind):
            return kind(self.decode(content))
        if content.keys() != {field.name for field in fields(kind)}:
            raise ValueError(f"{name} has other fields than {sorted(content)}")
        # `__post_init__` has run before the state was encoded, and could change it a second time.
        instance: object = object.__new__(kind)
        for key, element in content.items():
            object.__setattr__(instance, key, self.decode(element))
        return instance

    def _learn(self, hint: Any) -> None:
        """Adds the dataclasses and enums in an annotation, and those in the annotations of their fields."""
        for argument in get_args(hint):
            self._learn(argument)
        kind = get_origin(hint) or hint
        if not is_supported(kind) or self._classes.get(kind.__name__) is kind:
            return
        if kind.__name__ in self._classes:
            raise TypeError(
                f"Two classes of a state have the name {kind.__name__}. Rename one, or give the model encode and decode"
            )
        self._classes[kind.__name__] = kind
        for annotation in annotations_of(kind):
            self._learn(annotation)


def is_supported(kind: Any) -> bool:
    return isinstance(kind, type) and (is_dataclass(kind) or issubclass(kind, Enum))


@lru_cache(maxsize=256)
def annotations_of(kind: type) -> tuple[Any, ...]:
    # An annotation in a string can name a class that its module does not have. The user then lists that class.
    with suppress(NameError):
        return tuple(get_type_hints(kind).values())
    return ()
