"""The blocking client of one stream. It runs the methods of the client for asyncio without an event loop."""

from collections.abc import Callable, Generator, Mapping, Sequence
from copy import copy
from datetime import datetime, timedelta
from types import EllipsisType
from typing import TYPE_CHECKING, Any, Literal, Self, TypeVar, cast, overload

from .async_stream import AsyncEventStream
from .commands.command import Decision
from .common.runtime import Blocking, Runtime, finish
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
from .events.append import MetadataOption
from .events.define import EventTypes
from .events.iteration import Iteration
from .events.past import AsOf
from .events.routes import DEFAULT_EXTRA_READS
from .memory import MemoryStore
from .models.model import Model
from .reactions.deliveries import Body, Delivery, Headers, OnExpired
from .reactions.handlers import Handlers

if TYPE_CHECKING:
    import httpx2

    from .views.definition import View, ViewStatus

A = TypeVar("A")
B = TypeVar("B")
C = TypeVar("C")


class BlockingCore(AsyncEventStream):
    def _new_runtime(self) -> Runtime:
        return Blocking()


class EventStream(Handlers):
    """A client of one stream. Share it between threads: it has the connections, the states and the turns.

    Any thread may call `close` on an iterator, also while another one waits for its next item.

    Each request can fail with a `LeatError`, such as `no_answer`, `permission_denied`, `stream_not_found` or `closed`.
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
        http: "httpx2.Client | Callable[[], httpx2.Client] | None" = None,
    ) -> None:
        """A failing request or a conflicting decision is repeated for `timeout` seconds.

        One attempt may be silent for half of that time.

        One final `/v1` of `url` is dropped, so a stage named `v1` needs `/v1/v1`. A gateway that permits only some
        routes must include `POST …/events/query`, which long queries and commands use.

        `events` are declared types, which the client checks in each new event, and upcasts in each stored one. A stored
        event of another type then fails with `unknown_version`, and a new one is refused, unless you pass
        `undeclared="deliver"`.

        `metadata` is added to each new event. It can be a function, which is called once for each append or command.

        With a `code_version`, such as the id of a deployment, the states of all models are saved in Leat, and shared
        with the clients that have the same one. Without it, that holds only for models with a `version`.

        A long read fetches several ranges at once, while the process has fewer than `extra_reads` such requests. That
        includes folds and builds of views. For a minute after a 429, it uses none.

        `http` is a client of httpx2 with your own signatures, certificates or tracing, which you close. It can also be
        a function that creates one, which is called for each process and event loop, and after a failed connection.

        Raises `ValueError` or `TypeError` for a wrong address or option.

        Example:
            shop = EventStream("http://127.0.0.1:4437", "ticket-shop", "orders", events=PLACED | PAID)
        """
        self._core = BlockingCore(
            url,
            basin,
            stream,
            token=token,
            events=events,
            undeclared=undeclared,
            metadata=metadata,
            timeout=timeout,
            erased=erased,
            lost=lost,
            code_version=code_version,
            extra_reads=extra_reads,
            http=cast(Any, http),
        )
        self._receiver = self._core._receiver

    def for_stream(self, name: str) -> Self:
        """Returns a client for another stream of the basin. It sends no request, so call it whenever you need one.

        It shares the options, connections, cached states and turns of this client, but opens its own views. So if it
        has any, either reuse it or close it, which removes their temporary tables. Otherwise you need not close it.

        Closing it ends only its own calls. Closing the client that you have constructed ends the calls of all.

        Raises `ValueError` for a wrong name.

        Example:
            bank.for_stream("account-ann").append([Event("deposited", data=100)])
        """
        client = copy(self)
        client._core = self._core.for_stream(name)
        client._receiver = client._core._receiver
        return client

    def __enter__(self) -> Self:
        finish(self._core.__aenter__())
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connections, ends `follow`, `watch` and `follow_view`, and removes temporary tables.

        Other calls that are under way send no further request. `with` or `set_up` opens the client again.

        Raises nothing if the client is closed already.
        """
        finish(self._core.close())

    def set_up(self) -> None:
        """Creates the basin and the stream with infinite retention, as far as they are missing.

        For `$all`, it creates a basin that creates streams on append, and its feed, with history and an index. It
        changes no existing setting, and logs a warning for each that differs.

        Raises `LeatError` with `permission_denied` if the token may neither create nor read the stream, and with
        `resource_already_exists` if `$all` is an ordinary stream, or the feed has another name.
        """
        finish(self._core.set_up())

    def append(self, events: Sequence[Event], condition: Condition | None = None) -> Appended:
        """Stores all events or none, and at most once, however often the request has to be sent.

        Raises `TypeError` for an event that does not fit, `LeatError` with `condition_failed` or `id_in_use`, and
        `UnknownOutcomeError` if the events may be stored.

        Example:
            shop.append([Event("placed", ["order:1"], {"cents": 900})], Condition([{"tags": ["order:1"]}]))
        """
        return finish(self._core.append(events, condition))

    def append_skipping_stored(self, events: Sequence[Event]) -> AppendedBatch:
        """Stores the events whose id neither the stream nor an earlier event of the batch has, all or none of them.

        Use it for a source that delivers at least once, and forms other batches each time. It is always safe to retry.

        Raises `TypeError` for an event that does not fit, and `UnknownOutcomeError` if the events may be stored. Raises
        `LeatError` with `id_in_use` if the event at its `index` has the id of another event, and with `invalid` if one
        has no id.

        Example:
            meters.append_skipping_stored([Event("read", [], kwh, id=key) for key, kwh in messages])
        """
        return finish(self._core.append_skipping_stored(events))

    def repeat(self, error: UnknownOutcomeError) -> Appended:
        """Sends an append with an unknown outcome again, also one of another client. It is stored at most once.

        Raises what `append` does, and `ValueError` for an append to another stream.
        """
        return finish(self._core.repeat(error))

    def read(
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
        """Returns the events that match, up to `limit`, and the cursor for a condition or for the next read forwards.

        `before` is a position. Backwards, the newest event comes first, and the cursor is where the read has begun.
        `from_time` is the first time that the read includes, and `until` the first that it leaves out. `as_of` is the
        last position, cursor or time that it includes.

        Raises `LeatError` with `event_erased`, `event_lost`, `events_gone`, `bad_event` or `unknown_version`, and with
        `other_history` or `beyond_end` if `after` or `as_of` does not fit the stream.

        Example:
            events, cursor = shop.read([{"tags": ["order:1"]}])
        """
        reading = self._core.read(
            query,
            after=after,
            before=before,
            limit=limit,
            backwards=backwards,
            from_time=from_time,
            until=until,
            as_of=as_of,
        )
        return finish(reading)

    def last(
        self, query: Query | TypedQuery[D] = (), *, until: datetime | None = None, as_of: AsOf | None = None
    ) -> StoredEvent[D] | None:
        """Returns the newest event that matches.

        Raises what `read` does.
        """
        return finish(self._core.last(query, until=until, as_of=as_of))

    def catch_up(
        self,
        query: Query | TypedQuery[D] = (),
        *,
        after: Cursor | None = None,
        before: int | None = None,
        from_time: datetime | None = None,
        until: datetime | None = None,
        as_of: AsOf | None = None,
    ) -> Generator[Batch[D], None, None]:
        """Yields the events that match in batches of up to 1,000, and then ends. Its bounds are those of `read`.

        It requests the next batch while you handle the present one.

        Raises what `read` does, during the iteration.
        """
        batches = self._core.catch_up(query, after=after, before=before, from_time=from_time, until=until, as_of=as_of)
        return Iteration(batches)

    def follow(
        self,
        query: Query | TypedQuery[D] = (),
        *,
        after: Cursor | None = None,
        interval: timedelta | float | None = None,
    ) -> Generator[Batch[D], None, None]:
        """Yields the events that match in batches of up to 1,000, and waits for more until the client is closed.

        `interval` is the pause in seconds between two requests at the end of the stream. Without it, a request always
        waits at Leat, which holds an invocation on Lambda.

        Raises what `read` does, during the iteration.

        Example:
            for events, cursor in shop.follow([{"types": ["paid"]}], after=saved_cursor):
                print(events)
        """
        return Iteration(self._core.follow(query, after=after, interval=interval))

    def state(self, model: Model[A], *, as_of: AsOf | None = None) -> A:
        """Returns the current state of a model. The caller may change it.

        With `as_of`, it folds the events up to and including that position, cursor or time, and saves nothing.

        Raises what `read` or `apply` does, `TypeError` for a state that cannot be saved, and `LeatError` with
        `other_edition` if its events keep being erased.

        Example:
            cents = bank.state(balance, as_of=datetime(2026, 3, 31, 23, 59, 59, tzinfo=UTC))
        """
        return finish(self._core.state(model, as_of=as_of))

    def watch(
        self,
        model: Model[A],
        *,
        interval: timedelta | float | None = None,
        on_offline: Callable[[LeatError], object] | None = None,
        on_online: Callable[[], object] | None = None,
    ) -> Generator[A, None, None]:
        """Yields the state of a model, and then each different one, also after an erasure, until the client is closed.

        It outlasts outages. It calls `on_offline` when one begins, or else logs a warning, and `on_online` when the
        state is current again. `interval` is that of `follow`.

        Raises what `state` does, unless that can pass, and `LeatError` with `no_index`, during the iteration.

        Example:
            for cents in bank.watch(balance, interval=5):
                print(cents)
        """
        return Iteration(self._core.watch(model, interval=interval, on_offline=on_offline, on_online=on_online))

    def refresh(self) -> None:
        """Makes each `watch` and `follow` of this client poll now, and not at the end of its interval or backoff.

        They then yield all that was stored before this call. It does not wait for that, and any thread may call it.

        Raises nothing: the error of a poll reaches its follower.
        """
        self._core.refresh()

    def drop_states(self) -> None:
        """Drops all saved states of the stream. Running clients drop theirs with their next read.

        The token needs `reconfigure-stream`.

        Raises `LeatError` if Leat refuses the request, or does not answer in time.
        """
        finish(self._core.drop_states())

    @overload
    def decide(
        self,
        models: Model[A],
        decision: Callable[[A], Sequence[Event]],
        *,
        command_id: str | None = None,
        command_name: str | None = None,
        input: object = None,
        input_key: str | EllipsisType = ...,
    ) -> Decided | None: ...

    @overload
    def decide(
        self,
        models: tuple[Model[A], Model[B]],
        decision: Callable[[A, B], Sequence[Event]],
        *,
        command_id: str | None = None,
        command_name: str | None = None,
        input: object = None,
        input_key: str | EllipsisType = ...,
    ) -> Decided | None: ...

    @overload
    def decide(
        self,
        models: tuple[Model[A], Model[B], Model[C]],
        decision: Callable[[A, B, C], Sequence[Event]],
        *,
        command_id: str | None = None,
        command_name: str | None = None,
        input: object = None,
        input_key: str | EllipsisType = ...,
    ) -> Decided | None: ...

    @overload
    def decide(
        self,
        models: Query | TypedQuery[D],
        decision: Callable[[list[StoredEvent[D]]], Sequence[Event]],
        *,
        command_id: str | None = None,
        command_name: str | None = None,
        input: object = None,
        input_key: str | EllipsisType = ...,
    ) -> Decided | None: ...

    @overload
    def decide(
        self,
        models: list[Model[Any]],
        decision: Decision,
        *,
        command_id: str | None = None,
        command_name: str | None = None,
        input: object = None,
        input_key: str | EllipsisType = ...,
    ) -> Decided | None: ...

    def decide(
        self,
        models: Model[Any] | Sequence[Model[Any]] | Query | TypedQuery[Any],
        decision: Decision,
        *,
        command_id: str | None = None,
        command_name: str | None = None,
        input: object = None,
        input_key: str | EllipsisType = ...,
    ) -> Decided | None:
        """Calls `decision` with the state of each model, and appends the events that it returns.

        If a conflicting event came meanwhile, it calls `decision` again, which therefore must have no other effect.
        The result has the stored `events`, and is `None` if there are none. With a query in place of the models,
        `decision` gets the list of the events that match.

        Of all commands with one `command_id`, only one appends. Unless a later call has the same `input`, `decision`
        gets the states from before that command. It must then return the same types, tags and data, or the call fails
        with `id_in_use`. A retry returns the events of the first call.

        `input` is what the caller has asked for, as JSON, a dataclass or a Pydantic model. A call with the same
        `command_id`, `command_name` and `input` is a retry, and gets the first result. Its decision runs only if it
        reads a tag such as `account:bob`, and the stored events have only other `account:` tags, which it must then
        yield. So include the caller, unless the id is unique to them. The events keep a hash of the input, so one with
        personal data needs the secret `input_key`.

        Raises what `state`, `decision` or `append` does, `TypeError` if a model cannot apply the new events, and
        `LeatError` with `condition_failed` or `timed_out` if other commands take all of its time.

        Example:
            bank.decide(balance, lambda cents: [MONEY.event(Withdrawn("ann", 70))] if cents >= 70 else [])
        """
        deciding = self._core.decide(
            cast(Any, models),
            decision,
            command_id=command_id,
            command_name=command_name,
            input=input,
            input_key=input_key,
        )
        return finish(deciding)

    def select(self, view: "View[A]", read: Callable[[A], B], *, max_age: timedelta | float | None = None) -> B:
        """Brings a view up to date, calls `read` with a connection to one snapshot of it, and returns the result.

        With `max_age`, the view may miss the events and erasures of that time, also your own.

        Raises `LeatError` with `view_stopped` at an event for which `apply` or `erase` has failed, with `timed_out`
        after the `timeout` of the view, and with `unknown_version`, `bad_event`, `events_gone`, `event_lost`,
        `erase_needed` or `no_index`. An error of `read`, and a passing error of the database, are passed on.

        Example:
            names = club.select(members, lambda db: db.execute("SELECT name FROM members").fetchall())
        """
        return finish(self._core.select(view, read, max_age=max_age))

    def follow_view(self, view: "View[Any]") -> None:
        """Keeps a view current until the client is closed. It outlasts outages, and raises any other error.

        Raises what `select` does, unless that can pass.
        """
        finish(self._core.follow_view(view))

    def view_status(self, view: "View[Any]") -> "ViewStatus":
        """Tells how far a view has got, whether it has stopped, which events it has set aside, and where it is.

        It neither catches up nor waits for a build, so it suits a health check. It takes one request.

        Raises `LeatError` if the request fails, and any error of the database.
        """
        return finish(self._core.view_status(view))

    def rebuild(self, view: "View[Any]") -> None:
        """Drops the tables of a view, and builds them again from the first event. Reads wait for that.

        It does not reach the temporary tables of other processes.

        Raises what `select` does.
        """
        finish(self._core.rebuild(view))

    def publish_view(self, view: "View[Any]", name: str, *, max_age: timedelta | float | None = None) -> None:
        """Builds a view in PostgreSQL, and then points the schema `name` at it in one transaction.

        That schema has an SQL view for each table, and `leat_status` with the `position` and the time `caught_up_at` of
        the last catch-up. The last call wins, and tables with the same name and version take the schema over when its
        own are abandoned. Grants and dependent objects survive new versions, rebuilds and erasures. The view's own
        domains are published as their base types, and its other types, such as enums, as `text`.

        Queries fail with the SQLSTATE 55000 while the tables are being built again, or have had no catch-up for
        `max_age`. That is 26 hours by default, and can be `math.inf`.

        Raises `LeatError` with `publish_refused` if the schema has other content, an object depends on a table or
        column that is gone, a table has row security, or another role owns the tables. Raises `timed_out` if a report
        keeps the schema locked. Then the schema has not changed. Raises what `select` does, too.
        """
        finish(self._core.publish_view(view, name, max_age=max_age))

    def check_view(self, view: "View[Any]") -> None:
        """Fails with `view_differs` unless the current tables of a view equal those of a new build.

        It is meant for tests, and holds all rows in memory. To test `erase`, call it before and after an erasure.
        A view with `apply_batch` is built twice: from whole batches, and from single events.

        Raises what `select` does, too.
        """
        finish(self._core.check_view(view))

    def subscribe(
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
        """Lets Leat send the events that match to a webhook or a queue of SQS, each `delay` after its arrival or later.

        With `when="due"`, it sends each event at its `due_at` instead, or at once if it has none. With
        `when="arrival"`, it sends timers at once. A subscription without `when` stops at a timer that is not yet due,
        if its query names that type.

        A new subscription begins after the cursor or at the position `start`, or else at the end. An existing one keeps
        its position, and gets the new settings. With `change_query`, it also gets another query for the events after
        that position. If it is paused, as after a restore, it stays so, and the call logs a warning.
        `delay=0` removes its delay, so all waiting events come at once.

        Raises `LeatError` with `other_subscription` if an existing one has another stream, kind of receiver,
        `when`, `group_by_tag` or query, or a delay that the call leaves out.

        Example:
            shop.subscribe("mails", url="https://shop.example/hook", query=PAID.query(), change_query=True)
        """
        subscribing = self._core.subscribe(
            name,
            url=url,
            queue=queue,
            query=query,
            change_query=change_query,
            delay=delay,
            when=when,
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
        """Deletes a subscription of this stream, if it exists. Events that still wait are not sent.

        Raises `LeatError` with `other_subscription` if it follows another stream.
        """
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

        Raises what `read` does, and `LeatError` with `bad_signature`, `bad_delivery` or `other_subscription`.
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

        Raises what `read` does, and `LeatError` with `bad_delivery` or `other_subscription`.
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
        copies_only: bool = False,
        views: "Sequence[View[Any]] | None" = None,
        materialized_views: Sequence[str] = (),
    ) -> Erasure:
        """Removes the data and metadata of the events that match, or of those at up to 1,000 positions, for good.

        It returns when no read shows them any more. A dry run only counts. An item that names neither a tag nor a
        stream erases everybody's events, and needs `confirm_all`. For a client from `for_stream`, a type is enough,
        unless its stream is a feed. An item with a `command:` tag beside other tags is refused.

        Name the `views` that have these events. The call brings them up to date, saves their copies, and drops the
        tables of their other versions. A client from `for_stream` does that for its stream, and for `$all` if it comes
        from there. It builds no view that both lack, and warns instead.

        List the `materialized_views` of PostgreSQL, as `schema.name`, that you refresh yourself, or that have no
        personal data. Any other that reads the tables of `views` fails the call, after the events are erased.

        A feed has only copies, so it refuses the call without `copies_only`. `for_stream(name).erase` reaches both the
        events and their copies.

        Raises `LeatError` with `erasure_incomplete` if it may be done in part, also in a view. Then call it again.

        Example:
            shop.erase([{"tags": ["customer:7"]}])
        """
        erasing = self._core.erase(
            query,
            positions=positions,
            dry_run=dry_run,
            confirm_all=confirm_all,
            copies_only=copies_only,
            views=views,
            materialized_views=materialized_views,
        )
        return finish(erasing)

    def link(self, query: AnyQuery | Model[Any], *, expires_in: timedelta | float = 3_600) -> Link:
        """Returns an address at which anybody can read and follow the events that match, for up to 30 days.

        The link for a model is for its query, and brings its state, which must be plain JSON. A page begins with that
        state if both clients have the same `code_version`, and its model has the same name, version, query and initial
        state. One of the two versions must be set, and its `apply` must give the same results.

        Raises `ValueError` for a query for all events, `LeatError` with `permission_denied`, and what `state` does.
        """
        return finish(self._core.link(query, expires_in=expires_in))
