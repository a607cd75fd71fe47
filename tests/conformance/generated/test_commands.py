"""Runs the files of examples/commands through the same faults, behind a gateway. run.sh builds their programs.

Each bank takes a stream, the id of a command, and an action. An amount is booked unless it overdraws the account.
The action `copy` appends a copy of each event, also of an erased one. The bank prints the result or the error code.
"""

import json
import os
import subprocess
import time
import unittest
from collections.abc import Callable
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any
from urllib.parse import quote, urlsplit

ACCOUNT = "account:zoë"
HEADERS = {"authorization": f"Bearer {os.environ['LEAT_TOKEN']}", "content-type": "application/json"}
# Bodies that a gateway can send with the status 200 after its function has crashed.
FOREIGN_BODIES = [b"", b"null", b"{}", b'{"errorType":"Runtime.ExitError"}', b"<html>"]


def send(method: str, path: str, body: bytes | None, headers: dict[str, str]) -> tuple[int, bytes]:
    connection = HTTPConnection(urlsplit(os.environ["LEAT_URL"]).netloc)
    try:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()


def call(method: str, path: str, body: object = None, basin: str = "bank-basin") -> Any:
    """Returns the JSON of a success. Its decimals are strings, so that no digit is lost."""
    encoded = None if body is None else json.dumps(body).encode()
    status, response = send(method, f"/v1/{path}", encoded, HEADERS | {"s2-basin": basin})
    assert status < 300, response
    return json.loads(response or "null", parse_float=str)


class Exchange(BaseHTTPRequestHandler):
    server: "Gateway"

    def do_POST(self) -> None:
        self.body = self.rfile.read(int(self.headers["content-length"]))
        faults = self.server.reads if "/events/query" in self.path else self.server.appends
        handle = faults.pop(0) if faults else Exchange.relay
        handle(self)

    def forward(self) -> tuple[int, bytes]:
        headers = {name: self.headers[name] for name in [*HEADERS, "s2-basin"] if name in self.headers}
        return send("POST", self.path, self.body, headers)

    def begin_response(self, status: int, length: int) -> None:
        self.send_response_only(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(length))
        self.send_header("connection", "close")
        self.end_headers()

    def respond(self, status: int, body: bytes) -> None:
        self.begin_response(status, len(body))
        self.wfile.write(body)

    def relay(self) -> None:
        self.respond(*self.forward())

    def lose_response(self) -> None:
        self.forward()

    def stall_body(self) -> None:
        status, body = self.forward()
        self.begin_response(status, len(body))
        # This returns when the client gives up.
        self.rfile.read()


Fault = Callable[[Exchange], None]


def responding(status: int, body: bytes = b"") -> Fault:
    return lambda exchange: exchange.respond(status, body)


def overtaken_by(rival: Callable[[], object]) -> Fault:
    def handle(exchange: Exchange) -> None:
        rival()
        exchange.relay()

    return handle


