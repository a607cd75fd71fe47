"""Starts Leat, s2-lite and the simulated S3 on 127.0.0.1, and sends requests to them."""

import asyncio
import json
import os
import socket
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from s3 import encode_head, read_message

BASIN = "bench-basin"
HEADERS = {"s2-basin": BASIN, "authorization": "Bearer bench", "content-type": "application/json"}

Store = Literal["S3", "folder"]


class LoadError(Exception):
    """A server has not answered as expected."""


@dataclass(frozen=True)
class Product:
    name: str
    binary: Path
    is_leat: bool


class Server:
    """A process that serves HTTP, and connections to it."""

    def __init__(self, process: subprocess.Popen[bytes], port: int, cleanup: ExitStack) -> None:
        self.process, self.port, self.cleanup = process, port, cleanup
        self.idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        while self.idle:
            reader, writer = self.idle.pop()
            if not reader.at_eof():
                return reader, writer
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        self.cleanup.callback(writer.close)
        return reader, writer

    async def request(self, path: str, content: object = None) -> bytes:
        """Sends a GET, or a POST if there is content."""
        method, body = ("GET", b"") if content is None else ("POST", json.dumps(content).encode())
        reader, writer = await self.connect()
        headers = HEADERS | {"host": f"127.0.0.1:{self.port}", "content-length": str(len(body))}
        writer.write(encode_head(f"{method} {path} HTTP/1.1", headers) + body)
        status, _, body = await read_message(reader)
        self.idle.append((reader, writer))
        if not status.startswith("HTTP/1.1 2"):
            raise LoadError(f"{method} {path}: {status} {body!r}")
        return body

    async def append(self, stream: str, size: int = 200, at: int | None = None) -> None:
        await self.request(f"/v1/streams/{stream}/records", {"records": [{"body": "x" * size}], "match_seq_num": at})

    async def read(self, stream: str) -> int:
        """Reads a stream from its start, and returns the number of records."""
        return len(json.loads(await self.request(f"/v1/streams/{stream}/records?seq_num=0"))["records"])

    def peak_mib(self) -> float:
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split("VmHWM:")[1].split()[0]) / 1024


class Deployment(ExitStack):
    """An empty store, and the servers of one product on it."""

    def __init__(self, product: Product, store: Store) -> None:
        super().__init__()
        self.product, self.store = product, store
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="leat-peer-")))
        # Without the settings and credentials of the user.
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(self.folder), "RUST_LOG": "warn", "LEAT_LOG": "warn"}

    async def spawn(self, command: list[str], ready_path: str) -> Server:
        """Starts a process. A free port is appended to its last argument."""
        with socket.create_server(("127.0.0.1", 0)) as unused:
            port = unused.getsockname()[1]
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
        """Starts the store and a first server, and creates a basin in which appends create streams that keep their records."""
        if self.store == "S3":
            self.s3 = await self.spawn([sys.executable, str(Path(__file__).with_name("s3.py")), ""], "/_usage")
            self.environment |= {
                "AWS_ENDPOINT_URL": f"http://127.0.0.1:{self.s3.port}",
                "AWS_ENDPOINT_URL_S3": f"http://127.0.0.1:{self.s3.port}",
                "AWS_ALLOW_HTTP": "true",
                "AWS_ACCESS_KEY_ID": "bench",
                "AWS_SECRET_ACCESS_KEY": "bench",
                "AWS_REGION": "us-east-1",
                "AWS_EC2_METADATA_DISABLED": "true",
            }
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

    async def dollars(self) -> float:
        """Price of the requests to S3 since the last call."""
        return float(json.loads(await self.s3.request("/_usage"))["dollars"])
