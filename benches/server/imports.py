"""Measures `leat import` on the simulated S3, from the start of the command to its end."""

import argparse
import asyncio
import json
import random
import subprocess
import time
from pathlib import Path

from benches.harness.servers import Deployment, LoadError, Product

LINES_PER_STREAM = 10


def write_events(path: Path, lines: int) -> None:
    """Writes events with an id and 200 random hexadecimal digits. Each line has another stream than the one before."""
    with path.open("w") as file:
        for number in range(lines):
            stream, data = f"order-{number % (lines // LINES_PER_STREAM)}", {"note": random.randbytes(100).hex()}
            event = {"stream": stream, "type": "changed", "id": random.randbytes(16).hex(), "data": data}
            print(json.dumps(event | {"timestamp": "2026-03-01 09:30:00+00"}), file=file)


async def measure(deployment: Deployment, name: str, lines: int, *arguments: str) -> None:
    """Imports a new file, and prints a row of the table."""
    path = deployment.folder / "events.jsonl"
    write_events(path, lines)
    command = [str(deployment.product.binary), "import", *arguments, f"--input={path}", "--store=s3://bench/data"]
    await deployment.dollars()
    start = time.monotonic()
    done = await asyncio.to_thread(subprocess.run, command, env=deployment.environment, capture_output=True, text=True)
    rate = lines / (time.monotonic() - start)
    if done.returncode != 0 or f"Imported {lines} records" not in done.stdout:
        raise LoadError(f"{name}: {done.stdout}{done.stderr}")
    print(f"| {name} | {lines:,} | {rate:,.0f} | {await deployment.dollars() / lines * 1e6:.3f} |", flush=True)


async def run(binary: Path, lines: int) -> None:
    with Deployment(Product("Leat", binary, is_leat=True), "S3") as deployment:
        await (await deployment.start()).kill()
        await measure(deployment, "one stream, with its index", lines, "one-stream", "events", "--stream-tag=stream:")
        await measure(deployment, "many streams, `--unordered`", 10_000, "unordered", "--unordered")
        await measure(deployment, "many streams, in order", 300, "in-order")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("leat", type=Path, help="the program")
    parser.add_argument("lines", type=int, nargs="?", default=500_000, help="number of lines for one stream")
    arguments = parser.parse_args()
    print("| Import into | Lines | Lines/s | $ per million lines |\n|---|--:|--:|--:|")
    asyncio.run(run(arguments.leat.resolve(), arguments.lines))


if __name__ == "__main__":
    main()
