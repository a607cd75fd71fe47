"""Sends HTTP requests to Leat, with timeouts and retries, and turns their failures into a `LeatError`.

Gateways and Lambda stand between the client and Leat. They throttle, cut long polls off, and can send their own error
with the status 200. So a request can name a field without which its response does not count. Temporary failures are
retried with exponential backoff until the client's timeout, so a request must be idempotent, or be sent only once.

A request that fails may still take effect, even later. `Append` tracks that across all attempts, so that an append that
may be stored is never reported as refused.

Closing the client or an iterator must end a wait in another thread or task. Each wait therefore registers a signal,
together with the stop event that it finds in the context variable `STOP`.
"""

import json
import logging
import random
import re
import threading
import time
from collections.abc import Awaitable, Callable, Hashable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from copy import copy
from dataclasses import dataclass, field, replace
from email.utils import mktime_tz, parsedate_tz
from functools import partial
from typing import Any, NamedTuple, TypeVar, cast
from urllib.parse import quote, urlsplit
from weakref import WeakKeyDictionary

from ..common.runtime import GUARD, Background, Runtime, Signal
from ..common.surrogates import mended
from ..errors import LeatError, is_id_of_erased, is_indefinite
from .connections import Message, Response, Sender
from .long_poll import LongPolls
from .pools import is_loopback
from .throttling import THROTTLING

log = logging.getLogger("leat_events")

T = TypeVar("T")
Json = dict[str, Any]

URL = r"https?://([\w.-]+|\[[0-9a-fA-F:.]+\])(:[0-9]{1,5})?(/[a-zA-Z0-9_.~$%/-]*)?"
FOREVER: Json = {"retention_policy": {"infinite": {}}}
RECORDS_MAX = 1_000
NAME_BYTES_MAX = 512
REQUEST_BYTES_MAX = 2 << 20
# Gateways take URLs of about 8 KiB, which also have the name of the stream.
URL_QUERY_BYTES_MAX = 6_000
# How long a request is retried before the client warns about an outage.
SILENT_SECONDS = 2
QUOTED_CHARS_MAX = 200

ENCODER = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False, allow_nan=False)

STOP: ContextVar[threading.Event | None] = ContextVar("leat_stop", default=None)


@contextmanager
def stopped_by(stop: threading.Event | None) -> Iterator[None]:
    """Within the block, `Api.interrupt` with this event ends each request and pause, also in a fold and its threads."""
    outer = STOP.set(stop)
    try:
        yield
    finally:
        # The garbage collector ends an abandoned call in another context.
        with suppress(ValueError):
            STOP.reset(outer)


def parse_object(text: str) -> Json | None:
    try:
        parsed = json.loads(mended(text))
    except ValueError:
        return None
    return parsed if isinstance(parsed, dict) else None


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    """The part after `/v1/`."""
    query: Mapping[str, object] = field(default_factory=dict)
    """Parameters that are `None` are left out."""
    body: Json | bytes | None = None
    """Bytes are JSON that is encoded already."""
    headers: Mapping[str, str] = field(default_factory=dict)
    expects: str | None = None
    """A field that a successful response must have. Otherwise it is incomplete, or comes from a gateway."""
    waited: float = 0
    """The seconds of the timeout that the call has spent before this request."""
    transmit: "Transmit | None" = None
    """Takes the place of `Api.transmit` in each attempt."""

    @property
    def may_wait(self) -> bool:
        """Whether Leat may hold the request."""
        return self.query.get("wait") is not None


Transmit = Callable[[Request], Awaitable[Response]]


class Answer(NamedTuple):
    body: Json
    headers: Mapping[str, str]


@dataclass
class Shared:
    """The changing values that an `Api` shares with its branches."""

    namespace: str | None = None
    last_date: str = ""
    has_warned: bool = False
    refreshes: int = 0
    reads_alone_until: float = float("-inf")


