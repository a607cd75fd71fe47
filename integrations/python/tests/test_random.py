"""Clients run random commands on shared models, and all results are compared with plain folds.

Meanwhile answers are lost, calls are cancelled, events are erased, and clients are replaced by ones with other code,
and with older and newer declarations of their events.
LEAT_TEST_SEEDS=100-200 runs other seeds.
"""

import asyncio
import json
import os
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from random import Random
from typing import NamedTuple
from unittest import TestCase
from unittest.mock import patch

from pages import with_short_pages
from simulation import in_lockstep, simulate, wait_for

from leat_events import AsyncEventStream, Event, EventStream, LeatError, MemoryStore, Model, event_type, unknown_outcome
from leat_events.common.runtime import finish
from leat_events.http.connections import Response
from leat_events.memory import MemorySender

TIMEOUT = 30
# A call can wait, meet an outage, and then send a request that is never answered.
CALL_SECONDS_MAX = 3 * TIMEOUT
PAGE_EVENTS = 6
CLIENTS = 3
CALLS = 70
EARLIER_EVENTS = 24
BASIN = "unit-tests"


class Moment(NamedTuple):
    """The stream at one time."""

    tail: int
    erased: frozenset


class Fold(NamedTuple):
    model: Model
    key: str
    initial: int
    apply: Callable


@dataclass
class Call:
    folds: list
    event: Event
    allows: Callable
    first_moment: int = 0
    copies: tuple = (0,)
    """How often the stream may have the event."""


@dataclass
class Change:
    call: int | None
    amounts: dict[str, int] | None
    """Version n has them n times as large, so an event that is read as another version gives a wrong state."""


