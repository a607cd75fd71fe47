"""Runs the same loads on Leat, UmaDB and the PostgreSQL store of `eventsourcing`, and prints a table.

Needs Linux and wrk.

Each store begins with 20,000 events, five for each tag. A read gets the events of a random tag. An append stores one
event, on condition that no event has its tag. Events have 300 bytes of data and no id, because the store for PostgreSQL
has none. All stores have their default settings, with which they flush before they answer. They are in TMPDIR, which
should be on a disk.

PostgreSQL needs the Python package `eventsourcing[postgres]`.
"""

import argparse
import asyncio
import importlib
import os
import random
import resource
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from typing import Protocol

from benches.harness.loads import run_wrk
from benches.harness.plot import number
from benches.harness.protobuf import field
from benches.harness.results import ResultFile, add_results_option
from benches.harness.servers import FAILURES, Deployment, LoadError, Product, free_port
from benches.harness.table import positive, program
from benches.harness.tagged import DATA_BYTES, EVENTS_OF_TAG, STREAM, TYPE, read_tag
from benches.peer import grpc_client

TAGS = 4000
DATA = b"x" * DATA_BYTES
# The tags of the first events, in batches.
BATCHES = [
    [f"order-{tag}" for tag in range(first, first + 40)] for _ in range(EVENTS_OF_TAG) for first in range(0, TAGS, 40)
]
LOADS = {"read-1": ("read", 1), "read-64": ("read", 64), "append-1": ("append", 1), "append-64": ("append", 64)}
FIGURES = ["requests a second", "p50 ms", "p99 ms", "client, % of a core", "server, % of a core"]
STORE_FAILURES = (*FAILURES, ImportError, subprocess.SubprocessError)

# Requests a second, and p50 and p99 in milliseconds.
Speed = tuple[float, float, float]


class EventStore(Protocol):
    """A running server with its first events."""

    pid: int

    def read(self, clients: int, seconds: int) -> Speed: ...

    def append(self, clients: int, seconds: int) -> Speed: ...


def speed(latencies: list[float], seconds: float) -> Speed:
    percentiles = statistics.quantiles(latencies, n=100, method="inclusive")
    return len(latencies) / seconds, percentiles[49], percentiles[98]


def new_prefix() -> str:
    return f"new-{random.randbytes(4).hex()}"


def wait_until(is_ready: Callable[[], bool], name: str) -> None:
    for _ in range(300):
        if is_ready():
            return
        time.sleep(0.1)
    raise LoadError(f"{name} has not started")


class Leat:
    """The client is wrk."""

    def __init__(self, arguments: argparse.Namespace, cleanup: ExitStack) -> None:
        self.runner = cleanup.enter_context(asyncio.Runner())
        deployment = cleanup.enter_context(Deployment(Product("Leat", arguments.leat, is_leat=True), "folder"))
        self.server = self.runner.run(deployment.start())
        self.pid = self.server.process.pid
        self.runner.run(asyncio.wait_for(self.fill(), 60))

    async def fill(self) -> None:
        for tags in BATCHES:
            # The quotes are part of the data.
            events = [{"type": TYPE, "tags": [tag], "data": DATA[2:].decode()} for tag in tags]
            await self.server.request(f"{STREAM}/events", {"events": events})
        await self.server.request(f"{STREAM}/index", b"", "PUT")
        if (found := (await read_tag(self.server, "order-0"))[0]) != EVENTS_OF_TAG:
            raise LoadError(f"a tag has {found} events instead of {EVENTS_OF_TAG}")

    def wrk(self, clients: int, seconds: int, mode: str, *arguments: object) -> Speed:
        return self.runner.run(
            run_wrk(self.server, clients, seconds, "events.lua", mode, f"{STREAM}/events", *arguments)
        )

    def read(self, clients: int, seconds: int) -> Speed:
        return self.wrk(clients, seconds, "read", TAGS)

    def append(self, clients: int, seconds: int) -> Speed:
        return self.wrk(clients, seconds, "append", TYPE, DATA_BYTES, new_prefix())


