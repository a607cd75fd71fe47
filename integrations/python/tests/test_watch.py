"""Watches models and follows at intervals, also through outages and gateways in simulated time."""

import asyncio
import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, suppress
from dataclasses import make_dataclass
from pathlib import Path
from random import Random
from threading import Event as ThreadEvent
from unittest import TestCase
from unittest.mock import patch

from simulation import in_lockstep, simulate, wait_for
from support import TIMEOUT_SECONDS, WAIT_SECONDS, ClientCase, call, everywhere, needs_leat, recorded_requests

from leat_events import AsyncEventStream, Event, EventStream, LeatError, MemoryStore, Model, event_type
from leat_events.http.connections import Response
from leat_events.memory import MemorySender

LIST = [{"tags": ["list"]}]
SECRET = Event("added", ["list", "secret"], 777)
SECRETS = [{"tags": ["secret"]}]


def added(*numbers):
    return [Event("added", ["list"], number) for number in numbers]


def keep_three(numbers, event):
    numbers.append(event.data)
    del numbers[:-3]
    return numbers


LATEST = Model("latest", LIST, [], keep_three, version=1, erased="skip")
SUM = Model("sum", LIST, 0, lambda total, event: total + event.data, erased="skip")


@everywhere
class Watching(ClientCase):
    def test_a_slow_caller_gets_a_copy_of_the_newest_state(self):
        states = self.stream.watch(LATEST)
        self.assertEqual(next(states), [])
        self.stream.append(added(1))
        first = next(states)
        first.append(99)
        self.stream.append(added(2))
        self.stream.append(added(3))
        self.assertEqual((first, next(states)), ([1, 99], [1, 2, 3]))
        self.stream.close()
        self.assertEqual(list(states), [])

    def test_it_begins_with_the_saved_state_and_follows_an_erasure_without_a_further_event(self):
        self.stream.append([*added(*range(50)), SECRET])
        self.stream.state(LATEST)
        watches = [self.new_stream().watch(LATEST, interval=interval) for interval in (None, 0.001)]
        with recorded_requests() as requests, patch.object(Model, "fold", side_effect=AssertionError):
            self.assertEqual(list(map(next, watches)), [[48, 49, 777]] * 2)
        self.assertEqual(len(requests), 2)
        self.stream.erase(SECRETS)
        self.assertEqual(list(map(next, watches)), [[47, 48, 49]] * 2)

    @needs_leat
    def test_it_begins_again_in_another_history_and_fails_without_its_stream(self):
        self.stream.append(added(1, 2))
        states = self.stream.watch(LATEST)
        next(states)
        call("DELETE", f"streams/shop?basin={self.basin}")
        self.stream.set_up()
        self.stream.append(added(7))
        self.assertEqual(next(states), [7])
        call("DELETE", f"streams/shop?basin={self.basin}")
        self.assert_fails("stream_not_found", next, states)

    @needs_leat
    def test_a_trim_fails_it_unless_the_model_begins_at_the_oldest_event(self):
        self.stream.append(added(1, 2, 3))
        whole = self.stream.watch(LATEST, interval=0.01)
        rest = self.stream.watch(Model("rest", LIST, [], keep_three, version=1, from_="oldest"), interval=0.01)
        self.assertEqual(next(whole), next(rest))
        self.post("shop", "records", {"records": [{"headers": [["", "trim"]], "body": "\0" * 7 + "\2"}]})
        self.assertEqual(next(rest), [3])
        self.assert_fails("events_gone", next, whole)

    @needs_leat
    def test_it_refuses_a_stream_on_which_it_would_miss_erasures(self):
        self.post("shop", "records", {"records": [{"body": "1"}]})
        self.assert_fails("no_index", next, self.stream.watch(Model("all", [], [], keep_three)))

    def test_it_raises_the_errors_that_no_retry_cures(self):
        self.stream.append([*added("text"), SECRET])
        self.stream.erase(SECRETS)
        strict = Model("strict", LIST, [], keep_three, version=1)
        self.assert_fails("event_erased", next, self.stream.watch(strict, on_offline=self.fail))
        self.assertRaises(TypeError, next, self.stream.watch(SUM))
        self.assertRaises(TypeError, self.stream.watch, LIST)
        self.assertRaises(TypeError, self.stream.watch, SUM, on_online=1)
        for interval in (0, -1, 1e12):
            self.assertRaises(ValueError, self.stream.watch, SUM, interval=interval)
            self.assertRaises(ValueError, self.stream.follow, interval=interval)

    def test_the_link_for_a_model_has_its_state_as_a_page_reads_it(self):
        self.stream.append(added(42))
        expected = json.loads((Path(__file__).parents[2] / "scenarios/vectors/start-of-link.json").read_text())
        start = json.loads(self.new_stream(code_version="1").link(SUM).start)
        expected["folded"] |= {"cursor": self.stream.read().cursor._asdict(), "edition": start["folded"]["edition"]}
        deployed = json.loads(self.new_stream(code_version="2").link(SUM).start)
        self.assertNotEqual(start["savedName"], deployed["savedName"])
        self.assertEqual(start | {"savedName": "…"}, expected)

        self.stream.append(added({"$name": "</script>"}))
        text = self.stream.link(LATEST).start
        self.assertNotIn("<", text)
        self.assertEqual(json.loads(text)["folded"]["state"], [[42, {"$name": "</script>"}], []])
        for apply in (lambda *_: {1}, lambda *_: {1: 2}, lambda *_: [[]] * 2):
            self.assertRaisesRegex(TypeError, "not plain JSON", self.stream.link, Model("odd", LIST, [], apply))

    def test_the_link_for_a_model_names_the_types_that_a_page_must_declare(self):
        late = event_type("late", make_dataclass("Late", []), tags=lambda _: ["list"], stored_as=["overdue", "late"])
        typed = Model("typed", late.query(), [], keep_three)
        for link in (self.new_stream(events=late).link(SUM), self.stream.link(typed)):
            self.assertEqual(json.loads(link.start)["declared"], [["late", 1, ["late", "overdue"]]])


