"""Long and busy entities, and commands on them with the Python client of Leat."""

import asyncio
import json
import random
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any
from unittest.mock import patch

from leat_events import AsyncEventStream, Event, EventStream, LeatError, Model, capacity
from leat_events.http.api import Api

from benches.harness.cloud import TOKEN
from benches.harness.servers import BASIN, LoadError, Server
from benches.harness.tagged import DATA_BYTES, EVENTS_OF_TAG, STREAM, TYPE

DATA = "x" * DATA_BYTES
BATCH_EVENTS = 1000
# The client saves a state when it has folded this many events.
SAVE_AFTER_EVENTS = 10


@dataclass(frozen=True)
class Size:
    events: int
    # The number of events of each long entity.
    entities: tuple[int, ...]
    buyers: int
    seats: tuple[int, ...]
    functions: int
    # Commands in a row, for the mean of their requests.
    commands: int
    # Measurements of which a figure is the median.
    repeats: int


SIZES = {
    "full": Size(
        events=300_000, entities=(1_000, 50_000), buyers=200, seats=(5_000, 50), functions=32, commands=100, repeats=3
    ),
    "small": Size(events=2_000, entities=(20, 200), buyers=12, seats=(300, 3), functions=3, commands=10, repeats=1),
}


@dataclass(frozen=True)
class Rush:
    """The outcome of commands that began at the same time."""

    stored: int
    seconds: float
    http_requests: int = 0
    # Only the rush of tasks measures it.
    cpu_seconds: float | None = None

    def check(self, found: int, expected: int) -> None:
        if not self.stored == found == expected:
            raise LoadError(
                f"{self.stored} commands have succeeded and {found} events are stored, instead of {expected}"
            )


def entity_tag(events: int) -> str:
    return f"entity:{events}"


def scattered_tags(size: Size) -> list[list[str]]:
    """The tag of each event of a stream, in batches.

    Short orders fill the space between the events of the long entities.
    """
    tags = [entity_tag(events) for events in size.entities for _ in range(events)]
    tags += [f"order:{number // EVENTS_OF_TAG}" for number in range(size.events - len(tags))]
    random.Random(1).shuffle(tags)
    return [tags[first : first + BATCH_EVENTS] for first in range(0, len(tags), BATCH_EVENTS)]


def url_of(server: Server) -> str:
    return f"http://127.0.0.1:{server.port}"


def connect(url: str) -> EventStream:
    return EventStream(url, BASIN, STREAM.rpartition("/")[2], token=TOKEN, timeout=60)


async def append_tags(server: Server, tags: list[str]) -> None:
    await server.request(f"{STREAM}/events", {"events": [{"type": TYPE, "tags": [tag], "data": DATA} for tag in tags]})


async def complete_index(server: Server) -> None:
    for _ in range(1000):
        index = json.loads(await server.request(f"{STREAM}/index", b"", "PUT"))
        if index["is_complete"]:
            return
    raise LoadError("the index is not complete")


def count_and_append(client: EventStream, tag: str, name: str = "count") -> int:
    """Runs a command that conflicts with every event of its entity.

    Returns the number of events on which it has decided.
    """
    counts: list[int] = []

    def decide(count: int) -> list[Event]:
        counts.append(count)
        return [Event(TYPE, [tag], DATA)]

    client.decide(Model(name, [{"tags": [tag]}], 0, lambda count, _: count + 1, version=1), decide)
    return counts[-1]


def first_command(url: str, tag: str, name: str = "count") -> int:
    """Runs `count_and_append` with a new client."""
    with connect(url) as client:
        return count_and_append(client, tag, name)


def purchase(tag: str, seats: int) -> tuple[Model[int], Callable[[int], list[Event]]]:
    """The model and the decision of a buyer."""
    return capacity({"tags": [tag]}, seats), lambda left: [Event(TYPE, [tag], DATA)] if left else []


def buy(url: str, tag: str, seats: int) -> bool:
    """Buys a seat with a new client, unless all are sold."""
    with connect(url) as client:
        return client.decide(*purchase(tag, seats)) is not None


def check_count(found: int, expected: int) -> None:
    if found != expected:
        raise LoadError(f"a command has decided on {found} events instead of {expected}")


@contextmanager
def recorded_requests() -> Iterator[list[object]]:
    """Collects the HTTP requests of all clients of this process, also the repeated ones."""
    requests: list[object] = []
    exchange = Api.exchange

    def record(api: Api, request: Any, stop: threading.Event | None = None) -> Any:
        requests.append(request)
        return exchange(api, request, stop)

    with patch.object(Api, "exchange", record):
        yield requests


def load_library(url: str, tag: str) -> None:
    """The first request of a process imports the library for HTTP, which is no part of a rush."""
    with connect(url) as client:
        client.last([{"tags": [tag]}])


def rush(count: int, command: Callable[[int], bool]) -> Rush:
    """Starts numbered commands at once, each in its own thread. A command returns whether it has stored an event."""
    starts: list[float] = []
    barrier = threading.Barrier(count, action=lambda: starts.append(time.monotonic()))

    def run(number: int) -> bool:
        barrier.wait()
        try:
            return command(number)
        except LeatError as error:
            raise LoadError(f"a command has failed: {error}") from error

    with recorded_requests() as requests, ThreadPoolExecutor(count) as threads:
        stored = sum(threads.map(run, range(count)))
        return Rush(stored, time.monotonic() - starts[0], len(requests))


def rush_of_buyers(urls: list[str], tag: str, buyers: int, seats: int) -> Rush:
    load_library(urls[0], tag)
    return rush(buyers, lambda number: buy(urls[number % len(urls)], tag, seats))


def rush_of_tasks(url: str, tag: str, buyers: int, seats: int) -> Rush:
    """All buyers are tasks of one event loop, and share one client."""

    async def run() -> Rush:
        async with AsyncEventStream(url, BASIN, STREAM.rpartition("/")[2], token=TOKEN, timeout=60) as client:
            # The first request imports the library for HTTP.
            await client.last([{"tags": [tag]}])
            with recorded_requests() as requests:
                began = time.monotonic()
                cpu_before = time.process_time()
                sales = await asyncio.gather(*[client.decide(*purchase(tag, seats)) for _ in range(buyers)])
                seconds = time.monotonic() - began
                return Rush(buyers - sales.count(None), seconds, len(requests), time.process_time() - cpu_before)

    try:
        return asyncio.run(run())
    except LeatError as error:
        raise LoadError(f"a command has failed: {error}") from error


def rush_of_conflicts(url: str, tag: str, commands: int) -> Rush:
    """All commands share one client. Each must decide on the events of all earlier ones."""
    counts: list[int] = []

    def command(_: int) -> bool:
        counts.append(count_and_append(client, tag))
        return True

    load_library(url, tag)
    with connect(url) as client:
        outcome = rush(commands, command)
    if sorted(counts) != list(range(commands)):
        raise LoadError("two conflicting commands have decided on the same state")
    return outcome
