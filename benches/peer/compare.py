"""Runs the same loads on Leat and on s2-lite, and prints a table. Needs Linux and wrk.

Folder stores are created in TMPDIR, which should be on a disk.
"""

import shutil
from functools import partial
from pathlib import Path

from benches.harness.loads import cold_readers, orders, saturated, steady, two_writers
from benches.harness.plot import Chart, draw
from benches.harness.table import Load, options, print_table, program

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
    ("200 appends a second on S3", "steady", "$ per million appends", "less"),
    ("Full load on S3", "full", "peak MiB", "less"),
]


def main() -> None:
    parser = options(__doc__, LOADS)
    parser.add_argument("--s2-lite", type=program, help="the binary `server` of the crate s2-lite")
    parser.add_argument("--plot", type=Path, help="SVG file to write")
    arguments = parser.parse_args()
    if not shutil.which("wrk"):
        parser.error("cannot find the program `wrk`")
    results = print_table(LOADS, arguments, arguments.s2_lite)
    charts = [
        Chart(title, f"{figure} ({better} is better)", results[load, figure])
        for title, load, figure, better in PLOTTED
        if (load, figure) in results
    ]
    if arguments.plot and charts:
        arguments.plot.write_text(draw(charts))


if __name__ == "__main__":
    main()
