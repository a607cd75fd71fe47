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


class LockedFolder:
    """Its process holds a lock on it. Unlike the id of a process, that also works between containers."""

    def __init__(self) -> None:
        remove_abandoned()
        # It gets its name when it is locked, or another process could take it for abandoned.
        new = Path(tempfile.mkdtemp(prefix=f"new-{PREFIX}"))
        descriptor = lock(str(new))
        self.path = str(new.rename(new.with_name(new.name.removeprefix("new-"))))
        weakref.finalize(self, remove, self.path, descriptor, os.getpid())


# The clients of a process share a folder, because each lock takes an open file. The last of them removes it.
SHARED: weakref.WeakValueDictionary[tuple[int, str], LockedFolder] = weakref.WeakValueDictionary()


class Scratch:
    """The temporary files of one client."""

    def __init__(self) -> None:
        self._guard = Lock()
        self._prefix = ""
        self._remove: Callable[[], object] = lambda: None

    def prefix(self) -> str:
        with self._guard:
            # A cleaner of the system can remove the folder at any time.
            if not os.path.isdir(os.path.dirname(self._prefix)):
                self._remove()
                folder = shared_folder()
                beginning = f"{os.urandom(8).hex()}-"
                self._prefix = os.path.join(folder.path, beginning)
                self._remove = weakref.finalize(self, remove_files, folder, beginning, os.getpid())
            return self._prefix

    def close(self) -> None:
        with self._guard:
            self._remove()
            self._prefix = ""


def shared_folder() -> LockedFolder:
    key = os.getpid(), tempfile.gettempdir()
    folder = SHARED.get(key)
    if folder is None or not os.path.isdir(folder.path):
        folder = SHARED[key] = LockedFolder()
    return folder


def remove_files(folder: LockedFolder, beginning: str, owner: int) -> None:
    if owner == os.getpid():
        for path in list(Path(folder.path).glob(f"{beginning}*")):
            with suppress(OSError):
                path.unlink()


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
