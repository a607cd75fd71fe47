"""The options of a benchmark, and the table of its figures."""

import argparse
import asyncio
import resource
import shutil
import statistics
import sys
import tempfile
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from benches.harness.loads import Figures
from benches.harness.plot import number
from benches.harness.results import ResultFile, add_results_option
from benches.harness.servers import FAILURES, SIMULATOR, Deployment, Product, Store

# The value of each product, by load and figure.
Results = dict[tuple[str, str], dict[str, float]]


@dataclass
class Load:
    store: Store
    run: Callable[[Deployment], Awaitable[Figures]]
    needs_leat: bool = False
    seconds_max: int = 120


def program(name: str) -> Path:
    if not (found := shutil.which(name)):
        raise argparse.ArgumentTypeError(f"cannot find the program `{name}`")
    return Path(found).absolute()


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def options(description: str | None, loads: dict[str, Load]) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--leat", type=program, required=True, help="an optimised build of Leat")
    parser.add_argument("--baseline", type=program, help="another build of Leat to compare with")
    parser.add_argument("--loads", nargs="+", choices=loads, default=list(loads), metavar="LOAD", help=", ".join(loads))
    parser.add_argument(
        "--s3", type=Path, default=SIMULATOR, metavar="SCRIPT", help="another simulator, used like s3.py"
    )
    parser.add_argument("--rounds", type=positive, default=1, help="runs of each load; the table has their medians")
    add_results_option(parser)
    return parser


async def measure(name: str, load: Load, product: Product, simulator: Path, folder: Path) -> Figures:
    """The figures of a load, or none if it fails."""
    figures: Figures = {}
    try:
        with Deployment(product, load.store, simulator, folder) as deployment:
            figures = await asyncio.wait_for(load.run(deployment), load.seconds_max)
    except* FAILURES as errors:
        print(f"{name} has failed on {product.name}: {errors.exceptions[0]!r:.1000}", file=sys.stderr)
    return figures


def typical(figure: str, values: list[float]) -> float:
    """The median, unless that would hide what the figure is about."""
    return max(values) if "failed" in figure or "most " in figure else statistics.median(values)


def medians(runs: list[Figures]) -> Figures:
    """The typical figures of some runs, or none if a run has failed."""
    return {figure: typical(figure, [run[figure] for run in runs]) for figure in runs[0]} if all(runs) else {}


def run_rounds(
    name: str, load: Load, products: list[Product], arguments: argparse.Namespace
) -> dict[str, list[Figures]]:
    """The runs of each product.

    The products take turns, because the speed of a machine drifts.
    """
    runs: dict[str, list[Figures]] = {product.name: [] for product in products}
    # Removing a store would slow the next run down.
    with tempfile.TemporaryDirectory(prefix="leat-peer-") as folder:
        for _ in range(arguments.rounds):
            for product in products:
                runs[product.name].append(asyncio.run(measure(name, load, product, arguments.s3, Path(folder))))
    return runs


def print_table(
    loads: dict[str, Load], arguments: argparse.Namespace, peer: Path | None = None, peer_name: str = "s2-lite"
) -> Results:
    """Runs the selected loads on each product. If any has failed, exits with status 1 afterwards."""
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    binaries = {"Leat": arguments.leat, peer_name: peer, "baseline": arguments.baseline}
    products = [Product(name, binary, name != peer_name) for name, binary in binaries.items() if binary]
    print(f"| Load | Figure | {' | '.join(product.name for product in products)} |\n|---|---|{'--:|' * len(products)}")
    results: Results = {}
    file = ResultFile.of_programs(arguments.results, arguments.leat, arguments.baseline)
    has_failed = False
    for name in arguments.loads:
        able = [product for product in products if product.is_leat or not loads[name].needs_leat]
        for product, runs in run_rounds(name, loads[name], able, arguments).items():
            file.add(name, product, runs)
            figures = medians(runs)
            has_failed |= not figures
            for figure, value in figures.items():
                results.setdefault((name, figure), {})[product] = value
        for (load, figure), values in results.items():
            if load == name:
                cells = [
                    number(values[p.name]) if p.name in values else "failed" if p in able else "" for p in products
                ]
                print(f"| `{name}` | {figure} | {' | '.join(cells)} |", flush=True)
    if has_failed:
        sys.exit(1)
    return results
