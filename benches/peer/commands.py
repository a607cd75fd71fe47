"""Measures commands on long and busy entities, and prints tables. Needs Linux, and `leat_events` with `httpx2`.

The load `peers` runs on a folder, beside UmaDB and PostgreSQL. It needs their servers, and the Python packages `umadb`,
`psycopg` and `psycopg_pool`. All other loads run on the simulated S3. A load fails if a command fails, decides on a
wrong state, or sells a seat too many.
"""

import argparse
import asyncio
import multiprocessing
import shutil
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

from benches.harness.gateway import Gateway, Traced, rounds_table
from benches.harness.loads import Figures
from benches.harness.results import add_results_option
from benches.harness.servers import NO_SWEEPS, Deployment, Server
from benches.harness.table import Load, print_table, program
from benches.harness.tagged import read_tag
from benches.peer import entities
from benches.peer.command_peers import print_peers
from benches.peer.entities import SAVE_AFTER_EVENTS, SIZES, Rush, Size, check_count, url_of

SERVERS = 4
# A new server has the memory budget of a small function.
SMALL_MEMORY = "--memory-mib=128"
# Events of other entities after each new event of a long one. They keep two of its events from sharing a GET.
GAP_EVENTS = 700


def medians(runs: list[Figures]) -> Figures:
    return {figure: statistics.median(run[figure] for run in runs) for figure in runs[0]}


def named(prefix: str, figures: Figures) -> Figures:
    return {f"{prefix}: {figure}": value for figure, value in figures.items()}