async def lose():
    raise LeatError("Leat has not answered")


async def hang():
    await wait_for(asyncio.sleep(15))
    await lose()


def answer(status, text):
    async def fault():
        return Response(status, text, {})

    return fault


class World:
    """A backend, and a client whose network can fail."""

    def __init__(self, kind):
        store = MemoryStore()
        self.backend = AsyncEventStream(store, "test-basin", "shop")
        self.client = kind(store, "test-basin", "shop")
        self.seen = []
        self.targets = []
        self.fault = None
        # The timeout of a gateway, its way to fail, and the times at which it has failed.
        self.gateway = None
        self.cuts = []
        self._sender = getattr(self.client, "_core", self.client)._routes.api._sender
        self._sender.send = self._send

    async def _send(self, message):
        self.targets.append(message.target)
        if self.fault:
            return await self.fault()
        if not self.gateway or "wait=" not in message.target:
            return await MemorySender.send(self._sender, message)
        seconds, failure = self.gateway
        with suppress(TimeoutError):
            return await asyncio.wait_for(MemorySender.send(self._sender, message), seconds)
        self.cuts.append(time.monotonic())
        return await failure()

    def collect(self, items):
        async def run():
            if isinstance(self.client, EventStream):
                await in_lockstep(lambda: self.seen.extend(items))
                return
            async for item in items:
                self.seen.append(item)

        return asyncio.create_task(run())

    async def call(self, method):
        await (in_lockstep(method) if isinstance(self.client, EventStream) else method())


def simulated(story, kind, *arguments):
    async def main():
        world = World(kind)
        await world.backend.set_up()
        await world.backend.append(added(1))
        await story(world, *arguments)

    with patch("leat_events.models.watch.random", Random(1)):
        simulate(main(), 1)