class Api:
    """The HTTP API of one Leat. Any number of threads or tasks may share this object, also across a fork."""

    def __init__(
        self,
        sender: Sender,
        runtime: Runtime,
        *,
        token: str | None,
        timeout: float,
        parse: Callable[[str], Json | None] = parse_object,
    ) -> None:
        self.url = sender.url
        self.runtime = runtime
        self.timeout = timeout
        # A read that waits for records must end before its connection counts as silent.
        self.wait_seconds = min(max(1, int(timeout / 4)), 60)
        self._sender = sender
        self._long_polls = LongPolls(timeout / 2)
        self._headers = headers_for(token)
        self._parse = parse
        self.shared = Shared()
        # In a branch, the `Api` that owns the connections.
        self._root: Api | None = None
        self._was_closed = False
        self._closed_in: Hashable = None
        # The calls that wait, also in branches, each with a function that tells whether it must end.
        self._waiting: dict[Signal, Callable[[], bool]] = {}
        self._paused_followers: set[Signal] = set()
        self._started = WeakKeyDictionary[Background[Response], Callable[[], bool]]()

    def branch(self) -> "Api":
        """Returns an `Api` on the same connections, whose `close` ends only its own calls."""
        branch = copy(self)
        branch._root = self._root or self
        branch.open()
        return branch

    @property
    def namespace(self) -> str | None:
        """The hash of the token's prefix for streams, or "" without one. It is `None` until Leat has answered."""
        return self.shared.namespace

    @property
    def refreshes(self) -> int:
        """How often `refresh` was called."""
        return self.shared.refreshes

    @property
    def is_closed(self) -> bool:
        """Whether the client was closed, and the event loop that closed it has not ended.

        The client reopens after that, because test clients of web frameworks start one application in several loops.
        """
        if self._root and self._root.is_closed:
            return True
        return self._was_closed and not self.runtime.has_ended(self._closed_in)

    @property
    def store_time_ms(self) -> int:
        """The time of the store at its latest response, in whole seconds. Without that header, it is the local time."""
        date = parsedate_tz(self.shared.last_date)
        return int(1_000 * (mktime_tz(date) if date else time.time()))

    def open(self) -> None:
        self._was_closed = False

    async def close(self) -> None:
        """Ends the calls that wait, and the iterators. Any other request still gets its answer."""
        self._closed_in = self.runtime.scope()
        self._was_closed = True
        self._wake()
        await self._cancel_started()
        if self._root is None:
            await self._sender.close()

    def interrupt(self, stop: threading.Event) -> None:
        """Sets the event, and ends the reads that wait with it."""
        stop.set()
        self._wake()

    async def stop(self, stop: threading.Event) -> None:
        """Like `interrupt`, but also cancels the requests that were started ahead with this event."""
        self.interrupt(stop)
        await self._cancel_started()

    async def exchange(self, request: Request, stop: threading.Event | None = None) -> Answer:
        """Sends a request once. If a gateway cuts off its wait, it sends the request again without a wait."""
        self.check_open(stop)
        if not request.may_wait:
            return await self._exchange(request)

        async def send(wait_seconds: int | None) -> Answer:
            self.check_open(None)
            return await self._exchange(replace(request, query={**request.query, "wait": wait_seconds}))

        # Also without an event of the caller, `close` must end the wait.
        with stopped_by(stop or STOP.get() or threading.Event()):
            return await self._long_polls.attempt(cast(int, request.query["wait"]), send, self.pause)

    async def _exchange(self, request: Request) -> Answer:
        response = await (request.transmit or self.transmit)(request)
        try:
            answer = self._answer_of(request, response)
        except LeatError as error:
            error.follows_unseen_attempt = response.was_repeated
            self.shared.has_warned &= error.is_temporary()
            raise
        self.shared.has_warned = False
        return answer

    async def transmit(self, request: Request) -> Response:
        """Sends a request once, and does not look at its response."""
        message = self._message_of(request)
        if STOP.get() is None:
            return await self._sender.send(message)
        return await self._send_until_ended(message)

    def start(self, request: Request) -> Background[Response]:
        """Sends a request once, while the caller goes on. `close` and `stop` cancel it."""
        background = self.runtime.start(self._sender.send(self._message_of(request)))
        with GUARD:
            self._started[background] = partial(self._has_ended, STOP.get())
        return background

    async def send(self, request: Request, stop: threading.Event | None = None) -> Json:
        """Sends a request once, and returns the body of its answer."""
        answer = await self.exchange(request, stop)
        return answer.body

    async def call(self, request: Request, stop: threading.Event | None = None) -> Json:
        """Sends an idempotent request with retries, and returns the body of its response."""
        return await self.retry(lambda: self.send(request, stop), request.waited, may_wait=request.may_wait)

    async def retry(self, operation: Callable[[], Awaitable[T]], waited: float = 0, *, may_wait: bool = False) -> T:
        """Retries an operation with exponential backoff while it fails with a temporary error."""
        failing_since = time.monotonic() + (self.wait_seconds if may_wait else 0)
        for seconds in self.pauses(waited):
            await self.pause(seconds)
            try:
                return await operation()
            except LeatError as error:
                if not error.is_temporary():
                    raise
                last = error
            failing_since = min(failing_since, time.monotonic())
            self._warn_about_outage(last, failing_since)
        raise last

    def _warn_about_outage(self, error: LeatError, failing_since: float) -> None:
        """Warns once in each outage, so that a call which repeats its request does not seem to hang."""
        if not self.shared.has_warned and time.monotonic() - failing_since >= SILENT_SECONDS:
            self.shared.has_warned = True
            log.warning("A request keeps failing, and is repeated for up to %g s. %s", self.timeout, error)

    def pauses(self, waited: float = 0) -> Iterator[float]:
        """The seconds to wait before each attempt: none at first, and then more and more until the timeout."""
        deadline = time.monotonic() + self.timeout - waited
        seconds = 0.02
        yield 0
        while time.monotonic() < deadline:
            yield seconds * random.uniform(0.5, 1.5)
            seconds = min(2 * seconds, 1)

    def pauses_after_first(self, waited: Callable[[], float]) -> Iterator[float]:
        """Like `pauses`, but the timeout begins after the first attempt, which for a fold can take long."""
        yield 0
        yield from self.pauses(waited())

    async def pause(self, seconds: float) -> None:
        """Sleeps, but wakes when the client or the iterator is closed. The next request then raises `closed`."""
        if seconds > 0:
            with self._wakeable() as signal:
                await signal.wait(seconds)

    async def pause_follower(self, seconds: float, handled_refreshes: int) -> None:
        """Like `pause`, but also ends at a refresh that the follower has not handled."""
        if seconds <= 0:
            return
        with self._wakeable() as signal:
            self._paused_followers.add(signal)
            try:
                if self.refreshes == handled_refreshes:
                    await signal.wait(seconds)
            finally:
                self._paused_followers.remove(signal)

    def refresh(self) -> None:
        with GUARD:
            self.shared.refreshes += 1
        for signal in self._paused_followers.copy():
            signal.set()

    async def _send_until_ended(self, message: Message) -> Response:
        with self._wakeable() as signal:
            response = await self.runtime.race(self._sender.send(message), signal)
        if response is None:
            raise closed()
        return response

    @contextmanager
    def _wakeable(self) -> Iterator[Signal]:
        stop = STOP.get()
        signal = self.runtime.signal()
        self._waiting[signal] = partial(self._has_ended, stop)
        try:
            if self._has_ended(stop):
                signal.set()
            yield signal
        finally:
            del self._waiting[signal]

    def _wake(self) -> None:
        for signal, has_ended in self._waiting.copy().items():
            if has_ended():
                signal.set()

    async def _cancel_started(self) -> None:
        with GUARD:
            ended = [background for background, has_ended in self._started.items() if has_ended()]
        for background in ended:
            background.cancel()
            await background.wait(None)

    def _has_ended(self, stop: threading.Event | None) -> bool:
        return self.is_closed or (stop is not None and stop.is_set())

    def check_open(self, stop: threading.Event | None) -> None:
        if self._root and self._root.is_closed:
            fact = "This client is from for_stream, and the client that owns its connection is closed"
            raise LeatError(f"{fact}. `with` or `set_up` on that client opens it again", code="closed")
        if self._has_ended(stop or STOP.get()):
            raise closed()

    def _message_of(self, request: Request) -> Message:
        headers = {**self._headers, **request.headers}
        limit = request.query.get("limit")
        # Within one machine, compression would double the work for a large page.
        if isinstance(limit, int) and limit > RECORDS_MAX and is_loopback(urlsplit(self.url).hostname or ""):
            headers["accept-encoding"] = "identity"
        if request.body is None:
            return Message(request.method, route_of(request), headers, None)
        body = request.body if isinstance(request.body, bytes) else compact(request.body).encode()
        return Message(request.method, route_of(request), {"content-type": "application/json", **headers}, body)

    def _answer_of(self, request: Request, response: Response) -> Answer:
        status, text, headers, _ = response
        self.shared.last_date = headers.get("date", "")
        if status == 429:
            THROTTLING.note()
        if 300 <= status < 400 and "location" in headers:
            fact = f"{self.url} has answered {status} with a redirect to {headers['location']}"
            raise LeatError(f"{fact}. The client follows none, so give it the final address", status, code="redirect")
        answer = {} if status == 204 else self._parse(text)
        if "leat-namespace" in headers:
            self.shared.namespace = headers["leat-namespace"]
        elif self.namespace is None and (status < 300 or (status in (403, 404, 409) and "code" in (answer or {}))):
            self.shared.namespace = ""
        if status >= 300:
            reason = (answer or {}).get("message", describe_body(text, headers))
            raise LeatError(f"Leat at {self.url} has answered {status}: {reason}", status, answer)
        if answer is None or (request.expects and request.expects not in answer):
            # A function that ends early can leave a part of its response, or an error of its platform with a 200.
            raise LeatError(
                f"The answer of {self.url} is incomplete, or not from Leat: {describe_body(text, headers)!r}"
            )
        if request.expects in ("events", "pages"):
            # Long reads limit the size of the pages that wait.
            answer["bytes"] = len(text)
        return Answer(answer, headers)


