"""One stream of events: reads, appends, and commands that do both."""

import re
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any, Literal, Self, TypeVar, overload

from .commands import Command, Decision, Turns
from .errors import LeatError
from .events import (
    Appended,
    Batch,
    Condition,
    Cursor,
    Event,
    Query,
    StoredEvent,
    check_cursor,
    check_events,
    normal_query,
)
from .folding import States
from .models import Model
from .routes import Routes, condition_of, cursor_of
from .transport import NAME_BYTES_MAX, RECORDS_MAX, URL, Transport

A = TypeVar("A")
B = TypeVar("B")
C = TypeVar("C")

TIMEOUT_SECONDS_MIN = 3


class EventStream:
    """A client of one stream. Share it between threads: it has the connections, the cached states and the turns of commands."""

    def __init__(
        self,
        url: str,
        basin: str,
        stream: str,
        *,
        token: str | None = None,
        timeout: float = 30,
        erased: Literal["error", "deliver", "skip"] = "error",
        lost: Literal["error", "skip"] = "error",
    ) -> None:
        """A failing request or a conflicting decision is repeated for `timeout` seconds, and one attempt may be silent for half of that."""
        if not isinstance(url, str) or not re.fullmatch(URL, url):
            raise ValueError(f"url must be an address such as http://127.0.0.1:4437, without /v1, but is {url!r}")
        for kind, name in [("basin", basin), ("stream", stream)]:
            # A URL cannot have dots as a part of its path.
            if not isinstance(name, str) or name in ("", ".", "..") or len(name.encode()) > NAME_BYTES_MAX:
                raise ValueError(f"{name!r} cannot be the name of a {kind}")
        token = (token or "unused").strip()
        if not (token.isascii() and token.isprintable()):
            raise ValueError("token must be one line of ASCII")
        if not TIMEOUT_SECONDS_MIN <= timeout < float("inf"):
            raise ValueError(f"timeout must be at least {TIMEOUT_SECONDS_MIN} seconds and finite, but is {timeout!r}")
        if erased not in ("error", "deliver", "skip"):
            raise ValueError(f"erased must be 'error', 'deliver' or 'skip', but is {erased!r}")
        if lost not in ("error", "skip"):
            raise ValueError(f"lost must be 'error' or 'skip', but is {lost!r}")
        self._routes = Routes(Transport(url, token, timeout), basin, stream, erased=erased, lost=lost)
        self._states = States(self._routes)
        self._turns = Turns()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connections. That ends `follow`, and fails the other calls that are under way."""
        self._routes.transport.connections.close()

    def set_up(self) -> None:
        """Creates the basin and the stream with infinite retention, as far as they are missing."""
        self._routes.set_up()

    def append(self, events: Sequence[Event], condition: Condition | None = None) -> Appended:
        """Stores all events or none, and at most once, however often the request has to be sent."""
        check_events(events, "events")
        if condition is None:
            return self._routes.append(events, None)
        if not isinstance(condition, Condition):
            raise TypeError(f"condition must be a Condition, but is {condition!r}")
        return self._routes.append(events, condition_of(normal_query(condition.fail_if_events_match), check_cursor(condition.after)))

    def read(
        self,
        query: Query = (),
        *,
        after: Cursor | None = None,
        before: int | None = None,
        limit: int | None = None,
        backwards: bool = False,
    ) -> Batch:
        """Returns the events that match, up to `limit`, and the cursor for a condition or for the next read forwards.

        `before` is a position. Backwards, the newest event comes first, and the cursor is where the read has begun.
        """
        if limit is not None and (not isinstance(limit, int) or limit < 1):
            raise ValueError(f"limit must be an int of at least 1, but is {limit!r}")
        read = self._read_backwards if backwards else self._read_forwards
        return read(normal_query(query), check_cursor(after), before, limit)

    def last(self, query: Query = ()) -> StoredEvent | None:
        """Returns the newest event that matches."""
        events = self.read(query, limit=1, backwards=True).events
        return events[0] if events else None

    def catch_up(self, query: Query = (), *, after: Cursor | None = None) -> Iterator[Batch]:
        """Yields the events that match in batches of up to 1,000, and ends at the end of the stream."""
        return self._batches(normal_query(query), check_cursor(after), None)

    def follow(self, query: Query = (), *, after: Cursor | None = None) -> Iterator[Batch]:
        """Yields the events that match in batches of up to 1,000, and waits for more. It ends when the client is closed."""
        return self._follow(normal_query(query), check_cursor(after))

    def state(self, model: Model[A]) -> A:
        """Returns the current state of a model. The caller may change it."""
        if not isinstance(model, Model):
            raise TypeError(f"state needs a Model, but got {model!r}")
        return model.from_json(self._states.current(model).json)

    @overload
    def decide(self, models: Model[A], decision: Callable[[A], Sequence[Event]], *, command_id: str | None = None) -> Appended | None: ...

    @overload
    def decide(
        self, models: tuple[Model[A], Model[B]], decision: Callable[[A, B], Sequence[Event]], *, command_id: str | None = None
    ) -> Appended | None: ...

    @overload
    def decide(
        self, models: tuple[Model[A], Model[B], Model[C]], decision: Callable[[A, B, C], Sequence[Event]], *, command_id: str | None = None
    ) -> Appended | None: ...

    @overload
    def decide(self, models: list[Model[Any]], decision: Decision, *, command_id: str | None = None) -> Appended | None: ...

    def decide(self, models: Model[Any] | Sequence[Model[Any]], decision: Decision, *, command_id: str | None = None) -> Appended | None:
        """Calls `decision` with the state of each model, and appends the events that it returns, unless a conflicting event came meanwhile.

        In that case it calls `decision` again, which therefore must have no other effect. It returns `None` if there are no new events.

        Of all commands with one `command_id`, only one appends. For the others, `decision` gets the states from before that command.
        It must then return the same types, tags and data, or the call fails with `id_in_use`.
        """
        several = list(models) if isinstance(models, list | tuple) else [models]
        checked = [model for model in several if isinstance(model, Model)]
        if not checked or len(checked) < len(several):
            raise TypeError(f"decide needs a Model, or a tuple or list of them, but got {models!r}")
        if command_id is not None and (not isinstance(command_id, str) or not command_id):
            raise ValueError(f"command_id must be a string that is not empty, but is {command_id!r}")
        return Command(self._routes, self._states, self._turns, checked, decision, command_id).run()

    def _read_forwards(self, query: Query, after: Cursor, before: int | None, limit: int | None) -> Batch:
        events: list[StoredEvent] = []
        while True:
            page_size = None if limit is None else min(limit - len(events), RECORDS_MAX)
            page = self._routes.page(query, after, before=before, limit=page_size)
            self._routes.check_kept(page, after)
            events += self._routes.accepted(page["events"])
            after = cursor_of(page)
            if len(events) == limit or not page["has_more"]:
                return Batch(events, after)

    def _read_backwards(self, query: Query, after: Cursor, before: int | None, limit: int | None) -> Batch:
        events: list[StoredEvent] = []
        page_size = None if limit is None else min(limit, RECORDS_MAX)
        page = self._routes.page(query, after, before=before, limit=page_size, backwards="true")
        cursor = cursor_of(page)
        while True:
            wanted = None if limit is None else limit - len(events)
            events += islice(self._routes.accepted(page["events"]), wanted)
            if len(events) == limit:
                return Batch(events, cursor)
            if not page["has_more"]:
                # Removed events matter only if the caller reads that far.
                self._routes.check_kept(page, after)
                return Batch(events, cursor)
            page = self._routes.page(query, Cursor(after.position, cursor.history), before=page["next"], backwards="true")

    def _batches(self, query: Query, after: Cursor, wait_seconds: int | None) -> Iterator[Batch]:
        """Yields only pages that advance."""
        for page in self._routes.pages(query, after, wait=wait_seconds):
            if page["head"] != after.position:
                after = cursor_of(page)
                yield Batch(list(self._routes.accepted(page["events"])), after)

    def _follow(self, query: Query, after: Cursor) -> Iterator[Batch]:
        # The first read does not wait, so that a wrong cursor is noticed at once.
        wait_seconds = None
        try:
            while True:
                for batch in self._batches(query, after, wait_seconds):
                    after = batch.cursor
                    yield batch
                wait_seconds = self._routes.transport.wait_seconds
        except LeatError as error:
            if error.code != "closed":
                raise
