"""Models: how events become a state, and which events make a decision on that state wrong."""

import json
from collections.abc import Callable, Iterable, Sequence
from inspect import iscoroutinefunction
from typing import Any, Generic, NamedTuple, TypeVar

from .codec import Codec
from .events import (
    AnyQuery,
    D,
    Event,
    Query,
    QueryItem,
    StoredEvent,
    TypedQuery,
    matches,
    normal_item,
    normal_query,
    typed,
)

S = TypeVar("S")

# Leat allows 512 bytes, of which the client needs some for its settings.
NAME_BYTES_MAX = 400


class Conflict(NamedTuple):
    """An item of a condition, which fails if more than `tolerated` events match it."""

    item: QueryItem
    tolerated: int = 0


class Model(Generic[S]):
    """Folds the events that match a query into a state, for `EventStream.state` and `EventStream.decide`."""

    def __init__(
        self,
        name: str,
        query: Query | TypedQuery[D],
        initial: S,
        apply: Callable[[S, StoredEvent[D]], S],
        *,
        conflicts: AnyQuery | None = None,
        uses: QueryItem | None = None,
        left: Callable[[S], int] | None = None,
        classes: Sequence[type] = (),
        encode: Callable[[S], Any] | None = None,
        decode: Callable[[Any], S] | None = None,
    ) -> None:
        """`apply` returns the state after an event, and may change the state that it gets.

        `name` stands for `initial`, `apply`, `encode` and `decode`. **Change it when you change them,** or states that
        the former code has saved are used.

        Only events that match `conflicts` fail a decision. By default, that is the query.

        Each event that matches `uses` takes one unit of a resource, of which a state has `left`. Commands that take
        units then do not fail each other as long as there are enough. `uses` must be an item of the query, and the only
        one that matches these events. A decision may only ask whether enough is left, and its events must not contain
        anything that was derived from the count.

        `classes` are the dataclasses and enums of a state that neither the class of `initial` nor its annotations name.
        """
        if not isinstance(name, str) or not 1 <= len(name.encode()) <= NAME_BYTES_MAX:
            raise ValueError(f"The name of a model must be a string of 1 to {NAME_BYTES_MAX} bytes, but is {name!r}")
        if (uses is None) != (left is None):
            raise TypeError(f"The model {name!r} needs both uses and left, or neither")
        if (encode is None) != (decode is None):
            raise TypeError(f"The model {name!r} needs both encode and decode, or neither")
        if any(map(iscoroutinefunction, (apply, left, encode, decode))):
            raise TypeError(f"The functions of the model {name!r} must not be asynchronous")
        self.name = name
        self.query = normal_query(query)
        self._decode_event: Callable[[StoredEvent], StoredEvent] = typed(query).decode
        self._apply: Callable[[S, StoredEvent], S] = apply
        self._conflicts = self.query if conflicts is None else normal_query(conflicts)
        self.is_narrowed = conflicts is not None
        self._uses = None if uses is None else normal_item(uses)
        if self._uses is not None and not (self._uses in self.query and self._uses in self._conflicts):
            raise ValueError(
                f"uses must be an item of the query and of the conflicts of the model {name!r}, but is {uses!r}"
            )
        self._left = left
        self._codec = Codec([type(initial), *classes] if encode is None else classes)
        self._encode = encode
        self._decode = decode
        # In any other model, `None` means that `apply` lacks its `return`.
        self._may_be_none = initial is None
        self.initial_json = self.to_json(initial)

    @property
    def has_own_encoding(self) -> bool:
        return self._encode is not None

    def fold(self, state: S, events: Iterable[StoredEvent]) -> S:
        for event in events:
            state = self._apply(state, self._decode_event(event))
            if state is None and not self._may_be_none:
                raise TypeError(f"apply of the model {self.name!r} must return the state, but has returned None")
        return state

    def to_json(self, state: S) -> str:
        """Raises `TypeError` for a state that `from_json` would not bring back."""
        try:
            encoded = self._codec.encode(state if self._encode is None else self._encode(state))
            text = json.dumps(encoded, separators=(",", ":"))
            if self.has_own_encoding and self.from_json(text) != state:
                raise TypeError(
                    "decode(encode(state)) does not equal the state. Both must keep all of it, and it needs __eq__"
                )
        except TypeError as error:
            raise TypeError(
                f"The state of the model {self.name!r} does not survive the way through JSON: {error}"
            ) from error
        return text

    def from_json(self, text: str) -> S:
        decoded = self._codec.decode(json.loads(text))
        state: S = decoded if self._decode is None else self._decode(decoded)
        return state

    def conflicts_of(self, state_json: str, events: Sequence[Event]) -> list[Conflict]:
        """The items of the condition for events that were decided on a state. Tolerances may exceed the limit."""
        spare = 0
        if self._uses is not None and self._left is not None:
            taken = sum(matches(self._uses, event) for event in events)
            if taken > 0:
                # The decision may have changed its own copy of the state.
                left = self._left(self.from_json(state_json))
                if not isinstance(left, int):
                    raise TypeError(f"left of the model {self.name!r} must return an int, but has returned {left!r}")
                spare = max(0, left - taken)
        return [Conflict(item, spare if item == self._uses else 0) for item in self._conflicts]


def capacity(total: int, uses: QueryItem) -> Model[int]:
    """A resource of `total` units, of which each event that matches `uses` takes one.

    The state is the number of units that are left.
    """
    if not isinstance(total, int) or total < 0:
        raise ValueError(f"A capacity must be an int of at least 0, but is {total!r}")
    return Model(
        f"leat-capacity-{total}", [uses], total, lambda left, _: max(0, left - 1), uses=uses, left=lambda left: left
    )
