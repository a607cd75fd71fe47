"""Counts the requests of functions with little traffic. S3, Lambda, SQS and Secrets Manager are simulated.

The pauses are real, because a function sends further requests after one. All loads run at the same time, and take about
35 minutes. The stream is new, so the counts lack the PUTs of its index and its chunks.
"""

import argparse
import asyncio
import json
import subprocess
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benches.harness.cloud import TOKEN, Cloud
from benches.harness.s3 import Request, Response
from benches.harness.servers import BASIN, HEADERS, LoadError
from benches.harness.table import positive, program
from benches.harness.tagged import EVENTS_OF_TAG, STREAM, new_event

COLUMNS = ["PUT", "LIST", "GET", "SQS", "secret", "invocations"]
# The types of the first two events of each order, which subscriptions deliver.
DELIVERED_TYPES = ["ordered", "paid"]
DEADLINE_MINUTES = 15
# Those of examples/shop. Its reminders are rare, so this stream has none.
SUBSCRIPTIONS: dict[str, dict[str, object]] = {
    "mails": {"query": [{"types": ["paid"]}]},
    "deadlines": {"query": [{"types": ["ordered"]}], "delay_ms": DEADLINE_MINUTES * 60_000},
    "reminders": {"query": [{"types": ["reminder"]}], "when": "due"},
}
PAGE_INTERVAL_SECONDS = 5
# Time for the deliveries of a step. With deadlines, the queue is never empty.
DELIVERY_SECONDS = 10
# Steps that create the streams of the shop and of the usage metrics, and are not counted.
FIRST_STEPS = 2
# A function writes its usage metrics when a minute has passed.
USAGE_SECONDS = 65


class Stack(Cloud):
    """As in the template, there is a function that sweeps, and the others get their token from a secret."""

    def __init__(self, cleanup: ExitStack) -> None:
        super().__init__(cleanup)
        self.idle["sweep"] = asyncio.LifoQueue()

    def spawn(self, leat: Path, variables: dict[str, str]) -> subprocess.Popen[bytes]:
        del variables["LEAT_ROOT_TOKEN"]
        if variables["LEAT_ROLE"] != "sweep":
            variables["LEAT_ROOT_TOKEN_SECRET"] = "token"
        return super().spawn(leat, variables)

    async def respond(self, request: Request) -> Response:
        if not request.headers.get("x-amz-target", "").endswith("GetSecretValue"):
            return await super().respond(request)
        self.requests["secret"] += 1
        return Response(body=json.dumps({"SecretString": TOKEN}).encode())


async def call(cloud: Cloud, method: str, target: str, body: object = None) -> Any:
    path, _, query = target.partition("?")
    context = {
        "domainName": "bench.lambda-url.us-east-1.on.aws",
        "timeEpoch": 0,
        "http": {"method": method, "path": path},
    }
    headers = HEADERS | {"authorization": f"Bearer {TOKEN}"}
    event = {"version": "2.0", "rawPath": path, "rawQueryString": query, "headers": headers, "requestContext": context}
    answer = await cloud.invoke("lambda", event | {"body": "" if body is None else json.dumps(body)})
    if answer["statusCode"] >= 300:
        raise LoadError(f"{method} {target}: {answer['body']}")
    return json.loads(answer["body"])


async def append(cloud: Cloud, number: int) -> None:
    await call(cloud, "POST", f"{STREAM}/events", {"events": [new_event(f"order:{number}")]})


async def command(cloud: Cloud, number: int) -> None:
    """Adds the next event to an order. All commands but the first read the order, and the second one pays it."""
    order, step = divmod(number, EVENTS_OF_TAG)
    tag = f"order:{order}"
    head = None
    if step > 0:
        page = await call(cloud, "GET", f"{STREAM}/events?tag={tag}")
        head = page["head"]
    # `Cloud` takes the body of a delivered event for the time at which it was sent.
    event = new_event(tag)
    if step < len(DELIVERED_TYPES):
        event |= {"type": DELIVERED_TYPES[step], "data": time.monotonic()}
    condition = {"fail_if_events_match": [{"tags": [tag]}], "after": head}
    await call(cloud, "POST", f"{STREAM}/events", {"events": [event], "condition": condition})


