"""Commands on long and busy entities with Leat, UmaDB and PostgreSQL on a folder, each through its Python client."""

import argparse
import asyncio
import importlib
import json
import random
import statistics
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import Any, Protocol

from benches.harness.plot import number
from benches.harness.results import ResultFile
from benches.harness.servers import Deployment, LoadError, Product
from benches.harness.tagged import TYPE, read_tag
from benches.peer import entities, event_stores
from benches.peer.entities import DATA, SAVE_AFTER_EVENTS, Size, check_count, entity_tag

BUYER_SECONDS_MAX = 60
POOL_CONNECTIONS = 16


class Store(Protocol):
    """A running server. Commands share no state in memory, as if each had its own process."""

    def add(self, tags: list[str]) -> None:
        """Appends an event for each tag."""

    def finish_adding(self) -> None: ...

    def count(self, tag: str) -> int:
        """Reads the number of events with a tag, without a state."""

    def command(self, tag: str, name: str) -> int:
        """Counts the events of a tag from the state with this name, if there is one, and appends one unless the count
        has changed.
        """

    def buy(self, tag: str, seats: int) -> bool: ...


class Leat:
    def __init__(self, arguments: argparse.Namespace, cleanup: ExitStack) -> None:
        self.runner = cleanup.enter_context(asyncio.Runner())
        deployment = cleanup.enter_context(Deployment(Product("Leat", arguments.leat, is_leat=True), "folder"))
        self.server = self.runner.run(deployment.start())

    def add(self, tags: list[str]) -> None:
        self.runner.run(entities.append_tags(self.server, tags))

    def finish_adding(self) -> None:
        self.runner.run(entities.complete_index(self.server))

    def count(self, tag: str) -> int:
        return self.runner.run(read_tag(self.server, tag))[0]

    def command(self, tag: str, name: str) -> int:
        return entities.first_command(entities.url_of(self.server), tag, name)

    def buy(self, tag: str, seats: int) -> bool:
        return entities.buy(entities.url_of(self.server), tag, seats)


class UmaDb(event_stores.UmaDb):
    """A state is an event with its own tag. A buyer who has lost pauses, reads only the new events, and tries again."""

    def fill(self) -> None:
        self.api = importlib.import_module("umadb")
        self.client = self.api.Client(f"http://127.0.0.1:{self.port}")

    def add(self, tags: list[str]) -> None:
        self.client.append([self.api.Event(TYPE, DATA.encode(), [tag]) for tag in tags])

    def finish_adding(self) -> None:
        """An append has updated the index already."""

    def tagged(self, tag: str) -> Any:
        return self.api.Query([self.api.QueryItem(tags=[tag])])

    def count_after(self, tag: str, position: int) -> tuple[int, int]:
        """Returns the number of events, and the position up to which the read has looked."""
        events, head = self.client.read(self.tagged(tag), start=position + 1).collect_with_head()
        return len(events), head or position

    def count(self, tag: str) -> int:
        return self.count_after(tag, 0)[0]

    def append_after(self, tag: str, position: int) -> None:
        self.client.append(
            [self.api.Event(TYPE, DATA.encode(), [tag])], self.api.AppendCondition(self.tagged(tag), position)
        )

    def command(self, tag: str, name: str) -> int:
        state_tag = f"state:{name}:{tag}"
        saved = list(self.client.read(self.tagged(state_tag), backwards=True, limit=1))
        count, position = json.loads(saved[0].event.data) if saved else (0, 0)
        folded, head = self.count_after(tag, position)
        count += folded
        if folded >= SAVE_AFTER_EVENTS:
            self.client.append([self.api.Event("state", json.dumps([count, head]).encode(), [state_tag])])
        self.append_after(tag, head)
        return int(count)

    def buy(self, tag: str, seats: int) -> bool:
        sold, head, pause = 0, 0, 0.02
        deadline = time.monotonic() + BUYER_SECONDS_MAX
        while time.monotonic() < deadline:
            folded, head = self.count_after(tag, head)
            sold += folded
            if sold >= seats:
                return False
            try:
                self.append_after(tag, head)
                return True
            except self.api.IntegrityError:
                time.sleep(random.uniform(0, pause))
                pause = min(2 * pause, 0.5)
        raise LoadError(f"a buyer has no answer after {BUYER_SECONDS_MAX} s")


