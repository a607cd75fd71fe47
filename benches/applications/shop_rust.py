"""Compares an order of examples/shop-rust with one of examples/shop, on warm and cold functions, and prints a table.

Both run their real handlers, with subscriptions but without the delivery function. Each order is for the same show and
another customer. Each request to the simulated AWS takes its median time. A cold order includes the start of all
processes. Needs a Node with `node:sqlite`, and the packages of examples/shop.
"""

import argparse
import asyncio
import itertools
import json
import statistics
import sys
import time
import uuid
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from benches.applications.shop import STREAM
from benches.applications.shop_history import History
from benches.applications.shop_memory import NODE_RUNTIME, SECRET_VARIABLES, Function, bundle_shop
from benches.harness.cloud import FUNCTION_VARIABLES, SQS_SECONDS, TOKEN
from benches.harness.gateway import Gateway, Traced, describe, rounds_table
from benches.harness.s3 import OPERATIONS, Request, Response
from benches.harness.servers import Deployment, LoadError, Product
from benches.harness.table import positive, program

BASIN = "ticket-shop"
STORE = "s3://bench/data"
SHOW = "show-0"
# A function wakes the delivery function at most about once a second. After this pause, each order must do so.
PAUSE_SECONDS = 1.5
COLUMNS = ["Invocations", "GET", "PUT", "Other to S3", "S3 in a row", "Messages", "Secrets", "ms"]


class Aws(Gateway):
    """S3, SQS and Secrets Manager. Requests take time only while they are traced, and messages are dropped."""

    def __init__(self, cleanup: ExitStack) -> None:
        super().__init__(cleanup)
        # The role of the one running function.
        self.role = ""

    async def respond(self, request: Request) -> Response:
        if "x-amz-target" in request.headers:
            return await self.respond_as_service(json.loads(request.body).get("SecretId"))
        trace = self.trace
        if trace is None:
            return self.execute(request)
        operation = request.operation()
        self.requests[operation if operation in COLUMNS else "Other to S3"] += 1
        number = 1 + max((ended.round for ended in trace), default=0)
        await asyncio.sleep(OPERATIONS[operation].median_ms / 1_000)
        response = self.execute(request)
        trace.append(Traced(number, self.step, describe(request, response)))
        return response

    async def respond_as_service(self, secret: str | None) -> Response:
        self.requests["Secrets" if secret else "Messages"] += 1
        await asyncio.sleep(SQS_SECONDS)
        text = TOKEN if secret == "root" else json.dumps({"token": TOKEN})
        return Response(body=json.dumps({"SecretString": text} if secret else {}).encode())

    async def restart(self, role: str, executable: Path, variables: dict[str, str]) -> None:
        """Replaces the running function by a new process."""
        for process in self.processes:
            # Otherwise, its request for the next invocation could arrive after its end.
            invocations = await self.idle[self.role].get()
            process.kill()
            # This ends the task that serves the process.
            invocations.put_nowait((None, asyncio.Future()))
        self.role = role
        self.idle[role] = asyncio.LifoQueue()
        self.step = "start"
        variables = self.aws | FUNCTION_VARIABLES | variables
        del variables["LEAT_ROOT_TOKEN"]
        self.processes = [await self.add_environment(executable, role, variables)]

    async def request(self, role: str, method: str, path: str, body: object) -> None:
        self.step = "request"
        host = "bench.lambda-url.us-east-1.on.aws"
        context = {"domainName": host, "timeEpoch": 0, "http": {"method": method, "path": path}}
        headers = {"content-type": "application/json", "authorization": f"Bearer {TOKEN}", "s2-basin": BASIN}
        event = {"version": "2.0", "rawPath": path, "headers": headers, "requestContext": context}
        response = await self.invoke(role, event | {"body": json.dumps(body)})
        if response["statusCode"] >= 300:
            raise LoadError(f"{method} {path}: {response}")


class Stack:
    """An empty bucket, and the programs that use it."""

    def __init__(self, deployment: Deployment, shop: Path) -> None:
        self.deployment = deployment
        self.shop = shop
        self.aws = Aws(deployment)

    def url(self, path: str) -> str:
        return f"{self.aws.aws['AWS_ENDPOINT_URL']}/{path}"

    async def start_leat(self) -> None:
        variables = {
            "LEAT_STORE": STORE,
            "LEAT_ROOT_TOKEN_SECRET": "root",
            "LEAT_DELIVERY_QUEUE": self.url("0/delivery"),
        }
        await self.aws.restart("lambda", self.deployment.product.binary, variables)

    async def start_shop(self, function: str) -> None:
        queues = {"DELIVERY_QUEUE": self.url("0/delivery"), "REACTIONS_QUEUE": self.url("0/reactions")}
        variables = {"SHOP_FUNCTION": function, "STORE": STORE, "HASH_KEY_SECRET": "shop"}
        await self.aws.restart(function, self.shop, variables | queues)

    async def fill(self, count: int) -> None:
        """Creates the stream and its subscriptions as a deployment does, and appends earlier events."""
        await self.aws.open()
        await self.start_shop("setup")
        ids = dict.fromkeys(["StackId", "RequestId", "LogicalResourceId"], "bench")
        properties = {"Queue": "reactions", "SecondsToPay": "900"}
        request = {"RequestType": "Create", "ResponseURL": self.url("stack/outcome"), "ResourceProperties": properties}
        await self.aws.invoke("setup", ids | request)
        outcome = json.loads(self.aws.buckets["stack"].objects["outcome"].content)
        if outcome["Status"] != "SUCCESS":
            raise LoadError(outcome["Reason"])
        await self.start_leat()
        events = itertools.islice(History().events(), count)
        while batch := list(itertools.islice(events, 1_000)):
            await self.aws.request("lambda", "POST", f"{STREAM}/events", {"events": batch})


