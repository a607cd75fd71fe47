"""Measures a million timers that wait for up to two years, on a server and on functions. Needs Linux.

S3, Lambda and SQS are simulated by harness/cloud.py. The server calls a URL, and the functions send to a queue.
"""

import argparse
import asyncio
import copy
import json
import pickle
import random
import statistics
import subprocess
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from benches.harness.cloud import FUNCTION_VARIABLES, PRICES, SQS_SECONDS, SUBSCRIPTION, Cloud
from benches.harness.s3 import Bucket, Request, Response
from benches.harness.servers import BASIN, NO_SWEEPS, Deployment, LoadError, Product, Server, aws_variables

EVENTS = "/v1/streams/timers/events"
TWO_YEARS_MS = 730 * 86_400_000
CROWD = 5_000
PROBES = 300
HOURS_OF_A_MONTH = 730

Call = Callable[[str, str, object], Awaitable[object]]


@dataclass
class Data:
    bucket: Bucket
    # A past time that 5,000 further timers share. They are spread evenly over the stream.
    crowd_ms: int


def now_ms() -> int:
    return int(time.time() * 1000)


def peak_mib(process: subprocess.Popen[bytes]) -> float:
    return Server(process, 0, ExitStack()).peak_mib()


class Stack(Cloud):
    """Also has the receivers, which answer at once."""

    def __init__(self, cleanup: ExitStack, leat: Path) -> None:
        super().__init__(cleanup)
        self.leat = leat
        self.url = ""
        self.functions: list[subprocess.Popen[bytes]] = []
        # Seconds by which each timer was late, by type and position.
        self.late: dict[str, dict[int, float]] = {"probe": {}, "crowd": {}, "renewal": {}}
        # If set, messages for the delivery function are kept here, and do not invoke it.
        self.held: list[str] | None = None

    async def open(self, bucket: Bucket) -> None:
        self.buckets["bench"] = bucket
        self.url = f"http://{await self.listen(self.connection)}"

    async def start_server(self) -> Server:
        deployment = self.cleanup.enter_context(Deployment(Product("Leat", self.leat, is_leat=True), "S3"))
        deployment.environment |= aws_variables(self.url)
        return await deployment.add_server(NO_SWEEPS)

    async def start_function(self, role: str) -> None:
        """Starts an environment, which gets the next invocation."""
        while sum(idle.qsize() for idle in self.idle.values()) < len(self.functions):
            await asyncio.sleep(0.01)
        own = {
            "LEAT_STORE": "s3://bench/data",
            "LEAT_DELIVERY_QUEUE": f"{self.url}/0/delivery",
            "LEAT_SUBSCRIPTION_QUEUES": f"{self.url}/0/receiver",
        }
        variables = aws_variables(self.url) | FUNCTION_VARIABLES | own
        self.functions.append(await self.add_environment(self.leat, role, variables))

    def enqueue(self, body: str, delay: float) -> None:
        if self.held is None:
            super().enqueue(body, delay)
        else:
            self.requests["SQS"] += 3
            self.held.append(body)

    def receive(self, batch: bytes | str) -> None:
        for event in json.loads(batch)["events"]:
            self.late[event["type"]].setdefault(event["position"], time.time() - event["due_at"] / 1000)

    async def respond(self, request: Request) -> Response:
        if request.bucket == "receiver":
            self.receive(request.body)
            return Response()
        if not request.headers.get("x-amz-target", "").endswith("Batch"):
            return await super().respond(request)
        await asyncio.sleep(SQS_SECONDS)
        entries = json.loads(request.body)["Entries"]
        for entry in entries:
            self.receive(entry["MessageBody"])
        return Response(body=json.dumps({"Successful": [{"Id": entry["Id"]} for entry in entries]}).encode())

    async def wait_for(self, event_type: str, count: int) -> None:
        async with asyncio.timeout(300):
            while len(self.late[event_type]) < count:
                await asyncio.sleep(0.1)


