"""The load of a long stream: fills it, builds its index, and reads by tag."""

import asyncio
import json
import random
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Awaitable

from benches.harness.loads import Figures, Latencies
from benches.harness.protobuf import field
from benches.harness.servers import FAILURES, NO_SWEEPS, Deployment, LoadError
from benches.harness.tagged import DATA_BYTES, EVENTS_OF_TAG, STREAM, TYPE, read_tag

LIKE_A_FUNCTION = ("--journal=off", NO_SWEEPS)
BATCH_EVENTS = 1000
BATCH_MARK = b"#" * 8
SCATTERED_TAGS = 11
BUILD_SECONDS_WITH_LATENCY = 20
# As in src/storage/header_fields/event_index.rs.
SPAN_MIN, WHOLE_LEVEL, LEVEL_MAX = 256, 3, 7


def order_tag(batch: bytes, number: int) -> bytes:
    return b"order:%s-%03d" % (batch, number)


def scattered_tag(number: int) -> str:
    """A tag that is as long as that of an order."""
    return f"other:{number:012}"


def batch_template() -> tuple[bytes, int]:
    """An append of S2 with `BATCH_MARK` for its number, and the bytes of its headers and bodies."""
    records, size = [], 0
    for number in range(BATCH_EVENTS):
        tag = order_tag(BATCH_MARK, number % (BATCH_EVENTS // EVENTS_OF_TAG))
        headers = {b"type": TYPE.encode(), b"tag": tag, b"id": BATCH_MARK + random.randbytes(12).hex().encode()}
        body = json.dumps(random.randbytes(DATA_BYTES // 2 - 1).hex()).encode()
        encoded = b"".join(field(2, field(1, name) + field(2, value)) for name, value in headers.items())
        records.append(field(1, encoded + field(3, body)))
        size += len(body) + sum(len(name) + len(value) for name, value in headers.items())
    return b"".join(records), size


async def fill(deployment: Deployment, batches: int, tags: int = SCATTERED_TAGS) -> Figures:
    """Appends records without an index.

    The events of each scattered tag lie in random batches of the older nine tenths.
    """
    server, start = await deployment.start(*LIKE_A_FUNCTION), time.monotonic()
    await deployment.set_latency(0)
    template, size = batch_template()
    scattered: defaultdict[int, list[int]] = defaultdict(list)
    for tag in range(tags):
        for batch in random.sample(range(batches * 9 // 10), EVENTS_OF_TAG):
            scattered[batch].append(tag)
    waiting = iter(range(batches))

    async def client() -> None:
        for batch in waiting:
            mark = b"%08x" % batch
            body = template.replace(BATCH_MARK, mark)
            for tag in scattered[batch]:
                body = body.replace(order_tag(mark, tag), scattered_tag(tag).encode(), 1)
            await server.request(f"{STREAM}/records", body, media="application/protobuf")

    await asyncio.gather(*(client() for _ in range(24)))
    await server.kill()
    return {
        "events": batches * BATCH_EVENTS,
        "events, MiB": batches * size / 2**20,
        "filling, s": time.monotonic() - start,
    }


async def build_index(deployment: Deployment) -> Figures:
    """Repeats the request until the index is complete. To save time, S3 has its latencies only at first."""
    server, steps = await deployment.add_server("--memory-mib=256", *LIKE_A_FUNCTION), Latencies()
    await deployment.dollars()
    while True:
        await deployment.set_latency(1 if sum(steps) < BUILD_SECONDS_WITH_LATENCY * 1000 else 0)
        status = json.loads(await steps.measure(server.request(f"{STREAM}/index", b"", "PUT")))
        if status.get("is_complete"):
            break
        if len(steps) % 10 == 0:
            print(
                f"indexed {status['indexed_to']:,} of {status['tail']:,}, peak {server.peak_mib():.0f} MiB",
                file=sys.stderr,
            )
    figures = {
        "building, requests": len(steps),
        "building, longest request, s": max(steps) / 1000,
        f"building, s (latencies for {BUILD_SECONDS_WITH_LATENCY} s)": sum(steps) / 1000,
        "building, CPU s": server.cpu_seconds(),
        "building, peak MiB": server.peak_mib(),
        "building, $": await deployment.dollars(),
    }
    await server.kill()
    return figures


async def index_size(deployment: Deployment, events_mib: float) -> Figures:
    """The sweeper later removes the segments that a complete larger span covers."""
    shards: defaultdict[tuple[int, int], list[int]] = defaultdict(list)
    for key, size in json.loads(await deployment.s3.request("/__sizes/bench")).items():
        if "/events/" in key:
            start, level, _ = key.rpartition("/")[2].split("-")
            shards[int(start, 16), int(level)].append(size)
    if not shards:
        raise LoadError("the store has no segments")
    complete = {
        (start, level) for (start, level), sizes in shards.items() if len(sizes) == 4 ** max(0, level - WHOLE_LEVEL)
    }

    def is_covered(start: int, level: int) -> bool:
        return any(
            (start - start % (SPAN_MIN * 4**above), above) in complete for above in range(level + 1, LEVEL_MAX + 1)
        )

    kept_mib = sum(sum(sizes) for span, sizes in shards.items() if not is_covered(*span)) / 2**20
    total_mib = sum(map(sum, shards.values())) / 2**20
    return {
        "index, MiB": kept_mib,
        "index, % of the events": 100 * kept_mib / events_mib,
        "index with merged segments, % of the events": 100 * total_mib / events_mib,
    }


async def read_scattered(deployment: Deployment) -> Figures:
    """Each tag is the first request to a new process."""
    reads, bills = Latencies(), []
    await deployment.set_latency(1)
    for tag in map(scattered_tag, range(SCATTERED_TAGS)):
        server = await deployment.add_server(*LIKE_A_FUNCTION)
        await deployment.dollars()
        found, _ = await reads.measure(read_tag(server, tag))
        bills.append(json.loads(await deployment.s3.request("/__bill")))
        await server.kill()
        if found != EVENTS_OF_TAG:
            raise LoadError(f"{tag} has {found} events instead of {EVENTS_OF_TAG}")
    gets = [bill["requests"].get("GET", 0) for bill in bills]
    return {
        "five old events, median GETs": statistics.median(gets),
        "five old events, most GETs": max(gets),
        "five old events, most other requests": max(
            sum(bill["requests"].values()) - own for bill, own in zip(bills, gets, strict=True)
        ),
        "five old events, median MiB": statistics.median(bill["read_bytes"] for bill in bills) / 2**20,
        "five old events, p50 ms": statistics.median(reads),
    }


async def read_absent(deployment: Deployment) -> Figures:
    """Reads another tag each time, one after the other, so that no two reads share a GET."""
    await deployment.set_latency(0)
    server, figures = await deployment.add_server(*LIKE_A_FUNCTION), {}
    for numbers in (range(20), range(20, 200), range(200, 1000), range(1000, 1500)):
        await deployment.dollars()
        for number in numbers:
            if (await read_tag(server, f"absent:{number}"))[0]:
                raise LoadError(f"absent:{number} has events")
        figures[f"absent tag, mean GETs of reads {numbers.start + 1} to {numbers.stop}"] = (
            await deployment.requests() / len(numbers)
        )
    return figures


async def history(deployment: Deployment, events: int) -> Figures:
    """Each step also prints its figures at once, because a later one may fail."""
    figures: Figures = {}

    async def run(step: Awaitable[Figures]) -> None:
        found = await step
        figures.update(found)
        print("; ".join(f"{name}: {value:,.2f}" for name, value in found.items()), file=sys.stderr)

    await run(fill(deployment, events // BATCH_EVENTS))
    await run(build_index(deployment))
    failures = []
    for step in (index_size(deployment, figures["events, MiB"]), read_scattered(deployment), read_absent(deployment)):
        try:
            await run(step)
        except FAILURES as error:
            failures.append(error)
    if failures:
        raise LoadError(failures)
    return figures
