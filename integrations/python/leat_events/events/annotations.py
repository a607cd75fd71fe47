"""Notices a function whose annotation promises it instances that it would not get."""

import inspect
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import is_dataclass
from types import SimpleNamespace, UnionType
from typing import Any, Union, get_args, get_origin, get_type_hints

from ..common.deferred import signature_of
from ..common.types import Event, StoredEvent
from .pydantic_json import is_pydantic
from .routes import Routes


def check_annotation(routes: Routes, function: Callable[..., object], index: int, what: str) -> None:
    """For a function that gets the events of a plain query or a delivery as its argument at `index`.

    A type checker cannot see this mistake. Without the option `events`, the function may call `decode` itself, so that
    is only a warning.
    """
    declared = [one.kind for one in routes.declarations.all]
    hint = annotation_of(function, index)
    # A function for batches gets a list of events.
    for kind in classes_in(get_args(hint)[0] if get_origin(hint) in (list, Sequence) and get_args(hint) else hint):
        if any(issubclass(one, kind) for one in declared):
            continue
        fact = f"{what} is annotated with StoredEvent[{kind.__name__}], but gets a dict as the data"
        message = f"{fact}. Add the event_type of that class to the option events of the client"
        if declared:
            raise TypeError(message)
        routes.warn_once(what, message)


def annotation_of(function: Callable[..., object], index: int) -> object:
    # An annotation in a string can name what only a type checker imports.
    with suppress(Exception):
        parameter = list(signature_of(function).parameters.values())[index]
        holder = SimpleNamespace(__annotations__={"event": parameter.annotation})
        return get_type_hints(holder, getattr(inspect.unwrap(function), "__globals__", {}))["event"]
    return None


def classes_in(hint: Any) -> Iterator[type]:
    if type(hint).__name__ == "TypeAliasType":
        yield from classes_in(hint.__value__)
    elif get_origin(hint) in (StoredEvent, Union, UnionType):
        for argument in get_args(hint):
            yield from classes_in(argument)
    elif isinstance(hint, type) and not issubclass(hint, Event) and (is_dataclass(hint) or is_pydantic(hint)):
        yield hint
