"""A simulated S3 with functions behind a URL, which can trace their round trips."""

import asyncio
import base64
import json
import re
import subprocess
import time
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path

from benches.harness.cloud import FUNCTION_VARIABLES, TOKEN, Cloud
from benches.harness.s3 import OPERATIONS, S3, Request, Response, encode_head, read_message
from benches.harness.servers import aws_variables

# While requests are traced, all take this long, so that chance does not decide which ones overlap.
TRACED_SECONDS = 0.1


@dataclass(frozen=True)
class Traced:
    # It is one more than the highest round of the requests that had ended when this one began.
    round: int
    # The start of the function, or the HTTP request that it was handling.
    step: str
    request: str


class Gateway(Cloud):
    """An HTTP request waits until a function is idle.

    The functions get their token from a secret, as in the template.
    """

    def __init__(self, cleanup: ExitStack) -> None:
        super().__init__(cleanup)
        self.processes: list[subprocess.Popen[bytes]] = []
        self.trace: list[Traced] | None = None
        self.step = ""

    async def open(self) -> None:
        self.aws = aws_variables(f"http://{await self.listen(self.connection)}")
        self.url = f"http://{await self.listen(self.forward)}"

    async def replace_functions(self, leat: Path, count: int) -> None:
        for process in self.processes:
            process.kill()
        self.idle["lambda"] = asyncio.LifoQueue()
        self.step = "start"
        # This is the store of `Deployment.add_server`.
        variables = self.aws | FUNCTION_VARIABLES | {"LEAT_STORE": "s3://bench/data", "LEAT_ROOT_TOKEN_SECRET": "token"}
        del variables["LEAT_ROOT_TOKEN"]
        self.processes = [await self.add_environment(leat, "lambda", variables) for _ in range(count)]

    async def forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            line, headers, body = await read_message(reader)
            method, target, _ = line.split()
            path, _, query = target.partition("?")
            self.step = f"{method} {path.rpartition('/')[2]}"
            context = {
                "domainName": "bench.lambda-url.us-east-1.on.aws",
                "timeEpoch": 0,
                "http": {"method": method, "path": path},
            }
            event = {
                "version": "2.0",
                "rawPath": path,
                "rawQueryString": query,
                "headers": headers,
                "requestContext": context,
            }
            answer = await self.invoke("lambda", event | {"body": body.decode()})
            content = answer.get("body", "").encode()
            if answer.get("isBase64Encoded"):
                content = base64.b64decode(content)
            status = HTTPStatus(answer["statusCode"])
            head = answer.get("headers", {}) | {"content-length": str(len(content))}
            writer.write(encode_head(f"HTTP/1.1 {status.value} {status.phrase}", head) + content)

    async def respond(self, request: Request) -> Response:
        is_secret = "x-amz-target" in request.headers
        secret = Response(body=json.dumps({"SecretString": TOKEN}).encode())
        trace, step = self.trace, self.step
        if trace is None:
            return secret if is_secret else await S3.respond(self, request)
        number = 1 + max((ended.round for ended in trace), default=0)
        await asyncio.sleep(TRACED_SECONDS)
        response = secret if is_secret else self.execute(request)
        trace.append(Traced(number, step, "GetSecretValue" if is_secret else describe(request, response)))
        return response

    def reset(self) -> None:
        self.requests.clear()
        self.read_bytes = 0

    def store_requests(self) -> int:
        return sum(self.requests[name] for name in OPERATIONS)

    async def wait_until_quiet(self) -> None:
        """Waits for half a second without requests, but at most for five seconds, because a busy server keeps
        polling.
        """
        deadline = time.monotonic() + 5
        before = None
        while before != self.store_requests() and time.monotonic() < deadline:
            before = self.store_requests()
            await asyncio.sleep(0.5)


def describe(request: Request, response: Response) -> str:
    """Leaves out the ids in a key, so that requests of one kind have one description."""
    key = request.key or request.query.get("prefix", "")
    pattern = re.sub(r"[\w-]{20,}|\b[0-9a-f]{8,}\b", "*", key.removeprefix("data/"))
    return f"{request.operation()} `{pattern}` ({response.status})"


def rounds_table(trace: list[Traced]) -> list[str]:
    lines = ["| Round trip | During | Requests |", "|--:|---|---|"]
    in_order = sorted(trace, key=lambda traced: traced.round)
    for number, step in dict.fromkeys((traced.round, traced.step) for traced in in_order):
        requests = Counter(traced.request for traced in trace if (traced.round, traced.step) == (number, step))
        counts = ", ".join(f"{count} {request}" for request, count in requests.items())
        lines.append(f"| {number} | {step} | {counts} |")
    return lines
