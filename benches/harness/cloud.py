"""A simulated S3, Lambda and SQS, which run Leat as functions and count what AWS would bill."""

import asyncio
import json
import math
import subprocess
import time
import uuid
from collections.abc import Callable, Coroutine
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

from benches.harness.s3 import OPERATIONS, S3, Request, Response, encode_head, read_message
from benches.harness.servers import BASIN, HEADERS, LoadError, aws_variables

# US dollars for a million. The functions have 512 MB.
PRICES = {name: operation.dollars_per_million for name, operation in OPERATIONS.items()} | {
    "SQS": 0.4,
    "invocations": 0.2,
    "ms": 0.5 * 0.0166667,
}
SQS_SECONDS = 0.015
# The default of DeliveryConcurrency in the template.
ENVIRONMENTS = 5
SUBSCRIPTION = f"/v1/basins/{BASIN}/subscriptions/bench"
TOKEN = "root-token-of-the-benchmark"
FUNCTION_VARIABLES = {
    "AWS_LAMBDA_FUNCTION_NAME": "bench",
    "AWS_LAMBDA_FUNCTION_MEMORY_SIZE": "512",
    "AWS_LAMBDA_FUNCTION_VERSION": "1",
    "LEAT_STORE": "s3://bench",
    "LEAT_ROOT_TOKEN": TOKEN,
    "LEAT_RESPONSES": "buffer",
    "LEAT_LOG": "error,leat::audit=off",
}

Connection = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Coroutine[None, None, None]]
Invocations = asyncio.Queue[tuple[object, asyncio.Future[bytes]]]


class Cloud(S3):
    """A bucket, the queues and the functions of one stack."""

    def __init__(self, cleanup: ExitStack) -> None:
        super().__init__(latency_factor=1)
        self.cleanup = cleanup
        # As in AWS, the environment that was used last gets the next invocation.
        self.idle: dict[str, asyncio.LifoQueue[Invocations]] = {
            "lambda": asyncio.LifoQueue(),
            "deliver": asyncio.LifoQueue(),
        }
        self.messages: list[asyncio.Task[None]] = []
        self.delays: dict[int, float] = {}
        self.responded_at: dict[Invocations, float] = {}

    async def listen(self, connection: Connection) -> str:
        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with closing(writer), suppress(EOFError, ConnectionError, asyncio.CancelledError):
                await connection(reader, writer)

        server = await asyncio.start_server(serve, "127.0.0.1", 0)
        self.cleanup.callback(server.close)
        return f"127.0.0.1:{server.sockets[0].getsockname()[1]}"

    async def start(self, leat: Path) -> None:
        url = f"http://{await self.listen(self.connection)}"
        receivers = f"{url}/0/receiver,{url}/0/receiver.fifo"
        queues = {"LEAT_DELIVERY_QUEUE": f"{url}/0/delivery", "LEAT_SUBSCRIPTION_QUEUES": receivers}
        for role in self.idle:
            for _ in range(ENVIRONMENTS):
                await self.add_environment(leat, role, aws_variables(url) | FUNCTION_VARIABLES | queues)

    async def add_environment(self, leat: Path, role: str, variables: dict[str, str]) -> subprocess.Popen[bytes]:
        """Starts a process, and returns when it waits for its first invocation. All others must be idle."""
        started = self.idle[role].qsize()
        runtime = await self.listen(partial(self.runtime, role, asyncio.Queue(), {}))
        process = self.spawn(leat, variables | {"LEAT_ROLE": role, "AWS_LAMBDA_RUNTIME_API": runtime})
        while self.idle[role].qsize() == started:
            if process.poll() is not None:
                raise LoadError("a function has ended")
            await asyncio.sleep(0.01)
        return process

    def spawn(self, leat: Path, variables: dict[str, str]) -> subprocess.Popen[bytes]:
        process = self.cleanup.enter_context(subprocess.Popen([leat], env=variables, stdout=subprocess.DEVNULL))
        self.cleanup.callback(process.kill)
        return process

    async def runtime(
        self,
        role: str,
        waiting: Invocations,
        answers: dict[str, asyncio.Future[bytes]],
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        """Serves a connection to the runtime API of one environment."""
        while True:
            line, _, body = await read_message(reader)
            *_, subject, action = line.split()[1].split("/")
            status, headers, out = "200 OK", {}, b"{}"
            if "/extension/" in line:
                status = "404 Not Found"
            elif action == "next":
                # The work after a response is billed, too.
                if responded_at := self.responded_at.pop(waiting, None):
                    self.requests["ms"] += int((time.monotonic() - responded_at) * 1000)
                self.idle[role].put_nowait(waiting)
                name = str(uuid.uuid4())
                event, answers[name] = await waiting.get()
                headers = {
                    "lambda-runtime-aws-request-id": name,
                    "lambda-runtime-deadline-ms": str(int(time.time() + 120) * 1000),
                }
                out = json.dumps(event).encode()
            elif action == "response":
                self.responded_at[waiting] = time.monotonic()
                answers.pop(subject).set_result(body)
            else:
                answers.pop(subject).set_exception(LoadError(body.decode()))
            writer.write(encode_head(f"HTTP/1.1 {status}", headers | {"content-length": str(len(out))}) + out)

    async def invoke(self, role: str, event: object) -> Any:
        answer: asyncio.Future[bytes] = asyncio.Future()
        (await self.idle[role].get()).put_nowait((event, answer))
        began = time.monotonic()
        await answer
        self.requests.update(invocations=1, ms=math.ceil((time.monotonic() - began) * 1000))
        return json.loads(answer.result())

    def enqueue(self, body: str, delay: float) -> None:
        async def deliver() -> None:
            await asyncio.sleep(delay + SQS_SECONDS)
            await self.invoke("deliver", {"Records": [{"body": body}]})

        # To send, receive and delete it.
        self.requests["SQS"] += 3
        self.messages.append(asyncio.create_task(deliver()))

    async def respond(self, request: Request) -> Response:
        if "x-amz-target" not in request.headers:
            response = await super().respond(request)
            if request.method == "PUT" and request.key.startswith("feed-markers/"):
                self.enqueue(json.dumps({"Records": [{"s3": {"object": {"key": request.key}}}]}), 0)
            return response
        await asyncio.sleep(SQS_SECONDS)
        sent = json.loads(request.body)
        if "Entries" not in sent:
            self.enqueue(sent["MessageBody"], sent["DelaySeconds"])
            return Response(body=b"{}")
        self.requests["SQS"] += 1
        for entry in sent["Entries"]:
            [event] = json.loads(entry["MessageBody"])["events"]
            self.delays.setdefault(event["position"], time.monotonic() - float(event["body"]))
        return Response(body=json.dumps({"Successful": [{"Id": entry["Id"]} for entry in sent["Entries"]]}).encode())

    async def call(self, method: str, target: str, body: object, token: str = TOKEN) -> str:
        path, _, query = target.partition("?")
        context = {
            "domainName": "bench.lambda-url.us-east-1.on.aws",
            "timeEpoch": 0,
            "http": {"method": method, "path": path},
        }
        headers = HEADERS | {"authorization": f"Bearer {token}"}
        event = {
            "version": "2.0",
            "rawPath": path,
            "rawQueryString": query,
            "headers": headers,
            "requestContext": context,
            "body": json.dumps(body),
        }
        answer = await self.invoke("lambda", event)
        if answer["statusCode"] >= 300:
            raise LoadError(f"{method} {path}: {answer['body']}")
        return str(answer["body"])
