"""Tries the events of a command on its states, and derives its condition."""

import json
import math
import time
from collections.abc import Sequence
from typing import Any, NamedTuple

from ..common.types import Event, QueryItem, StoredEvent
from ..events.event_json import data_of, decode_event, encode_event
from ..events.queries import matches
from ..http.api import compact
from ..models.fold import Folded
from ..models.model import Model

# Matches that all items of a condition together may tolerate.
TOLERATED_MAX = 1_000
# `left` may divide, so a difference of one unit can be slightly larger.
ROUNDING_UNITS = 1e-6


class Conflict(NamedTuple):
    """An item of a condition, which fails if more than `tolerated` events match it."""

    item: QueryItem
    tolerated: int = 0


def try_events(states: Sequence[Folded], events: Sequence[Event]) -> list[Conflict]:
    """Returns the items of the condition. A counted item tolerates the units that the events leave.

    It raises `TypeError` if a model could not go on after the events, or if they take more than other commands expect.
    """
    first = max(folded.end for folded in states)
    # The clock of this process can be behind that of Leat.
    timestamp = max(int(time.time() * 1_000), *(folded.snapshot.timestamp for folded in states))
    conflicts: list[Conflict] = []
    for folded in states:
        model = folded.identity.model
        # Each model gets its own copies, because `apply` may change an event.
        own = [
            as_stored(event, position, timestamp)
            for position, event in enumerate(events, first)
            if any(matches(item, event) for item in model.query)
        ]
        spare = spare_after(model, folded.state(), own) if own else 0
        conflicts += [Conflict(item, spare if item == model.uses else 0) for item in model.conflicts]
    share = TOLERATED_MAX // max(1, sum(conflict.tolerated > 0 for conflict in conflicts))
    return [Conflict(item, min(tolerated, share)) for item, tolerated in conflicts]


def spare_after(model: Model[Any], state: Any, events: Sequence[StoredEvent]) -> int:
    """Applies the events to a state, and returns the units that others may take before them."""
    taken = sum(model.uses is not None and matches(model.uses, event) for event in events)
    left_before = model.units_left(state)
    left = left_before
    for event in events:
        allowed = units_allowed(model, event)
        state = applied(model, state, event)
        left_after = model.units_left(state)
        if left_after < left - allowed - ROUNDING_UNITS:
            raise takes_too_much(model, event, left - left_after, allowed)
        left = left_after
    model.to_json(state)
    # Events that take no unit may depend on the exact count, so they leave none.
    return 0 if taken == 0 else math.floor(max(0, min(left_before - taken, left, TOLERATED_MAX)))


def units_allowed(model: Model[Any], event: Event) -> float:
    """The units that an event may take. It may take any number if it fails the conditions of all other commands."""
    # Other buyers may count this event in a model that lacks the strict items of this one.
    if model.uses is not None and matches(model.uses, event):
        return 1
    return math.inf if any(matches(item, event) for item in model.conflicts) else 0


def applied(model: Model[Any], state: Any, event: StoredEvent) -> Any:
    try:
        return model.fold(state, [event])
    except Exception as error:
        fact = f"The model {model.name!r} cannot apply the new event {event.type!r}"
        raise TypeError(f"{fact}, so nothing was stored: {error!r}") from error


def takes_too_much(model: Model[Any], event: Event, units: float, allowed: float) -> TypeError:
    fact = f"The new event {event.type!r} takes {units} of the units that the model {model.name!r} counts"
    if allowed == 1:
        rule = "Other commands expect one for each event. Append an event for each unit, or remove uses and left"
    else:
        rule = "Other commands would not notice that. Add the event to conflicts"
    return TypeError(f"{fact}, so nothing was stored. {rule}")


def as_stored(event: Event, position: int, timestamp: int) -> StoredEvent:
    """A new event as a read would return it, if it had this position and time."""
    found = json.loads(compact(encode_event(event)))
    if isinstance(event.data, bytes):
        del found["data_base64"]
        found["data"] = data_of(event.data)
    return decode_event(found | {"position": position, "timestamp": timestamp})
