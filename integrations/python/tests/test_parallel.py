"""Reactions of random batches end in a random order, with random outcomes. Each start and each answer is checked.

LEAT_TEST_SEEDS=100-200 runs other seeds.
"""

import asyncio
import logging
import os
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar
from queue import SimpleQueue
from random import Random
from threading import Barrier, Semaphore
from types import SimpleNamespace
from unittest import TestCase
from unittest.mock import patch

from support import WAIT_SECONDS

from leat_events import AsyncEventStream, BadEventError, Event, EventStream, MemoryStore, UnavailableError
from leat_events.reactions.schedule import Schedule, predecessors_of

EVENTS = 60
# Half of the default limit, less the reserve for the network.
HALF_SECONDS = 14.5
ERRORS = {422: BadEventError, 500: ValueError, 503: UnavailableError}


def store_with(tags):
    store = MemoryStore()
    writer = EventStream(store, "unit-tests", "shop")
    writer.set_up()
    writer.subscribe("jobs", url="https://receiver.example/")
    writer.append([Event("job", each) for each in tags])
    return store


class World:
    """It ends a reaction only when all that may run have begun, so a seed decides the run also with threads."""

    def __init__(self, case, client, seed):
        self.case = case
        self.random = Random(seed)
        self.concurrency = [1, 2, 5, 16][seed % 4]
        self.failure_share = [0, 0.05, 0.2][seed % 3]
        names = [f"key:{key}" for key in range(self.random.randint(2, 30))]
        # A key can occur twice in one event.
        tags = [self.random.choices(names, k=self.random.choice([0, 1, 1, 1, 2, 2, 3])) for _ in range(EVENTS)]
        # The events without a key share one.
        self.keys = [set(each or ["none"]) for each in tags]
        self.store = store_with(["all", *each] for each in tags)
        # An erased event keeps its keys.
        EventStream(self.store, "unit-tests", "shop").erase([{"tags": ["key:0"]}])
        reactions = {"jobs": self.react if client is EventStream else self.react_async}
        stream = client(self.store, "unit-tests", "shop", erased="deliver")
        self.handler = stream.lambda_handler(reactions, concurrency=self.concurrency, group_by_tag="key:")
        self.outcomes = [Future() for _ in range(EVENTS)]
        self.begun = SimpleQueue()
        self.noted = Semaphore(0)
        self.newest_of_key = {}
        self.running = []
        # The statuses of the reactions that have ended in this call.
        self.ended = {}
        # The first position that no answer has acknowledged, and its attempt.
        self.position = 0
        self.attempt = 1
        self.now = 0

    def react(self, event, context):
        self.begun.put((event.position, context.attempt))
        self.outcomes[event.position].result(WAIT_SECONDS)

    async def react_async(self, event, context):
        self.begun.put((event.position, context.attempt))
        await asyncio.wrap_future(self.outcomes[event.position])

    def run(self):
        with (
            patch("leat_events.reactions.calls.time", SimpleNamespace(time=time.time, monotonic=lambda: self.now)),
            patch.object(Schedule, "succeed", self.noting(Schedule.succeed)),
            patch.object(Schedule, "fail", self.noting(Schedule.fail)),
        ):
            for _ in range(3 * EVENTS):
                with suppress(RuntimeError):
                    self.store.deliver("jobs", self.drive)
        self.case.assertEqual(self.position, EVENTS)

    def noting(self, method):
        def note(*arguments):
            method(*arguments)
            self.noted.release()

        return note

    def drive(self, headers, body):
        """Ends one reaction after the other, until the handler answers."""
        self.now = 0
        self.ended = {}
        self.outcomes = [Future() for _ in range(EVENTS)]
        with ThreadPoolExecutor() as pool:
            answering = pool.submit(self.handler, {"requestContext": {}, "headers": headers, "body": body.decode()})
            try:
                self.expect_starts()
                while self.running:
                    self.end_one()
                    self.expect_starts()
            finally:
                for outcome in self.outcomes:
                    if not outcome.done():
                        outcome.set_exception(AssertionError("This event must not begin"))
        self.case.assertTrue(self.begun.empty(), "An event has begun too early")
        self.check_answer(answering.result())
        return answering.result()

    def expect_starts(self):
        expected = []
        while self.may_begin(position := self.position + len(self.ended) + len(self.running)):
            for key in self.keys[position]:
                self.case.assertGreaterEqual(position, self.newest_of_key.get(key, 0), "An event follows its successor")
                self.newest_of_key[key] = position
            self.running.append(position)
            expected.append((position, self.attempt_of(position)))
        self.case.assertCountEqual([self.begun.get(timeout=WAIT_SECONDS) for _ in expected], expected)
        self.case.assertTrue(self.begun.empty(), "An event has begun too early")

    def may_begin(self, position):
        return (
            position < EVENTS
            and all(map(self.keys[position].isdisjoint, self.keys[self.first_unfinished() : position]))
            and all(status == 200 for status in self.ended.values())
            and len(self.running) < min(self.concurrency, len(self.ended) + 1)
            and self.now < HALF_SECONDS
        )

    def end_one(self):
        position = self.running.pop(self.random.randrange(len(self.running)))
        self.now += self.random.uniform(0, 0.8)
        if self.random.random() < self.failure_share:
            self.ended[position] = self.random.choice(list(ERRORS))
            self.outcomes[position].set_exception(ERRORS[self.ended[position]]())
        else:
            self.ended[position] = 200
            self.outcomes[position].set_result(None)
        self.case.assertTrue(self.noted.acquire(timeout=WAIT_SECONDS))

    def check_answer(self, answer):
        position = self.first_unfinished()
        status = answer["statusCode"]
        expected = (200, None) if position == EVENTS else (self.ended.get(position, 413), str(position))
        self.case.assertEqual((status, answer["headers"].get("leat-next")), expected)
        self.attempt = self.attempt_of(position) + 1 if status >= 500 else 1
        self.position = position + 1 if status == 422 else position

    def attempt_of(self, position):
        return self.attempt if position == self.position else 1

    def first_unfinished(self):
        return next(position for position in range(self.position, EVENTS + 1) if self.ended.get(position) != 200)


