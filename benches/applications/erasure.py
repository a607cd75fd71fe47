"""The load of an erasure: 100 scattered events of a long stream with an index."""

import json
import time

from benches.harness.history import BATCH_EVENTS, LIKE_A_FUNCTION, build_index, fill, scattered_tag
from benches.harness.loads import Figures, Latencies
from benches.harness.servers import Deployment, LoadError
from benches.harness.tagged import EVENTS_OF_TAG, STREAM

ERASED_EVENTS = 100


async def chunk_sizes(deployment: Deployment) -> dict[str, int]:
    return {
        key: size for key, size in json.loads(await deployment.s3.request("/__sizes/bench")).items() if "/inf/" in key
    }


async def chunks_with_scattered_events(deployment: Deployment, keys: list[str]) -> set[str]:
    mark = scattered_tag(0)[:-2].encode()
    return {key for key in keys if mark in await deployment.s3.request(f"/bench/{key}")}


async def erasure(deployment: Deployment, events: int) -> Figures:
    """Fails unless exactly the chunks with these events are replaced."""
    tags = ERASED_EVENTS // EVENTS_OF_TAG
    await fill(deployment, events // BATCH_EVENTS, tags)
    await build_index(deployment)
    await deployment.set_latency(0)
    before = await chunk_sizes(deployment)
    expected = await chunks_with_scattered_events(deployment, list(before))
    server = await deployment.add_server("--memory-mib=256", *LIKE_A_FUNCTION)
    await deployment.set_latency(1)
    await deployment.dollars()
    request = {"query": [{"tags": [scattered_tag(tag)]} for tag in range(tags)]}
    requests = Latencies()
    start = time.monotonic()
    while not (erased := json.loads(await requests.measure(server.request(f"{STREAM}/erase", request))))["is_complete"]:
        pass
    seconds, dollars = time.monotonic() - start, await deployment.dollars()
    replaced = before.keys() - (await chunk_sizes(deployment)).keys()
    if erased["records"] != ERASED_EVENTS or replaced != expected:
        raise LoadError(f"{erased} has replaced {len(replaced)} chunks, and {len(expected)} had the events")
    return {
        "erasing, s": seconds,
        "requests": len(requests),
        "longest request, s": max(requests) / 1000,
        "chunks": len(before),
        "rewritten chunks": len(replaced),
        "rewritten MiB": sum(before[key] for key in replaced) / 2**20,
        "peak MiB": server.peak_mib(),
        "$ per thousand erasures": dollars * 1000,
    }
