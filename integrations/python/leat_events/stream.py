"""One stream of events: reads, appends, and commands that do both."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import timedelta
from itertools import islice
from typing import Any, Literal, Self, TypeVar, overload

from .commands import Command, Decision, Turns
from .deliveries import (
    Body,
    Delivery,
    Headers,
    OnExpired,
    Reception,
    message_body,
    signed_body,
)
from .errors import LeatError
from .events import (
    Appended,
    Batch,
    Condition,
    Cursor,
    Erasure,
    Event,
    Link,
    Query,
    StoredEvent,
    check_choice,
    check_cursor,
    check_events,
    check_whole_number,
    milliseconds,
    normal_query,
)
from .folding import States
from .memory import MemoryStore, MemoryTransport
from .models import Model
from .routes import ERASED_CHOICES, LOST_CHOICES, Routes, condition_of, cursor_of
from .signatures import Signatures
from .subscriptions import Settings, Subscription
from .transport import NAME_BYTES_MAX, RECORDS_MAX, URL, Json, Transport

A = TypeVar("A")
B = TypeVar("B")
C = TypeVar("C")

TIMEOUT_SECONDS_MIN = 3


class EventStream:
    """A client of one stream. Share it between threads: it has the connections, the cached states and the turns of commands."""

    def __init__(
        self,
        url: str | MemoryStore,
        basin: str,
        stream: str,
        *,
        token: str | None = None,
        timeout: float = 30,
        erased: Literal["error", "deliver", "skip"] = "error",
        lost: Literal["error", "skip"] = "error",
    ) -> None:
        """A failing request or a conflicting decision is repeated for `timeout` seconds, and one attempt may be silent for half of that."""
        is_address = isinstance(url, str) and re.fullmatch(URL, url)
        if not is_address and not isinstance(url, MemoryStore):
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
        check_choice(erased, ERASED_CHOICES, "erased")
        check_choice(lost, LOST_CHOICES, "lost")
        transport = MemoryTransport(url, timeout) if isinstance(url, MemoryStore) else Transport(url, token, timeout)
        self._routes = Routes(transport, basin, stream, erased=erased, lost=lost)
        self._signatures = Signatures(transport)
        self._states = States(self._routes)
        self._turns = Turns()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connections. That ends `follow`, and fails the other calls that are under way."""
        self._routes.transport.close()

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

    def subscribe(
        self,
        name: str,
        *,
        url: str | None = None,
        queue: str | None = None,
        query: Query = (),
        delay: timedelta | float | None = None,
        start: int | None = None,
        group_by_tag: str | None = None,
        park_after: int | None = None,
        batch_events: int | None = None,
        batch_bytes: int | None = None,
        timeout: timedelta | float | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> None:
        """Lets Leat send the events that match to a webhook or a queue of SQS, each no earlier than `delay` after its arrival.

        A new subscription begins at the position `start`, by default at the end of the stream. An existing one keeps its position,
        and gets the new settings. If its query or `group_by_tag` differs, the call fails with `other_subscription`. If it is paused,
        as after a restore, it stays so, and the call logs a warning.
        """
        settings = Settings(
            url=url,
            queue=queue,
            query=normal_query(query),
            delay_ms=None if delay is None else milliseconds(delay, "delay") or None,
            position=None if start is None else check_whole_number(start, "start"),
            group_by_tag=group_by_tag,
            park_after=None if park_after is None else check_whole_number(park_after, "park_after"),
            batch_events=None if batch_events is None else check_whole_number(batch_events, "batch_events"),
            batch_bytes=None if batch_bytes is None else check_whole_number(batch_bytes, "batch_bytes"),
            timeout_ms=None if timeout is None else milliseconds(timeout, "timeout"),
            headers=None if headers is None else dict(headers),
        )
        Subscription(self._routes, name).ensure(settings)

    def unsubscribe(self, name: str) -> None:
        """Deletes a subscription of this stream, if it exists. Events that still wait are not sent."""
        Subscription(self._routes, name).delete()

    def receive(
        self,
        request: Headers,
        body: Body | None = None,
        *,
        subscription: str | Sequence[str],
        erased: Literal["error", "deliver", "skip"] | None = None,
        lost: Literal["error", "skip"] | None = None,
        on_expired: OnExpired | None = None,
    ) -> Delivery:
        """Checks the request of a webhook, and returns its events. Pass its headers and unchanged body, or only the event of Lambda.

        All subscriptions of a store have the same keys, so `subscription` names those that you expect. `erased` and `lost` replace
        the options of the client. Events that were gone before their delivery are the error `events_gone`, unless `on_expired` takes them.
        """
        reception = Reception(self._routes, subscription, erased=erased, lost=lost, on_expired=on_expired)
        signature, content = signed_body(request, body)
        self._signatures.check(signature, content)
        return reception.delivery_of(content)

    def receive_sqs(
        self,
        message: Mapping[str, Any] | str,
        *,
        subscription: str | Sequence[str],
        erased: Literal["error", "deliver", "skip"] | None = None,
        lost: Literal["error", "skip"] | None = None,
        on_expired: OnExpired | None = None,
    ) -> Delivery:
        """Returns the event in a message of SQS, as boto3 or Lambda passes it. The options are those of `receive`.

        A message has no signature, so only Leat should have the permission to send to the queue.
        """
        reception = Reception(self._routes, subscription, erased=erased, lost=lost, on_expired=on_expired)
        return reception.delivery_of(message_body(message))

    def erase(
        self, query: Query | None = None, *, positions: Sequence[int] | None = None, dry_run: bool = False, confirm_all: bool = False
    ) -> Erasure:
        """Removes the data and metadata of the events that match, or of those at up to 1,000 positions, for good.

        It returns when no read shows them any more. A query that matches every event needs `confirm_all`. A dry run only counts.
        """
        if not isinstance(dry_run, bool) or not isinstance(confirm_all, bool):
            raise TypeError(f"dry_run and confirm_all must be True or False, but are {dry_run!r} and {confirm_all!r}")
        selection: Json
        if query is not None and positions is None:
            selection = {"query": normal_query(query)}
        elif positions is not None and query is None:
            selection = {"positions": [check_whole_number(position, "A position") for position in positions]}
        else:
            raise TypeError("erase needs either a query or positions")
        return self._routes.erase(selection | {"dry_run": dry_run, "confirm_all": confirm_all})

    def link(self, query: Query, *, expires_in: timedelta | float = 3_600) -> Link:
        """Returns an address at which anybody can read and follow the events that match, and no others, for up to 30 days."""
        items = normal_query(query)
        if {} in items:
            raise ValueError("Each item in the query of a link needs a type or a tag, or the link would read all events")
        return self._routes.link(items, milliseconds(expires_in, "expires_in") // 1_000)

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
