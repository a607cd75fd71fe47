"""The incidents: how each is caused, which alerts it raises, and what the log must say."""

import asyncio
import os
import signal
import time
from collections.abc import Callable, Coroutine
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from benches.harness.cloud import TOKEN
from benches.harness.s3 import encode_head
from benches.harness.servers import HEADERS
from tests.monitoring.certificates import write_certificate
from tests.monitoring.stacks import FEED, FEED_TAIL, RECORD, RECORDS, SUBSCRIPTION, Host, Servers, Stack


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
    host: Host = field(default_factory=Host)
    # Alerts that must become pending or fire, and then end.
    passing: set[str] = field(default_factory=set)
    # Whether the drill waits for the end of `cause`.
    must_finish: bool = False

    @property
    def name(self) -> str:
        return self.cause.__name__


async def keep_appending(stack: Stack) -> None:
    while True:
        await stack.append()
        await asyncio.sleep(2)


async def append_chunk(stack: Stack) -> None:
    await stack.expect("POST", RECORDS, {"records": [{"body": os.urandom(50_000).hex()}]})


def damage_chunks(stack: Stack) -> None:
    for key, chunk in stack.buckets["bench"].objects.items():
        if key.startswith("data/"):
            chunk.content = bytes(len(chunk.content))


async def healthy(stack: Stack) -> None:
    await stack.subscribe()
    await append_chunk(stack)
    await stack.expect("GET", f"{RECORDS}?seq_num=0")
    # The mistakes of clients are no incidents.
    await stack.send("GET", "/v1/streams/missing/records/tail")
    await stack.send("POST", RECORDS, {"records": [{}], "match_seq_num": 99})
    await keep_appending(stack)


