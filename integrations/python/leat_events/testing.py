"""Starts a real Leat for a test."""

import contextlib
import importlib
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from typing import Self

__all__ = ["LeatServer", "start_leat"]

START_TIMEOUT_SECONDS = 60
# An idle server stops in order within this time. For an unanswered webhook, it would wait for seconds.
STOP_TIMEOUT_SECONDS = 0.1
# Flags take precedence over these variables.
SETTINGS = {
    "LEAT_STORE": "memory:",
    "LEAT_LISTEN": "127.0.0.1:0",
    "LEAT_WEBHOOK_HOSTS": "127.0.0.1,localhost,[::1]",
    "LEAT_DRAIN_TIMEOUT_MS": "0",
}
# Runs its arguments, and ends its process group when its input has a line or ends, as when the test is killed.
SUPERVISOR = """"$@" & trap '' TERM USR2; exec >&- 2>&-; read -r _; kill 0; wait $!"""


class LeatServer:
    """A running Leat, which `start_leat` returns. `with` stops it at the end of the block."""

    def __init__(self, url: str, supervisor: "subprocess.Popen[bytes]") -> None:
        self.url = url
        """The URL for a client, which needs no token."""
        self._supervisor = supervisor

    def stop(self) -> None:
        """Stops the server, and waits until it has ended. All its data is lost."""
        _stop(self._supervisor)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def start_leat(*args: str) -> LeatServer:
    """Starts Leat on a free port, with its data in memory. The arguments are further flags of `leat serve`.

    It may call receivers on this machine, ignores the variables `LEAT_*`, and ends with this process at the latest.
    The program is that of the package `leat-server`, or else `leat` on the path.

    Raises `FileNotFoundError` if there is no program, and `RuntimeError` with its output if it does not start.
    """
    program = _find_program()
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("LEAT_")}
    # A pipe that nobody reads would block the server.
    with tempfile.TemporaryFile() as log:
        supervisor = subprocess.Popen(
            ["/bin/sh", "-c", SUPERVISOR, "sh", program, "serve", *args],
            env=inherited | SETTINGS,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=log,
            bufsize=0,
            start_new_session=True,
        )
        deadline = time.monotonic() + START_TIMEOUT_SECONDS
        timeout = threading.Timer(START_TIMEOUT_SECONDS, _ask_to_stop, [supervisor])
        timeout.start()
        try:
            output = ""
            for line in supervisor.stdout or ():
                output += line.decode(errors="replace")
                if ready := re.search(r" is ready at (\S+)", output):
                    return LeatServer(ready[1], supervisor)
        except BaseException:
            _stop(supervisor)
            raise
        finally:
            timeout.cancel()
        is_late = time.monotonic() >= deadline
        _stop(supervisor)
        log.seek(0)
        output += log.read().decode(errors="replace")
    failure = f"was not ready after {START_TIMEOUT_SECONDS} seconds" if is_late else "did not start"
    raise RuntimeError(f"Leat ({program}) {failure}. Its output:\n{output}")


def _find_program() -> str:
    if sys.platform == "win32":
        raise FileNotFoundError("Leat does not run on Windows. Run the tests in WSL.")
    try:
        return str(importlib.import_module("leat_server").binary_path())
    except ImportError:
        absence = "The package is not installed."
    except FileNotFoundError as error:
        absence = str(error)
    if found := shutil.which("leat"):
        return found
    raise FileNotFoundError(
        "Leat was not found. Install the package leat-server, or put leat on the path. "
        f"In Leat's repository, integrations/server/README.md shows how to make that package.\n{absence}"
    )


def _ask_to_stop(supervisor: "subprocess.Popen[bytes]") -> None:
    # Closing the pipe would not do, because a fork of this process keeps it open.
    if supervisor.stdin and not supervisor.stdin.closed:
        with supervisor.stdin as pipe, contextlib.suppress(BrokenPipeError):
            pipe.write(b"\n")


def _stop(supervisor: "subprocess.Popen[bytes]") -> None:
    _ask_to_stop(supervisor)
    try:
        supervisor.wait(STOP_TIMEOUT_SECONDS)
    except subprocess.TimeoutExpired:
        # Leat does not handle this signal. Unlike with SIGKILL, the supervisor survives, and waits for the end.
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(supervisor.pid, signal.SIGUSR2)
        supervisor.wait()
    if supervisor.stdout:
        supervisor.stdout.close()
