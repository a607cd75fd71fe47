"""Corrects the JSON and the errors of Pydantic for events. It does not import Pydantic."""

import json
from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import fields, is_dataclass
from typing import Any


def is_pydantic(kind: Any) -> bool:
    return isinstance(kind, type) and hasattr(kind, "__pydantic_validator__")


def settled(value: Any, dumped: Any) -> Any:
    """Sorts the sets in the JSON of a value, and leaves out each `None` that nobody has set.

    The order of a set differs between processes, so a repeat would have other data. A stored `None` would come back as
    set, so the body of a PATCH request would clear its other fields. Any other default is stored, because the event
    must keep its meaning when that default changes.
    """
    kind = type(value)
    if getattr(kind, "__pydantic_root_model__", False):
        return settled(value.root, dumped)
    if isinstance(dumped, dict) and (is_pydantic(kind) or is_dataclass(kind)):
        return settled_fields(value, dumped)
    # A serializer of the user can give the JSON another shape.
    if isinstance(dumped, dict) and isinstance(value, Mapping) and len(value) == len(dumped):
        return dict(zip(dumped, map(settled, value.values(), dumped.values()), strict=True))
    is_collection = isinstance(value, list | tuple | set | frozenset | deque)
    if isinstance(dumped, list) and is_collection and len(value) == len(dumped):
        elements = list(map(settled, value, dumped))
        return sorted(elements, key=json.dumps) if isinstance(value, set | frozenset) else elements
    return dumped


def settled_fields(instance: Any, dumped: dict[str, Any]) -> dict[str, Any]:
    kind = type(instance)
    infos = getattr(kind, "model_fields", None) or getattr(kind, "__pydantic_fields__", {})
    names = [field.name for field in fields(kind)] if is_dataclass(kind) else [*infos, *(instance.model_extra or ())]
    given = getattr(instance, "model_fields_set", names)
    result = dict(dumped)
    for name in names:
        info = infos.get(name)
        key = (info and info.serialization_alias) or name
        if key not in dumped:
            continue
        if info and info.default is None and name not in given and dumped[key] is None:
            del result[key]
        else:
            result[key] = settled(getattr(instance, name, None), dumped[key])
    return result


def reasons_of(errors: Iterable[Mapping[str, Any]], path: str) -> str:
    """A message that includes that of a validator or a parser can quote the value, so only its kind is named."""
    reasons = []
    for error in errors:
        may_quote = error.get("ctx", {}).keys() & {"error", "reason", "tag"}
        reasons.append(f"{'.'.join(map(str, [path, *error['loc']]))}: {error['type' if may_quote else 'msg']}")
    return "; ".join(reasons)
