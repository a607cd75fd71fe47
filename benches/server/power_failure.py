"""Checks that the acknowledged appends of a busy server on a folder survive a power failure.

Needs root, to mount disk images.

The server is killed, and the image is copied at once. The copy lacks all that the file system had in memory only.
"""

import argparse
import asyncio
import json
import random
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from benches.harness.servers import Deployment, LoadError, Product, Server

STREAMS = 64
IMAGE_BYTES = 2**29
EXT4 = ["mkfs.ext4", "-q", "-b4096", "-Elazy_itable_init=0,lazy_journal_init=0"]
# How to make and to mount each one. None writes in the background during the few seconds of a round.
FILE_SYSTEMS = {
    "ext4": (EXT4, "loop,commit=600"),
    "ext4-without-journal": ([*EXT4, "-O^has_journal"], "loop"),
    "xfs": (["mkfs.xfs", "-q"], "loop"),
    "btrfs": (["mkfs.btrfs", "-q"], "loop,commit=300"),
}


@contextmanager
def mounted(image: Path, options: str) -> Iterator[Path]:
    folder = image.with_name("mounted")
    folder.mkdir(exist_ok=True)
    subprocess.run(["mount", "-o", options, image, folder], check=True)
    try:
        yield folder
    finally:
        subprocess.run(["umount", folder], check=True)


async def append_until_killed(server: Server) -> list[int]:
    """Returns the number of acknowledged records of each stream."""

    async def client(stream: int) -> int:
        count = 0
        with suppress(OSError, asyncio.IncompleteReadError):
            while True:
                await server.append(f"s{stream}", at=count)
                count += 1
        return count

    clients = asyncio.gather(*map(client, range(STREAMS)))
    await asyncio.sleep(random.uniform(3, 5))
    await server.kill()
    return await clients


def missing_links(store: Path) -> int:
    """Counts the files in batches that have content, but no key."""
    written = (file for file in store.glob(".leat/next/*/*") if file.stat().st_size > 0)
    return sum(not store.joinpath(*file.parent.name.split("+")[:-1], file.name).exists() for file in written)


async def check(server: Server, acknowledged: list[int]) -> None:
    for stream, count in enumerate(acknowledged):
        path = f"/v1/streams/s{stream}/records"
        tail = json.loads(await server.request(f"{path}/tail"))["tail"]["seq_num"]
        if tail not in (count, count + 1):
            raise LoadError(f"s{stream} has {tail} records, and {count} were acknowledged")
        await server.append(f"s{stream}", at=tail)


def run_round(runner: asyncio.Runner, leat: Product, file_system: str, folder: Path) -> str:
    make, options = FILE_SYSTEMS[file_system]
    image, copy = folder / "image", folder / "copy"
    with image.open("wb") as file:
        file.truncate(IMAGE_BYTES)
    subprocess.run([*make, image], check=True, capture_output=True)
    with mounted(image, options) as disk, Deployment(leat, "folder", parent=disk) as deployment:
        subprocess.run(["sync", "--file-system", disk], check=True)
        acknowledged = runner.run(append_until_killed(runner.run(deployment.start())))
        subprocess.run(["cp", "--sparse=always", image, copy], check=True)
    # As at the start of the machine. Status 1 means that errors were corrected.
    repair: list[str | Path] = ["e2fsck", "-fy", copy]
    if (
        file_system == "ext4-without-journal"
        and subprocess.run(repair, check=False, capture_output=True).returncode > 1
    ):
        raise LoadError("e2fsck cannot repair the copy")
    with mounted(copy, options), deployment:
        store = deployment.folder / "data"
        links = missing_links(store)
        runner.run(check(runner.run(deployment.add_server()), acknowledged))
        subprocess.run(
            [leat.binary, "inspect", "--verify", f"--store={store}"], check=True, stdout=subprocess.DEVNULL, env={}
        )
    return f"all {sum(acknowledged):,} acknowledged records are there; {links} files had no link"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("leat", type=Path)
    parser.add_argument("--file-systems", nargs="+", choices=FILE_SYSTEMS, default=list(FILE_SYSTEMS))
    parser.add_argument("--rounds", type=int, default=5)
    arguments = parser.parse_args()
    leat = Product("Leat", arguments.leat.resolve(), is_leat=True)
    for file_system in arguments.file_systems:
        for _ in range(arguments.rounds):
            with tempfile.TemporaryDirectory(prefix="leat-power-") as folder, asyncio.Runner() as runner:
                print(f"{file_system}: {run_round(runner, leat, file_system, Path(folder))}", flush=True)


if __name__ == "__main__":
    main()
