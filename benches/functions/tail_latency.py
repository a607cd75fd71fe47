"""Measures appends that reach one stream at random times, through real processes behind a stand-in for Lambda.

The latency is that on the clock, from the invocation to its response. All rates and builds of a round run at the same
time, each with its own functions and simulated S3, so that the builds meet the same arrivals and the same machine. A
load fails unless the stream has each acknowledged append exactly once.
"""

import argparse
import asyncio
import json
import random
import statistics
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from benches.functions.latency_table import print_header, print_row
from benches.harness.cloud import PRICES
from benches.harness.gateway import Gateway
from benches.harness.loads import Figures
from benches.harness.results import ResultFile, add_results_option
from benches.harness.s3 import OPERATIONS
from benches.harness.servers import BASIN, LoadError
from benches.harness.table import positive, program

RECORDS = "/v1/streams/s/records"
WARM_UP_SECONDS = 5


@dataclass(frozen=True)
class Run:
    leat: Path
    per_second: int
    seconds: int
    functions: int
    seed: int


class Appends:
    """Sends the appends of a run, and remembers their outcomes."""

    def __init__(self, gateway: Gateway, run: Run) -> None:
        self.gateway, self.per_second = gateway, run.per_second
        self.arrivals = random.Random(run.seed)
        self.acknowledged: list[str] = []
        self.failed = 0
        self.sent = 0

    async def append(self) -> float:
        """Returns the latency in milliseconds."""
        self.sent += 1
        body = f"{self.sent:0200}"
        began = time.monotonic()
        try:
            await self.gateway.call("POST", RECORDS, {"records": [{"body": body}]})
            self.acknowledged.append(body)
        except LoadError:
            self.failed += 1
        return (time.monotonic() - began) * 1000

    async def send_for(self, seconds: int) -> list[float]:
        appends = []
        due = time.monotonic()
        end = due + seconds
        while (due := due + self.arrivals.expovariate(self.per_second)) < end:
            await asyncio.sleep(due - time.monotonic())
            appends.append(asyncio.create_task(self.append()))
        return await asyncio.gather(*appends)

    async def check_stored(self) -> None:
        stored: list[str] = []
        tail = json.loads(await self.gateway.call("GET", f"{RECORDS}/tail", None))["tail"]["seq_num"]
        while len(stored) < tail:
            page = await self.gateway.call("GET", f"{RECORDS}?seq_num={len(stored)}", None)
            stored += [record["body"] for record in json.loads(page)["records"]]
        copies = Counter(stored)
        if len(copies) < len(stored) or not all(body in copies for body in self.acknowledged):
            raise LoadError("an append is missing, or stored twice")


async def measure(run: Run) -> Figures:
    with ExitStack() as cleanup:
        gateway = Gateway(cleanup)
        await gateway.open()
        await gateway.replace_functions(run.leat, run.functions)
        await gateway.call("POST", "/v1/basins", {"basin": BASIN})
        await gateway.call("POST", "/v1/streams", {"stream": "s"})
        # Simultaneous requests reach all functions, so that none is cold.
        await asyncio.gather(*(gateway.call("GET", f"{RECORDS}/tail", None) for _ in range(run.functions)))
        appends = Appends(gateway, run)
        await appends.send_for(WARM_UP_SECONDS)
        gateway.reset()
        latencies = await appends.send_for(run.seconds)
        await gateway.wait_until_quiet()
        bill = {name: gateway.requests[name] / len(latencies) for name in (*OPERATIONS, "ms")}
        await appends.check_stored()
    percentiles = statistics.quantiles(latencies, n=100, method="inclusive")
    return {
        "appends": len(latencies),
        "failed": appends.failed,
        "p50 ms": percentiles[49],
        "p99 ms": percentiles[98],
        **{name: bill[name] for name in ("PUT", "GET", "LIST")},
        "$ per million": sum(PRICES[name] * count for name, count in bill.items()),
    }


def measure_in_process(run: Run) -> Figures:
    return asyncio.run(measure(run))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--leat", type=program, required=True, help="an optimised build of Leat")
    parser.add_argument("--baseline", type=program, help="another build of Leat to compare with")
    parser.add_argument("--rates", type=positive, nargs="+", default=[1, 5, 10, 20], help="appends a second")
    parser.add_argument("--functions", type=positive, default=16, help="an append waits while all are in use")
    parser.add_argument("--seconds", type=positive, default=180, help="duration of each round")
    parser.add_argument("--rounds", type=positive, default=3, help="runs of each load; the table has their medians")
    add_results_option(parser)
    arguments = parser.parse_args()
    builds = {name: leat for name, leat in (("Leat", arguments.leat), ("baseline", arguments.baseline)) if leat}
    runs: dict[tuple[int, str], list[Figures]] = {(rate, name): [] for rate in arguments.rates for name in builds}
    with ProcessPoolExecutor(len(runs)) as pool:
        for seed in range(arguments.rounds):
            loads = [Run(builds[name], rate, arguments.seconds, arguments.functions, seed) for rate, name in runs]
            for own, figures in zip(runs.values(), pool.map(measure_in_process, loads), strict=True):
                own.append(figures)
    results = ResultFile.of_programs(arguments.results, arguments.leat, arguments.baseline)
    print_header()
    for (rate, name), own in runs.items():
        results.add(f"{rate} a second", name, own)
        print_row(f"{rate} a second", name, own)


if __name__ == "__main__":
    main()
