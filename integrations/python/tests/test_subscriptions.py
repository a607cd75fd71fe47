"""Subscriptions of `leat_events`, and the receivers of their events."""

import json
import os
import re
import subprocess
from base64 import b64encode
from contextlib import contextmanager
from datetime import timedelta
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from queue import SimpleQueue
from threading import Thread
from types import SimpleNamespace
from unittest import SkipTest
from unittest.mock import patch

from support import (
    WAIT_SECONDS,
    ClientCase,
    InMemory,
    call,
    methods,
    needs_leat,
    on_both_clients,
    positions,
    recorded_requests,
    wait_until,
)

from leat_events import Delivery, Event, Gap, LeatError
from leat_events.http.api import Api

PAID = [{"types": ["paid"]}]
PAYMENT = Event("paid", ["order:1"], {"by": "Zoë"}, metadata={"trace": "7"})


class Receiver(BaseHTTPRequestHandler):
    """Takes the calls of webhooks, and the messages that Leat sends to SQS."""

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        sent = []
        if "x-amz-target" in self.headers:
            for entry in json.loads(body)["Entries"]:
                self.server.calls_of(entry["MessageBody"]).put(({"body": entry["MessageBody"]},))
                sent.append({"Id": entry["Id"], "MessageId": "id", "MD5OfMessageBody": ""})
        else:
            self.server.calls_of(body).put((dict(self.headers), body))
        answer = json.dumps({"Successful": sent, "Failed": []}).encode()
        self.send_response(200)
        self.send_header("content-length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    def log_message(self, *_):
        pass


class Receivers(ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Receiver)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self._calls = {}

    def calls(self, basin, subscription):
        return self._calls.setdefault((basin, subscription), SimpleQueue())

    def calls_of(self, body):
        envelope = json.loads(body)
        return self.calls(envelope["basin"], envelope["subscription_id"])


@contextmanager
def leat_that_may_call(url):
    """Starts a server that may send to this address, and yields its own."""
    settings = {
        "LEAT_ROOT_TOKEN": os.environ["LEAT_TOKEN"],
        "LEAT_WEBHOOK_HOSTS": url.removeprefix("http://"),
        "LEAT_SUBSCRIPTION_QUEUES": ",".join(f"{url}/1/{name}" for name in ["jobs", "other", "jobs.fifo"]),
        "AWS_ENDPOINT_URL": url,
        "AWS_REGION": "us-east-1",
        "AWS_ACCESS_KEY_ID": "test",
        "AWS_SECRET_ACCESS_KEY": "test",
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    command = [os.environ["LEAT_BINARY"], "serve", "--store", "memory:", "--listen", "127.0.0.1:0"]
    with subprocess.Popen(command, env=settings, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as leat:
        addresses = (
            found for line in leat.stdout for found in re.findall(r"http://127\.0\.0\.1:\d+", line) if found != url
        )
        address = next(addresses)
        # A full pipe would stop the server.
        reader = Thread(target=leat.stdout.read)
        reader.start()
        try:
            yield address
        finally:
            leat.kill()
            reader.join()


def signed_at(headers):
    return int(re.match(r"t=(\d+)", headers["webhook-signature"])[1])


def clock_at(seconds):
    return patch("leat_events.reactions.signatures.time", SimpleNamespace(time=lambda: seconds))


@on_both_clients
class Subscriptions(ClientCase):
    @classmethod
    def setUpClass(cls):
        if "LEAT_BINARY" not in os.environ:
            raise SkipTest("needs a server of its own")
        cls.receivers = cls.enterClassContext(Receivers())
        Thread(target=cls.receivers.serve_forever, args=[0.01]).start()
        cls.addClassCleanup(cls.receivers.shutdown)
        cls.url = cls.receivers.url
        cls.store = cls.enterClassContext(leat_that_may_call(cls.url))

    def calls(self, name):
        return self.receivers.calls(self.basin, name)

    def next_call(self, name="mails"):
        """The headers and body of a webhook, or the message of a queue."""
        return self.calls(name).get(timeout=WAIT_SECONDS)

    def received(self, name="mails", **options):
        arguments = self.next_call(name)
        receive = self.stream.receive if len(arguments) == 2 else self.stream.receive_sqs
        return receive(*arguments, subscription=name, **options)

    def advance(self, seconds):
        """With Leat, the next call takes that long."""

    def signed_call(self):
        self.stream.subscribe("mails", url=self.url)
        self.stream.append([PAYMENT])
        return self.next_call()

    def message(self, *events, **fields):
        return {"body": json.dumps({"subscription_id": "mails", "basin": self.basin, "events": events, **fields})}

    def test_a_webhook_and_a_queue_get_new_matches_as_a_read_does(self):
        self.stream.append([PAYMENT])
        self.stream.subscribe("mails", url=self.url, query=PAID)
        self.stream.subscribe("jobs", queue="jobs", query=PAID)
        self.stream.append([PAYMENT, Event("placed"), Event("paid", data=b"\xff")])
        expected = self.stream.read(PAID).events[1:]
        self.assertEqual(self.received(), Delivery(expected, "mails", is_resent=False))
        self.assertEqual([self.received("jobs").events for _ in expected], [[event] for event in expected])

    def test_a_subscription_begins_at_its_start_with_batches_of_its_size(self):
        self.stream.append([PAYMENT] * 4)
        self.stream.subscribe("mails", url=self.url, start=1, batch_events=2)
        self.assertEqual([positions(self.received()) for _ in range(2)], [[1, 2], [3]])

    def test_a_subscription_begins_after_a_cursor_but_not_after_one_of_another_history(self):
        empty = self.stream.read().cursor
        self.stream.append([PAYMENT])
        cursor = self.stream.read().cursor
        self.stream.append([PAYMENT])
        foreign = cursor._replace(history="0123456789abcdef")
        self.assert_fails("other_history", self.stream.subscribe, "mails", url=self.url, start=foreign)
        self.stream.subscribe("mails", url=self.url, start=cursor)
        self.stream.subscribe("jobs", queue="jobs", start=empty)
        self.assertEqual([positions(self.received(name)) for name in ["mails", "jobs"]], [[1], [0]])

    def test_subscribing_again_sends_only_what_has_changed(self):
        query = [{"types": ["a", "b"]}, {"tags": ["c"]}]
        same = [{"tags": ["c"], "types": []}, {"types": ["b", "a"]}]
        for name, receiver, other in [
            ("mails", {"url": self.url}, {"url": f"{self.url}/new"}),
            ("jobs", {"queue": "jobs"}, {"queue": "other"}),
        ]:
            self.stream.subscribe(name, query=query, delay=60, park_after=5, **receiver)
            with recorded_requests() as requests:
                self.stream.subscribe(name, query=same, delay=timedelta(minutes=1), start=0, **receiver)
                self.stream.subscribe(name, query=query, delay=1.5, **other)
                self.stream.subscribe(name, query=query, delay=0, **other)
                self.stream.subscribe(name, query=query, **other)
            changes = [(request.method, request.body) for request in requests if request.method != "GET"]
            self.assertEqual(changes, [("PATCH", {**other, "delay_ms": 1_500}), ("PATCH", {"delay_ms": None})])

    def test_another_query_holds_from_the_position_of_the_subscription(self):
        self.stream.subscribe("mails", url=self.url, query=PAID)
        for position, (query, event) in enumerate([([{"types": ["placed"]}], Event("placed")), ([], Event("sent"))]):
            self.stream.subscribe("mails", url=self.url, query=query, change_query=True)
            self.stream.subscribe("mails", url=self.url, query=query)
            self.stream.append([event])
            # Leat may send a batch again if the subscription changes during its call.
            wait_until(lambda position=position: position in positions(self.received()))

    def test_a_webhook_gets_its_headers_and_no_more_than_its_bytes(self):
        self.stream.append([Event("scanned", data="x" * size) for size in [3_000, 3_000, 5_000]])
        self.stream.subscribe("mails", url=self.url, start=0, batch_bytes=4_096, timeout=20, headers={"x-key": "7"})
        events = []
        while len(events) < 3:
            headers, body = self.next_call()
            self.assertEqual(headers["x-key"], "7")
            self.assertLessEqual(len(body), 4_096)
            events += self.stream.receive(headers, body, subscription="mails").events
        self.assertEqual(events, self.stream.read().events)
        self.assert_fails("invalid", self.stream.subscribe, "mails", url=f"{self.url}/new")
        self.stream.subscribe("mails", url=f"{self.url}/new", headers={})

    @needs_leat
    def test_subscribing_warns_about_a_paused_subscription_and_leaves_it_paused(self):
        with self.assertNoLogs("leat_events"):
            for _ in range(2):
                self.stream.subscribe("mails", url=self.url)
        call("PATCH", f"basins/{self.basin}/subscriptions/mails", {"paused": True}, self.store)
        for _ in range(2):
            with self.assertLogs("leat_events") as logs:
                self.stream.subscribe("mails", url=self.url, delay=5)
            self.assertIn("'mails' is paused", logs.output[0])

    def test_a_process_that_loses_the_race_to_subscribe_changes_the_subscription(self):
        rivals = [self.new_stream()]
        overtake = lambda request: (
            request.method == "PUT" and rivals and rivals.pop().subscribe("mails", url=self.url, delay=60)
        )
        with recorded_requests(overtake) as requests:
            self.stream.subscribe("mails", url=self.url, delay=30)
        self.assertEqual(methods(requests), ["GET", "PUT", "GET", "PUT", "GET", "PATCH"])

    def test_a_delay_holds_events_back_and_a_shorter_one_loses_none(self):
        self.stream.subscribe("deadline", url=self.url, delay=timedelta(hours=1))
        self.signed_call()
        self.assertTrue(self.calls("deadline").empty())
        self.stream.subscribe("deadline", url=self.url, delay=0.2)
        self.advance(0.2)
        self.assertEqual(positions(self.received("deadline")), [0])

    def test_what_cannot_be_changed_is_an_error_that_names_the_position(self):
        self.stream.append([PAYMENT])
        settings = {"queue": "jobs.fifo", "query": PAID, "group_by_tag": "order:"}
        self.stream.subscribe("jobs", delay=3_600, **settings)
        self.stream.append([PAYMENT])
        for text, change in [
            ("the query", {"query": []}),
            ("group_by_tag", {"group_by_tag": None}),
            ("a queue", {"queue": None, "url": self.url}),
        ]:
            error = self.assert_fails("other_subscription", self.stream.subscribe, "jobs", **settings | change)
            self.assertRegex(str(error), f"has {text}.* start=1,")
        for _ in range(2):
            self.stream.unsubscribe("jobs")
        self.stream.subscribe("jobs", queue="jobs", start=error.position)
        self.assertEqual(positions(self.received("jobs")), [1])

    def test_the_subscription_of_another_stream_is_left_alone(self):
        self.stream.subscribe("mails", url=self.url)
        other = self.new_stream(name="other")
        other.set_up()
        self.assert_fails("other_subscription", other.subscribe, "mails", url=self.url)
        self.assert_fails("other_subscription", other.unsubscribe, "mails")
        self.stream.append([PAYMENT])
        self.assertEqual(positions(self.received()), [0])

    @needs_leat
    def test_a_subscription_of_records_is_named(self):
        call("PUT", f"basins/{self.basin}/subscriptions/mails", {"stream": "shop", "url": self.url}, self.store)
        self.assertIn(
            "records", str(self.assert_fails("other_subscription", self.stream.subscribe, "mails", url=self.url))
        )
        self.stream.append([PAYMENT])
        self.assert_fails("bad_delivery", self.received)

    def test_bad_settings_are_named(self):
        for error, text, settings in [
            (TypeError, "either url or queue", {"url": None}),
            (TypeError, "either url or queue", {"queue": "jobs"}),
            (TypeError, "timedelta or a number", {"delay": "15m"}),
            (ValueError, "not negative", {"delay": -1}),
            (ValueError, "finite", {"delay": float("nan")}),
            (ValueError, "start must be", {"start": "end"}),
            (ValueError, "name of a subscription", {"name": "a/b"}),
            (LeatError, "422.*URL", {"url": "mails"}),
            (LeatError, "422.*position", {"start": 1}),
            (LeatError, "422.*batch_events", {"batch_events": 0}),
            (LeatError, "422.*park_after", {"park_after": 0}),
            (LeatError, "422.*delay_ms", {"delay": 1e10}),
            (LeatError, "422.*batch_bytes", {"batch_bytes": 1}),
            (LeatError, "422.*timeout_ms", {"timeout": 31}),
            (LeatError, "422.*reserved", {"headers": {"Host": "a"}}),
            (LeatError, "422.*headers", {"url": None, "queue": "jobs", "headers": {"x-key": "7"}}),
            (LeatError, "422.*fifo", {"group_by_tag": "order:"}),
        ]:
            self.assertRaisesRegex(error, text, self.stream.subscribe, **{"name": "mails", "url": self.url} | settings)
        self.assert_fails("stream_not_found", self.new_stream(name="missing").subscribe, "mails", url=self.url)

    def test_a_request_is_taken_in_the_forms_of_frameworks_and_of_lambda(self):
        headers, body = self.signed_call()
        signature = headers["webhook-signature"]
        message = Message()
        message["Webhook-Signature"] = signature
        # A receiver needs no token unless it must read a large event.
        receiver = self.new_stream(token=None)
        for arguments in [
            (message, body.decode()),
            ({b"webhook-signature": signature.encode()}, bytearray(body)),
            ({"HTTP_WEBHOOK_SIGNATURE": signature}, body),
            ({"headers": headers, "body": body.decode(), "isBase64Encoded": False},),
            (
                {
                    "multiValueHeaders": {"Webhook-Signature": [signature]},
                    "body": b64encode(body).decode(),
                    "isBase64Encoded": True,
                },
            ),
        ]:
            self.assertEqual(receiver.receive(*arguments, subscription=["other", "mails"]).events[0].data, PAYMENT.data)
        for text, arguments in [
            ("as they have arrived", (headers, json.loads(body))),
            ("receive_sqs", ({"Records": []},)),
            ("mapping", (body, headers)),
        ]:
            self.assertRaisesRegex(TypeError, text, receiver.receive, *arguments, subscription="mails")

    def test_a_request_that_leat_has_not_signed_like_this_is_refused(self):
        headers, body = self.signed_call()
        signature, seconds = headers["webhook-signature"], signed_at(headers)
        for text, header, content, now in [
            ("no header", None, body, seconds),
            ("malformed", signature[:-1], body, seconds),
            ("secret", "v1,abc", body, seconds),
            ("does not fit", signature, body.replace(b"paid", b"void"), seconds),
            ("does not fit", signature.replace(f"t={seconds}", f"t={seconds + 1}"), body, seconds),
            ("does not publish", signature.replace("kid=", "kid=x"), body, seconds),
            ("301 seconds old", signature, body, seconds + 301),
            ("301 seconds ahead", signature, body, seconds - 301),
        ]:
            with clock_at(now):
                given = {"webhook-signature": header} if header else {}
                self.assertIn(
                    text,
                    str(self.assert_fails("bad_signature", self.stream.receive, given, content, subscription="mails")),
                )
        with clock_at(seconds + 300):
            self.assertEqual(positions(self.stream.receive(headers, body, subscription="mails")), [0])

    def test_a_delivery_of_another_subscription_or_basin_is_refused(self):
        headers, body = self.signed_call()
        self.assert_fails("other_subscription", self.stream.receive, headers, body, subscription="jobs")
        self.assert_fails("other_subscription", self.stream.receive_sqs, body.decode(), subscription="jobs")
        self.basin += "-other"
        self.assert_fails("other_subscription", self.new_stream().receive, headers, body, subscription="mails")

    def test_keys_are_loaded_again_when_they_are_old_or_unknown_but_not_for_each_request(self):
        headers, body = self.signed_call()
        unknown = {"webhook-signature": headers["webhook-signature"].replace("kid=", "kid=x")}
        for elapsed, given, loads in [
            (0, headers, 1),
            (4, unknown, 0),
            (5, unknown, 1),
            (9, unknown, 0),
            (304, headers, 0),
            (305, headers, 1),
        ]:
            with clock_at(signed_at(headers) - 100 + elapsed), recorded_requests() as requests:
                if given is unknown:
                    self.assert_fails("bad_signature", self.stream.receive, given, body, subscription="mails")
                else:
                    self.stream.receive(given, body, subscription="mails")
            self.assertEqual(len(requests), loads, elapsed)

    def test_an_outage_of_the_keys_is_no_bad_signature_and_ends(self):
        headers, body = self.signed_call()
        with clock_at(signed_at(headers)), patch.object(Api, "call", side_effect=LeatError("silent")) as load:
            for _ in range(2):
                self.assert_fails("no_answer", self.stream.receive, headers, body, subscription="mails")
        with clock_at(signed_at(headers) + 5):
            self.assertEqual(
                (positions(self.stream.receive(headers, body, subscription="mails")), load.call_count), ([0], 1)
            )

    def test_a_message_is_taken_in_the_forms_of_boto3_and_of_lambda(self):
        body = self.message({"position": 3, "timestamp": 1, "type": "paid", "tags": []}, resent=True)["body"]
        for message in [{"Body": body}, {"body": body}, SimpleNamespace(body=body), body]:
            delivery = self.stream.receive_sqs(message, subscription="mails")
            self.assertEqual((positions(delivery), delivery.is_resent), ([3], True))
        self.assertEqual(self.stream.receive_sqs(self.message(), subscription="mails").events, [])
        self.assertRaisesRegex(
            TypeError, "one message", self.stream.receive_sqs, {"Records": [{"body": body}]}, subscription="mails"
        )
        for other in ["", "hello", "[]", "{}", self.message(7)]:
            self.assert_fails("bad_delivery", self.stream.receive_sqs, other, subscription="mails")

    def test_an_event_that_is_too_large_for_the_queue_is_read_from_its_stream(self):
        self.stream.subscribe("jobs", queue="jobs")
        self.stream.append([Event("scanned", ["a"], letter * 300_000, metadata={"by": "me"}) for letter in "xy"])
        messages = [self.next_call("jobs")[0] for _ in range(2)]
        for message, event in zip(messages, self.stream.read().events, strict=True):
            self.assertTrue(json.loads(message["body"])["events"][0]["reference"])
            self.assertEqual(self.stream.receive_sqs(message, subscription="jobs").events, [event])
        self.stream.erase(positions=[1])
        self.assert_fails("event_erased", self.stream.receive_sqs, messages[1], subscription="jobs")
        other = self.new_stream(name="other")
        other.set_up()
        self.assert_fails("other_history", other.receive_sqs, messages[0], subscription="jobs")
        other.append([PAYMENT])
        self.assert_fails("other_history", other.receive_sqs, messages[0], subscription="jobs")

    def test_an_erased_event_fails_a_receiver_unless_it_chooses_otherwise(self):
        self.stream.append([PAYMENT] * 2)
        self.stream.erase(positions=[0])
        self.stream.subscribe("mails", url=self.url, start=0)
        request = self.next_call()
        self.assertIn(
            'erased="skip"', str(self.assert_fails("event_erased", self.stream.receive, *request, subscription="mails"))
        )
        self.assertEqual(positions(self.stream.receive(*request, subscription="mails", erased="skip")), [1])
        delivered = self.new_stream(erased="deliver").receive(*request, subscription="mails")
        self.assertEqual([event.erased for event in delivered.events], [True, False])
        self.assertRaisesRegex(
            ValueError, "erased must be", self.stream.receive, *request, subscription="mails", erased="yes"
        )

    def call_stream(self, method, route="", body=None):
        return call(method, f"streams/shop{route}?basin={self.basin}", body, self.store)

    @needs_leat
    def test_a_reference_without_type_and_tags_is_read_from_its_stream(self):
        self.stream.subscribe("mails", url=self.url)
        call("PATCH", f"basins/{self.basin}/subscriptions/mails", {"batch_bytes": 4_096}, self.store)
        self.stream.subscribe("mails", url=self.url)
        self.stream.append([Event("tagged", [f"{n:0100}" for n in range(100)], 1)])
        headers, body = self.next_call()
        self.assertIsNone(json.loads(body)["events"][0]["type"])
        self.assertEqual(self.stream.receive(headers, body, subscription="mails").events, self.stream.read().events)

    @needs_leat
    def test_a_stream_that_was_created_again_gets_its_subscription_again(self):
        self.signed_call()
        self.call_stream("DELETE")
        self.stream.set_up()
        self.stream.subscribe("mails", url=self.url, query=[{"types": ["placed"]}])
        self.stream.append([PAYMENT, Event("placed")])
        self.assertEqual(positions(self.received()), [1])

    @needs_leat
    def test_a_lost_event_fails_a_receiver_unless_it_is_skipped(self):
        self.stream.subscribe("mails", url=self.url, query=PAID)
        self.call_stream("POST", "/records", {"records": [{"headers": [["leat-lost", "true"]]}]})
        request = self.next_call()
        self.assert_fails("event_lost", self.stream.receive, *request, subscription="mails")
        self.assertEqual(self.stream.receive(*request, subscription="mails", lost="skip").events, [])
        reference = self.message({"position": 0, "timestamp": 1, "type": "paid", "tags": [], "reference": True})
        self.assertEqual(self.stream.receive_sqs(reference, subscription="mails", lost="skip").events, [])

    @needs_leat
    def test_events_that_are_gone_are_never_hidden(self):
        self.stream.subscribe("jobs", queue="jobs")
        self.stream.append([Event("scanned", data="x" * 300_000), PAYMENT, PAYMENT])
        reference = self.next_call("jobs")[0]
        self.call_stream("PATCH", body={"retention_policy": {"age": 1}})
        wait_until(lambda: not self.call_stream("GET", "/events")["events"])
        self.stream.subscribe("mails", url=self.url, query=PAID, start=1)
        request = self.next_call()
        gaps = []
        for receive, arguments, name in [
            (self.stream.receive, request, "mails"),
            (self.stream.receive_sqs, [reference], "jobs"),
        ]:
            error = self.assert_fails("events_gone", receive, *arguments, subscription=name, erased="skip", lost="skip")
            self.assertRegex(str(error), "--untrim.*on_expired, which leaves out the missing events")
            self.assertEqual(receive(*arguments, subscription=name, on_expired=gaps.append).events, [])
        self.assertEqual(gaps, [Gap("mails", 2, 2), Gap("jobs", 0, 1)])


@on_both_clients
class SubscriptionsInMemory(InMemory, Subscriptions):
    url = "https://shop.example/hooks"

    @classmethod
    def setUpClass(cls):
        """It needs no server."""

    def setUp(self):
        super().setUp()
        self.queues = {}

    def calls(self, name):
        calls = self.queues.setdefault(name, SimpleQueue())
        self.store.deliver(name, lambda *arguments: calls.put(arguments))
        return calls

    def next_call(self, name="mails"):
        return self.calls(name).get_nowait()

    def advance(self, seconds):
        self.store.advance(seconds)

    def test_each_event_is_due_exactly_after_the_delay(self):
        self.stream.subscribe("mails", url=self.url, delay=timedelta(minutes=15))
        for _ in range(2):
            self.stream.append([PAYMENT])
            self.store.advance(timedelta(minutes=5))
        self.store.advance(299.999)
        self.stream.append([Event("other")])
        self.assertTrue(self.calls("mails").empty())
        self.store.advance(0.001)
        self.assertEqual(positions(self.received()), [0])

    def test_events_come_again_after_the_handler_has_failed(self):
        self.stream.subscribe("jobs", queue="jobs")
        self.stream.append([PAYMENT] * 2)
        self.assertRaises(ZeroDivisionError, self.store.deliver, "jobs", lambda _: 1 / 0)
        self.assertEqual([self.store.deliver("jobs", len) for _ in range(2)], [2, 0])

    def test_a_response_that_is_a_failure_acknowledges_nothing(self):
        self.stream.subscribe("mails", url=self.url)
        self.stream.append([PAYMENT])
        for response in [
            SimpleNamespace(status_code=500),
            {"statusCode": 401},
            {"batchItemFailures": [{"itemIdentifier": "a"}]},
        ]:
            self.assertRaisesRegex(
                RuntimeError, "failure", self.store.deliver, "mails", lambda *_, response=response: response
            )
        self.assertEqual(self.store.deliver("mails", lambda *_: SimpleNamespace(status_code=204)), 1)

    def test_a_handler_that_feeds_itself_forever_and_a_wrong_name_are_errors(self):
        self.stream.subscribe("jobs", queue="jobs")
        self.stream.append([PAYMENT])
        self.assertRaisesRegex(
            RuntimeError, "keeps appending", self.store.deliver, "jobs", lambda _: self.stream.append([PAYMENT])
        )
        self.assertRaisesRegex(ValueError, "subscribe first", self.store.deliver, "job", len)

    def test_a_new_key_is_accepted(self):
        headers, body = self.signed_call()
        with clock_at(signed_at(headers) - 5):
            self.stream.receive(headers, body, subscription="mails")
        del self.store._signer
        self.stream.append([PAYMENT])
        self.assertEqual(positions(self.received()), [1])
        self.assert_fails("bad_signature", self.stream.receive, headers, body, subscription="mails")
