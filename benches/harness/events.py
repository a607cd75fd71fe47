"""Checks and times the events that a reader of a feed or a receiver gets."""

import asyncio
import time
from collections import Counter

from benches.harness.loads import Latencies
from benches.harness.servers import BASIN, Deployment, LoadError, Server


class Events:
    """Fails unless every position and every record comes once, and in order."""

    def __init__(self) -> None:
        self.position = 0
        self.records: Counter[str] = Counter()
        # Times, by stream and sequence number.
        self.acknowledged: dict[tuple[str, int], float] = {}
        self.arrived: dict[tuple[str, int], float] = {}

    async def start(self, deployment: Deployment, *flags: str) -> Server:
        """Starts a server whose basin has a feed, and expects what is appended to it."""
        server = await deployment.start(*flags)
        await server.request(f"/v1/basins/{BASIN}/feed", {"history": False}, "PUT")
        server.acknowledged = self.acknowledged
        return server

    def add(self, position: int, kind: str, stream: str, seq_num: int) -> None:
        if position != self.position:
            raise LoadError(f"got position {position} instead of {self.position}")
        self.position += 1
        if kind == "record":
            if seq_num != self.records[stream]:
                raise LoadError(f"got record {seq_num} of {stream} instead of {self.records[stream]}")
            self.records[stream] += 1
            self.arrived[stream, seq_num] = time.monotonic()

    def is_complete(self) -> bool:
        return self.acknowledged.keys() <= self.arrived.keys()

    async def delays(self, count: int) -> Latencies:
        """Waits for all acknowledged records. Returns the times from acknowledgement to arrival of the last `count`."""
        while not self.is_complete():
            await asyncio.sleep(0.1)
        return Latencies((self.arrived[record] - at) * 1000 for record, at in list(self.acknowledged.items())[-count:])
