"""The past, common metadata, another query for a subscription, and what all methods share."""

import asyncio
import inspect
import ssl
from contextvars import ContextVar
from datetime import UTC, date, datetime, timedelta
from unittest import TestCase
from unittest.mock import patch

from support import (
    TOKEN,
    ClientCase,
    InMemory,
    everywhere,
    methods,
    needs_leat,
    positions,
    recorded_requests,
    wait_until,
)

from leat_events import AsyncEventStream, BadEventError, Cursor, Event, EventStream, MemoryStore, Model
from leat_events.common.runtime import Blocking
from leat_events.http.connections import Connections

A = [{"tags": ["a"]}]
TOTAL = Model("total", A, 0, lambda total, event: total + event.data, version=1)
MILLISECOND = timedelta(milliseconds=1)


def add(*amounts, **options):
    return [Event("added", ["a"], amount, **options) for amount in amounts]


def time_of(event):
    return datetime(1970, 1, 1, tzinfo=UTC) + event.timestamp * MILLISECOND


@everywhere
class Past(ClientCase):
    def test_a_state_of_the_past_neither_uses_nor_keeps_a_state(self):
        empty = self.stream.read().cursor
        self.stream.append(add(*[1] * 20))
        cursor = self.stream.read().cursor
        self.stream.append(add(*[100] * 20))
        self.assertEqual(self.stream.state(TOTAL), 2_020)
        with recorded_requests() as requests:
            states = [self.stream.state(TOTAL, as_of=as_of) for as_of in [empty, 0, cursor, 20, 39]]
        self.assertEqual(states, [0, 1, 20, 120, 2_020])
        self.assertEqual([sent for sent in requests if sent.method != "GET" or "state=" in sent.target], [])
        with recorded_requests() as requests:
            self.assertEqual(self.stream.state(TOTAL), 2_020)
        self.assertIn("after=39", requests[0].target)

    def test_a_time_includes_the_events_of_its_millisecond(self):
        self.stream.append(add(1, 2))
        first = time_of(self.stream.last())
        total = 3
        # Two appends can have the same timestamp.
        while time_of(self.stream.last()) == first:
            self.stream.append(add(10))
            total += 10
        moments = [datetime(1900, 1, 1, tzinfo=UTC), first - MILLISECOND / 2, first]
        self.assertEqual([self.stream.state(TOTAL, as_of=moment) for moment in moments], [0, 0, total - 10])
        self.assertEqual(self.stream.state(TOTAL, as_of=first + timedelta(days=1)), total)
        self.assertEqual(self.stream.read(A, as_of=first).events, self.stream.read(A).events[:-1])

    def test_from_time_begins_at_the_first_event_of_that_time(self):
        self.stream.append(add(1, 2))
        first = time_of(self.stream.last())
        # Two appends can have the same timestamp.
        while time_of(self.stream.last()) == first:
            self.stream.append(add(10))
        last = self.stream.last()
        every = list(range(last.position + 1))
        for moment, expected in [
            (datetime(1900, 1, 1, tzinfo=UTC), every),
            (first, every),
            (first + MILLISECOND / 2, [last.position]),
            (time_of(last) + MILLISECOND, []),
        ]:
            self.assertEqual(positions(self.stream.read(A, from_time=moment)), expected)
            self.assertEqual(positions(self.stream.read(A, from_time=moment, backwards=True)), expected[::-1])
        self.assertEqual(positions(self.stream.read(A, from_time=first, as_of=first)), every[:-1])
        cursor = self.stream.read(A, limit=1).cursor
        self.assertEqual(positions(self.stream.read(A, from_time=first, after=cursor)), every[1:])
        self.assertRaisesRegex(TypeError, "must be a datetime", self.stream.read, from_time=last.timestamp)
        self.assertRaisesRegex(ValueError, "time zone", self.stream.read, from_time=first.replace(tzinfo=None))
        self.assertRaises(TypeError, self.stream.state, TOTAL, from_time=first)

    def test_read_and_catch_up_take_the_same_bounds(self) -> None:
        self.stream.append(add(1, 2))
        first = time_of(self.stream.last())
        while time_of(self.stream.last()) == first:
            self.stream.append(add(10))
        events, end = self.stream.read(A)
        every, latest = list(range(len(events))), time_of(events[-1])
        for bounds, expected in [
            ({"before": 1}, [0]),
            ({"before": 0}, []),
            ({"as_of": 1}, [0, 1]),
            ({"after": end, "before": 1}, []),
            ({"from_time": latest}, every[-1:]),
            ({"from_time": latest + MILLISECOND}, []),
            ({"until": first}, []),
            ({"until": first + MILLISECOND / 2}, every[:-1]),
            ({"from_time": first, "until": latest}, every[:-1]),
            ({"from_time": latest, "until": first}, []),
            ({"until": latest, "as_of": 0}, [0]),
            ({"until": latest, "as_of": end}, every[:-1]),
        ]:
            self.assertEqual(positions(self.stream.read(A, **bounds)), expected, bounds)
            self.assertEqual(positions(self.stream.read(A, backwards=True, **bounds)), expected[::-1], bounds)
            batches = list(map(positions, self.stream.catch_up(A, **bounds)))
            self.assertEqual(batches, [expected] if expected else [], bounds)
        self.assertEqual(self.stream.last(A, until=latest), events[-2])
        self.assertRaisesRegex(TypeError, "until must be a datetime", self.stream.read, until=1)

    def test_a_read_that_ends_before_its_cursor_does_not_move_it_back(self) -> None:
        self.stream.append(add(1, 2, 4, 8))
        after = self.stream.read(A, limit=3).cursor
        for bounds in [
            {"before": 0},
            {"before": 2},
            {"before": 3},
            {"as_of": 0},
            {"until": time_of(self.stream.last())},
        ]:
            for limit in [None, 1]:
                batch = self.stream.read(A, after=after, limit=limit, **bounds)
                self.assertEqual((batch.events, batch.cursor), ([], after), bounds)

    def test_the_end_of_catch_up_holds_on_later_pages(self) -> None:
        for _ in range(2):
            self.stream.append(add(*range(600)))
        self.assertEqual([len(batch.events) for batch in self.stream.catch_up(A, as_of=1_099)], [1_000, 100])

    @needs_leat
    def test_a_time_before_the_kept_events_says_how_to_read_them(self) -> None:
        self.stream.append(add(1, 2, 4))
        since = time_of(self.stream.last())
        self.post("shop", "records", {"records": [{"headers": [["", "trim"]], "body": (2).to_bytes(8).decode()}]})
        wait_until(lambda: self.post("shop", "events/query", {"query": A})["oldest"] == 2)
        error = self.assert_fails("events_gone", self.stream.read, A, from_time=since)
        self.assertIn("also pass after=Cursor(position=1, history=None)", str(error))
        tomorrow = since + timedelta(days=1)
        self.assertEqual(positions(self.stream.read(A, from_time=since, until=tomorrow, after=Cursor(1, None))), [2])
        self.assertEqual(self.stream.read(A, from_time=tomorrow).events, [])

    def test_a_read_from_a_future_time_gets_no_event_that_is_appended_while_it_runs(self):
        writer = self.enterContext(EventStream(self.store, self.basin, "shop", token=TOKEN))

        def append_before_each_read(sent):
            if sent.method == "GET":
                writer.append(add(1))

        tomorrow = datetime.now(UTC) + timedelta(days=1)
        with recorded_requests(append_before_each_read):
            for backwards in [False, True]:
                self.assertEqual(self.stream.read(A, from_time=tomorrow, backwards=backwards).events, [])

    def test_a_read_of_the_past_takes_the_other_bounds(self):
        self.stream.append(add(*range(6)))
        start = self.stream.read(limit=1).cursor
        batch = self.stream.read(A, after=start, as_of=3)
        self.assertEqual((positions(batch), batch.cursor.position), ([1, 2, 3], 3))
        self.assertEqual(positions(self.stream.read(A, as_of=3, before=2)), [0, 1])
        self.assertEqual(positions(self.stream.read(A, as_of=3, before=5, backwards=True, limit=2)), [3, 2])
        self.assertEqual(self.stream.last(A, as_of=4).position, 4)

    def test_an_erasure_reaches_the_past_but_a_later_erased_event_does_not(self):
        self.stream.append(add(1, 2, 4))
        self.stream.erase(positions=[1])
        self.assertEqual(
            [self.stream.state(TOTAL, as_of=0), self.new_stream(erased="skip").state(TOTAL, as_of=2)], [1, 5]
        )
        self.assert_fails("event_erased", self.stream.state, TOTAL, as_of=1)

    def test_what_is_no_place_in_this_stream_is_refused(self):
        self.stream.append(add(1))
        other = self.new_stream(name="other")
        other.set_up()
        other.append(add(1))
        for action, subject in [(self.stream.state, TOTAL), (self.stream.read, A)]:
            for as_of in [1, self.stream.last().timestamp]:
                self.assert_fails("beyond_end", action, subject, as_of=as_of)
            self.assert_fails("other_history", action, subject, as_of=other.read().cursor)
            for as_of in [-1, True, 0.5, date(2026, 3, 31), datetime.now(UTC).replace(tzinfo=None)]:
                self.assertRaisesRegex((TypeError, ValueError), "as_of", action, subject, as_of=as_of)


