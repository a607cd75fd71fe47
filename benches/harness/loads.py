"""The loads. Each returns its figures by name, and fails if a request does. Only orders report overload as a figure."""

import asyncio
import random
import statistics
import time
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol, TypeVar

from benches.harness.servers import HEADERS, Deployment, LoadError, OverloadError, Server

T = TypeVar("T")
Figures = dict[str, float]


class Latencies(list[float]):
    async def measure(self, call: Awaitable[T]) -> T:
        sent = time.monotonic()
        result = await call
        self.append((time.monotonic() - sent) * 1000)
        return result

    def figures(self, name: str) -> Figures:
        if len(self) < 2:
            return {}
        percentiles = statistics.quantiles(self, n=100, method="inclusive")
        return {f"{name}, p50 ms": percentiles[49], f"{name}, p99 ms": percentiles[98]}


async def at_rate(rate: float, count: int, job: Callable[[int], Coroutine[None, None, None]]) -> None:
    """Starts `rate` jobs a second, however long they take."""
    start = time.monotonic()
    async with asyncio.TaskGroup() as jobs:
        for number in range(count):
            if (early := start + number / rate - time.monotonic()) > 0:
                await asyncio.sleep(early)
            jobs.create_task(job(number))


async def create_streams(server: Server, streams: int, size: int = 200, records: int = 1, clients: int = 250) -> None:
    async def client(first: int) -> None:
        for number in range(first, streams, clients):
            await server.append(f"s{number}", size, records=records)

    await asyncio.gather(*map(client, range(clients)))


class Layout(Protocol):
    """Where the events of an order are stored."""

    async def read(self, server: Server, order: int) -> tuple[int, int | None]:
        """Returns the number of events of an order, and the position up to which the read has looked."""

    async def append(self, server: Server, order: int, head: int | None) -> None:
        """Appends an event, unless the order has one after `head`."""


@dataclass
class StreamForEachOrder:
    read_parameters: str = ""

    async def read(self, server: Server, order: int) -> tuple[int, int | None]:
        events = await server.read(f"order-{order}", self.read_parameters)
        return events, events - 1

    async def append(self, server: Server, order: int, head: int | None) -> None:
        await server.append(f"order-{order}", 300, at=0 if head is None else head + 1)


async def orders(deployment: Deployment, rate: int, seconds: int, flags: tuple[str, ...] = ()) -> Figures:
    return await place_orders(deployment, await deployment.start(*flags), rate, seconds)


async def place_orders(
    deployment: Deployment, server: Server, rate: float, seconds: int, layout: Layout | None = None
) -> Figures:
    """An append creates an order, by default as a stream.

    Then it is read and appended to four times, every half second.
    """
    stored, count = layout or StreamForEachOrder(), round(rate * seconds)
    failed: list[int] = []
    creations, reads, appends = Latencies(), Latencies(), Latencies()

    async def order(number: int) -> None:
        await creations.measure(stored.append(server, number, None))
        for events in range(1, 5):
            await asyncio.sleep(0.5)
            found, head = await reads.measure(stored.read(server, number))
            if found != events:
                raise LoadError(f"order {number} has {found} events instead of {events}")
            await appends.measure(stored.append(server, number, head))

    async def try_order(number: int) -> None:
        try:
            await order(number)
        except OverloadError:
            failed.append(number)

    await deployment.dollars()
    await at_rate(rate, count, try_order)
    totals = {
        "failed orders, %": 100 * len(failed) / count,
        "$ per million orders": await deployment.dollars() / count * 1e6,
        "peak MiB": server.peak_mib(),
    }
    return creations.figures("first append") | appends.figures("later append") | reads.figures("read") | totals


async def steady(deployment: Deployment, streams: int, rate: int, seconds: int = 10) -> Figures:
    return await send_steadily(deployment, await deployment.start(), streams, rate, seconds)