class Append:
    """An append to `/events` whose first event has an id, so that it can be sent any number of times."""

    def __init__(self, api: Api, exchange: Callable[[], Awaitable[Answer]], *, may_be_stored: bool = False) -> None:
        """`exchange` sends the append once, without retries."""
        self._api = api
        self._exchange = exchange
        self.may_be_stored = may_be_stored
        """Whether an attempt that has failed, or is under way, may have an effect."""

    async def send(self, waited: float = 0) -> Answer:
        return await self._api.retry(self._attempt, waited)

    async def _attempt(self) -> Answer:
        earlier_may_be_stored = self.may_be_stored
        # Outside of its event loop, a call fails before it can send anything.
        self._api.runtime.scope()
        # Assume an unknown outcome now, in case the call is cancelled. A closed client sends nothing.
        self.may_be_stored |= not self._api.is_closed
        try:
            return await self._exchange()
        except LeatError as error:
            # Leat looks for the id before the condition, and an attempt that is under way will meet the same event.
            is_settled = error.code in ("condition_failed", "id_in_use") and not is_id_of_erased(error)
            self.may_be_stored = not is_settled and (earlier_may_be_stored or is_indefinite(error))
            raise


def closed() -> LeatError:
    return LeatError("The connection to Leat is closed. `with` or `set_up` opens the client again", code="closed")


