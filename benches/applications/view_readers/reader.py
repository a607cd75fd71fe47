"""Runs one task of views.py with the client for Python, and prints its result: reader.py TASK URL FOLDER EVENTS"""

import json
import os
import resource
import sqlite3
import sys
import time
from collections.abc import Callable
from itertools import count
from typing import Any

from leat_events import EventStream, Query, StoredEvent, postgres, sqlite
from psycopg_pool import ConnectionPool

task, url, folder, events = sys.argv[1:]
stream = EventStream(url, "bench-basin", "shop")
PAID: Query = [{"types": ["paid"]}]
ROWS = "CREATE TABLE sales (position INTEGER PRIMARY KEY, cents INTEGER, text TEXT)"
INSERT = "INSERT INTO sales VALUES (?, ?, ?)"
applied = count()


def add_row(db: sqlite3.Connection, event: StoredEvent) -> None:
    next(applied)
    db.execute(INSERT, (event.position, event.data["cents"], event.data["text"]))


def erase_row(db: sqlite3.Connection, event: StoredEvent) -> None:
    db.execute("DELETE FROM sales WHERE position = ?", (event.position,))


def add_large_row(db: sqlite3.Connection, event: StoredEvent) -> None:
    next(applied)
    db.execute("INSERT INTO sales VALUES (?, ?, randomblob(135))", (event.position, event.data["text"]))


def large_view() -> sqlite.View[sqlite3.Connection]:
    """With 300,000 events, it has over 100 MiB, of which compression leaves three quarters."""
    schema = "CREATE TABLE sales (position INTEGER PRIMARY KEY, text TEXT, noise BLOB)"
    return sqlite.view("large", version=1, query=[], schema=schema, apply=add_large_row, erase=erase_row)


def add_to_sum(db: sqlite3.Connection, event: StoredEvent) -> None:
    next(applied)
    add = "INSERT INTO sums VALUES (?, ?) ON CONFLICT DO UPDATE SET cents = cents + excluded.cents"
    db.execute(add, (event.tags[1], event.data["cents"]))


def add_row_in_postgres(db: Any, event: StoredEvent) -> None:
    next(applied)
    db.execute("INSERT INTO sales VALUES (%s, %s, %s)", (event.position, event.data["cents"], event.data["text"]))


def add_rows_in_postgres(db: Any, batch: list[StoredEvent]) -> None:
    for _ in batch:
        next(applied)
    db.execute(
        "INSERT INTO sales SELECT * FROM unnest(%b::integer[], %b::integer[], %b::text[])",
        (
            [event.position for event in batch],
            [event.data["cents"] for event in batch],
            [event.data["text"] for event in batch],
        ),
    )


def read(query: Query) -> None:
    for batch in stream.catch_up(query):
        for _ in batch.events:
            next(applied)


def select_rows() -> None:
    rows = sqlite.view("rows", version=1, query=[], schema=ROWS, apply=add_row, erase=erase_row, folder=folder)
    stream.select(rows, lambda db: db.execute("SELECT max(position) FROM sales").fetchone())


def select_sums() -> None:
    schema = "CREATE TABLE sums (customer TEXT PRIMARY KEY, cents INTEGER)"
    sums = sqlite.view("sums", version=1, query=[], schema=schema, apply=add_to_sum)
    stream.select(sums, lambda db: db.execute("SELECT max(cents) FROM sums").fetchone())


def build_in_postgres(**functions: Any) -> None:
    with ConnectionPool() as pool:
        # Each round needs a new build.
        sales = postgres.view("sales", version=time.time_ns(), query=[], schema=ROWS, pool=pool, **functions)
        stream.select(sales, lambda db: db.execute("SELECT max(position) FROM sales").fetchone())


def insert_without_leat() -> None:
    """Parses and inserts the same events, in transactions of the size of a page."""
    db = sqlite3.connect(f"{folder}/alone.sqlite")
    db.executescript(f"PRAGMA journal_mode = WAL; {ROWS}")
    data = {"cents": 1, "text": os.urandom(100).hex()}
    event = {
        "position": 1,
        "timestamp": time.time_ns(),
        "type": "paid",
        "tags": ["order:1", "customer:1"],
        "data": data,
    }
    page = json.dumps([event] * 10_000)
    for _ in range(0, int(events), 10_000):
        with db:
            for found in json.loads(page):
                db.execute(INSERT, (next(applied), found["data"]["cents"], found["data"]["text"]))


TASKS: dict[str, Callable[[], object]] = {
    "read": lambda: read([]),
    "read-paid": lambda: read(PAID),
    "rows": select_rows,
    "sums": select_sums,
    "large": lambda: stream.select(large_view(), lambda db: db.execute("SELECT max(position) FROM sales").fetchone()),
    "erase": lambda: stream.erase([{"tags": ["order:2"]}], views=[large_view()]),
    "postgres": lambda: build_in_postgres(apply=add_row_in_postgres),
    "postgres-batches": lambda: build_in_postgres(apply_batch=add_rows_in_postgres),
    "alone": insert_without_leat,
}

began = time.perf_counter()
TASKS[task]()
seconds = time.perf_counter() - began
peak_mib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1_024
print(json.dumps({"applied": next(applied), "seconds": seconds, "peak_mib": peak_mib}))
