"""Models: how events become a state, and which events make a decision on that state wrong."""

import json
import math
from collections.abc import Callable, Iterable, Sequence
from copy import copy
from inspect import iscoroutinefunction
from typing import Any, Generic, Literal, Self, TypeVar, get_args, overload

from ..common.checks import check_choice
from ..common.types import AnyQuery, D, Query, QueryItem, StoredEvent, TypedQuery
from ..events.queries import BoundQuery, checked_query, normal_item, without_copied_tag
from ..events.stored_form import UNDECLARED, Declarations
from .state_json import Codec, InitialEncoder, count_shared

S = TypeVar("S")
Erased = Literal["error", "deliver", "skip"]
From = Literal["start", "oldest"]

# Leat allows 512 bytes, and the client adds a hash to the name.
NAME_BYTES_MAX = 480

ENCODER = json.JSONEncoder(separators=(",", ":"))


class Model(Generic[S]):
    """Folds the events that match a query into a state, for `EventStream.state` and `EventStream.decide`."""

    def __init__(
        self,
        name: str,
        query: Query | TypedQuery[D],
        initial: S,
        apply: Callable[[S, StoredEvent[D]], S],
        *,
        version: int | str | None = None,
        conflicts: AnyQuery | None = None,
        uses: QueryItem | None = None,
        left: Callable[[S], float] | None = None,
        classes: Sequence[type] = (),
        encode: Callable[[S], Any] | None = None,
        decode: Callable[[Any], S] | None = None,
        erased: Erased | None = None,
        from_: From = "start",
    ) -> None:
        """`apply` returns the state after an event. It may change the state that it gets, and has no other effect.

        With a `version`, or in a client with a `code_version`, the state is saved in Leat, and other processes continue
        from it. Change the version with all code that `apply` calls. Other states are only cached in the process.
        So is a state that is too large to save, or whose client has a token without `append`.

        As a safety net, models share a state only if they also have the same name, query, initial state and functions.
        To compare functions, the client hashes your code, and the values of the variables that it uses. Your code is
        all code outside of installed distributions, and the distributions that define `apply` and your classes. A
        variable that the functions only write to, such as a log or a counter, is not hashed. A cache that they fill,
        and a collection of more than 1,000 elements, are hashed only at their first use in a process, so the client
        does not notice later changes of them.

        Only events that match `conflicts` fail a decision. By default, that is the query. With a narrower one, the new
        events must not contain anything that the other events change, such as a balance.

        Each event that matches `uses` takes one unit of a resource, of which a state has `left`. Commands that take
        units then do not fail each other as long as there are enough. `uses` must be an item of the query. A decision
        may only ask whether enough is left, and its events must not contain anything that was derived from the count.

        A state consists of `None`, `bool`, `int`, finite `float`, `str`, `list`, `tuple`, `set`, `frozenset`, `dict`,
        `Decimal`, `UUID`, the dates and times of `datetime`, dataclasses, Pydantic models and enums. Any other type
        needs `encode` and `decode`. The whole state can be `None` only if `initial` is.

        `classes` are the dataclasses, Pydantic models and enums of a state that neither the class of `initial` nor its
        annotations name.

        `erased` replaces the option of the client. With `from_="oldest"`, the model does without events that are gone.

        Raises `TypeError` for a wrong version or an initial state that cannot be saved, and `ValueError` for a wrong
        name or option.

        Example:
            Model("balance", [{"tags": ["account:ann"]}], 0, lambda cents, event: cents + event.data["cents"])
        """
        if not isinstance(name, str) or not 1 <= len(name.encode()) <= NAME_BYTES_MAX:
            raise ValueError(f"The name of a model must be a string of 1 to {NAME_BYTES_MAX} bytes, but is {name!r}")
        if version is not None and (type(version) not in (int, str) or version == ""):
            rule = f"The version of the model {name!r} must be an int, or a string that is not empty"
            raise TypeError(f"{rule}, but is {version!r}")
        if (uses is None) != (left is None):
            raise TypeError(f"The model {name!r} needs both uses and left, or neither")
        if (encode is None) != (decode is None):
            raise TypeError(f"The model {name!r} needs both encode and decode, or neither")
        if any(iscoroutinefunction(function) for function in (apply, left, encode, decode) if function):
            raise TypeError(f"The functions of the model {name!r} must not be asynchronous")
        events = BoundQuery(query, UNDECLARED)
        self.name = name
        self.version = "" if version is None else str(version)
        self.is_typed = isinstance(query, TypedQuery)
        self._given_query: AnyQuery = checked_query(query) if self.is_typed else events.items
        self.is_narrowed = conflicts is not None
        self.conflicts = [] if conflicts is None else BoundQuery(conflicts, UNDECLARED).items
        self.uses = None if uses is None else without_copied_tag(normal_item(uses))
        self._bind(events)
        if self.uses is not None and not (self.uses in self.query and self.uses in self.conflicts):
            rule = f"uses must be an item of the query and of the conflicts of the model {name!r}"
            raise ValueError(f"{rule}, but is {uses!r}")
        self.erased = None if erased is None else check_choice(erased, get_args(Erased), "erased")
        self.from_ = check_choice(from_, ("start", "oldest"), "from_")
        self.apply: Callable[[S, StoredEvent], S] = apply
        self._left = left
        self._codec = Codec([type(initial), *classes] if encode is None else classes)
        self._encode = encode
        self._decode = decode
        # In any other model, `None` means that `apply` lacks its `return`.
        self._may_be_none = initial is None
        encoder = InitialEncoder(self._codec.classes)
        self.initial_json = self._to_json(initial, lambda value: encoder.encode(value, "state"))
        self.has_shared_initial = encoder.has_copied
        self._own_code = apply, encode, decode, type(initial), *self._codec.classes.values()

    def bound_to(self, declarations: Declarations) -> Self:
        """The model as a client with these declarations folds it."""
        if not declarations.all:
            return self
        bound = copy(self)
        bound._bind(BoundQuery(self._given_query, declarations))
        return bound

    def _bind(self, events: BoundQuery[Any]) -> None:
        expand = events.declarations.expand
        self._events = events
        self.query = [without_copied_tag(item) for item in events.items]
        self.conflicts = [without_copied_tag(expand(one)) for one in self.conflicts] if self.is_narrowed else self.query
        self.uses = None if self.uses is None else expand(self.uses)

    @property
    def bound_query(self) -> BoundQuery[Any]:
        """The query with the declarations that decode its events."""
        return self._events

    @property
    def code(self) -> tuple[object, ...]:
        """The functions that make a state, the classes whose methods they can call, and the declared types."""
        if not self.is_typed and not self._events.declarations.all:
            return self._own_code
        return *self._own_code, self._events.types(), *self._events.code()

    @property
    def declared_types(self) -> list[tuple[str, int, list[str]]]:
        """The name, version and stored names of each declared type that the query can match."""
        return [declared.signature for declared in self._events.declarations.matching(self.query)]

    @property
    def has_own_encoding(self) -> bool:
        return self._encode is not None

    @property
    def is_capacity(self) -> bool:
        return self.apply is take_unit

    def fold(self, state: S, events: Iterable[StoredEvent]) -> S:
        """Applies the events in their order, and returns the resulting state. It may change `state`."""
        for event in events:
            state = self.apply(state, self._events.decode_for_model(event))
            if state is None and not self._may_be_none:
                raise TypeError(f"apply of the model {self.name!r} must return the state, but has returned None")
        return state

    def units_left(self, state: S) -> float:
        """Returns the result of `left` for a state, or 0 if the model counts nothing."""
        left = 0 if self._left is None else self._left(state)
        if not isinstance(left, int | float) or math.isnan(left):
            raise TypeError(f"left of the model {self.name!r} must return a number, but has returned {left!r}")
        return left

    def to_json(self, state: S) -> str:
        """Raises `TypeError` for a state that `from_json` would not bring back."""
        return self._to_json(state, self._codec.encode)

    def encoded_value(self, text: str) -> Any:
        """What `encode` has returned for the state with this JSON, or else that state."""
        return self._codec.decode(json.loads(text))

    def from_json(self, text: str) -> S:
        """Returns the state from which `to_json` has made this text."""
        decoded = self.encoded_value(text)
        state: S = decoded if self._decode is None else self._decode(decoded)
        return state

    def keeps_shared_objects(self, state: S, text: str) -> bool:
        """Whether an object that a state has twice comes back from its JSON as one. Equality does not show that."""
        return not self.has_own_encoding or count_shared(state) == count_shared(self.from_json(text))

    def _to_json(self, state: S, encode: Callable[[Any], Any]) -> str:
        try:
            text = ENCODER.encode(encode(state if self._encode is None else self._encode(state)))
            if self.has_own_encoding and self.from_json(text) != state:
                rule = "Both must keep all of it, and its class needs __eq__"
                raise TypeError(f"decode(encode(state)) does not equal the state. {rule}")
        except (TypeError, RecursionError) as error:
            fact = f"The state of the model {self.name!r} does not survive the way through JSON"
            raise TypeError(f"{fact}: {error}") from error
        return text


@overload
def capacity(uses: QueryItem, total: int, /, *, erased: Erased | None = None, from_: From = "start") -> Model[int]: ...


@overload
def capacity(total: int, uses: QueryItem, *, erased: Erased | None = None, from_: From = "start") -> Model[int]: ...


def capacity(total: Any, uses: Any, *, erased: Erased | None = None, from_: From = "start") -> Model[int]:
    """A resource of `total` units, of which each event that matches `uses` takes one. Both orders are allowed.

    The state is the number of units that are left. An erased event counts, unless the client or `erased` skips it.

    Raises `ValueError` if `total` is negative or no int.
    """
    if isinstance(total, dict):
        total, uses = uses, total
    if not isinstance(total, int) or total < 0:
        raise ValueError(f"A capacity must be an int of at least 0, but is {total!r}")
    return Model(f"leat-capacity-{total}", [uses], total, take_unit, uses=uses, left=int, erased=erased, from_=from_)


def take_unit(left: int, _: StoredEvent) -> int:
    return max(0, left - 1)
