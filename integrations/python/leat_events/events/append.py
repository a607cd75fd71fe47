"""Checks and completes the new events of an append or a decision."""

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import TypeAlias

from ..common.types import Event, Query
from .command_tag import COMMAND_KEYS, is_of_command
from .declared_type import VERSION_KEY
from .event_json import FEED_KEYS
from .stored_form import Declarations

MetadataOption: TypeAlias = Mapping[str, str] | Callable[[], Mapping[str, str]] | None


def common_metadata(option: MetadataOption) -> Mapping[str, str]:
    """The metadata for all events of one call. A function may have copied the client's own keys from an event."""
    if option is None:
        return {}
    metadata = option() if callable(option) else option
    if not isinstance(metadata, Mapping):
        fact = "The option metadata must be a dict, or a plain function that returns one"
        raise TypeError(f"{fact}, but gives a {type(metadata).__name__}")
    for name, value in metadata.items():
        if not isinstance(name, str) or not isinstance(value, str):
            raise TypeError(f"The option metadata must have only strings, but {name!r} is a {type(value).__name__}")
    return {name: value for name, value in metadata.items() if name not in (VERSION_KEY, *COMMAND_KEYS, *FEED_KEYS)}


def prepared(
    events: Sequence[Event], query: Query, declarations: Declarations, metadata: Mapping[str, str]
) -> list[Event]:
    """The events in their stored form. `query` is that of their condition or decision."""
    stored = [declarations.write(without_feed_keys(without_copied_tags(event, query))) for event in events]
    return [replace(event, metadata={**metadata, **event.metadata}) for event in stored] if metadata else stored


def check_events(events: Sequence[Event], what: str) -> Sequence[Event]:
    """The error names only a type, because a wrong argument can have personal data."""
    if not isinstance(events, list | tuple):
        raise TypeError(f"{what} must be a list of Event, not a {type(events).__name__}")
    for event in events:
        if not isinstance(event, Event):
            raise TypeError(f"{what} must be a list of Event, not of {type(event).__name__}")
    return events


def with_first_id(events: Sequence[Event]) -> Sequence[Event]:
    """Leat recognises a repeated append by the id of its first event."""
    return events if events[0].id is not None else [replace(events[0], id=os.urandom(16).hex()), *events[1:]]


def without_feed_keys(event: Event) -> Event:
    """Lets a program pass on the metadata of an event from a feed. Leat refuses the feed's own names."""
    if not event.metadata or FEED_KEYS.isdisjoint(event.metadata):
        return event
    return replace(event, metadata={name: value for name, value in event.metadata.items() if name not in FEED_KEYS})


def without_copied_tags(event: Event, query: Query) -> Event:
    """The event without the tags of other commands. It keeps those by which `query` would find it the next time."""
    tags = [tag for tag in event.tags if not is_of_command(tag) or any(tag in item.get("tags", ()) for item in query)]
    return event if len(tags) == len(event.tags) else replace(event, tags=tags)
