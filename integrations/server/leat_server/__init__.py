"""Finds and runs the program `leat` of this package."""

import os
import platform
import signal
import sys


def binary_path() -> str:
    """Returns the path of the program. Raises `FileNotFoundError` on a platform for which there is none."""
    path = os.path.join(os.path.dirname(os.path.abspath(__file__)), "leat")
    if not os.path.isfile(path):
        raise FileNotFoundError(
            f"leat-server has no program for {platform.platform()}. It supports Linux with glibc 2.28 or newer and "
            "macOS 11 or newer, on x86-64 and arm64. On Windows, use WSL. Elsewhere, use a container, or build Leat "
            "with Cargo."
        )
    return path


def main() -> None:
    """Replaces this process by Leat."""
    try:
        path = binary_path()
    except FileNotFoundError as error:
        sys.exit(str(error))
    # Python ignores these signals, and Leat would inherit that.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execv(path, [path, *sys.argv[1:]])
    except OSError as error:
        sys.exit(f"Cannot run {path}: {error.strerror}")
