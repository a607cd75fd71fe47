"""Appends events with a tag to one stream of Leat, and reads them."""

import json
import random
from dataclasses import dataclass
from typing import Any

from benches.harness.servers import Server

STREAM = "/v1/streams/shop"
TYPE = "changed"
DATA_BYTES = 300
EVENTS_OF_TAG = 5


def new_event(tag: str) -> dict[str, Any]:
    return {"type": TYPE, "tags": [tag], "id": random.randbytes(16).hex(), "data": "x" * DATA_BYTES}


async def append_event(server: Server, tag: str, after: int | None = None) -> int:
    """Appends an event on condition that none after this position has its tag, and returns its position."""
    condition = {"fail_if_events_match": [{"tags": [tag]}], "after": after}
    answer = await server.request(f"{STREAM}/events", {"events": [new_event(tag)], "condition": condition})
    return int(json.loads(answer)["last"])


async def read_tag(server: Server, tag: str, parameters: str = "") -> tuple[int, int | None]:
    """Reads all pages. Returns the number of events with a tag, and the position up to which the read has looked."""
    count, after = 0, ""
    while True:
        page = json.loads(await server.request(f"{STREAM}/events?tag={tag}{parameters}{after}"))
        count += len(page["events"])
        if not page["has_more"]:
            return count, page["head"]
        after = f"&after={page['next']}"


@dataclass
class OneStream:
    """The layout in which each order is a tag."""

    read_parameters: str = ""

    async def read(self, server: Server, order: int) -> tuple[int, int | None]:
        return await read_tag(server, f"order:{order}", self.read_parameters)

    async def append(self, server: Server, order: int, head: int | None) -> None:
        await append_event(server, f"order:{order}", head)
