"""The load of a collector: counts the requests of appends with `skip_stored` to a long stream."""

import json
import statistics
from collections import defaultdict
from typing import Any

from benches.harness.history import BATCH_EVENTS, LIKE_A_FUNCTION, build_index, fill
from benches.harness.loads import Figures, Latencies
from benches.harness.servers import Deployment, LoadError, Server
from benches.harness.tagged import STREAM, new_event

COLD_PROCESSES = 3
# A batch of ten ids meets only some shards of the index, so a process needs several to get warm.
WARMING_BATCHES = {10: 20, 1000: 1}
WARM_BATCHES = {10: 21, 1000: 5}


class Collector:
    """Sends batches of one size, and keeps the figures of each kind of batch."""

    def __init__(self, deployment: Deployment, size: int) -> None:
        self.deployment = deployment
        self.size = size
        self.previous: list[dict[str, Any]] = []
        self.latencies: defaultdict[str, Latencies] = defaultdict(Latencies)
        self.requests: defaultdict[str, list[dict[str, int]]] = defaultdict(list)

    async def send(self, server: Server, kind: str, redelivered: int = 0) -> None:
        """Sends new events, and after them this number of those from the previous batch."""
        new = [new_event("meter:1") for _ in range(self.size - redelivered)]
        body = {"events": new + self.previous[:redelivered], "skip_stored": True}
        self.previous = new
        await self.deployment.dollars()
        answer = json.loads(await self.latencies[kind].measure(server.request(f"{STREAM}/events", body)))
        self.requests[kind].append(json.loads(await self.deployment.s3.request("/__bill"))["requests"])
        if len(answer["skipped"]) != redelivered:
            raise LoadError(f"{len(answer['skipped'])} events were skipped instead of {redelivered}")
        # The segments that this batch has completed must not count for the next one.
        await server.request(f"{STREAM}/index", b"", "PUT")

    def figures(self, kind: str) -> Figures:
        name = f"{self.size} ids, {kind}"
        gets = [requests.get("GET", 0) for requests in self.requests[kind]]
        others = [sum(requests.values()) - own for requests, own in zip(self.requests[kind], gets, strict=True)]
        return {
            f"{name}, median GETs": statistics.median(gets),
            f"{name}, most GETs": max(gets),
            f"{name}, median PUTs and LISTs": statistics.median(others),
            f"{name}, p50 ms": statistics.median(self.latencies[kind]),
        }


async def batches_of_size(deployment: Deployment, size: int) -> Figures:
    """A cold batch is the first request to a new process."""
    collector = Collector(deployment, size)
    for _ in range(COLD_PROCESSES):
        server = await deployment.add_server(*LIKE_A_FUNCTION)
        await collector.send(server, "cold")
        await server.kill()
    server = await deployment.add_server(*LIKE_A_FUNCTION)
    for _ in range(WARMING_BATCHES[size]):
        await collector.send(server, "warming")
    for _ in range(WARM_BATCHES[size]):
        await collector.send(server, "warm")
        await collector.send(server, "warm, half stored", size // 2)
    await server.kill()
    return collector.figures("cold") | collector.figures("warm") | collector.figures("warm, half stored")


async def batches(deployment: Deployment, events: int) -> Figures:
    figures = await fill(deployment, events // BATCH_EVENTS)
    await build_index(deployment)
    await deployment.set_latency(1)
    for size in WARM_BATCHES:
        figures |= await batches_of_size(deployment, size)
    return figures
