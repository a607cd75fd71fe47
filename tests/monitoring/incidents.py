"""The incidents: how each is caused, which alerts it raises, and what the log must say."""

import asyncio
import os
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from tests.monitoring.stacks import RECORDS, SUBSCRIPTION, Stack


@dataclass(frozen=True)
class Incident:
    cause: Callable[[Stack], Coroutine[None, None, None]]
    # The alerts that must fire, and a text that the summary of each must have.
    alerts: dict[str, str]
    # Texts that one line of the log must all have.
    logged: list[str]
    # Further alerts that may fire. No other one may.
    consequences: set[str] = field(default_factory=set)
    # The settings of each server.
    servers: list[dict[str, str]] = field(default_factory=lambda: [{}])
    # The settings of the function for the API, or None if the incident is only for servers.
    function: dict[str, str] | None = field(default_factory=dict)

    @property
    def name(self) -> str:
        return self.cause.__name__


async def keep_appending(stack: Stack) -> None:
    while True:
        await stack.append()
        await asyncio.sleep(2)


async def append_chunk(stack: Stack) -> None:
    await stack.expect("POST", RECORDS, {"records": [{"body": os.urandom(50_000).hex()}]})


async def healthy(stack: Stack) -> None:
    await stack.subscribe()
    await append_chunk(stack)
    await stack.expect("GET", f"{RECORDS}?seq_num=0")
    # The mistakes of clients are no incidents.
    await stack.send("GET", "/v1/streams/missing/records/tail")
    await stack.send("POST", RECORDS, {"records": [{}], "match_seq_num": 99})
    await keep_appending(stack)


async def another_server_sweeps(stack: Stack) -> None:
    await healthy(stack)


async def no_sweeper(stack: Stack) -> None:
    await healthy(stack)


async def writes_denied(stack: Stack) -> None:
    stack.denied_operation = "PUT"
    await keep_appending(stack)


async def deletes_denied(stack: Stack) -> None:
    await append_chunk(stack)
    stack.denied_operation = "DELETE"
    await stack.send("DELETE", "/v1/streams/orders")


async def hanging_store(stack: Stack) -> None:
    stack.delay_seconds = 3600
    while True:
        await stack.send("GET", f"{RECORDS}/tail")
        await asyncio.sleep(1)


async def wrong_clock(stack: Stack) -> None:
    stack.clock_offset_seconds = 90


async def lagging_subscription(stack: Stack) -> None:
    await stack.subscribe()
    stack.is_receiver_down = True
    await stack.append()


async def parked_event(stack: Stack) -> None:
    await stack.subscribe()
    await stack.expect("PATCH", SUBSCRIPTION, {"paused": True})
    await stack.append()
    await stack.expect("PATCH", SUBSCRIPTION, {"park": 0})
    await stack.expect("PATCH", SUBSCRIPTION, {"paused": False})


async def full_memory(stack: Stack) -> None:
    """Large uploads wait for a slow store, until the later ones have waited too long for memory."""

    async def upload(number: int) -> None:
        # All stores share this process, and would stall if it encoded all bodies at once.
        await asyncio.sleep(number / 2)
        # A server may close the connection of a body that it refuses.
        with suppress(ConnectionError, EOFError):
            await stack.send("PUT", f"/ds/uploads/{number}", "x" * 3_000_000)

    await stack.expect("PUT", "/ds/uploads")
    stack.delay_seconds = 1.5
    await asyncio.gather(*map(upload, range(UPLOADS)))
    stack.delay_seconds = 0


async def damaged_chunk(stack: Stack) -> None:
    await append_chunk(stack)
    for key, chunk in stack.buckets["bench"].objects.items():
        if key.startswith("data/"):
            chunk.content = bytes(len(chunk.content))
    await stack.send("GET", f"{RECORDS}?seq_num=0&count=1", accept="text/event-stream")


async def expired_token(stack: Stack) -> None:
    expires_at = datetime.now(UTC) + timedelta(seconds=15)
    token = await stack.issue("billing", "list-basins", expires_at=expires_at.isoformat())
    status = 200
    # Only one request fails, so the alert needs a counter that began at 0.
    while status == 200:
        await asyncio.sleep(2)
        status, _ = await stack.send("GET", "/v1/basins", authorization=f"Bearer {token}")


def failed_request(cause: str, *texts: str) -> list[str]:
    """The texts in the line of a failed request. The alarms of `infra/server.yaml` count its field `cause`."""
    return [f'"cause":"{cause}"', '"request_id":', *texts]


UPLOADS = 20
NO_SWEEPS = {"LEAT_SWEEP_INTERVAL_MS": "0"}
LITTLE_MEMORY = {"LEAT_MEMORY_MIB": "32"}
FAILED_SWEEPS = {"LeatSweepsFail", "LeatNoSweep"}

INCIDENTS = [
    Incident(healthy, {}, []),
    Incident(another_server_sweeps, {}, ["does not sweep"], servers=[{}, NO_SWEEPS], function=None),
    # A function that does not run logs nothing. The template raises its alarm for that absence.
    Incident(no_sweeper, {"LeatNoSweep": ""}, ["--sweep-interval-ms is 0"], servers=[NO_SWEEPS], function=None),
    Incident(
        writes_denied,
        {"LeatStoreRefuses": "replace", "LeatUnavailable": ""},
        failed_request("unavailable", "AccessDenied", "orders"),
        FAILED_SWEEPS,
    ),
    Incident(deletes_denied, {"LeatStoreRefuses": "delete"}, ["AccessDenied", "DeleteObject"], FAILED_SWEEPS),
    Incident(
        hanging_store,
        {"LeatStoreFails": "", "LeatUnavailable": ""},
        failed_request("unavailable", "does not answer", "orders"),
        FAILED_SWEEPS,
    ),
    Incident(wrong_clock, {"LeatSweepsFail": ""}, ["clocks", "differ"], FAILED_SWEEPS),
    Incident(lagging_subscription, {"LeatSubscriptionLags": "mails of bench-basin"}, ["mails", "503"]),
    Incident(parked_event, {"LeatEventsParked": "mails of bench-basin"}, ["mails", "has parked events"]),
    Incident(
        full_memory,
        {"LeatMemoryFull": ""},
        failed_request("memory", "--memory-mib"),
        servers=[LITTLE_MEMORY],
        function=LITTLE_MEMORY | {"AWS_LAMBDA_MAX_CONCURRENCY": str(UPLOADS)},
    ),
    Incident(damaged_chunk, {"LeatInternalErrors": ""}, failed_request("internal", "damaged", "data/", "orders")),
    Incident(expired_token, {"LeatExpiredTokenInUse": ""}, failed_request("token_expired", "expired", "billing")),
]
