"""Measures verification, backup and restore of many small streams on the simulated S3."""

import argparse
import asyncio
import json
import os
import random
import subprocess
import time
from pathlib import Path
from typing import Any

from benches.harness.servers import Deployment, LoadError, Product, Server

CLIENTS = 250
STORE, BACKUP = "--store=s3://bench/data", "s3://bench/backup"


async def append_events(server: Server, numbers: range, events: int) -> None:
    """Appends events of 300 random hexadecimal digits to these streams, and stops the server."""

    async def client(first: int) -> None:
        for number in numbers[first::CLIENTS]:
            records = [{"body": random.randbytes(150).hex()} for _ in range(events)]
            await server.request(f"/v1/streams/order-{number}/records", {"records": records})

    await asyncio.gather(*map(client, range(CLIENTS)))
    server.process.terminate()
    server.process.wait()


def run_command(deployment: Deployment, arguments: tuple[str, ...]) -> tuple[dict[str, Any], float]:
    """Returns the report of a command, and its peak memory in MiB."""
    command = [str(deployment.product.binary), *arguments, "--format=json"]
    with subprocess.Popen(
        command, env=deployment.environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    ) as process:
        output = process.stdout.read() if process.stdout else b""
        _, status, usage = os.wait4(process.pid, 0)
    if status != 0:
        raise LoadError(f"{arguments[0]}: {output.decode()}")
    return json.loads(output.splitlines()[-1]), usage.ru_maxrss / 1024


async def measure(deployment: Deployment, streams: int, name: str, *arguments: str) -> None:
    """Runs a command, and prints a row of the table."""
    await deployment.dollars()
    start = time.monotonic()
    report, peak_mib = await asyncio.to_thread(run_command, deployment, arguments)
    rate = streams / (time.monotonic() - start)
    written = f"{report['written_bytes'] / 2**20:.2f}" if "written_bytes" in report else ""
    dollars = await deployment.dollars() / streams * 1e6
    print(f"| {name} | {streams:,} | {rate:,.0f} | {peak_mib:.0f} | {written} | {dollars:.2f} |", flush=True)


async def run(binary: Path, streams: int, restores: bool) -> None:
    with Deployment(Product("Leat", binary, is_leat=True), "S3") as deployment:
        await append_events(await deployment.start(), range(streams), 5)
        await measure(deployment, streams, "`inspect --verify`", "inspect", "--verify", STORE)
        await measure(deployment, streams, "first `backup`", "backup", STORE, f"--to={BACKUP}")
        await append_events(await deployment.add_server(), range(0, streams, 100), 1)
        await measure(deployment, streams, "`backup` after 1 % changed", "backup", STORE, f"--to={BACKUP}")
        if restores:
            await measure(deployment, streams, "`restore`", "restore", f"{STORE}-2", f"--from={BACKUP}", "--yes")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("leat", type=Path, help="the program")
    parser.add_argument(
        "streams", type=int, nargs="*", default=[20_000, 200_000], help="sizes; the first is also restored"
    )
    arguments = parser.parse_args()
    print(
        "| Command | Streams | Streams/s | Peak MiB | MiB written | $ per million streams |\n|---|--:|--:|--:|--:|--:|"
    )
    for index, streams in enumerate(arguments.streams):
        asyncio.run(run(arguments.leat.resolve(), streams, restores=index == 0))


if __name__ == "__main__":
    main()