async def send_steadily(deployment: Deployment, server: Server, streams: int, rate: int, seconds: int) -> Figures:
    """Small appends at a fixed rate to streams that are in use."""
    appends = Latencies()
    await create_streams(server, streams)
    await at_rate(rate, 2 * streams, lambda number: server.append(f"s{number % streams}"))
    await deployment.dollars()
    await at_rate(rate, rate * seconds, lambda _: appends.measure(server.append(f"s{random.randrange(streams)}")))
    cost = {"$ per million appends": await deployment.dollars() / len(appends) * 1e6, "peak MiB": server.peak_mib()}
    return appends.figures("append") | cost


async def run_wrk(
    server: Server, connections: int, seconds: int, script: str, *arguments: object
) -> tuple[float, float, float]:
    """Returns requests a second, and p50 and p99 in milliseconds."""
    options = [
        "--threads=1",
        f"--connections={connections}",
        f"--duration={seconds}",
        "--timeout=10",
        f"--script={script}",
    ]
    options += [f"--header={name}: {value}" for name, value in HEADERS.items()]
    options += [f"http://127.0.0.1:{server.port}", "--", *map(str, arguments)]
    wrk = await asyncio.create_subprocess_exec(
        "wrk", *options, stdout=asyncio.subprocess.PIPE, cwd=Path(__file__).with_name("wrk")
    )
    output = (await wrk.communicate())[0].decode()
    if wrk.returncode != 0 or output.split()[-4] != "0":
        raise LoadError(f"requests have failed: {output}")
    rate, median, slowest = map(float, output.split()[-3:])
    return rate, median, slowest


async def saturated(
    deployment: Deployment, streams: int, connections: int, batch: tuple[int, int] = (1, 200)
) -> Figures:
    """Each connection appends as fast as the server answers. `batch` is the number of records and their size."""
    server = await deployment.start()
    await create_streams(server, streams)
    # The first run warms the server up.
    for seconds in (4, 10):
        before = server.cpu_seconds()
        rate, median, slowest = await run_wrk(server, connections, seconds, "appends.lua", streams, *batch)
    used = {"CPU µs an append": (server.cpu_seconds() - before) / seconds / rate * 1e6, "peak MiB": server.peak_mib()}
    return {"appends a second": rate, "append, p50 ms": median, "append, p99 ms": slowest} | used


async def two_writers(deployment: Deployment) -> Figures:
    """Two servers with one client each append to one stream."""
    servers = [await deployment.start(), await deployment.add_server()]

    async def client(server: Server, seconds: int, latencies: Latencies) -> None:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            await latencies.measure(server.append("shared"))

    await servers[0].append("shared")
    for seconds in (1, 15):
        appends = Latencies()
        await asyncio.gather(*(client(server, seconds, appends) for server in servers))
        cost = {"$ per million appends": await deployment.dollars() / len(appends) * 1e6}
    return {"appends a second": len(appends) / seconds} | appends.figures("append") | cost


async def cold_readers(deployment: Deployment) -> Figures:
    """New processes read a stream twice, while a server appends 200 times a second to 500 streams."""
    server = await deployment.start()
    readers = [await deployment.add_server("--journal=off") for _ in range(9)]
    await create_streams(server, 500)

    async def gets(reader: Server) -> float:
        lines = (await reader.request("/metrics")).decode().splitlines()
        return sum(
            float(line.split()[-1]) for line in lines if line.startswith("leat_store_requests_total") and '"get' in line
        )

    async def read(number: int, after: float) -> float:
        await asyncio.sleep(after)
        before = await gets(readers[number])
        await readers[number].read(f"s{number}")
        return await gets(readers[number]) - before

    async def read_twice(number: int) -> tuple[float, float]:
        return await read(number, 7 + number * 0.3), await read(number, 1)

    appends = at_rate(200, 2400, lambda number: server.append(f"s{number % 500}"))
    _, counts = await asyncio.gather(appends, asyncio.gather(*map(read_twice, range(len(readers)))))
    figures: Figures = {}
    for name, values in zip(("first read", "a second later"), zip(*counts, strict=True), strict=True):
        figures |= {f"{name}, median GETs": statistics.median(values), f"{name}, most GETs": max(values)}
    return figures
