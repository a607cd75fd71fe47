"""The test servers of both clients."""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from queue import Queue

import pytest
from leat_events import AsyncEventStream, Event, EventStream
from leat_events.testing import start_leat
from leat_server import binary_path
from support import CHECKOUT, PROJECT, output_of, run, wait_until, write_program

# Each program starts a server with its arguments, and prints the URL. If it then reads a line, it stops the server.
PROGRAMS = {
    "node": """
import { createInterface } from "node:readline";
import { startLeat } from "leat-events/testing";
const leat = await startLeat({ args: process.argv.slice(2) });
console.log(leat.url);
for await (const _ of createInterface({ input: process.stdin })) {
  await leat[Symbol.asyncDispose]();
  await leat.stop();
  console.log("stopped");
}
""",
    "python": """
import os, sys
if "WITHOUT_PACKAGE" in os.environ:
    sys.modules["leat_server"] = None
from leat_events.testing import start_leat
leat = start_leat(*sys.argv[1:])
print(leat.url, flush=True)
for _ in sys.stdin:
    with leat:
        pass
    leat.stop()
    print("stopped", flush=True)
""",
}


@pytest.fixture(params=PROGRAMS)
def program(request, tmp_path):
    """The command of a program in a folder that has only the client. In the project, it finds the package."""
    shutil.copytree(PROJECT / "node_modules/leat-events", tmp_path / "node_modules/leat-events")
    is_node = request.param == "node"
    path = tmp_path / ("program.mjs" if is_node else "program.py")
    path.write_text(PROGRAMS[request.param])
    return ["node" if is_node else sys.executable, path]


@pytest.fixture
def is_running(tmp_path):
    """Writes a program `bin/leat`, and returns a function that tells whether its server runs.

    The server holds a pipe open. Its port would not tell, because another test can take that at once.
    """
    path = tmp_path / "pipe"
    os.mkfifo(path)
    write_program(tmp_path / "bin/leat", f'#!/bin/sh\nexec "{binary_path()}" "$@" 3>"{path}"\n')
    with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as pipe:
        yield lambda: pipe.read(1) is None


def without_package(folder):
    return {"cwd": folder, "env": {"PATH": f"{folder}/bin:{os.environ['PATH']}", "WITHOUT_PACKAGE": "1"}}


def started(program, **options):
    return subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, **options)


def test_a_server_ignores_the_settings_of_the_user_calls_webhooks_and_stops(program, tmp_path):
    uncalled = {"number": "127.0.0.1", "name": "localhost"}
    calls = Queue()

    class Receiver(BaseHTTPRequestHandler):
        # The request stays without an answer, which must not keep the server from stopping.
        def do_POST(self):
            calls.put(self.path.removeprefix("/"))
            self.rfile.read()

    settings = {"LEAT_STORE": str(tmp_path / "store"), "LEAT_ROOT_TOKEN": "secret" * 6, "LEAT_LOG_FORMAT": "wrong"}
    receiver = ThreadingHTTPServer(("127.0.0.1", 0), Receiver)
    with receiver, started(program, env=os.environ | settings) as process:
        shop = EventStream(process.stdout.readline().strip(), "test-shop", "orders")
        shop.set_up()
        for name, host in uncalled.items():
            shop.subscribe(name, url=f"http://{host}:{receiver.server_port}/{name}")
        shop.append([Event("placed")])
        while uncalled:
            receiver.handle_request()
            uncalled.pop(calls.get(), None)
        assert process.communicate("stop")[0] == "stopped\n"
    assert not (tmp_path / "store").exists()


def test_stop_waits_for_the_end_of_the_server(program, tmp_path, is_running):
    with started(program, **without_package(tmp_path)) as process:
        assert process.stdout.readline() and is_running()
        print("stop", file=process.stdin, flush=True)
        assert process.stdout.readline() == "stopped\n"
        assert not is_running()


