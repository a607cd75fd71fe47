"""Measures how fast the clients catch up and build views on the simulated S3, and prints a table.

Events have 300 bytes, and every fifth has the type `paid`. Each row starts a new client and, unless it says that the
view is current, a new server with the memory of a function. The load `postgres` uses the cluster that the
variables PGHOST and so on name, with 1 ms added to each round trip. Its contenders take turns in each round.
Needs a Node with `node:sqlite`, the packages in view_readers/, and psycopg with its pool.
"""

import argparse
import asyncio
import json
import os
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path

from benches.harness.distance import at_distance
from benches.harness.servers import Deployment, LoadError, Product, Server

READERS = Path(__file__).with_name("view_readers")
NODE = ["node", "--import=tsx"]
CLIENTS = {"TypeScript": [*NODE, "reader.ts"], "Python": [sys.executable, "reader.py"]}
STREAM = "/v1/streams/shop"
TYPES = ["ordered", "paid", "mailed", "viewed", "rated"]
BATCH_EVENTS = 1_000
DATABASE_ROUND_TRIP_SECONDS = 0.001


def event(number: int) -> dict[str, object]:
    tags = [f"order:{number // 5}", f"customer:{number % 9973}"]
    return {"type": TYPES[number % 5], "tags": tags, "data": {"cents": number, "text": os.urandom(100).hex()}}


class Bench:
    def __init__(self, deployment: Deployment, server: Server, events: int, rounds: int) -> None:
        self.deployment = deployment
        self.server = server
        self.events = events
        self.rounds = rounds
        self.environment = dict(os.environ)

    async def fill(self) -> None:
        await self.deployment.set_latency(0)
        for first in range(0, self.events, BATCH_EVENTS):
            batch = [event(number) for number in range(first, first + BATCH_EVENTS)]
            await self.server.request(f"{STREAM}/events", {"events": batch})
        while not json.loads(await self.server.request(f"{STREAM}/index", b"", "PUT"))["is_complete"]:
            pass
        await self.deployment.set_latency(1)

    async def replace_server(self) -> None:
        await self.server.kill()
        self.server = await self.deployment.add_server("--journal=off", "--memory-mib=128", "--sweep-interval-ms=0")

    async def requests_to_leat(self) -> int:
        lines = (await self.server.request("/metrics")).decode().splitlines()
        counts = [line for line in lines if line.startswith("leat_http_requests_total") and "/v1/" in line]
        return sum(int(line.rpartition(" ")[2]) for line in counts)

    async def measure(self, title: str, client: str, command: list[str]) -> None:
        """Runs a program, and prints its row."""
        before = await self.requests_to_leat()
        await self.deployment.dollars()
        program = await asyncio.create_subprocess_exec(
            *command, cwd=READERS, env=self.environment, stdout=asyncio.subprocess.PIPE
        )
        output, _ = await program.communicate()
        if program.returncode != 0:
            raise LoadError(f"{command} has failed")
        result = json.loads(output.splitlines()[-1])
        to_store = await self.deployment.requests()
        to_leat = await self.requests_to_leat() - before
        applied, seconds = result["applied"], result["seconds"]
        figures = f"{applied:,} | {seconds:.2f} | {applied / seconds:,.0f} | {to_leat} | {to_store:.0f}"
        print(f"| {title} | {client} | {figures} | {result['peak_mib']:.0f} |", flush=True)

    async def run(self, title: str, client: str, task: str) -> None:
        folder = self.deployment.folder / client
        folder.mkdir(exist_ok=True)
        arguments = [task, f"http://127.0.0.1:{self.server.port}", str(folder), str(self.events)]
        await self.measure(title, client, CLIENTS[client] + arguments)

    async def run_cold(self, title: str, task: str) -> None:
        for client in CLIENTS:
            await self.replace_server()
            await self.run(title, client, task)

    async def read(self) -> None:
        await self.run_cold("read all events", "read")
        await self.run_cold("read a fifth", "read-paid")

    async def copy(self) -> None:
        await self.run_cold("build sums, and save copies", "sums")
        await self.run_cold("first read, with a copy", "sums")

    async def large(self) -> None:
        steps = {
            "build a large view, and save copies": "large",
            "erase with that view": "erase",
            "first read after that, with a copy": "large",
        }
        # The erasure of one client ends the copy of the other.
        for client in CLIENTS:
            for title, task in steps.items():
                await self.replace_server()
                await self.run(title, client, task)

    async def postgres(self) -> None:
        async with at_distance(os.environ["PGHOST"], int(os.environ["PGPORT"]), DATABASE_ROUND_TRIP_SECONDS) as port:
            self.environment |= {"PGHOST": "127.0.0.1", "PGPORT": str(port)}
            for _ in range(self.rounds):
                await self.run_cold("build in PostgreSQL, in batches", "postgres-batches")
                for task in ["processor", "projection"]:
                    command = [*NODE, "emmett.ts", task, str(self.events)]
                    await self.measure(f"build in PostgreSQL, with a batch {task}", "Emmett", command)
                await self.run_cold("build in PostgreSQL, event by event", "postgres")

    async def alone(self) -> None:
        await self.run_cold("insert without Leat", "alone")

    async def build(self) -> None:
        await self.run_cold("build rows in SQLite", "rows")
        for client in CLIENTS:
            await self.run("read the current view", client, "rows")
        erasure = {"query": [{"tags": [f"order:{self.events // 10}"]}]}
        await self.server.request(f"{STREAM}/erase", erasure)
        await self.run_cold("read it after an erasure", "rows")


# The last two erase events.
LOADS: dict[str, Callable[[Bench], Awaitable[None]]] = {
    "read": Bench.read,
    "copy": Bench.copy,
    "postgres": Bench.postgres,
    "alone": Bench.alone,
    "build": Bench.build,
    "large": Bench.large,
}


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("leat", type=Path, help="the program")
    parser.add_argument("--events", type=int, default=300_000, help="a multiple of 10,000")
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=list(LOADS))
    parser.add_argument("--rounds", type=int, default=1, help="of the load postgres")
    arguments = parser.parse_args()
    with Deployment(Product("Leat", arguments.leat.resolve(), is_leat=True), "S3") as deployment:
        bench = Bench(deployment, await deployment.start("--journal=off"), arguments.events, arguments.rounds)
        await bench.fill()
        print("| Load | Client | Events applied | Seconds | A second | Requests to Leat | To the store | Client MiB |")
        print("|---|---|--:|--:|--:|--:|--:|--:|")
        for name, load in LOADS.items():
            if name in arguments.loads:
                await load(bench)


if __name__ == "__main__":
    asyncio.run(main())