async def ordinary_work(stack: Stack, seconds: float) -> None:
    """Appends, trims what the subscription has delivered, and deletes streams that are no longer written."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        await stack.expect("PUT", "/v1/streams/chat", {})
        await stack.expect("POST", "/v1/streams/chat/records", {"records": [{"body": RECORD}]})
        await stack.expect("POST", RECORDS, {"records": [{"body": RECORD}]})
        await asyncio.sleep(3)
        await stack.trim((await stack.expect("GET", SUBSCRIPTION))["position"])
        await stack.expect("DELETE", "/v1/streams/chat")


async def healthy_day(stack: Stack) -> None:
    """Servers scale from one to five and back, and two deployments follow. Functions only get the ordinary work."""
    await stack.subscribe()
    for added, removed in [(4, 0), (0, 4), (1, 1), (1, 1)]:
        if isinstance(stack, Servers):
            for _ in range(added):
                await stack.add_server({})
            for _ in range(removed):
                assert await stack.stop_oldest() == 0
        await ordinary_work(stack, DISCOVERY_SECONDS)


async def another_server_sweeps(stack: Stack) -> None:
    await healthy(stack)


async def no_sweeper(stack: Stack) -> None:
    await healthy(stack)


async def read_only_server(stack: Stack) -> None:
    """It is the only server of its job. Clients read a feed that it cannot collect, and try to append."""
    assert isinstance(stack, Servers)
    await stack.expect("PUT", FEED, {"history": False, "retention_policy": {"infinite": {}}})
    await append_chunk(stack)
    stack.flags = ["--read-only"]
    await stack.restart_last()
    stack.denied_operation = "PUT"
    while True:
        await stack.expect("GET", f"{RECORDS}?seq_num=0")
        await stack.expect("GET", FEED_TAIL)
        await stack.append()
        await asyncio.sleep(2)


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
    damage_chunks(stack)
    await stack.send("GET", f"{RECORDS}?seq_num=0&count=1", accept="text/event-stream")


async def expired_token(stack: Stack) -> None:
    expires_at = datetime.now(UTC) + timedelta(seconds=15)
    token = await stack.issue("billing", "list-basins", expires_at=expires_at.isoformat())
    status = 200
    # Only one request fails, so the alert needs a counter that began at 0.
    while status == 200:
        await asyncio.sleep(2)
        status, _ = await stack.send("GET", "/v1/basins", authorization=f"Bearer {token}")


async def trimmed_backlog(stack: Stack) -> None:
    """One of two waiting events is lost, and the other one still lags."""
    await lagging_subscription(stack)
    await stack.append()
    await stack.trim(1)


async def expired_events(stack: Stack) -> None:
    await stack.expect("PATCH", "/v1/streams/orders", {"retention_policy": {"age": 5}})
    await stack.subscribe()
    await stack.expect("PATCH", SUBSCRIPTION, {"paused": True})
    await stack.append()


async def trimmed_excluded_events(stack: Stack) -> None:
    await stack.subscribe(query=[{"types": ["paid"]}])
    # Each round adds a record and a trim command.
    for tail in range(1, 60, 2):
        await stack.append()
        await stack.trim(tail)
        await asyncio.sleep(2)


async def deleted_streams(stack: Stack) -> None:
    """Sooner or later, a deletion falls between two requests of a sweep."""
    while True:
        await stack.subscribe()
        await stack.expect("DELETE", "/v1/streams/orders")
        await stack.expect("PUT", "/v1/streams/orders", {})


async def expired_certificate(stack: Stack) -> None:
    assert isinstance(stack, Servers)
    await asyncio.to_thread(write_certificate, stack.tls_folder, seconds_left=40)
    stack.process.send_signal(signal.SIGHUP)


async def crash_loop(stack: Stack) -> None:
    assert isinstance(stack, Servers)
    for _ in range(5):
        await stack.restart_last()
        await asyncio.sleep(9)


async def full_connections(stack: Stack) -> None:
    assert isinstance(stack, Servers)
    host, port = stack.addresses[-1].split(":")
    headers = HEADERS | {"host": host, "authorization": f"Bearer {TOKEN}", "accept": "text/event-stream"}
    with ExitStack() as followers:
        for _ in range(OPEN_FILES):
            _, writer = await asyncio.open_connection(host, int(port))
            followers.enter_context(closing(writer))
            writer.write(encode_head(f"GET {RECORDS}?seq_num=0 HTTP/1.1", headers))
            await asyncio.sleep(0.05)
        await asyncio.sleep(10)


async def slow_store(stack: Stack) -> None:
    await stack.expect("PUT", FEED, {"history": False, "retention_policy": {"infinite": {}}})
    stack.delay_seconds = 1.5
    while True:
        await stack.append()
        await stack.send("GET", FEED_TAIL)


async def damaged_stream_of_feed(stack: Stack) -> None:
    """Nobody reads the feed."""
    objects = stack.buckets["bench"].objects
    [key] = [key for key, stored in objects.items() if key.startswith("manifest/") and b"orders" in stored.content]
    await stack.expect("PUT", FEED, {"history": False, "retention_policy": {"infinite": {}}})
    await stack.append()
    objects[key].content = bytes(len(objects[key].content))
    # With its former ETag, a process that has cached the manifest would not load it again.
    objects[key].etag = '"damaged"'


async def short_outage_of_feed(stack: Stack) -> None:
    """The only reader leaves during the outage, and its server does not sweep."""
    await stack.expect("PUT", FEED, {"history": False, "retention_policy": {"infinite": {}}})
    stack.denied_operation = "LIST"
    await stack.send("GET", FEED_TAIL)
    await asyncio.sleep(12)
    stack.denied_operation = None


def failed_request(cause: str, *texts: str) -> list[str]:
    """The texts in the line of a failed request. The alarms of `infra/server.yaml` count its field `cause`."""
    return [f'"cause":"{cause}"', '"request_id":', *texts]


# In this time, Prometheus notices that a server has come or gone.
DISCOVERY_SECONDS = 22
UPLOADS = 20
OPEN_FILES = 128
NO_SWEEPS = {"LEAT_SWEEP_INTERVAL_MS": "0"}
LITTLE_MEMORY = {"LEAT_MEMORY_MIB": "32"}
FAILED_SWEEPS = {"LeatSweepsFail", "LeatNoSweep"}
# The templates for AWS derive a metric from this field.
LOST_EVENT = ["mails", '"lost_events":1']

INCIDENTS = [
    Incident(healthy, {}, []),
    Incident(healthy_day, {}, [], must_finish=True),
    Incident(another_server_sweeps, {}, ["does not sweep"], servers=[{}, NO_SWEEPS], function=None),
    # A function that does not run logs nothing. The template raises its alarm for that absence.
    Incident(no_sweeper, {"LeatNoSweep": ""}, ["--sweep-interval-ms is 0"], servers=[NO_SWEEPS], function=None),
    Incident(read_only_server, {}, [], function=None),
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
        FAILED_SWEEPS | {"LeatStoreSlow"},
    ),
    Incident(wrong_clock, {"LeatSweepsFail": ""}, ["clocks", "differ"], FAILED_SWEEPS),
    Incident(lagging_subscription, {"LeatSubscriptionLags": "mails of bench-basin"}, ["mails", "503"]),
    Incident(parked_event, {"LeatEventsParked": "mails of bench-basin"}, ["mails", "has parked events"]),
    Incident(
        full_memory,
        {"LeatMemoryFull": ""},
        failed_request("memory", "--memory-mib"),
        {"LeatStoreSlow"},
        servers=[LITTLE_MEMORY],
        function=LITTLE_MEMORY | {"AWS_LAMBDA_MAX_CONCURRENCY": str(UPLOADS)},
    ),
    Incident(damaged_chunk, {"LeatInternalErrors": ""}, failed_request("internal", "damaged", "data/", "orders")),
    Incident(expired_token, {"LeatExpiredTokenInUse": ""}, failed_request("token_expired", "expired", "billing")),
    Incident(
        trimmed_backlog,
        {"LeatSubscriptionLags": "mails of bench-basin", "LeatEventsLost": "mails of bench-basin"},
        LOST_EVENT,
    ),
    Incident(expired_events, {"LeatEventsLost": "mails of bench-basin"}, LOST_EVENT),
    Incident(trimmed_excluded_events, {}, []),
    Incident(deleted_streams, {}, []),
    Incident(
        expired_certificate,
        {"LeatCertificateExpires": "", "LeatCertificateInvalid": ""},
        ["TLS certificate", "renew it"],
        function=None,
        host=Host(has_certificate=True),
    ),
    # A killed process logs nothing.
    Incident(crash_loop, {"LeatRestarts": "127.0.0.1"}, [], function=None),
    Incident(
        full_connections,
        {"LeatConnectionsFull": ""},
        ["all connections are in use", "open files"],
        {"LeatDown"},
        function=None,
        host=Host(open_files_max=OPEN_FILES),
    ),
    # On functions, the status 503 raises the alarm.
    Incident(
        slow_store,
        {"LeatStoreSlow": "get", "LeatFeedBehind": ""},
        failed_request("busy", "still collecting"),
        FAILED_SWEEPS | {"LeatUnavailable"},
        function=None,
    ),
    Incident(
        damaged_stream_of_feed,
        {"LeatFeedObstacle": "feed of bench-basin cannot read the stream orders"},
        ["without damaged streams", "orders"],
        FAILED_SWEEPS,
    ),
    Incident(
        short_outage_of_feed,
        {},
        failed_request("unavailable", "AccessDenied"),
        FAILED_SWEEPS | {"LeatStoreRefuses"},
        servers=[{}, NO_SWEEPS],
        function=None,
        passing={"LeatFeedObstacle"},
    ),
]
