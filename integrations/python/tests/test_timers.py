"""Events with a due time, and the subscriptions that send them then."""

import json
import logging
import time
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from itertools import product
from pathlib import Path
from threading import Thread
from unittest import TestCase
from unittest.mock import patch
from wsgiref.simple_server import make_server

from support import WAIT_SECONDS, ClientCase, InMemory, recorded_requests

from leat_events import BadEventError, Event, EventStream, LeatError, MemoryStore, Model, UnavailableError, event_type

# No test lets Leat send an event to it.
URL = "http://127.0.0.1:9/"
SECOND = timedelta(seconds=1)
HOUR = timedelta(hours=1)
LATER = datetime(2150, 1, 1, tzinfo=UTC)
DUE_TIMES = json.loads((Path(__file__).parents[2] / "scenarios/vectors/due-times.json").read_text())


@dataclass
class Alarm:
    at: datetime | None


def timer(due_at, tags=("a",), **fields):
    return Event("set", tags, due_at=due_at, **fields)


def times_in(stream):
    return [event.due_at for event in stream.read().events]


class Retries(TestCase):
    def open(self, **options):
        self.store = MemoryStore()
        self.stream = EventStream(self.store, "unit-tests", "events", **options)
        self.stream.set_up()
        created = self.store.now()
        self.start = created.replace(microsecond=0) + HOUR
        self.store.advance(self.start - created)

    def send(self, kind, seconds, **options):
        due_at = None if seconds is None else self.start + timedelta(seconds=seconds)
        data = {"at": None}
        if kind == "append":
            return self.stream.append([timer(due_at, id="once", data=data)])
        model = Model("none", [{"tags": ["a"]}], 0, lambda *_: 0)
        return self.stream.decide(model, lambda _: [timer(due_at, data=data)], command_id=kind, **options)

    def outcome_of(self, kind, seconds):
        with patch("logging.Logger.warning") as warn:
            try:
                self.send(kind, seconds)
            except LeatError as error:
                return error.code
        return "warning" if warn.called else "duplicate"

    def test_another_due_time_is_a_duplicate_or_refused_by_the_clock_of_the_store(self):
        for vector, kind in product(DUE_TIMES, ["append", "command"]):
            self.open()
            self.send(kind, vector["stored"])
            self.store.advance(vector["now"])
            outcomes = [self.outcome_of(kind, vector["new"]) for _ in range(2)]
            self.assertEqual((outcomes, len(times_in(self.stream))), ([vector["outcome"]] * 2, 1), (kind, vector))

    def test_a_series_of_timers_with_one_id_warns_unless_its_input_shows_a_retry(self):
        self.open(events=event_type("set", Alarm))
        with_input = {"command_name": "plan", "input": {}}
        self.stream.subscribe("series", url=URL, when="due")
        self.send("append", 60)
        self.send("command", 60)
        self.send("with input", 60, **with_input)
        with self.assertNoLogs("leat_events"):
            self.assertTrue(self.send("with input", 7_200, **with_input).is_repeat)

        def plan_next(*_):
            for kind in ["append", "command"]:
                self.send(kind, 120)
            self.send("with input", 120, **with_input)

        self.store.advance(24 * HOUR)
        with self.assertLogs("leat_events") as logs:
            self.store.deliver("series", plan_next)
        self.assertEqual(len(logs.output), 2)
        for warning in logs.output:
            self.assertRegex(warning, "Z, and the new one is .*Z. .* id of its own")


