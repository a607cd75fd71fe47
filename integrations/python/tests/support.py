"""What the tests share: both clients on both stores, plain requests, and a proxy that loses appends."""

import asyncio
import faulthandler
import json
import logging
import os
import re
import select
import socket
import sys
import time
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from socketserver import BaseRequestHandler, ThreadingTCPServer
from threading import Thread
from typing import NamedTuple
from unittest import TestCase
from unittest.mock import patch
from urllib.parse import urlsplit
from urllib.request import Request, urlopen
from uuid import uuid4

from leat_events import AsyncEventStream, EventStream, LeatError, MemoryStore
from leat_events.http.api import Api
from leat_events.http.connections import Connections
from leat_events.memory import MemorySender

URL = os.environ["LEAT_URL"]
TOKEN = os.environ["LEAT_TOKEN"]
APPEND = re.compile(rb'{"events":')
# A test fails after this time instead of hanging.
WAIT_SECONDS = 120
# With this timeout, no command loses its turn and no request is repeated because the machine is busy.
TIMEOUT_SECONDS = 6 * WAIT_SECONDS

# All clients for asyncio run in this loop, unless a test has its own.
LOOP = asyncio.new_event_loop()
LOOP.set_default_executor(ThreadPoolExecutor(256))
Thread(target=LOOP.run_forever, daemon=True).start()


def run_with_time_limit(case, result=None, run=TestCase.run):
    """A test that hangs, or leaves a thread that does, ends the process with the stacks of all threads."""
    faulthandler.dump_traceback_later(2 * WAIT_SECONDS, exit=True, file=sys.__stderr__)
    return run(case, result)


TestCase.run = run_with_time_limit


def wait_until(condition):
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, "the condition has not come true"
        time.sleep(0.05)


def call(method, path, body=None, url=URL):
    headers = {"authorization": f"Bearer {TOKEN}", "content-type": "application/json"}
    request = Request(f"{url}/v1/{path}", body and json.dumps(body).encode(), headers, method=method)
    with urlopen(request, timeout=WAIT_SECONDS) as response:
        return json.loads(response.read().strip() or "null")


class LeatCase(TestCase):
    def setUp(self):
        self.basin = f"test-{uuid4().hex[:8]}"

    def post(self, stream, route, body):
        return call("POST", f"streams/{stream}/{route}?basin={self.basin}", body)

    def proxy(self, *faults):
        """Starts a proxy, and returns its address.

        Each fault gets one append, as a function that sends it on and waits for the response. The client gets none.
        A fault that is bytes is the body of a 200, which the client gets while Leat gets nothing.
        """
        server = self.proxy_server = self.enterContext(ThreadingTCPServer(("127.0.0.1", 0), Connection))
        server.daemon_threads, server.faults = True, list(faults)
        # The connections in `silent` stay open, but pass nothing on.
        server.connections, server.silent, server.swallowed = set(), set(), set()
        Thread(target=server.serve_forever, args=[0.01]).start()
        self.addCleanup(server.shutdown)
        self.addCleanup(lambda: self.assertEqual(server.faults, [], "a fault was not applied"))
        return f"http://127.0.0.1:{server.server_address[1]}"