class Postgres(event_stores.Postgres):
    """A state is a row that changes in the transaction of each event.

    Commands wait for its lock, and never have to repeat.
    """

    def __init__(self, arguments: argparse.Namespace, cleanup: ExitStack) -> None:
        super().__init__(arguments, cleanup)
        pool = importlib.import_module("psycopg_pool").ConnectionPool
        address = f"host=127.0.0.1 port={self.port} user=bench dbname=postgres"
        self.pool = cleanup.enter_context(
            pool(address, min_size=POOL_CONNECTIONS, kwargs={"autocommit": True}, open=False)
        )
        self.pool.wait()
        self.execute("CREATE TABLE events (position bigserial PRIMARY KEY, type text, tag text, data text)")
        self.execute("CREATE INDEX ON events (tag, position)")
        self.execute("CREATE TABLE states (name text, tag text, count bigint, PRIMARY KEY (name, tag))")

    def fill(self) -> None:
        """These loads do not use the tables of `eventsourcing`."""

    def execute(self, statement: str, *values: object) -> Any:
        with self.pool.connection() as connection:
            return connection.execute(statement, values)

    def add(self, tags: list[str]) -> None:
        self.execute("INSERT INTO events (type, tag, data) SELECT %s, unnest(%s::text[]), %s", TYPE, tags, DATA)

    def finish_adding(self) -> None:
        self.execute("VACUUM ANALYZE")

    def count(self, tag: str) -> int:
        return int(self.execute("SELECT count(*) FROM events WHERE tag = %s", tag).fetchone()[0])

    def command(self, tag: str, name: str) -> int:
        with self.pool.connection() as connection, connection.transaction():
            state = connection.execute(
                "SELECT count FROM states WHERE name = %s AND tag = %s FOR UPDATE", (name, tag)
            ).fetchone()
            if state:
                count = int(state[0])
                store = "UPDATE states SET count = %(count)s WHERE name = %(name)s AND tag = %(tag)s"
            else:
                count = len(
                    connection.execute("SELECT * FROM events WHERE tag = %s ORDER BY position", (tag,)).fetchall()
                )
                store = "INSERT INTO states VALUES (%(name)s, %(tag)s, %(count)s)"
            connection.execute(
                f"WITH state AS ({store}) INSERT INTO events (type, tag, data) VALUES (%(type)s, %(tag)s, %(data)s)",
                {"name": name, "tag": tag, "count": count + 1, "type": TYPE, "data": DATA},
            )
        return count

    def buy(self, tag: str, seats: int) -> bool:
        sale = """
            WITH sold AS (
                INSERT INTO states VALUES ('sold', %s, 1)
                ON CONFLICT (name, tag) DO UPDATE SET count = states.count + 1 WHERE states.count < %s
                RETURNING tag
            )
            INSERT INTO events (type, tag, data) SELECT %s, tag, %s FROM sold
        """
        return bool(self.execute(sale, tag, seats, TYPE, DATA).rowcount)


STORES: dict[str, Callable[[argparse.Namespace, ExitStack], Store]] = {
    "Leat": Leat,
    "UmaDB": UmaDb,
    "PostgreSQL": Postgres,
}


def long_entity(events: int, store: Store, repeat: int) -> dict[str, float]:
    """The first command has no state and leaves one. The next nine have from one to nine events after it."""
    milliseconds: list[float] = []
    for earlier in range(SAVE_AFTER_EVENTS):
        began = time.monotonic()
        count = store.command(entity_tag(events), f"count-{repeat}")
        milliseconds.append((time.monotonic() - began) * 1000)
        check_count(count, events + repeat * SAVE_AFTER_EVENTS + earlier)
    return {
        f"{events:,} events, no state": milliseconds[0],
        f"{events:,} events, state": statistics.median(milliseconds[1:]),
    }


def busy_entity(buyers: int, seats: int, store: Store, repeat: int) -> dict[str, float]:
    tag = f"show:{seats}:{repeat}"
    outcome = entities.rush(buyers, lambda _: store.buy(tag, seats))
    outcome.check(store.count(tag), min(buyers, seats))
    return {f"{buyers} buyers, {seats:,} seats": outcome.seconds * 1000}


def print_peers(arguments: argparse.Namespace, size: Size) -> None:
    loads = [partial(long_entity, events) for events in size.entities]
    loads += [partial(busy_entity, size.buyers, seats) for seats in size.seats]
    with ExitStack() as cleanup:
        stores = {name: start(arguments, cleanup) for name, start in STORES.items()}
        for store in stores.values():
            for tags in entities.scattered_tags(size):
                store.add(tags)
            store.finish_adding()
        peers = list(stores)[1:]
        print(f"| On a folder, ms | {' | '.join(stores)} | {' | '.join(f'Leat / {peer}' for peer in peers)} |")
        print("|---|" + "--:|" * (len(stores) + len(peers)))
        results = ResultFile.of_programs(arguments.results, arguments.leat, baseline=None)
        for load in loads:
            # The stores take turns, because the speed of a machine drifts.
            rounds = [{name: load(store, repeat) for name, store in stores.items()} for repeat in range(size.repeats)]
            for name in stores:
                results.add("on a folder, ms", name, [figures[name] for figures in rounds])
            for figure in rounds[0]["Leat"]:
                medians = [statistics.median(figures[name][figure] for figures in rounds) for name in stores]
                ratios = [medians[0] / peer for peer in medians[1:]]
                print(f"| {figure} | {' | '.join(map(number, medians + ratios))} |", flush=True)
    print()
