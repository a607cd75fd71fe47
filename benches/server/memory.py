"""Measures the peak memory of a server that moves many times its --memory-mib, and fails if that is far above the
limit.
"""

import argparse
import asyncio
import gzip
import http.client
import itertools
import json
import statistics
import string
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benches.harness.protobuf import field
from benches.harness.servers import HEADERS, TOKEN, Deployment, LoadError, Product, Store
from benches.server import wide_records
from benches.server.everything import everything

PATH = "/v1/streams/bulk/records"
EVENTS = "/v1/streams/bulk/events"
RECORD, RECORDS = b"y" * 8_000, 125
BATCH = json.dumps({"records": [{"body": RECORD.decode()}] * RECORDS}).encode()
CLIENTS = 8
BATCHES_A_SECOND = 100
# What the program, its reserves and the allocator should need at most beyond the limit.
OVERHEAD_MIB = 80


def request(port: int, query: str, headers: dict[str, str], body: bytes | None = None, path: str = PATH) -> int:
    """Sends a POST if there is a body, and returns the size of the response."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=100)
    connection.request("POST" if body else "GET", path + query, body, HEADERS | headers)
    with connection.getresponse() as response:
        if response.status != 200:
            raise LoadError(f"{query}: {response.status} {response.read()!r}")
        return sum(map(len, iter(lambda: response.read(2**20), b"")))


def read_session(port: int, batches: int, headers: dict[str, str]) -> None:
    if request(port, f"?seq_num=0&count={batches * RECORDS}&wait=60", headers) < batches * RECORDS * len(RECORD):
        raise LoadError("a read session has ended early")


def plain(port: int, batches: int) -> str:
    """Appends, then reads the stream as server-sent events."""
    with ThreadPoolExecutor(CLIENTS) as clients:
        list(clients.map(lambda _: request(port, "", {}, BATCH), range(batches)))
    read_session(port, batches, {"accept": "text/event-stream"})
    return ""


def compressed(port: int, batches: int) -> str:
    """Appends compressed requests, then reads the batches as compressed responses."""
    body, starts = gzip.compress(BATCH), range(0, batches * RECORDS, RECORDS)
    with ThreadPoolExecutor(CLIENTS) as clients:
        list(clients.map(lambda _: request(port, "", {"content-encoding": "gzip"}, body), starts))
        list(clients.map(lambda start: request(port, f"?seq_num={start}", {"accept-encoding": "zstd"}), starts))
    return ""


def followed(port: int, batches: int) -> str:
    """Appends at a fixed rate beside a follower, then reads from the start. `s2 bench` does that with sessions."""
    body, frames, start = field(1, field(3, RECORD)) * RECORDS, {"content-type": "s2s/proto"}, time.monotonic()

    def append(number: int) -> float:
        time.sleep(max(0, start + number / BATCHES_A_SECOND - time.monotonic()))
        sent = time.monotonic()
        request(port, "", {"content-type": "application/protobuf"}, body)
        return time.monotonic() - sent

    append(0)
    with ThreadPoolExecutor(1 + CLIENTS) as clients:
        follower = clients.submit(read_session, port, batches, frames)
        waits = list(clients.map(append, range(1, batches)))
        follower.result()
    read_session(port, batches, frames)
    return f"acknowledgement in {statistics.median(waits) * 1_000:.1f} ms"


def metadata(port: int, batches: int) -> str:
    """Appends and reads events with 130,000 names in their metadata, which need far more memory than their bytes."""
    names = itertools.islice(itertools.product(string.ascii_letters, repeat=4), 130_000)
    event = {"type": "wide", "tags": ["wide"], "metadata": {"".join(name): "" for name in names}}
    body, count = json.dumps({"events": [event]}, separators=(",", ":")).encode(), max(1, batches // 20)
    with ThreadPoolExecutor(CLIENTS) as clients:
        list(clients.map(lambda _: request(port, "", {}, body, EVENTS), range(count)))
        list(clients.map(lambda at: request(port, f"?tag=wide&before={at + 1}", {}, path=EVENTS), range(count)))
    return ""


def tags(port: int, batches: int) -> str:
    """Appends events with 100 tags that no other event has, until their segments are merged into shards."""
    for batch in range(batches // 4):
        numbers = range(batch * 512, (batch + 1) * 512)
        events = [{"type": "t", "tags": [f"{n * 100 + tag:x}" for tag in range(100)]} for n in numbers]
        request(port, "", {}, json.dumps({"events": events}).encode(), EVENTS)
    while True:
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=100)
        connection.request("PUT", "/v1/streams/bulk/index", headers=HEADERS)
        with connection.getresponse() as response:
            if response.status == 200:
                return ""
            if response.status != 202:
                raise LoadError(f"index: {response.status} {response.read()!r}")


LOADS: dict[str, Callable[[int, int], str]] = {
    "plain": plain,
    "compressed": compressed,
    "followed": followed,
    "metadata": metadata,
    "headers": wide_records.plain,
    "headers-encrypted": wide_records.encrypted,
    "headers-in-feed": wide_records.in_feed,
    "headers-as-events": wide_records.as_events,
    "headers-delivered": wide_records.delivered,
    "tags": tags,
    "everything": everything,
}


async def measure(arguments: argparse.Namespace, store: Store, load: str) -> bool:
    """Prints a row of the table, and returns whether the server has stayed near its limit."""
    with Deployment(Product("Leat", arguments.leat.resolve(), is_leat=True), store) as deployment:
        if load in ("everything", "headers-delivered"):
            deployment.environment |= {"LEAT_ROOT_TOKEN": TOKEN, "LEAT_WEBHOOK_HOSTS": "127.0.0.1"}
        server = await deployment.start(f"--memory-mib={arguments.memory_mib}")
        idle = server.peak_mib()
        note = await asyncio.to_thread(LOADS[load], server.port, arguments.megabytes)
        peak = server.peak_mib()
        print(f"| `{load}` | {store} | {idle:.0f} | {peak:.0f} | {server.cpu_seconds():.1f} | {note} |", flush=True)
        return bool(peak <= arguments.memory_mib + OVERHEAD_MIB)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("leat", type=Path, help="the program")
    parser.add_argument("--memory-mib", type=int, default=64)
    parser.add_argument("--megabytes", type=int, default=600, help="size of the stream")
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=list(LOADS))
    parser.add_argument("--stores", nargs="+", choices=["folder", "S3"], default=["folder"])
    arguments = parser.parse_args()
    print("| Load | Store | Idle MiB | Peak MiB | CPU s | Note |\n|---|---|--:|--:|--:|---|")
    results = [asyncio.run(measure(arguments, store, load)) for store in arguments.stores for load in arguments.loads]
    if not all(results):
        sys.exit(f"the server has needed more than its limit and {OVERHEAD_MIB} MiB")


if __name__ == "__main__":
    main()