class Gateway(ThreadingHTTPServer):
    """A proxy with lists of the faults for the next reads and appends."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Exchange)
        self.reads: list[Fault] = []
        self.appends: list[Fault] = []


def setUpModule() -> None:
    for basin in ["bank-basin", "demo-basin"]:
        call("POST", "basins", {"basin": basin, "config": {"create_stream_on_append": True}})


class Scenarios(unittest.TestCase):
    bank: tuple[str, ...]
    bookings: tuple[str, ...]

    def setUp(self) -> None:
        self.stream = f"a b/{self.id()}"
        self.path = f"streams/{quote(self.stream, safe='')}"
        self.gateway = Gateway()
        Thread(target=self.gateway.serve_forever, args=[0.01]).start()
        self.addCleanup(self.gateway.server_close)
        self.addCleanup(self.gateway.shutdown)

    def output(self, *command: str) -> str:
        variables = os.environ | {"LEAT_URL": f"http://127.0.0.1:{self.gateway.server_port}"}
        return subprocess.check_output(command, env=variables, text=True, timeout=120).strip()

    def expect(self, command_id: str, action: int | str, outcome: str) -> None:
        self.assertEqual(self.output(*self.bank, self.stream, command_id, str(action)), outcome)
        self.assertEqual(self.gateway.reads + self.gateway.appends, [])

    def book(self, *amounts: int) -> None:
        events = [{"type": "booked", "tags": [ACCOUNT], "data": amount} for amount in amounts]
        call("POST", f"{self.path}/events", {"events": events})

    def append_record(self, headers: list[list[str]], body: str) -> None:
        call("POST", f"{self.path}/records", {"records": [{"headers": headers, "body": body}]})

    def erase(self, position: int) -> None:
        self.assertTrue(call("POST", f"{self.path}/erase", {"positions": [position]})["is_complete"])

    def stored(self, field: str = "data") -> list[Any]:
        return [event.get(field) for event in call("GET", f"{self.path}/events")["events"]]

    def test_the_sample_of_the_page_books_a_free_seat_once(self) -> None:
        def book_for_bob(event_type: str) -> None:
            events = [{"type": event_type, "tags": ["seat:14", "guest:bob"]}]
            call("POST", "streams/concert/events", {"events": events}, "demo-basin")

        self.addCleanup(call, "DELETE", "streams/concert", basin="demo-basin")
        # The stream is empty when the sample reads it, so its condition must cover position 0.
        self.gateway.appends = [overtaken_by(lambda: book_for_bob("booked"))]
        self.assertEqual(self.output(*self.bookings), "false")
        book_for_bob("cancelled")
        self.assertEqual([self.output(*self.bookings) for _ in range(2)], ["true", "true"])
        self.assertEqual(len(call("GET", "streams/concert/events?tag=guest:ann", basin="demo-basin")["events"]), 1)

    def test_a_command_reads_all_pages_and_decides_again_after_a_conflict(self) -> None:
        self.book(*[1] * 1_000)
        self.book(-900)
        self.gateway.appends = [overtaken_by(lambda: self.book(-1))]
        self.expect("a", -100, "false")

    def test_a_trim_fails_a_command(self) -> None:
        self.book(-100, 100)
        self.append_record([["", "trim"]], "\0" * 7 + "\1")
        for _ in range(600):
            if self.stored() == [100]:
                break
            time.sleep(0.1)
        self.expect("a", -100, "events_gone")

    def test_a_placeholder_fails_a_command_until_it_is_erased(self) -> None:
        self.book(100)
        self.append_record([["leat-lost", "true"]], "")
        self.expect("a", -100, "event_lost")
        self.erase(1)
        self.expect("a", -100, "true")

    def test_an_erased_event_fails_a_command_that_does_not_expect_it(self) -> None:
        self.book(100)
        self.expect("a", -100, "true")
        self.erase(1)
        self.expect("b", -100, "event_erased")
        self.expect("a", -100, "true")
        self.expect("c", "copy", "true")
        self.assertEqual(self.stored(), [100, None, 100, None])

    def test_a_lost_or_stalled_response_stores_nothing_twice(self) -> None:
        self.book(100)
        self.gateway.reads = [Exchange.lose_response, responding(503), responding(429)]
        self.gateway.appends = [Exchange.lose_response, responding(502, b"<html>"), Exchange.stall_body]
        self.expect("a", -100, "true")
        self.assertEqual(self.stored(), [100, -100])

    def test_the_status_200_alone_is_no_success(self) -> None:
        self.book(100)
        self.gateway.reads = [responding(200, body) for body in FOREIGN_BODIES]
        self.gateway.appends = [responding(200, body) for body in FOREIGN_BODIES]
        self.expect("a", -100, "true")
        self.assertEqual(self.stored(), [100, -100])

    def test_a_refusal_after_a_lost_response_leaves_the_outcome_unknown(self) -> None:
        refusal = responding(403, b'{"code":"permission_denied","message":"the token was revoked"}')
        self.gateway.appends = [refusal]
        self.expect("a", 100, "permission_denied")
        self.gateway.appends = [Exchange.lose_response, refusal]
        self.expect("a", 100, "outcome_unknown")
        self.expect("a", 100, "true")
        self.assertEqual(self.stored(), [100])

    def test_a_repeated_command_is_stored_once(self) -> None:
        self.book(100)
        self.gateway.appends = [overtaken_by(lambda: self.expect("a", -30, "true"))]
        self.expect("a", -30, "true")
        self.expect("a", -30, "true")
        self.book(-70)
        self.expect("a", -30, "true")
        self.assertEqual(self.stored(), [100, -30, -70])

    def test_another_command_cannot_use_a_stored_id(self) -> None:
        self.expect("a", 100, "true")
        self.expect("a", 50, "id_in_use")
        self.expect("a", -50, "id_in_use")
        self.append_record([["type", "other"], ["tag", "command:b"]], "")
        self.expect("b", 50, "id_in_use")

    def test_a_stored_command_that_cannot_be_decided_again_reports_its_id(self) -> None:
        self.append_record([["type", "booked"], ["tag", ACCOUNT]], '"no amount, so the decision fails"')
        self.expect("a", "copy", "true")
        self.expect("a", 100, "id_in_use")
        self.erase(0)
        self.expect("a", 100, "id_in_use")
        self.append_record([["leat-lost", "true"]], "")
        self.expect("b", 100, "event_erased")
        self.expect("b", "copy", "event_lost")
        self.append_record([["type", "other"], ["tag", "command:b"]], "")
        self.expect("b", "copy", "id_in_use")

    def test_a_command_does_not_append_to_another_history(self) -> None:
        def create_again() -> None:
            call("DELETE", self.path)
            self.book(1)

        self.book(100)
        self.gateway.appends = [overtaken_by(create_again)]
        self.expect("a", -100, "other_history")

    def test_numbers_and_text_stay_exact(self) -> None:
        data = '{"id":1541815603606036481,"rate":1.000000000000000001,"price":10.50,"name":"Zoë 🎫","note":null}'
        self.append_record([["type", "noted"], ["tag", ACCOUNT]], data)
        self.expect("a", "copy", "true")
        self.assertEqual(self.stored(), [json.loads(data, parse_float=str)] * 2)
        self.assertEqual(self.stored("tags"), [[ACCOUNT], [ACCOUNT, "command:a"]])


class Java(Scenarios):
    bank = ("java", "-Dfile.encoding=US-ASCII", "Bank")
    bookings = ("java", "Bookings")


class Go(Scenarios):
    bank = ("./bank",)
    bookings = ("./bookings",)


if __name__ == "__main__":
    unittest.main(defaultTest=["Java", "Go"])
