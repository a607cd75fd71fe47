"""Measures subscriptions to a basin on a simulated S3, and prints a table. Needs Linux."""

import asyncio
import json
import time
from contextlib import closing, suppress
from functools import partial
from typing import Any

from benches.harness.events import Events
from benches.harness.loads import Figures, at_rate, send_steadily
from benches.harness.s3 import encode_head, read_message
from benches.harness.servers import BASIN, NO_SWEEPS, Deployment, LoadError, Server
from benches.harness.table import Load, options, print_table


class Receiver:
    """A webhook on 127.0.0.1 that ignores repeated events. It fails one call in `fails_every`."""

    def __init__(self, fails_every: int | None = None) -> None:
        self.events, self.fails_every = Events(), fails_every
        self.calls = self.repeats = 0
        self.batches: asyncio.Queue[bytes] = asyncio.Queue()

    async def start(self, deployment: Deployment, *flags: str) -> Server:
        listener = deployment.enter_context(closing(await asyncio.start_server(self.connection, "127.0.0.1", 0)))
        self.url = f"http://127.0.0.1:{listener.sockets[0].getsockname()[1]}/"
        return await self.events.start(deployment, *flags)

    async def subscribe(self, server: Server, number: int = 0, **settings: object) -> None:
        await server.request(f"/v1/basins/{BASIN}/subscriptions/s{number}", {"url": self.url, **settings}, "PUT")

    async def connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(EOFError, ConnectionError, asyncio.CancelledError):
            while True:
                _, _, body = await read_message(reader)
                self.calls += 1
                fails = self.fails_every and self.calls % self.fails_every == 0
                if not fails:
                    self.batches.put_nowait(body)
                writer.write(
                    encode_head("HTTP/1.1 500 Failed" if fails else "HTTP/1.1 200 OK", {"content-length": "0"})
                )

    async def check(self) -> None:
        while True:
            for event in json.loads(await self.batches.get())["events"]:
                self.add(event)

    def add(self, event: dict[str, Any]) -> None:
        if event["position"] < self.events.position:
            self.repeats += 1
        else:
            self.events.add(event["position"], event["type"], event["stream"], event["seq_num"])


class SlowReceiver(Receiver):
    """Needs 50 ms for each event, and stops after half of its time. Its service may have a limit for each second."""

    def __init__(self, per_second: int | None) -> None:
        super().__init__()
        self.per_second = per_second

    async def connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(EOFError, ConnectionError, asyncio.CancelledError):
            while True:
                _, headers, body = await read_message(reader)
                self.calls += 1
                status, answer = await self.react(body, int(headers["leat-timeout-ms"]) / 1000)
                writer.write(encode_head(f"HTTP/1.1 {status}", answer | {"content-length": "0"}))

    async def react(self, body: bytes, seconds: float) -> tuple[str, dict[str, str]]:
        halfway = time.monotonic() + seconds / 2
        for done, event in enumerate(json.loads(body)["events"]):
            unfinished = {"leat-next": str(event["position"])}
            if done == self.per_second:
                return "503 Service Unavailable", unfinished | {"retry-after": "1"}
            if time.monotonic() > halfway:
                return "413 Content Too Large", unfinished
            await asyncio.sleep(0.05)
            self.add(event)
        return "200 OK", {}


async def backlog(deployment: Deployment, count: int, per_second: int | None = None) -> Figures:
    """Events wait in one stream for a slow receiver. The load ends when it has all, or after two minutes."""
    receiver = SlowReceiver(per_second)
    server = await receiver.start(deployment, NO_SWEEPS)
    for _ in range(count // 100):
        await server.append("s", records=100)
    await receiver.subscribe(server, stream="s", position=0)
    await deployment.dollars()
    start = time.monotonic()
    while receiver.events.position < count and time.monotonic() < start + 120:
        await asyncio.sleep(0.1)
    done = receiver.events.position
    return {
        "delivered in order": done,
        "events/s": done / (time.monotonic() - start),
        "repeated events": receiver.repeats,
        "calls": receiver.calls,
        "requests to S3": await deployment.requests(),
        "$ per million events": await deployment.dollars() / done * 1e6,
    }


async def steady(deployment: Deployment, streams: int, rate: int) -> Figures:
    """Appends at a fixed rate, and one subscription. The delay grows if it falls behind."""
    receiver, seconds = Receiver(), 30
    server = await receiver.start(deployment)
    await receiver.subscribe(server)
    async with asyncio.TaskGroup() as tasks:
        checking = tasks.create_task(receiver.check())
        figures = await send_steadily(deployment, server, streams, rate, seconds)
        figures |= (await receiver.events.delays(rate * seconds)).figures("delay")
        figures |= (await receiver.events.delays(rate * seconds // 10)).figures("delay in the last tenth")
        checking.cancel()
    return figures


async def idle(deployment: Deployment) -> Figures:
    """1,000 subscriptions get one event, and then none. There are no sweeps."""
    receiver, count = Receiver(), 1000
    server = await receiver.start(deployment, NO_SWEEPS)
    await deployment.dollars()
    for first in range(0, count, 50):
        await asyncio.gather(
            *(receiver.subscribe(server, number, types=["record"]) for number in range(first, first + 50))
        )
    figures = {"requests to S3 for a creation": await deployment.requests() / count}
    await server.append("s")
    start, called = time.monotonic(), set[str]()
    while len(called) < count:
        called.add(json.loads(await receiver.batches.get())["subscription_id"])
    figures |= {"one event to all, s": time.monotonic() - start}
    # Until then, the server writes the usage of the basin.
    await asyncio.sleep(70)
    await deployment.dollars()
    await asyncio.sleep(30)
    return figures | {"requests to S3 in 30 s": await deployment.requests(), "peak MiB": server.peak_mib()}


async def crashes(deployment: Deployment) -> Figures:
    """Two servers share 100 appends a second. Every 5 s, one is killed and replaced. A third of the calls fail."""
    receiver = Receiver(fails_every=3)
    events = receiver.events
    servers = [await receiver.start(deployment), await deployment.add_server()]
    await receiver.subscribe(servers[0], timeout_ms=1000)

    async def append(number: int) -> None:
        server = servers[number % 2]
        server.acknowledged = events.acknowledged
        with suppress(LoadError, OSError, EOFError):
            await server.append(f"s{number % 100}")

    async with asyncio.TaskGroup() as tasks:
        checking, appending = tasks.create_task(receiver.check()), tasks.create_task(at_rate(100, 3000, append))
        for kill in range(6):
            await asyncio.sleep(5)
            await servers[kill % 2].kill()
            servers[kill % 2] = await deployment.add_server()
        await appending
        delays = await events.delays(len(events.acknowledged))
        checking.cancel()
    counts = {
        "acknowledged records": len(delays),
        "delivered in order": len(events.arrived),
        "repeated events": receiver.repeats,
    }
    return {**counts, **delays.figures("delay")}


LOADS = {
    "rate-1": Load("S3", partial(steady, streams=5, rate=1)),
    "rate-200": Load("S3", partial(steady, streams=500, rate=200)),
    "rate-1000": Load("S3", partial(steady, streams=500, rate=1000)),
    "backlog": Load("S3", partial(backlog, count=2000), seconds_max=300),
    "backlog-limited": Load("S3", partial(backlog, count=500, per_second=10), seconds_max=300),
    "idle": Load("S3", idle, seconds_max=300),
    "crashes": Load("S3", crashes),
}

if __name__ == "__main__":
    print_table(LOADS, options(__doc__, LOADS).parse_args())
