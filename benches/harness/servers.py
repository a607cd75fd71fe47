"""Starts Leat, s2-lite and the simulated S3 on 127.0.0.1, and sends requests to them."""

import asyncio
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from benches.harness.s3 import encode_head, read_message

SIMULATOR = Path(__file__).with_name("s3.py")
NO_SWEEPS = "--sweep-interval-ms=0"
BASIN = "bench-basin"
TOKEN = "token-of-the-benchmarks"
HEADERS = {"s2-basin": BASIN, "authorization": f"Bearer {TOKEN}", "content-type": "application/json"}

Store = Literal["S3", "folder"]


class LoadError(Exception):
    """A server has not answered as expected."""


class OverloadError(LoadError):
    """A server has refused a request, or has not completed it in time."""


class ConditionError(LoadError):
    """The condition of an append has failed."""


# What ends one load, but not the benchmark. The last three come from a response of another shape.
FAILURES = (LoadError, OSError, EOFError, LookupError, TypeError, ValueError)


@dataclass(frozen=True)
class Product:
    name: str
    binary: Path
    is_leat: bool


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as unused:
        return int(unused.getsockname()[1])


def aws_variables(url: str) -> dict[str, str]:
    """Variables that send all requests for AWS to a simulator."""
    return {
        "AWS_ENDPOINT_URL": url,
        "AWS_ENDPOINT_URL_S3": url,
        "AWS_ALLOW_HTTP": "true",
        "AWS_ACCESS_KEY_ID": "bench",
        "AWS_SECRET_ACCESS_KEY": "bench",
        "AWS_REGION": "us-east-1",
        "AWS_EC2_METADATA_DISABLED": "true",
    }


def peak_mib(process_id: int) -> float:
    """The most resident memory that a running process has had."""
    status = Path(f"/proc/{process_id}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) / 1024


class Server:
    """A process that serves HTTP, and connections to it."""

    def __init__(self, process: subprocess.Popen[bytes], port: int, cleanup: ExitStack) -> None:
        self.process, self.port, self.cleanup = process, port, cleanup
        self.idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []
        # If set, gets the time of each append, by stream and sequence number.
        self.acknowledged: dict[tuple[str, int], float] | None = None

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        while self.idle:
            reader, writer = self.idle.pop()
            if not reader.at_eof():
                return reader, writer
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port, limit=2**23)
        self.cleanup.callback(writer.close)
        return reader, writer

    async def request(
        self, path: str, content: object = None, method: str = "POST", media: str = "application/json"
    ) -> bytes:
        """Sends a GET, or uses `method` if there is content. Bytes are sent as they are, and all else as JSON."""
        body = content if isinstance(content, bytes) else json.dumps(content).encode()
        method, body = ("GET", b"") if content is None else (method, body)
        reader, writer = await self.connect()
        headers = HEADERS | {"host": f"127.0.0.1:{self.port}", "content-type": media, "content-length": str(len(body))}
        writer.write(encode_head(f"{method} {path} HTTP/1.1", headers) + body)
        status, _, body = await read_message(reader)
        self.idle.append((reader, writer))
        if not status.startswith("HTTP/1.1 2"):
            code = status.split()[1]
            message = f"{method} {path}: {status} {body!r}"
            if code in ("408", "429", "500", "503", "504"):
                raise OverloadError(message)
            if code == "412":
                raise ConditionError(message)
            raise LoadError(message)
        return body

    async def append(self, stream: str, size: int = 200, at: int | None = None, records: int = 1) -> None:
        batch = {"records": [{"body": "x" * size}] * records, "match_seq_num": at}
        answer = await self.request(f"/v1/streams/{stream}/records", batch)
        if self.acknowledged is not None:
            self.acknowledged[stream, json.loads(answer)["end"]["seq_num"] - 1] = time.monotonic()

    async def read(self, stream: str, parameters: str = "") -> int:
        """Reads a stream from its start, and returns the number of records."""
        return len(json.loads(await self.request(f"/v1/streams/{stream}/records?seq_num=0{parameters}"))["records"])

    async def kill(self) -> None:
        self.process.kill()
        await asyncio.to_thread(self.process.wait)

    def cpu_seconds(self) -> float:
        user, system = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
        return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")

    def peak_mib(self) -> float:
        return peak_mib(self.process.pid)


class Deployment(ExitStack):
    """An empty store, and the servers of one product on it."""

    def __init__(self, product: Product, store: Store, simulator: Path = SIMULATOR, parent: Path | None = None) -> None:
        """With a `parent`, the files are written into it, and stay there."""
        super().__init__()
        self.product, self.store, self.simulator = product, store, simulator
        self.folder = Path(
            tempfile.mkdtemp(dir=parent or self.enter_context(tempfile.TemporaryDirectory(prefix="leat-peer-")))
        )
        # Without the settings and credentials of the user.
        self.environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.folder),
            "RUST_LOG": "warn",
            "LEAT_LOG": "warn",
        }

    async def spawn(self, command: list[str], ready_path: str) -> Server:
        """Starts a process. A free port is appended to its last argument."""
        port = free_port()
        log = self.folder / f"{port}.log"
        server = Server(self.run([*command[:-1], f"{command[-1]}{port}"], log), port, self)
        for _ in range(300):
            try:
                await server.request(ready_path)
                return server
            except (OSError, LoadError):
                if server.process.poll() is not None:
                    break
                await asyncio.sleep(0.1)
        raise LoadError(f"{command[0]} has not started: {log.read_text()}")

    def run(self, command: list[str], log: Path) -> subprocess.Popen[bytes]:
        with log.open("wb") as output:
            process = self.enter_context(subprocess.Popen(command, env=self.environment, stdout=output, stderr=output))
        self.callback(process.kill)
        return process

    async def start(self, *flags: str) -> Server:
        """Starts the store and a first server, and creates a basin in which appends create streams that keep their
        records.
        """
        if self.store == "S3":
            self.s3 = await self.spawn([sys.executable, str(self.simulator), ""], "/__reset")
            self.environment |= aws_variables(f"http://127.0.0.1:{self.s3.port}")
        server = await self.add_server(*flags)
        retention: dict[str, Any] = {"retention_policy": {"infinite": {}}}
        config = {"create_stream_on_append": True, "default_stream_config": retention}
        await server.request("/v1/basins", {"basin": BASIN, "config": config})
        return server

    async def add_server(self, *flags: str) -> Server:
        data = self.folder / "data"
        data.mkdir(exist_ok=True)
        if self.product.is_leat:
            arguments = ["--store", "s3://bench/data" if self.store == "S3" else data.as_uri(), "--listen=127.0.0.1:"]
        else:
            arguments = ["--bucket=bench" if self.store == "S3" else f"--local-root={data}", "--path=data", "--port="]
        return await self.spawn([str(self.product.binary), *flags, *arguments], "/health")

    async def set_latency(self, factor: float) -> None:
        """Multiplies the usual latencies of S3 from now on."""
        await self.s3.request(f"/__latency?factor={factor}")

    async def dollars(self) -> float:
        """Price of the requests to S3 since the last call."""
        bill = json.loads(await self.s3.request("/__bill"))
        await self.s3.request("/__reset")
        return float(bill["dollars"])

    async def requests(self) -> float:
        """Number of requests to S3 since the last call of `dollars`."""
        return float(sum(json.loads(await self.s3.request("/__bill"))["requests"].values()))
