"""What only the client for asyncio has: cancellation, and coroutines as functions of users."""

import asyncio
import inspect
import json
from contextlib import contextmanager
from unittest import IsolatedAsyncioTestCase, TestCase
from unittest.mock import patch
from uuid import uuid4

from support import TIMEOUT_SECONDS, TOKEN, URL

from leat_events import (
    Appended,
    AsyncEventStream,
    Event,
    EventStream,
    Gap,
    MemoryStore,
    Model,
    capacity,
    unknown_outcome,
)
from leat_events.http.api import Api

COUNT = Model("count", [{"types": ["counted"]}], 0, lambda count, _: count + 1, version=1)
GONE = {"position": 41, "type": None, "tags": [], "expired": 30}


async def count(before):
    await asyncio.sleep(0)
    return [Event("counted", data=before)]


def message_of_gap(basin):
    return json.dumps({"subscription_id": "mails", "basin": basin, "events": [GONE]})


@contextmanager
def stuck_after(method, then):
    """The first request with this method has its effect. Its call then runs `then`, and waits for ever."""
    exchange = Api.exchange
    left = [then]

    async def exchange_and_wait(api, request, stop=None):
        answer = await exchange(api, request, stop)
        if request.method == method and left:
            left.pop()()
            await asyncio.Event().wait()
        return answer

    with patch.object(Api, "exchange", exchange_and_wait):
        yield


class Tasks(IsolatedAsyncioTestCase):
    def new_store(self):
        return URL

    async def asyncSetUp(self):
        asyncio.get_running_loop().set_debug(False)
        self.store = self.new_store()
        self.basin = f"test-{uuid4().hex[:8]}"
        self.stream = AsyncEventStream(self.store, self.basin, "shop", token=TOKEN, timeout=TIMEOUT_SECONDS)
        await self.enterAsyncContext(self.stream)
        await self.stream.set_up()

    async def time_out_after(self, method, call):
        with self.assertRaises(TimeoutError) as raised:
            async with asyncio.timeout(None) as limit:
                with stuck_after(method, lambda: limit.reschedule(0)):
                    await call
        return raised.exception

    async def test_a_timeout_tells_whether_the_events_may_be_stored(self):
        self.assertIsNone(unknown_outcome(await self.time_out_after("GET", self.stream.decide(COUNT, count))))
        unknown = unknown_outcome(await self.time_out_after("POST", self.stream.decide(COUNT, count)))
        self.assertRaisesRegex(TypeError, "AsyncEventStream", unknown.repeat)
        self.assertEqual(await self.stream.repeat(unknown), Appended(0, 0))
        self.assertEqual(await self.stream.decide(COUNT, count), Appended(1, 1))

    async def test_a_task_group_cancels_an_append_as_it_cancels_any_task(self):
        is_stored = asyncio.Event()
        outcomes = []

        async def append():
            try:
                await self.stream.append([Event("t")])
            except asyncio.CancelledError as cancelled:
                outcomes.append(unknown_outcome(cancelled))
                raise

        async def fail():
            await is_stored.wait()
            raise KeyError

        with self.assertRaises(ExceptionGroup) as raised, stuck_after("POST", is_stored.set):
            async with asyncio.TaskGroup() as group:
                appending = group.create_task(append())
                group.create_task(fail())
        self.assertEqual((list(map(type, raised.exception.exceptions)), appending.cancelled()), ([KeyError], True))
        self.assertEqual(await self.stream.repeat(outcomes[0]), Appended(0, 0))

    async def test_a_second_cancellation_does_not_hide_an_unknown_outcome(self):
        async def append():
            try:
                await self.stream.append([Event("t")])
            finally:
                asyncio.current_task().cancel()
                await asyncio.sleep(0)

        with self.assertRaises(asyncio.CancelledError) as raised:
            appending = asyncio.create_task(append())
            with stuck_after("POST", appending.cancel):
                await appending
        self.assertEqual(await self.stream.repeat(unknown_outcome(raised.exception)), Appended(0, 0))

    async def test_a_group_of_errors_has_the_unknown_outcome_of_a_member(self):
        timed_out = await self.time_out_after("POST", self.stream.append([Event("t")]))
        group = ExceptionGroup("outer", [KeyError(), ExceptionGroup("inner", [timed_out])])
        self.assertEqual(await self.stream.repeat(unknown_outcome(group)), Appended(0, 0))
        self.assertIsNone(unknown_outcome(group.subgroup(KeyError)))

    async def test_a_command_that_is_cancelled_at_any_step_leaves_the_client_usable_and_tells_the_truth(self):
        for steps in [*range(30), *range(30, 3_000, 150)]:
            before = await self.stream.state(COUNT)
            cancelled = asyncio.create_task(self.stream.decide(COUNT, count))
            waiting = asyncio.create_task(self.stream.decide(COUNT, count))
            for _ in range(steps):
                await asyncio.sleep(0)
            cancelled.cancel()
            stored = 2
            try:
                await cancelled
            except asyncio.CancelledError as error:
                unknown = unknown_outcome(error)
                stored = 1 if unknown is None else None
            await waiting
            self.assertIn(await self.stream.state(COUNT) - before, [stored] if stored else [1, 2])
        batch = await self.stream.read()
        self.assertEqual([event.data for event in batch.events], list(range(len(batch.events))))

    async def test_a_follower_that_is_cancelled_leaves_no_task_and_goes_on_at_its_place(self):
        await self.stream.append([Event("t")])
        batches = self.stream.follow()
        await anext(batches)
        tasks = asyncio.all_tasks()
        with self.assertRaises(TimeoutError):
            await asyncio.wait_for(anext(batches), 0.05)
        self.assertEqual(asyncio.all_tasks(), tasks)
        await self.stream.append([Event("t")])
        self.assertEqual([event.position for event in (await anext(batches)).events], [1])

    async def test_tasks_of_one_loop_sell_exactly_the_seats_that_exist(self):
        seats = capacity(30, {"types": ["booked"]})
        buyers = [self.stream.decide(seats, lambda free: [Event("booked")] if free else []) for _ in range(50)]
        self.assertEqual((await asyncio.gather(*buyers)).count(None), 20)

    async def test_on_expired_may_be_a_coroutine_function(self):
        gaps = asyncio.Queue()
        await self.stream.receive_sqs(message_of_gap(self.basin), subscription="mails", on_expired=gaps.put)
        self.assertEqual(gaps.get_nowait(), Gap("mails", 41, 30))