def test_stop_does_not_wait_for_an_unanswered_webhook(program, tmp_path):
    write_program(tmp_path / "bin/leat", f'#!/bin/sh\ntrap : TERM USR2\n"{binary_path()}" "$@"\necho $? >status\n')
    command = [*program, "--drain-timeout-ms", "30000"]
    with socket.create_server(("127.0.0.1", 0)) as receiver, started(command, **without_package(tmp_path)) as process:
        url = process.stdout.readline().strip()
        shop = EventStream(url, "test-shop", "orders")
        shop.set_up()
        shop.subscribe("silent", url=f"http://127.0.0.1:{receiver.getsockname()[1]}")
        shop.append([Event("placed")])
        with receiver.accept()[0]:
            assert process.communicate("stop")[0] == "stopped\n"
    assert int((tmp_path / "status").read_text()) == 128 + signal.SIGUSR2


@pytest.mark.parametrize("is_killed", [True, False], ids=["killed", "without stop"])
def test_a_server_ends_with_its_test(program, tmp_path, is_running, is_killed):
    with started(program, **without_package(tmp_path)) as process:
        assert process.stdout.readline() and is_running()
        if is_killed:
            process.kill()
    wait_until(lambda: not is_running())


def test_a_server_also_ends_behind_a_wrapper_that_stays_its_parent(program, tmp_path, is_running):
    wrapped = (tmp_path / "bin/leat").rename(tmp_path / "wrapped")
    write_program(tmp_path / "bin/leat", f'#!/bin/sh\n"{wrapped}" "$@"\nexit\n')
    with started(program, **without_package(tmp_path)) as process:
        assert process.stdout.readline() and is_running()
    wait_until(lambda: not is_running())


def test_a_server_that_does_not_start_fails_with_its_output(program):
    result = run(*program, "--no-such-flag")
    assert result.returncode == 1
    assert re.search("did not start.*unexpected argument '--no-such-flag'", result.stderr, re.DOTALL)


def test_a_missing_program_fails_with_the_remedy(program, tmp_path):
    missing = run(*program, **without_package(tmp_path))
    assert "Leat was not found. Install the package leat-server, or put leat on the path." in missing.stderr


@pytest.mark.parametrize("program", ["node"], indirect=True)
def test_a_broken_package_fails_with_its_error(program, tmp_path):
    write_program(tmp_path / "node_modules/leat-server/index.js", 'throw new Error("half" + " installed");')
    assert "half installed" in run(*program, **without_package(tmp_path)).stderr


def test_the_package_takes_precedence_over_the_path(program, tmp_path):
    write_program(tmp_path / "bin/leat", "#!/bin/sh\nexit 1\n")
    variables = {"PATH": f"{tmp_path}/bin:{os.environ['PATH']}"}
    assert output_of(*program, input="stop", env=variables).endswith("stopped\n")


def test_a_fork_does_not_keep_a_server_from_stopping(monkeypatch, tmp_path, is_running):
    monkeypatch.setitem(sys.modules, "leat_server", None)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    reader, writer = os.pipe()
    with start_leat():
        assert is_running()
        if (fork := os.fork()) == 0:
            os.close(writer)
            os.read(reader, 1)
            os._exit(0)
    assert not is_running()
    os.close(writer)
    os.close(reader)
    os.waitpid(fork, 0)


@pytest.mark.parametrize("_", range(2))
@pytest.mark.asyncio
async def test_the_fixture_gives_each_test_an_empty_server(leat_server, _):
    async with AsyncEventStream(leat_server.url, "test-shop", "orders") as shop:
        await shop.set_up()
        await shop.append([Event("placed")])
        assert len((await shop.read()).events) == 1


def test_pytest_does_not_import_the_client_for_other_tests(tmp_path):
    check = "assert 'leat_events_pytest' in sys.modules and 'leat_events' not in sys.modules"
    (tmp_path / "test_other.py").write_text(f"import sys\ndef test_other(): {check}")
    output_of(sys.executable, "-m", "pytest", cwd=tmp_path)


def test_the_examples_of_the_manual_run(tmp_path):
    pages = [*CHECKOUT.glob("docs/**/*.md"), *CHECKOUT.glob("integrations/*/README.md")]
    blocks = [block for page in pages for block in re.findall(r"(?ms)^```\w+\n(.*?)^```", page.read_text())]
    programs = [block for block in blocks if "leat-events/testing" in block]
    tests = [block for block in blocks if "(leat_server)" in block]
    assert programs and tests
    for block in programs:
        output_of("node", "--input-type=module", input=block)
    (tmp_path / "test_examples.py").write_text("\n".join(tests))
    output_of(sys.executable, "-m", "pytest", cwd=tmp_path)
