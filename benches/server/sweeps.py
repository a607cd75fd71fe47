"""Measures the peaks of memory and file descriptors of `leat sweep`, on the simulated S3 with TLS.

Needs Linux and `openssl`. Fails if a sweep would not fit into the sweeper function.
"""

import argparse
import asyncio
import logging
import os
import resource
import ssl
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from typing import cast

from benches.harness.s3 import S3, Bucket, Object
from benches.harness.servers import BASIN, NO_SWEEPS, Deployment, LoadError, Product, Server, aws_variables, peak_mib

FUNCTION_MIB = 512
FUNCTION_FILES = 1024
STREAMS = 128
CLIENTS = 16
# A function with a third of a processor needs long for many handshakes at once.
HANDSHAKE_SECONDS = 0.5


class TlsDeployment(Deployment):
    """Has its S3 in this process, so that it can add objects without requests."""

    handshake_seconds = 0.0

    async def start_with_tls(self) -> tuple[Server, Bucket]:
        certificate, key = self.folder / "certificate.pem", self.folder / "key.pem"
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bench"
        extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
        command = [*request.split(), *extensions.split(), "-out", str(certificate), "-keyout", str(key)]
        await asyncio.to_thread(subprocess.run, command, check=True, capture_output=True)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, key)
        s3 = S3(latency_factor=1)

        async def connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            cast("asyncio.Transport", writer.transport).pause_reading()
            with suppress(OSError, asyncio.CancelledError):
                await asyncio.sleep(self.handshake_seconds)
                await writer.start_tls(context)
                await s3.connection(reader, writer)

        listener = await asyncio.start_server(connection, "127.0.0.1", 0, backlog=4096)
        self.callback(listener.close)
        self.environment |= aws_variables(f"https://127.0.0.1:{listener.sockets[0].getsockname()[1]}")
        self.environment["SSL_CERT_FILE"] = str(certificate)
        return await self.add_server(NO_SWEEPS), s3.buckets["bench"]


def add_chunks(bucket: Bucket, chunks: int) -> None:
    """Adds empty objects of yesterday beside the only chunk of each stream."""
    old = Object(b"", '"0"', time.time() - 86_400, {})
    for key in bucket.sorted_keys:
        if key.startswith("data/data/"):
            bucket.objects.update({f"{key[:-8]}{number:08}": old for number in range(chunks)})
    bucket.sorted_keys = sorted(bucket.objects)


async def watch_sweep(deployment: Deployment, flags: list[str], seconds: float) -> tuple[float, int]:
    """Runs a sweep until it ends or the time is over. Returns its peaks of memory in MiB and of descriptors."""
    log = deployment.folder / "sweep.log"
    limited = ["sh", "-c", f'ulimit -n {FUNCTION_FILES} && exec "$@"', "sh", str(deployment.product.binary)]
    sweep = deployment.run([*limited, "sweep", "--store=s3://bench/data", *flags], log)
    mib, files = 0.0, 0
    end = time.monotonic() + seconds
    while sweep.poll() is None and time.monotonic() < end:
        # The process may end at any time.
        with suppress(OSError, IndexError):
            mib = peak_mib(sweep.pid)
            files = max(files, len(os.listdir(f"/proc/{sweep.pid}/fd")))
        await asyncio.sleep(0.02)
    if sweep.returncode:
        raise LoadError(f"the sweep has failed with {files} descriptors: {log.read_text()[:1000]}")
    return mib, files


async def measure(leat: Path, load: str, chunks: int, seconds: float) -> bool:
    """Prints a row of the table, and returns whether the sweep fits into the function."""
    with TlsDeployment(Product("Leat", leat, is_leat=True), "S3") as deployment:
        server, bucket = await deployment.start_with_tls()
        await server.request("/v1/basins", {"basin": BASIN, "config": {"create_stream_on_append": True}})
        for first in range(0, STREAMS, CLIENTS):
            names = [f"log-{first + client}" for client in range(CLIENTS)]
            await asyncio.gather(*(server.append(name, size=40_000) for name in names))
            if load == "purge":
                await asyncio.gather(*(server.request(f"/v1/streams/{name}", b"", "DELETE") for name in names))
        await server.kill()
        add_chunks(bucket, chunks)
        deployment.handshake_seconds = HANDSHAKE_SECONDS
        before = len(bucket.objects)
        mib, files = await watch_sweep(deployment, ["--orphans"] if load == "orphans" else [], seconds)
        print(f"| {load} | {before - len(bucket.objects):,} | {mib:.0f} | {files} |", flush=True)
    return mib < FUNCTION_MIB and files < FUNCTION_FILES


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("leat", type=Path)
    parser.add_argument("--chunks", type=int, default=5_000, help=f"objects to remove in each of {STREAMS} streams")
    parser.add_argument("--seconds", type=float, default=60, help="time after which a sweep is stopped")
    arguments = parser.parse_args()
    # asyncio warns of each connection that ends directly after its handshake.
    logging.getLogger("asyncio").setLevel(logging.ERROR)
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    print("| Load | Objects removed | Peak MiB | Peak descriptors |\n|---|--:|--:|--:|")
    fits = [await measure(arguments.leat, load, arguments.chunks, arguments.seconds) for load in ("purge", "orphans")]
    if not all(fits):
        raise SystemExit("a sweep does not fit into the sweeper function")


if __name__ == "__main__":
    asyncio.run(main())