@everywhere
class Metadata(ClientCase):
    def test_each_event_gets_the_metadata_of_its_call_and_a_repeat_stays_one(self):
        calls = []

        def metadata():
            calls.append(None)
            return {"call": str(len(calls)), "by": "shop", "client-event-version": "9"}

        stream = self.new_stream(metadata=metadata)
        stream.append(add(1, id="x") + add(1, metadata={"by": "ann"}))
        rivals = [add(5)]

        def decision(_):
            if rivals:
                self.stream.append(rivals.pop())
            return add(1)

        stream.decide(TOTAL, decision, command_id="c")
        expected = [{"call": "1", "by": "shop"}, {"call": "1", "by": "ann"}, {}, {"call": "2", "by": "shop"}]
        self.assertEqual([event.metadata for event in stream.read().events], expected)
        self.assertTrue(stream.decide(TOTAL, decision, command_id="c").is_repeat)
        self.assertTrue(stream.append(add(1, id="x")).is_repeat)

    def test_metadata_that_is_no_dict_of_strings_stores_nothing(self):
        self.assertRaisesRegex(TypeError, "'user' is a int", self.new_stream, metadata={"user": 7})
        self.assertRaisesRegex(TypeError, "gives a NoneType", self.new_stream(metadata=lambda: None).append, add(1))
        self.assertEqual(self.stream.read().events, [])