class TasksInMemory(Tasks):
    def new_store(self):
        return MemoryStore()

    async def test_a_handler_may_be_a_coroutine_function(self):
        messages = asyncio.Queue()
        await self.stream.subscribe("mails", queue="mails")
        await self.stream.append([Event("t")])
        self.assertRaisesRegex(TypeError, "deliver_async", self.store.deliver, "mails", messages.put)
        self.assertEqual((await self.store.deliver_async("mails", messages.put), messages.qsize()), (1, 1))


class Blocking(TestCase):
    def setUp(self):
        self.stream = EventStream(MemoryStore(), "test-basin", "shop")
        self.stream.set_up()

    def test_a_coroutine_function_is_refused(self):
        message = message_of_gap("test-basin")
        for text, action in [
            ("decision is asynchronous", lambda: self.stream.decide(COUNT, count)),
            ("on_expired is", lambda: self.stream.receive_sqs(message, subscription="mails", on_expired=count)),
            ("must not be asynchronous", lambda: Model("count", [], 0, count)),
        ]:
            self.assertRaisesRegex(TypeError, text, action)

    def test_any_error_of_a_decision_arrives_as_it_is(self):
        self.assertRaises(StopIteration, self.stream.decide, COUNT, lambda _: next(iter([])))

    def test_both_clients_have_the_same_methods_and_parameters(self):
        def methods_of(client):
            names = [name for name in vars(client) if not name.startswith("_") or name == "__init__"]
            signatures = {name: inspect.signature(getattr(client, name)).parameters.values() for name in names}
            return {name: [(one.name, one.kind, one.default) for one in found] for name, found in signatures.items()}

        self.assertEqual(methods_of(EventStream), methods_of(AsyncEventStream))