async def fill(leat: Path, count: int) -> Data:
    data = Data(Bucket(), now_ms() // 1000 * 1000)
    chance = random.Random(1)
    total = count + CROWD
    crowd = {number * total // CROWD for number in range(CROWD)}

    def event(number: int) -> dict[str, object]:
        kind, after_ms = ("crowd", 0) if number in crowd else ("renewal", chance.randrange(TWO_YEARS_MS))
        content = {"plan": "monthly", "cents": 900}
        return {"type": kind, "tags": [f"customer:{number}"], "data": content, "due_at": data.crowd_ms + after_ms}

    with ExitStack() as cleanup:
        stack = Stack(cleanup, leat)
        stack.latency_factor = 0
        await stack.open(data.bucket)
        server = await stack.start_server()
        await server.request("/v1/basins", {"basin": BASIN, "config": {"create_stream_on_append": True}})
        for first in range(0, total, 1000):
            await server.request(EVENTS, {"events": [event(number) for number in range(total)[first : first + 1000]]})
        while not json.loads(await server.request("/v1/streams/timers/index", {}, "PUT"))["is_complete"]:
            pass
        server.process.terminate()
        await asyncio.to_thread(server.process.wait)
    return data


async def deliver(stack: Stack, call: Call, data: Data) -> None:
    """Lets further timers become due within a minute, and then sets the clock back to the crowded second."""
    chance = random.Random(2)
    for _ in range(PROBES // 10):
        probes = [{"type": "probe", "due_at": now_ms() + chance.randrange(10_000, 40_000)} for _ in range(10)]
        await call("POST", EVENTS, {"events": probes})
        await asyncio.sleep(1)
    await stack.wait_for("probe", PROBES)
    late = list(stack.late["probe"].values())
    if min(late) < 0:
        raise LoadError("a timer was early")
    print(f"  lateness: median {statistics.median(late):.2f} s, p99 {statistics.quantiles(late, n=100)[-1]:.2f} s")
    stack.requests.clear()
    began = time.monotonic()
    await call("PATCH", SUBSCRIPTION, {"clock": data.crowd_ms})
    await stack.wait_for("crowd", CROWD)
    print(f"  {CROWD} timers of one second: {time.monotonic() - began:.1f} s, {dict(stack.requests)}")


async def on_server(stack: Stack, data: Data) -> None:
    server = await stack.start_server()
    await server.request(SUBSCRIPTION, {"stream": "timers", "when": "due", "url": f"{stack.url}/receiver"}, "PUT")
    await deliver(stack, lambda method, path, body: server.request(path, body, method), data)
    print(f"  peak memory: {server.peak_mib():.0f} MiB; CPU: {server.cpu_seconds():.0f} s")


async def on_functions(stack: Stack, data: Data) -> None:
    for role in ["lambda", "deliver", "deliver"]:
        await stack.start_function(role)
    await stack.call("PUT", SUBSCRIPTION, {"stream": "timers", "when": "due", "queue": "receiver"})
    await deliver(stack, stack.call, data)
    print(f"  peak memory of a function: {max(map(peak_mib, stack.functions)):.0f} MiB")


async def waiting(stack: Stack, _data: Data) -> None:
    """Prices each kind of work in new environments."""
    held: list[str] = []
    stack.held = held

    async def dollars(name: str, per_hour: int, role: str, event: object) -> float:
        await stack.start_function(role)
        stack.requests.clear()
        await stack.invoke(role, event)
        price = sum(PRICES[kind] * count for kind, count in stack.requests.items()) / 1e6
        print(f"  {name}, {per_hour} an hour: {dict(stack.requests)}")
        return price * per_hour * HOURS_OF_A_MONTH

    await stack.start_function("lambda")
    await stack.call("PUT", SUBSCRIPTION, {"stream": "timers", "when": "due", "queue": "receiver"})
    message = {"Records": [{"body": held[0]}]}
    month = await dollars("search", 1, "deliver", message)
    month += await dollars("reminder, or message of a sweep", 10, "deliver", message)
    stack.idle["sweep"] = asyncio.LifoQueue()
    await stack.start_function("sweep")
    # The first one has work that the appends have left.
    await stack.invoke("sweep", {})
    month += await dollars("whole sweep", 6, "sweep", {})
    print(f"  a month: ${month:.2f}, with {len(stack.late['renewal'])} deliveries among these invocations")


LOADS = {"server": on_server, "functions": on_functions, "waiting": waiting}


async def run(leat: Path, name: str, data: Data) -> None:
    print(name, flush=True)
    with ExitStack() as cleanup:
        stack = Stack(cleanup, leat)
        await stack.open(copy.deepcopy(data.bucket))
        await LOADS[name](stack, data)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--leat", type=Path, required=True)
    parser.add_argument("--timers", type=int, default=1_000_000)
    parser.add_argument("--data", type=Path, help="file that keeps the filled bucket for later runs")
    parser.add_argument("--loads", nargs="*", choices=LOADS, default=list(LOADS))
    arguments = parser.parse_args()
    leat = arguments.leat.resolve()
    if arguments.data and arguments.data.exists():
        data = pickle.loads(arguments.data.read_bytes())
    else:
        data = asyncio.run(fill(leat, arguments.timers))
        if arguments.data:
            arguments.data.write_bytes(pickle.dumps(data))
    for name in arguments.loads:
        asyncio.run(run(leat, name, data))


if __name__ == "__main__":
    main()
