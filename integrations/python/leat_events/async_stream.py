"""`AsyncEventStream`, the public client of one stream for asyncio.

Its methods check their arguments, and pass the work on to the packages beside this file; docs/design/clients.md has the
map. The blocking `EventStream` runs these same methods, so they may wait only through `common.runtime`. The client owns
what its calls share: the connections, the declared events, the cached states of models, and the open views.

Consistency does not depend on that shared memory, because Leat checks the condition of each append. So any number of
clients and processes may use one stream, and a new process only has to read more.
"""

import os
import re
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import nullcontext
from copy import copy
from dataclasses import replace
from datetime import datetime, timedelta
from types import EllipsisType
from typing import TYPE_CHECKING, Any, Literal, Self, TypeVar, overload

from .commands.command import HOLD_SHARE, AsyncDecision, Command, DecisionResult
from .commands.input_hash import hash_input
from .commands.query_command import QueryCommand, as_query
from .commands.repeats import CommandId
from .common.checks import check_choice, check_whole_number, milliseconds
from .common.runtime import Runtime
from .common.turns import Turns
from .common.types import (
    AnyQuery,
    Appended,
    AppendedBatch,
    Batch,
    Condition,
    Cursor,
    D,
    Decided,
    Erasure,
    Event,
    Link,
    Query,
    StoredEvent,
    TypedQuery,
)
from .errors import LeatError, UnknownOutcomeError
from .events.append import MetadataOption, check_events, common_metadata, prepared, with_first_id
from .events.define import EventTypes
from .events.iteration import AsyncIteration
from .events.pace import Pace
from .events.past import AsOf, ReadBounds, cursor_at
from .events.queries import check_cursor, without_copied_tag
from .events.read import Batches, Following, Reader
from .events.routes import (
    DEFAULT_EXTRA_READS,
    ERASED_CHOICES,
    FEED_NAME,
    LOST_CHOICES,
    Routes,
    condition_of,
    explaining_denial,
)
from .events.set_up import SetUp
from .events.stored_form import UNDECLARED
from .http.api import NAME_BYTES_MAX, URL, Api, Json
from .http.connections import Connections, Sender
from .memory import MemorySender, MemoryStore
from .models.handover import start_of
from .models.model import Model
from .models.states import Bounds, States
from .models.watch import Listeners, Watch
from .reactions.deliveries import Body, Delivery, Headers, OnExpired, Reception, incoming_of, message_body
from .reactions.handlers import Handlers
from .reactions.reactor import Receiver
from .reactions.signatures import Signatures
from .reactions.subscriptions import Settings, Subscription, first_position
from .views.nesting import check_outside_apply

if TYPE_CHECKING:
    import httpx2

    from .views.definition import View, ViewStatus
    from .views.registry import Views

A = TypeVar("A")
B = TypeVar("B")
C = TypeVar("C")

TIMEOUT_SECONDS_MIN = 3


