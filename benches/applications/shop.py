"""Counts what the calls of examples/shop cost on functions once the shop has grown, and prints a table.

Each call has a new client, and cold functions of 512 MB with buffered responses. A round trip is a group of requests to
the simulated S3 that had to wait for an earlier group. Those of one start of a function count, too.
Needs Linux, a Node with `node:sqlite`, and the packages of examples/shop.
"""

import argparse
import asyncio
import itertools
import json
import subprocess
import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from email.utils import formatdate
from pathlib import Path

from benches.applications.shop_history import LONG_SHOW, Event, History
from benches.harness.cloud import TOKEN
from benches.harness.gateway import Gateway
from benches.harness.s3 import Request, Response
from benches.harness.servers import BASIN, NO_SWEEPS, Deployment, LoadError, Product, Server
from benches.harness.table import positive, program

SHOP = Path(__file__).resolve().parents[2] / "examples/shop"
STREAM = "/v1/streams/shop"
FUNCTIONS = 6
# The sweeper has merged the chunks of all events but these.
RECENT_EVENTS = 5_000
AGE_SECONDS = 3 * 24 * 3_600
# With these, the saved state of the show is later than the order that is repeated.
ORDERS_BEFORE_REPEAT = 12
POLL_SECONDS = 0.005
IDLE_POLLS = 4
# Leat would give up on a state that takes much longer.
TRIP_SECONDS_MAX = 0.5


class SteppedGateway(Gateway):
    """To count round trips, it holds its answers until all processes wait. A busy machine adds trips."""

    def __init__(self, cleanup: ExitStack) -> None:
        super().__init__(cleanup)
        self.latency_factor = 0
        # Leat takes its time from the store, so this lets it write in the past.
        self.seconds_behind = 0
        self.client_ids: list[int] = []
        self.counts_trips = False
        self.trips = 0
        self.trip: asyncio.Task[None] | None = None
        self.held: set[tuple[str, str, str | None]] = set()

    def spawn(self, leat: Path, variables: dict[str, str]) -> subprocess.Popen[bytes]:
        """The key tells from which function a request comes."""
        return super().spawn(leat, variables | {"AWS_ACCESS_KEY_ID": uuid.uuid4().hex})

    def execute(self, request: Request) -> Response:
        response = super().execute(request)
        now = time.time() - self.seconds_behind
        response.headers["date"] = formatdate(now, usegmt=True)
        if stored := self.buckets[request.bucket].objects.get(request.key):
            stored.written = min(stored.written, now)
        return response

    async def respond(self, request: Request) -> Response:
        if self.counts_trips:
            self.trip = self.trip or asyncio.create_task(self.end_trip())
            function = request.headers.get("authorization", "").partition("/")[0]
            identity = function, request.key, request.headers.get("range")
            is_repeat = request.operation() == "GET" and identity in self.held
            self.held.add(identity)
            await self.trip
            # Leat sends a slow GET again, which only the holding has caused.
            if is_repeat:
                return self.execute(request)
        return await super().respond(request)

    async def end_trip(self) -> None:
        deadline = time.monotonic() + TRIP_SECONDS_MAX
        idle_polls = 0
        while idle_polls < IDLE_POLLS and time.monotonic() < deadline:
            await asyncio.sleep(POLL_SECONDS)
            ids = [*self.client_ids, *(process.pid for process in self.processes)]
            idle_polls = 0 if any(map(is_running, ids)) else idle_polls + 1
        self.trips += 1
        self.trip = None
        self.held.clear()


def is_running(process_id: int) -> bool:
    # A thread can end at any time.
    with suppress(OSError):
        threads = Path(f"/proc/{process_id}/task").iterdir()
        return any(") R " in (thread / "stat").read_text() for thread in threads)
    return True