class InSimulatedTime(TestCase):
    def test_a_watch_reports_and_outlasts_ten_minutes_offline(self):
        async def story(world, interval, fault):
            note = world.seen.append
            listeners = {"on_offline": lambda _: note("offline"), "on_online": lambda: note("online")}
            watching = world.collect(world.client.watch(SUM, interval=interval, **listeners))
            await asyncio.sleep(1)
            world.fault = fault
            await asyncio.sleep(22)
            self.assertEqual(world.seen, [1, "offline"])
            await world.backend.append(added(2))
            await asyncio.sleep(600)
            self.assertLess(len(world.targets), 80)
            world.fault = None
            await asyncio.sleep(30)
            await world.call(world.client.close)
            await watching
            self.assertEqual(world.seen, [1, "offline", "online", 3])

        throttle = answer(429, '{"Message":"Rate Exceeded."}')
        for fault in (lose, hang, throttle, answer(200, "<html>"), answer(521, "<html>")):
            for kind, interval in [(EventStream, 5), (AsyncEventStream, 5), (AsyncEventStream, None)]:
                with self.subTest(kind=kind, interval=interval, fault=fault), self.assertNoLogs("leat_events"):
                    simulated(story, kind, interval, fault)

    def test_a_watch_that_begins_offline_warns_once(self):
        async def story(world):
            world.fault = lose
            world.collect(world.client.watch(SUM))
            await asyncio.sleep(300)

        with self.assertLogs("leat_events") as logs:
            simulated(story, AsyncEventStream)
        [warning] = logs.output
        self.assertIn("'sum' is offline, and keeps trying", warning)

    def test_a_brief_failure_does_not_take_a_whole_interval(self):
        async def story(world):
            world.fault = lose
            world.collect(world.client.watch(SUM, interval=60, on_offline=lambda _: setattr(world, "fault", None)))
            await asyncio.sleep(1)
            self.assertEqual(world.seen, [1])

        simulated(story, AsyncEventStream)

    def test_an_erasure_is_shown_at_once_and_an_equal_state_is_not(self):
        async def story(world):
            states = world.client.watch(SUM)
            await anext(states)
            await world.backend.erase(LIST)
            world.collect(states)
            await asyncio.sleep(1)
            self.assertEqual(world.seen, [0])
            await world.backend.append(added(0))
            await asyncio.sleep(30)
            self.assertEqual(world.seen, [0])

        simulated(story, AsyncEventStream)

    def test_each_interval_has_one_request_that_does_not_wait_and_close_ends_the_pause(self):
        async def story(world, method, subject):
            following = world.collect(getattr(world.client, method)(subject, interval=5))
            await asyncio.sleep(58)
            await world.backend.append(added(2))
            await asyncio.sleep(3)
            await world.call(world.client.close)
            await following
            self.assertEqual((round(time.monotonic()), len(world.seen), len(world.targets)), (61, 2, 13))
            self.assertNotIn("wait=", "".join(world.targets))

        for kind in (EventStream, AsyncEventStream):
            simulated(story, kind, "watch", SUM)
            simulated(story, kind, "follow", LIST)

    def test_refresh_ends_the_pause_with_one_request(self):
        async def story(world, method, subject):
            following = world.collect(getattr(world.client, method)(subject, interval=60))
            await asyncio.sleep(1)
            await world.backend.append(added(2))
            world.client.refresh()
            world.client.refresh()
            await asyncio.sleep(0.1)
            self.assertEqual(len(world.seen), 2)
            await asyncio.sleep(59)
            await world.call(world.client.close)
            await following
            self.assertEqual(len(world.targets), 2)

        for kind in (EventStream, AsyncEventStream):
            simulated(story, kind, "watch", SUM)
            simulated(story, kind, "follow", LIST)

    def test_a_refresh_outside_a_pause_ends_the_next_one(self):
        async def story(world):
            states = world.client.watch(SUM, interval=60)
            await anext(states)
            await world.backend.append(added(2))
            world.client.refresh()
            self.assertEqual(await asyncio.wait_for(anext(states), 0.1), 3)

        simulated(story, AsyncEventStream)

    def test_calls_that_are_cancelled_within_the_interval_add_up(self):
        async def story(world):
            states = world.client.watch(SUM, interval=5)
            await anext(states)
            await world.backend.append(added(2))
            for _ in range(3):
                with suppress(TimeoutError):
                    world.seen.append(await asyncio.wait_for(anext(states), 2))
            self.assertEqual(world.seen, [3])

        simulated(story, AsyncEventStream)

    def test_a_call_that_repeats_its_request_warns_early_and_once_in_each_outage(self):
        async def story(world):
            for method in (world.client.set_up, world.client.read):
                with self.assertLogs("leat_events") as logs:
                    world.fault = lose
                    calling = asyncio.create_task(world.call(method))
                    for seconds, count in [(1.5, 0), (2, 1), (10, 1)]:
                        await asyncio.sleep(seconds)
                        self.assertEqual(len(logs.output), count)
                    world.fault = None
                    await calling
                self.assertIn("repeated for up to 30 s. Leat has not answered", logs.output[0])

        for kind in (EventStream, AsyncEventStream):
            simulated(story, kind)


