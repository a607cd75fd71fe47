"""Runs the same loads on Leat and on Electric's Durable Streams server, and prints a table. Needs Linux and wrk.

Both servers have their default settings, with which they sync before they answer. Their folders are in TMPDIR, which
should be on a disk.
"""

import asyncio
import random
import shutil
from dataclasses import dataclass
from typing import Literal

from benches.harness.loads import Figures, run_wrk
from benches.harness.servers import Deployment, LoadError, Server
from benches.harness.table import Load, options, print_table, program

PREFIX = "/v1/stream/bench/s"
MEDIA = "application/octet-stream"
SECONDS = 2
# Connections that create the streams.
CREATORS = 16


async def start(deployment: Deployment) -> Server:
    if deployment.product.is_leat:
        return await deployment.add_server()
    flags = ["--host", "127.0.0.1", "--data-dir", str(deployment.folder / "data"), "--port", ""]
    return await deployment.spawn([str(deployment.product.binary), *flags], "/health")


@dataclass
class Traffic:
    """Each connection appends one message, or reads a whole stream, as fast as the server answers."""

    action: Literal["append", "read"]
    streams: int
    connections: int
    message_bytes: int = 256
    # Messages that each stream has beforehand.
    messages: int = 0
    warm_up_seconds: int = 1

    async def fill(self, server: Server) -> None:
        message = random.randbytes(self.message_bytes)

        async def create(first: int) -> None:
            for stream in range(first, self.streams, CREATORS):
                await server.request(f"{PREFIX}{stream}", b"", "PUT", MEDIA)

        await asyncio.gather(*map(create, range(CREATORS)))
        for stream in list(range(self.streams)) * self.messages:
            await server.request(f"{PREFIX}{stream}", message, "POST", MEDIA)
        if await server.request(f"{PREFIX}0?offset=-1") != message * self.messages:
            raise LoadError("a read has not returned the whole stream")

    async def run(self, deployment: Deployment) -> Figures:
        server = await start(deployment)
        await self.fill(server)
        script = ("durable.lua", self.action, PREFIX, self.streams, self.message_bytes)
        first_rate, _, _ = await run_wrk(server, self.connections, self.warm_up_seconds, *script)
        before = server.cpu_seconds()
        rate, _, _ = await run_wrk(server, self.connections, SECONDS, *script)
        return {
            "requests a second": rate,
            "requests a second, warming up": first_rate,
            "CPU µs a request": (server.cpu_seconds() - before) / SECONDS / rate * 1e6,
        }


TRAFFIC = {
    "append-1": Traffic("append", streams=1, connections=1),
    "append-1-stream": Traffic("append", streams=1, connections=128),
    "append-100-streams": Traffic("append", streams=100, connections=128),
    "append-5000-streams": Traffic("append", streams=5000, connections=512, warm_up_seconds=8),
    "read-small": Traffic("read", streams=100, connections=64, messages=8),
    "read-1-mib": Traffic("read", streams=8, connections=16, message_bytes=65_000, messages=16),
}
LOADS = {name: Load("folder", traffic.run) for name, traffic in TRAFFIC.items()}


def main() -> None:
    parser = options(__doc__, LOADS)
    parser.add_argument("--electric", type=program, help="`durable-streams-server` of the crate durable-streams")
    arguments = parser.parse_args()
    if not shutil.which("wrk"):
        parser.error("cannot find the program `wrk`")
    print_table(LOADS, arguments, arguments.electric, "Electric")


if __name__ == "__main__":
    main()