class Parallel(TestCase):
    def run_seeds(self, client):
        self.enterContext(patch.object(logging.getLogger("leat_events"), "handle"))
        first, _, last = os.environ.get("LEAT_TEST_SEEDS", "1-12").partition("-")
        for seed in range(int(first), int(last or first) + 1):
            with self.subTest(seed=seed):
                World(self, client, seed).run()

    def test_threads_keep_the_order_of_each_key_and_lose_no_event(self):
        self.run_seeds(EventStream)

    def test_tasks_keep_the_order_of_each_key_and_lose_no_event(self):
        self.run_seeds(AsyncEventStream)

    def test_an_event_whose_key_is_unknown_runs_alone(self):
        for gap in [{"tags": [], "expired": 9}, {"tags": [], "lost": True}, {"tags": [], "reference": True}]:
            events = [{"tags": ["key:a"]}, {"tags": ["key:b"]}, gap, {"tags": ["key:c"]}, {"tags": ["key:a"]}]
            self.assertEqual(predecessors_of(events, "key:"), [-1, -1, 1, 2, 2])

    def test_a_thread_gets_the_context_variables_of_the_request_and_not_those_of_another_thread(self):
        store = store_with([f"key:{key}"] for key in range(3))
        session = ContextVar("session")
        both = Barrier(2)
        seen = []

        def react(event, _):
            if event.position > 0:
                both.wait(WAIT_SECONDS)
            seen.append(session.get())
            session.set("of a reaction")

        session.set("of the request")
        stream = EventStream(store, "unit-tests", "shop")
        store.deliver("jobs", stream.wsgi_handler({"jobs": react}, concurrency=2, group_by_tag="key:"))
        self.assertEqual(seen.count("of the request"), 2)

    def test_a_handler_for_sqs_warns_once_if_an_event_has_more_keys_than_its_one_message_group(self):
        store = MemoryStore()
        stream = EventStream(store, "unit-tests", "shop")
        stream.set_up()
        stream.subscribe("jobs", queue="jobs.fifo", group_by_tag="key:")
        with self.assertLogs("leat_events") as log:
            for tags in [["all", "key:a", "key:a"], ["key:a", "key:b"], ["key:b", "key:c"]]:
                stream.append([Event("job", tags)])
                store.deliver("jobs", stream.sqs_handler({"jobs": lambda *_: None}))
        self.assertEqual(len(log.output), 1)
        self.assertRegex(log.output[0], "position 1 .*'key:'.*only for the first")

    def test_a_misspelt_tag_causes_a_warning(self):
        store = store_with([f"key:{key}"] for key in range(10))
        stream = EventStream(store, "unit-tests", "shop")
        with self.assertLogs("leat_events") as log:
            store.deliver("jobs", stream.wsgi_handler({"jobs": lambda *_: None}, concurrency=2, group_by_tag="keys:"))
        self.assertIn("Check group_by_tag", log.output[0])