def rescaled(version, next_version):
    def cast(data):
        amounts = data["amounts"]
        return data | {"amounts": amounts and {key: one // version * next_version for key, one in amounts.items()}}

    return cast


def declare(random, version):
    """Some deployments cannot read the newest version. All know both stored names, and write either."""
    newest = random.choice([max(2, version), 3, 3])
    options = {
        "version": version,
        "upcast": {older: rescaled(older, older + 1) for older in range(1, version)},
        "downcast": {newer: rescaled(newer, newer - 1) for newer in range(version + 1, newest + 1)},
    }
    moved, ordered, restocked = (
        event_type(name, type(name, (Change,), {}), stored_as=random.sample([name, f"{name}-2"], 2), **options)
        for name in ["moved", "ordered", "restocked"]
    )
    return moved | ordered | restocked, newest


def tag_of(key: str) -> str:
    """The tag of an account, or of the stock."""
    return key if key == "stock" else f"account:{key}"


def deploy(random, version):
    """Models with the same names in all deployments, but other initial states, functions and captured values."""
    initial = random.choice([0, 10])
    fees = {"moved": random.choice([0, 1])}
    is_generous = random.random() < 0.3

    def amount_of(event, key):
        """The plain folds, and clients without declarations, get JSON of the first version."""
        return event.data["amounts"][key] if isinstance(event.data, dict) else event.data.amounts[key] // version

    def account(key):
        def generous(cents, event):
            return cents + amount_of(event, key) + 1

        def strict(cents, event):
            return cents + amount_of(event, key) - fees[event.type]

        apply = generous if is_generous else strict
        return Fold(Model("account", [{"tags": [tag_of(key)]}], initial, apply, version=1), key, initial, apply)

    def restock(left, event):
        return left + amount_of(event, "stock")

    uses = {"types": ["ordered"]}
    stock = Model("stock", [uses, {"types": ["restocked"]}], 4, restock, version=1, uses=uses, left=int)
    return account("a"), account("b"), Fold(stock, "stock", 4, restock)


class World:
    def __init__(self, client_class, seed):
        self.client_class = client_class
        self.random = Random(seed)
        self.store = MemoryStore()
        # The accounts begin with a history of several pages.
        amounts = [self.random.randint(-20, 20) for _ in range(EARLIER_EVENTS)]
        tags = [tag_of("a"), tag_of("b")]
        self.log = [Event("moved", tags, {"call": None, "amounts": {"a": one, "b": -one}}) for one in amounts]
        operator = EventStream(self.store, BASIN, "events")
        operator.set_up()
        operator.append(self.log)
        self.moments = [Moment(EARLIER_EVENTS, frozenset())]
        self.calls = []
        self.tasks = []
        self.findings = []
        self.outage_end = 0
        self.has_declarations = seed % 2 == 0
        self.newest_version = 1

    def chance(self, probability):
        return self.random.random() < probability

    def check(self, is_right, finding):
        if not is_right:
            self.findings.append(finding)

    async def run(self):
        loop = asyncio.get_running_loop()
        clients = [self.open() for _ in range(CLIENTS)]
        for _ in range(CALLS):
            await asyncio.sleep(1 if self.chance(0.1) else self.random.uniform(0, 0.025))
            index = self.random.randrange(CLIENTS)
            if self.chance(0.1):
                clients[index] = self.open()
            if self.chance(0.003):
                self.outage_end = time.monotonic() + self.random.uniform(0, 2 * TIMEOUT)
            # A large erasure changes the edition with each of its commits.
            [commits] = self.random.choices([0, 1, 12], [84, 12, 4])
            for commit in range(commits):
                loop.call_later(0.04 * commit, self.erase)
            self.tasks.append(asyncio.create_task(self.call(*clients[index])))
        # Requests go on after their calls, and add their tasks to the list.
        for task in self.tasks:
            await task
        for number, call in enumerate(self.calls):
            copies = sum(event.data["call"] == number for event in self.log)
            self.check(copies in call.copies, f"call {number} has {copies} events instead of {call.copies}")

    def open(self):
        version = self.random.randint(1, 3) if self.has_declarations else 1
        events, newest = declare(self.random, version) if self.has_declarations else (None, 1)
        stream = self.client_class(self.store, BASIN, "events", events=events, erased="skip", timeout=TIMEOUT)
        return stream, deploy(self.random, version), version, newest

    def plan(self, number, a, b, stock):
        """Chooses the models of a call, its event and its rule. An event without amounts would stop all models."""
        is_poison = self.chance(0.03)

        def change(kind, **amounts):
            return Event(
                kind,
                [*map(tag_of, amounts), f"call:{number}"],
                {"call": number, "amounts": None if is_poison else amounts},
            )

        cents = self.random.randint(-20, 20)
        units = 3 if self.chance(0.3) else 1
        order = Call([stock], change("ordered", stock=-units), lambda left: left >= units)
        others = [
            Call([a, b], change("moved", a=cents, b=-cents), lambda a, b: a + b > -5),
            Call([a, b], change("moved", a=cents), lambda a, b: a + cents >= b),
            Call([b], change("moved", b=cents), lambda b: b + cents >= -20),
            Call([stock], change("restocked", stock=4), lambda left: left < 2),
        ]
        return self.random.choice([order, order, *others])

    async def call(self, stream, folds, version, newest):
        number = len(self.calls)
        call = self.plan(number, *folds)
        call.first_moment = len(self.moments) - 1
        self.calls.append(call)
        is_stuck = self.chance(0.02)
        began_at = time.monotonic()
        try:
            async with asyncio.timeout(self.random.uniform(0, 0.15) if self.chance(0.1) else None):
                await (
                    self.ask(stream, number) if self.chance(0.25) else self.decide(stream, number, is_stuck, version)
                )
        except Exception as error:  # noqa: BLE001 (each kind is checked)
            call.copies = (0, 1) if unknown_outcome(error) else (0,)
            amounts = call.event.data["amounts"]
            is_refusable = isinstance(error, TypeError) and (not amounts or amounts.get("stock") == -3)
            is_temporary = isinstance(error, LeatError | TimeoutError) or unknown_outcome(error)
            self.check(is_refusable or is_temporary, f"call {number} fails with {error!r}")
            code = getattr(error, "code", None)
            is_readable = code == "bad_event" or (code == "unknown_version" and self.newest_version <= newest)
            self.check(not is_readable, f"call {number} cannot read an event: {error}")
        seconds = time.monotonic() - began_at
        self.check(is_stuck or seconds <= CALL_SECONDS_MAX, f"call {number} takes {seconds} seconds")

    async def perform(self, method, *arguments, **options):
        if self.client_class is AsyncEventStream:
            return await method(*arguments, **options)
        return await in_lockstep(lambda: method(*arguments, **options))

    async def ask(self, stream, number):
        call = self.calls[number]
        state = await self.perform(stream.state, call.folds[0].model)
        has_existed = any(self.states(call, moment)[0] == state for moment in self.moments_of(call))
        self.check(has_existed, f"call {number} gets the state {state}, which has not existed during it")

    async def decide(self, stream, number, is_stuck, version):
        call = self.calls[number]
        event = replace(call.event, data=rescaled(1, version)(call.event.data))
        seen = []

        async def decision(*states):
            if is_stuck and not seen:
                await wait_for(asyncio.sleep(10 * CALL_SECONDS_MAX))
            seen.append(list(states))
            return [event] if call.allows(*states) else []

        def blocking_decision(*states):
            return finish(decision(*states))

        models = [fold.model for fold in call.folds]
        chosen = decision if self.client_class is AsyncEventStream else blocking_decision
        options = {"command_id": f"{number}"} if self.chance(0.3) else {}
        if options and self.chance(0.6):
            options |= {"command_name": "change", "input": call.event.data}
        if appended := await self.perform(stream.decide, models, chosen, **options):
            call.copies = (1,)
            if "input" in options:
                self.tasks.append(asyncio.create_task(self.repeat(call, options, appended.first)))
                self.tasks.append(asyncio.create_task(self.send_with_other_events(call, options, appended.first)))
        else:
            has_existed = any(self.states(call, moment) == seen[-1] for moment in self.moments_of(call))
            self.check(has_existed, f"call {number} is refused on {seen[-1]}, which has not existed during it")

    async def repeat(self, call, options, position):
        """Another deployment sends the same command, or another one with its id, whose decision has no events."""
        change = self.random.choice([{}, {}, {"command_name": "other"}, {"input": []}])
        keys = [fold.key for fold in call.folds]
        outcome = await self.send_again(keys, [] if change else [call.event], options | change)
        may_fail = outcome != "id_in_use" or change
        is_right = not change and outcome == position if isinstance(outcome, int) else may_fail
        self.check(is_right, f"call {options['command_id']} is sent again with {change}, and gets {outcome}")

    async def send_with_other_events(self, call: Call, options: dict, position: int) -> None:
        """Sends the same id, name and input with random models.

        The event has a new id among its tags, other data, and perhaps other accounts. Only those accounts count, and
        only if the call reads one that the stored event lacks.
        """

        def some_accounts() -> list[str]:
            return [key for key in ["a", "b", "c"] if self.chance(0.5)]

        stored = [key for key in call.event.data["amounts"] if key != "stock"]
        read = some_accounts()
        written = stored if self.chance(0.5) else some_accounts()
        must_decide = stored and any(key not in stored for key in read)
        event = replace(call.event, tags=[*map(tag_of, written), "call:new"], data=call.event.data | {"amounts": {}})
        outcome = await self.send_again(["stock", *read], [event] if must_decide else [], options)
        is_retry = not must_decide or written == stored
        # An erasure removes the hash of the input.
        may_fail = outcome != "id_in_use" or not is_retry or position in self.moments[-1].erased
        is_right = is_retry and outcome == position if isinstance(outcome, int) else may_fail
        self.check(is_right, f"call {options['command_id']} gets {outcome} with {stored=}, {read=}, {written=}")

    async def send_again(self, keys, events, options):
        """A new deployment decides on the models of these keys. Returns the first position, or the code of an error."""
        await asyncio.sleep(self.random.uniform(0, 0.5))
        stream, folds, version, _ = self.open()
        models = {fold.key: fold.model for fold in folds} | {
            "c": Model("c", [{"tags": [tag_of("c")]}], 0, max, version=1)
        }
        decided = [replace(event, data=rescaled(1, version)(event.data)) for event in events]
        try:
            appended = await self.perform(stream.decide, [models[key] for key in keys], lambda *_: decided, **options)
        except LeatError as error:
            return error.code
        return appended.first

    async def send(self, message):
        """A request can still arrive when its call has given up."""
        request = asyncio.create_task(self.exchange(message))
        self.tasks.append(request)
        await asyncio.wait([request], timeout=TIMEOUT / 2)
        if not request.done() or request.result() is None:
            raise LeatError("There is no answer")
        return request.result()

    async def exchange(self, message):
        """Delays a request and its answer, and loses some of both. Pages are short, so that folds need several."""
        await asyncio.sleep(self.random.uniform(0, 0.15 if self.chance(0.1) else 0.015))
        if time.monotonic() < self.outage_end:
            return Response(503, "{}", {})
        if self.chance(0.02):
            return None
        if "/events/query" in message.target and self.chance(0.5):
            # The client then sends each read alone, and they can see different heads.
            return Response(200, json.dumps({"pages": [None] * len(json.loads(message.body)["reads"])}), {})
        message = with_short_pages(message, PAGE_EVENTS)
        response = self.store.answer(message.method, message.target, message.body)
        is_append = message.method == "POST" and "/events/query" not in message.target
        if is_append and response.status == 200 and "leat-repeat" not in response.headers:
            [event] = json.loads(message.body)["events"]
            self.record(event["data"]["call"])
            version = int(event.get("metadata", {}).get("client-event-version", 1))
            self.newest_version = max(self.newest_version, version)
        await asyncio.sleep(TIMEOUT if self.chance(0.002) else self.random.uniform(0, 0.015))
        return None if self.chance(0.03) else response

    def record(self, number):
        """Notes a stored event, and checks that its rule has allowed it there. No condition notices an erasure."""
        call = self.calls[number]
        tail = len(self.log)
        is_allowed = any(call.allows(*self.states(call, Moment(tail, erased))) for _, erased in self.moments_of(call))
        self.check(is_allowed and call.event.data["amounts"], f"call {number} stores a forbidden event")
        self.log.append(call.event)
        self.moments.append(Moment(tail + 1, self.moments[-1].erased))

    def erase(self):
        """Erases two events at once, which can lie on different pages."""
        tail, erased = self.moments[-1]
        victims = [self.random.randrange(tail) for _ in range(2)]
        body = json.dumps({"positions": victims, "dry_run": False})
        self.store.answer("POST", f"/v1/streams/events/erase?basin={BASIN}", body)
        self.moments.append(Moment(tail, erased.union(victims)))

    def moments_of(self, call):
        return self.moments[call.first_moment :]

    def states(self, call, moment):
        states = []
        for _, key, state, apply in call.folds:
            for position, event in enumerate(self.log[: moment.tail]):
                if tag_of(key) in event.tags and position not in moment.erased and event.data["amounts"]:
                    state = apply(state, event)
            states.append(state)
        return states


class RandomCommands(TestCase):
    def run_seeds(self, client_class):
        first, _, last = os.environ.get("LEAT_TEST_SEEDS", "1-8").partition("-")
        for seed in range(int(first), int(last or first) + 1):
            world = World(client_class, seed)
            with self.subTest(seed=seed):
                with (
                    patch.object(MemorySender, "send", lambda _, message, world=world: wait_for(world.send(message))),
                    # Erasures would remove most states before they have ten events.
                    patch("leat_events.models.states.SAVE_AFTER_EVENTS", 1),
                ):
                    simulate(world.run(), seed)
                self.assertEqual(world.findings, [])
                self.assertGreater(len(world.log), EARLIER_EVENTS)

    def test_the_blocking_client_gives_only_results_of_plain_folds(self):
        self.run_seeds(EventStream)

    def test_the_client_for_asyncio_gives_only_results_of_plain_folds(self):
        self.run_seeds(AsyncEventStream)
