"""The table of the two benchmarks of random appends to one stream."""

import statistics

from benches.harness.loads import Figures


def print_header() -> None:
    print("| Load | Product | p50 ms | p99 ms (range) | Failed | PUT | GET | LIST | $ per million |")
    print("|---|---|--:|--:|--:|--:|--:|--:|--:|", flush=True)


def print_row(load: str, product: str, runs: list[Figures]) -> None:
    """Prints the medians of some runs, and the sum of their failed appends. The requests are those of one append."""
    values = {figure: [run[figure] for run in runs] for figure in runs[0]}
    median = {figure: statistics.median(own) for figure, own in values.items()}
    cells = [
        f"{median['p50 ms']:.0f}",
        f"{median['p99 ms']:.0f} ({min(values['p99 ms']):.0f} to {max(values['p99 ms']):.0f})",
        f"{sum(values['failed']):.0f}",
        *(f"{median[figure]:.2f}" for figure in ("PUT", "GET", "LIST", "$ per million")),
    ]
    print(f"| {load} | {product} | {' | '.join(cells)} |", flush=True)
