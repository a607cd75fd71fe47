"""`catch_up` requests the next page while the caller handles the present one."""

import asyncio
import gc
import json
import threading
from unittest import TestCase
from unittest.mock import patch
from urllib.parse import parse_qs, urlsplit

from support import TIMEOUT_SECONDS, WAIT_SECONDS, ClientCase, everywhere, positions, wait_until

from leat_events import AsyncEventStream, Event, EventStream, LeatError, MemoryStore
from leat_events.http.connections import Connections, Response
from leat_events.memory import MemorySender


def in_short_pages(case, faults):
    """Gives each page two events, and returns a list that gets the cursor of each read.

    `faults` has a coroutine function for the number of a read. It gets the response, and returns another.
    """
    afters = []

    def shortening(send):
        async def send_short(sender, message):
            fault = faults.get(len(afters))
            afters.append(parse_qs(urlsplit(message.target).query).get("after", [None])[0])
            target = message.target.replace("&limit=10000", "") + "&limit=2"
            response = await send(sender, message._replace(target=target))
            return await fault(response) if fault else response

        return send_short

    for kind in (Connections, MemorySender):
        case.enterContext(patch.object(kind, "send", shortening(kind.send)))
    return afters


async def lose(_):
    raise LeatError("lost")


@everywhere
class ReadAhead(ClientCase):
    def setUp(self):
        super().setUp()
        self.stream.append([Event("t")] * 6)

    def test_exactly_one_page_is_requested_ahead_and_none_after_the_last(self):
        afters = in_short_pages(self, {})
        batches = self.stream.catch_up()
        for expected, requests in [([0, 1], 2), ([2, 3], 3), ([4, 5], 3)]:
            self.assertEqual(positions(next(batches)), expected)
            wait_until(lambda requests=requests: len(afters) == requests)
        self.assertEqual((list(batches), afters), ([], [None, "1", "3"]))

    def test_the_refusal_of_an_early_request_comes_at_its_own_page(self):
        async def refuse(_):
            return Response(409, '{"code":"other_history"}', {})

        afters = in_short_pages(self, {1: refuse})
        batches = self.stream.catch_up()
        self.assertEqual(positions(next(batches)), [0, 1])
        self.assert_fails("other_history", next, batches)
        self.assertEqual(afters, [None, "1"])

    def test_an_early_request_that_is_lost_is_repeated(self):
        afters = in_short_pages(self, {1: lose})
        self.assertEqual(list(map(positions, self.stream.catch_up())), [[0, 1], [2, 3], [4, 5]])
        self.assertEqual(afters, [None, "1", "1", "3"])

    def test_a_page_that_is_damaged_leaves_no_gap(self):
        async def damage(response):
            return response._replace(text=response.text[1:])

        in_short_pages(self, {1: damage})
        self.assertEqual(list(map(positions, self.stream.catch_up())), [[0, 1], [2, 3], [4, 5]])

    def test_a_page_with_another_layout_leaves_no_gap(self):
        async def indent(response):
            return response._replace(text=json.dumps(json.loads(response.text), indent=1))

        in_short_pages(self, {1: indent})
        self.assertEqual(list(map(positions, self.stream.catch_up())), [[0, 1], [2, 3], [4, 5]])


class Stopping(TestCase):
    def setUp(self):
        self.store = MemoryStore()
        with EventStream(self.store, "test-basin", "shop") as stream:
            stream.set_up()
            stream.append([Event("t")] * 6)

    def test_no_thread_outlasts_the_loop_or_the_client(self):
        threads = []

        async def await_join(response):
            threads.append(threading.current_thread())
            joining.wait(WAIT_SECONDS)
            return response

        def join(thread, _seconds, join=threading.Thread.join):
            joining.set()
            join(thread, WAIT_SECONDS)

        joining = threading.Event()
        self.enterContext(patch.object(threading.Thread, "join", join))
        in_short_pages(self, {1: await_join, 3: await_join})
        stream = EventStream(self.store, "test-basin", "shop", timeout=TIMEOUT_SECONDS)
        for _ in stream.catch_up():
            break
        self.assertEqual([thread.is_alive() for thread in threads], [False])
        joining.clear()
        batches = stream.catch_up()
        next(batches)
        stream.close()
        self.assertEqual([thread.is_alive() for thread in threads], [False, False])
        self.assertRaisesRegex(LeatError, "closed", next, batches)

    def test_no_task_outlasts_the_loop_a_cancellation_or_the_client(self):
        async def hang(_):
            await asyncio.Event().wait()

        async def end_of_other_tasks():
            if others := asyncio.all_tasks() - {asyncio.current_task()}:
                _, pending = await asyncio.wait(others, timeout=WAIT_SECONDS)
                self.assertEqual(pending, set())

        async def main():
            stream = AsyncEventStream(self.store, "test-basin", "shop")
            async for _ in stream.catch_up():
                self.assertEqual(len(asyncio.all_tasks()), 2)
                break
            await end_of_other_tasks()
            batches = stream.catch_up()
            await anext(batches)
            with self.assertRaises(TimeoutError):
                async with asyncio.timeout(0):
                    await anext(batches)
            await end_of_other_tasks()
            self.assertEqual(positions(await anext(batches)), [2, 3])
            await stream.close()
            self.assertEqual(asyncio.all_tasks(), {asyncio.current_task()})

        in_short_pages(self, {1: hang, 3: hang, 5: hang})
        asyncio.run(main())

    def test_aclose_cancels_the_early_request_for_which_another_task_waits(self):
        async def hang(_):
            await asyncio.Future()

        async def main():
            batches = AsyncEventStream(self.store, "test-basin", "shop").catch_up()
            await anext(batches)
            waiting = asyncio.ensure_future(anext(batches, None))
            await asyncio.sleep(0)
            await batches.aclose()
            self.assertIsNone(await asyncio.wait_for(waiting, WAIT_SECONDS))
            self.assertEqual((asyncio.all_tasks(), afters), ({asyncio.current_task()}, [None, "1"]))

        afters = in_short_pages(self, {1: hang})
        asyncio.run(main())

    def test_a_failure_that_nobody_needs_is_not_logged(self):
        async def main():
            async for _ in AsyncEventStream(self.store, "test-basin", "shop").catch_up():
                while len(asyncio.all_tasks()) > 1:
                    await asyncio.sleep(0)
                break

        in_short_pages(self, {1: lose})
        # Earlier tests can have left tasks that log when they are collected.
        gc.collect()
        with self.assertNoLogs("asyncio"):
            asyncio.run(main())
            gc.collect()
