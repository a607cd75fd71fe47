"""Gives an instrumented build of Leat ordinary work, from which the compiler learns what is frequent. Needs Linux.

The compiler optimises code for size if no load reaches it.
"""

import argparse
import asyncio
import signal
import subprocess
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

from benches.applications import feed
from benches.harness.loads import orders
from benches.harness.servers import Deployment, LoadError, Product, Server, Store
from benches.harness.table import program

Call = Callable[[Server, str], Awaitable[object]]


class Training(Deployment):
    def run(self, command: list[str], log: Path) -> subprocess.Popen[bytes]:
        """A process that is killed would not write its profile."""
        process = super().run(command, log)
        self.callback(stop, process, log)
        return process


def stop(process: subprocess.Popen[bytes], log: Path) -> None:
    process.terminate()
    # The simulated S3 does not handle the signal.
    if process.wait(timeout=60) not in (0, -signal.SIGTERM):
        raise LoadError(f"a server has failed: {log.read_text()}")


async def repeat(server: Server, call: Call, streams: int, clients: int, seconds: int) -> None:
    """Each client calls its streams in turn, without a pause."""
    end = time.monotonic() + seconds

    async def client(number: int) -> None:
        while time.monotonic() < end:
            await call(server, f"s{number % streams}")
            number += clients

    await asyncio.gather(*map(client, range(clients)))


async def s2_streams(deployment: Deployment, streams: int, clients: int, size: int, records: int) -> None:
    server = await deployment.start()
    await repeat(server, partial(Server.append, size=size, records=records), streams, clients, seconds=10)
    await repeat(server, Server.read, min(streams, clients), clients, seconds=3)


async def durable_streams(deployment: Deployment) -> None:
    server = await deployment.start()
    messages = [{"type": "paid", "amount": 1.5, "note": "x" * 100}] * 3
    for method, query, content in [("PUT", "", []), ("POST", "", messages), ("GET", "?offset=-1", None)]:

        async def call(
            server: Server, stream: str, method: str = method, query: str = query, content: object = content
        ) -> bytes:
            return await server.request(f"/v1/stream/{stream}{query}", content, method)

        await repeat(server, call, streams=64, clients=64, seconds=3)


LOADS: list[tuple[Store, Callable[[Deployment], Awaitable[object]]]] = [
    ("folder", partial(s2_streams, streams=300, clients=100, size=300, records=1)),
    ("folder", partial(s2_streams, streams=2, clients=8, size=500, records=200)),
    ("folder", durable_streams),
    ("S3", partial(s2_streams, streams=300, clients=300, size=300, records=2)),
    ("S3", partial(orders, rate=100, seconds=10)),
    ("S3", partial(orders, rate=100, seconds=5, flags=("--journal=off",))),
    ("S3", partial(feed.orders, seconds=5)),
]


async def train(binary: Path) -> None:
    for store, load in LOADS:
        with Training(Product("Leat", binary, is_leat=True), store) as deployment:
            await load(deployment)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("leat", type=program, help="a build with -Cprofile-generate")
    asyncio.run(train(parser.parse_args().leat))