def describe_body(text: str, headers: Mapping[str, str]) -> str:
    """Describes a body that is not from Leat, for the message of an error. Markup would hide the cause."""
    if not text.lstrip().startswith("<"):
        return text[:QUOTED_CHARS_MAX]
    title = re.search("<title>([^<]*)", text, re.IGNORECASE)
    cause = headers.get("lambda-web-error-type") or (title and title[1].strip())
    return f"a page of a gateway ({cause[:QUOTED_CHARS_MAX]})" if cause else "a page of a gateway"


def route_of(request: Request) -> str:
    """The path from `/v1/` on, with the parameters."""
    pairs = [f"{name}={quote(str(value), safe='')}" for name, value in request.query.items() if value is not None]
    return f"/v1/{request.path}?{'&'.join(pairs)}".removesuffix("?")


def read_request(path: str, parameters: Json, query: Sequence[object], waited: float = 0) -> Request:
    """A read of `/events`. It is a GET, or a POST if the query is too long for a URL."""
    text = compact(query)
    if text_fits_url(text):
        return Request("GET", path, parameters | {"query": text if query else None}, expects="events", waited=waited)
    return Request("POST", f"{path}/query", parameters, {"query": query}, expects="events", waited=waited)


def fits_url(query: Sequence[object]) -> bool:
    return text_fits_url(compact(query))


def text_fits_url(text: str) -> bool:
    # A byte takes at most three characters.
    return 3 * len(text.encode()) <= URL_QUERY_BYTES_MAX or len(quote(text, safe="")) <= URL_QUERY_BYTES_MAX


def compact(value: object) -> str:
    return ENCODER.encode(value)


def headers_for(token: str | None) -> dict[str, str]:
    """Checks the token first, because the error of the HTTP library for a second line would quote it."""
    token = (token or "").strip()
    if not (token.isascii() and token.isprintable()):
        raise ValueError("token must be one line of ASCII")
    return {"authorization": f"Bearer {token}"} if token else {}