class Fields(ClientCase):
    def open(self, **options):
        return self.new_stream(**options)

    def test_a_time_is_read_in_utc_and_rounded_up_also_after_an_erasure(self):
        stream = self.open(erased="deliver")
        times = [LATER, LATER - timedelta(microseconds=999_999), LATER.astimezone(timezone(HOUR)), None]
        stream.append(list(map(timer, times)))
        self.assertEqual(times_in(stream), [LATER, LATER, LATER, None])
        stream.erase([{"tags": ["a"]}])
        self.assertEqual(times_in(stream), [LATER, LATER, LATER, None])

    def test_a_wrong_time_is_refused_with_its_cause_and_nothing_is_stored(self):
        stream = self.open()
        for kind, cause, event in [
            (ValueError, "no time zone", timer(LATER.replace(tzinfo=None))),
            (ValueError, "2200", timer(LATER.replace(year=9999))),
            (ValueError, "1973", timer(LATER.replace(year=1971))),
            (TypeError, "a datetime", timer(LATER.timestamp())),
            (TypeError, "a datetime", timer(LATER.date())),
            (LeatError, "tags", timer(LATER, list(map(str, range(99))))),
        ]:
            self.assertRaisesRegex(kind, cause, stream.append, [timer(LATER), event])
        self.assertEqual(times_in(stream), [])

    def test_a_repeat_keeps_the_first_time_and_a_model_gets_that_time_also_on_trial(self):
        stream = self.open()
        years = Model("years", [{}], 0, lambda total, event: total + event.due_at.year)
        for due_at in [LATER, LATER + SECOND]:
            stream.append([timer(due_at, id="once")])
            stream.decide(years, lambda _, due_at=due_at: [timer(due_at)], command_id="once")
        self.assertEqual((times_in(stream), stream.state(years)), ([LATER, LATER], 4300))

    def test_when_is_sent_only_if_it_is_given_and_new(self):
        query = [{"types": ["set"]}]
        with recorded_requests() as requests:
            for when in [None, None, "arrival", "arrival", None]:
                self.stream.subscribe("later", url=URL, query=query, when=when)
            self.stream.subscribe("at-once", url=URL, query=query, when="arrival")
        writes = [(sent.method, sent.body.get("when")) for sent in requests if sent.body]
        self.assertEqual(writes, [("PUT", None), ("PATCH", "arrival"), ("PUT", "arrival")])

    def test_a_declaration_gives_a_time_to_an_event_that_has_none(self):
        alarms = event_type("set", Alarm, due_at=lambda alarm: alarm.at)
        stream = self.open(events=alarms)
        plain = Event("set", data={"at": LATER.isoformat()})
        stream.append([plain, alarms.event(Alarm(LATER), due_at=LATER + HOUR), alarms.event(Alarm(None))])
        self.assertEqual(times_in(stream), [LATER, LATER + HOUR, None])
        self.assertRaisesRegex(TypeError, "must be a function", event_type, "set", Alarm, due_at="at")

    def test_when_cannot_change_also_not_by_being_left_out_and_excludes_a_delay(self):
        stream = self.open()
        stream.subscribe("a", url=URL, when="due")
        stream.subscribe("a", url=URL, when="due", delay=0, park_after=3)
        self.assertRaisesRegex(LeatError, "when='due'", stream.subscribe, "a", url=URL)
        self.assertRaisesRegex(TypeError, "excludes a delay", stream.subscribe, "b", url=URL, when="due", delay=1)
        self.assertRaisesRegex(ValueError, "'arrival' or 'due'", stream.subscribe, "b", url=URL, when="later")
        stream.unsubscribe("a")
        stream.subscribe("a", url=URL, delay=3_600)
        self.assertRaisesRegex(LeatError, "keep this one until", stream.subscribe, "a", url=URL, when="due")
        stream.unsubscribe("a")


class FieldsInMemory(Fields):
    def open(self, **options):
        stream = self.new_stream(MemoryStore(), **options)
        stream.set_up()
        return stream


class Outage(ClientCase):
    def now(self):
        return datetime.now(UTC)

    def let_time_pass(self, handler):
        time.sleep(0.1)

    def wait_until(self, is_reached, handler):
        deadline = self.now() + WAIT_SECONDS * SECOND
        while not is_reached():
            self.assertLess(self.now(), deadline, "The timers have not come")
            self.let_time_pass(handler)

    def test_a_timer_that_is_set_during_an_outage_comes_before_an_older_one_with_a_later_time(self):
        self.enterContext(patch.object(logging.getLogger("leat_events"), "handle"))
        refused, sent = [], []
        is_down = True

        def react(event, _):
            if is_down:
                refused.append(event.position)
                raise UnavailableError("down", retry_after=1)
            if event.position not in sent:
                sent.append(event.position)

        handler = self.stream.wsgi_handler({"timers": react})
        server = self.enterContext(make_server("127.0.0.1", 0, handler))
        Thread(target=server.serve_forever, args=[0.01]).start()
        self.addCleanup(server.shutdown)
        self.stream.subscribe("timers", url=f"http://127.0.0.1:{server.server_port}/", when="due")
        self.addCleanup(self.stream.unsubscribe, "timers")

        start = self.now().replace(microsecond=0) + SECOND
        self.stream.append([timer(start + 4 * SECOND), timer(start + SECOND)])
        self.wait_until(lambda: refused, handler)
        self.stream.append([timer(start + 3 * SECOND)])
        self.wait_until(lambda: self.now() > start + 4 * SECOND, handler)
        is_down = False
        self.wait_until(lambda: len(sent) == 3, handler)

        # On a busy machine, a timer can be overdue at its append. No order is promised for that one.
        events = self.stream.read().events
        in_time = {event.position for event in events if event.timestamp < event.due_at.timestamp() * 1_000}
        self.assertEqual([each for each in sent if each in in_time], [each for each in [1, 2, 0] if each in in_time])


