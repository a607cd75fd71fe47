#!/usr/bin/env python3
"""Runs the same loads on Leat and on s2-lite, and prints a table. Needs Linux and wrk.

Folder stores are created in TMPDIR, which should be on a disk.
"""

import argparse
import asyncio
import resource
import shutil
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from loads import Figures, cold_readers, orders, saturated, steady, two_writers
from plot import Chart, draw, number
from servers import Deployment, LoadError, Product, Store

LOAD_SECONDS_MAX = 90


@dataclass
class Load:
    store: Store
    run: Callable[[Deployment], Awaitable[Figures]]
    needs_leat: bool = False


LOADS = {
    "orders": Load("S3", partial(orders, rate=100, seconds=20)),
    "orders-x10": Load("S3", partial(orders, rate=1000, seconds=5)),
    "orders-direct": Load("S3", partial(orders, rate=100, seconds=10, flags=("--journal=off",)), needs_leat=True),
    "steady": Load("S3", partial(steady, streams=500, rate=200)),
    "steady-x10": Load("S3", partial(steady, streams=5000, rate=2000)),
    "full": Load("S3", partial(saturated, streams=500, connections=1000)),
    "full-x10": Load("S3", partial(saturated, streams=5000, connections=1000)),
    "folder": Load("folder", partial(saturated, streams=500, connections=128)),
    "folder-x10": Load("folder", partial(saturated, streams=5000, connections=128)),
    "folder-alone": Load("folder", partial(saturated, streams=500, connections=1)),
    "folder-batches": Load("folder", partial(saturated, streams=1, connections=16, batch=(100, 1024))),
    "two-writers": Load("S3", two_writers, needs_leat=True),
    "cold-readers": Load("S3", cold_readers, needs_leat=True),
}

PLOTTED = [
    ("Full load on a folder", "folder", "appends a second", "more"),
    ("Full load on S3", "full", "appends a second", "more"),
    ("A stream for each order", "orders", "first append, p50 ms", "less"),
    ("A stream for each order", "orders", "read, p50 ms", "less"),
    ("A stream for each order", "orders", "$ per million orders", "less"),
    ("Full load on S3", "full", "peak MiB", "less"),
]


async def measure(name: str, product: Product) -> Figures:
    """The figures of a load, or none if it fails."""
    figures: Figures = {}
    try:
        with Deployment(product, LOADS[name].store) as deployment:
            figures = await asyncio.wait_for(LOADS[name].run(deployment), LOAD_SECONDS_MAX)
    except* (LoadError, OSError, EOFError) as errors:
        print(f"{name} has failed on {product.name}: {errors.exceptions[0]!r}", file=sys.stderr)
    return figures


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--leat", type=Path, required=True, help="an optimised build of Leat")
    parser.add_argument("--s2-lite", type=Path, help="the binary `server` of the crate s2-lite")
    parser.add_argument("--baseline", type=Path, help="another build of Leat to compare with")
    parser.add_argument("--plot", type=Path, help="SVG file to write")
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=list(LOADS), metavar="LOAD", help=", ".join(LOADS))
    arguments = parser.parse_args()
    for program in ("wrk", arguments.leat, arguments.s2_lite, arguments.baseline):
        if program and not shutil.which(program):
            parser.error(f"cannot find the program `{program}`")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    binaries = {"Leat": arguments.leat, "s2-lite": arguments.s2_lite, "baseline": arguments.baseline}
    products = [Product(name, binary, name != "s2-lite") for name, binary in binaries.items() if binary]
    print(f"| Load | Figure | {' | '.join(product.name for product in products)} |\n|---|---|{'--:|' * len(products)}")
    results: dict[tuple[str, str], dict[str, float]] = {}
    has_failed = False
    for name in arguments.loads:
        able = [product for product in products if product.is_leat or not LOADS[name].needs_leat]
        for product in able:
            figures = asyncio.run(measure(name, product))
            has_failed |= not figures
            for figure, value in figures.items():
                results.setdefault((name, figure), {})[product.name] = value
        for (load, figure), values in results.items():
            if load == name:
                cells = [number(values[p.name]) if p.name in values else "failed" if p in able else "" for p in products]
                print(f"| `{name}` | {figure} | {' | '.join(cells)} |", flush=True)
    charts = [
        Chart(title, f"{figure} ({better} is better)", results[load, figure])
        for title, load, figure, better in PLOTTED
        if (load, figure) in results
    ]
    if arguments.plot and charts:
        arguments.plot.write_text(draw(charts))
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
