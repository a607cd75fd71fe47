"""Delays, and the clock of the store in memory."""

from unittest import TestCase

from support import methods, recorded_requests

from leat_events import Event, EventStream, LeatError, MemoryStore

URL = "https://receiver.example/"
DAY = 86_400


class Deadlines(TestCase):
    def setUp(self):
        self.store = MemoryStore()
        self.shop = EventStream(self.store, "unit-tests", "shop")
        self.shop.set_up()

    def subscribe(self, name, kind, delay):
        self.shop.subscribe(name, url=URL, query=[{"types": [kind]}], delay=delay, change_query=True)

    def append(self, kind):
        self.shop.append([Event(kind)])

    def test_deadlines_come_in_the_order_of_their_times_also_those_that_reactions_set(self):
        self.subscribe("cancel", "ordered", 6)
        self.subscribe("again", "reminded", 2)
        self.subscribe("remind", "ordered", 2)
        for pause in [1, 10]:
            self.append("ordered")
            self.store.advance(pause)
        seen = []

        def react(_, context):
            seen.append(context.subscription)
            if context.subscription == "remind":
                self.append("reminded")

        names = ["cancel", "again", "remind"]
        self.store.deliver(names, self.shop.wsgi_handler(dict.fromkeys(names, react)))
        self.assertEqual(seen, ["remind", "remind", "again", "again", "cancel", "cancel"])

    def test_a_reaction_that_repeats_itself_runs_once_for_each_period_but_not_for_those_of_an_outage(self):
        self.subscribe("daily", "billed", DAY)
        self.append("billed")
        handler = self.shop.wsgi_handler({"daily": lambda *_: self.append("billed")})
        self.store.advance(3 * DAY)
        self.store.deliver("daily", handler)
        self.store.advance(DAY)
        self.assertRaises(RuntimeError, self.store.deliver, "daily", lambda *_: {"statusCode": 503})
        self.store.advance(5 * DAY)
        self.store.deliver("daily", handler)
        events = self.shop.read().events
        self.assertEqual([(event.timestamp - events[0].timestamp) / 1_000 / DAY for event in events], [0, 1, 2, 3, 9])

    def test_the_time_of_the_store_separates_the_events_so_far_from_all_later_ones(self):
        moments = []
        for pause in [0, 0, 0.001, DAY, 0]:
            self.store.advance(pause)
            moments.append(self.store.now())
            for kind in "abc":
                self.append(kind)
        self.assertEqual([len(self.shop.read(as_of=moment).events) for moment in moments], [0, 3, 6, 9, 12])

    def test_a_new_query_gets_the_events_that_are_not_yet_due(self):
        seen = []
        handler = self.shop.wsgi_handler({"cancel": lambda event, _: seen.append(event.position)})
        self.subscribe("cancel", "ordered", 1)
        self.append("reserved")
        self.store.advance(1)
        self.append("reserved")
        self.store.deliver("cancel", handler)
        self.subscribe("cancel", "reserved", 1)
        self.store.advance(1)
        self.store.deliver("cancel", handler)
        self.assertEqual(seen, [1])

    def test_subscribe_removes_a_delay_or_a_query_only_if_the_call_says_so(self):
        query, moved = [{"types": ["ordered"]}], f"{URL}moved"
        for delay in [0, 9, 0, None, 7]:
            self.subscribe("cancel", "ordered", delay)
        for text, options in [
            ("has a delay of 7 seconds, but subscribe got none.*delay=0", {"query": query}),
            ("has the query .*ordered.*, but subscribe got none", {"delay": 7}),
            ("has the query .*ordered.*, but subscribe got none", {"delay": 7, "change_query": True}),
        ]:
            with recorded_requests() as requests, self.assertRaisesRegex(LeatError, text) as raised:
                self.shop.subscribe("cancel", url=moved, **options)
            self.assertEqual((raised.exception.code, methods(requests)), ("other_subscription", ["GET"]))
        with recorded_requests() as requests, self.assertNoLogs("leat_events"):
            self.shop.subscribe("cancel", url=URL, delay=0, query=[], change_query=True)
        self.assertEqual(requests[-1].body, {"delay_ms": None, "query": [{}]})
