"""What the client needs of its HTTP library: proxies, compression, redirects, forks and clients of users."""

import asyncio
import gzip
import os
import socket
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ipaddress import ip_address
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Barrier, Thread
from types import SimpleNamespace
from unittest import TestCase
from unittest.mock import patch
from urllib.parse import urlsplit

import httpx2
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from support import TOKEN, URL, WAIT_SECONDS, ClientCase, attempts, in_loop, on_both_clients, positions

from leat_events import Appended, AsyncEventStream, Event, EventStream, UnknownOutcomeError, unknown_outcome
from leat_events.http.pools import proxy_for


def self_signed_certificate():
    """It is for 127.0.0.1, and comes with its key."""
    key = Ed25519PrivateKey.generate()
    name = x509.Name.from_rfc4514_string("CN=test")
    start, end = datetime(2020, 1, 1, tzinfo=UTC), datetime(2120, 1, 1, tzinfo=UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, start, end)
    address = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
    pem = serialization.Encoding.PEM
    certificate = builder.add_extension(address, critical=False).sign(key, None).public_bytes(pem)
    return certificate + key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())


class Gateway(BaseHTTPRequestHandler):
    """Passes requests on to Leat, also as a proxy, unless its server has an answer of its own."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        self.server.requests.append(SimpleNamespace(path=self.path, headers=self.headers, socket=self.connection))
        self.server.before_answer()
        status, headers, answer = self.server.answer or self.answer_of_leat(body)
        self.server.sizes.append(len(answer))
        self.send_response(status)
        for name, value in [*headers, ("content-length", len(answer))]:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(answer)

    do_POST = do_GET

    def answer_of_leat(self, body):
        leat = HTTPConnection(urlsplit(URL).netloc)
        headers = {name: value for name, value in self.headers.items() if name.lower() != "host"}
        target = self.path[self.path.index("/v1/") :]
        leat.request(self.command, target.replace("gateway-key=7&", ""), body, headers)
        response = leat.getresponse()
        answer = response.read()
        leat.close()
        return response.status, [pair for pair in response.getheaders() if pair[0] == "content-encoding"], answer

    def log_message(self, *_):
        pass


class GatewayCase(ClientCase):
    def setUp(self):
        super().setUp()
        self.gateway = self.enterContext(ThreadingHTTPServer(("127.0.0.1", 0), Gateway))
        vars(self.gateway).update(requests=[], sizes=[], answer=None, before_answer=lambda: None)
        Thread(target=self.gateway.serve_forever, args=[0.01]).start()
        self.addCleanup(self.gateway.shutdown)
        self.url = f"http://127.0.0.1:{self.gateway.server_port}"

    def count_connections(self):
        return len({request.socket for request in self.gateway.requests})


@on_both_clients
class Connections(GatewayCase):
    def new_http(self, **options):
        if self.client is EventStream:
            return self.enterContext(httpx2.Client(verify=False, **options))
        http = httpx2.AsyncClient(verify=False, **options)
        self.addCleanup(lambda: in_loop(http.aclose()))
        return http

    def test_the_proxy_of_the_environment_is_used_except_for_this_machine(self):
        with patch.dict(os.environ, http_proxy=self.url.replace("//", "//ann:p%40ss@"), no_proxy="other"):
            for url in [URL, "http://leat.test"]:
                self.new_stream(url).append([Event("t")])
        [request] = self.gateway.requests
        self.assertEqual(request.path, f"http://leat.test/v1/streams/shop/events?basin={self.basin}")
        self.assertEqual(request.headers["proxy-authorization"], "Basic YW5uOnBAc3M=")

    def test_a_proxy_that_cannot_be_reached_is_named_without_its_password(self):
        # A port that is bound without a listener refuses connections.
        port = self.enterContext(socket.socket())
        port.bind(("127.0.0.1", 0))
        proxy = f"127.0.0.1:{port.getsockname()[1]}"
        with patch.dict(os.environ, http_proxy=f"ann:secret@{proxy}", no_proxy="other"), attempts(1):
            error = self.assert_fails("no_answer", self.new_stream("http://leat.test").append, [Event("t")])
        self.assertIn(f"(through the proxy http://{proxy})", str(error))

    def test_a_long_answer_travels_compressed(self):
        self.stream.append([Event("t", data="x" * 100)] * 1_000)
        self.assertEqual(len(self.new_stream(self.url).read().events), 1_000)
        self.assertLess(sum(self.gateway.sizes), 20_000)

    def test_a_large_page_travels_compressed_only_between_machines(self):
        self.stream.append([Event("t", data="x" * 100)] * 1_000)
        stream = self.new_stream(self.url)
        with patch("leat_events.http.api.is_loopback", return_value=False):
            stream.read(limit=2_000)
        self.assertLess(sum(self.gateway.sizes), 20_000)
        self.assertEqual(len(stream.read(limit=2_000).events), 1_000)
        self.assertGreater(sum(self.gateway.sizes), 100_000)

    def test_a_compressed_answer_that_ends_early_is_no_answer(self):
        self.gateway.answer = 200, [("content-encoding", "gzip")], gzip.compress(b'{"first":0,"last":0}')[:-4]
        with attempts(1):
            self.assertRaises(UnknownOutcomeError, self.new_stream(self.url).append, [Event("t")])

    def test_https_needs_a_certificate_that_the_system_trusts(self):
        folder = self.enterContext(TemporaryDirectory())
        certificate = Path(folder, "certificate.pem")
        certificate.write_bytes(self_signed_certificate())
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(certificate)
        accept = self.gateway.socket.accept
        self.gateway.get_request = lambda: (tls.wrap_socket(accept()[0], server_side=True), ("127.0.0.1", 0))
        url = self.url.replace("http:", "https:")
        with attempts(1):
            self.assertIn("CERTIFICATE", str(self.assert_fails("no_answer", self.new_stream(url).append, [Event("t")])))
        with patch.dict(os.environ, SSL_CERT_FILE=str(certificate)):
            self.assertEqual(self.new_stream(url).append([Event("t")]), Appended(0, 0))

    def test_a_redirect_is_an_error_that_names_its_target(self):
        for status in [301, 302, 303, 307, 308]:
            self.gateway.answer = status, [("location", f"{self.url}/moved")], b""
            for http in [None, self.new_http(follow_redirects=True)]:
                stream = self.new_stream(self.url, http=http)
                self.assertIn(f"{self.url}/moved", str(self.assert_fails("redirect", stream.append, [Event("t")])))
        self.assertEqual(len(self.gateway.requests), 10)

    def test_the_library_does_not_repeat_an_append_on_a_connection_that_breaks(self):
        stream = self.new_stream(self.proxy(lambda _: None))
        stream.read()
        with attempts(1):
            self.assertRaises(UnknownOutcomeError, stream.append, [Event("t")])
        self.assertEqual(self.stream.read().events, [])

    def test_a_connection_that_the_server_has_closed_is_not_used(self):
        stream = self.new_stream(self.url)
        stream.read()
        # On the loopback interface, the other end knows of this when the call returns.
        self.gateway.requests[0].socket.shutdown(socket.SHUT_WR)
        with attempts(1):
            self.assertEqual(stream.append([Event("t")]), Appended(0, 0))

    def test_a_connection_is_used_again_until_it_has_been_idle_for_too_long(self):
        for seconds, count in [(WAIT_SECONDS, 1), (-1, 3)]:
            self.gateway.requests.clear()
            with patch("leat_events.http.pools.IDLE_SECONDS_MAX", seconds):
                stream = self.new_stream(self.url)
                for _ in range(3):
                    stream.read()
            self.assertEqual(self.count_connections(), count)

    def test_after_a_connection_has_failed_no_idle_one_is_used(self):
        stream = self.new_stream(self.url)
        self.gateway.before_answer = Barrier(3, timeout=WAIT_SECONDS).wait
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(lambda _: stream.read(), range(3)))
        known = {request.socket for request in self.gateway.requests}

        def forget_known_connections():
            if self.gateway.requests[-1].socket in known:
                raise ConnectionResetError

        self.gateway.before_answer = forget_known_connections
        self.gateway.handle_error = lambda *_: None
        with attempts(2):
            self.assertEqual(stream.append([Event("t")]), Appended(0, 0))

    def test_a_function_that_was_frozen_opens_a_new_connection(self):
        stream = self.new_stream(self.url)
        for seconds, count in [(0, 1), (1, 1), (3_600, 2), (3_601, 2)]:
            clock = SimpleNamespace(time=lambda seconds=seconds: seconds)
            with patch("leat_events.http.connections.time", clock):
                stream.read()
            self.assertEqual(self.count_connections(), count)

    def test_the_client_of_a_user_signs_requests_and_stays_open(self):
        def sign(request):
            request.headers["x-signature"] = str(len(request.content))
            return request

        http = self.new_http(auth=sign, headers={"authorization": f"Bearer {TOKEN}"})
        with self.new_stream(self.url, http=http, token=None) as stream:
            stream.append([Event("t")])
        [request] = self.gateway.requests
        self.assertEqual((request.headers["x-signature"], http.is_closed), (request.headers["content-length"], False))

    def test_parameters_of_the_client_of_a_user_are_added_to_those_of_a_read(self):
        self.stream.append([Event("t"), Event("t", ["a +&"])])
        stream = self.new_stream(self.url, http=self.new_http(params={"gateway-key": "7"}))
        self.assertEqual(positions(stream.read([{"tags": ["a +&"]}])), [1])
        self.assertIn("gateway-key=7", self.gateway.requests[0].path)

    def test_a_refusal_leaves_the_outcome_unknown_if_the_client_of_a_user_has_repeated_the_append(self):
        gateway = self.gateway

        class Repeats(httpx2.Auth):
            def auth_flow(self, request):
                yield request
                gateway.answer = 403, [], b""
                yield request

        stream = self.new_stream(self.url, http=self.new_http(auth=Repeats()))
        self.assertRaises(UnknownOutcomeError, stream.append, [Event("t")])
        self.assertEqual(positions(self.stream.read()), [0])
        self.assert_fails("gateway", self.new_stream(self.url, http=self.new_http()).append, [Event("t")])

    def test_no_connection_leaves_the_outcome_unknown_if_the_client_of_a_user_has_sent_the_append_before(self):
        class Repeats(httpx2.Auth):
            def auth_flow(self, request):
                yield request
                raise httpx2.ConnectError("refused")

        with attempts(1):
            stream = self.new_stream(http=self.new_http(auth=Repeats()))
            self.assertRaises(UnknownOutcomeError, stream.append, [Event("t")])

    def test_a_client_from_a_function_of_the_user_is_closed(self):
        http = self.new_http()
        with self.new_stream(http=lambda: http) as stream:
            stream.read()
        self.assertTrue(http.is_closed)

    def test_a_client_of_the_wrong_kind_is_named(self):
        other = httpx2.AsyncClient if self.client is EventStream else httpx2.Client
        self.assertRaisesRegex(TypeError, "http must be an httpx2", self.new_stream, http=other(verify=False))

    def test_an_error_of_the_user_after_the_request_leaves_the_outcome_unknown(self):
        stream = self.new_stream(http=self.new_http(event_hooks={"response": [lambda _: 1 / 0]}))
        with self.assertRaises(ZeroDivisionError) as raised:
            stream.append([Event("t")])
        self.assertEqual(self.stream.repeat(unknown_outcome(raised.exception)), Appended(0, 0))

    def test_closing_ends_a_follower_whose_read_gets_no_answer(self):
        follower = self.new_stream(self.url, timeout=10 * WAIT_SECONDS)
        waiting = Barrier(2, timeout=WAIT_SECONDS)

        def hold():
            if "wait=" in self.gateway.requests[-1].path:
                waiting.wait()
                waiting.wait()
                self.gateway.answer = 503, [], b""

        self.gateway.before_answer = hold
        self.gateway.handle_error = lambda *_: None
        with ThreadPoolExecutor() as pool:
            batches = pool.submit(list, follower.follow())
            waiting.wait()
            follower.close()
            self.assertEqual(batches.result(WAIT_SECONDS), [])
        waiting.wait()


class Proxies(TestCase):
    def test_no_proxy_and_this_machine_are_excepted(self):
        hosts = ["a.test", "b.inner.test", "c.test:81", "c.test:82", "[fd00::1]:81", "localhost", "[::1]", "127.0.0.2"]
        with patch.dict(os.environ, https_proxy="proxy.test:3128", no_proxy=".inner.test, c.test:81,fd00::1"):
            self.assertEqual([host for host in hosts if proxy_for(f"https://{host}")], ["a.test", "c.test:82"])


class Processes(GatewayCase):
    def run_program(self, text):
        start = f"from leat_events import *\nimport os, sys\naddress = {self.url!r}, {self.basin!r}, 'shop'\n"
        program = f"{start}token = os.environ['LEAT_TOKEN']\n{text}"
        return subprocess.check_output([sys.executable, "-c", program], text=True, timeout=WAIT_SECONDS).split()

    def test_a_fork_opens_its_own_connection_and_leaves_that_of_its_parent_alone(self):
        self.run_program("""