class RustShop:
    name = "Rust"

    def __init__(self, stack: Stack) -> None:
        self.stack = stack

    async def start(self) -> None:
        await self.stack.start_shop("api")

    async def register(self, customer: str) -> None:
        await self.stack.aws.request("api", "PUT", f"/customers/{customer}", {"email": f"{customer}@example.com"})

    async def order(self, customer: str) -> None:
        await self.stack.aws.request("api", "PUT", f"/orders/{uuid.uuid4()}", {"show": SHOW, "customer": customer})


class TypeScriptShop:
    name = "TypeScript"

    def __init__(self, stack: Stack) -> None:
        self.stack = stack
        self.cookies: dict[str, list[str]] = {}
        secrets = dict.fromkeys(SECRET_VARIABLES, "shop")
        stack.deployment.environment |= stack.aws.aws | secrets | {"LEAT_URL": stack.aws.url}
        bundle_shop(stack.deployment.folder, BASIN)

    async def start(self) -> None:
        await self.stack.start_leat()
        command = ["node", "--input-type=module", "--eval", NODE_RUNTIME, "web"]
        self.web = Function(self.stack.deployment, command, self.stack.deployment.folder)

    async def register(self, customer: str) -> None:
        self.web.cookies = []
        await self.web.request("/register", email=f"{customer}@example.com")
        self.cookies[customer] = self.web.cookies

    async def order(self, customer: str) -> None:
        self.web.cookies = self.cookies[customer]
        self.stack.aws.requests["invocations"] += 1
        await self.web.request("/orders", order=str(uuid.uuid4()), show=SHOW)


async def measure(shop: RustShop | TypeScriptShop, state: str, customer: str) -> tuple[Counter[str], list[Traced]]:
    """The value of each column for one order, and its requests to S3."""
    aws = shop.stack.aws
    if state == "warm":
        await asyncio.sleep(PAUSE_SECONDS)
    aws.reset()
    trace: list[Traced] = []
    aws.trace = trace
    began = time.monotonic()
    if state == "cold":
        await shop.start()
    await shop.order(customer)
    values = aws.requests.copy()
    values["ms"] = round((time.monotonic() - began) * 1_000)
    values["Invocations"] = values["invocations"]
    values["S3 in a row"] = max(traced.round for traced in trace)
    return values, trace


async def print_rows(shop: RustShop | TypeScriptShop, arguments: argparse.Namespace) -> None:
    customers = [str(uuid.uuid4()) for _ in range(2 * arguments.orders + 1)]
    await shop.start()
    for customer in customers:
        await shop.register(customer)
    # The first order saves the state of the show.
    await shop.order(customers.pop())
    for state in ["warm", "cold"]:
        orders = [await measure(shop, state, customers.pop()) for _ in range(arguments.orders)]
        medians = [f"{statistics.median_high(values[column] for values, _ in orders):,}" for column in COLUMNS]
        print(f"| {shop.name}, {state} | {' | '.join(medians)} |", flush=True)
        if arguments.trace:
            for _, trace in orders:
                print(*rounds_table(trace), "", sep="\n", file=sys.stderr)


async def run(language: type[RustShop | TypeScriptShop], arguments: argparse.Namespace) -> None:
    with Deployment(Product("Leat", arguments.leat, is_leat=True), "S3") as deployment:
        stack = Stack(deployment, arguments.shop)
        await stack.fill(arguments.events)
        await print_rows(language(stack), arguments)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--leat", type=program, required=True, help="the program")
    parser.add_argument("--shop", type=program, required=True, help="the shop in Rust, built with SHOP_CODE_VERSION")
    parser.add_argument("--events", type=positive, default=10_000, help="events before the first order")
    parser.add_argument("--orders", type=positive, default=9, help="orders for each row, which has their medians")
    parser.add_argument("--trace", action="store_true", help="also print the requests of each order")
    arguments = parser.parse_args()
    print(f"| Shop | {' | '.join(COLUMNS)} |\n|---|{'--:|' * len(COLUMNS)}")
    for language in (RustShop, TypeScriptShop):
        asyncio.run(run(language, arguments))


if __name__ == "__main__":
    main()
