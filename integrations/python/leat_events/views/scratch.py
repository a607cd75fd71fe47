"""Temporary folders that do not outlast their process for long."""

import os
import shutil
import sys
import tempfile
import weakref
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from threading import Lock

PREFIX = "leat-python-views-"


class Scratch:
    """Its process holds a lock on the folder. Unlike the id of a process, that also works between containers."""

    def __init__(self) -> None:
        self._guard = Lock()
        self._path = ""
        self._remove: Callable[[], object] = lambda: None

    def path(self) -> str:
        with self._guard:
            # A cleaner of the system can remove it at any time.
            if not os.path.isdir(self._path):
                self._remove()
                remove_abandoned()
                # It gets its name when it is locked, or another process could take it for abandoned.
                new = Path(tempfile.mkdtemp(prefix=f"new-{PREFIX}"))
                descriptor = lock(str(new))
                self._path = str(new.rename(new.with_name(new.name.removeprefix("new-"))))
                self._remove = weakref.finalize(self, remove, self._path, descriptor, os.getpid())
            return self._path

    def close(self) -> None:
        self._remove()


def lock(path: str) -> int | None:
    """Returns the descriptor that holds the lock, unless the folder is locked, missing, or that of another user."""
    if sys.platform == "win32":
        return None
    import fcntl

    with suppress(OSError):
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        with suppress(OSError):
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return descriptor
        os.close(descriptor)
    return None


def remove(path: str, descriptor: int | None, owner: int) -> None:
    # A fork must leave the folder of its parent alone.
    if owner == os.getpid():
        shutil.rmtree(path, ignore_errors=True)
    if descriptor is not None:
        os.close(descriptor)


def remove_abandoned() -> None:
    for path in map(str, Path(tempfile.gettempdir()).glob(f"{PREFIX}*")):
        if (descriptor := lock(path)) is not None:
            remove(path, descriptor, os.getpid())
