"""What the tests share: a basin for each test, plain requests, and a proxy that loses appends."""

import faulthandler
import json
import os
import re
import select
import socket
import sys
import time
from contextlib import suppress
from socketserver import BaseRequestHandler, ThreadingTCPServer
from threading import Thread
from unittest import TestCase
from unittest.mock import patch
from urllib.parse import quote, urlsplit
from urllib.request import Request, urlopen
from uuid import uuid4

from eventsourcing.persistence import InfrastructureFactory, StoredEvent
from eventsourcing.utils import Environment

URL = os.environ["LEAT_URL"]
EVENTS = "leat_eventsourcing.events"
APPEND = re.compile(rb'{"(records|events)":')
# A test fails after this time instead of hanging.
WAIT_SECONDS = 120


def events(*versions, of="a"):
    return [StoredEvent(of, version, "topic", b"\xff state") for version in versions]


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
    headers = {"authorization": f"Bearer {os.environ['LEAT_TOKEN']}", "content-type": "application/json"}
    request = Request(f"{url}/v1/{path}", body and json.dumps(body).encode(), headers, method=method)
    with urlopen(request, timeout=WAIT_SECONDS) as response:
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