class Connection(BaseRequestHandler):
    def handle(self):
        self.server.connections.add(self)
        address = urlsplit(URL)
        with socket.create_connection((address.hostname, address.port)) as leat, suppress(ConnectionError):
            while data := (source := select.select([self.request, leat], [], [])[0][0]).recv(1 << 16):
                if self in self.server.silent:
                    self.server.swallowed.add(self)
                    continue
                if source is self.request and APPEND.search(data) and self.server.faults:
                    if isinstance(fault := self.server.faults.pop(0), bytes):
                        return self.request.sendall(b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n" + fault)
                    return fault(lambda: exchange(leat, data))
                (self.request if source is leat else leat).sendall(data)


def exchange(leat, data):
    """Sends the rest of a request, and waits for the response."""
    leat.sendall(data)
    assert leat.recv(1 << 16).startswith(b"HTTP/1.1 ")


def in_loop(awaitable):
    async def wait():
        return await awaitable

    return asyncio.run_coroutine_threadsafe(wait(), LOOP).result(WAIT_SECONDS)


class OnLoop:
    """Gives an `AsyncEventStream` the methods of an `EventStream`, so that the same tests run on both."""

    def __init__(self, *arguments, **options):
        self.client = AsyncEventStream(*arguments, **options)

    def __enter__(self):
        in_loop(self.client.__aenter__())
        return self

    def __exit__(self, *_):
        self.close()

    def __getattr__(self, name):
        def method(*arguments, **options):
            returned = getattr(self.client, name)(*arguments, **options)
            if isinstance(returned, AsyncIterator):
                return iter(lambda: in_loop(anext(returned, None)), None)
            return in_loop(returned)

        return method

    def for_stream(self, name: str) -> "OnLoop":
        child = object.__new__(OnLoop)
        child.client = self.client.for_stream(name)
        return child

    def decide(self, models, decision, **options):
        """The decision of a test may block."""
        return in_loop(self.client.decide(models, lambda *states: asyncio.to_thread(decision, *states), **options))


def unwrapped(client: EventStream | OnLoop) -> EventStream | AsyncEventStream:
    return client.client if isinstance(client, OnLoop) else client


class ClientCase(LeatCase):
    store = URL
    client = EventStream

    def setUp(self):
        super().setUp()
        self.stream = self.new_stream()
        self.stream.set_up()

    def new_stream(self, url=None, name="shop", **options):
        options = {"token": TOKEN, "timeout": TIMEOUT_SECONDS, **options}
        return self.enterContext(self.client(url or self.store, self.basin, name, **options))

    def assert_fails(self, code, function, *arguments, **options):
        with self.assertRaises(LeatError) as raised:
            function(*arguments, **options)
        self.assertEqual(raised.exception.code, code)
        return raised.exception


class FeedCase(ClientCase):
    """It begins with a client of `$all`, and without a basin."""

    def setUp(self) -> None:
        LeatCase.setUp(self)
        self.feed = self.new_stream(name="$all", erased="deliver")

    def assert_warnings(self, warnings: list[str], *parts: str) -> None:
        self.assertEqual(len(warnings), len(parts), warnings)
        for warning, part in zip(warnings, parts, strict=True):
            self.assertIn(part, warning)


def needs_leat(test):
    """Marks a test of the network, or of something that the store in memory does not have."""
    test.needs_leat = True
    return test


def slow(test):
    """Runs a test of `everywhere` only twice: with the blocking client on Leat, and with the other one in memory."""
    test.is_slow = True
    return test


class InMemory:
    """Runs the tests of a `ClientCase` against the store in memory, so that it cannot drift away from Leat."""

    def __init_subclass__(cls):
        super().__init_subclass__()
        for name in dir(cls):
            if hasattr(getattr(cls, name), "needs_leat"):
                setattr(cls, name, None)

    def setUp(self):
        self.store = MemoryStore()
        super().setUp()


def on_both_clients(case):
    """Adds a copy of a `ClientCase` for the client for asyncio to its module."""
    add_variant(case, "Async", client=OnLoop)
    return case


def everywhere(case):
    """Runs a `ClientCase` with both clients, on Leat and in memory."""
    without_slow = {name: None for name in dir(case) if hasattr(getattr(case, name), "is_slow")}
    add_variant(case, "Async", client=OnLoop, **without_slow)
    add_variant(case, "InMemory", InMemory, **without_slow)
    add_variant(case, "InMemoryAsync", InMemory, client=OnLoop)
    return case


def add_variant(case, suffix, *mixins, **attributes):
    variant = type(case.__name__ + suffix, (*mixins, case), {"__module__": case.__module__, **attributes})
    setattr(sys.modules[case.__module__], variant.__name__, variant)
    return variant


class Sent(NamedTuple):
    method: str
    target: str
    body: dict | None


@contextmanager
def recorded_requests(before=None):
    """Yields a list that gets each request of this process. `before` sees it before it is sent, and may block."""
    requests = []

    def recording(send):
        async def record(sender, message):
            sent = Sent(message.method, message.target, message.body and json.loads(message.body))
            requests.append(sent)
            if before and sender._runtime.is_async:
                await asyncio.to_thread(before, sent)
            elif before:
                before(sent)
            return await send(sender, message)

        return record

    with (
        patch.object(Connections, "send", recording(Connections.send)),
        patch.object(MemorySender, "send", recording(MemorySender.send)),
    ):
        yield requests


@contextmanager
def recorded_warnings() -> Iterator[list[str]]:
    warnings = []
    with patch.object(logging.getLogger("leat_events"), "warning", lambda text, *parts: warnings.append(text % parts)):
        yield warnings


def attempts(count):
    """Replaces the timeout by a number of attempts."""
    return patch.object(Api, "pauses", lambda *_: iter([0] * count))


def methods(requests):
    return [request.method for request in requests]


def positions(batch):
    return [event.position for event in batch.events]
