"""Compresses and expands copies through files, so that their size costs no memory."""

import gzip
import shutil
from pathlib import Path

# A scrub needs three times the size of the tables, and a function on Lambda has 512 MB of disk by default.
COPY_BYTES_MAX = 128 << 20
COMPRESSION_LEVEL = 4
READ_BYTES = 256 << 10


def check_size(size: int) -> None:
    if size > COPY_BYTES_MAX:
        raise ValueError(f"its tables are larger than the {COPY_BYTES_MAX >> 20} MiB of a copy")


def compress(plain: Path, packed: Path) -> None:
    """Both files must exist. After a cancellation, the thread would otherwise leave a file that nobody removes."""
    check_size(plain.stat().st_size)
    with (
        plain.open("rb") as source,
        packed.open("r+b") as file,
        gzip.GzipFile("", "wb", COMPRESSION_LEVEL, file) as target,
    ):
        shutil.copyfileobj(source, target, READ_BYTES)


def expand(packed: Path, plain: Path) -> None:
    with gzip.open(packed) as source, plain.open("wb") as target:
        while content := source.read(READ_BYTES):
            target.write(content)
            check_size(target.tell())
