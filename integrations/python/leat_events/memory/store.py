"""The routes, the clock and the deliveries of a store in memory."""

import json
import re
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta
from email.utils import formatdate
from functools import cached_property
from urllib.parse import parse_qsl, unquote, urlsplit

from ..common.checks import milliseconds
from ..common.runtime import GUARD, Blocking, Runtime, Signal, finish
from ..events.due_time import moment_of
from ..http.api import Json
from ..http.connections import Message, Response
from .basin import MemoryBasin
from .clock import Clock
from .limits import RefusalError, check_count, check_query, invalid, names_stream
from .receivers import Outcome, Recipient, outcome_of
from .stream import MemoryStream
from .subscriptions import Call, MemorySubscription, Signer

BASIN = r"[a-z0-9][a-z0-9-]{6,46}[a-z0-9]"
LINK_SECONDS_MAX = 30 * 24 * 60 * 60
# Calls at one time for events that a handler has appended itself, after which it counts as an endless loop.
OWN_CALLS_MAX = 1_000


class MemoryStore:
    """Stands in for Leat in unit tests: pass it to a client instead of the URL.

    Any number of clients, threads and tasks may share it. It has no tokens or expiry, and parks only an event
    that a receiver refuses as bad. Only `advance` moves its clock. It allows any address for a receiver.
    As in Leat, `set_up` on a client of `$all` enables the feed.
    """

    def __init__(self) -> None:
        # A thread that reads ahead could hold another lock during a fork.
        self._lock = GUARD
        self._clock = Clock()
        self._basins: dict[str, MemoryBasin] = {}
        self._subscriptions: dict[tuple[str, str], MemorySubscription] = {}
        self.followers: set[Signal] = set()
        """Each append and each new mark sets these signals."""

    def now(self) -> datetime:
        """Returns the time of the store. As `as_of`, it includes all events so far, and no later one."""
        with self._lock:
            return moment_of(self._clock.reserve_timestamp())

    def advance(self, duration: timedelta | float) -> None:
        """Moves the clock for delays, timers and timestamps forward. A number means seconds.

        Raises `ValueError` for a negative duration.
        """
        with self._lock:
            self._clock.now_ms += milliseconds(duration, "The duration")

    def deliver(self, subscription: str | Sequence[str], handler: Callable[..., object]) -> int:
        """Calls the handler until no event of the subscription is due, and returns the number of calls.

        The calls come in the order of their times, also for a list of subscriptions, and what they append is dated to
        those times.

        It takes a handler of a client, or any function. For a `url`, it calls that with the headers and the body, and
        for a `queue` with a record as Lambda passes it. An event that the handler refuses as bad is parked.

        Raises an error at any other failure, and the next `deliver` begins with the failed event. That includes a
        timer that is not yet due, if the subscription names its type and has not chosen `when`.
        """
        return finish(self._deliver_all(subscription, handler, Blocking()))

    async def deliver_async(self, subscription: str | Sequence[str], handler: Callable[..., object]) -> int:
        """Does what `deliver` does, with a handler that may be a coroutine function. Raises the same errors."""
        from ..common.async_runtime import Asyncio

        return await self._deliver_all(subscription, handler, Asyncio())

    def parked(self, subscription: str) -> list[int]:
        """Returns the positions of the events that a subscription has parked. Raises `ValueError` if it is unknown."""
        return [position for found in self._named(subscription) for position in found.parked]

    def _named(self, subscription: str) -> list[MemorySubscription]:
        with self._lock:
            named = [found for (_, name), found in self._subscriptions.items() if name == subscription]
        if not named:
            raise ValueError(f"No subscription is named {subscription!r}. Call subscribe first")
        return named

    async def _deliver_all(
        self, subscription: str | Sequence[str], handler: Callable[..., object], runtime: Runtime
    ) -> int:
        names = [subscription] if isinstance(subscription, str) else subscription
        if not names:
            raise ValueError("deliver needs the name of at least one subscription")
        subscriptions = [found for name in names for found in self._named(name)]
        present_ms = self._clock.now_ms
        latest_ms = calls = calls_max = 0
        while begun := self._begin_call(subscriptions):
            found, call = begun
            # A reaction that repeats itself with a delay ends when it reaches the present.
            if calls == 0 or latest_ms < call.time_ms <= present_ms:
                latest_ms = call.time_ms
                calls_max = calls + sum(each.count_waiting() for each in subscriptions) + OWN_CALLS_MAX
            if calls == calls_max:
                cause = "it keeps appending events that its subscription gets"
                raise RuntimeError(f"The handler was called {calls} times, because {cause}")
            with self._clock.during(call.time_ms):
                await self._send(found, call, Recipient(handler, runtime))
            calls += 1
        with self._lock:
            for found in subscriptions:
                found.check_not_stopped()
        return calls

    def _begin_call(self, subscriptions: list[MemorySubscription]) -> tuple[MemorySubscription, Call] | None:
        """Returns the earliest call that is due."""
        with self._lock:
            for found in subscriptions:
                found.skip_others()
            times = {found: time_ms for found in subscriptions if (time_ms := found.next_call_ms()) is not None}
            if not times:
                return None
            earliest = min(times, key=lambda found: times[found])
            return earliest, earliest.begin_call(times[earliest])

    async def _send(self, subscription: MemorySubscription, call: Call, recipient: Recipient) -> None:
        body = call.body.encode()
        with self._lock:
            signed = self._signer.headers_for(body) if "url" in subscription.settings else None
        outcome = Outcome([], has_failed=True)
        try:
            if signed:
                result = await recipient.call_webhook(subscription.headers(call) | signed, body)
            else:
                result = await recipient.send_message(call.as_message())
            outcome = outcome_of(result, call.positions, call.next_position)
            # A queue parks nothing.
            if not signed and outcome.parked is not None:
                outcome = Outcome([], has_failed=True)
        finally:
            with self._lock:
                subscription.end_call(outcome)
        if outcome.has_failed:
            raise RuntimeError(f"The handler has answered with a failure: {result!r}")

    @cached_property
    def _signer(self) -> Signer:
        return Signer()

    def answer(self, method: str, target: str, body: bytes | None) -> Response:
        """Answers a request of a client at once."""
        address = urlsplit(target)
        path = [unquote(segment) for segment in address.path.removeprefix("/v1/").split("/")]
        parameters = dict(parse_qsl(address.query))
        given = json.loads(body or "{}")
        with self._lock:
            headers = {"date": formatdate(self._clock.request_ms // 1_000, usegmt=True)}
            try:
                match method, path:
                    case "POST", ["streams", name, "events"]:
                        answer = self._append(self._basin(parameters["basin"]), name, given, headers)
                    case "POST", ["streams", name, "events", "query"] if "reads" in given:
                        basin = self._basin(parameters["basin"])
                        answer = {"pages": [page_or_none(basin, name, read) for read in given["reads"]]}
                    case _, ["streams", name, "events", *_]:
                        query = given.get("query") or json.loads(parameters.get("query", "[{}]"))
                        answer = self._basin(parameters["basin"]).page(name, query, parameters)
                    case _:
                        answer = self._manage(method, path, parameters, given)
            except RefusalError as refusal:
                return Response(refusal.status, json.dumps(refusal.answer), headers)
            return Response(200, json.dumps(answer, separators=(",", ":")), headers)

    def _append(self, basin: MemoryBasin, name: str, body: Json, headers: dict[str, str]) -> Json:
        answer, is_repeat = basin.append(name, body)
        if is_repeat:
            headers["leat-repeat"] = "true"
        self._wake_followers()
        return answer

    def _wake_followers(self) -> None:
        for signal in self.followers.copy():
            signal.set()

    def _manage(self, method: str, path: list[str], parameters: dict[str, str], body: Json) -> Json:
        match method, path:
            case "POST", ["basins"]:
                if not re.fullmatch(BASIN, body["basin"]):
                    raise RefusalError(
                        400, "bad_json", "a basin needs 8 to 48 of a-z, 0-9 and '-', and no '-' at its start or end"
                    )
                self._basins.setdefault(body["basin"], MemoryBasin(body.get("config", {}), self._clock))
            case "GET", ["basins", basin]:
                return self._basin(basin).config
            case "GET", ["basins", basin, "feed"]:
                return self._basin(basin).describe_feed()
            case "PUT", ["basins", basin, "feed"]:
                return self._basin(basin).enable_feed()
            case "GET", ["streams", name]:
                self._stream(parameters["basin"], name)
            case "POST", ["streams"]:
                self._basin(parameters["basin"]).create(body["stream"])
            case "PUT", ["streams", name, "state"]:
                self._stream(parameters["basin"], name).save_state(body)
            case "DELETE", ["streams", name, "state"]:
                self._stream(parameters["basin"], name).drop_states()
                self._wake_followers()
            case "POST", ["streams", name, "erase"]:
                self._wake_followers()
                return self._basin(parameters["basin"]).erase(name, body)
            case _, ["basins", basin, "subscriptions", name]:
                return self._manage_subscription(method, basin, name, body)
            case "POST", ["links"]:
                return self._link(body)
            case "GET", ["stream", "__ds", "jwks.json"]:
                return self._signer.published_keys()
            case _:
                raise RefusalError(404, "not_found", f"a store in memory has no route {method} {'/'.join(path)}")
        return {}

    def _manage_subscription(self, method: str, basin: str, name: str, body: Json) -> Json:
        if method == "DELETE":
            self._subscriptions.pop((basin, name), None)
            return {}
        if method == "PUT":
            new = MemorySubscription(basin, name, self._stream(basin, body["stream"]), self._clock, body)
            if self._subscriptions.setdefault((basin, name), new).settings != new.settings:
                raise RefusalError(
                    409, "resource_already_exists", f"subscription `{name}` already exists with other settings"
                )
        subscription = self._subscriptions.get((basin, name))
        if subscription is None:
            raise RefusalError(404, "subscription_not_found", f"subscription `{name}` does not exist")
        if method == "PATCH":
            subscription.change(body)
        return subscription.describe()

    def _link(self, body: Json) -> Json:
        check_query(body["query"])
        if names_stream(body["query"]):
            raise invalid("the items in the query of a link cannot name a `stream`")
        check_count(body["expires_in"], 1, LINK_SECONDS_MAX, "`expires_in`")
        expires_at = datetime.fromtimestamp(self._clock.now_ms // 1_000 + body["expires_in"], UTC)
        return {"link": "memory", "expires_at": f"{expires_at:%Y-%m-%dT%H:%M:%SZ}"}

    def _basin(self, name: str) -> MemoryBasin:
        if name not in self._basins:
            raise RefusalError(404, "basin_not_found", f"basin `{name}` does not exist: call set_up")
        return self._basins[name]

    def _stream(self, basin: str, name: str) -> MemoryStream:
        return self._basin(basin).stream(name)


def page_or_none(basin: MemoryBasin, stream: str, read: Json) -> Json | None:
    """Answers one of several reads. After `None`, the client sends it alone, and gets the refusal."""
    parameters = {name: str(value) for name, value in read.items() if value is not None}
    try:
        return basin.page(stream, read["query"], parameters)
    except RefusalError:
        return None


class MemorySender:
    """Passes requests to a store in memory instead of the network."""

    url = "memory:"

    def __init__(self, store: MemoryStore, runtime: Runtime) -> None:
        self._store = store
        self._runtime = runtime

    async def send(self, message: Message) -> Response:
        # As on a network, other tasks run during a request, and it can be cancelled.
        await self._runtime.sleep(0)
        parameters = dict(parse_qsl(urlsplit(message.target).query))
        if seconds := parameters.get("wait"):
            return await self._follow(message, int(seconds), parameters.get("since"))
        return self._store.answer(message.method, message.target, message.body)

    async def close(self) -> None:
        """It has no connections."""

    async def _follow(self, message: Message, seconds: int, since: str | None) -> Response:
        """A read without events or a new mark is answered after the next change, or after this time."""
        appended = self._runtime.signal()
        self._store.followers.add(appended)
        try:
            response = self._store.answer(message.method, message.target, message.body)
            page = json.loads(response.text)
            if response.status == 200 and not page["events"] and since in (None, page.get("mark")):
                await appended.wait(seconds)
            return response
        finally:
            self._store.followers.remove(appended)
