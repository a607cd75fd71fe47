"""Measures the price of appends with one subscription on functions.

S3, Lambda and SQS are simulated, and all three are billed.

The functions are real processes. A function never calls a receiver on its own machine, so the subscriptions send to a
queue, which is part of the bill. Each message to the delivery function is an invocation of its own, which is the most
expensive case.
"""

import argparse
import asyncio
import math
import statistics
import time
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from benches.harness.cloud import PRICES, SUBSCRIPTION, Cloud
from benches.harness.servers import BASIN, LoadError


@dataclass(frozen=True)
class Load:
    name: str
    subscription: dict[str, str] | None
    streams: int = 1
    # Without it, an append waits until everything is quiet.
    per_second: int | None = None
    # Events that wait during a pause. Then only their delivery is measured.
    backlog: int = 0


LOADS = [
    Load("no subscription, lone", None),
    Load("one stream, lone", {"stream": "s0"}),
    Load("one stream, 10/s", {"stream": "s0"}, per_second=10),
    Load("feed, lone", {"prefix": "other"}),
    Load("feed, 10/s to one stream", {"prefix": "other"}, per_second=10),
    Load("feed, 10/s to 100 streams", {"prefix": "other"}, streams=100, per_second=10),
    Load("backlog, without the appends", {"stream": "s0"}, backlog=20_000),
    Load("backlog, to one FIFO group", {"stream": "s0", "queue": "receiver.fifo"}, backlog=2_000),
]


class Bench(Cloud):
    """A stack that gets the appends of a load."""

    async def settle(self) -> None:
        """Waits until no message is left, and the last append is not recent any more."""
        await asyncio.sleep(1.1)
        while self.messages:
            await self.messages.pop()

    async def append(self, load: Load, count: int) -> None:
        async with asyncio.TaskGroup() as group:
            began = time.monotonic()
            for number in range(count):
                records = {"records": [{"body": str(time.monotonic())}]}
                append = group.create_task(self.call("POST", f"/v1/streams/s{number % load.streams}/records", records))
                if load.per_second:
                    await asyncio.sleep(began + (number + 1) / load.per_second - time.monotonic())
                else:
                    await append
                    await self.settle()
        await self.settle()

    async def hold_back(self, count: int) -> None:
        """Pauses the subscription, and appends this many events."""
        await self.call("PATCH", SUBSCRIPTION, {"paused": True})
        for _ in range(count // 1000):
            records = [{"body": str(time.monotonic()).ljust(200)}] * 1000
            await self.call("POST", "/v1/streams/s0/records", {"records": records})
        await self.settle()


async def measure(leat: Path, load: Load, seconds: int) -> list[str]:
    is_delivered = load.subscription is not None and "stream" in load.subscription
    with ExitStack() as cleanup:
        cloud = Bench(cleanup)
        await cloud.start(leat)
        await cloud.call("PUT", f"/v1/basins/{BASIN}", {})
        await asyncio.gather(*(cloud.call("PUT", f"/v1/streams/s{number}", {}) for number in range(load.streams)))
        if load.subscription:
            if not is_delivered:
                settings = {"history": False, "retention_policy": {"infinite": {}}}
                await cloud.call("PUT", f"/v1/basins/{BASIN}/feed", settings)
            await cloud.call("PUT", SUBSCRIPTION, {"queue": "receiver"} | load.subscription)
        # The environments are warm after this.
        await cloud.append(load, 100 if load.per_second else 3)
        if load.backlog:
            await cloud.hold_back(load.backlog)
        cloud.requests, cloud.delays = Counter(), {}
        if load.backlog:
            count = load.backlog
            await cloud.call("PATCH", SUBSCRIPTION, {"paused": False})
            await cloud.settle()
        else:
            count = seconds * load.per_second if load.per_second else math.ceil(seconds / 3)
            await cloud.append(load, count)
    if len(cloud.delays) != (count if is_delivered else 0):
        raise LoadError(f"{len(cloud.delays)} of {count} events have arrived")
    dollars = sum(PRICES[name] * number for name, number in cloud.requests.items()) / count
    delay = f"{statistics.median(cloud.delays.values()) * 1000:.0f} ms" if is_delivered else ""
    digits = 4 if load.backlog else 1
    return [load.name, *(f"{cloud.requests[name] / count:.{digits}f}" for name in PRICES), f"${dollars:.2f}", delay]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--leat", type=Path, required=True)
    parser.add_argument("--seconds", type=int, default=60, help="approximate length of each load")
    parser.add_argument("--only", default="", help="part of the names of the loads to run")
    arguments = parser.parse_args()
    columns = ["For each append", *PRICES, "a million appends", "median delay"]
    print("|", " | ".join(columns), "|\n" + "|---" * len(columns) + "|")
    for load in LOADS:
        if arguments.only in load.name:
            cells = asyncio.run(measure(arguments.leat.resolve(), load, arguments.seconds))
            print("|", " | ".join(cells), "|", flush=True)


if __name__ == "__main__":
    main()
