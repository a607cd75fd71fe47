"""What the tests share: a basin for each test, plain requests, and a proxy that loses appends."""

import json
import os
import re
import select
import socket
from contextlib import contextmanager, suppress
from http.client import HTTPConnection
from socketserver import BaseRequestHandler, ThreadingTCPServer
from threading import Thread
from typing import NamedTuple
from unittest import TestCase
from unittest.mock import patch
from urllib.parse import quote, urlsplit
from urllib.request import Request, urlopen
from uuid import uuid4

from eventsourcing.persistence import InfrastructureFactory, StoredEvent
from eventsourcing.utils import Environment
from leat_events import EventStream, LeatError, MemoryStore
from leat_events.transport import Transport

URL = os.environ["LEAT_URL"]
EVENTS = "leat_eventsourcing.events"
APPEND = re.compile(rb'{"(records|events)":')


def events(*versions, of="a"):
    return [StoredEvent(of, version, "topic", b"\xff state") for version in versions]


def call(method, path, body=None, url=URL):
    headers = {"authorization": f"Bearer {os.environ['LEAT_TOKEN']}", "content-type": "application/json"}
    with urlopen(Request(f"{url}/v1/{path}", body and json.dumps(body).encode(), headers, method=method)) as response:
        return json.loads(response.read().strip() or "null")


class LeatCase(TestCase):
    module = "leat_eventsourcing"

    def setUp(self):
        self.basin = f"test-{uuid4().hex[:8]}"
        self.enterContext(patch.dict(os.environ, PERSISTENCE_MODULE=self.module, LEAT_BASIN=self.basin))

    def new_factory(self, name="Test", **settings):
        factory = InfrastructureFactory.construct(Environment(name, {**os.environ, **settings}))
        self.addCleanup(factory.close)
        return factory

    def post(self, stream, route, body, basin=None):
        return call("POST", f"streams/{quote(stream, safe='')}/{route}?basin={basin or self.basin}", body)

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


class ClientCase(LeatCase):
    store = URL

    def setUp(self):
        super().setUp()
        self.stream = self.new_stream()
        self.stream.set_up()

    def new_stream(self, url=None, name="shop", **options):
        return self.enterContext(EventStream(url or self.store, self.basin, name, **{"token": os.environ["LEAT_TOKEN"], **options}))

    def assert_fails(self, code, function, *arguments, **options):
        with self.assertRaises(LeatError) as raised:
            function(*arguments, **options)
        self.assertEqual(raised.exception.code, code)
        return raised.exception


def needs_leat(test):
    """Marks a test of the network, or of something that the store in memory does not have."""
    test.needs_leat = True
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


class Sent(NamedTuple):
    method: str
    target: str
    body: dict | None


@contextmanager
def recorded_requests(before=lambda _: None):
    """Yields a list that gets each request of this process, also to a store in memory. `before` sees a request before it is sent."""
    requests = []

    def recording(send):
        def record(receiver, method, target, body=None, *arguments, **options):
            sent = Sent(method, target, body and json.loads(body))
            requests.append(sent)
            before(sent)
            return send(receiver, method, target, body, *arguments, **options)

        return record

    with (
        patch.object(HTTPConnection, "request", recording(HTTPConnection.request)),
        patch.object(MemoryStore, "answer", recording(MemoryStore.answer)),
    ):
        yield requests


def attempts(count):
    """Replaces the timeout by a number of attempts."""
    return patch.object(Transport, "attempts", lambda _: iter([None] * count))


def positions(batch):
    return [event.position for event in batch.events]
