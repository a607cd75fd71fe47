"""Compares the size and the start of several builds of Leat as a function.

The store answers at once, so a start is the time from a new process to the response to its first append. Lambda also
has to download the package, which this leaves out.
"""

import argparse
import asyncio
import statistics
import time
import zlib
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from benches.harness.cloud import FUNCTION_VARIABLES, Cloud
from benches.harness.servers import BASIN, aws_variables

TIMEOUT_SECONDS = 30


async def cold_call(cloud: Cloud, store_url: str, leat: Path, request: tuple[str, str, object]) -> float:
    """Starts a function for one request. Returns the milliseconds until its response."""
    runtime = await cloud.listen(partial(cloud.runtime, "lambda", asyncio.Queue(), {}))
    variables = aws_variables(store_url) | FUNCTION_VARIABLES | {"AWS_LAMBDA_RUNTIME_API": runtime}
    async with asyncio.timeout(TIMEOUT_SECONDS):
        began = time.monotonic()
        process = cloud.spawn(leat, variables)
        await cloud.call(*request)
        seconds = time.monotonic() - began
        # The function asks for its next invocation, which must go to a new process instead.
        await cloud.idle["lambda"].get()
    process.kill()
    process.wait()
    return seconds * 1000


async def measure(builds: list[Path], rounds: int) -> dict[Path, list[float]]:
    starts: dict[Path, list[float]] = {build: [] for build in builds}
    with ExitStack() as cleanup:
        cloud = Cloud(cleanup)
        cloud.latency_factor = 0
        store_url = f"http://{await cloud.listen(cloud.connection)}"
        for path in (f"/v1/basins/{BASIN}", "/v1/streams/log"):
            await cold_call(cloud, store_url, builds[0], ("PUT", path, {}))
        append = ("POST", "/v1/streams/log/records", {"records": [{"body": "hello"}]})
        for build in builds * rounds:
            starts[build].append(await cold_call(cloud, store_url, build, append))
    return starts


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("builds", type=Path, nargs="+", help="binaries of Leat")
    parser.add_argument("--rounds", type=int, default=30, help="starts of each build; the table has their medians")
    arguments = parser.parse_args()
    starts = asyncio.run(measure([build.resolve() for build in arguments.builds], arguments.rounds))
    print("| Build | MB | Compressed, MB | Start, ms |\n|---|--:|--:|--:|")
    for build, times in starts.items():
        binary = build.read_bytes()
        compressed = zlib.compress(binary)
        print(f"| {build} | {len(binary) / 1e6:.1f} | {len(compressed) / 1e6:.1f} | {statistics.median(times):.1f} |")


if __name__ == "__main__":
    main()
