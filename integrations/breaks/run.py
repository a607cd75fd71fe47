"""Checks that the tests of the clients catch deliberate breaks.

Usage: python3 integrations/breaks/run.py [LIST or BREAK]...

Each TOML file in this folder lists the breaks of one area:

    [name-of-the-break]
    description = "What the broken client does."
    file = "typescript/src/models/states.ts"
    old = "text that occurs once in the file"
    new = "its replacement"
    test = "node --test tests/dist/random.test.js"

The test is a shell command for a copy of the client's folder. It must pass without the break, and fail with it.
It gets a server from LEAT_BINARY, by default the debug build. Run `npm ci` in integrations/typescript first, and use a
Python that has the requirements of the tests.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
import time
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

INTEGRATIONS = Path(__file__).resolve().parent.parent
TYPESCRIPT_PROJECTS = [".", "src/views", "src/testing", "tests"]
TOKEN = "token-of-the-integration-tests"
TEST_SECONDS_MAX = 600


class Break(NamedTuple):
    area: str
    name: str
    description: str
    file: str
    old: str
    new: str
    test: str


def selected(names: list[str]) -> list[Break]:
    breaks = [
        Break(path.stem, name, **fields)
        for path in sorted(INTEGRATIONS.glob("breaks/*.toml"))
        for name, fields in tomllib.loads(path.read_text()).items()
    ]
    for name in names:
        if not any(name in (one.area, one.name) for one in breaks):
            sys.exit(f"There is no list and no break with the name {name!r}.")
    return [one for one in breaks if not names or one.area in names or one.name in names]


@contextmanager
def server(log: Path) -> Iterator[str]:
    """Yields the address of a new Leat in memory."""
    target = os.environ.get("CARGO_TARGET_DIR", INTEGRATIONS.parent / "target")
    binary = os.environ.get("LEAT_BINARY", f"{target}/debug/leat")
    command = [binary, "serve", "--store", "memory:", "--listen", "127.0.0.1:0", "--webhook-hosts", "127.0.0.1"]
    with log.open("w") as output:
        process = subprocess.Popen(command, env={"LEAT_ROOT_TOKEN": TOKEN}, stdout=output, stderr=output)
    try:
        while not (address := re.search(r"http://127\.0\.0\.1:\d+", log.read_text())):
            if process.poll() is not None:
                sys.exit(log.read_text())
            time.sleep(0.1)
        yield address[0]
    finally:
        process.kill()
        process.wait()


def failure_of(test: str, client: Path) -> str | None:
    """Builds the client, and returns the output of the test if that fails."""
    if client.name == "typescript":
        for project in TYPESCRIPT_PROJECTS:
            subprocess.run(["node_modules/.bin/tsc", "--noCheck", "--project", project], cwd=client, check=True)
    environment = os.environ | {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONPATH": f"{client}:{client}/tests:{client}/tests/views",
        # Bytecode could hide a change that keeps the size and the second of its file.
        "PYTHONDONTWRITEBYTECODE": "1",
    }
    with subprocess.Popen(
        ["bash", "-c", test],
        cwd=client,
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        process_group=0,
    ) as process:
        try:
            output, _ = process.communicate(timeout=TEST_SECONDS_MAX)
        except BaseException:
            os.killpg(process.pid, signal.SIGKILL)
            raise
    return output.decode(errors="replace") if process.returncode else None


unbroken_failure_of = cache(failure_of)


def problem_of(one: Break, copy: Path) -> str | None:
    """Returns `None` if the test catches the break."""
    file = copy / one.file
    client = copy / Path(one.file).parts[0]
    source = file.read_text()
    if (count := source.count(one.old)) != 1:
        return f"`old` occurs {count} times in {one.file}"
    if (output := unbroken_failure_of(one.test, client)) is not None:
        return f"the test fails without the break:\n{output}"
    broken = source.replace(one.old, one.new)
    if file.suffix == ".py":
        # Any test would fail at a syntax error.
        compile(broken, one.file, "exec")
    file.write_text(broken)
    try:
        return f"not caught. {one.description}" if failure_of(one.test, client) is None else None
    except subprocess.TimeoutExpired:
        return "the test does not end"
    finally:
        file.write_text(source)


def main() -> int:
    breaks = selected(sys.argv[1:])
    has_problems = False
    with TemporaryDirectory() as folder, server(Path(folder, "log")) as url:
        os.environ.update(LEAT_URL=url, LEAT_TOKEN=TOKEN)
        copy = Path(folder, "integrations")
        shutil.copytree(INTEGRATIONS, copy, ignore=shutil.ignore_patterns("node_modules", "dist", "__pycache__", ".*"))
        (copy / "typescript/node_modules").symlink_to(INTEGRATIONS / "typescript/node_modules")
        for one in breaks:
            problem = problem_of(one, copy)
            print(f"{one.name}: {problem or 'caught'}", flush=True)
            has_problems |= problem is not None
    return int(has_problems)


if __name__ == "__main__":
    sys.exit(main())