class Queries(InMemory, ClientCase):
    def test_a_subscription_changes_its_query_and_keeps_its_position_and_parked_events(self):
        seen = []

        def react(event, _):
            if event.position == 0:
                raise BadEventError("no address")
            seen.append(event.position)

        def subscribe(*types, **options):
            self.stream.subscribe("mails", url="https://shop.example/", query=[{"types": types}], **options)

        handler = self.stream.wsgi_handler({"mails": react})
        subscribe("paid")
        self.stream.append([Event("paid"), Event("paid"), Event("received")])
        with self.assertLogs("leat_events"):
            self.store.deliver("mails", handler)
        self.stream.append([Event("received")])
        self.assertIn("change_query=True", str(self.assert_fails("other_subscription", subscribe, "paid", "received")))
        with recorded_requests() as requests:
            for _ in range(2):
                subscribe("paid", "received", change_query=True)
        self.store.deliver("mails", handler)
        self.assertEqual((methods(requests), seen, self.store.parked("mails")), (["GET", "PATCH", "GET"], [1, 3], [0]))

        # The former release runs again.
        dropped = "['received'] are never sent"
        self.assertIn(dropped, str(self.assert_fails("other_subscription", subscribe, "paid")))
        with self.assertLogs("leat_events") as logs:
            subscribe("paid", change_query=True)
        self.assertIn(dropped, logs.output[0])


@everywhere
class Closing(ClientCase):
    def test_a_closed_client_opens_again_when_it_is_entered_or_set_up(self):
        self.stream.append(add(1))
        self.stream.close()
        self.assertIn("`with`", str(self.assert_fails("closed", self.stream.append, add(1))))
        with self.stream:
            self.assertEqual(self.stream.state(TOTAL), 1)
        self.stream.set_up()
        self.assertEqual(self.stream.state(TOTAL), 1)


class Edges(TestCase):
    def public_methods(self):
        for kind in [EventStream, AsyncEventStream]:
            client = kind(MemoryStore(), "unit-tests", "shop")
            yield from (getattr(client, name) for name in dir(client) if not name.startswith("_"))

    def test_each_method_refuses_an_unknown_option(self):
        for method in self.public_methods():
            arguments = [{"mails": lambda *_: None}] if method.__name__.endswith("_handler") else []
            self.assertRaisesRegex(TypeError, "'unknown'", method, *arguments, unknown=1)

    def test_each_method_says_what_it_raises(self):
        self.assertEqual([one.__qualname__ for one in self.public_methods() if "Raises" not in inspect.getdoc(one)], [])

    def test_the_metadata_comes_from_the_context_of_the_caller(self):
        user = ContextVar("user")
        stream = AsyncEventStream(MemoryStore(), "unit-tests", "shop", metadata=lambda: {"user": user.get()})

        async def request(name):
            user.set(name)
            await stream.decide(Model("any", [], 0, lambda *_: 0), lambda _: [Event("t", data=name)])

        async def main():
            await stream.set_up()
            await asyncio.gather(*map(request, "abc"))
            return await stream.read()

        events = asyncio.run(main()).events
        self.assertEqual({event.data: event.metadata["user"] for event in events}, {name: name for name in "abc"})

    def test_https_on_macos_and_windows_trusts_the_certificates_of_the_system(self):
        for system in ["Darwin", "Windows"]:
            with patch("httpcore2._ssl.platform.system", return_value=system), patch.dict("os.environ", clear=True):
                tls = Connections("https://leat.test", 1, Blocking())._tls
            self.assertEqual((type(tls).__module__.split(".")[0], tls.verify_mode), ("truststore", ssl.CERT_REQUIRED))