class OutageInMemory(InMemory, Outage):
    def now(self):
        return self.store.now()

    def let_time_pass(self, handler):
        self.store.advance(0.1)
        with suppress(RuntimeError):
            self.store.deliver("timers", handler)


class Deliveries(TestCase):
    def setUp(self):
        self.store = MemoryStore()
        self.stream = EventStream(self.store, "unit-tests", "shop")
        self.stream.set_up()
        self.store.advance(timedelta(seconds=1, microseconds=-self.store.now().microsecond))
        self.start = self.store.now()
        self.seen = []

    def append(self, *hours, tag="a"):
        self.stream.append([timer(None if each is None else self.start + each * HOUR, [tag]) for each in hours])

    def subscribe(self, **options):
        self.stream.subscribe("timers", url=URL, when="due", change_query=True, **options)

    def sent_after(self, duration, errors=()):
        """Returns the positions that have come since its last success."""

        def react(event, _):
            self.seen.append(event.position)
            if event.position in errors:
                raise errors[event.position]

        self.store.advance(duration)
        self.store.deliver("timers", self.stream.wsgi_handler({"timers": react}))
        seen, self.seen = self.seen, []
        return seen

    def test_timers_come_in_the_order_of_their_times_none_early_and_no_erased_one(self):
        self.subscribe()
        self.append(3, 1, None, -1, 2)
        self.append(2, tag="erased")
        self.stream.erase([{"tags": ["erased"]}])
        self.assertEqual([self.sent_after(pause) for pause in [3599.999, 0.001, 9 * HOUR]], [[2, 3], [1], [4, 0]])

    def test_a_failed_or_parked_timer_acknowledges_those_before_it_in_the_batch_whatever_their_positions(self):
        self.subscribe()
        self.append(5, 4, 3, 2, 1)
        self.assertRaises(RuntimeError, self.sent_after, 9 * HOUR, {4: ValueError()})
        self.assertRaises(RuntimeError, self.sent_after, 0, {3: ValueError()})
        self.assertEqual(self.sent_after(0, {2: BadEventError()}), [4, 4, 3, 3, 2, 1, 0])
        self.assertEqual(self.store.parked("timers"), [2])

    def test_a_new_subscription_or_query_gets_the_timers_that_are_not_yet_due_and_a_replay_all(self):
        self.append(1, 3)
        self.append(3, 5, tag="b")
        self.store.advance(2 * HOUR)
        for tag, expected in [("a", [1]), ("b", [3])]:
            self.subscribe(query=[{"tags": [tag]}])
            self.assertEqual(self.sent_after(2 * HOUR), expected)
        self.stream.unsubscribe("timers")
        self.subscribe(start=0)
        self.assertEqual(self.sent_after(0), [0, 1, 2, 3])

    def test_a_subscription_without_when_stops_at_a_timer_of_a_named_type_until_it_is_due(self):
        self.stream.subscribe("timers", url=URL, query=[{"types": ["set"]}])
        self.append(None, 1, None)
        self.assertRaisesRegex(RuntimeError, "position 1 is a timer.*'timers' has not chosen", self.sent_after, 0)
        self.assertEqual((self.seen, self.store.parked("timers")), ([0], []))
        self.assertEqual(self.sent_after(HOUR), [0, 1, 2])

    def test_when_is_chosen_together_with_a_new_query(self):
        self.stream.subscribe("timers", url=URL)
        self.stream.subscribe("timers", url=URL, query=[{"types": ["set"]}], change_query=True, when="arrival")
        self.append(1)
        self.assertEqual(self.sent_after(0), [0])

    def test_a_subscription_gets_timers_at_once_if_it_says_so_or_names_no_type(self):
        query = [{"types": ["set"]}]
        self.stream.subscribe("timers", url=URL, query=[{"tags": ["a"]}])
        self.append(1)
        self.assertEqual(self.sent_after(0), [0])
        self.stream.subscribe("timers", url=URL, query=query, change_query=True)
        self.append(1)
        self.assertRaises(RuntimeError, self.sent_after, 0)
        for when in ["arrival", None]:
            self.stream.subscribe("timers", url=URL, query=query, when=when)
        self.assertEqual(self.sent_after(0), [1])
