"""Long reads: their requests for several ranges, and the progress of folds.

In the random tests, pages end early, overtake each other or get lost, events are erased, and the stream is replaced.
LEAT_TEST_SEEDS=100-200 runs other seeds.
"""

import asyncio
import json
import os
from collections.abc import Awaitable, Callable, Coroutine
from random import Random
from typing import Any
from unittest import TestCase
from unittest.mock import patch

from pages import parameters_of, with_short_pages
from simulation import simulate
from support import ClientCase, everywhere, positions, recorded_requests

from leat_events import AsyncEventStream, Event, LeatError, MemoryStore, Model
from leat_events.common.types import START
from leat_events.events.long_read import LongRead
from leat_events.events.ranges import OPEN
from leat_events.events.routes import cursor_of
from leat_events.http.api import Api
from leat_events.http.connections import Message, Response
from leat_events.http.throttling import THROTTLING
from leat_events.memory import MemorySender

EVENTS = 300
PAGE_EVENTS = 10
BASIN = "unit-tests"
QUERY = [{"types": ["kept"]}]
LIST = Model("list", QUERY, [], lambda numbers, event: [*numbers, event.data], version=1)


@everywhere
class RealRequests(ClientCase):
    def test_ranges_give_each_event_once_and_in_order_also_within_bounds(self) -> None:
        numbers = list(range(EVENTS))
        self.stream.append([Event("kept", data=number) for number in numbers])
        message_of = Api._message_of
        with (
            patch.object(Api, "_message_of", lambda api, request: with_short_pages(message_of(api, request), 30)),
            patch.object(THROTTLING, "_noted_at", float("-inf")),
            recorded_requests() as requests,
        ):
            self.assertEqual(self.stream.state(LIST), numbers)
            self.assertTrue(any("before=" in request.target for request in requests))
            self.assertEqual(positions(self.stream.read(QUERY, before=223)), numbers[:223])