class Shop:
    """A stream on the simulated S3, and a server that prepares and checks it."""

    def __init__(self, size: Size, deployment: Deployment, cloud: Gateway, server: Server) -> None:
        self.size, self.deployment, self.cloud, self.server = size, deployment, cloud, server
        # The number of events that the next command on an entity must see.
        self.counts = {entities.entity_tag(events): events for events in size.entities}

    @classmethod
    async def open(cls, size: Size, deployment: Deployment) -> "Shop":
        cloud = Gateway(deployment)
        await cloud.open()
        deployment.environment |= cloud.aws
        shop = cls(size, deployment, cloud, await deployment.add_server(NO_SWEEPS, "--journal=off"))
        with entities.connect(url_of(shop.server)) as client:
            await asyncio.to_thread(client.set_up)
        await shop.add([["opened"]])
        return shop

    async def add(self, batches: list[list[str]]) -> None:
        self.cloud.latency_factor = 0
        for tags in batches:
            await entities.append_tags(self.server, tags)
        await entities.complete_index(self.server)
        await self.cloud.wait_until_quiet()
        self.cloud.latency_factor = 1

    async def add_scattered(self, tag: str, events: int) -> None:
        gap = min(GAP_EVENTS, self.size.events // 100)
        await self.add([[tag, *["other"] * gap]] * events)
        self.counts[tag] += events

    async def command(self, tag: str, run: Callable[[str], int]) -> Figures:
        self.cloud.reset()
        began = time.monotonic()
        with entities.recorded_requests() as requests:
            count = await asyncio.to_thread(run, tag)
        milliseconds = (time.monotonic() - began) * 1000
        check_count(count, self.counts.setdefault(tag, 0))
        self.counts[tag] += 1
        store = {"requests to S3": self.cloud.store_requests(), "MiB": self.cloud.read_bytes / 2**20}
        return {**store, "HTTP requests": len(requests), "ms": milliseconds}

    async def command_on_new_server(self, tag: str) -> Figures:
        server = await self.deployment.add_server(NO_SWEEPS, SMALL_MEMORY)
        await self.cloud.wait_until_quiet()
        figures = await self.command(tag, partial(entities.first_command, url_of(server)))
        await server.kill()
        return figures

    async def new_processes(self, tag: str) -> Figures:
        """Each command that saves a state leaves one event after it, which is its own."""
        figures = named("no state", await self.command_on_new_server(tag))
        runs: list[Figures] = []
        for _ in range(self.size.repeats):
            await self.add_scattered(tag, SAVE_AFTER_EVENTS - 2)
            reading = named("state and 9 events", await self.command_on_new_server(tag))
            saving = named("state and 10 events, saves", await self.command_on_new_server(tag))
            runs.append(reading | saving)
        return figures | medians(runs)

    async def series(self, tag: str, run: Callable[[str], int]) -> Figures:
        """Commands in a row, after one that warms the client and the server."""
        await self.command(tag, run)
        runs: list[Figures] = []
        puts, gets = 0, 0
        for _ in range(self.size.commands):
            runs.append(await self.command(tag, run))
            puts += self.cloud.requests["PUT"] + self.cloud.requests["LIST"]
            gets += self.cloud.requests["GET"]
        means = {"PUT and LIST": puts / len(runs), "GET": gets / len(runs)}
        means["HTTP requests"] = statistics.mean(figures["HTTP requests"] for figures in runs)
        return medians(runs) | {f"mean of {figure}": value for figure, value in means.items()}

    async def warm_process(self, tag: str, url: str) -> Figures:
        with entities.connect(url) as client:
            figures = named("warm client", await self.series(tag, partial(entities.count_and_append, client)))
        return figures | named("new clients", await self.series(tag, partial(entities.first_command, url)))

    async def cold_function(self, tag: str) -> list[Traced]:
        trace: list[Traced] = []
        await self.cloud.wait_until_quiet()
        self.cloud.trace = trace
        await self.cloud.replace_functions(self.deployment.product.binary, 1)
        await self.command(tag, partial(entities.first_command, self.cloud.url))
        self.cloud.trace = None
        return trace.copy()

    async def rush(self, tag: str, expected: int, run: Callable[[], Rush]) -> Figures:
        """The clients have their own process, so that their threads do not delay the simulated S3."""
        await self.cloud.wait_until_quiet()
        self.cloud.reset()
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as clients:
            outcome = await asyncio.wrap_future(clients.submit(run))
        requests: Figures = {"HTTP requests": outcome.http_requests, "requests to S3": self.cloud.store_requests()}
        if outcome.cpu_seconds is not None:
            requests["CPU of the client, s"] = outcome.cpu_seconds
        outcome.check((await read_tag(self.server, tag))[0], expected)
        return {
            "stored": outcome.stored,
            "s": outcome.seconds,
            "stored a second": outcome.stored / outcome.seconds,
            **requests,
        }

    async def sell(self, rush: Callable[[str, int, int], Rush]) -> Figures:
        """`rush` gets the tag of a show, the number of buyers, and that of the seats."""

        async def show(tag: str, seats: int) -> Figures:
            buyers = self.size.buyers
            return await self.rush(tag, min(buyers, seats), partial(rush, tag, buyers, seats))

        figures = named("first rush of the processes", await show("show:first", self.size.seats[0]))
        for seats in self.size.seats:
            runs = [await show(f"show:{seats}:{repeat}", seats) for repeat in range(self.size.repeats)]
            figures |= named(f"{seats:,} seats", medians(runs) | {"slowest, s": max(run["s"] for run in runs)})
        return figures


async def long(size: Size, notes: list[str], deployment: Deployment) -> Figures:
    """All measurements on long entities are one load, because their stream takes long to fill."""
    shop = await Shop.open(size, deployment)
    await shop.add(entities.scattered_tags(size))
    figures: Figures = {}
    for events in size.entities:
        figures |= named(f"new server, {events:,} events", await shop.new_processes(entities.entity_tag(events)))
    tag = entities.entity_tag(size.entities[-1])

    await shop.add_scattered(tag, SAVE_AFTER_EVENTS - 2)
    for case, entity in {"state and 9 events": tag, "new entity": "entity:new"}.items():
        trace = await shop.cold_function(entity)
        figures[f"cold function, {case}: round trips in a row"] = max(traced.round for traced in trace)
        notes += ["", f"A command on a cold function, {case}:", "", *rounds_table(trace)]

    figures |= named("function", await shop.warm_process(tag, shop.cloud.url))
    server = await deployment.add_server(NO_SWEEPS)
    return figures | named("server", await shop.warm_process(tag, url_of(server)))


async def servers(size: Size, deployment: Deployment) -> Figures:
    shop = await Shop.open(size, deployment)
    urls = [url_of(await deployment.add_server(NO_SWEEPS)) for _ in range(SERVERS)]
    return await shop.sell(partial(entities.rush_of_buyers, urls))


async def functions(size: Size, deployment: Deployment) -> Figures:
    shop = await Shop.open(size, deployment)
    await shop.cloud.replace_functions(deployment.product.binary, size.functions)
    return await shop.sell(partial(entities.rush_of_buyers, [shop.cloud.url]))


async def tasks(size: Size, deployment: Deployment) -> Figures:
    shop = await Shop.open(size, deployment)
    url = url_of(await deployment.add_server(NO_SWEEPS))
    return await shop.sell(partial(entities.rush_of_tasks, url))


async def conflicts(size: Size, deployment: Deployment) -> Figures:
    shop = await Shop.open(size, deployment)
    url = url_of(await deployment.add_server(NO_SWEEPS))
    tags = [f"counter:{repeat}" for repeat in range(size.repeats)]
    return medians(
        [await shop.rush(tag, size.buyers, partial(entities.rush_of_conflicts, url, tag, size.buyers)) for tag in tags]
    )


def main() -> None:
    names = ["peers", "long", "servers", "functions", "tasks", "conflicts"]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--leat", type=program, required=True, help="an optimised build of Leat")
    parser.add_argument("--umadb", type=program, help="the server of UmaDB")
    parser.add_argument(
        "--postgres", type=program, help="the server of PostgreSQL, in a folder with its other programs"
    )
    parser.add_argument("--loads", nargs="+", choices=names, default=names, metavar="LOAD", help=", ".join(names))
    parser.add_argument("--size", choices=SIZES, default="full", help="`small` only shows that the loads work")
    add_results_option(parser)
    # `print_table` expects these options. The loads have their own simulator, and repeat their measurements themselves.
    parser.set_defaults(s3=None, baseline=None, rounds=1)
    arguments = parser.parse_args()
    size = SIZES[arguments.size]
    if "peers" in arguments.loads:
        for name in ("umadb", "postgres"):
            if not (found := getattr(arguments, name) or shutil.which(name)):
                parser.error(
                    f"cannot find the program `{name}`: name it with --{name}, or leave `peers` out of --loads"
                )
            setattr(arguments, name, Path(found))
        print_peers(arguments, size)
        # The other loads must not replace the file of the comparison.
        arguments.results = None
    notes: list[str] = []
    loads = {
        "long": Load("S3", partial(long, size, notes), seconds_max=600),
        "servers": Load("S3", partial(servers, size), seconds_max=300),
        "functions": Load("S3", partial(functions, size), seconds_max=300),
        "tasks": Load("S3", partial(tasks, size), seconds_max=300),
        "conflicts": Load("S3", partial(conflicts, size), seconds_max=300),
    }
    arguments.loads = [name for name in arguments.loads if name in loads]
    if arguments.loads:
        print_table(loads, arguments)
    print("\n".join(notes))


if __name__ == "__main__":
    main()