stream = EventStream(*address, token=token)
stream.append([Event("parent")])
if os.fork() == 0:
    with stream:
        stream.append([Event("child")])
    sys.exit()
os.wait()
stream.append([Event("parent")])
""")
        first, child, last = (request.socket for request in self.gateway.requests)
        self.assertEqual((first is last, first is child, positions(self.stream.read())), (True, False, [0, 1, 2]))

    def test_a_fork_does_not_use_the_connections_in_the_client_of_a_user(self):
        output = self.run_program("""
import httpx2
stream = EventStream(*address, token=token, http=httpx2.Client(verify=False))
stream.read()
if os.fork() == 0:
    try:
        stream.append([Event("child")])
    except LeatError as error:
        print(error.code)
else:
    os.wait()
""")
        self.assertEqual(output, ["shared_connections"])

    def test_a_client_works_in_one_event_loop_after_the_other(self):
        stream = AsyncEventStream(self.url, self.basin, "shop", token=TOKEN)
        with attempts(1):
            appended = [asyncio.run(stream.append([Event("t")])).first for _ in range(3)]
        self.assertEqual(appended, [0, 1, 2])

    def test_the_import_leaves_out_what_is_slow_or_optional(self):
        loaded = self.run_program("EventStream(*address)\nprint(*sys.modules)")
        slow = {"asyncio", "cryptography", "eventsourcing", "httpcore2", "httpx2", "pydantic", "ssl"}
        self.assertEqual(slow.intersection(loaded), set())

    def test_a_receiver_without_cryptography_names_the_extra(self):
        with patch.dict(sys.modules, {"cryptography.exceptions": None}):
            self.assertRaisesRegex(ImportError, r"\[webhooks\]", self.stream.receive, {}, b"", subscription="mails")