async def keep_page_open(cloud: Cloud) -> None:
    """Sends the requests of `watch` with an interval."""
    cursor = ""
    while True:
        page = await call(cloud, "GET", f"{STREAM}/events?tag=order:0{cursor}")
        cursor = f"&after={page['head']}&history={page['history']}&since={page['mark']}"
        await asyncio.sleep(PAGE_INTERVAL_SECONDS)


async def sweep(cloud: Cloud, _: int) -> None:
    await cloud.invoke("sweep", {})


@dataclass(frozen=True)
class Load:
    name: str
    step: Callable[[Cloud, int], Awaitable[None]]
    pause_seconds: int
    # The counts are the mean for this many steps.
    unit_steps: int = 1
    subscriptions: tuple[str, ...] = ()
    # Events that the subscriptions must deliver for these steps.
    unit_deliveries: int = 0
    has_page: bool = False


LOADS = [
    Load("an append every five minutes", append, 300),
    Load("an order, with a command every minute", command, 60, EVENTS_OF_TAG),
    Load("the same with a reaction", command, 60, EVENTS_OF_TAG, ("mails",), unit_deliveries=1),
    Load("the same with a deadline", command, 60, EVENTS_OF_TAG, tuple(SUBSCRIPTIONS), unit_deliveries=2),
    Load("the same with a page", command, 60, EVENTS_OF_TAG, tuple(SUBSCRIPTIONS), unit_deliveries=2, has_page=True),
    Load("a sweep of a store with a subscription", sweep, 300, subscriptions=("mails",)),
]


async def run_steps(cloud: Cloud, load: Load, numbers: range, pause_seconds: int) -> None:
    for number in numbers:
        await asyncio.sleep(pause_seconds - DELIVERY_SECONDS)
        await load.step(cloud, number)
        await asyncio.sleep(DELIVERY_SECONDS)


async def measure(leat: Path, load: Load, units: int) -> list[str]:
    with ExitStack() as cleanup:
        cloud = Stack(cleanup)
        await cloud.start(leat)
        await call(cloud, "PUT", f"/v1/basins/{BASIN}", {})
        await call(cloud, "PUT", STREAM, {"retention_policy": {"infinite": {}}})
        for name in load.subscriptions:
            subscription = {"stream": STREAM.rpartition("/")[2], "queue": "receiver", **SUBSCRIPTIONS[name]}
            await call(cloud, "PUT", f"/v1/basins/{BASIN}/subscriptions/{name}", subscription)
        # The count begins when deadlines pass as often as they are set.
        first_steps = FIRST_STEPS + (DEADLINE_MINUTES if "deadlines" in load.subscriptions else 0)
        await run_steps(cloud, load, range(first_steps), USAGE_SECONDS)
        cloud.requests, cloud.delays = Counter(), {}
        async with asyncio.TaskGroup() as group:
            page = group.create_task(keep_page_open(cloud)) if load.has_page else None
            await run_steps(cloud, load, range(first_steps, first_steps + units * load.unit_steps), load.pause_seconds)
            if page:
                page.cancel()
        for message in cloud.messages:
            if not message.cancel():
                message.result()
    if len(cloud.delays) != units * load.unit_deliveries:
        raise LoadError(f"{len(cloud.delays)} of {units * load.unit_deliveries} events have arrived")
    return [load.name, *(f"{cloud.requests[name] / units:.1f}" for name in COLUMNS)]


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--leat", type=program, required=True)
    parser.add_argument(
        "--count", type=positive, default=3, help="appends, orders and sweeps that are counted; each takes five minutes"
    )
    arguments = parser.parse_args()
    rows = await asyncio.gather(*(measure(arguments.leat, load, arguments.count) for load in LOADS))
    print("|", " | ".join(["Load", *COLUMNS]), "|\n" + "|---" * (1 + len(COLUMNS)) + "|")
    for row in rows:
        print("|", " | ".join(row), "|")


if __name__ == "__main__":
    asyncio.run(main())