FOLLOWERS = [("watch", SUM), ("follow", LIST)]


class BehindAGateway(TestCase):
    def test_a_follower_learns_a_wait_that_fits(self):
        async def story(world, method, subject, seconds, failure):
            world.gateway = seconds, failure
            world.collect(getattr(world.client, method)(subject))
            await asyncio.sleep(120)
            await world.backend.append(added(2))
            await asyncio.sleep(0.05 if seconds > 1 else 1.05)
            self.assertEqual((len(world.seen), len(world.cuts)), (2, 2))
            self.assertLessEqual(len(world.targets), 8 + 120 / max(seconds / 2, 1))

        failures = [*(answer(status, "<html>") for status in (524, 504, 503, 502, 408)), lose]
        for method, subject in FOLLOWERS:
            for seconds, failure in zip((6.99, 5, 3, 2, 1, 0.1), failures, strict=True):
                with self.subTest(method=method, seconds=seconds), self.assertNoLogs("leat_events"):
                    simulated(story, AsyncEventStream, method, subject, seconds, failure)

    def test_a_follower_tries_the_full_wait_ever_more_rarely_and_keeps_it_once_it_may(self):
        async def story(world):
            world.gateway = 6, lose
            world.collect(world.client.follow(LIST))
            await asyncio.sleep(2_400)
            self.assertEqual([at // 600 for at in world.cuts], [0, 0, 1, 3])
            world.gateway = None
            await asyncio.sleep(2_400)
            self.assertIn("wait=7", world.targets[-1])

        simulated(story, AsyncEventStream)

    def test_one_restart_does_not_shorten_the_wait_of_several_followers(self):
        async def story(world):
            world.gateway = 0.5, lose
            for method, subject in FOLLOWERS:
                world.collect(getattr(world.client, method)(subject))
            await asyncio.sleep(0.1)
            world.gateway = None
            await asyncio.sleep(10)
            self.assertEqual(len(world.cuts), 2)
            self.assertIn("wait=7", world.targets[-1])

        simulated(story, AsyncEventStream)

    def test_an_outage_is_reported_and_ends_a_follower_within_its_timeout(self):
        async def time_out():
            await asyncio.sleep(4)
            return Response(504, "<html>", {})

        async def story(world):
            world.collect(world.client.watch(SUM, on_offline=lambda _: world.seen.append("offline")))
            following = world.collect(world.client.follow(LIST))
            await asyncio.sleep(6)
            world.fault = time_out
            # The next waits begin after 7 s.
            await asyncio.sleep(9.1)
            self.assertEqual(world.seen[2:], ["offline"])
            await asyncio.sleep(28)
            self.assertEqual(following.exception().status, 504)

        with self.assertLogs("leat_events"):
            simulated(story, AsyncEventStream)


ITERATORS = [
    lambda client: client.watch(SUM, on_offline=lambda _: None),
    lambda client: client.watch(SUM, interval=5, on_offline=lambda _: None),
    lambda client: client.follow(LIST),
    lambda client: client.follow(LIST, interval=5),
    lambda client: client.catch_up(LIST),
]


class ClosingAnIterator(TestCase):
    def test_aclose_ends_the_call_of_another_task_at_once_and_nothing_further_is_sent(self):
        async def story(world, open_items, fault):
            world.fault = fault
            items = open_items(world.client)
            collecting = world.collect(items)
            await asyncio.sleep(1)
            sent = len(world.targets)
            await items.aclose()
            await asyncio.wait_for(collecting, 0.001)
            self.assertEqual(asyncio.all_tasks(), {asyncio.current_task()})
            self.assertIsNone(await anext(items, None))
            await asyncio.sleep(60)
            self.assertEqual(len(world.targets), sent)
            world.fault = None
            self.assertEqual(await world.client.state(SUM), 1)

        for number, open_items in enumerate(ITERATORS):
            for fault in (None, lose, hang):
                with self.subTest(number=number, fault=fault):
                    simulated(story, AsyncEventStream, open_items, fault)

    def test_an_iterator_that_is_closed_before_its_first_item_sends_nothing(self):
        async def story(world, open_items):
            async with aclosing(open_items(world.client)) as closed:
                thrown = open_items(world.client)
            with self.assertRaises(KeyError):
                await thrown.athrow(KeyError())
            self.assertEqual((await anext(closed, None), await anext(thrown, None), world.targets), (None, None, []))

        for open_items in ITERATORS:
            simulated(story, AsyncEventStream, open_items)

    def test_a_listener_can_close_its_watch_and_go_on_using_the_client(self):
        async def story(world):
            async def give_up(_):
                await states.aclose()
                world.fault = None
                world.seen.append(await world.client.state(SUM))

            world.fault = lose
            states = world.client.watch(SUM, on_offline=give_up)
            await world.collect(states)
            self.assertEqual(world.seen, [1])

        simulated(story, AsyncEventStream)

    def test_close_ends_the_call_of_another_thread_whose_request_hangs(self):
        store = MemoryStore()
        stream = self.enterContext(EventStream(store, "test-basin", "shop", timeout=TIMEOUT_SECONDS))
        stream.set_up()
        stream.append(added(1))
        sent, released = ThreadEvent(), ThreadEvent()
        self.addCleanup(released.set)

        async def hold(*_):
            sent.set()
            released.wait(2 * WAIT_SECONDS)
            await lose()

        for number, open_items in enumerate(ITERATORS):
            with self.subTest(number=number), patch.object(MemorySender, "send", hold), ThreadPoolExecutor() as pool:
                sent.clear()
                items = open_items(stream)
                collecting = pool.submit(list, items)
                self.assertTrue(sent.wait(WAIT_SECONDS))
                items.close()
                self.assertEqual((collecting.result(WAIT_SECONDS), list(items)), ([], []))
        self.assertEqual(stream.state(SUM), 1)

    def test_close_ends_the_pause_of_another_thread(self):
        async def story(world, open_items):
            items = open_items(world.client)
            collecting = world.collect(items)
            await asyncio.sleep(1)
            items.close()
            await asyncio.wait_for(collecting, 0.001)
            self.assertEqual(len(world.targets), 1)

        for open_items in (ITERATORS[1], ITERATORS[3]):
            simulated(story, EventStream, open_items)
