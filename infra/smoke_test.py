"""Tests that `infra/smoke` notices a gateway that mishandles bodies. `infra/package check` runs this."""

import gzip
import json
import threading
import unittest
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import pairwise
from urllib.parse import urlsplit

from smoke_checks.client import Client, Failure, Target
from smoke_checks.gateway import GatewayLimit, GatewayProbes

EMPTY_RESPONSES = ["204", "empty read with gzip", "202"]


@contextmanager
def probes_of(
    respond: Callable[[BaseHTTPRequestHandler], None], on_connection: Callable[[], None] = lambda: None
) -> Iterator[GatewayProbes]:
    class Connection(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        do_GET = do_POST = do_PUT = do_DELETE = lambda request: respond(request)

        def handle(self) -> None:
            on_connection()
            super().handle()

    with HTTPServer(("127.0.0.1", 0), Connection) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        client = Client(Target(urlsplit(f"http://127.0.0.1:{server.server_port}"), "", ""), "smoke-test")
        try:
            yield GatewayProbes(client, "smoke-test")
        finally:
            client.connection.close()
            server.shutdown()


@dataclass
class Gateway:
    """Responds to the probe as Leat on a function does, unless a field says otherwise."""

    # After this empty response, the next request on the connection gets no response.
    breaks_after: str = ""
    read_status: int = 200
    read_body: bytes = gzip.compress(b"")
    read_coding: str = "gzip"
    # The kinds of the responses on each connection.
    connections: list[list[str]] = field(default_factory=list)

    def respond(self, request: BaseHTTPRequestHandler) -> None:
        request.rfile.read(int(request.headers.get("content-length", 0)))
        responses = self.connections[-1]
        if responses[-1:] == [self.breaks_after]:
            request.close_connection = True
            return
        kind, status, body = "other", 201 if request.command == "PUT" else 200, b'{"streams":[]}'
        if request.command == "DELETE":
            kind, status, body = ("204", 204, b"") if request.path.endswith("/state") else ("202", 202, b"\n")
        elif (request.headers["accept"], request.headers["accept-encoding"]) == ("application/protobuf", "gzip"):
            kind, status, body = "empty read with gzip", self.read_status, self.read_body
        responses.append(kind)
        request.send_response_only(status)
        if kind == "empty read with gzip" and self.read_coding:
            request.send_header("content-encoding", self.read_coding)
        request.send_header("content-length", str(len(body)))
        request.end_headers()
        request.wfile.write(body)

    def probe(self) -> str:
        with probes_of(self.respond, lambda: self.connections.append([])) as probes:
            return probes.empty_responses()


class EmptyResponses(unittest.TestCase):
    def test_another_request_follows_each_on_the_same_connection(self) -> None:
        gateway = Gateway()
        self.assertEqual(gateway.probe(), "arrive")
        [responses] = gateway.connections
        for kind in EMPTY_RESPONSES:
            self.assertIn((kind, "other"), list(pairwise(responses)))

    def test_a_connection_that_breaks_afterwards_is_reported_with_its_response(self) -> None:
        for kind in EMPTY_RESPONSES:
            with self.subTest(kind), self.assertRaisesRegex(Failure, f"^the request after the {kind} has failed: no"):
                Gateway(breaks_after=kind).probe()

    def test_the_read_may_be_uncompressed_as_on_a_server(self) -> None:
        self.assertEqual(Gateway(read_body=b"", read_coding="").probe(), "arrive")

    def test_a_gateway_may_hide_from_the_function_that_gzip_is_accepted(self) -> None:
        finding = Gateway(read_status=204, read_body=b"", read_coding="").probe()
        self.assertEqual(finding, "arrive, but gzip is not checked, because the gateway drops `accept-encoding`")

    def test_a_read_with_another_status_fails(self) -> None:
        self.assertRaisesRegex(Failure, "502 instead of 200", Gateway(read_status=502).probe)

    def test_a_read_that_gains_content_or_loses_its_coding_fails(self) -> None:
        for gateway in [
            Gateway(read_body=gzip.compress(b"\n")),
            Gateway(read_body=b"\n", read_coding=""),
            Gateway(read_coding=""),
            Gateway(read_body=gzip.compress(b"")[:-1]),
            Gateway(read_body=b"no gzip"),
        ]:
            with self.subTest(gateway), self.assertRaisesRegex(Failure, "^expected an empty read"):
                gateway.probe()


@dataclass
class Appends:
    """Responds to each append with this status and message, and to each read with this record."""

    status: int
    message: str = ""
    stored: str = ""

    def respond(self, request: BaseHTTPRequestHandler) -> None:
        request.rfile.read(int(request.headers.get("content-length", 0)))
        body = json.dumps({"message": self.message, "records": [{"body": self.stored}]}).encode()
        request.send_response_only({"PUT": 201, "POST": self.status, "GET": 200}[request.command])
        request.send_header("content-length", str(len(body)))
        request.end_headers()
        request.wfile.write(body)


class RequestBodies(unittest.TestCase):
    def test_latin_1_must_be_refused(self) -> None:
        with probes_of(Appends(400, "invalid unicode").respond) as probes:
            self.assertEqual(probes.latin_1(), "is refused as invalid JSON")
        with probes_of(Appends(400, "the gateway has replaced bytes").respond) as probes:
            self.assertEqual(probes.latin_1(), "is changed by the gateway, and refused by Leat")
        with probes_of(Appends(200).respond) as probes:
            self.assertRaisesRegex(GatewayLimit, "Leat cannot notice it", probes.latin_1)

    def test_a_compressed_request_may_be_refused_but_not_changed(self) -> None:
        with probes_of(Appends(200, stored="Köln").respond) as probes:
            self.assertEqual(probes.compressed_request(), "arrive unchanged")
        with probes_of(Appends(400).respond) as probes:
            self.assertRegex(probes.compressed_request(), "^get 400 .* must not compress")
        with probes_of(Appends(200, stored="K?ln").respond) as probes:
            self.assertRaisesRegex(Failure, "^expected the record Köln", probes.compressed_request)


if __name__ == "__main__":
    unittest.main()