class AsyncEventStream(Handlers):
    """A client of one stream for asyncio, with the options and methods of `EventStream`, which describes them.

    Share it between tasks. A call that is cancelled leaves it usable, and `unknown_outcome` tells whether that call may
    have stored its events. Any task may call `aclose` on an iterator, also while another one waits for its next item.
    """

    def __init__(
        self,
        url: str | MemoryStore,
        basin: str,
        stream: str,
        *,
        token: str | None = None,
        events: EventTypes[Any] | None = None,
        undeclared: Literal["error", "deliver"] | None = None,
        metadata: MetadataOption = None,
        timeout: float = 30,
        erased: Literal["error", "deliver", "skip"] = "error",
        lost: Literal["error", "skip"] = "error",
        code_version: str = "",
        extra_reads: int = DEFAULT_EXTRA_READS,
        http: "httpx2.AsyncClient | Callable[[], httpx2.AsyncClient] | None" = None,
    ) -> None:
        """Takes the options of `EventStream`.

        Raises `ValueError` or `TypeError` for a wrong address or option.

        Example:
            shop = AsyncEventStream("http://127.0.0.1:4437", "ticket-shop", "orders", events=PLACED | PAID)
        """
        check_address(url, basin, stream)
        if not TIMEOUT_SECONDS_MIN <= timeout < float("inf"):
            raise ValueError(f"timeout must be at least {TIMEOUT_SECONDS_MIN} seconds and finite, but is {timeout!r}")
        check_choice(erased, ERASED_CHOICES, "erased")
        check_choice(lost, LOST_CHOICES, "lost")
        check_whole_number(extra_reads, "extra_reads")
        if not isinstance(code_version, str):
            raise TypeError(f"code_version must be a string, but is {code_version!r}")
        if events is not None and not isinstance(events, EventTypes):
            raise TypeError(f"events must be the result of event_type, or several joined by |, but is {events!r}")
        declarations = (UNDECLARED if events is None else events.declarations).for_client(undeclared)
        self._metadata = metadata if callable(metadata) else common_metadata(metadata)
        runtime = self._new_runtime()
        sender: Sender
        if isinstance(url, MemoryStore):
            sender = MemorySender(url, runtime)
        else:
            sender = Connections(url, timeout / 2, runtime, http)
        api = Api(sender, runtime, token=token, timeout=timeout)
        self._routes = Routes(
            api, basin, stream, erased=erased, lost=lost, declarations=declarations, extra_reads=extra_reads
        )
        self._receiver = Receiver(self._routes, Signatures(api))
        self._states = States(self._routes, code_version)
        self._turns = Turns(runtime, HOLD_SHARE * timeout)
        self._code_version = code_version
        # The views are keyed by process id, because a fork must not use the temporary tables of its parent.
        self._views_by_process: dict[int, Views] = {}
        # The client of `$all` from which this one comes, whose views an erasure reaches, too.
        self._feed: AsyncEventStream | None = None

    def for_stream(self, name: str) -> Self:
        """Returns a client for another stream of the basin. It sends no request, so call it whenever you need one.

        It shares the options, connections, cached states and turns of this client, but opens its own views. So if it
        has any, either reuse it or close it, which removes their temporary tables. Otherwise you need not close it.

        Closing it ends only its own calls. Closing the client that you have constructed ends the calls of all.

        Raises `ValueError` for a wrong name.

        Example:
            await bank.for_stream("account-ann").append([Event("deposited", data=100)])
        """
        check_path_name("stream", name)
        client = copy(self)
        client._routes = self._routes.for_stream(name)
        client._receiver = self._receiver.for_stream(client._routes)
        client._states = self._states.for_stream(client._routes)
        client._views_by_process = {}
        feed = self if self._routes.name == FEED_NAME else self._feed
        client._feed = None if name == FEED_NAME else feed
        return client

    def _new_runtime(self) -> Runtime:
        from .common.async_runtime import Asyncio

        return Asyncio()

    def _views(self) -> "Views":
        """The views of this process. Their modules are imported late, so that programs without views start faster."""
        from .views.registry import Views

        existing = self._views_by_process.get(os.getpid())
        return existing or self._views_by_process.setdefault(os.getpid(), Views(self._routes, self._code_version))

    async def __aenter__(self) -> Self:
        self._routes.api.open()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes the connections, ends `follow`, `watch` and `follow_view`, and removes temporary tables.

        The client stays closed until this event loop has ended, or `async with` or `set_up` opens it again.

        Raises nothing if the client is closed already.
        """
        try:
            await self._routes.api.close()
        finally:
            if views := self._views_by_process.pop(os.getpid(), None):
                views.close()

    async def set_up(self) -> None:
        """Creates the basin and the stream with infinite retention, as far as they are missing.

        For `$all`, it creates a basin that creates streams on append, and its feed, with history and an index. It
        changes no existing setting, and logs a warning for each that differs.

        Raises `LeatError` with `permission_denied` if the token may neither create nor read the stream, and with
        `resource_already_exists` if `$all` is an ordinary stream, or the feed has another name.
        """
        self._routes.api.open()
        await SetUp(self._routes).run()

    async def append(self, events: Sequence[Event], condition: Condition | None = None) -> Appended:
        """Stores all events or none, and at most once, however often the request has to be sent.

        Raises `TypeError` for an event that does not fit, `LeatError` with `condition_failed` or `id_in_use`, and
        `UnknownOutcomeError` if the events may be stored.

        Example:
            await shop.append([Event("placed", ["order:1"], {"cents": 900})], Condition([{"tags": ["order:1"]}]))
        """
        check_outside_apply("append")
        if not check_events(events, "events"):
            raise ValueError("An append needs at least one event")
        checked = None
        query: Query = []
        if condition is not None:
            if not isinstance(condition, Condition):
                raise TypeError(f"condition must be a Condition, but is {condition!r}")
            query = list(map(without_copied_tag, self._routes.bind(condition.fail_if_events_match).items))
            checked = condition_of(query, check_cursor(condition.after))
        identified = with_first_id(prepared(events, query, self._routes.declarations, common_metadata(self._metadata)))
        return await self._routes.append(identified, checked, has_own_id=events[0].id is not None)

    async def append_skipping_stored(self, events: Sequence[Event]) -> AppendedBatch:
        """Stores the events whose id neither the stream nor an earlier event of the batch has, all or none of them.

        Use it for a source that delivers at least once, and forms other batches each time. It is always safe to retry.

        Raises `TypeError` for an event that does not fit, and `UnknownOutcomeError` if the events may be stored. Raises
        `LeatError` with `id_in_use` if the event at its `index` has the id of another event, and with `invalid` if one
        has no id.

        Example:
            await meters.append_skipping_stored([Event("read", [], kwh, id=key) for key, kwh in messages])
        """
        check_outside_apply("append_skipping_stored")
        if not check_events(events, "events"):
            raise ValueError("An append needs at least one event")
        stored_form = prepared(events, [], self._routes.declarations, common_metadata(self._metadata))
        return await self._routes.append_skipping_stored(stored_form)

    async def repeat(self, error: UnknownOutcomeError) -> Appended:
        """Sends an append with an unknown outcome again. Its events are stored at most once.

        Raises what `append` does, and `ValueError` for an append to another stream.
        """
        if not isinstance(error, UnknownOutcomeError) or error.pending is None:
            raise TypeError(f"repeat needs the UnknownOutcomeError of an append, but got {error!r}")
        return await self._routes.repeat(error.pending)

    async def read(
        self,
        query: Query | TypedQuery[D] = (),
        *,
        after: Cursor | None = None,
        before: int | None = None,
        limit: int | None = None,
        backwards: bool = False,
        from_time: datetime | None = None,
        until: datetime | None = None,
        as_of: AsOf | None = None,
    ) -> Batch[D]:
        """Returns the events that match, up to `limit`, and the cursor for a condition or for the next read.

        Raises `LeatError` with `event_erased`, `event_lost`, `events_gone`, `bad_event` or `unknown_version`, and with
        `other_history` or `beyond_end` if `after` or `as_of` does not fit the stream.

        Example:
            events, cursor = await shop.read([{"tags": ["order:1"]}])
        """
        if limit is not None and (not isinstance(limit, int) or limit < 1):
            raise ValueError(f"limit must be an int of at least 1, but is {limit!r}")
        reader = Reader(self._routes, query)
        bounds = ReadBounds(check_cursor(after), before, from_time, until, as_of)
        start, before = await bounds.resolve(self._routes, reader.query)
        read = reader.backwards if backwards else reader.forwards
        return await read(start, before, limit)

    async def last(
        self, query: Query | TypedQuery[D] = (), *, until: datetime | None = None, as_of: AsOf | None = None
    ) -> StoredEvent[D] | None:
        """Returns the newest event that matches.

        Raises what `read` does.
        """
        batch = await self.read(query, limit=1, backwards=True, until=until, as_of=as_of)
        return batch.events[0] if batch.events else None

    def catch_up(
        self,
        query: Query | TypedQuery[D] = (),
        *,
        after: Cursor | None = None,
        before: int | None = None,
        from_time: datetime | None = None,
        until: datetime | None = None,
        as_of: AsOf | None = None,
    ) -> AsyncGenerator[Batch[D], None]:
        """Yields the events that match in batches of up to 1,000, and then ends. Its bounds are those of `read`.

        Raises what `read` does, during the iteration.
        """
        bounds = ReadBounds(check_cursor(after), before, from_time, until, as_of)
        return AsyncIteration(self._routes.api, Batches(Reader(self._routes, query), bounds))

    def follow(
        self,
        query: Query | TypedQuery[D] = (),
        *,
        after: Cursor | None = None,
        interval: timedelta | float | None = None,
    ) -> AsyncGenerator[Batch[D], None]:
        """Yields the events that match in batches of up to 1,000, and waits for more until the client is closed.

        `interval` is the pause in seconds between two requests at the end of the stream. Without it, a request always
        waits at Leat, which holds an invocation on Lambda.

        Raises what `read` does, during the iteration.

        Example:
            async for events, cursor in shop.follow([{"types": ["paid"]}], after=saved_cursor):
                print(events)
        """
        batches = Following(Reader(self._routes, query), check_cursor(after), Pace(self._routes.api, interval))
        return AsyncIteration(self._routes.api, batches)

    async def state(self, model: Model[A], *, as_of: AsOf | None = None) -> A:
        """Returns the current state of a model. The caller may change it.

        Raises what `read` or `apply` does, `TypeError` for a state that cannot be saved, and `LeatError` with
        `other_edition` if its events keep being erased.

        Example:
            cents = await bank.state(balance, as_of=datetime(2026, 3, 31, 23, 59, 59, tzinfo=UTC))
        """
        if not isinstance(model, Model):
            raise TypeError(f"state needs a Model, but got {model!r}")
        identity = self._states.identify(model)
        if as_of is None:
            folded = await self._states.read(identity, Bounds())
            await self._states.keep(folded)
        else:
            folded = await self._states.read_past(identity, await cursor_at(self._routes, identity.model.query, as_of))
        state: A = folded.state()
        return state

    def watch(
        self,
        model: Model[A],
        *,
        interval: timedelta | float | None = None,
        on_offline: Callable[[LeatError], object] | None = None,
        on_online: Callable[[], object] | None = None,
    ) -> AsyncGenerator[A, None]:
        """Yields the state of a model, and then each different one, also after an erasure, until the client is closed.

        `on_offline` and `on_online` may be coroutine functions.

        Raises what `state` does, unless that can pass, and `LeatError` with `no_index`, during the iteration.

        Example:
            async for cents in bank.watch(balance, interval=5):
                print(cents)
        """
        if not isinstance(model, Model):
            raise TypeError(f"watch needs a Model, but got {model!r}")
        pace = Pace(self._routes.api, interval)
        listeners = Listeners(on_offline, on_online)
        states = Watch[A](self._routes, self._states, self._states.identify(model), pace, listeners)
        return AsyncIteration(self._routes.api, states)

    def refresh(self) -> None:
        """Makes each `watch` and `follow` of this client poll now, and not at the end of its interval or backoff.

        They then yield all that was stored before this call. It does not wait for that, and any thread may call it.

        Raises nothing: the error of a poll reaches its follower.
        """
        self._routes.api.refresh()

    async def drop_states(self) -> None:
        """Drops all saved states of the stream. Running clients drop theirs with their next read.

        Raises `LeatError` if Leat refuses the request, or does not answer in time.
        """
        await self._states.drop()

    @overload
    async def decide(
        self,
        models: Model[A],
        decision: Callable[[A], DecisionResult],
        *,
        command_id: str | None = None,
        command_name: str | None = None,
        input: object = None,
        input_key: str | EllipsisType = ...,
    ) -> Decided | None: ...

    @overload
    async def decide(
        self,
        models: tuple[Model[A], Model[B]],
        decision: Callable[[A, B], DecisionResult],
        *,
        command_id: str | None = None,
        command_name: str | None = None,
        input: object = None,
        input_key: str | EllipsisType = ...,
    ) -> Decided | None: ...

    @overload
    async def decide(
        self,
        models: tuple[Model[A], Model[B], Model[C]],
        decision: Callable[[A, B, C], DecisionResult],
        *,
        command_id: str | None = None,
        command_name: str | None = None,
        input: object = None,
        input_key: str | EllipsisType = ...,
    ) -> Decided | None: ...

    @overload
    async def decide(
        self,
        models: Query | TypedQuery[D],
        decision: Callable[[list[StoredEvent[D]]], DecisionResult],
        *,
        command_id: str | None = None,
        command_name: str | None = None,
        input: object = None,
        input_key: str | EllipsisType = ...,
    ) -> Decided | None: ...

    @overload
    async def decide(
        self,
        models: list[Model[Any]],
        decision: AsyncDecision,
        *,
        command_id: str | None = None,
        command_name: str | None = None,
        input: object = None,
        input_key: str | EllipsisType = ...,
    ) -> Decided | None: ...

    async def decide(
        self,
        models: Model[Any] | Sequence[Model[Any]] | Query | TypedQuery[Any],
        decision: AsyncDecision,
        *,
        command_id: str | None = None,
        command_name: str | None = None,
        input: object = None,
        input_key: str | EllipsisType = ...,
    ) -> Decided | None:
        """Appends the events that `decision` returns for the states of the models. It may be a coroutine function.

        The result has the stored `events`, and is `None` if there are none. With a query in place of the models,
        `decision` gets the list of the events that match.

        Raises what `state`, `decision` or `append` does, `TypeError` if a model cannot apply the new events, and
        `LeatError` with `condition_failed` or `timed_out` if other commands take all of its time.

        Example:
            await bank.decide(balance, lambda cents: [MONEY.event(Withdrawn("ann", 70))] if cents >= 70 else [])
        """
        check_outside_apply("decide")
        query = as_query(models)
        several: list[object] = list(models) if isinstance(models, list | tuple) else [models]
        checked = [model for model in several if isinstance(model, Model)]
        if query is None and (not checked or len(checked) < len(several)):
            raise TypeError(f"decide needs a Model, or a tuple or list of them, or a query, but got {models!r}")
        if command_id is not None and (not isinstance(command_id, str) or not command_id):
            raise ValueError(f"command_id must be a string that is not empty, but is {command_id!r}")
        hashed = hash_input(command_id, command_name, input, input_key)
        identified = None if command_id is None else CommandId(self._routes, command_id, hashed)
        metadata = common_metadata(self._metadata)
        if query is not None:
            return await QueryCommand(self._routes, query, decision, identified, metadata).run()
        return await Command(self._routes, self._states, self._turns, checked, decision, identified, metadata).run()

    @overload
    async def select(
        self, view: "View[A]", read: Callable[[A], Awaitable[B]], *, max_age: timedelta | float | None = None
    ) -> B: ...

    @overload
    async def select(
        self, view: "View[A]", read: Callable[[A], B], *, max_age: timedelta | float | None = None
    ) -> B: ...

    async def select(
        self, view: "View[A]", read: Callable[[A], object], *, max_age: timedelta | float | None = None
    ) -> object:
        """Returns what `read` finds in a current view. It is a coroutine function only for PostgreSQL.

        Raises `LeatError` with `view_stopped` at an event for which `apply` or `erase` has failed, with `timed_out`
        after the `timeout` of the view, and with `unknown_version`, `bad_event`, `events_gone`, `event_lost`,
        `erase_needed` or `no_index`. An error of `read`, and a passing error of the database, are passed on.

        Example:
            names = await club.select(members, lambda db: db.execute("SELECT name FROM members").fetchall())
        """
        if not callable(read):
            raise TypeError(f"select needs a function that gets the connection, but got {read!r}")
        seconds = None if max_age is None else milliseconds(max_age, "max_age") / 1_000
        return await self._views().open(view, "select").select(view, read, seconds)

    async def follow_view(self, view: "View[Any]") -> None:
        """Keeps a view current until the call is cancelled, or the client is closed.

        Raises what `select` does, unless that can pass.
        """
        await self._views().open(view, "follow_view").follow(view)

    async def view_status(self, view: "View[Any]") -> "ViewStatus":
        """Tells how far a view has got, whether it has stopped, which events it has set aside, and where it is.

        Raises `LeatError` if the request fails, and any error of the database.
        """
        return await self._views().open(view, "view_status").status()

    async def rebuild(self, view: "View[Any]") -> None:
        """Drops the tables of a view, and builds them again from the first event.

        Raises what `select` does.
        """
        await self._views().open(view, "rebuild").rebuild(view)

    async def publish_view(self, view: "View[Any]", name: str, *, max_age: timedelta | float | None = None) -> None:
        """Builds a view in PostgreSQL, and then points the schema `name` at it, as `EventStream.publish_view` does.

        Raises `LeatError` with `publish_refused` or `timed_out`, and what `select` does.
        """
        await self._views().open(view, "publish_view").publish(view, name, max_age)

    async def check_view(self, view: "View[Any]") -> None:
        """Fails with `view_differs` unless the current tables of a view equal those of a new build.

        Raises what `select` does, too.
        """
        await self._views().open(view, "check_view").check(view)

    async def subscribe(
        self,
        name: str,
        *,
        url: str | None = None,
        queue: str | None = None,
        query: AnyQuery | None = None,
        change_query: bool = False,
        delay: timedelta | float | None = None,
        when: Literal["arrival", "due"] | None = None,
        start: Cursor | int | None = None,
        group_by_tag: str | None = None,
        park_after: int | None = None,
        batch_events: int | None = None,
        batch_bytes: int | None = None,
        timeout: timedelta | float | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> None:
        """Lets Leat send the events that match to a webhook or a queue of SQS.

        Raises `LeatError` with `other_subscription` if an existing one has another stream, kind of receiver,
        `when`, `group_by_tag` or query, or a delay that the call leaves out.

        Example:
            await shop.subscribe("mails", url="https://shop.example/hook", query=PAID.query(), change_query=True)
        """
        if not isinstance(change_query, bool):
            raise TypeError(f"change_query must be True or False, but is {change_query!r}")
        settings = Settings(
            url=url,
            queue=queue,
            query=None if query is None else self._routes.bind(query).items,
            delay_ms=None if delay is None else milliseconds(delay, "delay"),
            when=when,
            position=first_position(start),
            history=start.history if isinstance(start, Cursor) else None,
            group_by_tag=group_by_tag,
            park_after=None if park_after is None else check_whole_number(park_after, "park_after"),
            batch_events=None if batch_events is None else check_whole_number(batch_events, "batch_events"),
            batch_bytes=None if batch_bytes is None else check_whole_number(batch_bytes, "batch_bytes"),
            timeout_ms=None if timeout is None else milliseconds(timeout, "timeout"),
            headers=None if headers is None else dict(headers),
        )
        with explaining_denial(settings.query or []):
            await Subscription(self._routes, name).ensure(settings, change_query=change_query)
        self._receiver.group_prefixes[name] = group_by_tag

    async def unsubscribe(self, name: str) -> None:
        """Deletes a subscription of this stream, if it exists. Events that still wait are not sent.

        Raises `LeatError` with `other_subscription` if it follows another stream.
        """
        await Subscription(self._routes, name).delete()

    async def receive(
        self,
        request: Headers,
        body: Body | None = None,
        *,
        subscription: str | Sequence[str],
        erased: Literal["error", "deliver", "skip"] | None = None,
        lost: Literal["error", "skip"] | None = None,
        on_expired: OnExpired | None = None,
    ) -> Delivery:
        """Checks the request of a webhook, and returns its events. `on_expired` may be a coroutine function.

        Raises what `read` does, and `LeatError` with `bad_signature`, `bad_delivery` or `other_subscription`.
        """
        reception = Reception(self._routes, subscription, erased=erased, lost=lost, on_expired=on_expired)
        incoming = incoming_of(request, body)
        await self._receiver.signatures.check(incoming.signature, incoming.body)
        return await reception.resolve(reception.open(incoming.body))

    async def receive_sqs(
        self,
        message: Mapping[str, Any] | str,
        *,
        subscription: str | Sequence[str],
        erased: Literal["error", "deliver", "skip"] | None = None,
        lost: Literal["error", "skip"] | None = None,
        on_expired: OnExpired | None = None,
    ) -> Delivery:
        """Returns the event in a message of SQS, as boto3 or Lambda passes it.

        Raises what `read` does, and `LeatError` with `bad_delivery` or `other_subscription`.
        """
        reception = Reception(self._routes, subscription, erased=erased, lost=lost, on_expired=on_expired)
        return await reception.resolve(reception.open(message_body(message)))

    async def erase(
        self,
        query: AnyQuery | None = None,
        *,
        positions: Sequence[int] | None = None,
        dry_run: bool = False,
        confirm_all: bool = False,
        copies_only: bool = False,
        views: "Sequence[View[Any]] | None" = None,
        materialized_views: Sequence[str] = (),
    ) -> Erasure:
        """Removes the data and metadata of the events that match, or of those at up to 1,000 positions, for good.

        Name the `views` that have these events. The call brings them up to date, saves their copies, and drops the
        tables of their other versions. A client from `for_stream` does that for its stream, and for `$all` if it comes
        from there. It builds no view that both lack, and warns instead.

        List the `materialized_views` of PostgreSQL, as `schema.name`, that you refresh yourself, or that have no
        personal data. Any other that reads the tables of `views` fails the call, after the events are erased.

        A feed has only copies, so it refuses the call without `copies_only`. `for_stream(name).erase` reaches both the
        events and their copies.

        Raises `LeatError` with `erasure_incomplete` if it may be done in part, also in a view. Then call it again.

        Example:
            await shop.erase([{"tags": ["customer:7"]}])
        """
        flags = {"dry_run": dry_run, "confirm_all": confirm_all, "copies_only": copies_only}
        for flag, value in flags.items():
            if not isinstance(value, bool):
                raise TypeError(f"{flag} must be True or False, but is {value!r}")
        is_list = isinstance(materialized_views, Sequence) and not isinstance(materialized_views, str)
        if not is_list or not all(isinstance(name, str) for name in materialized_views):
            raise TypeError(f"materialized_views must be a list of names, but is {materialized_views!r}")
        bound = self._routes.bind(() if query is None else query)
        selection: Json
        if query is not None and positions is None:
            selection = {"query": bound.items}
        elif positions is not None and query is None:
            selection = {"positions": [check_whole_number(position, "A position") for position in positions]}
        else:
            raise TypeError("erase needs either a query or positions")
        feed = self._feed._views() if views and self._feed else None
        async with (
            nullcontext()
            if views is None
            else self._views().erasing(views, feed, dry_run=dry_run, listed=materialized_views)
        ):
            with explaining_denial(bound.items):
                erasure = await self._routes.erase(selection | flags)
        types = Counter[str]()
        for name, count in erasure.types.items():
            types[bound.declarations.name_of(name)] += count
        return replace(erasure, types=dict(types))

    async def link(self, query: AnyQuery | Model[Any], *, expires_in: timedelta | float = 3_600) -> Link:
        """Returns an address at which anybody can read and follow the events that match, for up to 30 days.

        The link for a model is for its query, and brings its state, which must be plain JSON. A page begins with that
        state if both clients have the same `code_version`, and its model has the same name, version, query and initial
        state. One of the two versions must be set, and its `apply` must give the same results.

        Raises `ValueError` for a query for all events, `LeatError` with `permission_denied`, and what `state` does.
        """
        if not isinstance(query, Model):
            return await self._link(self._routes.bind(query).items, expires_in)
        identity = self._states.identify(query)
        link = await self._link(identity.model.query, expires_in)
        folded = await self._states.read(identity, Bounds())
        await self._states.keep(folded)
        return replace(link, start=start_of(folded, lost=self._routes.lost, code_version=self._code_version))

    async def _link(self, items: Query, expires_in: timedelta | float) -> Link:
        if {} in items:
            raise ValueError("Each item in the query of a link needs a type or tag, or the link would read all events")
        with explaining_denial(items):
            return await self._routes.link(items, milliseconds(expires_in, "expires_in") // 1_000)


def check_address(url: str | MemoryStore, basin: str, stream: str) -> None:
    is_address = isinstance(url, str) and re.fullmatch(URL, url)
    if not is_address and not isinstance(url, MemoryStore):
        # The message leaves out the URL, which may have a password or a link.
        raise ValueError("url must be an address such as http://127.0.0.1:4437, without a user name, ? or #")
    check_path_name("basin", basin)
    check_path_name("stream", stream)


def check_path_name(kind: str, name: str) -> None:
    # A URL cannot have dots as a part of its path.
    if not isinstance(name, str) or name in ("", ".", "..") or len(name.encode()) > NAME_BYTES_MAX:
        raise ValueError(f"{name!r} cannot be the name of a {kind}")