class UmaDb:
    """The client is grpc_client.py, with the messages of the package `umadb.v1`."""

    def __init__(self, arguments: argparse.Namespace, cleanup: ExitStack) -> None:
        folder, self.port = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="leat-peer-")), free_port()
        command = [arguments.umadb, f"--listen=127.0.0.1:{self.port}", f"--db-path={folder}"]
        process = cleanup.enter_context(
            subprocess.Popen(command, env={"PATH": os.environ["PATH"]}, stdout=subprocess.DEVNULL)
        )
        cleanup.callback(process.kill)
        self.pid = process.pid
        wait_until(self.is_listening, "UmaDB")
        self.fill()

    def fill(self) -> None:
        batches = (b"".join(self.event(tag.encode()) for tag in tags) for tags in BATCHES)
        grpc_client.call(self.port, "/umadb.v1.DCB/Append", 1, lambda: next(batches, None), 1)
        try:
            grpc_client.call(
                self.port, "/umadb.v1.DCB/Append", 1, iter([self.conditional(b"order-0"), None]).__next__, 1
            )
        except LoadError:
            return
        raise LoadError("UmaDB has ignored a condition: its messages may have changed")

    def is_listening(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    @staticmethod
    def event(tag: bytes) -> bytes:
        return field(1, field(1, TYPE.encode()) + field(2, tag) + field(3, DATA))

    @staticmethod
    def query(tag: bytes) -> bytes:
        return field(1, field(1, field(2, tag)))

    def conditional(self, tag: bytes) -> bytes:
        return self.event(tag) + field(2, self.query(tag))

    def call(
        self, method: str, clients: int, seconds: int, message: Callable[[], bytes], response_bytes_min: int
    ) -> Speed:
        start = time.monotonic()

        def next_message() -> bytes | None:
            return message() if time.monotonic() < start + seconds else None

        latencies = grpc_client.call(self.port, f"/umadb.v1.DCB/{method}", clients, next_message, response_bytes_min)
        return speed(latencies, time.monotonic() - start)

    def read(self, clients: int, seconds: int) -> Speed:
        queries = [self.query(b"order-%d" % tag) for tag in range(TAGS)]
        return self.call("Read", clients, seconds, lambda: random.choice(queries), EVENTS_OF_TAG * DATA_BYTES)

    def append(self, clients: int, seconds: int) -> Speed:
        mark, numbers = b"#" * 8, count()
        template = self.conditional(new_prefix().encode() + mark)
        return self.call("Append", clients, seconds, lambda: template.replace(mark, b"%08x" % next(numbers)), 1)


class Postgres:
    """The client is pgbench, with the prepared statements of `PostgresDCBRecorderTT`."""

    def __init__(self, arguments: argparse.Namespace, cleanup: ExitStack) -> None:
        self.folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="leat-peer-")))
        self.programs, self.port = arguments.postgres.resolve().parent, free_port()
        self.environment = {
            "PGHOST": "127.0.0.1",
            "PGPORT": str(self.port),
            "PGUSER": "bench",
            "PGDATABASE": "postgres",
        }
        # PostgreSQL does not run as root.
        user = "nobody" if os.geteuid() == 0 else None
        if user:
            shutil.chown(self.folder, user)
        create = [
            self.programs / "initdb",
            "--pgdata=data",
            "--username=bench",
            "--auth=trust",
            "--encoding=UTF8",
            "--no-sync",
        ]
        subprocess.run(create, check=True, user=user, cwd=self.folder, env={}, stdout=subprocess.DEVNULL)
        serve = [self.programs / "postgres", "-D", "data", "-h", "127.0.0.1", "-p", str(self.port), "-k", ""]
        process = cleanup.enter_context(
            subprocess.Popen(serve, user=user, cwd=self.folder, env={}, stderr=subprocess.DEVNULL)
        )
        cleanup.callback(process.terminate)
        self.pid = process.pid
        probe = [self.programs / "pg_isready", "--quiet"]
        wait_until(lambda: subprocess.run(probe, check=False, env=self.environment).returncode == 0, "PostgreSQL")
        self.fill()

    def fill(self) -> None:
        """Lets the recorder create its tables and store the first events, and takes its statements."""
        api, stores, recorders = (
            importlib.import_module(f"eventsourcing.{name}") for name in ("dcb.api", "postgres", "dcb.postgres_tt")
        )
        with stores.PostgresDatastore("postgres", "127.0.0.1", self.port, "bench", "") as datastore:
            recorder = recorders.PostgresDCBRecorderTT(datastore)
            recorder.create_table()
            for tags in BATCHES:
                recorder.append([api.DCBEvent(type=TYPE, data=DATA, tags=[tag]) for tag in tags])
            with datastore.cursor() as cursor:
                cursor.execute("VACUUM ANALYZE")
        self.select_head, self.select_by_tags, self.conditional_append = (
            statement.as_string().strip().removesuffix(";")
            for statement in (recorder.sql_select_max_id, recorder.sql_select_by_tags, recorder.sql_conditional_append)
        )

    def pgbench(self, clients: int, seconds: int, script: str, prefix: str) -> Speed:
        """The script sets `number`, which follows `prefix` in the tag."""
        tags = f"ARRAY['{prefix}-' || :number]"
        values = {
            "query_items": f"ARRAY[ROW('{{}}', {tags})::dcb_query_item_tt]",
            "events": f"ARRAY[ROW('{TYPE}', '{DATA.decode()}', {tags})::dcb_event_tt]",
            "after": "NULL::bigint",
            "limit": "NULL::bigint",
        }
        # Each connection has a new process, which plans a statement for each of its first five executions.
        warm_up_seconds = 1 + clients // 12
        logs = Path(tempfile.mkdtemp(dir=self.folder))
        command = [self.programs / "pgbench", "--no-vacuum", "--protocol=prepared", "--file=-", "--log"]
        command += [f"--client={clients}", f"--time={warm_up_seconds + seconds}"]
        result = subprocess.run(
            command, input=script % values, check=False, cwd=logs, env=self.environment, capture_output=True, text=True
        )
        if result.returncode != 0:
            raise LoadError(f"pgbench has failed: {result.stderr}")
        rows = [list(map(int, line.split())) for log in logs.iterdir() for line in log.read_text().splitlines()]
        ends = [(second + microseconds / 1e6, latency / 1000) for _, _, latency, _, second, microseconds in rows]
        start = max(ends)[0] - seconds
        return speed([latency for end, latency in ends if end > start], seconds)

    def read(self, clients: int, seconds: int) -> Speed:
        return self.pgbench(
            clients,
            seconds,
            f"\\set number random(0, {TAGS - 1})\n{self.select_head};\n{self.select_by_tags};",
            "order",
        )

    def append(self, clients: int, seconds: int) -> Speed:
        # A refused append returns no row, which makes `\gset` fail.
        return self.pgbench(
            clients, seconds, f"\\set number random(0, {2**48})\n{self.conditional_append} \\gset", new_prefix()
        )


