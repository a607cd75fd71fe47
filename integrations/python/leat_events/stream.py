"""The blocking client of one stream. It runs the methods of the client for asyncio without an event loop."""

from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Literal, Self, TypeVar, cast, overload

from .async_stream import AsyncEventStream
from .commands import Decision
from .deliveries import Body, Delivery, Headers, OnExpired
from .errors import UnknownOutcomeError
from .event_types import EventTypes
from .events import (
    AnyQuery,
    Appended,
    Batch,
    Condition,
    Cursor,
    D,
    Erasure,
    Event,
    Link,
    Query,
    StoredEvent,
    TypedQuery,
)
from .handlers import Handlers
from .memory import MemoryStore
from .models import Model
from .past import AsOf
from .runtime import Blocking, Runtime, finish
from .writing import MetadataOption

if TYPE_CHECKING:
    import httpx2

    from .views.definition import View

A = TypeVar("A")
B = TypeVar("B")
C = TypeVar("C")


class BlockingCore(AsyncEventStream):
    def _new_runtime(self) -> Runtime:
        return Blocking()


class EventStream(Handlers):
    """A client of one stream. Share it between threads: it has the connections, the states and the turns."""

    def __init__(
        self,
        url: str | MemoryStore,
        basin: str,
        stream: str,
        *,
        token: str | None = None,
        events: EventTypes[Any] | None = None,
        metadata: MetadataOption = None,
        timeout: float = 30,
        erased: Literal["error", "deliver", "skip"] = "error",
        lost: Literal["error", "skip"] = "error",
        code_version: str = "",
        http: "httpx2.Client | Callable[[], httpx2.Client] | None" = None,
    ) -> None:
        """A failing request or a conflicting decision is repeated for `timeout` seconds.

        One attempt may be silent for half of that time.

        Clients share the states of models only if they have the same `code_version`, such as the id of a deployment.

        `http` is a client of httpx2 with your own signatures, certificates or tracing, which you close. It can also be
        a function that creates one, which is called for each process and event loop, and after a failed connection.
        """
        self._core = BlockingCore(
            url,
            basin,
            stream,
            token=token,
            events=events,
            metadata=metadata,
            timeout=timeout,
            erased=erased,
            lost=lost,
            code_version=code_version,
            http=cast(Any, http),
        )
        self._receiver = self._core._receiver

    def __enter__(self) -> Self:
        finish(self._core.__aenter__())
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connections, ends `follow` and `follow_view`, and removes temporary tables.

        Other calls that are under way send no further request.
        """
        finish(self._core.close())

    def set_up(self) -> None:
        """Creates the basin and the stream with infinite retention, as far as they are missing."""
        finish(self._core.set_up())

    def append(self, events: Sequence[Event], condition: Condition | None = None) -> Appended:
        """Stores all events or none, and at most once, however often the request has to be sent."""
        return finish(self._core.append(events, condition))

    def repeat(self, error: UnknownOutcomeError) -> Appended:
        """Sends an append with an unknown outcome again, also one of another client. It is stored at most once."""
        return finish(self._core.repeat(error))

    def read(
        self,
        query: Query | TypedQuery[D] = (),
        *,
        after: Cursor | None = None,
        before: int | None = None,
        limit: int | None = None,
        backwards: bool = False,
        as_of: AsOf | None = None,
    ) -> Batch[D]:
        """Returns the events that match, up to `limit`, and the cursor for a condition or for the next read forwards.

        `before` is a position. Backwards, the newest event comes first, and the cursor is where the read has begun.
        """
        return finish(self._core.read(query, after=after, before=before, limit=limit, backwards=backwards, as_of=as_of))

    def last(self, query: Query | TypedQuery[D] = (), *, as_of: AsOf | None = None) -> StoredEvent[D] | None:
        """Returns the newest event that matches."""
        return finish(self._core.last(query, as_of=as_of))

    def catch_up(self, query: Query | TypedQuery[D] = (), *, after: Cursor | None = None) -> Iterator[Batch[D]]:
        """Yields the events that match in batches of up to 1,000, and ends at the end of the stream."""
        return each_of(self._core.catch_up(query, after=after))

    def follow(self, query: Query | TypedQuery[D] = (), *, after: Cursor | None = None) -> Iterator[Batch[D]]:
        """Yields the events that match in batches of up to 1,000, and waits for more until the client is closed."""
        return each_of(self._core.follow(query, after=after))

    def state(self, model: Model[A], *, as_of: AsOf | None = None) -> A:
        """Returns the current state of a model. The caller may change it."""
        return finish(self._core.state(model, as_of=as_of))

    def drop_states(self) -> None:
        """Drops all saved states of the stream. Running clients drop theirs with their next read."""
        finish(self._core.drop_states())

    @overload
    def decide(
        self, models: Model[A], decision: Callable[[A], Sequence[Event]], *, command_id: str | None = None
    ) -> Appended | None: ...

    @overload
    def decide(
        self,
        models: tuple[Model[A], Model[B]],
        decision: Callable[[A, B], Sequence[Event]],
        *,
        command_id: str | None = None,
    ) -> Appended | None: ...

    @overload
    def decide(
        self,
        models: tuple[Model[A], Model[B], Model[C]],
        decision: Callable[[A, B, C], Sequence[Event]],
        *,
        command_id: str | None = None,
    ) -> Appended | None: ...

    @overload
    def decide(
        self, models: list[Model[Any]], decision: Decision, *, command_id: str | None = None
    ) -> Appended | None: ...

    def decide(
        self, models: Model[Any] | Sequence[Model[Any]], decision: Decision, *, command_id: str | None = None
    ) -> Appended | None:
        """Calls `decision` with the state of each model, and appends the events that it returns.

        If a conflicting event came meanwhile, it calls `decision` again, which therefore must have no other effect.
        It returns `None` if there are no new events.

        Of all commands with one `command_id`, only one appends. For the others, `decision` gets the states from before
        that command. It must then return the same types, tags and data, or the call fails with `id_in_use`.
        """
        return finish(self._core.decide(cast(Any, models), decision, command_id=command_id))

    def select(self, view: "View[A]", read: Callable[[A], B], *, max_age: timedelta | float | None = None) -> B:
        """Brings a view up to date, calls `read` with a connection to one snapshot of it, and returns the result.

        With `max_age`, the view may miss the events and erasures of that time, also your own.
        """
        return finish(self._core.select(view, read, max_age=max_age))

    def follow_view(self, view: "View[Any]") -> None:
        """Keeps a view current until the client is closed. It outlasts outages, and raises any other error."""
        finish(self._core.follow_view(view))

    def rebuild(self, view: "View[Any]") -> None:
        """Drops the tables of a view, and builds them again from the first event. Reads wait for that."""
        finish(self._core.rebuild(view))

    def check_view(self, view: "View[Any]") -> None:
        """Fails with `view_differs` unless the current tables of a view equal those of a new build.

        It is meant for tests, and holds all rows in memory. To test `erase`, call it before and after an erasure.
        """
        finish(self._core.check_view(view))

    def subscribe(
        self,
        name: str,
        *,
        url: str | None = None,
        queue: str | None = None,
        query: AnyQuery = (),
        change_query: bool = False,
        delay: timedelta | float | None = None,
        start: Cursor | int | None = None,
        group_by_tag: str | None = None,
        park_after: int | None = None,
        batch_events: int | None = None,
        batch_bytes: int | None = None,
        timeout: timedelta | float | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> None:
        """Lets Leat send the events that match to a webhook or a queue of SQS, each `delay` after its arrival or later.

        A new subscription begins after the cursor or at the position `start`, or else at the end. An existing one keeps
        its position, and gets the new settings. If its query or `group_by_tag` differs, the call fails with
        `other_subscription`. If it is paused, as after a restore, it stays so, and the call logs a warning.
        """
        subscribing = self._core.subscribe(
            name,
            url=url,
            queue=queue,
            query=query,
            change_query=change_query,
            delay=delay,
            start=start,
            group_by_tag=group_by_tag,
            park_after=park_after,
            batch_events=batch_events,
            batch_bytes=batch_bytes,
            timeout=timeout,
            headers=headers,
        )
        finish(subscribing)

    def unsubscribe(self, name: str) -> None:
        """Deletes a subscription of this stream, if it exists. Events that still wait are not sent."""
        finish(self._core.unsubscribe(name))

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
        """Checks the request of a webhook, and returns its events.

        Pass its headers and unchanged body, or only the event of Lambda. All subscriptions of a store have the same
        keys, so `subscription` names those that you expect. `erased` and `lost` replace the options of the client.
        Events that were gone before their delivery are the error `events_gone`, unless `on_expired` takes them.
        """
        receiving = self._core.receive(
            request, body, subscription=subscription, erased=erased, lost=lost, on_expired=on_expired
        )
        return finish(receiving)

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
        receiving = self._core.receive_sqs(
            message, subscription=subscription, erased=erased, lost=lost, on_expired=on_expired
        )
        return finish(receiving)

    def erase(
        self,
        query: AnyQuery | None = None,
        *,
        positions: Sequence[int] | None = None,
        dry_run: bool = False,
        confirm_all: bool = False,
    ) -> Erasure:
        """Removes the data and metadata of the events that match, or of those at up to 1,000 positions, for good.

        It returns when no read shows them any more. A query that matches every event needs `confirm_all`. A dry run
        only counts.
        """
        return finish(self._core.erase(query, positions=positions, dry_run=dry_run, confirm_all=confirm_all))

    def link(self, query: AnyQuery, *, expires_in: timedelta | float = 3_600) -> Link:
        """Returns an address at which anybody can read and follow the events that match, for up to 30 days."""
        return finish(self._core.link(query, expires_in=expires_in))


def each_of(batches: AsyncIterator[Batch[D]]) -> Iterator[Batch[D]]:
    async def next_batch() -> Batch[D] | None:
        return await anext(batches, None)

    while batch := finish(next_batch()):
        yield batch