class World:
    """A stream of many pages, and the requests of its clients. Each event has a number of its own as its data."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.first_number = -EVENTS
        # The numbers that the query has matched at each moment.
        self.moments: list[list[int]] = []
        self.requests: list[Message] = []
        self.running = 0
        self.running_max = 0
        self.intercept: Callable[[Message], Awaitable[Response]] = self.forward
        self.erasures_left = 0
        self.replacements_left = int(seed % 3 == 0)
        self.replace()

    def replace(self) -> None:
        """Begins another history."""
        self.store = MemoryStore()
        self.first_number += EVENTS
        numbers = range(self.first_number, self.first_number + EVENTS)
        kept = [number for number in numbers if self.random.random() < (0.9 if number % 100 < 70 else 0.1)]
        self.post("basins", basin=BASIN)
        self.post("streams", stream="events")
        events = [{"type": "kept" if number in kept else "other", "tags": [], "data": number} for number in numbers]
        self.post(
            "streams/events/events", events=[event | {"id": str(event["data"])} for event in events], condition=None
        )
        self.moments.append(kept)

    def post(self, path: str, **body: object) -> None:
        response = self.store.answer("POST", f"/v1/{path}?basin={BASIN}", json.dumps(body).encode())
        assert response.status == 200, response.text

    def open(self, **options: Any) -> AsyncEventStream:
        return AsyncEventStream(self.store, BASIN, "events", erased="skip", **options)

    async def read(self, **options: Any) -> list[int]:
        batch = await self.open(**options).read(QUERY)
        return [event.data for event in batch.events]

    async def send(self, message: Message) -> Response:
        self.requests.append(message)
        self.running += 1
        self.running_max = max(self.running_max, self.running)
        try:
            return await self.intercept(message)
        finally:
            self.running -= 1

    async def forward(self, message: Message, limit: int = PAGE_EVENTS) -> Response:
        response = self.store.answer(message.method, with_short_pages(message, limit).target, message.body)
        await asyncio.sleep(self.random.uniform(0.01, 0.02))
        return response

    async def disturb(self, message: Message) -> Response:
        random = self.random
        await asyncio.sleep(random.uniform(0, 0.2 if random.random() < 0.3 else 0.01))
        if random.random() < 0.01:
            raise LeatError("The request is lost")
        if before := parameters_of(message).get("before"):
            if self.replacements_left and random.random() < 0.1:
                self.replacements_left -= 1
                self.replace()
            if self.erasures_left and random.random() < 0.2:
                self.erasures_left -= 1
                self.erase_around(int(before))
        return await self.forward(message, random.randint(5, 12))

    def erase_around(self, position: int) -> None:
        """The pages around a position can be applied, waiting or under way."""
        victims = [(position + self.random.randint(-10, 30)) % EVENTS for _ in range(4)]
        self.post("streams/events/erase", positions=victims, dry_run=False)
        self.moments.append([number for number in self.moments[-1] if number % EVENTS not in victims])


def simulated(seeds: str = "1") -> Callable[..., Callable[[TestCase], None]]:
    """Runs a test in a new world for each seed, and checks that it leaves no request behind."""
    first, _, last = seeds.partition("-")

    def decorate(test: Callable[[TestCase, World], Coroutine[None, None, None]]) -> Callable[[TestCase], None]:
        async def checked(case: TestCase, world: World) -> None:
            await test(case, world)
            case.assertEqual((world.running, OPEN), (0, set()))

        def run(case: TestCase) -> None:
            for seed in range(int(first), int(last or first) + 1):
                world = World(seed)
                with case.subTest(seed=seed), patch.object(MemorySender, "send", world.send):
                    simulate(checked(case, world), seed)

        return run

    return decorate


class Limits(TestCase):
    @simulated()
    async def test_all_clients_of_a_process_share_its_extra_requests(self, world: World) -> None:
        for options, running_max in [({"extra_reads": 0}, 2), ({}, 5), ({"extra_reads": 6}, 8)]:
            self.assertEqual(await asyncio.gather(world.read(**options), world.read(**options)), world.moments * 2)
            self.assertEqual(world.running_max, running_max)

    @simulated()
    async def test_at_most_16_mib_wait_for_a_slow_page_and_a_cancellation_frees_them(self, world: World) -> None:
        ranges = []

        async def padded(message: Message) -> Response:
            if "before" in parameters_of(message):
                ranges.append(message)
                await asyncio.sleep(10 if len(ranges) == 1 else 0)
            response = await world.forward(message)
            return response._replace(text=response.text + " " * (3 << 20))

        world.intercept = padded
        with self.assertRaises(TimeoutError):
            await asyncio.wait_for(world.read(), 5)
        self.assertEqual(len(ranges), 5)

    @simulated()
    async def test_for_a_minute_after_a_429_no_client_sends_extra_requests(self, world: World) -> None:
        refusals = [Response(429, "{}", {})]

        async def throttled(message: Message) -> Response:
            return refusals.pop() if refusals and "before" in parameters_of(message) else await world.forward(message)

        world.intercept = throttled
        self.assertEqual(await world.read(), world.moments[0])
        for pause_seconds, running_max in [(0, 1), (60, 4)]:
            world.running_max = 0
            await asyncio.sleep(pause_seconds)
            await world.read()
            self.assertEqual(world.running_max, running_max)


class Progress(TestCase):
    @simulated()
    async def test_a_slow_fold_continues_from_a_later_state_and_does_not_replace_it(self, world: World) -> None:
        async def overtaken(message: Message) -> Response:
            world.intercept = world.forward
            response = await world.forward(message)
            await world.open(extra_reads=0).state(LIST)
            world.requests.clear()
            return response

        world.intercept = overtaken
        self.assertEqual(await world.open(extra_reads=0).state(LIST), world.moments[0])
        self.assertEqual([request.method for request in world.requests], ["GET"] * 5)

    @simulated()
    async def test_progress_replaces_a_later_state_that_is_of_no_use(self, world: World) -> None:
        await world.open(extra_reads=0).state(LIST)
        saves = [request for request in world.requests if request.method == "PUT"]
        damaged = json.loads(saves[-1].body) | {"data": "damaged"}
        await world.forward(saves[-1]._replace(body=json.dumps(damaged).encode()))
        world.requests.clear()
        self.assertEqual(await world.open(extra_reads=0).state(LIST), world.moments[0])
        self.assertEqual([request for request in world.requests if request.method == "PUT"], saves)


class RandomReads(TestCase):
    seeds = os.environ.get("LEAT_TEST_SEEDS", "1-8")

    @simulated(seeds)
    async def test_a_read_gives_all_events_of_one_history(self, world: World) -> None:
        world.intercept = world.disturb
        try:
            self.assertEqual(await world.read(), world.moments[0])
        except LeatError as error:
            self.assertEqual((error.code, len(world.moments)), ("other_history", 2))

    @simulated(seeds)
    async def test_a_fold_gives_a_state_that_has_existed(self, world: World) -> None:
        world.intercept = world.disturb
        world.erasures_left = 3
        self.assertIn(await world.open().state(LIST), world.moments)

    @simulated(seeds)
    async def test_a_reader_with_marks_learns_of_each_erasure(self, world: World) -> None:
        """It reads as a view does. A real one runs in threads, which the simulation does not control."""
        world.intercept = world.disturb
        world.erasures_left = 8
        world.replacements_left = 0
        async with LongRead(world.open()._routes, QUERY) as read:
            page = await read.page(START)
            kept = [found["position"] for found in page["events"]]
            while page["has_more"]:
                since = page["mark"]
                page = await read.page(cursor_of(page), since=since)
                epoch, earlier_epoch = (int(mark.partition("-")[2]) for mark in (page["mark"], since))
                self.assertGreaterEqual(epoch, earlier_epoch, "the page is from before a reported erasure")
                for first, last in page["erased"]:
                    kept = [one for one in kept if not first <= one <= last or one in world.moments[-1]]
                kept += [found["position"] for found in page["events"] if not found.get("erased")]
        self.assertEqual(kept, world.moments[-1])
        self.assertGreater(world.running_max, 1)