class Bench:
    def __init__(self, deployment: Deployment) -> None:
        self.deployment = deployment
        self.leat = deployment.product.binary
        self.cloud = SteppedGateway(deployment)
        self.history = History()
        self.code_version = "1"

    async def open(self) -> None:
        await self.cloud.open()
        self.deployment.environment |= self.cloud.aws
        self.client = self.start_client()
        self.cloud.client_ids.append(self.client.pid)

    def start_client(self) -> subprocess.Popen[str]:
        bundle = self.deployment.folder / "shop.mjs"
        flags = ["--bundle", "--platform=node", "--format=esm", "--tsconfig=tsconfig.json", "--log-level=warning"]
        source = Path(__file__).resolve().with_suffix(".ts")
        subprocess.run(["node_modules/.bin/esbuild", source, *flags, f"--outfile={bundle}"], cwd=SHOP, check=True)
        command = ["node", str(bundle)]
        client = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.deployment.enter_context(client)
        self.deployment.callback(client.kill)
        return client

    async def fill(self, count: int) -> None:
        events = self.history.events()
        self.cloud.seconds_behind = AGE_SECONDS
        server = await self.deployment.add_server(NO_SWEEPS, "--journal=off")
        await server.request("/v1/basins", {"basin": BASIN})
        await server.request("/v1/streams", {"stream": "shop", "config": {"retention_policy": {"infinite": {}}}})
        await append_and_stop(server, itertools.islice(events, max(count - RECENT_EVENTS, 1)), 1_000)
        self.cloud.seconds_behind = 0
        log = self.deployment.folder / "sweep.log"
        sweep = self.deployment.run([str(self.leat), "sweep", "--store=s3://bench/data"], log)
        if await asyncio.to_thread(sweep.wait) != 0:
            raise LoadError(f"the sweep has failed: {log.read_text()}")
        server = await self.deployment.add_server(NO_SWEEPS, "--journal=off")
        await append_and_stop(server, itertools.islice(events, RECENT_EVENTS), 20)

    async def call(self, name: str, value: object) -> object:
        options = {"url": self.cloud.url, "accessToken": TOKEN, "basin": BASIN, "codeVersion": self.code_version}
        print(json.dumps({"name": name, "value": value, **options}), file=self.client.stdin, flush=True)
        assert self.client.stdout
        if answer := await asyncio.to_thread(self.client.stdout.readline):
            return json.loads(answer)
        raise LoadError(f"{name} has failed")

    async def measure(self, title: str, name: str, value: object) -> object:
        """Prints the row of a call, and returns its result."""
        cloud = self.cloud
        cloud.counts_trips = True
        cloud.trips = 0
        await cloud.replace_functions(self.leat, FUNCTIONS)
        # They have started one after the other.
        cloud.trips //= FUNCTIONS
        cloud.reset()
        result = await self.call(name, value)
        cloud.counts_trips = False
        requests = cloud.requests
        counts = f"{requests['invocations']} | {cloud.trips} | {requests['GET']} | {requests['PUT'] + requests['LIST']}"
        print(f"| {title} | {counts} | {cloud.read_bytes / 2**20:.1f} |", flush=True)
        return result

    async def commands(self) -> None:
        show = self.history.shows[-1]
        # The first order saves the state of the show.
        await self.cloud.replace_functions(self.leat, FUNCTIONS)
        await self.call("order", self.history.next_ticket(show))
        ticket = self.history.next_ticket(show)
        await self.measure("order", "order", ticket)
        await self.measure("pay", "pay", ticket["order"])
        self.code_version = "2"
        visit = self.history.next_ticket(LONG_SHOW)
        await self.measure("first order on a long entity after a change of its model", "order", visit)
        for _ in range(ORDERS_BEFORE_REPEAT):
            await self.call("order", self.history.next_ticket(LONG_SHOW))
        await self.measure("repeat of that order", "order", visit)

    async def search(self) -> None:
        customer = self.history.customers[len(self.history.customers) // 20]
        built = await self.measure("first search, which builds the view", "search", customer)
        loaded = await self.measure("search", "search", customer)
        await self.measure("forget a customer", "forget", customer)
        left = await self.measure("search after that", "search", customer)
        if not built or loaded != built or left:
            raise LoadError(f"the searches have found {built}, {loaded} and {left}")


async def append_and_stop(server: Server, events: Iterator[Event], batch_events: int) -> None:
    while batch := list(itertools.islice(events, batch_events)):
        await server.request(f"{STREAM}/events", {"events": batch})
    while not json.loads(await server.request(f"{STREAM}/index", b"", "PUT"))["is_complete"]:
        pass
    await server.kill()


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--leat", type=program, required=True, help="the program")
    parser.add_argument("--events", type=positive, default=300_000, help="a million take about 1 GiB of memory")
    arguments = parser.parse_args()
    with Deployment(Product("Leat", arguments.leat, is_leat=True), "S3") as deployment:
        bench = Bench(deployment)
        await bench.open()
        await bench.fill(arguments.events)
        print(f"{arguments.events:,} events of {len(bench.history.customers):,} customers\n")
        print("| Call | Invocations | Round trips | GET | PUT and LIST | MiB read |")
        print("|---|--:|--:|--:|--:|--:|")
        await bench.commands()
        await bench.search()


if __name__ == "__main__":
    asyncio.run(main())