STORES: dict[str, Callable[[argparse.Namespace, ExitStack], EventStore]] = {
    "leat": Leat,
    "umadb": UmaDb,
    "postgres": Postgres,
}


def server_seconds(pid: int) -> float:
    """CPU time of a process and its children, also those that have ended."""
    ticks = 0
    for path in Path("/proc").glob("[0-9]*/stat"):
        try:
            fields = path.read_text().rpartition(")")[2].split()
        except OSError:
            continue
        if str(pid) in (path.parent.name, fields[1]):
            ticks += sum(map(int, fields[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


def client_seconds() -> float:
    """CPU time of this process and of the clients that have ended."""
    return sum(
        usage.ru_utime + usage.ru_stime
        for usage in map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    )


def measure(store: EventStore, load: str, seconds: int) -> list[float]:
    kind, clients = LOADS[load]
    server_before, client_before, start = server_seconds(store.pid), client_seconds(), time.monotonic()
    figures = (store.read if kind == "read" else store.append)(clients, seconds)
    client, elapsed = client_seconds() - client_before, time.monotonic() - start
    # The processes of PostgreSQL end with their connections.
    time.sleep(0.2)
    return [*figures, 100 * client / elapsed, 100 * (server_seconds(store.pid) - server_before) / elapsed]


def print_rows(load: str, runs: dict[str, list[list[float]]]) -> None:
    """Prints the medians of each store, and the median of the ratios between the runs of Leat and its own."""
    for name, own in runs.items():
        cells = [number(statistics.median(values)) for values in zip(*own, strict=True)]
        ratios = [ours[0] / theirs[0] for ours, theirs in zip(runs.get("leat", []), own, strict=False)]
        ratio = f"{statistics.median(ratios):.2f}" if ratios else ""
        print(f"| `{load}` | {name} | {' | '.join(cells)} | {ratio} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--leat", type=program, help="an optimised build of Leat")
    parser.add_argument("--baseline", type=program, help="another build of Leat to compare with")
    parser.add_argument("--umadb", type=program, help="the server of UmaDB")
    parser.add_argument(
        "--postgres", type=program, help="the server of PostgreSQL, in a folder with its other programs"
    )
    parser.add_argument("--stores", nargs="+", choices=STORES, default=list(STORES))
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=list(LOADS))
    parser.add_argument("--seconds", type=positive, default=2, help="duration of each run")
    parser.add_argument("--rounds", type=positive, default=5, help="runs of each load; the table has their medians")
    add_results_option(parser)
    arguments = parser.parse_args()
    for name in arguments.stores:
        if not (found := getattr(arguments, name) or shutil.which(name)):
            parser.error(f"cannot find the program `{name}`: name it with --{name}, or leave it out of --stores")
        setattr(arguments, name, Path(found))
    print("| Load | Store | Requests a second | p50 ms | p99 ms | Client, % of a core | Server, % | Leat / store |")
    print("|---|---|--:|--:|--:|--:|--:|--:|", flush=True)
    results = ResultFile.of_programs(arguments.results, arguments.leat, arguments.baseline)
    has_failed = False
    with ExitStack() as cleanup:
        stores: dict[str, EventStore] = {}
        for name in arguments.stores:
            try:
                stores[name] = STORES[name](arguments, cleanup)
            except STORE_FAILURES as error:
                has_failed = True
                print(f"{name} has failed: {error!r:.1000}", file=sys.stderr)
        if arguments.baseline:
            stores["baseline"] = Leat(argparse.Namespace(leat=arguments.baseline), cleanup)
        for load in arguments.loads:
            runs: dict[str, list[list[float]]] = {}
            # The stores take turns, because the speed of a machine drifts.
            for name, store in list(stores.items()) * arguments.rounds:
                try:
                    figures = measure(store, load, arguments.seconds)
                    runs.setdefault(name, []).append(figures)
                except STORE_FAILURES as error:
                    has_failed = True
                    print(f"{load} has failed on {name}: {error!r:.1000}", file=sys.stderr)
            print_rows(load, runs)
            for name, own in runs.items():
                results.add(load, name, [dict(zip(FIGURES, run, strict=True)) for run in own])
    sys.exit(has_failed)


if __name__ == "__main__":
    main()
